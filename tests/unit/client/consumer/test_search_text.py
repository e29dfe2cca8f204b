"""Whatever the console displays must find its record, in every spelling and format."""

import asyncio
import json
import random

import msgspec
import pytest

from kavka.client.consumer.batches import read_batches, split_batches
from kavka.client.consumer.deserializers import decoder_for
from kavka.client.consumer.filter_parser import parse
from kavka.client.consumer.filters import Condition
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.matching import Matcher
from kavka.client.json_layout import indented
from kavka.client.registry.cache import SchemaCache
from kavka.client.registry.client import RegistryClient
from kavka.client.registry.codec import SchemaCodec
from kavka.management.web.message_columns import parse_columns
from kavka.management.web.message_display import detail_of, row_of
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from kavka.schemas import parse_schema, serialize
from tests.support.scale import scaled

WORDS = [
    "Müller",
    "台北",
    "AT&T",
    "a/b",
    "😀",
    "Σος",
    "İK",
    "u00fc",
    "ORD-7",
    *'"\\\n\x1f\xa0 +<:n',
]
AVRO_FIELDS = {
    "text": "string",
    "state": {"type": "enum", "name": "State", "symbols": ["SHIPPED_OUT"]},
    "at": {"type": "long", "logicalType": "timestamp-millis"},
    "ratio": "double",
    "uid": {"type": "fixed", "name": "Uid", "size": 16, "logicalType": "uuid"},
    "either": ["int", "long"],
}
COMMON = {"state": "SHIPPED_OUT", "at": "2026-03-01T12:00:00Z", "ratio": -1.5e-30}
PRICE = {"scale": 2, "value": "AeJA"}
DEBEZIUM_DECIMAL = {
    "type": "record",
    "name": "io.debezium.data.VariableScaleDecimal",
    "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}],
}
BLOB = {"blob": "S2F2a2Ev+/8="}


def avro(**fields):
    members = [{"name": name, "type": kind} for name, kind in fields.items()]
    return "AVRO", json.dumps({"type": "record", "name": "Row", "fields": members})


def protobuf(fields):
    imports = 'import "google/protobuf/timestamp.proto"; import "confluent/type/decimal.proto";'
    types = f"message Row {{ string text = 1; {fields} }} enum State {{ SHIPPED_OUT = 0; }}"
    return "PROTOBUF", f'syntax = "proto3"; package pg-prod; {imports} {types}'


SCHEMAS = {  # by id: the type and text, and the values of the fields other than "text"
    1: (avro(**AVRO_FIELDS), {**COMMON, "uid": "abcdef12" * 4, "either": {"long": 7}}),
    2: (avro(text="string", blob="bytes"), BLOB),
    3: (
        protobuf(
            "State state = 2; google.protobuf.Timestamp at = 3; double ratio = 4;"
            "confluent.type.Decimal unit-price = 5;"
        ),
        {**COMMON, "unit-price": {"value": "AeJA", "precision": 6, "scale": 2}},
    ),
    4: (protobuf("bytes blob = 2;"), BLOB),
    5: (("JSON", "{}"), COMMON),
    6: (avro(text="string", many={"type": "array", "items": "null"}), {"many": []}),
    7: (avro(text="string", price=["null", DEBEZIUM_DECIMAL]), {"price": PRICE}),
    8: (
        protobuf(
            "VariableScaleDecimal price = 2;"
            "message VariableScaleDecimal { int32 scale = 1; bytes value = 2; }"
        ),
        {"price": PRICE},
    ),
}
PARSED = {id: parse_schema(*definition) for id, (definition, _) in SCHEMAS.items()}


def codec():
    async def registry(method, target, body):
        (kind, text), _ = SCHEMAS[int(target.partition("?")[0].rpartition("/")[2])]
        return 200, json.dumps({"schemaType": kind, "schema": text}).encode()

    return SchemaCodec(RegistryClient(registry), SchemaCache())


def with_schema(id, text, **fields):
    return serialize(PARSED[id], id, {"text": text, **SCHEMAS[id][1], **fields}).data


def found(*values):
    return [FoundRecord(0, offset, 0, None, each, [], "t") for offset, each in enumerate(values)]


def spelled(chance, character):
    units = character.encode("utf-16-be").hex(" ", 2).split()
    escape = "".join(f"\\u{chance.choice([each, each.upper()])}" for each in units)
    plain = json.dumps(character, ensure_ascii=False)[1:-1]
    return chance.choice([escape, plain, plain.replace("/", "\\/")])


def part_of(chance, text):
    start = chance.randrange(len(text))
    return text[start : start + chance.choice([1, 3, 5, 9, 100])]


async def finds(record, decoder, **criteria):
    batches = split_batches(PartitionData(records=build_batch([record], base_offset=0)), 0).batches
    matcher = Matcher(decoder, **criteria)
    chunk = await read_batches(TopicPartition("t", 0), batches, matcher.prefilter("t"))
    return bool(await matcher.select(chunk.records))


