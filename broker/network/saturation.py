"""Saturation metrics: how long requests had to wait for the broker, and which clients used it."""

from collections import Counter, deque
from collections.abc import Callable
from typing import Final, NamedTuple

from kavka.config.limits import SATURATION_CLIENTS_MAX

type ClientName = tuple[str, str, str]
"""A principal, a client id and a host. Connections with the same name are counted together."""

WINDOW_SECONDS: Final = 10
_STEP_SECONDS_MAX: Final = 1.0  # a longer iteration is a stall or a jump of the clock, and not load


class Report(NamedTuple):
    """The saturation in the last ``WINDOW_SECONDS``."""

    ratio: float  # the part of the time in which there was more work than the broker could do
    clients: list[tuple[ClientName, float]]  # each one's part of all clients' time, largest first


class _Second:
    """The measurements of one second."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.backlog = 0.0
        self.used = 0.0  # by all clients, including those that are not listed
        self.used_by: dict[ClientName, float] = {}


class Saturation:
    """The recent saturation of one broker. Nothing is recorded while the broker keeps up."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.total_seconds = 0.0
        self._now = now
        self._seconds = deque([_Second(int(now()))], WINDOW_SECONDS + 1)

    def add_backlog(self, seconds: float) -> None:
        """Record that work has been waiting for the last ``seconds``."""
        number, seconds = int(self._now()), min(seconds, _STEP_SECONDS_MAX)
        if number != self._seconds[-1].number:
            self._seconds.append(_Second(number))
        self._seconds[-1].backlog += seconds
        self.total_seconds += seconds

    def charge(self, client: ClientName, seconds: float) -> None:
        """Record the time that a client has used while work was waiting."""
        second = self._seconds[-1]
        second.used += seconds
        if client in second.used_by:
            second.used_by[client] += seconds
        elif len(second.used_by) < SATURATION_CLIENTS_MAX:
            second.used_by[client] = seconds

    def report(self, clients: int) -> Report:
        """Return the recent saturation, with that number of the busiest clients."""
        now = self._now()
        start = int(now) - WINDOW_SECONDS
        recent = [second for second in self._seconds if second.number >= start]
        used_by: Counter[ClientName] = Counter()
        for second in recent:
            used_by.update(second.used_by)
        used = sum(second.used for second in recent)
        return Report(
            min(sum(second.backlog for second in recent) / (now - start), 1.0),
            [(name, seconds / used) for name, seconds in used_by.most_common(clients) if seconds],
        )
