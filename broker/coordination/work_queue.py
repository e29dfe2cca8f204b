"""Time slicing for the coordinators' background work.

Slices are measured in work and not in time. A small state is therefore always handled at once, even
on a busy machine, and simulations divide the work as a real broker does.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from kavka.broker.coordination.timers import CallLater, TimerHandle

type Job = Iterator[int]
"""Work that yields the cost of each step. Examining one item costs 1, or about a microsecond."""

RECORD_COST: Final = 10  # for writing one record
SLICE_COST: Final = 3_000


class WorkQueue:
    """Jobs that run one after another, in one slice per iteration of the event loop."""

    def __init__(self, call_later: CallLater) -> None:
        self._call_later = call_later
        self._jobs: deque[Job] = deque()
        self._timer: TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._jobs)

    def add(self, job: Job) -> None:
        """Queue a job without starting it."""
        self._jobs.append(job)
        self._schedule()

    def run_slice(self) -> None:
        """Run one slice now. A job that raises an exception ends, and the others continue later."""
        cost = 0
        while self._jobs and cost < SLICE_COST:
            try:
                cost += next(self._jobs[0])
            except StopIteration:
                self._jobs.popleft()

    def finish(self) -> None:
        """Run all jobs to their end now."""
        while self._jobs:
            self.run_slice()

    def clear(self) -> None:
        """Abandon all jobs."""
        self._jobs.clear()

    def _schedule(self) -> None:
        if self._jobs and self._timer is None:
            self._timer = self._call_later(0.0, self._on_timer)

    def _on_timer(self) -> None:
        try:
            self.run_slice()
        finally:
            self._timer = None
            self._schedule()
