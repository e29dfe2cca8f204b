"""The four compression codecs of record batches, in the formats that Kafka's Java code uses.

Decompression stops at ``limit`` bytes, so a decompression bomb allocates memory only on the order
of that limit. Each codec library is imported on first use.

* gzip: RFC 1952. Concatenated members are allowed.
* snappy: either the xerial stream format (a header, then blocks with int32 lengths), which Java
  writes, or a single raw block, which several C and Go clients write.
* lz4: an LZ4 frame with independent 64 KiB blocks and no checksums or content size. In message
  format 0, Kafka wrongly includes the frame's magic number in the header checksum. Old clients
  expect that value, so format 0 is written with it and read without verifying it.
* zstd: standard frames. Only for record batches, from Produce v7 and Fetch v10 on (KIP-110).
"""

import sys
import threading
from collections.abc import Callable
from functools import cache, lru_cache
from importlib import import_module
from struct import Struct
from typing import Any, Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.budget import BLOCK_COST, ENTROPY_CODED_BYTE_COST, UNLIMITED, Budget
from kavka.protocol.records.crc import Buffer

NONE: Final = 0
GZIP: Final = 1
SNAPPY: Final = 2
LZ4: Final = 3
ZSTD: Final = 4

NAMES: Final = ("none", "gzip", "snappy", "lz4", "zstd")
"""Codec names by id, as spelled in client configs and tool output."""

_BY_SETTING: Final = {
    "uncompressed": NONE,
    "gzip": GZIP,
    "snappy": SNAPPY,
    "lz4": LZ4,
    "zstd": ZSTD,
}


def codec_of_setting(compression_type: str) -> int | None:
    """Return the codec id for a ``compression.type`` value, or None if the value is
    ``producer``.
    """
    return None if compression_type == "producer" else _BY_SETTING[compression_type]


class TooLargeToParse(KafkaError):
    """The error for records that may be valid but exceed the decompression or parsing limits."""


class _TooLarge(Exception):
    """The internal error for decompressed output that exceeds the limit.

    ``decompress`` converts it to a KafkaError.
    """


@cache
def _untyped(name: str) -> Any:
    """Import a codec library that has no usable type annotations."""
    return import_module(name)


# gzip -------------------------------------------------------------------------------------------

_GZIP_WBITS: Final = 31  # zlib's wbits value for a 15-bit window with a gzip wrapper
_GZIP_CHUNK: Final = 64 * 1024  # small, because zlib copies the input that follows a member
_GZIP_MAX_MEMBERS: Final = 1000
_GZIP_DEFAULT_LEVEL: Final = 6
_GZIP_BYTE_COST: Final = 16  # for compressing the least favourable data at the default level


def _gzip_compress(data: Buffer, level: int | None, magic: int, budget: Budget) -> bytes:
    import zlib

    if level is not None and level > _GZIP_DEFAULT_LEVEL:
        budget.require_unlimited()
    budget.spend(len(data) * _GZIP_BYTE_COST)
    stream = zlib.compressobj(-1 if level is None else level, zlib.DEFLATED, _GZIP_WBITS)
    return stream.compress(data) + stream.flush()


def _gzip_decompress(data: memoryview, limit: int, magic: int, budget: Budget) -> bytes:
    import zlib

    budget.spend(len(data) * ENTROPY_CODED_BYTE_COST)
    declared_size = int.from_bytes(data[-4:], "little")  # of the last member
    if declared_size > budget.left:
        budget.require_unlimited()  # at once, because a thread would repeat the work
    parts: list[bytes] = []
    total = 0
    at = 0
    for _ in range(_GZIP_MAX_MEMBERS):
        budget.spend(budget.block_cost)
        stream = zlib.decompressobj(_GZIP_WBITS)
        pending: Buffer = b""
        while not stream.eof:
            if not pending:
                if at >= len(data):
                    raise ValueError("the gzip stream is truncated")
                pending = data[at : at + _GZIP_CHUNK]
                at += len(pending)
            part = stream.decompress(pending, limit - total + 1)
            pending = stream.unconsumed_tail
            total += len(part)
            if total > limit:
                raise _TooLarge
            parts.append(part)
        at -= len(stream.unused_data)
        if bytes(data[at : at + 2]) != b"\x1f\x8b":  # like Java, ignore trailing bytes
            return parts[0] if len(parts) == 1 else b"".join(parts)
    raise ValueError("the gzip stream has too many concatenated members")


