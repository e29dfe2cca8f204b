"""Online moves of partitions between log directories (AlterReplicaLogDirs, KIP-113).

All records are copied, with their offsets, into a *future* log in the target directory, named
``<topic>-<partition>.<unique>-future``. Once the future log has nearly caught up, a single event
loop step copies and syncs the rest, gives the future directory the partition's name, and renames
the old one to ``-delete``. That step runs between two requests, so it is atomic for clients.

A move that is interrupted by a shutdown is not resumed. The next startup removes the future
directory, and the partition stays where it was. It also stays if any of its bytes is not part of a
valid batch, because the copy would lack the records behind the damage.

A log is not compacted meanwhile, or the copy could get a record but miss its tombstone.
"""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import iter_batches
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_essential
from kavka.storage.directories.departures import replace_log
from kavka.storage.directories.handover import hand_over
from kavka.storage.directories.log_directories import DirectoryLogManager
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.move_throttle import MoveThrottle
from kavka.storage.encryption.batches import OVERHEAD
from kavka.storage.fs import FileSystem, storage_error
from kavka.storage.loading.lost_head import inherit_head
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.log.truncation import skip_deleted, truncate, truncate_fully
from kavka.storage.names import deletion_directory, future_directory

log = get_logger("kavka.storage.directories.moves")

CHUNK: Final = 1 << 20  # bytes copied at a time
CHUNK_SEGMENTS: Final = 16  # segments copied at a time, each of which holds a file open
FINAL_COPY_BYTES: Final = 1 << 18  # lag in bytes at which the rest is copied in one step
MAX_FLUSHES: Final = 3  # maximum flushes before that step; a fast producer appends more during each


class _Chunk(NamedTuple):
    """A byte range of a source segment. Its last batch may be incomplete."""

    segment: Segment
    part: FetchSlice
    end_offset: int  # of the segment


class LogDirMove:
    """A log directory move in progress."""

    __slots__ = ("copied_to", "current", "cut_to", "future", "target", "task", "topic_partition")

    def __init__(self, current: Log, future: Log, target: LogDirectory) -> None:
        self.topic_partition = current.topic_partition
        self.current = current
        self.future = future
        self.target = target
        self.task: asyncio.Task[None] | None = None
        self.copied_to: tuple[Segment, int] | None = None  # with the position of the next batch
        self.cut_to: int | None = None
        """The lowest offset to which the source log was truncated during the move, or None.

        The value is reset to None once the copy (the future log) has been truncated to match.
        """

    @property
    def was_cut(self) -> bool:
        """Whether the source log was truncated, and the future log has yet to be truncated too."""
        return self.cut_to is not None

    @property
    def lag(self) -> int:
        """The number of offsets by which the future log lags."""
        return max(self.current.log_end_offset - self.future.log_end_offset, 0)


