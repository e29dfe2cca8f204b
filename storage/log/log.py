"""The log of one partition: a sequence of segments. Kafka's ``UnifiedLog``.

One thread owns a log: first the thread that loads it, then the event loop. Only flush jobs run in
other threads. The log delegates to three helpers: ``files`` rolls and removes segments,
``unsynced`` tracks the changes that are not durable yet, and ``health`` handles I/O errors.

Other operations on a log are functions in their own modules: loading and log recovery in
``loading/``, truncation in ``truncation.py``, segment deletion in ``deletion.py``, and timestamp
and aborted-transaction lookups in ``queries.py``.
"""

import random
from collections.abc import Callable, Hashable, Sequence
from struct import Struct
from typing import Final, Protocol

from kavka.config.topic import TopicConfig
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    BASE_OFFSET,
    CONTROL_MASK,
    LAST_OFFSET_DELTA,
    LOG_OVERHEAD,
    TIMESTAMP_TYPE_MASK,
    BatchHeader,
    HeaderFields,
    named_header,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import FileSystem, is_transient
from kavka.storage.integrity.survey import Damage
from kavka.storage.log.append import (
    ANY_EPOCH,
    NO_TIMESTAMP,
    AppendFields,
    AppendInfo,
    AppendOrigin,
    has_old_format,
    read_leader_batches,
)
from kavka.storage.log.compaction_bounds import StoredBounds
from kavka.storage.log.damage import LostTail, report_damage, save_damage
from kavka.storage.log.epochs import EpochEndOffset, LeaderEpochCache
from kavka.storage.log.fetch_slice import EMPTY_SLICE, FetchSlice
from kavka.storage.log.files import LogFiles, SegmentDeletion
from kavka.storage.log.flush import FlushJob
from kavka.storage.log.health import LogHealth
from kavka.storage.log.replay import EndMarker, appended_marker, check_producers
from kavka.storage.log.savepoint import BATCH_COST, Savepoints
from kavka.storage.log.segment import Segment
from kavka.storage.log.segments import Segments
from kavka.storage.log.topic_id import ZERO_TOPIC_ID, write_topic_id
from kavka.storage.log.unsynced import UnsyncedState
from kavka.storage.open_files import OpenFiles
from kavka.storage.producers.manager import ProducerStateManager

__all__ = ["AppendInfo", "AppendOrigin", "FetchSlice", "Log", "SegmentDeletion"]

log = get_logger("kavka.storage.log.log")

_ROLL_DESCRIPTORS: Final = 3  # the new segment, and the indexes of the previous one

# Writes offset, (unchanged) length and leader epoch in one call; batch.stamp() needs two.
_stamp: Final = Struct(">qii").pack_into
_new_tuple: Final = tuple.__new__  # three times as fast as a named tuple's own constructor


class SegmentSwap(Protocol):
    """A swap in progress, in which a compacted segment replaces its source segments."""

    def on_truncate(self, offset: int) -> None:
        """Prepare for a truncation of the log to ``offset``. Raises OSError."""

    def withdraw(self) -> None:
        """Cancel the swap, because its source segments are being removed. Raises OSError."""

    def detach_directory(self) -> None:
        """Stop accessing files by path, because the log has been deleted or moved."""


