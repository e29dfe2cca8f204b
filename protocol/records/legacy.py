"""Legacy message sets (formats 0 and 1), used by clients older than Kafka 0.11.

A message set is a sequence of ``offset int64, size int32, message``. A message consists of a CRC-32
of the remaining fields, the magic, the attributes, a timestamp (format 1 only), and a key and a
value with int32 lengths.

A compressed set is the value of a *wrapper* message, whose offset is that of the last inner
message. Inner offsets are absolute in format 0 and relative in format 1, where absolute offset =
wrapper offset - last inner offset + inner offset.
"""

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    CODEC_MASK,
    LOG_APPEND_TIME,
    LOG_OVERHEAD,
    MIN_MESSAGE_SIZE,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_MASK,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.records.compression import compress, decompress
from kavka.protocol.records.crc import Buffer
from kavka.protocol.records.record import Record

_ENTRY: Final = Struct(">qiIbb")  # offset, size, crc, magic, attributes
_PREFIX: Final = Struct(">qiI")
_FORMAT_AND_TIME: Final = Struct(">bbq")
_FORMAT: Final = Struct(">bb")
_INT64: Final = Struct(">q")
_INT32: Final = Struct(">i")
_MAGIC_OFFSET: Final = 16
_ATTRIBUTES_OFFSET: Final = 17
_KEY_OFFSET: Final = (18, 26)  # position of the key within an entry, indexed by magic
_MIN_MESSAGE_SIZE: Final = (14, 22)
_NULL: Final = b"\xff\xff\xff\xff"


class Message(NamedTuple):
    """One message of a legacy message set (format 0 or 1).

    ``timestamp`` is -1 in format 0. ``key`` is None in a wrapper message, whose value is a
    compressed message set.
    """

    offset: int
    magic: int
    attributes: int
    timestamp: int
    key: bytes | None
    value: bytes | None

    @property
    def codec(self) -> int:
        """The codec that compresses ``value`` if this is a wrapper message, otherwise 0."""
        return self.attributes & CODEC_MASK

    @property
    def timestamp_type(self) -> int:
        return (self.attributes & TIMESTAMP_TYPE_MASK) >> 3


def _corrupt(message: str) -> KafkaError:
    return KafkaError(ErrorCode.CORRUPT_MESSAGE, message)


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_RECORD, message)


def _read_bytes(view: memoryview, at: int, end: int) -> tuple[bytes | None, int]:
    """Read bytes with an int32 length (-1 for null) and return (value, next position)."""
    if at + 4 > end:
        raise _corrupt("a message is truncated in a length field")
    (length,) = _INT32.unpack_from(view, at)
    at += 4
    if length == -1:
        return None, at
    if not 0 <= length <= end - at:
        raise _corrupt("a key or value extends past the end of its message")
    return bytes(view[at : at + length]), at + length


def read_message(buf: Buffer, pos: int, size: int) -> Message:
    """Parse the legacy message of ``size`` bytes at ``pos``, and verify its checksum.

    ``pos`` and ``size`` come from ``iter_batches``. Raises KafkaError CORRUPT_MESSAGE.
    """
    view = memoryview(buf)[pos : pos + size]
    if len(view) < size or size < LOG_OVERHEAD + MIN_MESSAGE_SIZE:
        raise _corrupt("a message is smaller than the minimum size")
    offset, length, crc, magic, attributes = _ENTRY.unpack_from(view)
    if magic not in (0, 1) or length != size - LOG_OVERHEAD or length < _MIN_MESSAGE_SIZE[magic]:
        raise _corrupt(f"not a valid message of format 0 or 1 (magic {magic}, size {length})")
    if crc32(view[_MAGIC_OFFSET:]) != crc:
        raise _corrupt(f"the message is corrupt (stored crc = {crc})")
    timestamp: int = _INT64.unpack_from(view, 18)[0] if magic else NO_TIMESTAMP
    key, at = _read_bytes(view, _KEY_OFFSET[magic], size)
    value, at = _read_bytes(view, at, size)
    if at != size:
        raise _corrupt("a message's size does not match its fields")
    return Message(offset, magic, attributes, timestamp, key, value)


