"""Iteration over the batches of a ``.log`` file, reading only their headers."""

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    HEADER_SIZE,
    LOG_OVERHEAD,
    MIN_MESSAGE_SIZE,
    NO_TIMESTAMP,
    BatchHeader,
    read_header,
)
from kavka.storage.encryption.batches import ENCRYPTED
from kavka.storage.fs import File, FileSystem

_CHUNK: Final = 8192  # bytes read at a time
_SMALLEST: Final = LOG_OVERHEAD + MIN_MESSAGE_SIZE
_OFFSET_SIZE_MAGIC: Final = Struct(">qixxxxb")
_TIMESTAMP_V1: Final = Struct(">q")
_SPAN: Final = Struct(">qi4xb6xi")  # base offset, length, magic, last offset delta (format v2)
_COUNT: Final = Struct(">57xi")  # the number of records (format v2)


class BatchPosition(NamedTuple):
    """Position and header fields of a batch in a segment."""

    position: int  # bytes from the start of the file
    size: int  # bytes
    base_offset: int  # message formats v0 and v1: same as last_offset
    last_offset: int
    max_timestamp: int
    header: BatchHeader | None  # None for message formats v0 and v1

    @property
    def end(self) -> int:
        """Position after the batch, according to its length."""
        return self.position + self.size

    @property
    def leader_epoch(self) -> int:
        """Epoch of the leader that wrote the batch; -1 for message formats v0 and v1."""
        return -1 if self.header is None else self.header.leader_epoch

    def adjoins(self, previous: "BatchPosition") -> bool:
        """Return whether this batch starts at the byte where ``previous`` ends."""
        return self.position == previous.end

    def continues(self, previous: "BatchPosition") -> bool:
        """Return whether this batch has the offset after ``previous``, and its leader epoch."""
        has_next_offset = self.base_offset == previous.last_offset + 1
        return has_next_offset and self.leader_epoch == previous.leader_epoch


def parse_batch(data: bytes, at: int, position: int) -> BatchPosition | None:
    """Return the batch whose header is at index ``at``, or None if the header is invalid."""
    if len(data) - at < _SMALLEST:
        return None
    offset, length, magic = _OFFSET_SIZE_MAGIC.unpack_from(data, at)
    size = length + LOG_OVERHEAD
    if magic == 2 or magic == ENCRYPTED:
        if size < HEADER_SIZE or len(data) - at < HEADER_SIZE:
            return None
        header = read_header(data, at)
        last = offset + header.last_offset_delta
        fields = position, size, offset, last, header.max_timestamp, header
        return tuple.__new__(BatchPosition, fields)  # twice as fast as the constructor
    if size < _SMALLEST or not 0 <= magic < 2:
        return None
    timestamp = _TIMESTAMP_V1.unpack_from(data, at + 18)[0] if magic else NO_TIMESTAMP
    return BatchPosition(position, size, offset, offset, timestamp, None)


def scan(fs: FileSystem, file: File, start: int, end: int) -> Iterator[BatchPosition]:
    """Yield the batches in the byte range ``[start, end)`` of a log file, without verifying CRCs.

    Raises KafkaError CORRUPT_MESSAGE unless the batches fill the range exactly.
    """
    position = chunk_start = start
    chunk = b""
    while position < end:
        at = position - chunk_start
        if at + HEADER_SIZE > len(chunk):
            chunk = fs.pread(file, min(_CHUNK, end - position), position)
            chunk_start, at = position, 0
        batch = parse_batch(chunk, at, position)
        if batch is None or position + batch.size > end:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"invalid batch header at position {position} of {file.path}",
            )
        yield batch
        position += batch.size


def span_at(fs: FileSystem, file: File, position: int, end: int) -> tuple[int, int, int] | None:
    """Return the base offset, last offset and size of the batch at ``position``.

    Returns None if there is no batch in message format v2 at that position, or if the batch extends
    beyond ``end``.
    """
    data = fs.pread(file, _SPAN.size, position)
    if len(data) < _SPAN.size:
        return None
    base_offset, length, magic, last_offset_delta = _SPAN.unpack(data)
    size = length + LOG_OVERHEAD
    if (magic != 2 and magic != ENCRYPTED) or size < HEADER_SIZE or position + size > end:
        return None
    return base_offset, base_offset + last_offset_delta, size


def approach(
    fs: FileSystem, file: File, entry: tuple[int, int], end: int, offset: int
) -> tuple[int | None, int, int]:
    """Follow the headers from an index entry towards ``offset``.

    Returns the position of the batch that contains ``offset``, or None at anything unusual, such as
    a gap, an old format, an entry that does not match, or a batch that holds fewer records than
    offsets. The other results are the position of the last batch that was passed, and the offset
    expected there, or -1 if that batch is the entry's.
    This runs for every fetch, so unlike :func:`scan` it creates no objects for the skipped batches.
    """
    indexed_offset, start = entry
    position = passed = chunk_start = start
    chunk, read_size, expected, before = b"", HEADER_SIZE, -1, -1
    while end - position >= HEADER_SIZE:
        at = position - chunk_start
        if at + HEADER_SIZE > len(chunk):
            chunk = fs.pread(file, read_size, position)
            chunk_start, at = position, 0
            if len(chunk) < HEADER_SIZE:
                break
        base_offset, length, magic, last_offset_delta = _SPAN.unpack_from(chunk, at)
        size = length + LOG_OVERHEAD
        if (magic != 2 and magic != ENCRYPTED) or size < HEADER_SIZE or position + size > end:
            break
        last = base_offset + last_offset_delta
        if not expected <= base_offset <= offset or (
            position == start > 0 and last > indexed_offset
        ):
            break
        if last >= offset:
            # A damaged base offset or delta can claim the offsets of later batches.
            if position == start:
                is_in_sequence = start > 0 or base_offset == indexed_offset
            else:
                is_in_sequence = base_offset == expected
            holds_offset = (
                base_offset == offset or _COUNT.unpack_from(chunk, at)[0] == last_offset_delta + 1
            )
            return position if is_in_sequence and holds_offset else None, passed, before
        passed, before, position, expected = position, expected, position + size, last + 1
        read_size = _CHUNK if size < _CHUNK else HEADER_SIZE
    return None, passed, before
