"""Tests for produce validation: error codes per version, and the budgets."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import batch as b
from kavka.protocol.records.append_rules import AppendRules
from kavka.protocol.records.batch import Record, build_batch, iter_records, read_header
from kavka.protocol.records.budget import Budget, OverBudget, Slice
from kavka.protocol.records.legacy import build_message_set
from kavka.protocol.records.record_checks import MAX_RECORD_ERRORS, RecordsRejected, check_records
from kavka.protocol.records.validate import ValidatedAppend, validate
from tests.support.scale import scaled

NOW = 1_500_000_000_000
CODECS = [0, 1, 2, 3, 4]


def rules(**changes: Any) -> AppendRules:
    return AppendRules(**{"max_message_bytes": 1 << 20, **changes})


def records(count: int = 3, **changes: Any) -> list[Record]:
    return [
        Record(n, NOW + n, b"k%d" % n, b"value %d" % n)._replace(**changes) for n in range(count)
    ]


def one(**fields: Any) -> bytearray:
    return bytearray(build_batch(records(), **{"base_offset": 0, **fields}))


def fix_checksum(data: bytearray) -> bytearray:
    data[17:21] = b.crc32c(memoryview(data)[21:]).to_bytes(4, "big")
    return data


def patched(at: int, new: bytes, **fields: Any) -> bytearray:
    data = one(**fields)
    data[at : at + len(new)] = new
    return fix_checksum(data)


def check(
    data: bytes | bytearray, topic: AppendRules | None = None, version: int = 8
) -> ValidatedAppend:
    return validate(memoryview(bytearray(data)), topic or rules(), NOW, version)


def validation_error(
    data: bytes | bytearray, topic: AppendRules | None = None, version: int = 8
) -> KafkaError:
    with pytest.raises(KafkaError) as caught:
        check(data, topic, version)
    return caught.value


def stored(result: ValidatedAppend) -> list[Record]:
    out: list[Record] = []
    for header, view in result.batches:
        assert read_header(view) == header and header.size == len(view)
        assert b.crc_ok(view, 0, len(view)) and not view.readonly
        out += iter_records(view, 0, header, 1 << 24)
    return out


@pytest.mark.parametrize("codec", CODECS)
def test_a_valid_batch_is_accepted_unchanged(codec: int) -> None:
    data = one(codec=codec)
    view = memoryview(bytearray(data))
    result = validate(view, rules(), NOW, 7)
    ((header, batch),) = result.batches
    assert batch is view and batch == data and header == read_header(data)


# -- rules of Produce v3 and later ------------------------------------------------------------


@pytest.mark.parametrize("version", [3, 8])
def test_produce_v3_requires_exactly_one_batch_of_format_2(version: int) -> None:
    message_set = build_message_set(records(), 1)
    for data in (b"", one()[:-1], one() + one(), message_set, message_set + one()):
        assert validation_error(data, version=version).code is ErrorCode.INVALID_RECORD


def test_a_partial_tail_is_dropped() -> None:
    result = check(one() + one()[:50], version=7)
    assert stored(result) == records()


@pytest.mark.parametrize("version", [0, 1, 2])
def test_old_versions_may_send_zero_or_several_batches(version: int) -> None:
    assert check(b"", version=version).batches == []
    assert len(check(one() + one(), version=version).batches) == 2


@pytest.mark.parametrize("version", [3, 6])
def test_zstd_requires_produce_v7(version: int) -> None:
    data = one(codec=4)
    assert validation_error(data, version=version).code is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert (
        validation_error(data * 2, version=version).code is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    )
    assert stored(check(data, version=7)) == records()


# -- structure, checksum, size ----------------------------------------------------------------


@pytest.mark.parametrize("version", [2, 7, 8])
def test_malformed_batches_are_rejected(version: int) -> None:
    bad_magic = patched(16, b"\x03")
    bad_size = patched(8, (13).to_bytes(4, "big"))
    too_short = patched(8, (48).to_bytes(4, "big"))
    for data in (bad_magic, bad_size, too_short):
        assert validation_error(data, version=version).code is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("version", [2, 7, 8])
def test_wrong_checksum_is_rejected(version: int) -> None:
    data = one()
    data[-1] ^= 1
    assert validation_error(data, version=version).code is ErrorCode.CORRUPT_MESSAGE


def test_size_limit_covers_the_whole_batch_and_is_checked_before_the_checksum() -> None:
    data = one()
    assert check(data, rules(max_message_bytes=len(data))).batches
    data[-1] ^= 1
    code = validation_error(data, rules(max_message_bytes=len(data) - 1)).code
    assert code is ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize(
    "data",
    [
        one(base_offset=0)[:7] + b"\x01" + one()[8:],  # base offset 1, not in the checksum
        patched(57, (2).to_bytes(4, "big")),  # two records, last delta 2
        patched(57, (4).to_bytes(4, "big")),
        patched(57, (0).to_bytes(4, "big")),
        patched(57, (-3).to_bytes(4, "big", signed=True)),
        patched(23, (-1).to_bytes(4, "big", signed=True)),
        patched(23, (-1).to_bytes(4, "big", signed=True) + one()[27:57] + bytes(4)),  # empty
        one(producer_id=5, producer_epoch=0, base_sequence=-1),
        one(control=True),
        one(control=True, transactional=True, producer_id=5, base_sequence=0),
        patched(23, (49_999).to_bytes(4, "big") + one()[27:57] + (50_000).to_bytes(4, "big")),
    ],
)
def test_invalid_batch_headers_are_rejected(data: bytearray) -> None:
    for version in range(3):
        assert validation_error(data, version=version).code is ErrorCode.CORRUPT_MESSAGE
    for version in range(3, 12):
        assert validation_error(data, version=version).code is ErrorCode.INVALID_RECORD


def test_record_count_of_a_compressed_batch_is_bounded_by_the_decompression_limit() -> None:
    count = 1000
    data = patched(57, count.to_bytes(4, "big"), codec=4)
    data[23:27] = (count - 1).to_bytes(4, "big")
    fix_checksum(data)
    assert "cannot hold" in str(validation_error(data, rules(decompressed_limit=6999)))
    assert "truncated" in str(validation_error(data, rules(decompressed_limit=7000)))


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_unknown_codecs_are_rejected(codec: int) -> None:
    data = patched(21, codec.to_bytes(2, "big"))
    assert validation_error(data, version=8).code is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert validation_error(data, version=2).code is ErrorCode.CORRUPT_MESSAGE


def test_recompression_keeps_only_the_transactional_attribute() -> None:
    data = patched(22, bytes([0xD0]), producer_id=5, producer_epoch=0, base_sequence=0)
    result = check(data, rules(codec=1))
    assert result.batches[0][0].attributes == b.TRANSACTIONAL_MASK | 1
    assert stored(result) == records()


def test_idempotent_and_transactional_batches_pass() -> None:
    data = one(producer_id=5, producer_epoch=1, base_sequence=0, transactional=True)
    assert check(data).batches[0][0].is_transactional


# -- timestamps -------------------------------------------------------------------------------


def test_a_producers_log_append_time_is_rejected_where_kafka_rejects_it() -> None:
    data = one(timestamp_type=b.LOG_APPEND_TIME)
    error = validation_error(data, rules(timestamp_type=b.LOG_APPEND_TIME))
    assert error.code is ErrorCode.INVALID_TIMESTAMP
    error = validation_error(one(timestamp_type=b.LOG_APPEND_TIME, max_timestamp=-1))
    assert error.code is ErrorCode.INVALID_TIMESTAMP


@pytest.mark.parametrize("codec", CODECS)
def test_a_producers_log_append_time_becomes_create_time(codec: int) -> None:
    result = check(one(timestamp_type=b.LOG_APPEND_TIME, codec=codec))
    assert result.batches[0][0].timestamp_type == b.CREATE_TIME
    assert stored(result) == records()


@pytest.mark.parametrize("codec", CODECS)
def test_log_append_time_topic_sets_the_broker_time(codec: int) -> None:
    data = bytearray(build_batch(records(timestamp=5), base_offset=0, codec=codec))
    result = check(data, rules(timestamp_type=b.LOG_APPEND_TIME, before_max_ms=1, after_max_ms=1))
    assert result.batches[0][0].max_timestamp == NOW
    assert result.batches[0][0].timestamp_type == b.LOG_APPEND_TIME
    assert stored(result) == records(timestamp=NOW)
    assert result.batches[0][1][61:] == data[61:]  # the records themselves were not touched


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("version", [2, 7, 8])
def test_timestamps_outside_the_bounds_are_rejected(codec: int, version: int) -> None:
    topic = rules(before_max_ms=1000, after_max_ms=500)
    times = [NOW - 1001, NOW - 1000, -1, NOW + 500, NOW + 501]
    data = build_batch(
        [Record(n, t, None, b"") for n, t in enumerate(times)], base_offset=0, codec=codec
    )
    error = validation_error(data, topic, version)
    assert error.code is ErrorCode.INVALID_TIMESTAMP
    assert isinstance(error, RecordsRejected)
    assert [e.batch_index for e in error.record_errors] == [0, 4]
    good = [Record(n, t, None, b"") for n, t in enumerate(times[1:4])]
    assert stored(check(build_batch(good, base_offset=0, codec=codec), topic, version)) == good


def test_only_the_records_beyond_the_future_bound_are_named() -> None:
    error = validation_error(one(), rules(after_max_ms=1))
    assert error.code is ErrorCode.INVALID_TIMESTAMP
    assert isinstance(error, RecordsRejected)
    assert [e.batch_index for e in error.record_errors] == [2]


def test_wrong_max_timestamp_is_corrected() -> None:
    data = bytearray(build_batch(records(), base_offset=0, max_timestamp=NOW + 10_000))
    result = check(data, rules(after_max_ms=5000))
    assert result.batches[0][0].max_timestamp == NOW + 2
    assert stored(result) == records()


# -- keys -------------------------------------------------------------------------------------


@pytest.mark.parametrize("codec", CODECS)
def test_compacted_topics_require_keys(codec: int) -> None:
    mixed = records(4)
    mixed[1] = mixed[1]._replace(key=None)
    mixed[3] = mixed[3]._replace(key=None)
    data = build_batch(mixed, base_offset=0, codec=codec)
    assert stored(check(data)) == mixed
    compacted = rules(compacted=True)
    for version, code in ((2, ErrorCode.CORRUPT_MESSAGE), (7, ErrorCode.INVALID_RECORD)):
        error = validation_error(data, compacted, version)
        assert error.code is code
        assert isinstance(error, RecordsRejected)
        assert [e.batch_index for e in error.record_errors] == [1, 3]
    good = records(key=b"")
    assert stored(check(build_batch(good, base_offset=0, codec=codec), compacted)) == good


def test_record_errors_are_bounded() -> None:
    many = [Record(n, NOW, None, b"") for n in range(MAX_RECORD_ERRORS * 3)]
    error = validation_error(build_batch(many, base_offset=0), rules(compacted=True))
    assert isinstance(error, RecordsRejected)
    assert len(error.record_errors) == MAX_RECORD_ERRORS
    assert str(len(many)) in str(error)


@pytest.mark.parametrize("codec", CODECS)
def test_only_a_batch_that_changes_its_codec_needs_the_budget_for_conversions(codec: int) -> None:
    data = memoryview(one(codec=codec))
    for topic in (rules(), rules(codec=codec), rules(timestamp_type=b.LOG_APPEND_TIME)):
        assert validate(data, topic, NOW, 8, Budget(0), Slice()).batches
    with pytest.raises(OverBudget):
        validate(
            memoryview(one(codec=codec)), rules(codec=int(not codec)), NOW, 8, Budget(0), Slice()
        )


@pytest.mark.parametrize("codec", [0, 3])
def test_several_batches_are_all_parsed(codec: int) -> None:
    result = check(one(max_timestamp=NOW) + one(codec=codec, max_timestamp=-1), version=2)
    assert [header.max_timestamp for header, _ in result.batches] == [NOW + 2] * 2


def test_malformed_records_are_rejected() -> None:
    data = patched(61, b"\x0b")  # the first record's length becomes negative
    assert validation_error(data).code is ErrorCode.INVALID_RECORD
    assert rules().try_fast_path(memoryview(data), NOW, 8, Slice()) is None


# -- compression.type -------------------------------------------------------------------------


@pytest.mark.parametrize("target", CODECS)
@pytest.mark.parametrize("source", CODECS)
def test_batches_are_recompressed_with_the_topic_codec(source: int, target: int) -> None:
    data = one(codec=source, producer_id=9, producer_epoch=2, base_sequence=4, transactional=True)
    result = check(data, rules(codec=target))
    ((header, view),) = result.batches
    assert header.codec == target
    assert header._replace(crc=0, batch_length=0, attributes=0) == read_header(data)._replace(
        crc=0, batch_length=0, attributes=0
    )
    assert header.is_transactional
    assert stored(result) == records()
    assert (view == data) is (source == target)


def test_recompression_still_applies_timestamp_rules() -> None:
    result = check(one(codec=1), rules(codec=0, timestamp_type=b.LOG_APPEND_TIME))
    assert stored(result) == records(timestamp=NOW)
    assert result.batches[0][0].max_timestamp == NOW


def test_size_limit_applies_to_the_recompressed_batch() -> None:
    data = build_batch([Record(0, NOW, None, b"a" * 5000)], base_offset=0, codec=1)
    error = validation_error(data, rules(codec=0, max_message_bytes=1000))
    assert error.code is ErrorCode.MESSAGE_TOO_LARGE


def test_decompression_bomb_stops_at_the_limit() -> None:
    data = build_batch([Record(0, NOW, b"k", bytes(5_000_000))], base_offset=0, codec=4)
    for topic in (rules(codec=1, decompressed_limit=10_000), rules(compacted=True)):
        topic.decompressed_limit = 10_000
        assert validation_error(data, topic).code is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("codec", CODECS)
def test_non_sequential_offsets_are_renumbered(codec: int) -> None:
    gapped = [r._replace(offset=r.offset * 2) for r in records()]
    data = build_batch(gapped, base_offset=0, codec=codec, producer_id=3, base_sequence=0)
    odd = bytearray(data)
    odd[23:27] = (2).to_bytes(4, "big")  # make the last offset delta match the record count
    fix_checksum(odd)
    result = check(odd, rules(compacted=True))
    assert stored(result) == records()
    header = result.batches[0][0]
    assert (header.producer_id, header.base_sequence, header.codec) == (3, 0, codec)


# -- settings ---------------------------------------------------------------------------------


def test_rules_are_derived_from_the_topic_config() -> None:
    broker = BrokerConfig()
    plain = AppendRules.of(resolve({}, broker))
    assert plain.codec is None and not plain.compacted
    assert plain.timestamp_type == b.CREATE_TIME and plain.max_message_bytes == 10485760
    special = AppendRules.of(
        resolve(
            {
                "cleanup.policy": "compact,delete",
                "compression.type": "zstd",
                "message.timestamp.type": "LogAppendTime",
                "message.timestamp.difference.max.ms": "7",
                "max.message.bytes": "99",
            },
            broker,
        )
    )
    assert special.compacted and special.codec == 4
    assert special.timestamp_type == b.LOG_APPEND_TIME
    assert (special.before_max_ms, special.after_max_ms, special.max_message_bytes) == (7, 7, 99)
    assert AppendRules.of(resolve({"compression.type": "uncompressed"}, broker)).codec == 0


# -- properties -------------------------------------------------------------------------------


octets = st.none() | st.binary(max_size=30)
headers = st.lists(st.tuples(st.text(max_size=5), octets), max_size=3).map(tuple)
record_lists = st.lists(
    st.builds(Record, st.just(0), st.integers(-1, 2**63 - 1), octets, octets, headers),
    min_size=1,
    max_size=6,
).map(lambda rs: [r._replace(offset=n) for n, r in enumerate(rs)])


@settings(max_examples=scaled(150), deadline=None)
@given(record_lists)
def test_check_records_agrees_with_iter_records(items: list[Record]) -> None:
    data = build_batch(items, base_offset=0)
    header = read_header(data)
    facts = check_records(data[61:], header, rules(), NOW)
    assert facts == (max(r.timestamp for r in items), True)
    assert list(iter_records(data, 0, header, 1 << 20)) == items


@pytest.mark.parametrize("sizes", [range(140), range(8150, 8210), range(16370, 16400)])
@pytest.mark.parametrize("field", ["key", "value", "header key", "header value"])
def test_fields_of_every_size_around_a_longer_varint_are_accepted(field: str, sizes: range) -> None:
    def record(offset: int, size: int) -> Record:
        fields = dict.fromkeys(["key", "value", "header value"]) | {"header key": b""}
        fields[field] = b"x" * size
        header = fields["header key"].decode(), fields["header value"]
        return Record(offset, NOW, fields["key"], fields["value"], (header,))

    data = build_batch([record(*each) for each in enumerate(sizes)], base_offset=0)
    assert check_records(data[61:], read_header(data), rules(), NOW) == (NOW, True)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("03 01 00", "a key has a negative size"),
        ("8101 01 00", "a key has a negative size"),
        ("00 03 00", "a value has a negative size"),
        ("00 8101 00", "a value has a negative size"),
        ("00 01 02 01 01", "a header has no key"),
        ("00 01 02 00 03", "a header value has a negative size"),
        ("00 01 04 00 00", "invalid header count"),
        ("01 00 00", "without key"),
        ("8100 00 00", "without key"),  # null, in a longer varint than necessary
    ],
)
def test_each_invalid_size_is_named(fields: str, message: str) -> None:
    body = bytes(3) + bytes.fromhex(fields)
    header = read_header(build_batch(records(1), base_offset=0))
    with pytest.raises(KafkaError, match=message):
        check_records(bytes([2 * len(body)]) + body, header, rules(compacted=True), NOW)


@pytest.mark.parametrize("timestamp", [-(2**63), 2**63 - 1])
def test_every_timestamp_is_accepted_without_bounds(timestamp: int) -> None:
    data = build_batch([Record(0, timestamp, None, None)], base_offset=0)
    assert check_records(data[61:], read_header(data), rules(), NOW).sequential


def test_a_timestamp_wraps_around_also_under_a_bound_beyond_int64() -> None:
    data = patched(27, (2**63 - 2).to_bytes(8))  # the first timestamp
    ((header, _),) = check(data, rules(after_max_ms=2**63 - 2)).batches
    assert header.max_timestamp == 2**63 - 1


@settings(max_examples=scaled(200), deadline=None)
@given(record_lists, st.data())
def test_check_records_rejects_what_iter_records_rejects(
    items: list[Record], data: st.DataObject
) -> None:
    payload = bytearray(build_batch(items, base_offset=0)[61:])
    for _ in range(data.draw(st.integers(1, 3))):
        payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    header = read_header(build_batch(items, base_offset=0))
    outcomes = []
    for attempt in (
        lambda: list(b.parse_records(bytes(payload), header)) and None,
        lambda: check_records(bytes(payload), header, rules(), NOW) and None,
    ):
        try:
            outcomes.append(attempt())
        except KafkaError as error:
            outcomes.append(error.code)
    assert outcomes[0] == outcomes[1]


@settings(max_examples=scaled(200), deadline=None)
@given(
    record_lists,
    st.sampled_from(CODECS),
    st.sampled_from([None, *CODECS]),
    st.booleans(),
    st.integers(0, 9),
    st.data(),
)
def test_mutated_requests_raise_only_kafka_errors(
    items: list[Record],
    codec: int,
    forced: int | None,
    compacted: bool,
    version: int,
    data: st.DataObject,
) -> None:
    built = bytearray(build_batch(items, base_offset=0, codec=codec))
    for _ in range(data.draw(st.integers(0, 3))):
        built[data.draw(st.integers(8, len(built) - 1))] = data.draw(st.integers(0, 255))
    if data.draw(st.booleans()):
        fix_checksum(built)
    topic = rules(codec=forced, compacted=compacted, decompressed_limit=1 << 16)
    try:
        check(built, topic, version)
    except KafkaError as error:
        if version < 3:
            assert error.code is not ErrorCode.INVALID_RECORD


@settings(max_examples=scaled(400), deadline=None)
@given(
    st.sampled_from(CODECS),
    st.lists(st.tuples(st.integers(0, 60), st.integers(0, 255)), max_size=3),
    st.booleans(),
    st.fixed_dictionaries(
        {},
        optional={
            "max_message_bytes": st.just(80),
            "compacted": st.just(True),
            "timestamp_type": st.just(b.LOG_APPEND_TIME),
            "before_max_ms": st.just(1),
            "after_max_ms": st.sampled_from([0, 1, 2]),
            "codec": st.sampled_from(CODECS),
        },
    ),
    st.integers(3, 9),
)
def test_slow_path_accepts_everything_that_the_fast_path_accepts(
    codec: int, changes: list[tuple[int, int]], seal: bool, settings: dict[str, Any], version: int
) -> None:
    data = one(codec=codec)
    for at, value in changes:
        data[at] = value
    if seal:
        fix_checksum(data)
    before = bytes(data)
    topic = rules(**settings)
    header = topic.try_fast_path(memoryview(data), NOW, version, Slice())
    if header is not None:
        (closely,) = validate(memoryview(data), topic, NOW, version).batches
        assert closely == (header, memoryview(data))
        assert bytes(data) == before


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("producer", [{}, {"producer_id": 1, "producer_epoch": 0}])
def test_fast_path_accepts_a_typical_batch(codec: int, producer: dict[str, int]) -> None:
    fields = {**producer, **({"base_sequence": 0} if producer else {})}
    data = one(codec=codec, **fields)
    assert rules().try_fast_path(memoryview(data), NOW, 8, Slice()) == read_header(data)


def test_fast_path_accepts_a_batch_without_timestamps_but_not_without_only_its_max() -> None:
    without_any = bytearray(build_batch(records(timestamp=-1), base_offset=0))
    assert rules().try_fast_path(memoryview(without_any), NOW, 8, Slice())
    budget = Slice()
    assert not rules().try_fast_path(memoryview(one(max_timestamp=-1)), NOW, 8, budget)
    assert budget.left == Slice().left  # only the normal path parses it


def test_fast_path_leaves_a_timestamp_that_wraps_around() -> None:
    deltas = [0, NOW + 2, -(2**63)]
    wrapping = [Record(n, delta, b"key", b"value") for n, delta in enumerate(deltas)]
    data = bytearray(build_batch(wrapping, base_offset=0, max_timestamp=NOW))
    data[27:35] = (-2).to_bytes(8, signed=True)  # the first timestamp
    fix_checksum(data)
    assert rules().try_fast_path(memoryview(data), NOW, 8, Slice()) is None
    ((header, _),) = check(data).batches
    assert header.max_timestamp == 2**63 - 2
