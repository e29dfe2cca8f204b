"""The last guard against data loss: a follower sets batches aside before it truncates them.

Whatever made the wrong replica a leader, the loss becomes final only when the others truncate.
Batches below the replica's own high watermark were committed, so they raise an alarm and stay until
an operator removes them. Batches above it are removed in any failover. They are kept too, for a
limited time and size, because a log that was copied or restored may have lost its high watermark.

``log/truncated_files.py`` describes the files.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_essential, start_logged, start_restarting
from kavka.storage.fs import FailedSync, FileSystem, is_transient
from kavka.storage.log.log import Log
from kavka.storage.log.truncated_files import (
    FileRange,
    Tail,
    files_of,
    load_tails,
    ranges_from,
    remove_tail,
    write_tail,
)
from kavka.storage.log.truncation import truncate_diverged
from kavka.storage.log.verification import confirm

logger = get_logger("kavka.storage.truncated")

RETENTION_MS: Final = "log.truncated.retention.ms"
RETENTION_BYTES: Final = "log.truncated.retention.bytes"
CHECK_INTERVAL: Final = 10.0  # seconds between checks for expired and removed tails
UNCOMMITTED_MAX: Final = 10_000  # tails per broker, however small they are
_RETRY_S: Final = 1.0
_COPIES_AT_ONCE: Final = 3  # leaves threads of the default executor to others


class _Kept(NamedTuple):
    partition: TopicPartition
    directory: str  # of the log, which may be a stray one
    tail: Tail
    since: float  # monotonic, so that a jump of the wall clock deletes nothing

    @property
    def path(self) -> str:
        return os.path.join(self.directory, self.tail.name)


class TruncatedRecords:
    """The truncated tails of one broker's logs. Owned by the event loop."""

    def __init__(self, config: BrokerConfig, fs: FileSystem, clock: Clock) -> None:
        self._config = config
        self._fs = fs
        self._clock = clock
        self._kept: dict[str, list[_Kept]] = {}  # by directory
        self._waiting: dict[Log, Tail] = {}  # truncations that wait for disk space
        self._copying = asyncio.Semaphore(_COPIES_AT_ONCE)
        self._stopping = asyncio.Event()
        self._tasks: dict[asyncio.Task[object], None] = {}  # truncations and writes
        self._checker: asyncio.Task[None] | None = None
        self._last_ms = 0
        self.size = 0
        """The bytes of all tails."""

    async def start(self, logs: list[Log], strays: dict[str, TopicPartition]) -> None:
        """Find the tails that earlier runs have left, also in the stray logs at these paths."""
        live = {each.directory: each for each in logs}
        partitions = {each.directory: each.topic_partition for each in logs} | strays

        def load() -> dict[str, list[Tail] | OSError]:
            found: dict[str, list[Tail] | OSError] = {}
            for each in partitions:
                try:
                    found[each] = load_tails(self._fs, each)
                except OSError as error:
                    found[each] = error
            return found

        if not partitions:
            return
        for directory, tails in (await asyncio.to_thread(load)).items():
            if not isinstance(tails, OSError):
                for tail in tails:
                    age = max(self._clock.wall_ms() - tail.time_ms, 0) / 1000
                    self._add(partitions[directory], directory, tail, age)
            elif (log := live.get(directory)) is not None:
                logger.error("%s", log.health.handle_error(tails, "list the truncated records of"))
            else:
                logger.warning("Failed to list a stray log: %s path=%s", tails, directory)

    async def stop(self) -> None:
        """Abandon the pending truncations, and wait for their threads."""
        self._stopping.set()
        tasks = filter(None, (*self._tasks, self._checker))
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _sleep(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._stopping.wait()

    # -- truncating ---------------------------------------------------------------------------

    def truncate(
        self,
        log: Log,
        offset: int,
        is_wanted: Callable[[], bool],
        done: Callable[[KafkaError | None], None],
        *,
        is_superseded: bool = False,
    ) -> None:
        """Set the batches from ``offset`` aside in a thread, truncate the log, and call ``done``.

        Without room for the batches, the truncation waits. If ``is_wanted()`` becomes false in the
        meantime, the log stays unchanged, and ``done`` is not called. ``is_superseded`` means that
        the leader has compacted the committed batches away, so they raise no alarm.
        """

        def goes_on() -> bool:
            return is_wanted() and not self._stopping.is_set()

        async def run() -> None:
            try:
                while not await self._try_truncate(log, offset, goes_on, is_superseded):
                    await self._sleep(_RETRY_S)
                    if not goes_on():
                        return
            except KafkaError as error:
                if goes_on():
                    done(error)
            else:
                done(None)
            finally:
                self._waiting.pop(log, None)

        task = start_essential(run())
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _try_truncate(
        self, log: Log, offset: int, goes_on: Callable[[], bool], is_superseded: bool
    ) -> bool:
        """Make one attempt, and return whether the log was truncated. Raises KafkaError."""
        async with self._copying:
            if not goes_on():
                return False
            first = max(offset, log.deleted_before)
            # These batches' headers decide where the log is cut, and what the tail holds.
            confirm(log, [offset - 1, offset, first])
            log.health.require_online()
            ranges = ranges_from(log, first)
            tail = self._tail_of(log, first, ranges, is_superseded) if ranges else None
            if tail is None or not self._keeps(log, tail):
                truncate_diverged(log, offset)
                return True
            path = os.path.join(log.directory, tail.name)
            failure = await self._write(log, path, ranges)
        is_needed = False
        try:
            log.health.require_online()
            # Compaction or retention may have replaced files while the thread read them.
            if not goes_on() or ranges != ranges_from(log, first):
                return False
            if failure is not None:
                self._not_written(log, tail, failure)
                return False
            is_needed = True
            try:
                truncate_diverged(log, offset)
            except KafkaError:
                is_needed = log.offline is not None  # a log that is still online is unchanged
                raise
            return True
        finally:
            if is_needed:
                self._add(log.topic_partition, log.directory, tail, 0.0)
            elif failure is None:
                await asyncio.to_thread(self._remove, [path])

    def has_room(self, size: int) -> bool:
        """Return whether ``size`` more bytes can be kept without displacing an older tail."""
        kept = sum(each.tail.size for each in self._select(self._kept, committed=False))
        return kept + size <= self._config.get_int(RETENTION_BYTES)

    async def keep(self, log: Log, ranges: list[FileRange], last_offset: int) -> None:
        """Set aside what a repair is about to replace, as uncommitted. Raises OSError."""
        if not ranges:
            return
        self._last_ms = max(self._clock.wall_ms(), self._last_ms + 1)
        size = sum(each.size for each in ranges)
        tail = Tail(self._last_ms, False, ranges[0].base_offset, max(last_offset, 0), size)
        is_retry = any(each.tail[1:] == tail[1:] for each in self._kept.get(log.directory, ()))
        if not is_retry and self._keeps(log, tail):
            if failure := await self._write(log, os.path.join(log.directory, tail.name), ranges):
                raise failure
            self._add(log.topic_partition, log.directory, tail, 0.0)

    def _tail_of(self, log: Log, offset: int, ranges: list[FileRange], is_superseded: bool) -> Tail:
        self._last_ms = max(self._clock.wall_ms(), self._last_ms + 1)  # makes the name unique
        first = max(min(offset, ranges[0].base_offset), log.deleted_before)  # a batch goes whole
        size = sum(each.size for each in ranges)
        first_held = max(offset, ranges[0].base_offset)  # a gap has no records to lose
        is_committed = first_held < log.high_watermark and not is_superseded
        return Tail(self._last_ms, is_committed, first, log.log_end_offset - 1, size)

    def _keeps(self, log: Log, tail: Tail) -> bool:
        limit = self._config.get_int(RETENTION_BYTES)
        if tail.is_committed or tail.size <= limit:
            return True
        if limit:
            logger.warning(
                "Did not keep truncated records that exceed %s partition=%s bytes=%d",
                RETENTION_BYTES,
                log.topic_partition,
                tail.size,
            )
        return False

    async def _write(self, log: Log, path: str, ranges: list[FileRange]) -> OSError | None:
        """Write a tail. A failed sync reaches the log even if the caller is cancelled."""
        task = start_logged(self._write_tail(log, path, ranges))
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return await asyncio.shield(task)

    async def _write_tail(self, log: Log, path: str, ranges: list[FileRange]) -> OSError | None:
        try:
            await asyncio.to_thread(write_tail, self._fs, path, ranges, self._stopping.is_set)
        except OSError as error:
            if isinstance(error, FailedSync):  # of a linked segment, which the log may still need
                log.health.handle_error(error, "flush")
            return error
        return None

    def _not_written(self, log: Log, tail: Tail, error: OSError) -> None:
        # A file is missing if the log cleaner has just renamed it, which is no disk failure.
        if not is_transient(error) and not isinstance(error, FileNotFoundError):
            raise log.health.handle_error(error, "set aside the truncated records of")
        if log not in self._waiting:
            logger.error(
                "Paused replication until the records to truncate can be set aside: %s "
                "partition=%s bytes=%d",
                error,
                log.topic_partition,
                tail.size,
            )
        self._waiting[log] = tail

    def _add(self, partition: TopicPartition, directory: str, tail: Tail, age: float) -> None:
        kept = _Kept(partition, directory, tail, self._clock.monotonic() - age)
        self._kept.setdefault(directory, []).append(kept)
        self.size += tail.size
        if tail.is_committed:
            logger.error(
                "Truncated committed records that the leader lacked. Recover them with kavka "
                "export-truncated, or delete their directory partition=%s first_offset=%d "
                "last_offset=%d bytes=%d path=%s",
                partition,
                tail.first_offset,
                tail.last_offset,
                tail.size,
                kept.path,
            )
        if self._checker is None or self._checker.done():
            self._checker = start_restarting(self._check)

    # -- reporting ----------------------------------------------------------------------------

    def _select(self, directories: Iterable[str], *, committed: bool) -> list[_Kept]:
        found = (each for path in directories for each in self._kept.get(path, ()))
        return [each for each in found if each.tail.is_committed == committed]

    def has_committed(self, log: Log) -> bool:
        """Return whether a log's directory holds a tail that only an operator may remove."""
        return bool(self._select([log.directory], committed=True))

    def alarms(self) -> list[tuple[TopicPartition, str]]:
        """Return the partition and the place of each tail with committed records."""
        kept = self._select(self._kept, committed=True)
        return [(each.partition, each.path) for each in kept] + [
            (log.topic_partition, f"{log.directory} needs up to {tail.size} free bytes to truncate")
            for log, tail in self._waiting.items()
            if tail.is_committed
        ]

    # -- removing -----------------------------------------------------------------------------

    async def _check(self) -> None:
        """Apply the retention settings, and notice what an operator has removed."""
        while self._kept:
            await self._sleep(CHECK_INTERVAL)
            if self._stopping.is_set():
                return
            oldest = self._clock.monotonic() - self._config.get_int(RETENTION_MS) / 1000
            room = self._config.get_int(RETENTION_BYTES)
            gone = await asyncio.to_thread(self._missing, self._all())
            self._drop(gone)
            expired = []
            for number, each in enumerate(reversed(self._uncommitted(self._kept))):
                room -= each.tail.size
                if room < 0 or each.since <= oldest or number >= UNCOMMITTED_MAX:
                    expired.append(each)
            await self._delete(expired)

    def _all(self) -> list[_Kept]:
        return [each for tails in self._kept.values() for each in tails]

    def _uncommitted(self, directories: Iterable[str]) -> list[_Kept]:
        return sorted(self._select(directories, committed=False), key=lambda each: each.since)

    def _missing(self, tails: list[_Kept]) -> list[_Kept]:
        missing = []
        for each in tails:
            with suppress(OSError):  # an unreadable disk does not clear the alarm
                if not self._fs.exists(each.path):
                    missing.append(each)
        return missing

    async def free(self, logs: Iterable[Log], size: int) -> bool:
        """Delete the oldest uncommitted tails of ``logs`` to free ``size`` bytes.

        Return whether there were any.
        """
        chosen = []
        for each in self._uncommitted(log.directory for log in logs):
            if size > 0:
                chosen.append(each)
                size -= each.tail.size
        await self._delete(chosen)
        return bool(chosen)

    async def _delete(self, tails: list[_Kept]) -> None:
        if tails:
            self._drop(tails)
            await asyncio.to_thread(self._remove, [each.path for each in tails])
            size = sum(each.tail.size for each in tails)
            logger.info("Deleted truncated records directories=%d bytes=%d", len(tails), size)

    def _remove(self, paths: list[str]) -> None:
        for path in paths:
            try:
                remove_tail(self._fs, path)
            except OSError as error:
                logger.warning("Failed to delete truncated records: %s path=%s", error, path)

    def _drop(self, tails: list[_Kept]) -> None:
        for each in tails:
            if each in (known := self._kept.get(each.directory, [])):
                known.remove(each)
                self.size -= each.tail.size
                if not known:
                    del self._kept[each.directory]

    def forget(self, log: Log) -> None:
        """Forget the tails of a log whose directory is gone."""
        self.size -= sum(each.tail.size for each in self._kept.pop(log.directory, ()))

    # -- moves between log directories --------------------------------------------------------

    async def mirror(self, log: Log, directory: str, mirrored: set[str]) -> None:
        """Give ``directory`` the same tails as ``log``. Raises OSError.

        ``mirrored`` holds the names of the tails in ``directory``, and is updated.
        """
        while differing := mirrored ^ {one.tail.name for one in self._kept.get(log.directory, ())}:
            name = min(differing)
            target = os.path.join(directory, name)
            if name in mirrored:
                await asyncio.to_thread(remove_tail, self._fs, target)
            else:
                source = os.path.join(log.directory, name)
                files = await asyncio.to_thread(files_of, self._fs, source, with_damaged=True)
                if files and (failure := await self._write(log, target, files)):
                    raise failure
            mirrored ^= {name}

    def moved(self, log: Log, directory: str) -> None:
        """Note that the tails of ``log`` are now in ``directory``."""
        if tails := self._kept.pop(log.directory, None):
            self._kept[directory] = [each._replace(directory=directory) for each in tails]
