"""Tests for up-conversion on produce, down-conversion on fetch, and recompression."""

import contextlib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import batch as b
from kavka.protocol.records.append_rules import AppendRules
from kavka.protocol.records.batch import Buffer, Record, build_batch, iter_batches, read_header
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.records.convert import down_convert
from kavka.protocol.records.legacy import build_message_set, read_message, read_records
from kavka.protocol.records.record_checks import RecordsRejected
from kavka.protocol.records.validate import ValidatedAppend, validate
from tests.support.scale import scaled

T = 1_500_000_000_000
LIMIT = 1 << 24
OLD_CODECS = [0, 1, 2, 3]


def read_all(data: Buffer) -> list[Record]:
    return [
        record
        for pos, size, magic in iter_batches(data)
        for record in read_records(data, pos, size, magic, LIMIT)
    ]


def records(count: int = 3, start: int = 0) -> list[Record]:
    return [Record(start + n, T + n, b"k%d" % n, b"v%d" % n) for n in range(count)]


def untimed(items: list[Record]) -> list[Record]:
    return [r._replace(timestamp=-1) for r in items]


def append(data: bytes, version: int = 2, **fields: Any) -> ValidatedAppend:
    rules = AppendRules(**{"max_message_bytes": 1 << 20, **fields})
    view = memoryview(bytearray(data))
    return validate(view, rules, T, version)


def append_error(data: bytes, version: int = 2, **fields: Any) -> KafkaError:
    with pytest.raises(KafkaError) as caught:
        append(data, version, **fields)
    return caught.value


# -- up-conversion ----------------------------------------------------------------------------


@pytest.mark.parametrize("magic", [0, 1])
@pytest.mark.parametrize("codec", OLD_CODECS)
def test_message_sets_become_one_batch(magic: int, codec: int) -> None:
    result = append(build_message_set(records(), magic, codec=codec))
    ((header, view),) = result.batches
    assert b.crc_ok(view, 0, len(view)) and not view.readonly
    assert (header.codec, header.producer_id, header.base_sequence) == (codec, -1, -1)
    assert (header.base_offset, header.last_offset_delta, header.records_count) == (0, 2, 3)
    assert read_all(view) == (records() if magic else untimed(records()))
    assert header.max_timestamp == (T + 2 if magic else -1)


def test_offsets_sent_by_the_client_are_ignored() -> None:
    result = append(build_message_set(records(start=70), 0))
    assert [r.offset for r in read_all(result.batches[0][1])] == [0, 1, 2]


def test_mixed_sets_and_formats_become_one_batch() -> None:
    first = build_message_set(records(2), 0)
    second = build_message_set(records(2), 1, codec=1)
    third = build_batch(records(2), base_offset=0)
    result = append(first + second + third + first[:20])
    ((header, view),) = result.batches
    assert header.codec == 1 and header.records_count == 6
    assert [r.timestamp for r in read_all(view)] == [-1, -1, T, T + 1, T, T + 1]
    idempotent = build_batch(records(2), base_offset=0, producer_id=1, base_sequence=0)
    assert append_error(first + idempotent).code is ErrorCode.CORRUPT_MESSAGE


def test_up_conversion_applies_log_append_time_and_the_topic_codec() -> None:
    result = append(
        build_message_set(records(), 0), timestamp_type=b.LOG_APPEND_TIME, codec=4, compacted=True
    )
    ((header, view),) = result.batches
    assert (header.codec, header.timestamp_type, header.max_timestamp) == (4, 1, T)
    assert read_all(view) == [r._replace(timestamp=T) for r in records()]


@pytest.mark.parametrize("codec", OLD_CODECS)
def test_topic_rules_apply_to_legacy_formats(codec: int) -> None:
    items = records()
    items[1] = items[1]._replace(key=None, timestamp=T - 5000)
    data = build_message_set(items, 1, codec=codec)
    error = append_error(data, compacted=True)
    assert isinstance(error, RecordsRejected)
    assert error.code is ErrorCode.CORRUPT_MESSAGE
    assert [e.batch_index for e in error.record_errors] == [1]
    assert append_error(data, before_max_ms=4999).code is ErrorCode.INVALID_TIMESTAMP
    assert append(data, before_max_ms=5000).batches
    # format 0 has no timestamps to validate
    assert append(build_message_set(items, 0, codec=codec), before_max_ms=1).batches
    assert append_error(data, max_message_bytes=30).code is ErrorCode.MESSAGE_TOO_LARGE


def test_size_limit_applies_to_the_converted_batch() -> None:
    data = build_message_set([Record(0, T, None, b"")], 0)
    assert append_error(data, max_message_bytes=len(data)).code is ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("magic", [0, 1])
