"""Savepoints: the places inside a segment from which recovery and truncation start.

A savepoint states that the log and its indexes are durable up to an offset, and holds the producer
state there. The recovery point cannot serve, because most flushes write no indexes. Nor can a
producer snapshot, which lacks four of the five batches that a producer may retry.

A log has two savepoint files, which are overwritten in place. Kafka and earlier releases ignore
them and may change the log, so each is compared with its segment before use. One that does not
match is deleted, which only costs time.
"""

import os
from binascii import crc32
from collections import deque
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from struct import Struct
from threading import Lock
from typing import Final, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import HEADER_SIZE
from kavka.storage.fs import File, FileSystem, is_transient
from kavka.storage.integrity.batch_scan import scan
from kavka.storage.log.segment import Segment, SegmentState
from kavka.storage.log.segments import Segments
from kavka.storage.producers.state import ProducerState

SAVEPOINT_FILES: Final = ("segment-checkpoint-0", "segment-checkpoint-1")
BATCH_COST: Final = 4096  # recovery takes about as long for a batch as for this many bytes

_VERSION: Final = 1
_CRC_SIZE: Final = 4  # the file starts with the CRC-32 of the rest
_HEADER: Final = Struct(">hqqI")  # version, offset, position and fingerprint of the last batch
_STATE: Final = Struct(">qqqqqqI")  # the producer state follows
_NONE: Final = -1


class Savepoint(NamedTuple):
    """The contents of a savepoint file."""

    offset: int
    last_batch: int  # its position
    fingerprint: int
    state: SegmentState
    producers: bytes


def _fingerprint(fs: FileSystem, file: File, start: int, end: int) -> int:
    """Return a checksum of both ends of a batch, which include its offset, leader epoch and CRC."""
    size = min(HEADER_SIZE, end - start)
    return crc32(fs.pread(file, size, start) + fs.pread(file, size, end - size))


class PendingSavepoint:
    """A savepoint of the present log end, which a flush job writes after its syncs."""

    def __init__(
        self, fs: FileSystem, slot: int, segment: Segment, producers: ProducerState
    ) -> None:
        self.slot = slot
        self.offset = producers.end_offset
        self.backlog = 0  # the part of the log's backlog that it covers
        self.is_written = False
        self.is_touched = False  # the file may no longer hold the slot's previous savepoint
        self.syncs_file = self.syncs_names = False
        self._fs = fs
        self._path = os.path.join(segment.directory, SAVEPOINT_FILES[slot])
        self._file: File | None = segment.file()
        self._last_indexed = segment.offset_index.lookup(self.offset).position
        self._state = segment.state()
        self._producers = producers.save()
        self._data = b""
        self._lock = Lock()
        self._is_cancelled = False

    def cancel(self) -> None:
        """Prevent the write. *Blocks* if it is under way, but never for a sync."""
        with self._lock:
            self._is_cancelled = True

    def encode(self) -> None:
        """Prepare the file's contents, and let go of the segment's file."""
        file, self._file, end = self._file, None, self._state.size
        assert file is not None
        with suppress(KafkaError, OSError):  # truncated meanwhile, or damage for scrubbing to find
            for last in deque(scan(self._fs, file, self._last_indexed, end), maxlen=1):
                fingerprint = _fingerprint(self._fs, file, last.position, end)
                header = _HEADER.pack(_VERSION, self.offset, last.position, fingerprint)
                body = b"".join([header, _STATE.pack(*self._state), *self._producers])
                if last.last_offset + 1 == self.offset:
                    self._data = crc32(body).to_bytes(_CRC_SIZE, "big") + body

    def write(self) -> None:
        """Write the file, unless the disk is full. *May block long.* Raises OSError."""
        fs = self._fs
        try:
            with self._lock:
                if self._is_cancelled or not self._data:
                    return
                self.is_touched = True
                file = fs.open(self._path, write=True, create=True)
            # A truncation or deletion from here on takes the file's name away.
            with closing(file):
                fs.pwrite(file, self._data, 0)
                if fs.file_size(file) > len(self._data):
                    fs.truncate(file, len(self._data))
                if self.syncs_file:
                    fs.fdatasync(file)
            if self.syncs_names:
                with suppress(FileNotFoundError):
                    fs.sync_dir(os.path.dirname(self._path))
            self.is_written = True
        except OSError as error:
            if not is_transient(error):
                raise


