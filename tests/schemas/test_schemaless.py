"""MessagePack and Protobuf without a schema, on the output of msgspec and of Google's runtime."""

from datetime import UTC, datetime

import msgspec
import pytest
from google.protobuf import descriptor_pb2, struct_pb2, wrappers_pb2
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.schemas import InvalidRecord, limits
from kavka.schemas.schemaless import decode_msgpack, decode_protobuf
from tests.support.scale import scaled

JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=20,
)
UUID = "123e4567-e89b-12d3-a456-426614174000"


@settings(max_examples=scaled(60), derandomize=True, deadline=None)
@given(JSON)
def test_msgpack_returns_what_was_encoded(value: object) -> None:
    assert repr(decode_msgpack(msgspec.msgpack.encode(value))) == repr(value)


@pytest.mark.parametrize("length", [0, 1, 2, 4, 8, 15, 16, 31, 32, 255, 256, 65_535, 65_536])
def test_msgpack_reads_every_size_of_header(length: int) -> None:
    plain = ["x" * length, [-length] * length, {str(each): each for each in range(length)}]
    data = msgspec.msgpack.encode([plain, bytes(length), msgspec.msgpack.Ext(5, bytes(length))])
    binary = {"base64": msgspec.to_builtins(bytes(length))}
    assert decode_msgpack(data) == [plain, binary, {"ext": 5, **binary}]


@pytest.mark.parametrize(
    ("data", "value"),
    [
        (msgspec.msgpack.encode({1: "a", "b": 2}), {"1": "a", "b": 2}),
        (msgspec.msgpack.encode({1: "a", "1": "b"}), [[1, "a"], ["1", "b"]]),
        (msgspec.msgpack.encode({(1, 2): None}), [[[1, 2], None]]),
        (msgspec.msgpack.encode(float("-inf")), "-Infinity"),
        (msgspec.msgpack.encode(datetime(2026, 3, 1, tzinfo=UTC)), "2026-03-01T00:00:00Z"),
        (msgspec.msgpack.encode(datetime(1960, 1, 1, tzinfo=UTC)), "1960-01-01T00:00:00Z"),
        # msgspec cannot write the rest: nanoseconds, a far year, a float32 and a non-UTF-8 string.
        (bytes.fromhex("d7ff1d6f345400000001"), "1970-01-01T00:00:01.123456789Z"),
        (
            bytes.fromhex("c70cff000000004000000000000000"),
            {"ext": -1, "base64": "AAAAAEAAAAAAAAAA"},
        ),
        (bytes.fromhex("ca3dcccccd"), 0.1),
        (bytes.fromhex("a1ff"), {"base64": "/w=="}),
    ],
)
def test_msgpack_keeps_what_json_has_no_type_for(data: bytes, value: object) -> None:
    assert decode_msgpack(data) == value


def nested_message(depth: int) -> bytes:
    data = b"\x08\x01"
    for _ in range(depth - 1):
        data = wrappers_pb2.BytesValue(value=data).SerializeToString()
    return data


@pytest.mark.parametrize(
    ("message", "value"),
    [
        (wrappers_pb2.Int32Value(value=-2), {"f1": -2}),
        (wrappers_pb2.Int64Value(value=2**63 - 1), {"f1": 2**63 - 1}),
        (wrappers_pb2.Int64Value(), {}),
        (wrappers_pb2.FloatValue(value=0.1), {"f1": {"float": 0.1, "fixed": 0x3DCCCCCD}}),
        (wrappers_pb2.DoubleValue(value=2), {"f1": {"double": 2.0, "fixed": 1 << 62}}),
        (wrappers_pb2.BytesValue(value=b"\xff\0"), {"f1": {"base64": "/wA="}}),
        (wrappers_pb2.StringValue(value="hi"), {"f1": "hi"}),  # also valid as field 13 = 105
        (wrappers_pb2.StringValue(value="\nzwölf\n"), {"f1": "\nzwölf\n"}),
        (
            # The first nested message is also valid text: a line feed, "$" and the UUID.
            descriptor_pb2.FileDescriptorProto(
                dependency=["a", ""], message_type=[{"name": UUID}, {"field": [{"number": 7}]}]
            ),
            {"f3": ["a", ""], "f4": [{"f1": UUID}, {"f2": {"f3": 7}}]},
        ),
        (
            struct_pb2.Value(list_value={"values": [{"bool_value": True}]}),
            {"f6": {"f1": {"f4": 1}}},
        ),
    ],
)
def test_protobuf_is_decoded_by_field_number(message, value: object) -> None:
    data = message.SerializeToString()
    assert decode_protobuf(data) == value
    for indexes in (b"\0", b"\2\2"):
        assert decode_protobuf(b"\0\0\0\0\7" + indexes + data) == value


def test_protobuf_groups_are_messages() -> None:
    assert decode_protobuf(b"\x13\x08\x05\x14\x18\x01") == {"f2": {"f1": 5}, "f3": 1}


def test_the_deepest_allowed_values_are_decoded() -> None:
    assert str(decode_msgpack(b"\x91" * limits.MAX_DEPTH + b"\1")).count("[") == limits.MAX_DEPTH
    assert str(decode_protobuf(nested_message(limits.MAX_DEPTH))).count("{") == limits.MAX_DEPTH


@pytest.mark.parametrize(
    ("decode", "data", "reason"),
    [
        (decode_msgpack, b"", "ends too early"),
        (decode_msgpack, b"\xdd\xff\xff\xff\xff\1", "ends too early"),
        (decode_msgpack, b"\xc1", "0xc1 is not a type"),
        (decode_msgpack, b'{"a": 1}', "more data follows"),
        (decode_msgpack, b"\x91" * (limits.MAX_DEPTH + 1) + b"\1", "100 levels"),
        (decode_msgpack, b"\xdc\xff\xff" + bytes(65_535), "2,000 steps"),
        (decode_msgpack, bytes(100_001), "larger than 100,000 bytes"),
        (decode_protobuf, b"\x0a\x05ab", "ends too early"),
        (decode_protobuf, b"\x13\x08\x05", "ends too early"),
        (decode_protobuf, b"\x02\0", "0 is not a field number"),
        (decode_protobuf, b"\x0c", "wire type 4"),
        (decode_protobuf, b"\x08" + b"\xff" * 9 + b"\2", "too long"),
        (decode_protobuf, nested_message(limits.MAX_DEPTH + 1), "100 levels"),
        (decode_protobuf, b"\x0b" * 1_000, "100 levels"),
        (decode_protobuf, b"\x08\x01" * 2_001, "2,000 steps"),
        (decode_protobuf, bytes(100_001), "larger than 100,000 bytes"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_bad_data_is_rejected_with_the_reason(
    monkeypatch: pytest.MonkeyPatch, decode, data: bytes, reason: str
) -> None:
    monkeypatch.setattr(limits, "MAX_RECORD_STEPS", 2_000)
    monkeypatch.setattr(limits, "MAX_PAYLOAD_BYTES", 100_000)
    with pytest.raises(InvalidRecord, match=reason):
        decode(data)
