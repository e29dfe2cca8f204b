"""The threads that wait for one log directory's disk, and the detection of a slow or stalled disk.

Each directory has its own threads, so a disk that hangs does not hold up work on the others.

Flushes use four pools, so that a burst of segment rolls in one does not delay the flushes of
another. Within a pool, clients take turns, and threads start on demand. The pools are for:

* the internal topics (16 threads);
* topics whose writes wait for their flush: ``flush.messages=1``, and dead-letter topics (16);
* the same topics, in a partition's first flush after a roll (16);
* all other topics (4).

A low limit on file descriptors lowers the 16.

A long job alone proves little, because it may be syncing or deleting gigabytes. It only starts a
*probe*, which writes and syncs a few bytes. The disk is *stalled* while the probe is overdue.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable
from functools import partial
from typing import Final

from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.runtime.clock import Clock
from kavka.runtime.thread_pool import ThreadPool, ThreadPoolFactory
from kavka.storage.fs import FileSystem
from kavka.storage.log.flush import FlushableLog
from kavka.storage.open_files import descriptor_budget

CHECK_SECONDS: Final = 1.0

_PROBE_FILE: Final = ".kavka_probe"
_THREADS: Final = 4  # for flushes, and as many for reads
_COMMIT_THREADS: Final = 16
_OPEN_SEGMENTS_PER_THREAD: Final = 16  # a low descriptor limit allows fewer, as each opens files
_CHECKS_TO_PROBE: Final = 2
_TIMEOUTS_PER_JOB: Final = 4  # for a flush or a read that hangs although probes succeed
_SLOW_SECONDS: Final = 0.25  # for one probe
_MEASURE_SECONDS: Final = 1.5  # in which a disk that is not slow completes one fast probe
_OFFLINE_SYNC_SECONDS: Final = 2.0  # less than the deadline of a StopReplica request


class WatchedPool:
    """A thread pool that knows the age of its jobs.

    Age is counted in checks and not in seconds, so that a broker that was frozen or short of CPU
    does not blame its disk for the time that has passed.
    """

    def __init__(self, threads: ThreadPool) -> None:
        self.threads = threads
        self.checks = 0
        # The value of ``checks`` when each unfinished job was submitted, and when it started.
        self._submitted: dict[object, int] = {}
        self._started: dict[object, int] = {}

    @property
    def longest_pending(self) -> int:
        """The age of the oldest job, including its time in the queue."""
        return self._age(self._submitted)

    @property
    def longest_running(self) -> int:
        """The longest time that a thread has spent on its current job."""
        return self._age(self._started)

    def _age(self, jobs: dict[object, int]) -> int:
        return self.checks - min(jobs.copy().values(), default=self.checks)  # threads change it

    def submit(self, job: Callable[[], None]) -> None:
        """Run ``job`` in a thread."""
        key = object()
        self._submitted[key] = self.checks
        try:
            self.threads.submit(partial(self._run, key, job))
        except RuntimeError:  # the system has no thread to spare
            del self._submitted[key]
            raise

    def _run(self, key: object, job: Callable[[], None]) -> None:
        self._started[key] = self.checks
        try:
            job()
        finally:
            del self._submitted[key], self._started[key]

    def run[T](self, job: Callable[[], T]) -> asyncio.Future[T]:
        """Run ``job`` in a thread, and return a future for its result or its exception."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()

        def finish(complete: Callable[[], None]) -> None:
            if not future.cancelled():
                complete()

        def work() -> None:
            try:
                complete = partial(future.set_result, job())
            except Exception as error:
                complete = partial(future.set_exception, error)
            loop.call_soon_threadsafe(finish, complete)

        self.submit(work)
        return future


