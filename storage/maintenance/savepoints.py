"""The scheduling of savepoints, which bounds the work of recovery for the whole broker.

A savepoint takes several syncs. On ext4 each commits the journal, and all appends wait for that.
The savepoints of many logs therefore share one sync of their volume.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Final

from kavka.runtime.clock import Clock
from kavka.runtime.supervision import start_logged
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.log.flush import Flusher, FlushJob, sync_together
from kavka.storage.log.log import Log
from kavka.storage.log.savepoint import BATCH_COST
from kavka.storage.maintenance.scrubber import InThread
from kavka.storage.open_files import descriptor_budget

_BATCHES_MIN: Final = 256  # fewer are recovered as quickly as they get a savepoint
_RETRY_SECONDS: Final = 30.0


class SavepointScheduler:
    """The scheduler of savepoints. Its limits apply to ``Savepoints.backlog``."""

    broker_limit = 1 << 30  # about two seconds of CPU
    log_limit = 1 << 26  # a truncation replays this in a tenth of a second

    def __init__(
        self,
        logs: Iterable[Log],
        flusher: Flusher,
        thread_of: Callable[[str], InThread],
        clock: Clock,
    ) -> None:
        self._logs = logs
        self._flusher = flusher
        self._thread_of = thread_of
        self._clock = clock
        self.rounds: dict[str, asyncio.Task[None]] = {}  # the latest of each log directory

    def check(self) -> None:
        """Start the savepoints that bring the backlogs within the limits."""
        least = min(_BATCHES_MIN * BATCH_COST, self.log_limit)
        behind: dict[str, list[Log]] = {}  # by log directory
        for each in [each for each in self._logs if each.savepoints.backlog >= least]:
            # A savepoint holds every producer, so it must save more work than that.
            if _backlog(each) >= len(each.producers) * BATCH_COST and not each.offline:
                behind.setdefault(os.path.dirname(each.directory), []).append(each)
        for home, logs in behind.items():
            together = sum(map(_backlog, logs)) > self.broker_limit / len(behind)
            due = [each for each in logs if together or _backlog(each) >= self.log_limit]
            if due and (home not in self.rounds or self.rounds[home].done()):
                due.sort(key=_backlog, reverse=True)
                del due[descriptor_budget() // 4 // len(behind) + 1 :]  # each keeps a file open
                self.rounds[home] = start_logged(self._run(self._thread_of(home), due, together))

    async def _run(self, in_thread: InThread, logs: list[Log], together: bool) -> None:
        loop, fs = asyncio.get_running_loop(), logs[0].fs
        jobs: dict[Log, FlushJob] = {}

        def work() -> None:
            volume = fs.shared_volume([each.directory for each in jobs]) if together else None
            # If the volume fails, each job's own syncs decide.
            is_synced = volume is not None and sync_together(fs, volume, jobs.values()) is None
            for log, job in jobs.items():
                job.run(is_volume_synced=is_synced)
                loop.call_soon_threadsafe(self._flusher.resume, log)

        await in_thread(partial(_cache_index_tails, logs))
        try:
            async for each in iterate_timed(logs, self._clock.monotonic):
                each.savepoints.request()
                if each.unsynced.needs_flush_before_append:  # it must wait for the recovery point
                    self._flusher.request(each)
                elif (job := self._flusher.defer(each)) is not None:
                    jobs[each] = job
            done = in_thread(work)
        except BaseException:  # no thread will run the jobs, and shutdown waits for them
            for each in jobs:
                self._flusher.resume(each)
            raise
        await done
        written = (job.savepoint and job.savepoint.is_written for job in jobs.values())
        if together and jobs and not any(written):
            await asyncio.sleep(_RETRY_SECONDS)  # a full disk would be synced at every check


def _cache_index_tails(logs: list[Log]) -> None:
    """Read the blocks for which the event loop would wait when it writes the indexes. *Blocks.*"""
    for log in logs:
        with suppress(OSError):
            log.fs.listdir(log.directory)
            for path in log.files.active.paths()[1:]:
                with closing(log.fs.open(path)) as file:
                    log.fs.pread(file, 1, max(log.fs.file_size(file) - 1, 0))


def _backlog(log: Log) -> int:
    return log.savepoints.backlog