# snappy -----------------------------------------------------------------------------------------

_XERIAL_MAGIC: Final = b"\x82SNAPPY\x00"
_XERIAL_HEADER: Final = _XERIAL_MAGIC + b"\x00\x00\x00\x01\x00\x00\x00\x01"  # version, compatible
_XERIAL_BLOCK: Final = 32 * 1024  # uncompressed block size, the same as in Java's writer
_SNAPPY_MAX_RATIO: Final = 22  # a three-byte copy element yields at most 64 bytes
_INT32: Final = Struct(">i")


def _snappy_length(block: Buffer) -> tuple[int, int]:
    """Return the uncompressed size that a block declares, and the size of that field, or zeros."""
    declared = 0
    for index in range(min(5, len(block))):
        byte = block[index]
        declared |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return declared, index + 1
    return 0, 0


def _snappy_compress(data: Buffer, level: int | None, magic: int, budget: Budget) -> bytes:
    snappy = _untyped("snappy")
    view = memoryview(data)
    parts = [_XERIAL_HEADER]
    for at in range(0, len(view), _XERIAL_BLOCK):
        block = snappy.compress(view[at : at + _XERIAL_BLOCK])
        parts.append(_INT32.pack(len(block)))
        parts.append(block)
    return b"".join(parts)


def _snappy_block(block: memoryview, limit: int, budget: Budget) -> bytes:
    snappy = _untyped("snappy")
    budget.spend(budget.block_cost)
    declared, field_size = _snappy_length(block)
    if not field_size:
        raise ValueError("a snappy block does not start with a valid length")
    if declared > limit:
        raise _TooLarge
    if declared > len(block) * _SNAPPY_MAX_RATIO:  # check before allocating that much
        raise ValueError("a snappy block declares an impossibly large uncompressed size")
    result: bytes = snappy.decompress(block)
    return result


def _snappy_decompress(data: memoryview, limit: int, magic: int, budget: Budget) -> bytes:
    if bytes(data[:8]) != _XERIAL_MAGIC:
        return _snappy_block(data, limit, budget)
    parts: list[bytes] = []
    total = 0
    at = 0
    while at < len(data):
        # the header of the first or a concatenated stream
        if bytes(data[at : at + 8]) == _XERIAL_MAGIC:
            budget.spend(BLOCK_COST)
            at += len(_XERIAL_HEADER)
            continue
        if len(data) - at < 4:
            raise ValueError("the snappy stream is truncated within a block's length field")
        (length,) = _INT32.unpack_from(data, at)
        at += 4
        if not 0 < length <= len(data) - at:
            raise ValueError("a snappy block extends past the end of its stream")
        part = _snappy_block(data[at : at + length], limit - total, budget)
        total += len(part)
        parts.append(part)
        at += length
    return b"".join(parts)


# lz4 --------------------------------------------------------------------------------------------

