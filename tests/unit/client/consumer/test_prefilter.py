"""The prefilter must not change what a search finds, or which errors it reports."""

import asyncio
import json
import random

import pytest

from kavka.client.consumer.batches import read_batches, split_batches
from kavka.client.consumer.deserializers import NAMES, decoder_for
from kavka.client.consumer.filter_parser import parse
from kavka.client.consumer.found import found_record
from kavka.client.consumer.matching import Matcher
from kavka.client.registry.codec import SchemaCodec
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import HEADER_SIZE, assemble_batch, build_batch
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from tests.support.scale import scaled

TP = TopicPartition("orders", 0)
WORDS = ["paid", "Zoë", "a/b", "a\nb", 'q"', "null", "TRUE", "7", "007", "1e2", "x y", "", "😀"]
NUMBERS = ["7", "7.0", "0.7e1", "100", "1E2", "-0", "1e-05", "1e+16", "12345678901234567890123"]
OPERANDS = [
    *WORDS,
    "100",
    "0.00001",
    "1e16",
    "7.0",
    "ai",
    "ZOË",
    '"a":7',
    "7,",
    "decoded",
    "2a",
    "70616964",
]
FIELDS = ["a", "a", "a", "b", "b", "a.b", "a[0]", "é", "$key", "$value", "$headers.h", "$offset"]
SCHEMA_ID = b"\0\0\0\0\1"


class Schemas:
    """A registry whose schemas produce text that does not occur in the stored bytes."""

    id_of = staticmethod(SchemaCodec.id_of)

    async def schema(self, *_: object) -> None:
        return None

    async def decode(self, *_: object) -> tuple[str, object, str]:
        return "AVRO", {"a": "decoded"}, '{"a":"decoded"}'


def json_string(chance: random.Random, text: str) -> str:
    if chance.random() < 0.2:
        units = text.encode("utf-16-be").hex(" ", 2).split()
        return '"' + "".join(f"\\u{each}" for each in units) + '"'
    written = json.dumps(text, ensure_ascii=chance.random() < 0.5)
    return written.replace("/", "\\/") if chance.random() < 0.5 else written


def json_value(chance: random.Random, depth: int) -> str:
    kind = chance.random()
    if depth < 3 and kind < (0.2 if depth else 0.8):
        names = chance.choices(["a", "b", "é", "$key"], k=chance.randrange(4))
        pairs = (f"{json_string(chance, name)} : {json_value(chance, depth + 1)}" for name in names)
        return "{" + ", ".join(pairs) + "}"
    if depth < 3 and kind > 0.85:
        return "[" + " , ".join(json_value(chance, depth + 1) for _ in "ab") + "]"
    if kind < 0.6:
        return json_string(chance, chance.choice(WORDS))
    return chance.choice([*NUMBERS, "null", "true"])


def data(chance: random.Random) -> bytes | None:
    document = json_value(chance, 0).encode()
    odd = [
        None,
        b"\0\0\0*",
        SCHEMA_ID + b"avro",
        b"\1" + bytes(range(16)) + b"avro",
        b"\xef\xbb\xbf" + document,
        document[:-1],
        document[:-1] + b',"z":"\xff"}',
        document[:-1] + b',"z":1e9999999999999999999}',
        document[:-1] + b',"z":NaN}',
        document[:-1] + rb',"z":"\ud83d"}',
        document + b" " * chance.choice([100, 9_000]),
        chance.choice(WORDS).encode(),
    ]
    return chance.choice(odd) if chance.random() < 0.4 else document


def record(chance: random.Random, offset: int) -> Record:
    headers = [(), (("h", chance.choice(WORDS).encode()),), (("__value_schema_id", SCHEMA_ID),)]
    key = data(chance) if chance.random() < 0.3 else chance.choice(WORDS).encode()
    time = chance.choice([0, 1, 10**12])
    return Record(offset, time, key, data(chance), *chance.choices(headers, (20, 5, 1)))


def where(chance: random.Random, depth: int = 0) -> str:
    if depth < 2 and chance.random() < 0.35:
        left, right = where(chance, depth + 1), where(chance, depth + 1)
        return chance.choice([f"({left} and {right})", f"({left} or {right})", f"not ({left})"])
    operator = chance.choice(["=", "=", "=", "~", "~", "!=", "!~", "<", ">="])
    text = chance.choice(OPERANDS).replace('"', '\\"')
    operand = text if text.isalnum() and chance.random() < 0.6 else f'"{text}"'
    return f"{chance.choice(FIELDS)} {operator} {operand}"


