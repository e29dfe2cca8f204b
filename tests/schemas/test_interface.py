"""Features that the schema types share: levels, the wire format, limits and lazy imports."""

import base64
import json
import random
import subprocess
import sys
from contextlib import suppress
from uuid import UUID

import pytest

from kavka.schemas import (
    LEVELS,
    InvalidRecord,
    InvalidSchema,
    SchemaTooLarge,
    check_compatibility,
    deserialize,
    limits,
    parse_schema,
    schema_id_of,
    serialize,
)
from kavka.schemas.binary import zigzag
from tests.schemas.random_avro import Schemas, random_value
from tests.schemas.random_protobuf import ProtoFile


def parse(type, schema, references=None):
    return parse_schema(type, schema if type == "PROTOBUF" else json.dumps(schema), references)


@pytest.fixture
def small_budgets(monkeypatch):
    monkeypatch.setattr(limits, "MAX_RECORD_STEPS", 5_000)
    monkeypatch.setattr(limits, "MAX_COMPARISON_STEPS", 20_000)


@pytest.mark.parametrize(
    ("history", "passing"),
    [
        (["int", "int"], {"BACKWARD", "BACKWARD_TRANSITIVE"}),
        (["double", "double"], {"FORWARD", "FORWARD_TRANSITIVE"}),
        (["string", "long"], {"BACKWARD", "FORWARD", "FULL"}),
        (["int", "long"], {"BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE"}),
        ([], set(LEVELS)),
    ],
)
def test_levels(history, passing):
    versions = {number: parse("AVRO", each) for number, each in enumerate(history, 1)}
    new = parse("AVRO", "long")
    passed = {level for level in LEVELS if not check_compatibility(level, new, versions)}
    assert passed == passing | {"NONE"}


def test_change_of_type_is_incompatible():
    assert check_compatibility("BACKWARD", parse("JSON", {}), {3: parse("AVRO", "int")}) == [
        "The new schema (reader) cannot read data of version 3 (writer): "
        "the reader's schema type is JSON, but the writer's is AVRO"
    ]


def test_wire_format():
    schema, guid = parse("AVRO", "int"), UUID(int=7)
    assert serialize(schema, 258, 1) == (b"\0\0\0\1\2\2", [])
    data, headers = serialize(schema, guid, 1, key=True)
    assert (data, headers) == (b"\2", [("__key_schema_id", b"\1" + guid.bytes)])
    assert schema_id_of(data, [("__key_schema_id", b"\0\0\0\0\1"), *headers], key=True) == guid
    assert deserialize(schema, data, headers, key=True) == 1
    assert schema_id_of(b"\1" + guid.bytes + b"\2") == guid
    for plain in (None, b"", b"\0\0", b"plain text", data):
        assert schema_id_of(plain, headers) is None


@pytest.mark.parametrize(
    ("type", "text"),
    [
        ("AVRO", '{"type":"array","items":' * 101 + '"int"' + "}" * 101),
        ("JSON", "[" * 100_000),
        ("PROTOBUF", "message M {" * 32 + "}" * 32),
        ("PROTOBUF", "option (a) = " + "{ a " * 100),
    ],
    ids=range(4),
)
def test_deep_nesting_is_refused(type, text):
    with pytest.raises(InvalidSchema, match="nested"):
        parse_schema(type, text)


