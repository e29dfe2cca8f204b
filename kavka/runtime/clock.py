"""Clocks. They are injected, so that tests and simulations can control time."""

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol


def _unpatched[T](function: Callable[[], T], name: str) -> Callable[[], T]:
    """Return the original ``time.<name>`` function, even if freezegun has replaced it.

    The caller passes the current value of ``time.<name>`` as ``function``. That value is returned
    unchanged if freezegun is not loaded.
    """
    return getattr(sys.modules.get("freezegun.api"), f"real_{name}", function)


# freezegun replaces every module attribute that is one of these functions, but not a partial.
real_monotonic: Final[Callable[[], float]] = partial(_unpatched(time.monotonic, "monotonic"))
"""``time.monotonic``, unaffected by tests that freeze time."""

_time_ns: Final[Callable[[], int]] = partial(_unpatched(time.time_ns, "time_ns"))


def real_wall_ms() -> int:
    """Return milliseconds since the epoch, unaffected by freezegun and time-machine."""
    escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if escape_hatch is not None and escape_hatch.is_travelling():
        with suppress(ValueError):  # another thread has just ended the travel
            return int(escape_hatch.time.time_ns()) // 1_000_000
    return _time_ns() // 1_000_000


class Clock(Protocol):
    """A wall clock, which may jump, and a monotonic clock."""

    def wall_ms(self) -> int:
        """Return milliseconds since the epoch, as used in record timestamps."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary start, for timeouts and intervals."""


class SystemClock:
    """The operating system's clocks."""

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    monotonic = staticmethod(_unpatched(time.monotonic, "monotonic"))  # hot path: no wrapper


class ManualClock:
    """A clock that moves only when :meth:`advance` is called."""

    def __init__(self, wall_ms: int = 1_500_000_000_000) -> None:
        self._wall_ms = wall_ms
        self._monotonic = 0.0

    def wall_ms(self) -> int:
        return self._wall_ms

    def monotonic(self) -> float:
        return self._monotonic

    def advance(self, seconds: float) -> None:
        """Move both clocks forward."""
        assert seconds >= 0
        self._wall_ms += round(seconds * 1000)
        self._monotonic += seconds
