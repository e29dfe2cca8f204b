"""The log cleaner, which compacts topics to the latest record per key. Kafka's ``LogCleaner``.

The work is divided in three:
* The event loop owns the logs. It chooses a log (``cleanable.py``), builds a job from plain values,
  and swaps in the resulting segments (``cleaning_pass.py``, ``swap.py``).
* A worker *process* (``workers.py``) decodes the records (``rewrite.py``). It reads inactive
  segments and writes ``.cleaned`` files next to them.
* One thread per worker relays messages between the two and waits for the disk.

The worker is a process because decoding holds the GIL. A thread would release it only every 5 ms,
and the event loop needs it in every iteration. The table shows the delay of a 1 ms uvloop timer in
milliseconds, on two shared cores, while 300,000 records (30 MB) were cleaned in 2 s:

 ===========  ========  ==========
  cleaner      median    p99
 ===========  ========  ==========
  none         0.08      0.13
  thread       4–5       7–13
  process      0.08      0.7–1.0
 ===========  ========  ==========

The process takes 0.1 s to start and uses 17 MB plus its offset map. It exists only while there is
something to clean, and runs at a lower priority. A 1 GB log with ten million keys needs two passes
with the default 128 MiB map, and at most 150 MB.

Progress is stored as the first dirty offset in ``cleaner-offset-checkpoint``. A pass is aborted if
the log is truncated or deleted, a setting changes or the broker stops. The segments already swapped
in stay, and the next pass does the rest.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from kavka.config.broker import BrokerConfig
from kavka.config.option import LONG_MAX
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import restart_on_failure, start_logged
from kavka.runtime.thread_pool import ThreadPool, ThreadPoolFactory
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.compaction import cleanable
from kavka.storage.compaction.cleanable import CleanerOffsets, CompactionRules, DirtyRange
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import FileSystem, is_transient
from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.log import Log
from kavka.storage.maintenance.retention import RetentionLogManager, expire
from kavka.storage.open_files import OpenFiles

if TYPE_CHECKING:  # imported lazily, for the first pass
    from kavka.storage.compaction.cleaning_pass import CleaningPass
    from kavka.storage.compaction.job import CleanedLog
    from kavka.storage.compaction.workers import Worker

log = get_logger("kavka.storage.compaction.cleaner")

SETTINGS: Final = frozenset(
    {
        "log.cleaner.threads",
        "log.cleaner.backoff.ms",
        "log.cleaner.dedupe.buffer.size",
        "log.cleaner.io.buffer.size",
        "log.cleaner.io.buffer.load.factor",
        "log.cleaner.io.max.bytes.per.second",
    }
)
"""Broker settings that restart the cleaner when they change, as in Kafka."""

_SHORTEST_BACKOFF: Final = 0.02  # seconds; polling without a pause would stall the event loop
_LOGS_PER_PASS: Final = 20  # a round has one pass for this many logs, to pay for ranking them
_ROUND_SECONDS: Final = 10.0  # then a round starts no further pass, because its ranking is stale
_POSTPONED_BACKOFFS: Final = 4  # for which the logs that met a shortage are skipped
_MAX_WORKER_CRASHES: Final = 3  # worker crashes on one log before it is marked uncleanable
_HOLD_MS: Final = 7 * 86_400_000  # the longest that tombstones and markers wait for a copy


class CleanerLogManager(RetentionLogManager, Protocol):
    """The part of the log manager that the log cleaner uses."""

    def __iter__(self) -> Iterator[Log]: ...

    def get(self, topic_partition: TopicPartition) -> Log | None: ...

    async def flush_and_checkpoint(self, of: Log) -> None:
        """Flush a log, and wait until its recovery point is checkpointed."""

    def suspect(self, of: Log) -> None:
        """Verify a log soon, because an operation on it has met invalid data."""

    def cleaned_to(self, topic_partition: TopicPartition) -> int | None:
        """Return the checkpointed first dirty offset, or None."""

    def checkpoint_cleaned(self, topic_partition: TopicPartition, offset: int) -> None:
        """Record and checkpoint the first dirty offset."""


class LogCleaner:
    """The log cleaner. It compacts up to ``log.cleaner.threads`` logs at a time.

    Call it only from the event loop.
    """

    def __init__(
        self,
        config: BrokerConfig,
        logs: CleanerLogManager,
        fs: FileSystem,
        clock: Clock,
        open_files: OpenFiles,
        workers: ThreadPoolFactory,
        keys: Keyring = NO_KEYS,
    ) -> None:
        self._config = config
        self._logs = logs
        self._fs = fs
        self._clock = clock
        self._open_files = open_files
        self._new_workers = workers
        self._keys = keys
        self._running: dict[TopicPartition, CleaningPass] = {}
        self._crashes: dict[TopicPartition, int] = {}
        self._rolled_at: dict[TopicPartition, float] = {}  # the last roll of an overdue segment
        self._postponed: set[TopicPartition] = set()
        self._postponed_until = -math.inf
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._changed: asyncio.Event | None = None  # ends the backoff
        self._stopping = False
        self.uncleanable: dict[TopicPartition, str] = {}
        """Partitions that are skipped until the broker restarts, each with the reason."""
        self.is_moving: Callable[[TopicPartition], bool] = lambda _: False
        self.is_copied: Callable[[TopicPartition], bool] = lambda _: False
        """Whether another broker is copying a partition, and may still need its tombstones."""
        self.dirtiest = 0.0
        """The highest dirty ratio at the last check."""

    # -- start and stop -----------------------------------------------------------------------

    def start(self) -> None:
        """Start the workers."""
        self._config.on_change(SETTINGS, self._settings_changed)
        self._start_workers()

    async def stop(self) -> None:
        """Abort the running passes and stop the worker processes."""
        self._stopping = True
        self._interrupt()
        await asyncio.gather(*self._tasks.values())

    def wake(self) -> None:
        """End the backoff of idle workers, so that they look for a log to clean now."""
        if self._changed is not None:
            self._changed.set()
            self._changed = asyncio.Event()

    def _start_workers(self) -> None:
        self._changed = asyncio.Event()
        for number in range(self._config.get_int("log.cleaner.threads")):
            if number not in self._tasks:
                self._tasks[number] = start_logged(self._run_worker(number))

    def _interrupt(self) -> None:
        for each in self._running.values():
            each.abort()
        if self._changed is not None:
            self._changed.set()

    def _settings_changed(self, names: frozenset[str]) -> None:
        if not self._stopping:
            self._postponed.clear()  # their time was set by the old backoff
            self._interrupt()
            self._start_workers()

    def _should_run(self, number: int) -> bool:
        return not self._stopping and number < self._config.get_int("log.cleaner.threads")

    async def _run_worker(self, number: int) -> None:
        """Run one worker until it is stopped. Kafka's ``CleanerThread``."""
        thread = _WorkerThread(
            self._new_workers(f"kavka-cleaner-{number}", 1), self._fs, self._clock
        )
        try:
            await restart_on_failure(partial(self._clean_until_stopped, number, thread))
        finally:
            del self._tasks[number]
            await thread.close()

    async def _clean_until_stopped(self, number: int, thread: "_WorkerThread") -> None:
        while self._should_run(number):
            changed = self._changed
            assert changed is not None
            may_have_work = await self._clean_round(number, thread)
            if self._should_run(number):
                await self._check_retention()
            if not may_have_work and self._should_run(number):
                await thread.release()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._backoff):
                        await changed.wait()

    @property
    def _backoff(self) -> float:
        return max(self._config.get_int("log.cleaner.backoff.ms") / 1000, _SHORTEST_BACKOFF)

    async def _clean_round(self, number: int, thread: "_WorkerThread") -> bool:
        """Compact the logs with the highest dirty ratios; return whether to skip the backoff.

        That is the case if a log was compacted or postponed, and no other pass has failed.

        The ranking before a round and the retention check after it visit all logs. The more logs
        there are, the more passes therefore share a round.
        """
        logs = [*self._logs]
        ranked = await self._rank(logs)
        ends_at = self._clock.monotonic() + _ROUND_SECONDS
        passes, passes_max = 0, math.ceil(len(logs) / _LOGS_PER_PASS)
        for chosen in ranked:
            is_over = passes == passes_max or self._clock.monotonic() >= ends_at
            if is_over or not self._should_run(number):
                break
            if not self._is_eligible(chosen):  # such as a log that another worker has taken
                continue
            found = await self._flushed_range(chosen)
            if found is not None and found.is_due(_rules(chosen)):
                is_cleaned = await self._clean(chosen, found, thread)
                if not is_cleaned and chosen.topic_partition not in self._postponed:
                    return False
                passes += 1
            elif chosen.topic_partition in self._postponed:  # its flush has failed
                passes += 1
        return passes > 0

    async def _clean(self, chosen: Log, found: DirtyRange, thread: "_WorkerThread") -> bool:
        """Run a cleaning pass over a log; return whether the pass succeeded."""
        begun = self.begin(chosen, found, thread.worker())
        if begun is None:
            self._postpone(chosen)
            return False
        loop = asyncio.get_running_loop()

        def on_loop(step: Callable[[], Any]) -> Any:
            done: Future[Any] = Future()
            loop.call_soon_threadsafe(_do, step, done)
            return done.result()

        try:
            outcome: CleanedLog | Exception = await thread.run(lambda: begun.run(on_loop))
        except Exception as error:
            outcome = error
        except asyncio.CancelledError:
            begun.abort()
            raise
        return self.end(begun, outcome)

    # -- choosing a log -----------------------------------------------------------------------

    async def _rank(self, logs: list[Log]) -> list[Log]:
        """Return the logs that are due for cleaning, the dirtiest first."""
        candidates = []
        async for each in iterate_timed(logs, self._clock.monotonic):
            self._roll_if_overdue(each)
            if (found := self.dirty_range(each)) is not None:
                candidates.append((each, found, _rules(each)))
        self.dirtiest = max((found.ratio for _, found, _ in candidates), default=0.0)
        if self._clock.monotonic() >= self._postponed_until:
            self._postponed.clear()
        return cleanable.dirtiest_first(
            (each, found, rules)
            for each, found, rules in candidates
            if each.topic_partition not in self._postponed
        )

    def _postpone(self, failed: Log) -> None:
        """Skip a log that met a shortage, which as the dirtiest would be chosen again and again.

        The postponed logs return together, some time after the last failure. With a time for each,
        many of them could take turns at failing, and the other logs would still never be chosen.
        """
        self._postponed.add(failed.topic_partition)
        self._postponed_until = self._clock.monotonic() + _POSTPONED_BACKOFFS * self._backoff

    async def _flushed_range(self, chosen: Log) -> DirtyRange | None:
        """Flush a log, and return the dirty range whose cleaning no power loss can invalidate.

        The worker needs complete files, and log recovery accepts only gaps that were flushed. A
        transaction's marker must be flushed too, even in the active segment. Otherwise the
        transaction could still abort after its records have replaced older ones.
        """
        stable_to, markers_end = chosen.last_stable_offset, chosen.high_watermark
        await self._logs.flush_and_checkpoint(chosen)
        if chosen.recovery_point < markers_end:  # the flush failed, or the log was truncated
            self._postpone(chosen)
            return None
        # The log may have changed meanwhile, or another worker may have taken it.
        return self.dirty_range(chosen, stable_to)

    def _roll_if_overdue(self, each: Log) -> None:
        """Roll an active segment that exceeds max.compaction.lag.ms, so that it can be cleaned.

        Otherwise only an append would roll it. Every replica does this for itself.
        """
        if each.config.max_compaction_lag_ms == LONG_MAX or not self._is_eligible(each):
            return
        now = self._clock.monotonic()
        rolled_at = self._rolled_at.get(each.topic_partition, -math.inf)
        if (now - rolled_at) * 1000 < each.config.max_compaction_lag_ms:
            return  # or records that arrive with old timestamps would cause one pass after another
        try:
            now_ms = expiry_time_ms(self._clock)
            if not cleanable.overdue_ms([each.segments.last], _rules(each), now_ms):
                return
            if each.unsynced.needs_flush_before_append and each.on_flush_due is not None:
                each.on_flush_due(each)  # the roll would block for it, so the next check rolls
                return
            each.roll()
            self._rolled_at[each.topic_partition] = now
        except (OSError, KafkaError, CorruptIndex) as error:
            _warn_of_retry(each.topic_partition, error)

    def _is_eligible(self, candidate: Log) -> bool:
        """Return whether a log may be cleaned now."""
        topic_partition = candidate.topic_partition
        return (
            candidate.config.compact
            and candidate.offline is None
            and topic_partition not in self._running
            and topic_partition not in self.uncleanable
            and not candidate.is_damaged
            and not self.is_moving(topic_partition)
            and self._logs.get(topic_partition) is candidate
        )

    def dirty_range(self, candidate: Log, below: int = LONG_MAX) -> DirtyRange | None:
        """Return a log's dirty range below an offset, or None if the log is not eligible."""
        if not self._is_eligible(candidate):
            return None
        topic_partition = candidate.topic_partition
        state = CleanerOffsets(
            self._logs.cleaned_to(topic_partition),
            candidate.log_start_offset,
            min(candidate.last_stable_offset, below),
            candidate.log_end_offset,
        )
        try:
            return cleanable.dirty_range(
                candidate.segments, state, _rules(candidate), expiry_time_ms(self._clock)
            )
        except (OSError, KafkaError, CorruptIndex) as error:
            self._read_failed(topic_partition, error)
            return None

    # -- cleaning passes ----------------------------------------------------------------------

    def begin(self, cleaned: Log, found: DirtyRange, worker: "Worker") -> "CleaningPass | None":
        """Create a cleaning pass over the given log, or return None if that fails.

        No other worker picks the log until :meth:`end` is called.
        """
        from kavka.storage.compaction.cleaning_pass import CleaningPass, make_job

        topic_partition = cleaned.topic_partition
        try:
            cleaned.complete_segments()
        except KafkaError as error:  # the disk is full, or the log is offline
            _warn_of_retry(topic_partition, error)
            return None
        try:
            hold_ms = _HOLD_MS if self.is_copied(topic_partition) else 0
            job = make_job(cleaned, found, self._config, self._keys, hold_ms)
        except (OSError, KafkaError, CorruptIndex) as error:
            self._read_failed(topic_partition, error)
            return None
        begun = CleaningPass(
            cleaned,
            found,
            job,
            worker,
            self._fs,
            self._open_files,
            self._logs.remove_segments,
            self._clock.monotonic(),
        )
        self._running[topic_partition] = begun
        log.info(
            "Log cleaning started partition=%s first_dirty_offset=%d first_uncleanable_offset=%d "
            "clean_bytes=%d dirty_bytes=%d",
            topic_partition,
            found.first_dirty,
            found.first_uncleanable,
            found.clean_bytes,
            found.dirty_bytes,
        )
        return begun

    def end(self, ended: "CleaningPass", outcome: "CleanedLog | Exception") -> bool:
        """Handle the result or error of a cleaning pass; return whether the pass succeeded."""
        from kavka.storage.compaction.job import CleanedLog, CleaningAborted

        topic_partition = ended.log.topic_partition
        del self._running[topic_partition]
        aborted = ended.aborted.is_set() or isinstance(outcome, CleaningAborted)
        if not isinstance(outcome, CleanedLog):
            aborted = aborted or ended.is_stale
            if not aborted:
                self._failed(ended, outcome)
                return False
        if aborted:
            log.info("Log cleaning aborted partition=%s", topic_partition)
            return False
        assert isinstance(outcome, CleanedLog)
        self._crashes.pop(topic_partition, None)
        self._logs.checkpoint_cleaned(topic_partition, outcome.end_offset)
        if outcome.keyless:
            log.warning(
                "Compaction dropped records that have no key partition=%s records=%d",
                topic_partition,
                outcome.keyless,
            )
        log.info(
            "Log cleaning finished partition=%s clean_to_offset=%d bytes=%d bytes_before=%d "
            "records=%d records_before=%d keys=%d map_used=%.1f%% seconds=%.3f",
            topic_partition,
            outcome.end_offset,
            outcome.bytes_written,
            outcome.bytes_read,
            outcome.records_kept,
            outcome.records_read,
            outcome.keys,
            100 * outcome.map_utilization,
            self._clock.monotonic() - ended.began,
        )
        return True

    def _failed(self, ended: "CleaningPass", error: Exception) -> None:
        from kavka.storage.compaction.job import CleaningFailed, WorkerDied

        topic_partition = ended.log.topic_partition
        if ended.log.offline is not None:  # the reason has already been logged
            return
        is_shortage = isinstance(error, OSError) and is_transient(error)
        if is_shortage or (isinstance(error, CleaningFailed) and error.transient):
            self._postpone(ended.log)
            _warn_of_retry(topic_partition, error)
            return
        if isinstance(error, WorkerDied):
            crashes = self._crashes[topic_partition] = self._crashes.get(topic_partition, 0) + 1
            if crashes < _MAX_WORKER_CRASHES:
                log.error(
                    "Log cleaner process died and the cleaning will be retried: %s partition=%s",
                    error,
                    topic_partition,
                )
                return
        self._logs.suspect(ended.log)
        unexpected = None if isinstance(error, CleaningFailed) else error
        self._mark_uncleanable(topic_partition, str(error), unexpected)

    def _read_failed(self, topic_partition: TopicPartition, error: Exception) -> None:
        if isinstance(error, OSError) and is_transient(error):
            _warn_of_retry(topic_partition, error)
        else:
            self._mark_uncleanable(topic_partition, str(error))

    def _mark_uncleanable(
        self, topic_partition: TopicPartition, reason: str, error: Exception | None = None
    ) -> None:
        self.uncleanable[topic_partition] = reason
        log.error(
            "Partition marked uncleanable until the broker restarts: %s partition=%s",
            reason,
            topic_partition,
            exc_info=error,
        )

    # -- log events ---------------------------------------------------------------------------

    def on_truncated(self, truncated: Log) -> None:
        """Abort any cleaning pass over a log that has been truncated.

        If the log's cleaner checkpoint is now past the base offset of the active segment, the
        checkpoint is lowered to that base offset.
        """
        topic_partition = truncated.topic_partition
        self._abort(topic_partition)
        checkpoint = self._logs.cleaned_to(topic_partition)
        active = truncated.segments.last.base_offset
        if checkpoint is not None and checkpoint > active:
            self._logs.checkpoint_cleaned(topic_partition, active)

    def on_deleted(self, topic_partition: TopicPartition) -> None:
        """Forget a deleted or moved log, so a new log of the partition starts without its state."""
        self._abort(topic_partition)
        self.uncleanable.pop(topic_partition, None)
        self._rolled_at.pop(topic_partition, None)
        self._postponed.discard(topic_partition)
        self._crashes.pop(topic_partition, None)

    def _abort(self, topic_partition: TopicPartition) -> None:
        running = self._running.get(topic_partition)
        if running is not None:
            running.abort()

    async def _check_retention(self) -> None:
        """Delete the expired segments of compacted logs.

        A segment below the log start offset is always expired. With
        ``cleanup.policy=compact,delete``, the retention limits apply too. As in Kafka, the log
        cleaner deletes these segments itself, so that no segment is deleted while it is being
        compacted.
        """
        async for each in iterate_timed([*self._logs], self._clock.monotonic):
            await expire(self._logs, each, self._clock, self._may_expire)

    def _may_expire(self, each: Log) -> bool:
        """Return whether the cleaner may apply retention to a log now."""
        return (
            each.config.compact
            and each.offline is None
            and each.topic_partition not in self._running
            and self._logs.get(each.topic_partition) is each
        )


