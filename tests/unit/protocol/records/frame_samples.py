"""Compressed payloads with every kind of frame header, made by the codecs' own libraries."""

import gzip
import io
from collections.abc import Iterator

import cramjam
import lz4.frame
import snappy
import zstandard

from kavka.protocol.records.compression import GZIP, LZ4, SNAPPY, ZSTD, compress


def _with(data: bytes, at: int, value: int) -> bytes:
    return data[:at] + bytes([value]) + data[at + 1 :]


def _zstd_stream(data: bytes) -> bytes:
    stream = zstandard.ZstdCompressor().compressobj()
    return stream.compress(data) + stream.flush()


def usual(data: bytes) -> Iterator[tuple[str, int, bytes]]:
    """Yield the name, codec and payload of the frames that clients write."""
    yield "gzip", GZIP, gzip.compress(data, mtime=0)
    yield "xerial snappy", SNAPPY, compress(SNAPPY, data)
    yield "raw snappy", SNAPPY, snappy.compress(data)
    yield "lz4", LZ4, compress(LZ4, data)
    yield "lz4 with size", LZ4, lz4.frame.compress(data, block_linked=False)
    checksums = {"content_checksum": True, "block_checksum": True, "block_size": 7}
    yield "lz4 with checksums", LZ4, lz4.frame.compress(data, block_linked=False, **checksums)
    yield "zstd with size", ZSTD, zstandard.compress(data)
    yield "zstd stream", ZSTD, _zstd_stream(data)
    yield "zstd with a 128 MiB window", ZSTD, _with(_zstd_stream(data), 5, 17 << 3)


def unusual(data: bytes) -> Iterator[tuple[str, int, bytes]]:
    """Yield valid frames that no common client writes."""
    named = io.BytesIO()
    with gzip.GzipFile("name", "wb", fileobj=named, mtime=0) as file:
        file.write(data)
    yield "gzip with a file name", GZIP, named.getvalue()
    yield "xerial version 0", SNAPPY, _with(compress(SNAPPY, data), 11, 0)
    yield "xerial version 2", SNAPPY, _with(compress(SNAPPY, data), 11, 2)
    yield "zstd after a skippable frame", ZSTD, b"P*M\x18\1\0\0\0x" + zstandard.compress(data)


def unreadable(data: bytes) -> Iterator[tuple[str, int, bytes]]:
    """Yield frames that Java cannot read. ``data`` must be longer than 64 KiB."""
    yield "linked lz4 blocks", LZ4, lz4.frame.compress(data, block_linked=True)
    yield "lz4 block without a frame", LZ4, bytes(cramjam.lz4.compress_block(data))
    yield "lz4 header checksum of format 0", LZ4, compress(LZ4, data, magic=0)
    yield "lz4 with a dictionary", LZ4, _with(compress(LZ4, data), 4, 0x61)
    yield "lz4 block size", LZ4, _with(compress(LZ4, data), 5, 0x30)
    yield "lz4 block beyond the end", LZ4, _with(compress(LZ4, data), 9, 0x7F)
    yield "zlib", GZIP, b"\x78\x9c" + gzip.compress(data)[10:]
    yield "gzip method", GZIP, _with(gzip.compress(data), 2, 7)
    yield "gzip header checksum", GZIP, _with(gzip.compress(data), 3, 2)
    yield "snappy's own framing", SNAPPY, bytes(cramjam.snappy.compress(data))
    yield "xerial block beyond the end", SNAPPY, _with(compress(SNAPPY, data), 16, 0x7F)
    yield "zstd with a 256 MiB window", ZSTD, _with(_zstd_stream(data), 5, 18 << 3)
    yield "zstd reserved bit", ZSTD, _with(_zstd_stream(data), 4, 0x08)
    stream = _zstd_stream(data)
    yield "zstd with a dictionary", ZSTD, stream[:4] + b"\1" + stream[5:6] + b"\7" + stream[6:]
    for codec in (GZIP, SNAPPY, LZ4, ZSTD):
        yield f"another codec as {codec}", codec, compress(codec % ZSTD + 1, data)
        yield f"nothing as {codec}", codec, b""