async def scan(batches: bytes, matcher: Matcher) -> tuple[list[object], int, int]:
    """Return the matches, and the numbers of records that were scanned and decoded."""
    remaining = split_batches(PartitionData(records=batches), 0).batches
    prefilter = matcher.prefilter(TP.topic)
    matches, scanned, decoded = [], 0, 0
    while remaining:
        chunk = await read_batches(TP, remaining, prefilter)
        matches += await matcher.select(chunk.records)
        scanned += chunk.scanned
        decoded += len(chunk.records)
    return matches, scanned, decoded


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.long) for n in (2, 3, 4))])
def test_the_prefilter_finds_what_the_plain_scan_finds(seed: int) -> None:
    chance = random.Random(seed)
    records = [record(chance, offset) for offset in range(120)]
    batches = b"".join(
        build_batch(records[at : at + 4], base_offset=at, codec=chance.choice([0, 3]))
        for at in range(0, len(records), 4)
    )
    everything = [found_record(TP, each, 0) for each in records]

    async def check() -> None:
        matched = ruled_out = 0
        for _ in range(scaled(400)):
            names = [chance.choice(NAMES) if chance.random() < 0.2 else None for _ in "kv"]
            decoder = decoder_for(*names, chance.choice([None, Schemas()]))
            texts = [chance.choice(OPERANDS).encode() for _ in "kc"]
            given = chance.choice(["k", "c", "c", "w", "w", "w", "w", "kw", "cw"])
            criteria = {
                "key": texts[0] if "k" in given else None,
                "contains": texts[1] if "c" in given else None,
                "where": parse(where(chance)) if "w" in given else None,
                "ignore_case": chance.random() < 0.3,
            }
            plain, fast = Matcher(decoder, **criteria), Matcher(decoder, **criteria)
            expected = await plain.select(everything)
            matches, scanned, decoded = await scan(batches, fast)
            assert fast.unreadable == plain.unreadable, (names, criteria)
            assert (matches, scanned) == (expected, len(records)), (names, criteria)
            matched += len(matches)
            ruled_out += scanned - decoded
        assert matched > scaled(1_000) and ruled_out > scaled(10_000)

    asyncio.run(check())


@pytest.mark.parametrize("schemas", [None, Schemas()])
@pytest.mark.parametrize("damage", ["count", "length", "tail", "checksum", "codec"])
def test_a_corrupt_batch_is_reported_although_it_cannot_match(
    damage: str, schemas: Schemas | None
) -> None:
    good = build_batch([Record(0, 0, b"k", b"v", (("h", b"1"),))], base_offset=0)
    payload = good[HEADER_SIZE:]
    batch = assemble_batch(
        {"length": b"\x7e" + payload[1:], "tail": payload + b"\0"}.get(damage, payload),
        base_offset=0,
        attributes=3 if damage == "codec" else 0,
        last_offset_delta=0,
        first_timestamp=0,
        max_timestamp=0,
        records_count=2 if damage == "count" else 1,
    )
    if damage == "checksum":
        batch = batch[:-2] + b"\x7e1"  # the length of the header's value
    decoder = decoder_for(None, None, schemas)
    with pytest.raises(KafkaError) as plain:
        asyncio.run(scan(batch, Matcher(decoder)))
    with pytest.raises(KafkaError) as fast:
        asyncio.run(scan(batch, Matcher(decoder, contains=b"absent")))
    assert str(fast.value) == str(plain.value)


@pytest.mark.parametrize("operator", ["=", "~"])
def test_an_operand_is_found_however_json_spells_it(operator: str) -> None:
    chance = random.Random(1)
    spellings = [json_string(chance, word) for word in WORDS for _ in range(12)]
    values = sorted({*spellings, *NUMBERS, "null", "true", '{"a" : 7}', '"\\u0070aid"'})
    records = [Record(n, 0, None, f'{{"a": {each}}}'.encode()) for n, each in enumerate(values)]
    batches = b"".join(build_batch([each], base_offset=each.offset) for each in records)
    everything = [found_record(TP, each, 0) for each in records]

    async def check() -> None:
        for operand in OPERANDS:
            quoted = operand.replace('"', '\\"')
            matcher = Matcher(decoder_for(None, None), where=parse(f'a {operator} "{quoted}"'))
            assert (await scan(batches, matcher))[0] == await matcher.select(everything), operand

    asyncio.run(check())
