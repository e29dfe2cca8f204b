"""Tests for the codecs: round trips, other clients' formats, decompression bombs and bad input."""

import gzip
import os
import random
import subprocess
import sys
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import compression as c
from kavka.protocol.records.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, compress, decompress
from tests.support.scale import scaled

LIMIT = 1 << 24
CODECS = [GZIP, SNAPPY, LZ4, ZSTD]
COMPRESSIBLE = b"0123456789abcdef" * 10_000


def error_of(codec: int, data: bytes, limit: int = LIMIT, magic: int = 2) -> ErrorCode:
    with pytest.raises(KafkaError) as caught:
        decompress(codec, data, limit, magic)
    return caught.value.code


@settings(max_examples=scaled(150), deadline=None)
@given(st.sampled_from([NONE, *CODECS]), st.binary(max_size=2000), st.integers(1, 60))
def test_every_codec_round_trips(codec: int, seed: bytes, times: int) -> None:
    data = seed * times
    packed = compress(codec, data)
    assert decompress(codec, packed, len(data)) == data
    assert decompress(codec, memoryview(packed), len(data)) == data
    if data:
        assert error_of(codec, packed, len(data) - 1) is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize(
    ("codec", "level"),
    [(GZIP, 1), (GZIP, 9), (LZ4, 1), (LZ4, 9), (LZ4, 17), (ZSTD, -5), (ZSTD, 19), (SNAPPY, 3)],
)
def test_compression_levels_round_trip(codec: int, level: int) -> None:
    assert decompress(codec, compress(codec, COMPRESSIBLE, level), LIMIT) == COMPRESSIBLE


def test_lz4_level_9_means_the_fast_compressor() -> None:
    data = os.urandom(100) * 50 + COMPRESSIBLE
    assert compress(LZ4, data, 9) == compress(LZ4, data)


def test_compression_type_values_map_to_codecs() -> None:
    assert c.codec_of_setting("producer") is None
    names = ["uncompressed", "gzip", "snappy", "lz4", "zstd"]
    assert [c.codec_of_setting(name) for name in names] == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("codec", CODECS)
