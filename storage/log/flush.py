"""Flushing logs to disk, with group commit.

An fsync takes from 0.1 ms to many milliseconds, almost regardless of the amount of data. Each log
therefore has at most one flush in progress, and that flush covers everything appended before it
started. Under load, each flush covers more appends and no queue builds up.

One client can still make hundreds of logs due at once. Flushes therefore start, and get their
threads, in turns between the logs' writers.
"""

from collections import deque
from collections.abc import Callable, Collection, Hashable, Iterable
from contextlib import closing, suppress
from functools import partial
from threading import Lock
from typing import Final, Protocol

from kavka.config.topic import TopicConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.thread_pool import Workers
from kavka.storage.fs import (
    TEMPORARY_SUFFIX,
    FailedSync,
    File,
    FileSystem,
    is_out_of_descriptors,
    is_transient,
)
from kavka.storage.log.fair_queue import FairQueue, FairWorkers
from kavka.storage.log.savepoint import PendingSavepoint
from kavka.storage.log.segment import Segment

_logger = get_logger("kavka.storage.workers")

_FLUSHES_PER_ITERATION: Final = 32  # flushes per event loop iteration
_GATHER_SECONDS: Final = 0.002  # the longest that a finished flush waits for the rest of its wave
_SEGMENTS_PER_TURN: Final = 32  # a longer flush then lets other logs use its thread
_PAUSE: Final = 0.1  # seconds of backoff after a flush that failed with a transient error


