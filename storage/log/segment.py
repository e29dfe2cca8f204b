"""A log segment: one ``.log`` file and its indexes. Kafka's ``LogSegment``."""

import os
from binascii import crc32
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from kavka.protocol.records.batch import NO_TIMESTAMP
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import Buffer, File, FileSystem
from kavka.storage.integrity.survey import Damage
from kavka.storage.log.index import OffsetIndex, TimeIndex
from kavka.storage.log.segment_file import MAPPED_APPEND_LIMIT
from kavka.storage.log.segment_reader import MAX_RELATIVE_OFFSET, SegmentReader
from kavka.storage.log.txn_index import TransactionIndex
from kavka.storage.names import (
    DELETED_SUFFIX,
    INDEX_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    segment_file,
)
from kavka.storage.open_files import OpenFiles

__all__ = ["MAX_RELATIVE_OFFSET", "RECENT_READ_BYTES_MAX", "Segment", "SegmentState"]

_UNKNOWN_SIZE: Final = 2**31
_POSITIONS_CACHED: Final = 128  # batch positions from the active segment's appends and reads
RECENT_READ_BYTES_MAX: Final = 16 << 10  # up to this size, copying is cheaper than sendfile


class SegmentState(NamedTuple):
    """The state of a segment at a batch boundary, from which recovery can resume."""

    size: int
    max_timestamp: int
    max_timestamp_offset: int
    offset_entries: int
    time_entries: int
    txn_bytes: int
    checksum: int  # of the last offset and time index entries, and the whole transaction index