_LZ4_MAGIC: Final = b"\x04\x22\x4d\x18"
_LZ4_DESCRIPTOR: Final = b"\x60\x40"  # version 1, independent blocks of up to 64 KiB
_LZ4_BLOCK: Final = 64 * 1024
_LZ4_LARGE_BLOCK_BYTE_COST: Final = 16  # a byte can yield 255, though only by a quick copy
_LZ4_UNCOMPRESSED: Final = 1 << 31  # flag in a block's size
_LZ4_DEFAULT_LEVEL: Final = 9  # Kafka's default level, which selects the fast compressor (KIP-390)
_LZ4_MIN_HIGH_LEVEL: Final = 3  # lower levels mean the fast compressor too
_LZ4_MAX_LEVEL: Final = 12  # the library's maximum; higher levels behave the same
_UINT32_LE: Final = Struct("<I")
_XXH_PRIMES: Final = (2654435761, 2246822519, 3266489917, 668265263, 374761393)
_U32: Final = 0xFFFFFFFF
_LZ4_USUAL_HEADER: Final = _LZ4_MAGIC + _LZ4_DESCRIPTOR + b"\x82"  # ends with its checksum
_LZ4_FRONT: Final = Struct("<7sI")  # that header, and the size of the first block
_LZ4_END_MARK: Final = bytes(4)
_LZ4_FRAMING_BYTES: Final = _LZ4_FRONT.size + len(_LZ4_END_MARK)
# cramjam tries to read a block both with and without a prefix that bounds its output, but consumers
# cannot read such a prefix. With this one added, only the first reading is possible: as the start
# of a block, these bytes would copy from before the start of the output.
_LZ4_SIZE_PREFIX: Final = _UINT32_LE.pack(_LZ4_BLOCK)


class _Lz4Output(threading.local):
    """One thread's buffer for a decompressed block. Allocating it costs as much as using it."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(_LZ4_BLOCK))


_lz4_output: Final = _Lz4Output()


def _xxh32_short(data: bytes) -> int:
    """Compute xxHash32 (seed 0) of fewer than 16 bytes, which is enough for an LZ4 header."""
    assert len(data) < 16
    p1, p2, p3, p4, p5 = _XXH_PRIMES
    value = p5 + len(data)
    whole = len(data) & ~3
    for at in range(0, whole, 4):
        value = (value + int.from_bytes(data[at : at + 4], "little") * p3) & _U32
        value = (value << 17 | value >> 15) & _U32
        value = value * p4 & _U32
    for byte in data[whole:]:
        value = (value + byte * p5) & _U32
        value = (value << 11 | value >> 21) & _U32
        value = value * p1 & _U32
    value ^= value >> 15
    value = value * p2 & _U32
    value ^= value >> 13
    value = value * p3 & _U32
    return value ^ value >> 16


@lru_cache(64)
def lz4_header_checksum(descriptor: bytes) -> int:
    """Compute the header checksum (HC) byte of a frame descriptor (FLG, BD, content size)."""
    return _xxh32_short(descriptor) >> 8 & 0xFF


def _lz4_checksum_at(flags: int) -> int:
    """Return the position of a frame's header checksum, which follows any content size."""
    return 14 if flags & 0x08 else 6


def _lz4_is_supported(flags: int) -> bool:
    """Return whether a frame has version 1, independent blocks and no dictionary."""
    return flags & 0xE3 == 0x60


def _lz4_compress(data: Buffer, level: int | None, magic: int, budget: Budget) -> bytes:
    """Compress ``data`` into an LZ4 frame.

    The frame is assembled here, because the frame writer of the cramjam library cannot combine fast
    compression with 64 KiB blocks.
    """
    lz4 = _untyped("cramjam").lz4
    options: dict[str, object] = {"store_size": False}
    if level is not None and level >= _LZ4_MIN_HIGH_LEVEL and level != _LZ4_DEFAULT_LEVEL:
        budget.require_unlimited()
        options.update(mode="high_compression", compression=min(level, _LZ4_MAX_LEVEL))
    header = _LZ4_MAGIC + _LZ4_DESCRIPTOR
    parts: list[Buffer] = [header, bytes([lz4_header_checksum(header[4:] if magic else header)])]
    view = memoryview(data)
    for at in range(0, len(view), _LZ4_BLOCK):
        block = view[at : at + _LZ4_BLOCK]
        packed = lz4.compress_block(block, **options)
        if len(packed) < len(block):
            parts += (_UINT32_LE.pack(len(packed)), packed)
        else:
            parts += (_UINT32_LE.pack(len(block) | _LZ4_UNCOMPRESSED), block)
    parts.append(_LZ4_END_MARK)
    return b"".join(parts)