def _last_inner(inner_set: bytes, magic: int) -> int:
    """Check the structure of a decompressed message set; return its last message's position."""
    last = -1
    end = 0
    for pos, size, found in iter_batches(inner_set):
        if found != magic:
            raise _invalid(f"a wrapper of format {magic} contains a message of format {found}")
        if inner_set[pos + _ATTRIBUTES_OFFSET] & CODEC_MASK:
            raise _invalid("compressed message sets must not be nested")
        last = pos
        end = pos + size
    if last < 0:
        raise _invalid("a compressed message set is empty")
    if end != len(inner_set):
        raise _invalid("a compressed message set ends inside a message")
    return last


def expand(message: Message, limit: int) -> Iterator[Message]:
    """Yield the messages inside a compressed wrapper message, with absolute offsets.

    An uncompressed message is yielded unchanged. Inner messages inherit the wrapper's timestamp
    type. If that type is LogAppendTime, they also inherit the wrapper's timestamp. ``limit`` bounds
    the decompressed size. Raises KafkaError CORRUPT_MESSAGE, INVALID_RECORD or
    UNSUPPORTED_COMPRESSION_TYPE.
    """
    codec = message.attributes & CODEC_MASK
    if codec == 0:
        yield message
        return
    if message.value is None:
        raise _invalid("a compressed message set has no value")
    inner_set = decompress(codec, message.value, limit, message.magic)
    last = _last_inner(inner_set, message.magic)
    if message.magic == 0:
        for pos, size, _ in iter_batches(inner_set):
            yield read_message(inner_set, pos, size)
        return
    # Some librdkafka versions always send a wrapper offset of 0.
    base = message.offset - _INT64.unpack_from(inner_set, last)[0] if message.offset else 0
    type_bit = message.attributes & TIMESTAMP_TYPE_MASK
    for pos, size, _ in iter_batches(inner_set):
        inner = read_message(inner_set, pos, size)
        offset = base + inner.offset
        if base < 0 or not 0 <= offset < 2**63:
            raise _invalid("a compressed message set has invalid offsets")
        yield inner._replace(
            offset=offset,
            attributes=type_bit,
            timestamp=message.timestamp if type_bit else inner.timestamp,
        )


def as_record(message: Message) -> Record:
    """Convert an uncompressed message to a record."""
    return Record(message.offset, message.timestamp, message.key, message.value)


def read_records(
    buf: Buffer, pos: int, size: int, magic: int, limit: int, *, with_headers: bool = True
) -> Iterator[Record]:
    """Decode the records of the record batch or legacy message at ``pos``.

    ``pos``, ``size`` and ``magic`` come from ``iter_batches``. Raises KafkaError like
    ``batch.iter_records`` and :func:`expand`.
    """
    if magic >= 2:
        yield from iter_records(buf, pos, read_header(buf, pos), limit, with_headers=with_headers)
        return
    for message in expand(read_message(buf, pos, size), limit):
        yield as_record(message)


def _encode(out: bytearray, record: Record, offset: int, magic: int, attributes: int) -> None:
    _, timestamp, key, value, _ = record
    body = bytearray(
        _FORMAT_AND_TIME.pack(magic, attributes, timestamp)
        if magic
        else _FORMAT.pack(magic, attributes)
    )
    for data in (key, value):
        if data is None:
            body += _NULL
        else:
            body += _INT32.pack(len(data))
            body += data
    out += _PREFIX.pack(offset, len(body) + 4, crc32(body))
    out += body


def build_message_set(
    records: Iterable[Record],
    magic: int,
    *,
    codec: int = 0,
    timestamp_type: int = 0,
    level: int | None = None,
) -> bytes:
    """Encode ``records`` as a legacy message set in format 0 or 1.

    Record headers are dropped, and format 0 also drops timestamps. With a compression codec, the
    result is one wrapper message that contains all the records, or empty bytes if there are no
    records. With LogAppendTime, the caller must have set every record's timestamp to the append
    time.
    """
    attributes = TIMESTAMP_TYPE_MASK if magic and timestamp_type == LOG_APPEND_TIME else 0
    out = bytearray()
    if codec == 0:
        for record in records:
            _encode(out, record, record.offset, magic, attributes)
        return bytes(out)
    base: int | None = None
    last_offset = 0
    max_timestamp = NO_TIMESTAMP
    for record in records:
        last_offset = record.offset
        if base is None:
            base = last_offset if magic else 0
        max_timestamp = max(max_timestamp, record.timestamp)
        _encode(out, record, last_offset - base, magic, attributes)
    if base is None:
        return b""
    wrapper = Record(last_offset, max_timestamp, None, compress(codec, out, level, magic))
    out = bytearray()
    _encode(out, wrapper, last_offset, magic, codec | attributes)
    return bytes(out)
