"""The records that a sweep keeps in reserve, so that a consumer has work after an event.

The consumer gets one record, and the others once it has met the event at a commit or in an outage.
A plan that names the event but excludes it is a control: it only keeps the records back, for as
long as the event would have delayed them.
"""

from collections.abc import Iterable
from typing import Final

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.occasions import SUBJECTS_MAX, Occasions
from kavka.testing.chaos.plan import (
    AT_COMMIT,
    OUTAGES,
    REGISTRY_OUTAGE_SECONDS_MAX,
    ChaosPlan,
    Event,
)
from kavka.testing.chaos.reach import Reach, group_name
from kavka.testing.chaos.rebalances import Rebalances
from kavka.testing.messages.starting_points import StartingPoints
from kavka.testing.messages.targets import ClientRequest, Target

_WAIT_SECONDS: Final = 6.5  # longer than the default auto.commit.interval.ms
_NOTICE_SECONDS: Final = 1.0  # for an application to act on a failed commit
_RECOVERY_SECONDS: Final = 3.0  # for a client to rejoin or reconnect
_LONG_RECOVERY_SECONDS: Final = 15.0  # longer than librdkafka's reconnect.backoff.max.ms
_KEEP_POSITION: Final = (Event.COMMIT_ERROR, Event.REGISTRY_OUTAGE, *OUTAGES)


class Reserve:
    """The consumers whose records wait for the plan's event. Not thread-safe."""

    def __init__(
        self,
        plan: ChaosPlan,
        occasions: Occasions,
        reach: Reach,
        rebalances: Rebalances,
        starting_points: StartingPoints,
    ) -> None:
        self._event = plan.aimed[0] if plan.aimed else None
        self._turn = plan.aimed[1] if plan.aimed else 0
        self._is_control = self._event not in plan.turns
        self._occasions = occasions
        self._reach = reach
        self._rebalances = rebalances
        self._starting_points = starting_points
        self._held_until: dict[str, float] = {}  # by consumer; an entry stays, so each waits once
        self._awaiting: set[str] = set()  # the consumers whose event is still to come

    @property
    def precedes_outage(self) -> bool:
        """Whether the event is an outage, for which even a lone record can wait."""
        return self._event in OUTAGES

    def begins(self, request: ClientRequest, targets: list[Target]) -> bool:
        """Return whether a delivery is the last before a consumer's event, and start its wait."""
        event = self._event
        if event is None or len(self._held_until) >= SUBJECTS_MAX:
            return False
        due = self._due(event, self._reach.consumers(request.client_id, targets))
        may_lose_position = event not in _KEEP_POSITION
        if may_lose_position and self._starting_points.would_skip(request.client_id, targets):
            for name in due:
                self._reach.explain(event, name, self._rebalances.starts_at_end(request.client_id))
            return False
        for name in due:
            self._begin_wait(event, name)
        return bool(due)

    def _due(self, event: Event, consumers: Iterable[str]) -> list[str]:
        """Return the consumers whose event comes next, and that have not waited yet."""
        is_due = self._commits_next if event in AT_COMMIT else self._is_due_for_outage
        return [each for each in consumers if each not in self._held_until and is_due(event, each)]

    def withholds(self, request: ClientRequest, target: Target) -> bool:
        """Return whether the records that a fetch has found in a partition must wait."""
        now = real_monotonic()
        consumers = self._reach.consumers(request.client_id, [target]) if self._held_until else []
        return any(now < self._held_until.get(each, 0.0) for each in consumers)

    def after_commit(self, group: str) -> None:
        """Shorten a group's wait if its commit was the event's occasion."""
        name = group_name(group)
        if self._event not in AT_COMMIT or name not in self._awaiting:
            return
        if self._occasions.so_far(self._event, name) >= self._turn:
            self._awaiting.remove(name)
            seconds = _RECOVERY_SECONDS if self._is_control else _NOTICE_SECONDS
            self._held_until[name] = real_monotonic() + seconds

    def takes_outage(self, consumers: Iterable[str]) -> bool:
        """Return whether any of these consumers awaits an outage, which then ends all waits."""
        if not self.precedes_outage or self._awaiting.isdisjoint(consumers):
            return False
        self._held_until |= dict.fromkeys(self._awaiting, 0.0)
        self._awaiting.clear()
        return True

    def _commits_next(self, event: Event, consumer: str) -> bool:
        is_group = consumer in map(group_name, self._rebalances.groups)
        return is_group and self._occasions.so_far(event, consumer) + 1 == self._turn

    def _is_due_for_outage(self, event: Event, consumer: str) -> bool:
        if event is Event.REGISTRY_OUTAGE:  # there is only one
            return not self._held_until
        # A test that waits for one long outage would not wait for a second.
        is_spent = event is Event.LONG_OUTAGE and bool(self._held_until)
        if event not in OUTAGES or is_spent or self._reach.has_met(event, consumer):
            return False
        return self._occasions.count("deliveries", consumer) == self._turn

    def _begin_wait(self, event: Event, consumer: str) -> None:
        if event is Event.REGISTRY_OUTAGE:
            seconds = REGISTRY_OUTAGE_SECONDS_MAX + _NOTICE_SECONDS
        elif event in OUTAGES and self._is_control:
            backoff = min(OUTAGES[event], _LONG_RECOVERY_SECONDS)  # it doubles during the outage
            seconds = OUTAGES[event] + max(backoff, _RECOVERY_SECONDS)
        else:
            seconds = _WAIT_SECONDS
            self._awaiting.add(consumer)
        self._held_until[consumer] = real_monotonic() + seconds
