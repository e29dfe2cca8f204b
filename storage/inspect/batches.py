"""Buffered reader for the batches of a ``.log`` file, with all their header fields."""

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import legacy
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CRC_START,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC_OFFSET,
    MIN_MESSAGE_SIZE,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_MASK,
    BatchHeader,
    iter_records,
    read_header,
)
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import Record
from kavka.storage.encryption.batches import CRC_OF_FORMAT, ENCRYPTED, decrypt
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import File, FileSystem

_CHUNK: Final = 1 << 18  # bytes read at a time
_ENTRY: Final = Struct(">qiIbb")  # message formats v0 and v1: offset, size, crc, magic, attributes
_INT64: Final = Struct(">q")
_LENGTH: Final = Struct(">i")
_TIMESTAMP_V1: Final = 18  # position of the timestamp in a v1 message


class Batch(NamedTuple):
    """A v2 record batch, or an entry of a v0 or v1 message set."""

    position: int  # bytes from the start of the file
    size: int  # bytes
    magic: int
    attributes: int
    crc: int
    base_offset: int  # formats v0 and v1: same as last_offset
    last_offset: int
    max_timestamp: int
    header: BatchHeader | None  # None for formats v0 and v1
    encrypted: bool = False  # if True, ``size`` and ``crc`` are those of the encrypted form

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK

    @property
    def timestamp_type(self) -> int:
        """``CREATE_TIME`` or ``LOG_APPEND_TIME``."""
        return (self.attributes & TIMESTAMP_TYPE_MASK) >> 3


class LogReader:
    """A sequential reader for one ``.log`` file.

    After :meth:`batches` has finished, ``end`` is the file position at which reading stopped.
    ``reason`` says why reading stopped early, and is empty if the whole file was read.
    """

    __slots__ = ("_chunk", "_chunk_start", "_file", "_fs", "_keys", "end", "path", "reason", "size")

    def __init__(self, fs: FileSystem, path: str, keys: Keyring = NO_KEYS) -> None:
        """Open the file. ``keys`` decrypts encrypted records. Raises OSError."""
        self._fs = fs
        self._keys = keys
        self.path = path
        self._file: File = fs.open(path)
        self.size = fs.file_size(self._file)
        self._chunk = memoryview(b"")
        self._chunk_start = 0
        self.end = 0
        self.reason = ""

    def close(self) -> None:
        self._file.close()

    def __enter__(self) -> "LogReader":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def batches(self, start: int = 0) -> Iterator[Batch]:
        """Yield the batches from position ``start`` up to the first invalid header.

        CRCs are not verified.
        """
        self.end = start
        self.reason = ""
        while self.end < self.size:
            batch = self._batch_at(self.end)
            if batch is None:
                return
            yield batch
            self.end = batch.position + batch.size

    def batch_at(self, position: int) -> Batch | None:
        """Return the batch at ``position``, or None if there is no valid header."""
        return self._batch_at(position) if 0 <= position < self.size else None

    def _batch_at(self, position: int) -> Batch | None:
        left = self.size - position
        if left <= MAGIC_OFFSET:
            self.reason = f"{left} bytes are too few for a batch"
            return None
        view = self._view(position, min(left, HEADER_SIZE))
        length: int = _LENGTH.unpack_from(view, 8)[0]
        magic = view[MAGIC_OFFSET]
        encrypted = magic == ENCRYPTED
        if encrypted:
            magic = 2
        size = length + LOG_OVERHEAD
        smallest = HEADER_SIZE if magic == 2 else LOG_OVERHEAD + MIN_MESSAGE_SIZE
        if magic > 2 or size < smallest:
            self.reason = f"invalid batch header (size {length}, magic {magic})"
            return None
        if size > left:
            self.reason = f"a batch of {size} bytes is truncated after {left} bytes"
            return None
        if magic == 2:
            header = read_header(view)
            return Batch(
                position,
                size,
                magic,
                header.attributes,
                header.crc,
                header.base_offset,
                header.last_offset,
                header.max_timestamp,
                header,
                encrypted,
            )
        offset, _, crc, _, attributes = _ENTRY.unpack_from(view)
        timestamp = NO_TIMESTAMP
        if magic == 1 and size >= _TIMESTAMP_V1 + _INT64.size:
            timestamp = _INT64.unpack_from(view, _TIMESTAMP_V1)[0]
        return Batch(position, size, magic, attributes, crc, offset, offset, timestamp, None)

    def checksum_ok(self, batch: Batch) -> bool:
        """Return whether the batch's CRC is valid. Reads in chunks, so any batch size works."""
        start = CRC_START if batch.magic == 2 else MAGIC_OFFSET
        position = batch.position + start
        end = batch.position + batch.size
        value = CRC_OF_FORMAT if batch.encrypted else 0
        while position < end:
            chunk = self._view(position, min(_CHUNK, end - position))
            value = crc32c(chunk, value) if batch.magic == 2 else crc32(chunk, value)
            position += len(chunk)
        return value == batch.crc

    def records(self, batch: Batch) -> Iterator[Record]:
        """Decode the records of a batch. Raises KafkaError when they cannot be decoded."""
        data = self.read(batch)
        if batch.header is not None:
            yield from iter_records(data, 0, read_header(data), DECOMPRESSED_BATCH_BYTES_MAX)
            return
        for message in self.messages(batch):
            yield legacy.as_record(message)

    def messages(self, batch: Batch) -> Iterator[legacy.Message]:
        """Decode a v0 or v1 entry, which may wrap a compressed message set. Raises KafkaError."""
        message = legacy.read_message(self.read(batch), 0, batch.size)
        yield from legacy.expand(message, DECOMPRESSED_BATCH_BYTES_MAX)

    def only_zeros(self, position: int) -> bool:
        """Return whether the rest of the file from ``position`` is zeros (preallocated space)."""
        while position < self.size:
            chunk = self._fs.pread(self._file, min(_CHUNK, self.size - position), position)
            if not chunk or chunk.strip(b"\0"):
                return not chunk
            position += len(chunk)
        return True

    def has_end_changed(self) -> bool:
        """Return whether a broker has since appended a batch at ``end``, or cut the file there."""
        with LogReader(self._fs, self.path) as again:
            return again.size == self.end or again.batch_at(self.end) is not None

    def read(self, batch: Batch) -> memoryview:
        """Return a whole batch, decrypted if necessary. Raises KafkaError."""
        if batch.size > DECOMPRESSED_BATCH_BYTES_MAX:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE, f"a batch of {batch.size} bytes is too large to decode"
            )
        data = self._view(batch.position, batch.size)
        return memoryview(decrypt(data, self._keys)) if batch.encrypted else data

    def _view(self, position: int, size: int) -> memoryview:
        """Return ``size`` bytes from ``position``. Raises OSError if the file has shrunk."""
        at = position - self._chunk_start
        if at < 0 or at + size > len(self._chunk):
            read_size = min(max(size, _CHUNK), self.size - position)
            data = self._fs.pread(self._file, read_size, position)
            if len(data) < size:
                raise OSError(0, f"{self.path} became shorter while it was read")
            self._chunk = memoryview(data)
            self._chunk_start = position
            at = 0
        return self._chunk[at : at + size]
