"""Avro and JSON schemas get the verdicts of Confluent's parsers, and keep their stored texts.

The cases are handwritten, or a seeded sample of generated and mutated schemas. ``confluent`` is the
answer of Confluent's 8.5 parsers, and ``kavka`` is ours where we differ on purpose. ``released`` is
a hash of the plain and the normalized text that release 0.3 stored.
"""

import hashlib
import json
from pathlib import Path

import pytest

from kavka.schemas import InvalidSchema, parse_schema

CASES = [
    json.loads(line)
    for line in Path(__file__).with_name("avro_json_verdicts.jsonl").read_text().splitlines()
]


def verdict(case):
    try:
        schemas = [parse_schema(case["type"], text) for text in case["schemas"]]
    except InvalidSchema:
        return False if case["question"] == "accepted" else None
    if case["question"] == "compatible":
        reader, writer = schemas
        return not reader.incompatibilities(writer)
    texts = {each.normalized_text if case.get("normalize") else each.text for each in schemas}
    return len(texts) == 1


@pytest.mark.parametrize("type", ["AVRO", "JSON"])
@pytest.mark.parametrize("question", ["accepted", "same", "compatible"])
def test_verdicts(type, question):
    cases = [each for each in CASES if (each["type"], each["question"]) == (type, question)]
    assert cases
    assert [each for each in cases if verdict(each) != each.get("kavka", each["confluent"])] == []


def test_accepted_schema_comes_back_and_is_compatible_with_itself():
    for case in CASES:
        if case["question"] != "accepted" or not case.get("kavka", case["confluent"]):
            continue
        (text,) = case["schemas"]
        schema = parse_schema(case["type"], text)
        assert parse_schema(case["type"], schema.text).text == schema.text, text
        for stored in (schema.text, schema.normalized_text):
            again = parse_schema(case["type"], stored)
            assert again.normalized_text == schema.normalized_text, text
            assert not again.incompatibilities(schema), text
        if case["type"] == "JSON":  # Infinity comes back as a string
            assert json.loads(schema.text) == json.loads(text, parse_constant=str)


def test_stored_texts_and_therefore_guids_are_those_of_the_release():
    cases = [each for each in CASES if "released" in each]
    assert cases
    for case in cases:
        schema = parse_schema(case["type"], *case["schemas"])
        digest = hashlib.sha256((schema.text + schema.normalized_text).encode()).hexdigest()
        assert digest.startswith(case["released"]), case