class LogDirMover:
    """All log directory moves of a broker. Kafka's ``ReplicaAlterLogDirsManager``.

    Call it only from the event loop.
    """

    def __init__(
        self,
        logs: DirectoryLogManager,
        config: BrokerConfig,
        fs: FileSystem,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._logs = logs
        self._throttle = MoveThrottle(config, clock)
        self._fs = fs
        self._clock = clock
        self._random = rng
        self._moves: dict[TopicPartition, LogDirMove] = {}
        self.on_moved: Callable[[Log, Log], None] | None = None
        """Callback that receives the old log and its replacement when a move completes."""
        self.on_failed: Callable[[str], None] = lambda reason: None
        logs.directories.on_offline(self._directory_offline)

    def __iter__(self) -> Iterator[LogDirMove]:
        return iter(self._moves.values())

    def is_moving(self, topic_partition: TopicPartition) -> bool:
        """Return whether a partition is being moved or rebuilt."""
        return topic_partition in self._moves

    def move(self, topic_partition: TopicPartition, path: str) -> None:
        """Start moving a partition to the log directory ``path``, unless it is already there.

        Raises KafkaError:

        * LOG_DIR_NOT_FOUND if ``path`` is not in log.dirs.
        * KAFKA_STORAGE_ERROR if the source or target directory is offline, or a user's file or
          folder has the partition's name in ``path``.
        * REPLICA_NOT_AVAILABLE if the partition does not exist yet. In this case ``path`` is
          remembered, and is used when the partition is created.
        """
        directories = self._logs.directories
        target = next((each for each in directories if each.path == path), None)
        if target is None:
            raise KafkaError(ErrorCode.LOG_DIR_NOT_FOUND, f"{path} is not listed in log.dirs")
        current = self._logs.get(topic_partition)
        for offline in (target.offline, None if current is None else current.offline):
            if offline is not None:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, offline)
        name = future_directory(topic_partition, self._random)
        if current is None:
            directories.prefer(topic_partition, path)
            raise KafkaError(ErrorCode.REPLICA_NOT_AVAILABLE)
        if (obstacle := target.obstacle(topic_partition)) is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, obstacle)
        running = self._moves.get(topic_partition)
        if running is not None and running.target is target:
            return
        self.cancel(topic_partition)
        if self._logs.directory_of(topic_partition) is target:
            return
        try:
            future = self._create_future(current, os.path.join(path, name))
        except OSError as error:
            directories.on_io_error(target, error)
            raise storage_error(error, f"move {topic_partition} to {path}") from error
        self._begin(current, future, target)

    def _create_future(self, current: Log, path: str) -> Log:
        """Create an empty future log. Raises OSError, and then leaves no directory behind."""
        remover = self._logs.remover
        try:
            future = self._logs.load_copy(current, path, current.segments.first.base_offset)
        except OSError:
            remover.remove_directory(path, 0)
            raise
        future.on_truncated = lambda _, deletions: remover.remove_segments(deletions)
        return future

    def _begin(self, current: Log, future: Log, target: LogDirectory) -> None:
        """Start a task that copies the current log into the future log.

        ``future`` is an empty log in the directory ``target``. When the copy is complete, the task
        replaces the current log with it.
        """
        move = LogDirMove(current, future, target)

        future.health.on_error = lambda error: self._logs.directories.failed(target, error)
        self._moves[move.topic_partition] = move
        self._logs.abort_cleaning(current)
        move.task = start_essential(self._run(move))
        log.info(
            "Log directory move started partition=%s from=%s to=%s bytes=%d",
            move.topic_partition,
            os.path.dirname(current.directory),
            target.path,
            current.size,
        )

    async def rebuild(
        self, current: Log, fill: Callable[[Log], Awaitable[None]], approve: Callable[[Log], None]
    ) -> None:
        """Replace a log with a copy in the same directory. ``fill`` writes the copy's beginning.

        ``approve`` gets the copy in the step that swaps it in, and sets its compaction bounds.
        Raises KafkaError, OSError and the errors of both.
        """
        current.health.require_online()
        tp, home = current.topic_partition, self._logs.directory_of(current.topic_partition)
        assert home is not None
        self.cancel(tp)  # it would fail at the damage
        path = os.path.join(home.path, future_directory(tp, self._random))
        move = LogDirMove(current, self._create_future(current, path), home)
        move.future.health.on_error = current.health.on_error
        self._moves[tp] = move
        self._logs.abort_cleaning(current)
        try:
            await fill(move.future)
            await self._copy(move)
            approve(move.future)
            self._swap(move)
        except BaseException as error:
            if isinstance(error, KafkaError) and error.code is ErrorCode.CORRUPT_MESSAGE:
                self._logs.suspect(current)
            self._drop(move)
            raise
        finally:
            if self._moves.get(tp) is move:
                del self._moves[tp]

    def cancel(self, topic_partition: TopicPartition) -> None:
        """Cancel a partition's move, if there is one. The partition stays where it is."""
        move = self._moves.pop(topic_partition, None)
        if move is not None:
            if move.task is not None:  # a rebuild fails at its next use of the copy
                move.task.cancel()
            self._drop(move)
            log.info("Log directory move cancelled partition=%s", topic_partition)

    def on_truncated(self, truncated: Log) -> None:
        """Record a truncation of the current log, so that the future log is truncated too."""
        move = self._moves.get(truncated.topic_partition)
        if move is not None and move.current is truncated:
            end = truncated.log_end_offset
            move.cut_to = end if move.cut_to is None else min(move.cut_to, end)

    def _directory_offline(self, directory: LogDirectory) -> None:
        for move in self:
            if move.target is directory:
                reason = str(directory.offline)
                move.future.health.go_offline(OSError(reason), reason)

    async def stop(self) -> None:
        """Cancel all moves."""
        tasks = [move.task for move in self if move.task is not None]
        for topic_partition in list(self._moves):
            self.cancel(topic_partition)
        await asyncio.gather(*tasks, return_exceptions=True)

    def _drop(self, move: LogDirMove) -> None:
        move.future.abandon()
        self._logs.remover.remove_directory(move.future.directory, 0)

    # -- copying ------------------------------------------------------------------------------

    async def _run(self, move: LogDirMove) -> None:
        final_bytes = 0
        try:
            await self._copy(move)
            final_bytes = sum(each.part.size for each in _next_chunks(move))
            move.future.bounds.inherit(move.current.bounds)
            self._swap(move)
        except (KafkaError, OSError) as error:
            log.error("Log directory move failed: %s partition=%s", error, move.topic_partition)
            self.on_failed(f"{move.topic_partition} to {move.target.path}: {error}")
            if isinstance(error, KafkaError) and error.code is ErrorCode.CORRUPT_MESSAGE:
                self._logs.suspect(move.current)
            if self._moves.get(move.topic_partition) is move:
                del self._moves[move.topic_partition]
                self._drop(move)
            return
        finally:
            self._throttle.release(move, final_bytes)
        del self._moves[move.topic_partition]
        log.info(
            "Log directory move completed partition=%s to=%s",
            move.topic_partition,
            move.target.path,
        )

    async def _copy(self, move: LogDirMove) -> None:
        loop = asyncio.get_running_loop()
        future = move.future
        copied = 0
        synced = -1  # value of ``copied`` at the last flush
        syncs = 0
        tails: set[str] = set()
        is_rebuild = move.task is None
        while True:
            if not is_rebuild:  # a repair must not wait for hours behind moves
                await self._throttle.acquire(move)
            await self._logs.truncated.mirror(move.current, future.directory, tails)
            self._require_online(move)
            if move.cut_to is not None:
                truncate(future, move.cut_to)
                move.cut_to = move.copied_to = None
            skip_deleted(future, move.current.segments.first.base_offset)
            chunks = _next_chunks(move)
            is_small = sum(each.part.size for each in chunks) <= FINAL_COPY_BYTES
            if is_small and len(chunks) < CHUNK_SEGMENTS:
                if syncs and (copied - synced <= FINAL_COPY_BYTES or syncs == MAX_FLUSHES):
                    return
                # Flush in a thread now, so that the final step blocks the event loop only briefly.
                job = future.begin_flush()
                synced = copied
                syncs += 1
                await loop.run_in_executor(None, job.run)
                future.finish_flush(job)
                continue
            began = self._clock.monotonic()
            data = await loop.run_in_executor(None, _read, chunks)
            self._require_online(move)
            if not move.was_cut:  # or the data just read may have been truncated
                size = _append(move, chunks, data)
                copied += size
                await self._throttle.pause(size, began)

    def _require_online(self, move: LogDirMove) -> None:
        for one in (move.current, move.future):
            if one.offline is not None:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, one.offline)

    # -- swapping -----------------------------------------------------------------------------

    def _swap(self, move: LogDirMove) -> None:
        """Replace the current log with the future log. *Blocks* while the last records are synced.

        Raises KafkaError and OSError.
        """
        logs, fs = self._logs, self._fs
        current, future, target = move.current, move.future, move.target
        topic_partition = move.topic_partition
        home = logs.directory_of(topic_partition)
        assert home is not None
        self._catch_up(move)
        if future.bounds.may_be_compacted(current.config):  # the topic may have changed meanwhile
            future.bounds.save()
        future.restore_high_watermark(current.high_watermark)
        inherit_head(future, current)
        future.close()
        if target is not home and current.log_start_offset > future.log_start_offset:
            future.start_at(current.log_start_offset)
            logs.checkpoint_copy(future, target)
        final = target.partition_path(topic_partition)
        gone = os.path.join(home.path, deletion_directory(topic_partition, self._random))
        if target is home:
            replace_log(fs, current, gone, future)
        else:
            hand_over(fs, current, gone, future, final)
        try:
            moved = logs.load_copy(current, final, current.log_start_offset)
        except OSError as error:
            logs.directories.failed(target, error)
            current.health.go_offline(error, str(target.offline))
            raise
        moved.bounds.inherit(future.bounds)
        moved.restore_high_watermark(current.high_watermark)
        logs.replace(current, moved, target)
        try:
            fs.sync_dir(home.path)  # or a power loss could restore the stale copy
        except OSError as error:
            logs.directories.on_io_error(home, error)
        logs.remover.remove_directory(gone, current.config.file_delete_delay_ms / 1000)
        if self.on_moved is not None:
            self.on_moved(current, moved)

    def _catch_up(self, move: LogDirMove) -> None:
        """Copy the remaining records."""
        future, end_offset = move.future, move.current.log_end_offset
        while chunks := _next_chunks(move):
            _append(move, chunks, _read(chunks))
        if future.files.active.read_end() < end_offset:  # the log's last records were removed
            if any(segment.size for segment in move.current.segments):
                future.roll(base_offset=end_offset)  # compacted; the file name keeps the end offset
            else:
                truncate_fully(future, end_offset)


