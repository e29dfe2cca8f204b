"""Timers and thread offloading for the coordinators.

:class:`DeadlineTimer` serves the deadlines of all groups with one event loop timer, which is set to
the earliest deadline while the others wait in a heap. Every heartbeat postpones a deadline, so
postponing is made free: the timer is left to fire at the old time, and the callback then finds that
nothing is due yet.
"""

import asyncio
import heapq
from collections.abc import Callable, KeysView
from typing import Final, Protocol

from kavka.runtime.clock import Clock

_DUE_AT_ONCE: Final = (
    100  # per iteration of the event loop; sessions restored together end together
)


class TimerHandle(Protocol):
    """Handle of a call scheduled on the event loop."""

    def cancel(self) -> None: ...


CallLater = Callable[[float, Callable[[], None]], TimerHandle]
"""Signature of ``loop.call_later``: a delay in seconds and a callback without arguments."""

type Offload = Callable[[Callable[[], int], Callable[[int | BaseException], None]], None]
"""A function that runs work in a thread, and passes the result or exception to a callback.

The callback runs on the event loop.
"""


class DeadlineTimer:
    """Timer that calls ``on_due(key)`` at each key's earliest deadline. Runs on the event loop."""

    def __init__(self, clock: Clock, call_later: CallLater, on_due: Callable[[str], None]) -> None:
        self._clock = clock
        self._call_later = call_later
        self._on_due = on_due
        self._due_at: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self._timer: TimerHandle | None = None
        self._armed_for = 0.0

    def __len__(self) -> int:
        return len(self._due_at)

    def keys(self) -> KeysView[str]:
        """Return the keys that have a deadline."""
        return self._due_at.keys()

    def set(self, key: str, deadline: float) -> None:
        """Schedule ``key`` for ``deadline``, unless it already has an earlier deadline.

        ``deadline`` is in seconds on the monotonic clock.
        """
        known = self._due_at.get(key)
        if known is not None and known <= deadline:
            return
        self._due_at[key] = deadline
        heapq.heappush(self._heap, (deadline, key))
        self._arm()

    def forget(self, key: str) -> None:
        """Cancel the deadline of ``key``."""
        self._due_at.pop(key, None)

    def close(self) -> None:
        """Cancel all deadlines."""
        self._due_at.clear()
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self) -> None:
        while self._heap and self._due_at.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)  # stale entry: cancelled or rescheduled earlier
        if not self._heap:
            return
        earliest = self._heap[0][0]
        if self._timer is not None:
            if self._armed_for <= earliest:
                return
            self._timer.cancel()
        self._armed_for = earliest
        delay = max(earliest - self._clock.monotonic(), 0.0)
        self._timer = self._call_later(delay, self._fire)

    def _fire(self) -> None:
        self._timer = None
        now = self._clock.monotonic()
        try:
            for _ in range(min(len(self._heap), _DUE_AT_ONCE)):
                if not self._heap or self._heap[0][0] > now:
                    break
                deadline, key = heapq.heappop(self._heap)
                if self._due_at.get(key) == deadline:
                    del self._due_at[key]
                    self._on_due(key)
        finally:
            # Re-arm even if a callback raised, so that the other keys keep their deadlines.
            self._arm()


def call_later_on(loop: asyncio.AbstractEventLoop) -> CallLater:
    """Return a :data:`CallLater` that schedules calls on ``loop``."""

    def call_later(delay: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
        return loop.call_later(delay, callback)

    return call_later


def offload_from(loop: asyncio.AbstractEventLoop) -> Offload:
    """Return an ``Offload`` that runs work in the default executor of ``loop``."""

    def offload(work: Callable[[], int], done: Callable[[int | BaseException], None]) -> None:
        def finished(future: "asyncio.Future[int]") -> None:
            if not future.cancelled():
                error = future.exception()
                done(future.result() if error is None else error)

        loop.run_in_executor(None, work).add_done_callback(finished)

    return offload
