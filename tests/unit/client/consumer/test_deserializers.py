"""Deserializers for keys and values."""

import asyncio
import struct
import uuid

import pytest

from kavka.client.consumer.deserializers import (
    Decoded,
    DeserializationError,
    RecordDecoder,
    Source,
    decoder_for,
)
from kavka.client.consumer.filter_parser import parse
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.matching import Matcher

ID = uuid.UUID("123e4567-e89b-12d3-a456-426614174000")


def decoded(name: str, data: bytes | None) -> Decoded | None:
    return asyncio.run(decoder_for(None, name).value(FoundRecord(0, 0, 0, None, data, [])))


@pytest.mark.parametrize(
    ("name", "data", "kind", "text"),
    [
        ("auto", b'{"id": 12345678901234567890123}', "json", '{"id": 12345678901234567890123}'),
        ("auto", "é\n".encode(), "string", "é\n"),
        ("auto", b"\0\0\0*", "bytes", "0000002a"),
        ("auto", b"\xff", "bytes", "ff"),
        ("string", b"\0*", "string", "\0*"),
        ("int", b"\xff\xff\xff\xfe", "int", "-2"),
        ("long", struct.pack(">q", 2**62 + 1), "long", "4611686018427387905"),
        ("double", struct.pack(">d", 0.1), "double", "0.1"),
        ("float", struct.pack(">f", 0.1), "float", "0.1"),
        ("float", b"\x7f\x7f\xff\xff", "float", "3.4028235e+38"),
        ("boolean", b"\1", "boolean", "true"),
        ("uuid", str(ID).upper().encode(), "uuid", str(ID)),
        ("UUID", ID.bytes, "uuid", str(ID)),
        ("hex", b"ab", "hex", "6162"),
        ("msgpack", b"\x81\xa1a\xcf" + b"\xff" * 8, "msgpack", '{"a":18446744073709551615}'),
        ("protobuf-raw", b"\x08\x96\x01\x12\x02hi", "protobuf-raw", '{"f1":150,"f2":"hi"}'),
    ],
)
def test_data_is_decoded(name: str, data: bytes, kind: str, text: str) -> None:
    result = decoded(name, data)
    assert (result.format, result.text, result.error) == (kind, text, None)
    assert decoded(name, None) is None


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("int", "2 bytes as int"),
        ("string", "at byte 1"),
        ("json", "UTF-8"),
        ("uuid", "Not a UUID"),
        ("msgpack", "as MessagePack: more data"),
        ("protobuf-raw", "as Protobuf: the data ends"),
        ("consumer-offsets", "has no key"),
    ],
)
def test_data_in_another_format_stays_bytes_with_the_reason(name: str, reason: str) -> None:
    result = decoded(name, b"a\xff")
    assert (result.format, result.text) == ("bytes", "61ff")
    assert reason in result.error


def test_a_deserializer_can_wait_and_use_the_topic_and_headers() -> None:
    async def lookup(data: bytes, source: Source) -> Decoded:
        await asyncio.sleep(0)
        if not source.headers:
            raise DeserializationError("no schema")
        return Decoded("custom", '"text"', {"subject": f"{source.topic}-{source.part}"}, True)

    known, unknown = (FoundRecord(0, 0, 0, None, b"\0", h, "t") for h in ([("id", b"1")], []))
    decoder = RecordDecoder(value=lookup)
    matcher = Matcher(decoder, contains=b"text", where=parse("subject = t-value"))
    assert asyncio.run(matcher.select([unknown, known])) == [known]
    assert asyncio.run(decoder.value(unknown)).error == "no schema"


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        (b"\0c", b"\0\0", "the record type 99 is unknown"),
        (b"\0\1", b"\0c", "Version 99 is unknown"),
        (b"\0\1", b"\0\3\0", "Cannot deserialize as __consumer_offsets"),
        (b"", b"\0\3", "no version"),
    ],
)
def test_an_unreadable_internal_record_has_a_reason(key: bytes, value: bytes, reason: str) -> None:
    record = FoundRecord(0, 0, 0, key, value, [])
    assert reason in asyncio.run(decoder_for(None, "consumer-offsets").value(record)).error


def test_a_large_value_does_not_block_the_event_loop() -> None:
    async def is_loop_free() -> bool:
        record = FoundRecord(0, 0, 0, None, b"\xdc\xff\xff" + bytes(65_535), [])
        ran = asyncio.Event()
        asyncio.get_running_loop().call_soon(ran.set)
        assert len((await decoder_for(None, "msgpack").value(record)).value) == 65_535
        return ran.is_set()

    assert asyncio.run(is_loop_free())