def _lz4_frame_end(data: memoryview, first_block: int, flags: int, budget: Budget) -> int:
    """Return the position at which the first LZ4 frame in ``data`` ends.

    Kafka's Java reader ignores any bytes after the first frame, but the cramjam library does not.
    The caller therefore cuts the data off at this position before passing it to cramjam.
    """
    block_checksum, content_checksum = 4 if flags & 0x10 else 0, 4 if flags & 0x04 else 0
    at = first_block
    while at + 4 <= len(data):
        (size,) = _UINT32_LE.unpack_from(data, at)
        if size == 0:
            return at + 4 + content_checksum
        budget.spend(BLOCK_COST)
        at += 4 + (size & ~_LZ4_UNCOMPRESSED) + block_checksum
    raise ValueError("the LZ4 frame is truncated")


def _lz4_single_block(data: memoryview) -> bytes | None:
    """Return the content of a valid frame with the usual header and one block, or else None.

    Java and librdkafka write such frames for up to 64 KiB. Setting up the library's frame decoder
    would take several times as long as the block.
    """
    size = len(data) - _LZ4_FRAMING_BYTES
    if not 0 < size <= _LZ4_BLOCK:
        return None
    header, size_field = _LZ4_FRONT.unpack_from(data)
    end = _LZ4_FRONT.size + size
    is_one_block = size_field & ~_LZ4_UNCOMPRESSED == size and data[end:] == _LZ4_END_MARK
    if header != _LZ4_USUAL_HEADER or not is_one_block:
        return None
    block = data[_LZ4_FRONT.size : end]
    if size_field & _LZ4_UNCOMPRESSED:
        return block.tobytes()
    cramjam = _untyped("cramjam")
    output = _lz4_output.view
    try:
        written = cramjam.lz4.decompress_block_into(_LZ4_SIZE_PREFIX + block, output)
    except cramjam.DecompressionError:
        return None  # the frame decoder reports the error
    return output[:written].tobytes()


def _lz4_decompress(data: memoryview, limit: int, magic: int, budget: Budget) -> bytes:
    budget.spend(budget.block_cost)
    content = _lz4_single_block(data)
    if content is None:
        return _lz4_decompress_frame(data, limit, magic, budget)
    if len(content) > limit:
        raise _TooLarge
    return content


def _lz4_decompress_frame(data: memoryview, limit: int, magic: int, budget: Budget) -> bytes:
    cramjam = _untyped("cramjam")
    if bytes(data[:4]) != _LZ4_MAGIC or len(data) < 7:
        raise ValueError("not an LZ4 frame")
    flags = data[4]
    if not _lz4_is_supported(flags):
        raise ValueError("the LZ4 frame must have version 1 and use independent blocks")
    checksum_at = _lz4_checksum_at(flags)
    frame: Buffer = data[: _lz4_frame_end(data, checksum_at + 1, flags, budget)]
    if data[5] != _LZ4_DESCRIPTOR[1]:  # the library expands a whole block, of up to 4 MiB
        budget.spend(len(frame) * _LZ4_LARGE_BLOCK_BYTE_COST)
    if magic == 0:
        frame = bytearray(frame)
        frame[checksum_at] = lz4_header_checksum(bytes(data[4:checksum_at]))
    # Before cramjam 2.15, only the size of the output buffer can limit the output.
    output = bytearray(min(16 * len(frame), limit))
    while True:
        try:
            return bytes(memoryview(output)[: cramjam.lz4.decompress_into(frame, output)])
        except cramjam.DecompressionError as error:
            if "failed to write whole buffer" not in str(error):
                raise
            if len(output) == limit:
                raise _TooLarge from None
            output = bytearray(min(4 * len(output), limit))


# zstd -------------------------------------------------------------------------------------------