def test_invalid_message_sets_are_rejected(magic: int) -> None:
    data = bytearray(build_message_set(records(), magic))
    data[-1] ^= 1
    assert append_error(bytes(data)).code is ErrorCode.CORRUPT_MESSAGE
    append_time = build_message_set(records(1), 1, timestamp_type=b.LOG_APPEND_TIME)
    assert append_error(append_time).code is ErrorCode.INVALID_TIMESTAMP


def test_decompression_bombs_in_legacy_formats_are_rejected() -> None:
    one = build_message_set([Record(0, T, None, bytes(100_000))], 1, codec=1)
    assert append(one, decompressed_limit=110_000).batches
    assert append_error(one, decompressed_limit=90_000).code is ErrorCode.CORRUPT_MESSAGE
    # all message sets of a request share the limit
    assert append_error(one * 2, decompressed_limit=110_000).code is ErrorCode.CORRUPT_MESSAGE


# -- down-conversion --------------------------------------------------------------------------


def with_headers(items: list[Record]) -> list[Record]:
    return [r._replace(headers=(("h", b"x"),)) for r in items]


@pytest.mark.parametrize("magic", [0, 1])
@pytest.mark.parametrize("codec", OLD_CODECS)
def test_down_conversion_preserves_records_and_codec(magic: int, codec: int) -> None:
    items = records(start=100)
    data = build_batch(with_headers(items), base_offset=98, codec=codec)
    converted = down_convert(data, magic, 0, LIMIT)
    assert {m for _, _, m in iter_batches(converted)} == {magic}
    assert read_all(converted) == (items if magic else untimed(items))
    entries = list(iter_batches(converted))
    assert len(entries) == (1 if codec else 3)
    assert read_message(converted, *entries[0][:2]).codec == codec


@pytest.mark.parametrize("magic", [0, 1])
def test_uncompressed_records_below_the_fetch_offset_are_omitted(magic: int) -> None:
    plain = build_batch(records(start=100), base_offset=100)
    packed = build_batch(records(start=103), base_offset=103, codec=1)
    converted = down_convert(plain + packed, magic, 102, LIMIT)
    assert [r.offset for r in read_all(converted)] == [102, 103, 104, 105]
    converted = down_convert(plain + packed, magic, 104, LIMIT)
    assert [r.offset for r in read_all(converted)] == [103, 104, 105]


def test_log_append_time_survives_in_format_1() -> None:
    for codec in OLD_CODECS:
        data = build_batch(
            records(), base_offset=0, codec=codec, timestamp_type=1, max_timestamp=T + 9
        )
        converted = down_convert(data, 1, 0, LIMIT)
        pos, size, _ = next(iter_batches(converted))
        outer = read_message(converted, pos, size)
        assert (outer.timestamp_type, outer.timestamp) == (1, T + 9)
        assert [r.timestamp for r in read_all(converted)] == [T + 9] * 3


def test_down_conversion_drops_control_batches() -> None:
    marker = build_end_txn_marker(
        EndTxnMarker(ControlType.COMMIT, 0), producer_id=1, producer_epoch=0, timestamp=T
    )
    assert down_convert(marker, 1, 0, LIMIT) == b""
    data = build_batch(records(1), base_offset=0, transactional=True, producer_id=1)
    assert read_all(down_convert(data + marker, 1, 0, LIMIT)) == records(1)
    emptied = build_batch([], base_offset=0, last_offset=4)
    assert down_convert(emptied, 1, 0, LIMIT) == b""


@pytest.mark.parametrize("magic", [0, 1])
def test_zstd_cannot_be_down_converted(magic: int) -> None:
    with pytest.raises(KafkaError) as caught:
        down_convert(build_batch(records(), base_offset=0, codec=4), magic, 0, LIMIT)
    assert caught.value.code is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


def test_down_conversion_keeps_old_formats_and_drops_a_partial_batch() -> None:
    old = build_message_set(records(2), 1, codec=1)
    older = build_message_set(records(2, 2), 0)
    new = build_batch(records(2, 4), base_offset=4)
    log = old + older + new + new[:30]
    assert down_convert(log, 1, 0, LIMIT) == old + older + build_message_set(records(2, 4), 1)
    assert down_convert(log, 2, 0, LIMIT) == old + older + new
    converted = down_convert(log, 0, 0, LIMIT)
    assert [r.offset for r in read_all(converted)] == list(range(6))
    assert {m for _, _, m in iter_batches(converted)} == {0}
    plain = build_message_set(records(3), 1)
    assert [r.offset for r in read_all(down_convert(plain, 0, 1, LIMIT))] == [1, 2]