class FlushJob:
    """One flush of a log: the files to sync so that all records below ``offset`` are durable.

    The event loop creates the job and handles its result, but a worker thread runs it. The job
    therefore changes no log state. It may cover thousands of segments, and thousands of jobs may be
    queued, so it holds the files of one segment at a time, and only while it runs.
    """

    __slots__ = (
        "_detached",
        "_directories",
        "_done",
        "_epochs",
        "_fs",
        "_full",
        "_incomplete",
        "_indexed",
        "_is_prepared",
        "_is_written",
        "_lock",
        "_names",
        "_unsynced",
        "_wait",
        "error",
        "has_synced_records",
        "is_transient",
        "offset",
        "rolls",
        "savepoint",
        "segments",
        "truncations",
    )

    def __init__(self, fs: FileSystem, offset: int, truncations: int, rolls: int = 0) -> None:
        self.offset = offset
        self.truncations = truncations  # the log's truncation count when the job was created
        self.rolls = rolls  # the log's roll count at that time
        self.savepoint: PendingSavepoint | None = None  # written once all else is durable
        self.error: OSError | None = None  # set by run()
        self.is_transient = False  # the error is transient (a full disk, say) and no data was lost
        self.has_synced_records = False  # even if the job failed after that
        self._fs = fs
        self.segments: list[Segment] = []  # in offset order, up to the active segment
        self._unsynced: list[Segment] = []
        self._full: list[Segment] = []
        self._incomplete: set[Segment] = set()  # the full segments that are yet to be completed
        self._indexed: set[Segment] = set()
        self._epochs: tuple[str, bytes] | None = None
        self._directories: list[str] = []
        self._wait: Callable[[], None] | None = None
        self._lock = Lock()
        self._is_prepared = self._is_written = self._done = False
        self._names = Lock()
        self._detached = False

    @property
    def syncs_names(self) -> bool:
        """Whether the job syncs a directory."""
        return bool(self._directories)

    @property
    def has_epochs(self) -> bool:
        """Whether the job writes the leader epoch checkpoint."""
        return self._epochs is not None

    @property
    def full_segments(self) -> tuple[Segment, ...]:
        """The rolled segments whose ``.log`` files this job trims and whose indexes it writes."""
        return tuple(self._full)

    def detach_directory(self) -> None:
        """Stop accessing files by path, because the log has been deleted or moved.

        A new log may reuse the directory name at any moment, and this job must not overwrite the
        new log's leader epoch checkpoint. The remaining segments are not synced. If the job is
        writing to the directory in another thread, this call *blocks*, but never for a sync.
        """
        with self._names:
            self._detached = True
        if self.savepoint is not None:
            self.savepoint.cancel()

    def add_wait(self, wait: Callable[[], None]) -> None:
        """Make the job call ``wait`` before it syncs anything.

        ``wait`` blocks until the writes that must precede this flush are durable.
        """
        self._wait = wait

    def add_segment(self, segment: Segment) -> None:
        """Add a segment's ``.log`` file to the files to sync."""
        self.segments.append(segment)
        self._unsynced.append(segment)

    def add_indexes(self, segment: Segment) -> None:
        """Sync the indexes of an added segment too.

        The indexes must be synced because log recovery does not rebuild indexes below the recovery
        point. Opening the files can be slow, so the worker thread opens them when the job runs. An
        index that has been renamed by then is no longer needed, and is skipped.
        """
        self._indexed.add(segment)

    def add_full_segment(self, segment: Segment) -> None:
        """Trim the ``.log`` file of an added segment, which has rolled, to the end of its data.

        The job also writes and syncs the segment's indexes. Trimming is left to the job's worker
        thread because it blocks until the kernel has finished its pending writes to the file.
        """
        self._full.append(segment)
        self._incomplete.add(segment)
        self._indexed.add(segment)

    def add_epochs(self, path: str, data: bytes) -> None:
        """Make the job write ``data`` to the leader epoch checkpoint file ``path``.

        The caller must also pass the file's directory to :meth:`add_directory`.
        """
        self._epochs = (path, data)

    def add_directory(self, path: str) -> None:
        """Add a directory to sync."""
        self._directories.append(path)

    def run(self, *, is_volume_synced: bool = False) -> None:
        """Run the job and store any I/O error in ``error``. *Blocks.*

        The job runs only once, even if several threads call this. After a successful
        :func:`sync_together`, ``is_volume_synced`` replaces its syncs by checks for lost writes.
        """
        work = (self.segments, self._directories, self._wait)
        if any(work) or self._epochs or self.savepoint:  # closing a flushed log runs an empty job
            self._step(partial(self._run, is_volume_synced))

    def run_turn(self) -> bool:
        """Run the job, or the next part of a long one. Return whether it has ended. *Blocks.*"""
        if len(self._unsynced) <= _SEGMENTS_PER_TURN:
            self.run()
            return True
        self._step(lambda: self._sync_next_segments(is_synced=False))
        return self.error is not None

    def fail(self, error: OSError) -> None:
        """End the job with ``error``, unless it has already failed."""
        if self.error is None:
            self.error = error
            self.is_transient |= is_out_of_descriptors(error)

    def write_unsynced(self) -> None:
        """Write the job's files without syncing them, the leader epochs under a temporary name."""
        if not self._is_written:
            self._step(self._write_unsynced)

    def skip_plain_indexes(self) -> None:
        """Check only the indexes of rolled segments, and of those with aborted transactions."""
        with_aborts = [each for each in self._indexed if self._fs.exists(each.txn_index.path)]
        self._indexed = {*self._full, *with_aborts}

    def rename_unsynced(self) -> None:
        """Give the leader epoch checkpoint its final name, between two syncs of the volume."""
        self._step(self._rename_unsynced)

    def _step(self, action: Callable[[], None]) -> None:
        """Call ``action``, unless the job has finished or failed."""
        with self._lock:
            if not self._done and self.error is None:
                try:
                    action()
                except OSError as error:
                    self.fail(error)

    def _prepare(self) -> None:
        """Wait for earlier writes and encode the savepoint, once."""
        if self._is_prepared:
            return
        if self._wait is not None:
            with _Retriable(self):
                self._wait()
        if self.savepoint is not None:
            self.savepoint.encode()
        self._is_prepared = True

    def _log_file(self, segment: Segment) -> File | None:
        """Return a segment's ``.log`` file, or None if it has been deleted."""
        try:
            return segment.borrow_file() if segment.exists else None
        except FileNotFoundError:
            if not self._fs.exists(segment.directory):
                raise
            return None  # if the log still needs the file, a read or scrubbing reports that

    def _complete(self, segments: Iterable[Segment]) -> None:
        """Trim the rolled ones among ``segments``, and write their indexes."""
        for segment in segments:
            if segment in self._incomplete:
                with self._names, _Retriable(self):
                    if not self._detached:
                        segment.complete(self._log_file(segment))
                self._incomplete.remove(segment)

    def _sync_next_segments(self, *, is_synced: bool) -> None:
        self._prepare()
        segments = self._unsynced[:_SEGMENTS_PER_TURN]
        del self._unsynced[:_SEGMENTS_PER_TURN]
        self._complete(segments)  # all of them first, so that they share a commit of the journal
        for segment in segments:
            self._sync_segment(segment, is_synced)

    def _sync_segment(self, segment: Segment, is_synced: bool) -> None:
        with self._names, _Retriable(self):
            if self._detached:
                return
            files = [self._log_file(segment)]
            if segment in self._indexed:
                files += segment.index_files()
        sync = self._fs.confirm_synced if is_synced else self._fs.fdatasync
        try:
            for file in filter(None, files):
                sync(file)
        except OSError as error:
            raise FailedSync.of(error) from error

    def _write_unsynced(self) -> None:
        self._prepare()
        self._complete(self._full)
        with self._names, _Retriable(self):
            if self._epochs is not None and not self._detached:
                self._fs.write_temporary(*self._epochs).close()
        self._is_written = True

    def _rename_unsynced(self) -> None:
        with self._names, _Retriable(self):
            if self._epochs is not None and not self._detached:
                with closing(self._fs.open(self._epochs[0] + TEMPORARY_SUFFIX)) as file:
                    self._fs.confirm_synced(file)
                self._fs.rename(file.path, self._epochs[0])

    def _run(self, is_synced: bool) -> None:
        self._prepare()
        while self._unsynced:
            self._sync_next_segments(is_synced=is_synced)
        epochs_error = None
        if self._epochs is not None and not is_synced:
            try:
                self._write_epochs(*self._epochs)
            except OSError as error:
                epochs_error = error  # the records' directory entries need no space, so go on
        for path in self._directories:
            if not (self._detached or is_synced):
                self._fs.sync_dir(path)
        self.has_synced_records = True
        if epochs_error is not None:
            self.is_transient = is_transient(epochs_error)
            raise epochs_error
        if self.savepoint is not None:
            if is_synced:  # until the next volume sync, a power loss may leave only the older one
                self.savepoint.syncs_file = self.savepoint.syncs_names = False
            self.savepoint.write()
        self._done = True

    def _write_epochs(self, path: str, data: bytes) -> None:
        with self._names:
            if self._detached:
                return
            file = self._fs.write_temporary(path, data)
        with closing(file):
            self._fs.fdatasync(file)  # without the lock, for which the event loop may wait
        with self._names:
            if not self._detached:
                self._fs.rename(file.path, path)