class Disk:
    """The disk of one log directory. Owned by the event loop."""

    def __init__(self, path: str, fs: FileSystem, clock: Clock, workers: ThreadPoolFactory) -> None:
        self._path = path
        self._fs = fs
        self._clock = clock
        self.ordered = WatchedPool(workers("kavka-disk", 1))  # checkpoints and other small files
        # Apart from the checkpoints, for which an append may have to wait.
        self.deletions = WatchedPool(workers("kavka-delete", 1))
        self.flushes = WatchedPool(workers("kavka-sync", _THREADS))
        # Synchronous flushes are small and wait for the disk's latency, so more of them run at a
        # time. The others can be large: they would only share its bandwidth, and look stalled.
        commit_threads = min(_COMMIT_THREADS, descriptor_budget() // _OPEN_SEGMENTS_PER_THREAD)
        self._commits = WatchedPool(workers("kavka-commit", commit_threads))
        # Synchronous flushes after a roll take several syncs, and can come by the thousand.
        self._rolled_commits = WatchedPool(workers("kavka-roll", commit_threads))
        # Every group and transaction depends on these, so no other topic's flushes may delay them.
        self._internal = WatchedPool(workers("kavka-internal", commit_threads))
        self.reads = WatchedPool(workers("kavka-read", _THREADS))
        self.savepoints = WatchedPool(workers("kavka-savepoint", 1))
        self.offline_renames = WatchedPool(workers("kavka-rename", 1))
        self._small_syncs = WatchedPool(workers("kavka-probe", 1))
        self._flush_pools = (self.flushes, self._commits, self._rolled_commits, self._internal)
        self._pools = (
            self.ordered,
            self.deletions,
            *self._flush_pools,
            self.reads,
            self.savepoints,
            self.offline_renames,
            self._small_syncs,
        )
        self.is_stalled = False
        self._probing: asyncio.Future[None] | None = None
        self._fast_at = float("-inf")  # when a probe last ended in good time
        self._removals = 1  # the previous process may have left one unsynced
        self._synced_removals = 0
        self.has_new_removals = False  # since the last attempt to sync them

    def stop(self) -> None:
        """Finish the submitted jobs and stop the threads. *Blocks.*"""
        for pool in self._pools:
            pool.threads.stop()

    def flush_pool(self, log: FlushableLog) -> WatchedPool:
        """Return the threads for a log's next flush."""
        if not self._fs.is_persistent:
            return self.flushes
        if log.topic_partition.topic in INTERNAL_TOPICS:
            return self._internal
        # A dead letter has the sync flag, whatever its topic's flush settings are.
        writes_wait = log.config.syncs_writes or log.config.errors_deadletterqueue_group_enable
        if not writes_wait:
            return self.flushes
        return self._rolled_commits if log.has_unflushed_roll else self._commits

    def note_removal(self) -> None:
        """Record that a partition's directory was renamed in order to remove it."""
        self._removals += 1
        self.has_new_removals = True

    @property
    def has_unsynced_removals(self) -> bool:
        """Whether a power loss could bring back a removed partition."""
        return self._synced_removals < self._removals

    def sync_removals(self) -> asyncio.Future[None]:
        """Make the removals so far durable. The future may raise OSError."""
        removals = self._removals
        self.has_new_removals = False

        def sync() -> None:
            if self._synced_removals < removals:
                covered = self._removals
                self._fs.sync_dir(self._path)
                self._synced_removals = covered

        return self._small_syncs.run(sync)

    async def try_to_sync_removals(self) -> None:
        """Sync the removals of an offline directory, or else mark it as stalled. Raises OSError.

        A failed disk may never respond, and :meth:`check` is no longer called for it.
        """
        try:
            async with asyncio.timeout(_OFFLINE_SYNC_SECONDS):
                await self.sync_removals()
        except TimeoutError:
            self.is_stalled = True

    def check(self, timeout_seconds: float) -> None:
        """Update ``is_stalled``. Call this every ``CHECK_SECONDS``."""
        for pool in self._pools:
            pool.checks += 1
        limit = timeout_seconds / CHECK_SECONDS
        longest = max(pool.longest_running for pool in (*self._flush_pools, self.reads))
        self.is_stalled = (
            self._small_syncs.longest_pending > limit or longest > _TIMEOUTS_PER_JOB * limit
        )
        if any(pool.longest_pending >= _CHECKS_TO_PROBE for pool in self._pools):
            self._probe()

    async def is_slow(self) -> bool:
        """Return whether the disk is stalled, or no probe is fast for ``_MEASURE_SECONDS``."""
        if self.is_stalled:
            return True
        since = self._clock.monotonic() - CHECK_SECONDS  # limits the syncs that clients can cause
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_MEASURE_SECONDS):
                while self._fast_at < since:
                    await asyncio.shield(self._probe())
        return self._fast_at < since

    def _probe(self) -> asyncio.Future[None]:
        if self._probing is None or self._probing.done():
            self._probing = self._small_syncs.run(self._write_probe)
        return self._probing

    def _write_probe(self) -> None:
        fs, began = self._fs, self._clock.monotonic()
        with contextlib.suppress(OSError):  # the logs' own writes report a full or failed disk
            file = fs.open(os.path.join(self._path, _PROBE_FILE), write=True, create=True)
            with contextlib.closing(file):
                fs.pwrite(file, b"\n", 0)
                fs.fdatasync(file)
        now = self._clock.monotonic()
        if now - began < _SLOW_SECONDS:
            self._fast_at = now