class Segment(SegmentReader):
    """A ``.log`` file with its indexes and cached metadata.

    One thread owns a segment: first the thread that loads it, then the event loop. Any method may
    raise OSError, which leaves the state unchanged.
    """

    __slots__ = (
        "_entries_left",
        "_first_timestamp",
        "_max_timestamp",
        "_max_timestamp_offset",
        "_positions",
        "_unindexed",
        "created_ms",
        "index_interval",
        "is_active",
        "is_full",
        "largest_append",
        "roll_jitter_ms",
        "time_index",
        "txn_index",
    )

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        base_offset: int,
        open_files: OpenFiles,
        *,
        created_ms: int,
        index_interval: int = 4096,
        index_bytes: int = 10_485_760,
        mapped: bool = True,
        roll_jitter_ms: int = 0,
        preallocate: int = 0,
        keys: Keyring = NO_KEYS,
    ) -> None:
        """Create the object for the segment at ``base_offset``, without accessing any file.

        ``index_interval`` is index.interval.bytes and ``index_bytes`` is segment.index.bytes. For
        ``mapped`` and ``preallocate``, see :class:`SegmentFile`. ``roll_jitter_ms`` is subtracted
        from segment.ms. A segment without record timestamps counts its age from ``created_ms``.
        """
        super().__init__(
            fs=fs,
            directory=directory,
            base_offset=base_offset,
            open_files=open_files,
            mapped=mapped,
            preallocate=preallocate,
            keys=keys,
        )
        self.created_ms = created_ms
        self.index_interval = index_interval
        self.roll_jitter_ms = roll_jitter_ms
        self.known_end = self.exact_end = -1
        self.may_be_compacted = False
        base = f"{directory}/{segment_file(base_offset, '')}"
        self.offset_index = OffsetIndex(fs, base + INDEX_SUFFIX, base_offset, index_bytes)
        self.time_index = TimeIndex(fs, base + TIME_INDEX_SUFFIX, base_offset, index_bytes)
        self.txn_index = TransactionIndex(fs, base + TXN_INDEX_SUFFIX, base_offset)
        self.damage = ()
        self.last_batch = self.next_base = self.on_damage = None
        self.is_active = False
        self.is_full = False  # one of the indexes is full, or the segment is damaged
        self.largest_append = _UNKNOWN_SIZE
        """An upper bound on the size of any batch in the segment.

        The bound usually tells a fetch that the first batch fits into the fetch's size limit, which
        saves reading the batch header.
        """
        self._max_timestamp: int | None = None  # None: not read from the time index yet
        self._max_timestamp_offset = base_offset
        self._first_timestamp: int | None = None  # max timestamp of the first batch
        self._unindexed = 0  # bytes since the last index entry
        self._entries_left = 0  # lower bound on the free index entries; 0 forces a recount
        self._positions: dict[int, int] = {}  # offset → position of its batch

    # -- files ----------------------------------------------------------------------------

    def begin(self) -> None:
        """Initialize a new, empty segment without creating any file.

        The files are created with the first record, so that an empty partition needs only a
        directory on disk.
        """
        self.exists = False
        self._max_timestamp = NO_TIMESTAMP
        self.offset_index.reset()
        self.time_index.reset()

    def restore(
        self, size: int, max_timestamp: int, max_timestamp_offset: int, first_timestamp: int | None
    ) -> None:
        """Set the size and timestamps of a segment that the log cleaner wrote."""
        self.size = size
        self.largest_append = _UNKNOWN_SIZE
        self._max_timestamp = max_timestamp
        self._max_timestamp_offset = max_timestamp_offset
        self._first_timestamp = first_timestamp

    def retire(self) -> None:
        """Mark the segment inactive and drop its indexes from memory.

        Call this after :meth:`complete` has written the index files. If the indexes stayed in
        memory, memory use would grow with the log, by 20 bytes for each pair of offset index and
        time index entries.
        """
        self.is_active = False
        self._reserved = min(self._reserved, self.size)
        self._positions.clear()
        self.offset_index.release()
        self.time_index.release()

    @property
    def is_rolled(self) -> bool:
        """Whether a later segment takes the appends, and this one's files are complete."""
        return self.next_base is not None and not self.is_active

    def close_file(self) -> None:
        """Close an inactive segment's file and free its indexes. Both are reloaded on demand."""
        super().close_file()
        if not self.is_active and self.size:
            self.offset_index.release()
            self.time_index.release()

    def set_suffix(self, suffix: str) -> None:
        """Set the suffix of the segment's paths, without renaming any file."""
        self.suffix = suffix
        base = os.path.join(self.directory, segment_file(self.base_offset, ""))
        self.offset_index.path = base + INDEX_SUFFIX + suffix
        self.time_index.path = base + TIME_INDEX_SUFFIX + suffix
        self.txn_index.path = base + TXN_INDEX_SUFFIX + suffix

    def rename(self, suffix: str) -> None:
        """Rename all files of the segment to end in ``suffix``, such as ``.deleted`` or "".

        The current path of each file is tracked separately, so this method can be called again
        after it has failed partway.
        """
        old, old_suffix = self.path, self.suffix
        self.suffix = suffix
        try:
            self._fs.rename(old, self.path)
        except OSError as error:
            # Even with ``exists`` false there may be a file, left by a failed creation. A file that
            # is to be deleted may have been deleted by hand.
            self.suffix = old_suffix
            if not isinstance(error, FileNotFoundError) or (
                self.exists and not (suffix == DELETED_SUFFIX and self._fs.exists(self.directory))
            ):
                raise
            self.suffix = suffix
        base = os.path.join(self.directory, segment_file(self.base_offset, ""))
        self.offset_index.rename(base + INDEX_SUFFIX + suffix)
        self.time_index.rename(base + TIME_INDEX_SUFFIX + suffix)
        self.txn_index.rename(base + TXN_INDEX_SUFFIX + suffix)

    def paths(self) -> list[str]:
        """Return the paths of all the segment's files, whether or not they exist."""
        return [self.path, self.offset_index.path, self.time_index.path, *self.txn_index.paths()]

    # -- writing --------------------------------------------------------------------------

    def append(
        self,
        parts: Sequence[Buffer],
        size: int,
        first_offset: int,
        last_offset: int,
        max_timestamp: int,
        timestamp_offset: int,
    ) -> int:
        """Write and index complete batches; return the number of bytes they take on disk.

        ``parts`` holds ``size`` bytes in total. ``first_offset`` and ``last_offset`` describe only
        the first batch, because an append creates no index entries for its other batches.
        ``max_timestamp`` is the largest timestamp of all the batches, and ``timestamp_offset`` is
        the last offset of the batch with that timestamp.
        """
        position = self.size
        end = position + size
        if end <= self._window_end and size <= MAPPED_APPEND_LIMIT:
            assert self._window is not None
            at = position - self._window_start
            self._window[at : at + size] = parts[0] if len(parts) == 1 else b"".join(parts)
        else:
            size = self.write(parts, position, end)
        self.account(position, size, first_offset, last_offset, max_timestamp, timestamp_offset)
        return size

    def try_append_mapped(self, batch: Buffer, size: int, last_offset: int, timestamp: int) -> bool:
        """Do what :meth:`append` does if one batch needs no system call.

        Return False, and change nothing, for any other batch. The batch's position is not cached.
        """
        position = self.size
        end = position + size
        if (
            end > self._window_end
            or size > self.largest_append
            or size > MAPPED_APPEND_LIMIT
            or self._window is None
            or self._max_timestamp is None
        ):
            return False
        at = position - self._window_start
        self._window[at : at + size] = batch
        if timestamp > self._max_timestamp:
            self._max_timestamp, self._max_timestamp_offset = timestamp, last_offset
        if self._unindexed > self.index_interval:
            self._add_index_entries(last_offset, position, self._max_timestamp)
        self._unindexed += size
        self.size = end
        return True

    def account(
        self,
        position: int,
        size: int,
        first_offset: int,
        last_offset: int,
        max_timestamp: int,
        timestamp_offset: int,
    ) -> None:
        """Update the segment's indexes and size for batches that are stored at ``position``.

        This is called after the batches are written, and when log recovery reads them.
        """
        if position == 0:
            is_of_first_batch = timestamp_offset == last_offset
            self._first_timestamp = max_timestamp if is_of_first_batch else None  # read on demand
            self.largest_append = size
        elif size > self.largest_append:
            self.largest_append = size
        largest = self._max_timestamp
        if largest is None:
            largest = self.max_timestamp
        if max_timestamp > largest:
            self._max_timestamp = largest = max_timestamp
            self._max_timestamp_offset = timestamp_offset
        if self._unindexed > self.index_interval:
            self._add_index_entries(last_offset, position, largest)
        self._unindexed += size
        self.cache_position(first_offset, position)
        self.size = position + size

    def _add_index_entries(self, last_offset: int, position: int, max_timestamp: int) -> None:
        self.offset_index.append(last_offset, position)
        self.time_index.maybe_append(max_timestamp, self._max_timestamp_offset)
        self._entries_left -= 1
        if self._entries_left <= 0:
            self._count_entries()
        self._unindexed = 0

    def cache_position(self, offset: int, position: int) -> None:
        """Remember where a read from ``offset`` starts, which saves that read a search."""
        if len(self._positions) >= _POSITIONS_CACHED:
            self._positions = dict(islice(self._positions.items(), _POSITIONS_CACHED // 2, None))
        self._positions[offset] = position

    def _count_entries(self) -> None:
        """Recount the free index entries. The segment must roll when none are left."""
        offsets, times = self.offset_index, self.time_index
        self._entries_left = min(
            offsets.max_entries - len(offsets), times.max_entries - 1 - len(times)
        )
        self.is_full = self._entries_left <= 0 or bool(self.damage)

    # -- metadata -------------------------------------------------------------------------

    @property
    def max_timestamp(self) -> int:
        """The largest record timestamp (ms), -1 when no record has one."""
        if self._max_timestamp is None:
            entry = self.time_index.last_entry
            self._max_timestamp = entry.timestamp
            self._max_timestamp_offset = entry.offset
            if entry.timestamp <= 0 and self.size and self.first_timestamp > entry.timestamp:
                # The index lacks the first batch's timestamp, so it is corrupt. A zero-filled index
                # would make retention delete everything.
                self.rebuild_indexes()
            if not self.is_active:
                self.time_index.release()  # only one of possibly thousands of entries was needed
        return self._max_timestamp

    def raise_max_timestamp(self, timestamp: int, offset: int) -> None:
        """Correct the largest timestamp, after a batch has contradicted the time index."""
        if timestamp > self.max_timestamp:
            self._max_timestamp, self._max_timestamp_offset = timestamp, offset

    @property
    def max_timestamp_offset(self) -> int:
        """The last offset of the batch with the largest timestamp."""
        assert self.max_timestamp >= NO_TIMESTAMP
        return self._max_timestamp_offset

    @property
    def largest_timestamp(self) -> int:
        """The timestamp that retention uses, in ms.

        This is the largest record timestamp, or the file's mtime if no record has a timestamp.
        """
        largest = self.max_timestamp
        if largest >= 0:
            return largest
        return self.mtime_ms

    @property
    def mtime_ms(self) -> int:
        """The file's modification time, in ms since the epoch."""
        stat = self._fs.stat(self.path)
        return stat.mtime_ms if stat else self.created_ms

    @property
    def first_timestamp(self) -> int:
        """The max timestamp of the first batch (ms), or -1.

        The segment's age for segment.ms is measured from this timestamp.
        """
        if self._first_timestamp is None:
            first = next(self.batches(skip_damage=True), None)
            if first is None:
                return NO_TIMESTAMP
            self._first_timestamp = first.max_timestamp
        return self._first_timestamp

    def has_room(self, size: int, last_offset: int, bytes_limit: int) -> bool:
        """Return whether an append fits the size limit, the indexes and their relative offsets."""
        return (
            self.size + size <= bytes_limit
            and not self.is_full
            and 0 <= last_offset - self.base_offset <= MAX_RELATIVE_OFFSET
        )

    def should_roll(
        self,
        size: int,
        max_timestamp: int,
        last_offset: int,
        now_ms: int,
        bytes_limit: int,
        ms: int,
    ) -> bool:
        """Return whether appending ``size`` bytes requires a new segment.

        That is the case if the segment has no room within ``bytes_limit`` (segment.bytes), or is
        older than ``ms`` (segment.ms) minus the jitter. The age is the time from the first batch's
        timestamp to ``max_timestamp``, or, without such a timestamp, since the segment's creation.
        """
        if self._entries_left <= 0:
            self._count_entries()
        if not self.has_room(size, last_offset, bytes_limit):
            return True
        if self.size == 0:
            return False
        first = self.first_timestamp
        waited = max_timestamp - first if first >= 0 else now_ms - self.created_ms
        return waited > ms - self.roll_jitter_ms

    # -- reading --------------------------------------------------------------------------

    def mark(self, found: Damage) -> None:
        """Record damage, and leave further appends to a new segment."""
        self._positions.clear()
        self.is_full = True
        super().mark(found)

    def read_recent(self, offset: int, end_offset: int, max_bytes: int) -> bytes | None:
        """Return a copy of the batches from ``offset`` up to ``end_offset``, or None.

        The read succeeds only if the file positions of both offsets are cached, the batches are not
        encrypted, and their size exceeds neither ``max_bytes`` nor :data:`RECENT_READ_BYTES_MAX`.
        """
        start, end = self._positions.get(offset), self._positions.get(end_offset)
        if start is None or end is None or self.may_be_encrypted or self.damage:
            return None
        size = end - start
        if not 0 < size <= max_bytes or size > RECENT_READ_BYTES_MAX:
            return None
        if end <= self._window_end and (at := start - self._window_start) >= 0:
            assert self._window is not None
            return self._window[at : at + size].tobytes()
        data = self.pread(size, start)
        return data if len(data) == size else None

    def find_position(self, offset: int) -> int:
        """Return the position of the first batch or damage that ends at or after ``offset``.

        If there is no such batch, return the segment's ``size``.
        """
        position = self._positions.get(offset)
        if position is None:
            position = self._search(max(offset, self.base_offset))
            # Cache the position, because consumer groups that read the same backlog usually fetch
            # the same offsets.
            if self.is_active and offset >= self.base_offset and position < self.size:
                self.cache_position(offset, position)
        return position

    # -- truncation and index maintenance -------------------------------------------------

    def truncate_to(self, offset: int, now_ms: int) -> int:
        """Remove the batches that end at or after ``offset``; return the segment's new end offset.

        If ``offset`` is inside a batch, the whole batch is removed, so the result is less than
        ``offset``.
        """
        torn = [each.position for each in self.damage if each.base_offset >= offset]
        position = min([self.find_position(offset), *torn])  # damage may span no offset
        removed = [each for each in self.damage if each.position >= position]
        if removed and removed[0].position == position:
            offset = min(offset, removed[0].base_offset)
        elif first := next(self.batches(position, skip_damage=True), None):
            offset = min(offset, first.base_offset)
        if position < self.size:
            self._cut(self.file(), position)
            self.size = position
        self.damage = tuple(each for each in self.damage if each not in removed)
        self.known_end = -1
        self.offset_index.truncate_to(offset)
        self.time_index.truncate_to(offset)
        self.txn_index.truncate_to(offset)
        self._positions.clear()
        self._unindexed = 0
        self._count_entries()
        if position == 0:
            self.created_ms = now_ms
            self._first_timestamp = None
            self._key_id = None
        self.reload_max_timestamp()
        return offset

    def reload_max_timestamp(self) -> None:
        """Recompute the segment's largest timestamp after a truncation.

        The method takes the timestamp of the last time index entry, and scans the segment's last
        batches for a larger one. Entries are added to the time index and the offset index in pairs,
        but the truncation may have removed just the time index entry of the last pair. The scan
        therefore starts at the second-to-last offset index entry.
        """
        timestamp, offset = self.time_index.last_entry
        last_indexed = self.offset_index.lookup(self.base_offset + MAX_RELATIVE_OFFSET).offset
        for batch in self.batches_from(max(offset, last_indexed - 1)):
            if batch.max_timestamp > timestamp:
                timestamp, offset = batch.max_timestamp, batch.last_offset
        self._max_timestamp = timestamp
        self._max_timestamp_offset = offset

    def reset_indexes(self) -> None:
        """Clear the indexes, size and timestamps, so that recovery can rebuild them."""
        self.offset_index.reset()
        self.time_index.reset()
        self._positions.clear()
        self._unindexed = 0
        self._max_timestamp = NO_TIMESTAMP
        self._max_timestamp_offset = self.base_offset
        self._first_timestamp = None
        self._entries_left = 0
        self.is_full = False
        self.size = 0

    def shrink_indexes(self) -> None:
        """Write the index files without syncing them, and keep only their tails in memory."""
        self.offset_index.shrink()
        self.time_index.shrink()
        self.txn_index.write_out()

    def state(self) -> SegmentState:
        """Return the segment's present state."""
        newest = self.max_timestamp, self.max_timestamp_offset
        offsets, times, aborted = self.offset_index, self.time_index, self.txn_index.encoded()
        checksum = crc32(offsets.last_bytes() + times.last_bytes() + aborted)
        return SegmentState(self.size, *newest, len(offsets), len(times), len(aborted), checksum)

    def has(self, state: SegmentState) -> bool:
        """Return whether the files reach ``state``, and the indexes match it."""
        return state.size <= self.size and state.checksum == crc32(
            self.offset_index.stored_bytes(state.offset_entries)
            + self.time_index.stored_bytes(state.time_entries)
            + self.txn_index.stored_bytes(state.txn_bytes)
        )

    def rewind(self, state: SegmentState) -> None:
        """Return to the state at ``state``, so that recovery can rebuild the rest."""
        self.offset_index.load(state.offset_entries)
        self.time_index.load(state.time_entries)
        self.txn_index.load(state.txn_bytes)
        self.restore(state.size, state.max_timestamp, state.max_timestamp_offset, None)

    def rebuild_indexes(self) -> None:
        """Rebuild the offset index and time index beside the old ones, which a failure keeps."""
        new = Segment(self._fs, self.directory, self.base_offset, self._open_files, created_ms=0)
        new.index_interval = self.index_interval
        new.offset_index.max_entries = self.offset_index.max_entries
        new.time_index.max_entries = self.time_index.max_entries
        new.set_suffix(self.suffix)
        new.reset_indexes()
        for each in self.survey(0, self.base_offset):
            if isinstance(each, Damage):
                self.mark(each)
            else:
                new.account(*each[:5], each.last_offset)
        self.offset_index, self.time_index = new.offset_index, new.time_index
        self._max_timestamp = new._max_timestamp
        self._max_timestamp_offset = new._max_timestamp_offset
        self._unindexed, self._entries_left = new._unindexed, 0
        if not self.is_active:
            self.write_indexes()

    def write_indexes(self) -> bool:
        """Add the final time index entry and write the index files, without syncing them.

        Returns whether any file changed.
        """
        self._add_final_time_entry()
        return self._write_out()

    def _add_final_time_entry(self) -> None:
        if self.max_timestamp >= 0:
            self.time_index.maybe_append(self.max_timestamp, self._max_timestamp_offset)

    def _write_out(self) -> bool:
        changed = self.offset_index.write_out()
        changed |= self.time_index.write_out()
        changed |= self.txn_index.write_out()
        return changed

    def seal(self) -> None:
        """Stop accepting records, and add the final entry to the time index.

        The caller must then leave the segment unchanged until :meth:`complete` has trimmed the file
        and written the indexes.
        """
        if self.size and self._max_timestamp is not None:  # otherwise unchanged since loading
            self._add_final_time_entry()
        self._unmap_window()

    def complete(self, file: File | None) -> bool:
        """Trim the ``.log`` file to the end of its data, and write the index files.

        Returns whether an index file changed. ``file`` is the open ``.log`` file, or None if there
        is nothing to trim. Idempotent. Any thread may call this while the segment is not being
        modified. *May block long*, because trimming waits for the kernel's pending writes to the
        file.
        """
        if file is not None and self._fs.file_size(file) > self.size:
            self._fs.truncate(file, self.size)
        # A new segment has no index files yet, but one truncated to empty has stale ones.
        has_indexes = self.size > 0 or self._fs.exists(self.offset_index.path)
        return has_indexes and self._write_out()

    def finish(self) -> bool:
        """Stop accepting records, trim the ``.log`` file and write the index files.

        This is :meth:`seal` followed by :meth:`complete`. Returns whether an index file changed.
        """
        self.seal()
        # A segment that has not been opened since loading has no preallocated space.
        return self.complete(self.file() if self._reserved > self.size and self.has_file else None)

    def index_files(self) -> list[File]:
        """Open and return the index files that exist, for a flush."""
        files: list[File] = []
        for path in self.paths()[1:]:
            with suppress(FileNotFoundError):
                files.append(self._fs.open(path))
        return files