@pytest.mark.parametrize("draft", ["draft-07", "2020-12"])
def test_json_schema_and_record_may_reach_the_depth_limit(draft):
    schema, value = {"type": "integer"}, 1
    for _ in range(limits.MAX_DEPTH // 2 - 1):
        schema, value = {"properties": {"a": schema}}, {"a": value}
    assert parse("JSON", {"$schema": draft, **schema}).encode(value)
    assert parse("JSON", {"items": {"$ref": "#"}}).decode(b"[" * 100 + b"]" * 100)


def test_size_and_reference_limits():
    with pytest.raises(SchemaTooLarge):
        parse_schema("PROTOBUF", " " * (limits.MAX_SCHEMA_BYTES + 1))
    large = parse("AVRO", {"type": "int", "note": "x" * 1_000_000})
    with pytest.raises(SchemaTooLarge, match="and its references"):
        parse("AVRO", "int", dict.fromkeys("abcde", large))
    schema = parse("AVRO", "int")
    with pytest.raises(InvalidSchema, match="more than 200 references"):
        parse("AVRO", "int", {str(number): schema for number in range(201)})
    for _ in range(limits.MAX_REFERENCE_DEPTH):
        schema = parse("AVRO", "int", {"a": schema, "b": schema})
    with pytest.raises(InvalidSchema, match="nested more than 20 levels"):
        parse("AVRO", "int", {"a": schema})


def doubling_avro(leaf):
    schema = {"type": "record", "name": "R0", "fields": [{"name": "a", "type": leaf}]}
    for level in range(1, 30):
        fields = [{"name": "a", "type": schema}, {"name": "b", "type": f"R{level - 1}"}]
        schema = {"type": "record", "name": f"R{level}", "fields": fields}
    return parse("AVRO", schema)


def doubling_json(leaf):
    definitions = {"0": {"type": leaf}}
    for level in range(1, 30):
        previous = {"$ref": f"#/definitions/{level - 1}"}
        definitions[str(level)] = {"anyOf": [previous, previous]}
    draft = "http://json-schema.org/draft-07/schema#"
    inner = parse("JSON", {"$schema": draft, "definitions": definitions, **definitions["29"]})
    return parse("JSON", {"$ref": "inner"}, {"inner": inner})


@pytest.mark.parametrize(
    ("doubling", "narrow", "wide"),
    [(doubling_avro, "int", "long"), (doubling_json, "integer", "number")],
)
def test_shared_types_are_compared_once(small_budgets, doubling, narrow, wide):
    assert doubling(wide).incompatibilities(doubling(narrow)) == []
    reasons = doubling(narrow).incompatibilities(doubling(wide))
    assert reasons
    assert "too complex" not in str(reasons)


def test_expensive_records_are_refused(small_budgets):
    linked = {"type": "record", "name": "R", "fields": [{"name": "a", "type": ["null", "R"]}]}
    wide = "".join(f"int64 f{number} = {number};" for number in range(2, 1000))
    for schema, payload in [
        (parse("AVRO", {"type": "array", "items": "null"}), zigzag(2**60)),
        (parse("AVRO", linked), b"\2" * 100_000),
        (doubling_avro("null"), b""),
        (doubling_json("string"), b"1"),
        (parse("JSON", {"$ref": "#"}), b"1"),
        (parse("JSON", {}), b"[" * 10_000 + b"]" * 10_000),
        (
            parse("PROTOBUF", f'syntax="proto3"; message M {{ repeated M m=1; {wide} }}'),
            b"\n\0" * 999,
        ),
        (parse("PROTOBUF", "message M {}"), b"\x0b" * 1_000),
    ]:
        with pytest.raises(InvalidRecord, match="the record is too complex"):
            schema.decode(payload)


@pytest.mark.parametrize(
    "keywords",
    [{"propertyNames": {"pattern": "^(a+)+$"}}]
    + [
        {"patternProperties": {"^(a+)+$": True}, keyword: False}
        for keyword in ("additionalProperties", "unevaluatedProperties")
    ],
)
def test_patterns_do_not_backtrack(keywords):
    draft = "https://json-schema.org/draft/2020-12/schema"
    schema = parse("JSON", {"$schema": draft, "items": {"$ref": "#"}, **keywords})
    assert schema.encode([{"a" * 80: 1}])
    with pytest.raises(InvalidRecord, match=r"does not match|is not allowed"):
        schema.encode([{"a" * 80 + "!": 1}])


def mutated(rng, data):
    data = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        start, source = rng.randrange(len(data) + 1), rng.randrange(len(data) + 1)
        replacement = rng.choice([b"", rng.randbytes(1), data[source : source + rng.randint(1, 9)]])
        data[start : start + rng.choice([len(replacement), rng.randint(0, 4)])] = replacement
    return bytes(data)


@pytest.mark.parametrize("count", [10, pytest.param(600, marks=pytest.mark.long)])
def test_damaged_input_raises_only_the_documented_errors(small_budgets, count):
    document = {
        "definitions": {"a": {"type": ["string", "null"], "pattern": "^a+", "enum": ["a", None]}},
        "properties": {"b": {"items": [{"$ref": "#/definitions/a"}], "multipleOf": 2}},
        "anyOf": [{"required": ["b"]}, {"$id": "other", "patternProperties": {"c": False}}],
    }
    for seed in range(count):
        source = Schemas(rng := random.Random(seed)).root()
        avro = parse("AVRO", source)
        proto = parse("PROTOBUF", ProtoFile(rng, "p", rng.choice(["proto2", "proto3"])).text())
        descriptor = base64.b64decode(proto.formatted("serialized"))
        for schema, payload in [
            (avro, avro.encode(random_value(rng, source, source))),
            (parse("JSON", document), b'{"b": ["a", 1.5, {"c": null}]}'),
            (proto, descriptor[:40]),
        ]:
            texts = [mutated(rng, schema.text.encode()).decode("latin-1") for _ in range(4)]
            if schema is proto:
                texts += (base64.b64encode(mutated(rng, descriptor)).decode() for _ in range(8))
            for text in texts:
                with suppress(InvalidSchema, InvalidRecord):
                    damaged = parse_schema(schema.type, text, strict=rng.random() < 0.5)
                    assert damaged.normalized_text
                    check_compatibility("FULL", damaged, {1: schema})
                    damaged.encode(damaged.decode(payload))
                with suppress(InvalidRecord):
                    json.dumps(schema.decode(mutated(rng, payload)), allow_nan=False)


def test_libraries_are_needed_only_at_first_use():
    code = """
import sys
sys.modules.update(google=None, jsonschema=None)
from kavka.schemas import MissingLibrary, parse_schema
assert parse_schema("AVRO", '"int"').decode(b"\\2") == 1
for type in ("JSON", "PROTOBUF"):
    try:
        parse_schema(type, "{}")
    except MissingLibrary as error:
        print(error)
"""
    output = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert output.splitlines() == [
        f"Schema support needs the {name} package: run pip install 'kavka[registry]'."
        for name in ("jsonschema", "protobuf")
    ]
