"""The choice of logs to checkpoint, which bounds the work of recovery for the whole broker.

A checkpoint costs a few syncs however little it covers, so the largest backlogs go first.
"""

import os
from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

from kavka.runtime.clock import Clock
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.log.checkpoint import BATCH_COST
from kavka.storage.log.flush import Flusher
from kavka.storage.log.log import Log

_BATCHES_MIN: Final = 256  # fewer are recovered as quickly as they are checkpointed
_RUNNING_MAX: Final = 2  # per log directory, which leaves threads for the flushes of producers


class Checkpointer:
    """The scheduler of segment checkpoints. Its limits apply to ``Checkpoints.backlog``."""

    broker_limit = 1 << 30  # about two seconds of CPU
    log_limit = 1 << 26  # a truncation replays this in a tenth of a second

    def __init__(self, logs: Iterable[Log], flusher: Flusher, clock: Clock) -> None:
        self._logs = logs
        self._flusher = flusher
        self._clock = clock
        self._due: dict[str, deque[Log]] = {}  # by log directory
        self._running: dict[Log, str] = {}

    async def check(self) -> None:
        """Start the checkpoints that bring the backlogs within the limits."""
        behind = [each for each in self._logs if each.checkpoints.backlog and not each.offline]
        total = sum(map(_backlog, behind))
        least = min(_BATCHES_MIN * BATCH_COST, self.log_limit)
        behind = sorted((each for each in behind if _backlog(each) >= least), key=_backlog)
        due: dict[str, deque[Log]] = {}
        async for each in iterate_timed(reversed(behind), self._clock.monotonic):
            backlog = _backlog(each)
            if backlog < self.log_limit and total <= self.broker_limit:
                break
            # A checkpoint holds every producer, so it must save more work than that.
            if backlog >= len(each.producers) * BATCH_COST:
                due.setdefault(os.path.dirname(each.directory), deque()).append(each)
                total -= backlog
        self._due = due
        self._start()

    def stop(self) -> None:
        """Start no more of the checkpoints that are due."""
        self._due = {}

    def _start(self) -> None:
        running = Counter(self._running.values())
        for home, logs in self._due.items():
            while logs and running[home] < _RUNNING_MAX:
                if (each := logs.popleft()) not in self._running:
                    self._running[each] = home
                    running[home] += 1
                    each.checkpoints.request()
                    self._flusher.request_in_background(each, self._done, each)

    def _done(self, log: Log) -> None:
        del self._running[log]
        self._start()


def _backlog(log: Log) -> int:
    return log.checkpoints.backlog
