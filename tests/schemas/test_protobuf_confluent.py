"""Generated Protobuf schemas, with the recorded verdicts of Confluent's parser as the reference."""

import json
import re
import zlib
from functools import cache
from pathlib import Path

from kavka.schemas import InvalidSchema, parse_schema
from tests.schemas.lenient_protobuf import schema_pair
from tests.support.scale import scaled

# One line per seed, from Confluent Schema Registry 8.5: whether it accepts the old and the new
# schema, whether they are the same, and whether the new one can read the old one's data.
VERDICTS = Path(__file__).with_name("protobuf_verdicts.jsonl")


def parse(source, text=None):
    references = {
        path: parse_schema("PROTOBUF", each) for path, each in source["references"].items()
    }
    try:
        return parse_schema("PROTOBUF", text or source["schema"], references)
    except InvalidSchema:
        return None


@cache
def parsed_pair(seed):
    return [(source, parse(source)) for source in schema_pair(seed)]


def test_verdicts_agree_with_confluent():
    for line in VERDICTS.read_text(encoding="utf-8").splitlines():
        expected = json.loads(line)
        seed = expected["seed"]
        checksum = zlib.crc32(json.dumps(schema_pair(seed)).encode())
        assert checksum == expected.pop("crc"), "the generator changed: record the verdicts again"
        (_, old), (_, new) = parsed_pair(seed)
        actual = {"seed": seed, "old": old is not None, "new": new is not None}
        if old and new:
            actual["same"] = old.identity == new.identity
            actual["compatible"] = not new.incompatibilities(old)
        # The manual explains the differences that Kavka keeps.
        differences = expected.pop("kavka", {})
        assert actual == expected | differences


def test_accepted_schema_is_compatible_with_itself_and_comes_back_whole():
    for seed in range(scaled(100)):
        source, schema = parsed_pair(seed)[0]
        if schema is None:
            continue
        names = set(re.findall(r"\b(?:f\d|acme\.\w+|PII|int16|unknown)\b", source["schema"]))
        for text in (schema.text, schema.normalized_text):
            again = parse(source, text)
            assert names <= set(re.findall(r"acme\.\w+|\w+", text)), seed
            assert again.normalized_text == schema.normalized_text, seed
            assert again.incompatibilities(schema) == [], seed
            assert schema.incompatibilities(again) == [], seed
        assert parse(source, schema.text).text == schema.text, seed