@pytest.mark.parametrize("magic", [0, 1, 2])
def test_number_of_converted_records_is_limited(
    magic: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("convert", "validate"):
        monkeypatch.setattr(f"kavka.protocol.records.{module}.CONVERTED_RECORDS_MAX", 6)

    def data(count: int) -> bytes:
        if magic == 2:
            return build_batch(records(count), base_offset=0, codec=1)
        return build_message_set(records(count), magic, codec=1)

    rules = {"codec": 0}  # forces decompression of every record
    assert append(data(6), **rules).batches
    assert append(data(3) + data(3), **rules).batches
    for too_many in (data(7), data(3) + data(4)):
        assert append_error(too_many, **rules).code is ErrorCode.MESSAGE_TOO_LARGE
    plain = build_message_set(records(7), min(magic, 1))
    assert append_error(plain, **rules).code is ErrorCode.MESSAGE_TOO_LARGE
    if magic:
        with pytest.raises(KafkaError) as caught:
            down_convert(build_batch(records(7), base_offset=0, codec=1), 0, 0, 1000)
        assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE


def test_all_batches_of_an_append_share_the_limit() -> None:
    batch = build_batch(records(3), base_offset=0, codec=1)
    size = len(b.records_payload(batch, 0, read_header(batch), 1000))
    assert append(batch * 2, codec=0, decompressed_limit=2 * size).batches
    error = append_error(batch * 2, codec=0, decompressed_limit=2 * size - 1)
    assert error.code is ErrorCode.CORRUPT_MESSAGE


def test_down_conversion_enforces_the_decompression_limit() -> None:
    data = build_batch([Record(0, T, None, bytes(100_000))], base_offset=0, codec=1)
    with pytest.raises(KafkaError) as caught:
        down_convert(data, 1, 0, 1000)
    assert caught.value.code is ErrorCode.CORRUPT_MESSAGE


# -- recompression ----------------------------------------------------------------------------


# -- properties -------------------------------------------------------------------------------

octets = st.none() | st.binary(max_size=40)


@st.composite
def record_lists(draw: st.DrawFn) -> list[Record]:
    count = draw(st.integers(1, 6))
    times = st.integers(-1, 2**63 - 1)
    return [Record(n, draw(times), draw(octets), draw(octets)) for n in range(count)]


@settings(max_examples=scaled(150), deadline=None)
@given(
    record_lists(),
    st.sampled_from([0, 1]),
    st.sampled_from(OLD_CODECS),
    st.integers(0, 2**60),
)
def test_records_survive_up_and_down_conversion(
    items: list[Record], magic: int, codec: int, base_offset: int
) -> None:
    sent = build_message_set(items, magic, codec=codec)
    ((_, view),) = append(sent).batches
    b.stamp(view, 0, base_offset, 3)
    expected = [r._replace(offset=base_offset + r.offset) for r in items]
    if magic == 0:
        expected = untimed(expected)
    assert read_all(view) == expected
    assert read_all(down_convert(view, magic, base_offset, LIMIT)) == expected
    if codec == 0:
        assert down_convert(view, magic, 0, LIMIT) == build_message_set(expected, magic)


@settings(max_examples=scaled(200), deadline=None)
@given(
    record_lists(),
    st.sampled_from([0, 1, 2]),
    st.sampled_from(OLD_CODECS),
    st.booleans(),
    st.data(),
)
def test_mutated_input_raises_only_kafka_errors(
    items: list[Record], magic: int, codec: int, reseal: bool, data: st.DataObject
) -> None:
    import zlib

    if magic == 2:
        built = bytearray(build_batch(items, base_offset=0, codec=codec))
    else:
        built = bytearray(build_message_set(items, magic, codec=codec))
    for _ in range(data.draw(st.integers(1, 3))):
        built[data.draw(st.integers(0, len(built) - 1))] = data.draw(st.integers(0, 255))
    if reseal and magic == 2:
        built[17:21] = b.crc32c(memoryview(built)[21:]).to_bytes(4, "big")
    elif reseal and codec:
        built[12:16] = zlib.crc32(built[16:]).to_bytes(4, "big")
    for attempt in (
        lambda: append_if_needed(built),
        lambda: down_convert(built, 1, 0, 1 << 16),
        lambda: down_convert(built, 0, 0, 1 << 16),
    ):
        with contextlib.suppress(KafkaError):
            attempt()


def append_if_needed(data: bytearray) -> None:
    rules = AppendRules(max_message_bytes=1 << 20, compacted=True, decompressed_limit=1 << 16)
    view = memoryview(bytearray(data))
    validate(view, rules, T, 2)