def test_truncated_streams_are_corrupt(codec: int) -> None:
    packed = compress(codec, os.urandom(300) + COMPRESSIBLE)
    for end in {0, 1, 5, 17, len(packed) // 2, len(packed) - 5, len(packed) - 1}:
        assert error_of(codec, packed[:end]) is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_unknown_codecs_are_rejected(codec: int) -> None:
    assert error_of(codec, b"abc") is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


def test_zstd_does_not_exist_in_old_formats() -> None:
    packed = compress(ZSTD, b"abc")
    for magic in (0, 1):
        assert error_of(ZSTD, packed, magic=magic) is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


def test_codec_libraries_are_imported_on_first_use() -> None:
    script = (
        "import sys, kavka.protocol.records.compression as c\n"
        "assert not {'cramjam', 'snappy', 'zstandard', 'zlib'} & set(sys.modules)\n"
        "c.compress(3, b'abc')\n"
        "assert 'cramjam' in sys.modules and not {'snappy', 'zstandard'} & set(sys.modules)\n"
    )
    subprocess.run([sys.executable, "-c", script], check=True)


# -- formats written by other clients ---------------------------------------------------------


@pytest.mark.parametrize("name", ["gzip", "snappy", "lz4", "zstd"])
def test_codecs_are_compatible_with_client_libraries(name: str) -> None:
    import aiokafka.codec
    import kafka.codec

    codec = c.NAMES.index(name)
    for library in (kafka.codec, aiokafka.codec):
        theirs: Any = library
        for data in (b"", b"a", COMPRESSIBLE, os.urandom(70_000)):
            packed = bytes(getattr(theirs, f"{name}_encode")(data))
            assert decompress(codec, packed, LIMIT) == data
            if data:
                unpacked = getattr(theirs, f"{name}_decode")(compress(codec, data))
                assert bytes(unpacked) == data


def test_concatenated_gzip_members_are_read() -> None:
    packed = gzip.compress(b"one") + gzip.compress(b"") + gzip.compress(COMPRESSIBLE)
    assert decompress(GZIP, packed, LIMIT) == b"one" + COMPRESSIBLE
    assert decompress(GZIP, gzip.compress(b"one") + b"rubbish", LIMIT) == b"one"


def test_number_of_gzip_members_is_limited() -> None:
    assert error_of(GZIP, gzip.compress(b"") * 2000) is ErrorCode.CORRUPT_MESSAGE


XERIAL = bytes.fromhex("82534e41505059000000000100000001")


def test_snappy_uses_the_xerial_stream_format() -> None:
    import snappy

    data = os.urandom(50_000)
    packed = compress(SNAPPY, data)
    assert packed[:16] == XERIAL
    first = int.from_bytes(packed[16:20], "big")
    assert snappy.decompress(packed[20 : 20 + first]) == data[: 32 * 1024]
    second = int.from_bytes(packed[20 + first : 24 + first], "big")
    assert snappy.decompress(packed[24 + first :]) == data[32 * 1024 :]
    assert len(packed) == 24 + first + second
    assert decompress(SNAPPY, packed, LIMIT) == data


def test_raw_snappy_and_concatenated_streams_are_read() -> None:
    import snappy

    assert decompress(SNAPPY, snappy.compress(COMPRESSIBLE), LIMIT) == COMPRESSIBLE
    assert decompress(SNAPPY, snappy.compress(b""), LIMIT) == b""
    assert decompress(SNAPPY, XERIAL, LIMIT) == b""
    twice = compress(SNAPPY, b"one") + compress(SNAPPY, b"two")
    assert decompress(SNAPPY, twice, LIMIT) == b"onetwo"


@pytest.mark.parametrize(
    "packed",
    [
        XERIAL + b"\0\0\0\xff\x01\x00a",  # block past the end
        XERIAL + b"\xff\xff\xff\xff\x01\x00a",
        XERIAL + b"\0\0\0\0",
        XERIAL + b"\0\0",
        XERIAL[:12],
        b"\xff\xff\xff\xff\xff\x01",  # a length of more than five bytes
        b"\x80\x80\x04" + b"\x00a",  # 64 KiB from two bytes
    ],
)
def test_snappy_streams_with_wrong_lengths_are_rejected(packed: bytes) -> None:
    if packed == XERIAL[:12]:
        assert decompress(SNAPPY, packed, LIMIT) == b""  # a header and no block
        return
    assert error_of(SNAPPY, packed) is ErrorCode.CORRUPT_MESSAGE


TEN_A = bytes.fromhex("04224d186040820a0000806161616161616161616100000000")


def test_lz4_frame_matches_the_vector() -> None:
    assert compress(LZ4, b"a" * 10) == TEN_A
    assert c.lz4_header_checksum(b"\x60\x40") == 0x82
    assert decompress(LZ4, TEN_A, LIMIT) == b"a" * 10


def test_lz4_of_magic_0_has_the_wrong_checksum() -> None:
    wrong = bytes.fromhex("04224d1860401a") + TEN_A[7:]
    assert compress(LZ4, b"a" * 10, magic=0) == wrong
    assert c.lz4_header_checksum(b"\x04\x22\x4d\x18\x60\x40") == 0x1A
    assert compress(LZ4, b"a" * 10, magic=1) == TEN_A
    for frame in (wrong, TEN_A, bytes.fromhex("04224d18604000") + TEN_A[7:]):
        assert decompress(LZ4, frame, LIMIT, magic=0) == b"a" * 10
    for magic in (1, 2):
        assert error_of(LZ4, wrong, magic=magic) is ErrorCode.CORRUPT_MESSAGE


def test_lz4_content_size_and_checksums_are_read() -> None:
    import lz4.frame

    for magic in (0, 1, 2):
        frame = lz4.frame.compress(
            COMPRESSIBLE,
            block_linked=False,
            store_size=True,
            content_checksum=True,
            block_checksum=True,
        )
        if magic == 0:
            frame = frame[:14] + b"\x00" + frame[15:]
        assert decompress(LZ4, frame, LIMIT, magic=magic) == COMPRESSIBLE


@pytest.mark.parametrize("level", [None, 1, 3, 17])
def test_the_reference_library_reads_our_lz4_frames(level: int | None) -> None:
    import lz4.frame

    data = COMPRESSIBLE + random.Random(0).randbytes(150_000) + COMPRESSIBLE
    assert lz4.frame.decompress(compress(LZ4, data, level)) == data


def test_bytes_after_an_lz4_frame_are_ignored_as_in_java() -> None:
    for trailer in (b"\0", b"not a frame", TEN_A):
        assert decompress(LZ4, TEN_A + trailer, LIMIT) == b"a" * 10


def test_lz4_frames_that_java_cannot_read_are_rejected() -> None:
    import lz4.frame

    linked = lz4.frame.compress(COMPRESSIBLE, block_linked=True)
    version_2 = TEN_A[:4] + b"\xa0" + TEN_A[5:]
    for frame in (linked, version_2, b"\x02\x21\x4c\x18" + TEN_A[4:], TEN_A[:6]):
        assert error_of(LZ4, frame) is ErrorCode.CORRUPT_MESSAGE


def lz4_frame_of(block: bytes) -> bytes:
    return TEN_A[:7] + len(block).to_bytes(4, "little") + block + bytes(4)


def lz4_block_of(data: bytes) -> bytes:
    import lz4.block

    return bytes(lz4.block.compress(data, store_size=False))


@pytest.mark.parametrize("data", [b"a", b"a" * 2000, bytes(65_536)], ids=len)
def test_a_single_lz4_block_needs_no_frame_decoder(
    monkeypatch: pytest.MonkeyPatch, data: bytes
) -> None:
    monkeypatch.delattr("cramjam.lz4.decompress_into")
    assert decompress(LZ4, compress(LZ4, data), LIMIT) == data


@pytest.mark.parametrize("declared", [4096, 65_536])
def test_an_lz4_block_with_a_size_prefix_is_rejected(declared: int) -> None:
    import lz4.frame

    frame = lz4_frame_of(declared.to_bytes(4, "little") + lz4_block_of(b"a" * 4096))
    with pytest.raises(RuntimeError):
        lz4.frame.decompress(frame)
    assert error_of(LZ4, frame) is ErrorCode.CORRUPT_MESSAGE


def test_an_lz4_block_cannot_exceed_the_block_size_of_its_frame() -> None:
    expands_too_far = lz4_block_of(bytes(65_537))
    is_too_long = lz4_block_of(random.Random(0).randbytes(65_536))
    for block in (expands_too_far, is_too_long):
        assert error_of(LZ4, lz4_frame_of(block)) is ErrorCode.CORRUPT_MESSAGE


def test_single_lz4_blocks_get_the_results_of_the_frame_decoder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def outcome(frame: bytes, limit: int, magic: int) -> bytes | str:
        try:
            return decompress(LZ4, frame, limit, magic)
        except KafkaError as error:
            return str(error)

    rng = random.Random(0)
    # A match at distance 0 copies from the unwritten output, and must not reveal another batch.
    cases = [(compress(LZ4, b"secret" * 100), LIMIT, 2)]
    cases.append((lz4_frame_of(b"\x1fa\0\0\x40\xc0" + b"z" * 12), LIMIT, 2))
    for _ in range(scaled(30_000, default=3000)):
        data = rng.randbytes(rng.randint(1, 40)) * rng.choice([1, 3, 50])
        frame = bytearray(compress(LZ4, data))
        for _ in range(rng.randrange(3)):
            frame[rng.randrange(len(frame))] = rng.choice([0, 0x80, rng.randrange(256)])
        limit = rng.choice([LIMIT, len(data), len(data) - 1])
        cases.append((bytes(frame), limit, rng.randrange(3)))
    found = [outcome(*case) for case in cases]
    monkeypatch.setattr(c, "_lz4_single_block", lambda data: None)
    assert found == [outcome(*case) for case in cases]


def test_concatenated_zstd_frames_are_read() -> None:
    import zstandard

    streamed = zstandard.ZstdCompressor(write_content_size=False).compress(COMPRESSIBLE)
    packed = compress(ZSTD, b"one") + streamed + compress(ZSTD, b"")
    assert decompress(ZSTD, packed, LIMIT) == b"one" + COMPRESSIBLE
    assert error_of(ZSTD, packed + b"\0") is ErrorCode.CORRUPT_MESSAGE


# -- bombs ------------------------------------------------------------------------------------

BOMB_BYTES = 200 * 1024 * 1024
BOMB_SCRIPT = """
import re, sys
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.compression import compress, decompress

def peak():  # not ru_maxrss, which starts with the parent's
    with open("/proc/self/status") as status:
        return int(re.search(r"VmHWM:\\s+(\\d+) kB", status.read())[1]) * 1024

codec, limit = int(sys.argv[1]), 1024 * 1024
decompress(codec, compress(codec, bytes(100)), limit)  # the library itself takes memory
bomb = sys.stdin.buffer.read()
before = peak()
try:
    decompress(codec, bomb, limit)
except KafkaError as error:
    print(error.code.name, peak() - before)
"""


@pytest.mark.parametrize("codec", CODECS)
def test_decompression_bomb_stops_with_bounded_memory(codec: int) -> None:
    bomb = compress(codec, bytes(BOMB_BYTES), 1)
    # Use a subprocess, because building the bomb has already raised this process's peak memory.
    run = subprocess.run(
        [sys.executable, "-c", BOMB_SCRIPT, str(codec)], input=bomb, capture_output=True, check=True
    )
    name, grown = run.stdout.split()
    assert name == b"CORRUPT_MESSAGE"
    assert int(grown) < 64 * 1024 * 1024


def test_snappy_block_with_a_false_declared_size_is_rejected() -> None:
    import snappy

    block = bytearray(snappy.compress(bytes(100)))
    huge = b"\xff\xff\xff\xff\x0f" + block[1:]  # 4 GiB
    assert error_of(SNAPPY, bytes(huge)) is ErrorCode.CORRUPT_MESSAGE
    assert error_of(SNAPPY, bytes(huge), 1 << 33) is ErrorCode.CORRUPT_MESSAGE


# -- hostile bytes ----------------------------------------------------------------------------


@settings(max_examples=scaled(300), deadline=None)
@given(
    st.sampled_from(CODECS),
    st.binary(min_size=1, max_size=300),
    st.sampled_from([0, 1, 2]),
    st.data(),
)
def test_mutated_streams_raise_only_kafka_errors(
    codec: int, seed: bytes, magic: int, data: st.DataObject
) -> None:
    packed = bytearray(compress(codec, seed * 3, magic=2 if codec == ZSTD else magic))
    for _ in range(data.draw(st.integers(1, 4))):
        packed[data.draw(st.integers(0, len(packed) - 1))] = data.draw(st.integers(0, 255))
    try:
        assert len(decompress(codec, packed, 1 << 16, magic)) <= 1 << 16
    except KafkaError as error:
        assert error.code in (
            ErrorCode.CORRUPT_MESSAGE,
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
        )


@settings(max_examples=scaled(200), deadline=None)
@given(st.sampled_from(CODECS), st.binary(max_size=200))
def test_random_bytes_raise_only_kafka_errors(codec: int, junk: bytes) -> None:
    try:
        decompress(codec, junk, 1 << 16)
    except KafkaError as error:
        assert error.code is ErrorCode.CORRUPT_MESSAGE