class _Retriable:
    """A context manager that marks a flush as retriable if its block fails with a transient error.

    Never fsync a ``.log`` file inside the block: a failed fsync may have lost records even if a
    retry succeeds.
    """

    __slots__ = ("_job",)

    def __init__(self, job: FlushJob) -> None:
        self._job = job

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, OSError):
            self._job.is_transient = is_transient(error)


def sync_together(fs: FileSystem, volume: str, jobs: Collection[FlushJob]) -> OSError | None:
    """Sync the volume on behalf of ``jobs``, which the caller must then run. *Blocks.*

    Returns the volume's error, which may stem from another program's files.
    """
    for job in jobs:
        job.write_unsynced()
    try:
        fs.sync_volume(volume)  # or a power loss could leave an empty file in a checkpoint's place
        if renaming := [job for job in jobs if job.has_epochs]:
            for job in renaming:
                job.rename_unsynced()
            fs.sync_volume(volume)
        fs.sync_dir(volume)  # a volume sync may not report a failure of the journal
    except OSError as error:
        return FailedSync.of(error)
    return None


class FlushableLog(Protocol):
    """The part of a log that the flusher uses."""

    @property
    def topic_partition(self) -> TopicPartition: ...

    @property
    def directory(self) -> str: ...

    @property
    def config(self) -> TopicConfig: ...

    @property
    def offline(self) -> str | None:
        """The reason why the log is offline, or None."""

    @property
    def writer(self) -> Hashable:
        """The client in whose turns the log is flushed."""

    @property
    def has_unflushed_roll(self) -> bool: ...

    def begin_flush(self) -> FlushJob:
        """Return the job that flushes the log. Raises KafkaError if it cannot be created."""

    def finish_flush(self, job: FlushJob) -> None:
        """Apply the job's result. Raises KafkaError if the job failed."""