_ZSTD_MAX_WINDOW: Final = 1 << 27  # bytes; the default limit of the Java and C readers
_ZSTD_CHUNK: Final = 1024  # a 4-byte block can expand to 128 KiB, so a chunk yields at most 32 MiB
_ZSTD_READ: Final = 32 * 1024  # for much more, malloc would map new memory each time
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_ZSTD_BLOCK_HEADER: Final = 3  # bytes: a flag for the last block, the type, and the size
_ZSTD_RLE: Final = 1  # the type of a block that holds one byte, and the number of its repeats
_ZSTD_CHECKSUM: Final = 4  # bytes
_ZSTD_DEFAULT_LEVEL: Final = 3
_ZSTD_KEPT_CONTEXT_MAX: Final = 4 << 20  # bytes; Java's default window takes 2 MiB


class _ZstdContexts(threading.local):
    """One thread's idle contexts. Creating one costs as much as using it for a small batch.

    A context is taken out while in use, and put back unless it has failed or grown large.
    """

    compressor: Any = None
    level = _ZSTD_DEFAULT_LEVEL  # of the compressor
    decompressor: Any = None  # for a limited budget


_zstd_contexts: Final = _ZstdContexts()


def _zstd_compress(data: Buffer, level: int | None, magic: int, budget: Budget) -> bytes:
    import zstandard

    if level is None:
        level = _ZSTD_DEFAULT_LEVEL
    if level > _ZSTD_DEFAULT_LEVEL:
        budget.require_unlimited()
    idle = _zstd_contexts
    compressor, idle.compressor = idle.compressor, None
    if compressor is None or idle.level != level:
        compressor = zstandard.ZstdCompressor(level=level)
    result: bytes = compressor.compress(data)
    if compressor.memory_size() <= _ZSTD_KEPT_CONTEXT_MAX:
        idle.compressor, idle.level = compressor, level
    return result


def _zstd_read(data: memoryview, limit: int, budget: Budget) -> bytes:
    """Return what ``data`` expands to, or raise _TooLarge as soon as that exceeds ``limit``.

    Only the library's reader stops at a size. It overlooks truncation, and its used context may
    have a larger window than the frame declares.
    """
    import zstandard

    idle = _zstd_contexts
    decompressor, idle.decompressor = idle.decompressor, None
    if decompressor is None:
        decompressor = zstandard.ZstdDecompressor(max_window_size=_ZSTD_MAX_WINDOW)
    reader = decompressor.stream_reader(data, read_across_frames=True)
    parts: list[bytes] = []
    total = 0
    while part := reader.read(_ZSTD_READ):
        budget.spend(budget.block_cost)
        total += len(part)
        if total > limit:
            raise _TooLarge
        parts.append(part)
    if decompressor.memory_size() <= _ZSTD_KEPT_CONTEXT_MAX:
        idle.decompressor = decompressor
    return b"".join(parts)


def _zstd_window(data: memoryview, budget: Budget) -> int | None:
    """Return the size of the window if ``data`` is exactly one whole frame, or else None."""
    import zstandard

    if bytes(data[: len(_ZSTD_MAGIC)]) != _ZSTD_MAGIC:
        return None
    frame = zstandard.get_frame_parameters(data)
    end = len(data) - (_ZSTD_CHECKSUM if frame.has_checksum else 0)
    at = zstandard.frame_header_size(data)
    while at + _ZSTD_BLOCK_HEADER <= end:
        budget.spend(BLOCK_COST)
        block = int.from_bytes(data[at : at + _ZSTD_BLOCK_HEADER], "little")
        is_last, kind, size = block & 1, block >> 1 & 3, block >> 3
        at += _ZSTD_BLOCK_HEADER + (1 if kind == _ZSTD_RLE else size)
        if is_last:
            return frame.window_size if at == end else None
    return None