class Log:
    """The log of one partition replica.

    Only this class assigns the offsets, and it keeps them in this order::

        deleted_before <= log_start_offset <= last_stable_offset <= high_watermark <= log_end_offset

    The log end offset is the next offset to be written. All records below ``recovery_point`` have
    been flushed. It is at most the log end offset, and may lie on either side of the others.
    """

    __slots__ = (
        "__weakref__",
        "aging_before",
        "bounds",
        "clock",
        "config",
        "deleted_before",
        "directory",
        "files",
        "fs",
        "health",
        "high_watermark",
        "last_flushed",
        "leader_epochs",
        "log_end_offset",
        "log_start_offset",
        "lost_tail",
        "old_before",
        "on_config",
        "on_damage",
        "on_flush_due",
        "on_records_deleted",
        "on_rolled",
        "on_start_raised",
        "on_truncated",
        "producers",
        "recovery_point",
        "savepoints",
        "segments",
        "swap",
        "tail_cached_in",
        "topic_id",
        "topic_partition",
        "unsynced",
        "writer",
    )

    def __init__(
        self,
        topic_partition: TopicPartition,
        directory: str,
        config: TopicConfig,
        *,
        fs: FileSystem,
        clock: Clock,
        rng: random.Random,
        open_files: OpenFiles,
        segments: Segments,
        leader_epochs: LeaderEpochCache,
        producers: ProducerStateManager,
        savepoints: Savepoints,
        log_start_offset: int,
        log_end_offset: int,
        recovery_point: int,
        topic_id: bytes = ZERO_TOPIC_ID,
        new_names: bool = True,
        keys: Keyring = NO_KEYS,
    ) -> None:
        """Assemble a log from parts that have already been loaded.

        To open a log, call :func:`kavka.storage.loading.loader.load_log` instead. ``new_names`` is
        true if the directory has entries that are not durable yet.
        """
        self.topic_partition = topic_partition
        self.topic_id = topic_id
        self.directory = directory
        self.config = config
        self.segments = segments
        self.leader_epochs = leader_epochs
        self.producers = producers
        self.savepoints = savepoints
        self.bounds = StoredBounds(fs, directory)  # the log manager loads them
        self.log_start_offset = log_start_offset
        self.deleted_before = log_start_offset
        """The offset below which a request or a policy is known to have deleted the records.

        Only this offset deletes segments, here and on followers. The log start offset is higher if
        it was merely inferred. The first entry of the leader epoch checkpoint stores it.
        """
        self.log_end_offset = log_end_offset
        self.lost_tail: LostTail | None = None  # set from loading until the replica has a leader
        self.old_before = self.aging_before = log_end_offset  # see Scrubber.must_verify
        self.tail_cached_in = -1  # see broker/produce/cold_tails.py
        self.recovery_point = recovery_point
        self.high_watermark = log_start_offset
        self.last_flushed = clock.monotonic()  # seconds, for flush.ms
        self.writer: Hashable = topic_partition.topic
        """The client in whose turns the log is flushed: the address of its last producer.

        Until there is one, as on a follower, the topic counts as the client.
        """
        self.swap: SegmentSwap | None = None
        self.on_config: Callable[[Log], None] | None = None
        self.on_damage: Callable[[Log], object] | None = None
        self.on_flush_due: Callable[[Log], None] | None = None
        self.on_records_deleted: Callable[[Log], None] | None = None
        self.on_rolled: Callable[[Log], None] | None = None
        """A callback that runs after each roll, to schedule the flush of the previous segment."""
        self.on_start_raised: Callable[[Log], None] | None = None
        self.on_truncated: Callable[[Log, list[SegmentDeletion]], None] | None = None
        """A callback that runs after each truncation.

        The callback deletes the files of the removed segments and checkpoints the new log end
        offset.
        """
        self.fs = fs
        self.clock = clock
        self.health = LogHealth(topic_partition, directory)
        self.unsynced = UnsyncedState(fs, directory, new_names=new_names)
        self.files = LogFiles(
            directory,
            config,
            segments,
            fs=fs,
            clock=clock,
            rng=rng,
            open_files=open_files,
            unsynced=self.unsynced,
            health=self.health,
            keys=keys,
        )

    # -- offsets and size -------------------------------------------------------------------

    @property
    def offline(self) -> str | None:
        """The reason why the log is offline, or None."""
        return self.health.offline

    @property
    def is_damaged(self) -> bool:
        """Whether any segment has known damage."""
        return any(each.damage for each in self.segments)

    @property
    def may_be_compacted(self) -> bool:
        """Whether the log is compacted, or was under an earlier ``cleanup.policy``."""
        return self.bounds.may_be_compacted(self.config)

    @property
    def compacted_to(self) -> int:
        """The offset below which compaction may have removed records, or 0."""
        if not self.may_be_compacted:
            return 0
        # An unfinished pass has not raised ``clean_to``, and a copy lacks ``uncleaned_from``.
        return max(self.bounds.value.clean_to, self.files.uncleaned_from)

    @property
    def is_overcompacted(self) -> bool:
        """Whether compaction may have removed records in favour of ones that were truncated."""
        return self.bounds.value.overcompacted_to > self.log_start_offset and self.size > 0

    @property
    def size(self) -> int:
        """The bytes of records in all segments."""
        return self.segments.size

    @property
    def allocated(self) -> int:
        """The bytes of records plus the active segment's preallocated space."""
        active = self.files.active
        return self.segments.size + max(active.reserved - active.size, 0)

    @property
    def last_stable_offset(self) -> int:
        """The last stable offset (LSO), below which read_committed consumers may read."""
        unstable = self.producers.first_unstable_offset
        high_watermark = self.high_watermark
        return high_watermark if unstable is None or unstable > high_watermark else unstable

    @property
    def unflushed(self) -> int:
        """The number of offsets past the recovery point."""
        return self.log_end_offset - self.recovery_point

    def advance_high_watermark(self, offset: int) -> None:
        """Raise the high watermark to ``offset``, capped at the log end offset. Never lower it."""
        if offset > self.high_watermark:
            end = self.log_end_offset
            self.high_watermark = offset = end if end < offset else offset
            if self.producers.first_unstable_offset is not None:
                self.producers.on_high_watermark(offset)

    def restore_high_watermark(self, offset: int) -> None:
        """Set the high watermark from its checkpoint, clamped to the log's offset range."""
        self.high_watermark = max(self.log_start_offset, min(offset, self.log_end_offset))
        self.producers.on_high_watermark(self.high_watermark)

    # -- writing ----------------------------------------------------------------------------

    def append_as_leader(
        self,
        batches: Sequence[tuple[HeaderFields, memoryview]],
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
    ) -> AppendInfo:
        """Assign offsets to validated v2 batches, and append all of them or none.

        Each memoryview must be writable and hold exactly one batch. The offset and leader epoch are
        written into the memoryview, even if the batch is then rejected or is a duplicate. Raises
        KafkaError: RECORD_LIST_TOO_LARGE if the batches together exceed segment.bytes,
        KAFKA_STORAGE_ERROR, and the errors of :meth:`ProducerStateManager.check`.
        """
        if self.health.offline is not None:
            self.health.require_online()
        if len(batches) == 1 and (fields := self.try_append_next(*batches[0], leader_epoch)):
            return _new_tuple(AppendInfo, fields)
        producers = self.producers
        has_producers = False
        first = offset = self.log_end_offset
        size = 0
        timestamp, timestamp_offset = NO_TIMESTAMP, first
        views: list[memoryview] = []
        for (_, length, _, _, _, _, delta, _, time, producer_id, _, _, _), view in batches:
            _stamp(view, 0, offset, length, leader_epoch)
            views.append(view)
            if producer_id >= 0:
                has_producers = True
            size += len(view)
            offset += delta + 1
            if time > timestamp:
                timestamp, timestamp_offset = time, offset - 1
        last, first_header = offset - 1, named_header(batches[0][0])
        # Rejecting a transaction marker would leave its transaction open forever.
        if size > self.config.segment_bytes and not first_header.is_control:
            raise KafkaError(
                ErrorCode.RECORD_LIST_TOO_LARGE,
                f"an append of {size} bytes exceeds segment.bytes={self.config.segment_bytes} "
                f"of {self.topic_partition}",
            )
        segment = self._segment_for(size, first, last, timestamp)
        producer = producers.continued_by_all(batches) if has_producers else None
        if has_producers and producer is None:  # after the size check and the roll, as in Kafka
            named = [(named_header(header), view) for header, view in batches]
            if origin is AppendOrigin.CLIENT and (compacted_to := self.compacted_to):
                producers.remove_if_outdated(first_header, compacted_to, expiry_time_ms(self.clock))
            duplicate = check_producers(producers, named, origin)
            if duplicate is not None:
                return AppendInfo.of_duplicate(duplicate, self.log_start_offset)
        try:
            last_of_first = first + first_header.last_offset_delta
            written = segment.append(views, size, first, last_of_first, timestamp, timestamp_offset)
        except OSError as error:
            raise self.health.handle_error(error, "append to") from error
        self.log_end_offset = producers.end_offset = offset
        self.segments.size += written
        self.savepoints.backlog += size + BATCH_COST * len(batches)
        if leader_epoch != self.leader_epochs.latest_epoch and leader_epoch >= 0:
            self.leader_epochs.assign(leader_epoch, first)
        if has_producers:
            offset = first
            for header, view in batches:
                _, _, _, _, _, flags, delta, _, time, producer_id, _, sequence, _ = header
                if producer is not None:
                    producer.extend(sequence, delta, offset + delta, time)
                elif producer_id >= 0:
                    marker = appended_marker(view) if flags & CONTROL_MASK else None
                    self._update_producer(segment, named_header(header), offset, marker)
                offset += delta + 1
        if not first_header.attributes & TIMESTAMP_TYPE_MASK:
            timestamp = NO_TIMESTAMP
        return _new_tuple(AppendInfo, (first, last, timestamp, self.log_start_offset, size, False))

    def try_append_next(
        self, header: HeaderFields, view: memoryview, leader_epoch: int
    ) -> AppendFields | None:
        """Append one batch on the fast path of :meth:`append_as_leader`.

        The fast path applies only if the batch starts no new segment or leader epoch, and changes
        nothing in the producer state except the sequence number. Otherwise return None and change
        nothing.
        """
        _, length, _, _, _, flags, delta, _, timestamp, producer_id, epoch, sequence, _ = header
        size, first = length + LOG_OVERHEAD, self.log_end_offset
        last = first + delta if delta else first
        segment, producer = self.files.active, None
        if producer_id >= 0:
            producer = self.producers.continued_by(producer_id, epoch, sequence, flags)
            if producer is None:
                return None
        if (
            leader_epoch != self.leader_epochs.latest_epoch
            or self.health.offline is not None
            or not 0 <= timestamp <= self.files.roll_after
            or not segment.has_room(size, last, self.files.roll_bytes)
        ):
            return None
        _stamp(view, 0, first, length, leader_epoch)
        try:
            if segment.try_append_mapped(view, size, last, timestamp):
                self.segments.size += size
            else:
                self.segments.size += segment.append((view,), size, first, last, timestamp, last)
        except OSError as error:
            raise self.health.handle_error(error, "append to") from error
        self.log_end_offset = self.producers.end_offset = last + 1
        self.savepoints.backlog += size + BATCH_COST
        if producer is not None:
            producer.extend(sequence, delta, last, timestamp)
        if not flags & TIMESTAMP_TYPE_MASK:
            timestamp = NO_TIMESTAMP
        return first, last, timestamp, self.log_start_offset, size, False

    def append_as_follower(self, data: memoryview, max_epoch: int = ANY_EPOCH) -> AppendInfo:
        """Append the complete batches that were fetched from the leader, without changing them.

        Stops before the first batch whose leader epoch is above ``max_epoch``. Raises KafkaError:
        KAFKA_STORAGE_ERROR, and the errors of :func:`read_leader_batches`.
        """
        if self.health.offline is not None:
            self.health.require_online()
        offset = self.log_end_offset
        headers, size, end_offset, timestamp, timestamp_offset = read_leader_batches(
            data, offset, self.topic_partition, max_epoch
        )
        if not headers:
            return AppendInfo(offset, offset - 1, NO_TIMESTAMP, self.log_start_offset, 0)
        if self.config.encryption_enable and has_old_format(headers):
            return self._append_converted(data[:size])
        first = headers[0][BASE_OFFSET]
        last_of_first = first + headers[0][LAST_OFFSET_DELTA]
        last = end_offset - 1
        segment = self._segment_for(size, first, last, timestamp)
        parts = (data if size == len(data) else data[:size],)
        try:
            written = segment.append(parts, size, first, last_of_first, timestamp, timestamp_offset)
        except OSError as error:
            raise self.health.handle_error(error, "append to") from error
        producers = self.producers
        self.log_end_offset = producers.end_offset = end_offset
        self.segments.size += written
        self.savepoints.backlog += size + BATCH_COST * len(headers)
        end = 0
        previous_end = offset
        for fields in headers:
            offset, length, led_in, _, _, flags, delta, _, time, source, epoch, sequence, _ = fields
            start, end = end, end + length + LOG_OVERHEAD
            if led_in != self.leader_epochs.latest_epoch and led_in >= 0:
                self.leader_epochs.pass_gap(range(previous_end, offset), led_in)
                self.leader_epochs.assign(led_in, offset)
            previous_end = offset + delta + 1
            if source < 0:  # no producer id
                continue
            if (producer := producers.continued_by(source, epoch, sequence, flags)) is not None:
                producer.extend(sequence, delta, offset + delta, time)
            else:
                header = named_header(fields)
                marker = appended_marker(data[start:end]) if flags & CONTROL_MASK else None
                producers.check(header, AppendOrigin.REPLICATION, marker)
                self._update_producer(segment, header, offset, marker)
        return _new_tuple(
            AppendInfo, (first, last, NO_TIMESTAMP, self.log_start_offset, size, False)
        )

    def _append_converted(self, data: memoryview) -> AppendInfo:
        """Append a leader's messages in format 2, because older formats cannot be encrypted."""
        from kavka.protocol.records.replicated import in_format_2  # only Kafka's logs need it

        converted = memoryview(in_format_2(data, self.log_end_offset))
        return self.append_as_follower(converted)._replace(size=len(data))

    def _update_producer(
        self, segment: Segment, header: BatchHeader, first_offset: int, marker: EndMarker | None
    ) -> None:
        completed = self.producers.update(header, first_offset, header.max_timestamp, marker)
        if completed is not None and completed.aborted:
            with self.health.during("index an aborted transaction of", fatal=True):
                segment.txn_index.append(completed)  # fatal: the marker is already in the log

    def _segment_for(self, size: int, first: int, last: int, timestamp: int) -> Segment:
        """Return the segment for an append of ``size`` bytes, rolling a new one if necessary."""
        files = self.files
        segment = files.active
        if timestamp <= files.roll_after and segment.has_room(size, last, files.roll_bytes):
            return segment
        if self.unsynced.needs_flush_before_append:
            self.flush()
        now_ms = self.clock.wall_ms()
        key = files.key
        with self.health.during("read"):
            if not files.active.exists:
                files.active.create()
                self.unsynced.mark_new_entry()
                write_topic_id(self.fs, self.directory, self.topic_id)
                if self.config.compact:
                    self.bounds.note_compacted()
            files.active.txn_index.preload()
            is_due = files.should_roll(size, timestamp, last, now_ms)
            is_wanted = not is_due and files.claim_optional_roll(
                size, timestamp, now_ms, len(self.producers)
            )
        if is_due:
            self.roll(now_ms, first)
        elif is_wanted:
            self._try_roll(now_ms, first)
        files.active.encrypt_with(key)
        return files.active

    def _try_roll(self, now_ms: int, base_offset: int) -> None:
        """Roll, or after a transient error, leave the active segment ready for the append."""
        try:
            # Beforehand, because the flush after a failed roll would need descriptors too.
            self.fs.require_spare_descriptors(_ROLL_DESCRIPTORS)
            self.roll(now_ms, base_offset)
        except (OSError, KafkaError) as error:
            self.health.require_online()
            self.files.optional_roll_failed()
            log.warning(
                "Failed to roll a segment, continuing in the active one: %s partition=%s",
                error,
                self.topic_partition,
            )
            if self.unsynced.needs_flush_before_append:
                self.flush()

    def roll(self, now_ms: int | None = None, base_offset: int = 0) -> Segment:
        """Start a new segment at the log end offset, or at ``base_offset`` if that is larger.

        Does nothing if the active segment is empty and already has that base offset. Raises
        KafkaError KAFKA_STORAGE_ERROR.
        """
        self.health.require_online()
        base_offset = max(base_offset, self.log_end_offset)
        active = self.files.active
        if active.base_offset == base_offset and not active.size:
            return active
        if self.unsynced.needs_flush_before_append:
            # Otherwise the new file could become durable before an earlier truncation does, and log
            # recovery would start past the truncated segment.
            self.flush()
        with self.health.during("roll a new segment of"):
            self.files.mark_gap(self.log_end_offset, base_offset)
            self.files.roll(base_offset, self.clock.wall_ms() if now_ms is None else now_ms)
        try:
            self.producers.take_snapshot()
        except OSError as error:
            # The only consequence is a longer replay at the next startup.
            log.warning(
                "Failed to write a producer snapshot: %s partition=%s offset=%d",
                error,
                self.topic_partition,
                base_offset,
            )
        if self.on_rolled is not None:
            self.on_rolled(self)
        else:
            self.complete_segments()
        return self.files.active

    def skip_to(self, offset: int) -> None:
        """Continue in a new segment at ``offset``, if the log ends before. Raises KafkaError."""
        if offset > self.log_end_offset:
            self.roll(base_offset=offset)
            self.leader_epochs.pass_gap(range(self.log_end_offset, offset))
            self.log_end_offset = self.producers.end_offset = offset

    # -- reading ----------------------------------------------------------------------------

    def read(
        self, offset: int, max_bytes: int, upper_bound_offset: int, min_one: bool = True
    ) -> FetchSlice:
        """Return a zero-copy slice of one segment, from ``offset`` up to ``upper_bound_offset``.

        The slice is limited to ``max_bytes``, so its last batch may be incomplete. The first batch
        may start below ``offset`` and is never cut short. If the first batch alone exceeds
        ``max_bytes``, the slice holds that whole batch when ``min_one`` is set, and is empty
        otherwise. Raises KAFKA_STORAGE_ERROR, or OFFSET_OUT_OF_RANGE if ``offset`` is outside the
        log. The slice ends before known damage, and a read of the damage raises CORRUPT_MESSAGE.
        """
        if self.health.offline is not None:
            self.health.require_online()
        end = self.log_end_offset
        if not self.log_start_offset <= offset <= end:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"offset {offset} is out of range for {self.topic_partition}: log start offset "
                f"{self.log_start_offset}, log end offset {end}",
            )
        if offset >= upper_bound_offset or offset == end:
            return EMPTY_SLICE
        try:
            segment = active = self.files.active
            if offset < active.base_offset:
                segment = self.segments.floor(offset)
            while True:
                following = None if segment is active else self.segments.after(segment)
                if following is not None and following.base_offset > upper_bound_offset:
                    following = None
                limit = segment.size
                if following is None and upper_bound_offset < end:
                    limit = segment.find_position(upper_bound_offset)
                elif segment is active:
                    active.cache_position(end, limit)  # where the reader will continue
                position = segment.find_position(offset)
                if segment.damage and (until := segment.readable_end(offset, position)) < limit:
                    limit, following = until, segment  # the slice cannot grow
                if position < limit:
                    break
                if following is None:
                    return EMPTY_SLICE
                segment = following  # compaction removed the rest of the segment
            size = available = limit - position
            if size > max_bytes:
                size = max_bytes
                if segment.largest_append > max_bytes:
                    first_batch = segment.batch_size_at(position)
                    if first_batch > max_bytes:
                        size = min(first_batch, available) if min_one else 0
            if segment.may_be_encrypted and segment.key_id:
                found = segment.slice(position, size, offset)
            else:
                recent = segment is active
                found = FetchSlice(self.fs, segment.file(), position, size, offset, recent)
        except OSError as error:
            raise self.health.handle_error(error, "read") from error
        found.available = available
        found.in_older_segment = following is not None
        return found

    def read_recent(self, offset: int, max_bytes: int, upper_bound_offset: int) -> bytes | None:
        """Return a copy of the batches from ``offset`` up to ``upper_bound_offset``, or None.

        This is the fast path of :meth:`read` for readers near the log end, and returns the same
        bytes. It applies only if the batches were appended recently, are not encrypted, and
        together fit into ``max_bytes``. Otherwise, and after any error, it returns None, and the
        caller must use :meth:`read`.
        """
        if (
            offset < self.log_start_offset
            or offset < self.old_before
            or self.health.offline is not None
        ):
            return None
        active = self.files.active
        if upper_bound_offset >= self.log_end_offset:
            upper_bound_offset = self.log_end_offset
            active.cache_position(upper_bound_offset, active.size)  # where the next read starts
        try:
            return active.read_recent(offset, upper_bound_offset, max_bytes)
        except OSError as error:
            self.health.handle_error(error, "read")
            return None

    def age_records(self) -> None:
        """Count the records from before the previous call as old, so that reads verify them."""
        self.old_before = self.aging_before
        self.aging_before = self.log_end_offset

    def found_damage(self, path: str, found: Damage) -> None:
        """Log and store a damaged range of the segment file ``path``, and notify the owner."""
        report_damage(self.topic_partition, path, found, self.log_end_offset)
        save_damage(self.fs, self.directory, self.segments)
        if self.on_damage is not None:
            self.on_damage(self)

    def end_offset_for_epoch(self, epoch: int) -> EpochEndOffset:
        """Return the end offset of a leader epoch (OffsetForLeaderEpoch, KIP-101, KIP-279)."""
        return self.leader_epochs.end_offset_for(epoch, self.log_end_offset)

    # -- log start offset and log end offset ------------------------------------------------

    def increment_log_start_offset(self, offset: int) -> bool:
        """Raise the log start offset to ``offset``; return whether the log start offset changed.

        No segment is deleted here: ``on_records_deleted`` schedules that. Raises KafkaError
        OFFSET_OUT_OF_RANGE if ``offset`` is past the high watermark.
        """
        if offset > self.high_watermark:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"cannot delete up to offset {offset} of {self.topic_partition}: its high "
                f"watermark is {self.high_watermark}",
            )
        if offset <= self.deleted_before:
            return False
        self.start_at(offset)
        if self.on_records_deleted is not None:
            self.on_records_deleted(self)
        return True

    def start_at(self, offset: int) -> None:
        """Mark the records below ``offset`` as deleted on purpose."""
        self.deleted_before = offset
        self.raise_start(offset)
        self.leader_epochs.truncate_from_start(offset)

    def start_at_first_segment(self) -> None:
        """Raise the offsets to the first segment, after the older ones were deleted on purpose."""
        first = self.segments.first.base_offset
        if first > self.deleted_before:
            self.start_at(first)
        self.recovery_point = max(self.recovery_point, first)

    def limit_deleted_before(self, offset: int) -> None:
        """Note that no record at or past ``offset`` is known to have been deleted on purpose."""
        self.deleted_before = min(self.deleted_before, offset)

    def raise_start(self, offset: int) -> None:
        """Raise the log start offset to at least ``offset``, and notify the owner."""
        self.log_start_offset = max(offset, self.log_start_offset)
        self.producers.on_log_start(self.log_start_offset)
        if self.on_start_raised is not None:
            self.on_start_raised(self)

    def end_at(self, offset: int) -> None:
        """Set the log end offset after a truncation, and lower the other offsets to match."""
        self.log_end_offset = offset
        self.recovery_point = min(self.recovery_point, offset)
        self.log_start_offset = min(self.log_start_offset, offset)
        self.deleted_before = min(self.deleted_before, offset)
        self.high_watermark = max(self.log_start_offset, min(self.high_watermark, offset))
        self.leader_epochs.truncate_from_end(offset)

    def restart_at(self, offset: int) -> None:
        """Start and end the log at ``offset``, after all of its records were removed."""
        self.log_start_offset = self.deleted_before = self.recovery_point = offset
        self.end_at(offset)

    # -- flushing and closing ---------------------------------------------------------------

    @property
    def has_unflushed_roll(self) -> bool:
        """Whether the next flush also completes a rolled segment, which takes several syncs."""
        return self.unsynced.has_full_segments

    def begin_flush(self) -> FlushJob:
        """Return the job that makes all records written so far durable.

        The caller runs the job in a thread and then passes the job to :meth:`finish_flush`. Only
        one job may be in progress at a time, because each job skips the files that the previous job
        was given to sync. Raises KAFKA_STORAGE_ERROR.
        """
        self.health.require_online()
        with self.health.during("flush"):
            is_due = self.savepoints.is_requested
            job = self.unsynced.begin(
                self.segments,
                self.leader_epochs,
                self.recovery_point,
                self.log_end_offset,
                with_indexes=is_due,
            )
            if is_due:
                job.savepoint = self.savepoints.begin(
                    self.segments, self.producers, self.high_watermark
                )
            return job

    def finish_flush(self, job: FlushJob) -> None:
        """Apply the result of a flush job, advancing the recovery point.

        Raises KafkaError if the job failed. The log is then offline, unless the error was transient
        and did not come from the sync of a segment or directory.
        """
        is_current = self.unsynced.end(job, self.leader_epochs)
        self.savepoints.end(job.savepoint)
        if job.error is not None:
            # After a failed fsync, data may be lost even if a later fsync succeeds.
            raise self.health.handle_error(job.error, "flush", fatal=not job.is_transient)
        self.last_flushed = self.clock.monotonic()
        if is_current:
            self.recovery_point = max(self.recovery_point, job.offset)

    def flush(self) -> None:
        """Sync all records written so far. *Blocks.* Raises KafkaError KAFKA_STORAGE_ERROR."""
        running_job = self.unsynced.running_job
        if running_job is not None:  # run it here, or wait for the thread that is running it
            running_job.run()
            self.finish_flush(running_job)
        job = self.begin_flush()
        job.run()
        self.finish_flush(job)

    def complete_segments(self) -> None:
        """Trim the files of all inactive segments to their data, and write their indexes.

        *Blocks* unless the log has been flushed since its last roll. Raises KAFKA_STORAGE_ERROR.
        """
        with self.health.during("complete a segment of"):
            self.unsynced.complete_segments()

    def finish_active_segment(self) -> None:
        """Trim the active segment and write its indexes, so that startup need not rebuild them.

        *Blocks.* Raises KAFKA_STORAGE_ERROR.
        """
        self.leader_epochs.expect_nothing()  # a closed log has no epoch beyond its end
        with self.health.during("close"):
            if self.files.active.finish():
                self.unsynced.mark_changed(self.log_end_offset)
        if self.files.active.size and self.savepoints.newest != self.log_end_offset:
            self.savepoints.request(sync=False)  # a clean start does not depend on it

    def close(self) -> None:
        """Flush and close the log for a clean shutdown. *Blocks.* Raises KAFKA_STORAGE_ERROR."""
        try:
            if self.offline is None:
                self.finish_active_segment()
                with self.health.during("close"):
                    self.flush()
                    if self.log_end_offset > self.log_start_offset:
                        self.producers.take_snapshot()
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Close all files without writing anything, for a deleted or offline log."""
        self.unsynced.detach_directory()
        self.files.follow(None)
        self.segments.watch(None)
        if self.swap is not None:
            self.swap.detach_directory()
        for segment in self.segments:
            segment.release()
        self.health.on_error = None  # nothing relies on a flush that is still running
        if self.health.offline is None:
            self.health.offline = f"the log of {self.topic_partition} is closed"

    # -- settings ---------------------------------------------------------------------------

    def update_config(self, config: TopicConfig) -> None:
        """Apply a changed topic configuration."""
        if config.compact and not self.config.compact and self.size:
            self.bounds.note_compacted()
        self.config = config
        self.files.configure(config)
        if self.on_config is not None:
            self.on_config(self)

    def assign_topic_id(self, topic_id: bytes) -> None:
        """Set the topic id of a log that has none. Raises KafkaError KAFKA_STORAGE_ERROR.

        A log has no topic id if an older release wrote it, or if the id was lost in a power loss.
        """
        try:
            if self.segments.first.exists:  # otherwise it is written with the first record
                write_topic_id(self.fs, self.directory, topic_id)
        except OSError as error:
            if not is_transient(error):  # after a transient error, the next startup retries
                raise self.health.handle_error(error, "write the topic id of") from error
        self.topic_id = topic_id

    def __repr__(self) -> str:
        bounds = f"{self.log_start_offset}..{self.log_end_offset}"
        return f"{type(self).__name__}({self.topic_partition}, {bounds})"