class FlusherLoop(Protocol):
    """The part of the event loop that the flusher uses."""

    def call_soon(self, callback: Callable[..., object], *args: object) -> object: ...
    def call_soon_threadsafe(self, callback: Callable[..., object], *args: object) -> object: ...
    def call_later(
        self, delay: float, callback: Callable[..., object], *args: object
    ) -> object: ...


_Calls = dict[tuple[Callable[..., None], tuple[Hashable, ...]], None]
"""Ordered set of callbacks with their arguments."""


_Ended = deque[tuple[FlushableLog, FlushJob]]


class _Wave:
    """Flushes that began together, and whose results reach the event loop together.

    They usually stem from one request, which waits for all of them. If they were reported one by
    one, each would wake the loop and cause a Fetch response of its own.
    """

    __slots__ = ("_ended", "_lock", "_loop", "_on_ended", "_running")

    def __init__(self, loop: FlusherLoop, on_ended: Callable[[_Ended], None]) -> None:
        self._loop = loop
        self._on_ended = on_ended
        self._lock = Lock()
        self._running = 0
        self._ended: _Ended = deque()  # not reported yet

    def add(self) -> None:
        """Count a flush that is about to be submitted."""
        with self._lock:
            self._running += 1

    def end(self, log: FlushableLog, job: FlushJob) -> None:
        """Report a job with the wave's last one, or after ``_GATHER_SECONDS``. Thread-safe."""
        with self._lock:
            is_first = not self._ended
            self._ended.append((log, job))
            self._running -= 1
            is_last = not self._running
        if is_last:
            self._loop.call_soon_threadsafe(self._report)
        elif is_first:
            self._loop.call_soon_threadsafe(self._loop.call_later, _GATHER_SECONDS, self._report)

    def _report(self) -> None:
        with self._lock:
            ended, self._ended = self._ended, deque()
        if ended:
            self._on_ended(ended)