def _next_chunks(move: LogDirMove) -> list[_Chunk]:
    """Return the next ranges to copy, about :data:`CHUNK` bytes in all and at least one batch.

    A chunk starts at the byte where the last one ended, because a search could skip damage.
    """
    current, offset = move.current, move.future.log_end_offset
    chunks: list[_Chunk] = []
    left = CHUNK
    for segment in current.segments.reaching(offset):
        if left <= 0 or len(chunks) == CHUNK_SEGMENTS:
            break
        if segment.damage:
            raise segment.error_at(segment.damage[0])
        if move.copied_to is not None and move.copied_to[0] is segment:
            position = move.copied_to[1]
        elif offset <= segment.base_offset:
            position = 0
        else:  # truncated or compacted since the last chunk
            position = segment.find_position(offset)
        if position < segment.size:
            size = min(max(left, segment.batch_size_at(position)), segment.size - position)
            following = current.segments.after(segment)
            end_offset = current.log_end_offset if following is None else following.base_offset
            part = segment.slice(position, size, max(offset, segment.base_offset))
            chunks.append(_Chunk(segment, part, end_offset))
            left -= size
    return chunks


def _read(chunks: list[_Chunk]) -> list[bytearray]:
    return [bytearray(each.part.view()) for each in chunks]


def _append(move: LogDirMove, chunks: list[_Chunk], contents: list[bytearray]) -> int:
    """Append the complete batches to the future log, and return their size. Raises KafkaError."""
    total = 0
    for (segment, part, end_offset), data in zip(chunks, contents, strict=True):
        try:
            size = move.future.append_as_follower(memoryview(data)).size
        except KafkaError as error:
            if error.code is ErrorCode.KAFKA_STORAGE_ERROR:
                raise
            size = 0
        if not size or move.future.log_end_offset > end_offset:  # no CRC covers an offset
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"{part.file.path} has a batch that is damaged, at or after offset "
                f"{part.first_offset_hint} (byte {part.position})",
            )
        if isinstance(part, EncryptedSlice):
            size += sum(OVERHEAD for _ in iter_batches(data))
        total += size
        move.copied_to = segment, part.position + size
        if part.position + size < segment.size:
            break
    return total