@pytest.mark.parametrize("rounds", [scaled(20), pytest.param(500, marks=pytest.mark.long)])
def test_any_part_of_a_displayed_value_finds_its_record(rounds):
    chance, schemas = random.Random(rounds), codec()

    async def check(text, data, deserializer=None):
        decoder = decoder_for(deserializer, deserializer, schemas)
        decoded = await decoder.value(found(data)[0])
        assert decoded.value["text"] == json.loads(decoded.readable_text)["text"] == text
        records = [Record(0, 0, None, data), Record(0, 0, data, None)]
        if decoded.format in ("json", "string"):
            records.append(Record(0, 0, None, None, (("h", data),)))
        for shown in [text, decoded.text, decoded.readable_text] * 2:
            part, record = part_of(chance, shown), chance.choice(records)
            if ignore_case := chance.random() < 0.3:
                part = "".join(each.swapcase()[0] for each in part)
            is_found = await finds(record, decoder, contains=part.encode(), ignore_case=ignore_case)
            assert is_found, (part, record)
        where = Condition("text", ("text",), "~", part_of(chance, text), None, quoted=True)
        assert await finds(records[0], decoder, where=where)
        assert await finds(records[1], decoder, key=decoded.readable_text.encode())
        assert not await finds(records[0], decoder, contains="MÜLLER".encode())

    async def run():
        for _ in range(rounds):
            text = "".join(chance.choices(WORDS, k=5))
            mixed = f'{{"text": "{"".join(spelled(chance, each) for each in text)}"}}'.encode()
            await check(text, mixed, chance.choice([None, "json"]))
            await check(text, b"\0\0\0\0\5" + mixed)
            await check(text, json.dumps({"text": text, "ratio": float("nan")}).encode())
            await check(text, msgspec.msgpack.encode({"text": text}), "msgpack")
            for id in SCHEMAS:
                await check(text, with_schema(id, text), chance.choice([None, "schema"]))

    asyncio.run(run())


@pytest.mark.parametrize("id", SCHEMAS)
def test_a_rare_text_is_found_without_decoding_the_other_records(id):
    records = found(*(with_schema(id, f"ORD-{number}") for number in range(10)))
    matcher = Matcher(decoder_for(None, None, codec()), contains=b'"text":"ORD-7"')
    assert asyncio.run(matcher.select(records)) == [records[7]]
    assert matcher.undecoded == 9


def test_only_expensive_records_are_decoded_in_a_thread(monkeypatch):
    decoder, calls, to_thread = decoder_for(None, None, codec()), [], asyncio.to_thread
    cheap, expensive = found(with_schema(6, ""), with_schema(6, "", many=[None] * 5_000))
    asyncio.run(decoder.value(cheap))  # loads the schema
    monkeypatch.setattr(asyncio, "to_thread", lambda call: calls.append(call) or to_thread(call))
    assert asyncio.run(decoder.value(cheap)).format == "avro" and not calls
    assert len(asyncio.run(decoder.value(expensive)).value["many"]) == 5_000 and len(calls) == 1


@pytest.mark.parametrize(
    ("where", "offsets", "unreadable"),
    [
        ("a = x", [0, 1, 2, 3], [4, 5, 6]),
        ("b > 5", [1], [4, 5, 6]),
        ("b = NaN", [0], [4, 5, 6]),
        ("a = y and $offset < 5", [], [4]),
        ("a = y or $offset = 4", [4], [5, 6]),
        ("$value ~ plain", [4], [6]),
        ("$offset = 0", [0], []),
    ],
)
def test_a_filter_reads_lenient_json_and_counts_the_rest(where, offsets, unreadable):
    odd = (b"NaN", b"Infinity", rb'"cut \ud83d"', b'"a\tb"')
    values = [b'{"a": "x", "b": %b}' % each for each in odd]
    records = found(*values, b"plain", b'{"a": "x"', with_schema(1, "x")[:-3], None)
    skipped = []
    matcher = Matcher(decoder_for(None, None, codec()), where=parse(where))
    assert [each.offset for each in asyncio.run(matcher.select(records, skipped))] == offsets
    assert skipped == unreadable


def test_json_with_nan_is_indented():
    value = {"NaN": [float("nan"), float("-inf")]}
    assert indented(json.dumps(value)) == json.dumps(value, indent=2)


@pytest.mark.parametrize(("id", "name"), [(3, "unit-price"), (7, "price"), (8, "price")])
def test_a_decimal_is_an_object_for_programs_and_a_number_for_people(id, name):
    decoder, records = decoder_for(None, None, codec()), found(with_schema(id, ""))

    async def run():
        output = (await decoder.value(records[0])).as_fields()
        assert json.loads(output["text"])[name] == SCHEMAS[id][1][name]
        for rest in (" > 100", " = 1234.560", " ~ AeJA", ".scale = 2", ".value = AeJA"):
            assert await Matcher(decoder, where=parse(name + rest)).select(records), rest
        for rest in (" < 100", " != 1234.56"):
            assert not await Matcher(decoder, where=parse(name + rest)).select(records), rest
        for text in (b"1234.56", b"AeJA", b'"scale":2'):
            assert await Matcher(decoder, contains=text).select(records), text
        row = await row_of(records[0], decoder, parse_columns(f"{name}, {name}.scale"))
        assert row.cells == ["1234.56", "2"] and name in row.suggestions
        assert "1234.56" in row.value.text
        assert "1234.56" in (await detail_of(records[0], decoder)).value.body

    asyncio.run(run())


@pytest.mark.parametrize(
    ("data", "format"),
    [
        (rb'["M\u00fcller"]', "json"),
        (b"[NaN]", "string"),
        (b'"a\tb"', "string"),
        (b'"\0"', "bytes"),
    ],
)
def test_output_calls_only_standard_json_json(data, format):
    decoded = asyncio.run(decoder_for(None, "auto").value(found(data)[0]))
    text = data.hex() if format == "bytes" else data.decode()
    assert decoded.as_fields() == {"format": format, "text": text}


@pytest.mark.parametrize("ignore_case", [False, True])
def test_a_key_that_is_not_json_has_no_escapes(ignore_case):
    keys = [rb"\host", rb"\\host"]
    records = [FoundRecord(0, 0, 0, each, None, [], "t") for each in keys]
    key = keys[0].upper() if ignore_case else keys[0]
    matcher = Matcher(decoder_for(None, None), key=key, ignore_case=ignore_case)
    assert asyncio.run(matcher.select(records)) == records[:1]