class Flusher:
    """Group commit for all logs of a broker. Call it only from the event loop."""

    __slots__ = (
        "_deferred",
        "_due",
        "_loop",
        "_pools",
        "_running",
        "_submitted_to",
        "_waiting",
        "_when_idle",
        "_workers",
    )

    def __init__(self, loop: FlusherLoop, workers: Callable[[FlushableLog], Workers]) -> None:
        """Create the flusher. ``workers`` returns the threads that flush a log."""
        self._loop = loop
        self._workers = workers
        self._pools: dict[Workers, FairWorkers] = {}
        self._submitted_to: dict[FlushableLog, FairWorkers] = {}
        self._due: FairQueue[FlushableLog] = FairQueue()  # the waiting logs that are not running
        self._running: dict[FlushableLog, _Calls] = {}
        self._waiting: dict[FlushableLog, _Calls] = {}
        self._deferred: dict[FlushableLog, FlushJob] = {}  # these count as running
        self._when_idle: list[Callable[[], None]] = []

    def request(
        self, log: FlushableLog, callback: Callable[..., None] | None = None, *args: Hashable
    ) -> None:
        """Schedule a flush that covers everything appended to ``log`` in this loop iteration.

        ``callback(*args)`` runs on the event loop when the flush has succeeded or failed. On
        success, the log's ``recovery_point`` has advanced. On failure, either the log is offline or
        the error was transient, such as a full disk. After a transient error the callback is
        delayed by a short backoff, so the callback can request another flush without causing a busy
        loop.
        """
        self.resume(log)
        waiting = self._waiting.get(log)
        if waiting is None:
            waiting = self._waiting[log] = {}
        if log not in self._running:
            if not self._due:
                self._loop.call_soon(self._start_some)
            self._due.add(log, log.writer)
        elif (pool := self._submitted_to.get(log)) is not None:
            pool.share(log, log.writer)  # this writer's flush must follow the submitted one
        if callback is not None:
            waiting[callback, args] = None

    def defer(self, log: FlushableLog) -> FlushJob | None:
        """Begin a flush, and return its job for the caller to run before it calls :meth:`resume`.

        A :meth:`request` does not wait for the caller. If the flush cannot begin now, request an
        ordinary one and return None.
        """
        if log not in self._running and log not in self._waiting:
            with suppress(KafkaError):
                job = self._deferred[log] = log.begin_flush()
                self._running[log] = {}
                return job
        self.request(log)
        return None

    def resume(self, log: FlushableLog) -> None:
        """Complete the log's deferred flush, if there is one."""
        if (job := self._deferred.pop(log, None)) is not None:
            wave = _Wave(self._loop, self._finish_all)
            wave.add()
            self._submit(log, job, wave)

    def when_idle(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` as soon as no flush is running or queued. Used at shutdown."""
        if self._running or self._waiting:
            self._when_idle.append(callback)
        else:
            callback()

    def _start_some(self) -> None:
        """Start a few of the queued flushes, and leave the rest to later event loop iterations.

        A thousand logs may be due at the same time, and starting them all would stall the loop.
        """
        wave = _Wave(self._loop, self._finish_all)
        for _ in range(min(len(self._due), _FLUSHES_PER_ITERATION)):
            self._start(self._due.pop(), wave)
        if self._due:
            self._loop.call_soon(self._start_some)

    def _start(self, log: FlushableLog, wave: _Wave) -> None:
        self._running[log] = self._waiting.pop(log)
        try:
            job = log.begin_flush()
        except KafkaError:
            self._failed(log, wave)
        else:
            wave.add()
            self._submit(log, job, wave)

    def _submit(self, log: FlushableLog, job: FlushJob, wave: _Wave) -> None:
        threads = self._workers(log)
        if threads not in self._pools:
            self._pools[threads] = FairWorkers(threads)
        pool = self._submitted_to[log] = self._pools[threads]
        try:
            pool.submit(log, log.writer, partial(self._work, log, job, wave))
        except RuntimeError as error:  # the system has no thread to spare
            _logger.warning("Delayed a flush: %s dir=%s", error, log.directory)
            self._loop.call_later(_PAUSE, self._submit, log, job, wave)

    def _work(self, log: FlushableLog, job: FlushJob, wave: _Wave) -> None:
        # In one piece, a long flush would hold up other logs and look like a stalled disk.
        if job.run_turn():
            wave.end(log, job)
        else:
            self._loop.call_soon_threadsafe(self._submit, log, job, wave)

    def _finish_all(self, ended: _Ended) -> None:
        next_wave = _Wave(self._loop, self._finish_all)
        try:
            while ended:
                log, job = ended.popleft()
                self._finish(log, job, next_wave)
        finally:
            if ended:  # a bug in one log's callback must not stop the flushes of the others
                self._loop.call_soon(self._finish_all, ended)

    def _finish(self, log: FlushableLog, job: FlushJob, next_wave: _Wave) -> None:
        del self._submitted_to[log]
        try:
            log.finish_flush(job)
        except KafkaError:
            self._failed(log, next_wave)
        else:
            self._end(log, next_wave)

    def _failed(self, log: FlushableLog, next_wave: _Wave) -> None:
        if log.offline is None:
            self._loop.call_later(_PAUSE, self._end, log, next_wave, True)
        else:
            self._end(log, next_wave)

    def _end(self, log: FlushableLog, next_wave: _Wave, was_transient: bool = False) -> None:
        try:
            # The flush still counts as running here, so a flush that a callback requests is started
            # below, exactly once.
            for callback, args in self._running[log]:
                callback(*args)
        finally:
            del self._running[log]
        if was_transient and self._when_idle:  # shutdown does not wait for free space
            self._waiting.pop(log, None)
        if log in self._waiting:
            self._start(log, next_wave)
        if self._when_idle and not self._running and not self._waiting:
            callbacks, self._when_idle = self._when_idle, []
            for each in callbacks:
                each()