class Savepoints:
    """The savepoints of one log. Methods raise OSError."""

    __slots__ = ("_directory", "_fs", "_offsets", "_pending", "_syncs", "backlog", "is_requested")

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory
        self._pending: PendingSavepoint | None = None
        self._syncs = True
        self.is_requested = False
        self.backlog = 0
        """The work that recovery would redo: bytes, plus :data:`BATCH_COST` for each batch."""
        self._offsets = [_NONE, _NONE]

    def load(self, names: Collection[str]) -> dict[int, Savepoint]:
        """Read the savepoints among the directory's files, ``names``, and return them by slot."""
        loaded = {}
        for slot, name in enumerate(SAVEPOINT_FILES):
            if name in names:
                if found := self._read(slot):
                    self._offsets[slot], loaded[slot] = found.offset, found
                else:
                    self._delete(slot)
        return loaded

    @property
    def newest(self) -> int:
        """The offset of the newest savepoint, or -1."""
        return max(self._offsets)

    def find(
        self, segments: Segments, offset: int, loaded: Mapping[int, Savepoint] = {}
    ) -> Savepoint | None:
        """Return the newest savepoint at or below ``offset`` that matches its segment."""
        for slot in sorted((0, 1), key=self._offsets.__getitem__, reverse=True):
            is_busy = self._pending is not None and self._pending.slot == slot
            if 0 <= self._offsets[slot] <= offset and not is_busy:
                found = loaded.get(slot) or self._read(slot)
                if found and found.offset == self._offsets[slot] and self._matches(found, segments):
                    return found
                self._delete(slot)
        return None

    def flushed_to(self, segments: Segments) -> int:
        """Return the offset of the newest stored savepoint that matches, or 0. Deletes none."""
        stored = filter(None, map(self._read, (0, 1)))
        return max((each.offset for each in stored if self._matches(each, segments)), default=0)

    def confirm_end(self, segment: Segment, offset: int) -> bool:
        """Return whether a stored savepoint shows that a damaged segment reached ``offset``."""
        for each in filter(None, map(self._read, (0, 1))):
            state = each.state._replace(size=0)  # the file may be cut
            has_indexes = state.time_entries > 0  # which tell the segments apart
            with suppress(OSError):
                if each.offset == offset and has_indexes and segment.has(state):
                    return True
        return False

    def _read(self, slot: int) -> Savepoint | None:
        with suppress(OSError):
            data = self._fs.read_bytes(f"{self._directory}/{SAVEPOINT_FILES[slot]}")
            body, size = data[_CRC_SIZE:], _HEADER.size + _STATE.size
            if len(body) >= size and crc32(body) == int.from_bytes(data[:_CRC_SIZE], "big"):
                version, offset, last_batch, fingerprint = _HEADER.unpack_from(body)
                state = SegmentState(*_STATE.unpack_from(body, _HEADER.size))
                if version == _VERSION:
                    return Savepoint(offset, last_batch, fingerprint, state, body[size:])
        return None

    def _matches(self, found: Savepoint, segments: Segments) -> bool:
        with suppress(KafkaError, OSError):
            if len(segments) and (segment := segments.floor(found.offset - 1)).has(found.state):
                ends = found.last_batch, found.state.size
                return _fingerprint(self._fs, segment.file(), *ends) == found.fingerprint
        return False

    def _delete(self, slot: int) -> None:
        self._fs.unlink(os.path.join(self._directory, SAVEPOINT_FILES[slot]), missing_ok=True)
        self._offsets[slot] = _NONE

    def truncate_to(self, offset: int) -> None:
        """Durably delete the savepoints past ``offset``. *Blocks* if there are any.

        One could still match after a power loss has torn the truncation, or the same batches have
        been appended again.
        """
        slots = [slot for slot, found in enumerate(self._offsets) if found > offset]
        if (pending := self._pending) is not None:
            pending.cancel()
            self._pending = None
            if pending.is_touched:
                slots.append(pending.slot)
        for slot in slots:
            self._delete(slot)
        if slots:
            self._fs.sync_dir(self._directory)

    def estimate_backlog(self, active: Segment, end_offset: int) -> None:
        """Set ``backlog`` to its upper bound, if the appends have not been counted."""
        start = max(self.newest, active.base_offset)
        self.backlog = 0
        if start < end_offset:
            size = active.size - active.offset_index.lookup(start).position
            self.backlog = size + BATCH_COST * min(end_offset - start, size // HEADER_SIZE)

    def request(self, *, sync: bool = True) -> None:
        """Make the log's next flush take a savepoint."""
        self.is_requested, self._syncs = True, sync

    def begin(
        self, segments: Segments, producers: ProducerState, high_watermark: int
    ) -> PendingSavepoint | None:
        """Write the active segment's indexes, and return the savepoint for a flush job, if any."""
        active, pending = segments.last, None
        self.is_requested = False
        try:
            if active.size:
                active.shrink_indexes()
                active.fills = 0
            if active.size and not any(each.damage for each in segments):
                slot = self._free_slot(high_watermark)
                pending = PendingSavepoint(self._fs, slot, active, producers)
                pending.is_touched = self._pending is not None
                self._pending = pending
                pending.backlog, pending.syncs_file = self.backlog, self._syncs
                pending.syncs_names = self._syncs and self._offsets[slot] <= active.base_offset
            self.backlog = 0
        except OSError as error:
            if not is_transient(error):  # a full disk must not fail the flush
                raise
        return pending

    def _free_slot(self, high_watermark: int) -> int:
        """Spare the newest savepoint that is not past the high watermark, for a truncation."""
        if self._pending is not None:
            return self._pending.slot
        older = self._offsets.index(min(self._offsets))
        return 1 - older if self._offsets[older] >= 0 and self.newest > high_watermark else older

    def end(self, pending: PendingSavepoint | None) -> None:
        """Record a flush job's savepoint. A failed one stays pending, as its file is unknown."""
        if pending is not None and pending is self._pending:
            if pending.is_written:
                self._offsets[pending.slot], self._pending = pending.offset, None
            else:
                self.backlog = max(self.backlog, pending.backlog)