def _zstd_decompress(data: memoryview, limit: int, magic: int, budget: Budget) -> bytes:
    import zstandard

    if budget is not UNLIMITED:
        window = _zstd_window(data, budget)
        if window is None:  # its blocks have not been counted
            budget.spend(len(data) * ENTROPY_CODED_BYTE_COST)
        content = _zstd_read(data, limit, budget)
        if window is not None and len(content) <= window <= _ZSTD_MAX_WINDOW:
            return content
    # A used context keeps its larger window, and would accept frames that consumers cannot read.
    decompressor = zstandard.ZstdDecompressor(max_window_size=_ZSTD_MAX_WINDOW)
    parts: list[bytes] = []
    total = 0
    at = 0
    while True:
        stream = decompressor.decompressobj()
        while not stream.eof:
            if at >= len(data):
                raise ValueError("the zstd stream is truncated")
            budget.spend(budget.block_cost)
            part = stream.decompress(data[at : at + _ZSTD_CHUNK])
            at = min(at + _ZSTD_CHUNK, len(data))
            total += len(part)
            if total > limit:
                raise _TooLarge
            parts.append(part)
        at -= len(stream.unused_data)
        if at >= len(data):
            return b"".join(parts)


# ------------------------------------------------------------------------------------------------

_Compress = Callable[[Buffer, int | None, int, Budget], bytes]
_Decompress = Callable[[memoryview, int, int, Budget], bytes]

_CODECS: Final[dict[int, tuple[_Compress, _Decompress]]] = {
    GZIP: (_gzip_compress, _gzip_decompress),
    SNAPPY: (_snappy_compress, _snappy_decompress),
    LZ4: (_lz4_compress, _lz4_decompress),
    ZSTD: (_zstd_compress, _zstd_decompress),
}
_LIBRARIES: Final = {GZIP: "zlib", SNAPPY: "snappy", LZ4: "cramjam", ZSTD: "zstandard"}


def compress(
    codec: int, data: Buffer, level: int | None = None, magic: int = 2, budget: Budget = UNLIMITED
) -> bytes:
    """Compress ``data`` for a batch of format ``magic``.

    ``level`` is on the codec's own scale (gzip -1 to 9, lz4 1 to 17, zstd -131072 to 22; snappy has
    no levels). None selects the codec's default. A limited ``budget`` allows no slower level.
    """
    if codec == NONE:
        return bytes(data)
    assert codec in _CODECS, codec
    assert codec != ZSTD or magic == 2, "zstd exists only in record batches"
    if _LIBRARIES[codec] not in sys.modules:
        budget.require_unlimited()  # for the import
    budget.spend(BLOCK_COST + len(data))
    return _CODECS[codec][0](data, level, magic, budget)


def decompress(
    codec: int, data: Buffer, limit: int, magic: int = 2, budget: Budget = UNLIMITED
) -> bytes:
    """Decompress a batch's records to at most ``limit`` bytes.

    Raises KafkaError CORRUPT_MESSAGE if the stream is corrupt, truncated or larger than ``limit``,
    and UNSUPPORTED_COMPRESSION_TYPE if format ``magic`` does not have the codec. With a limited
    ``budget``, a stream that fails raises OverBudget instead, because its cost is unknown.
    """
    assert limit >= 0, limit  # zlib treats a limit below 1 as unlimited
    if codec == NONE:
        if len(data) > limit:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE, f"the uncompressed records exceed {limit} bytes"
            )
        return bytes(data)
    if codec not in _CODECS or (codec == ZSTD and magic < 2):
        raise KafkaError(
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
            f"codec {codec} does not exist in message format {magic}",
        )
    if _LIBRARIES[codec] not in sys.modules:
        budget.require_unlimited()  # for the import
    try:
        result = _CODECS[codec][1](memoryview(data), min(limit, budget.left), magic, budget)
    except _TooLarge:
        budget.require_unlimited()
        raise TooLargeToParse(
            ErrorCode.CORRUPT_MESSAGE,
            f"the {NAMES[codec]} records exceed {limit} bytes when decompressed",
        ) from None
    except Exception as error:  # every codec library has its own exception classes
        budget.require_unlimited()
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, f"the {NAMES[codec]} records cannot be decompressed: {error}"
        ) from error
    budget.spend(len(result))
    return result