class _WorkerThread:
    """A log cleaner worker (normally a process), with the thread that sends jobs to the worker.

    The worker and the thread are started on demand.
    """

    def __init__(self, thread: ThreadPool, fs: FileSystem, clock: Clock) -> None:
        self._fs = fs
        self._clock = clock
        self._thread = thread
        self._worker: Worker | None = None

    def worker(self) -> "Worker":
        if self._worker is None:
            from kavka.storage.compaction.workers import ProcessWorker, ThreadWorker

            if type(self._fs) is FileSystem:
                self._worker = ProcessWorker(self._fs)
            else:  # another process could not access this file system
                self._worker = ThreadWorker(self._fs, self._clock)
        return self._worker

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run ``job`` in the thread."""
        done: Future[T] = Future()
        self._thread.submit(lambda: _do(job, done))
        return await asyncio.wrap_future(done)

    async def release(self) -> None:
        """Stop the worker process."""
        if self._worker is not None:
            await self.run(self._worker.release)
            self._worker = None

    async def close(self) -> None:
        await self.release()
        self._thread.stop()


def _warn_of_retry(topic_partition: TopicPartition, error: Exception) -> None:
    log.warning("Log cleaning failed and will be retried: %s partition=%s", error, topic_partition)


def _rules(each: Log) -> CompactionRules:
    config = each.config
    return CompactionRules(
        config.min_cleanable_dirty_ratio, config.min_compaction_lag_ms, config.max_compaction_lag_ms
    )


def _do(step: Callable[[], Any], done: "Future[Any]") -> None:
    try:
        done.set_result(step())
    except BaseException as error:
        done.set_exception(error)
