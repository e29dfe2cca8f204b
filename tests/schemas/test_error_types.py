"""The reasons for an incompatibility end with the name that Confluent's registry has for it."""

import json

import pytest

from kavka.schemas import check_compatibility, parse_schema

STRING = {"type": "string"}
NUMBER = {"type": "number"}
NULL = {"type": "null"}
CLOSED = {"additionalProperties": False}
DRAFT_2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
WITH_A = {"properties": {"a": STRING}}


def assert_named(name, schema_type, old_text, new_text):
    old, new = parse_schema(schema_type, old_text), parse_schema(schema_type, new_text)
    ending = f"(writer): {new.incompatibilities(old)[0].text} ({name})"
    assert check_compatibility("BACKWARD", new, {1: old})[0].endswith(ending)
    assert check_compatibility("FORWARD", old, {1: new})[0].endswith(ending)


def named(kind, name="A", **rest):
    return {"type": kind, "name": name, **rest}


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("TYPE_MISMATCH", "long", "int"),
        ("MISSING_UNION_BRANCH", "string", ["null", "int"]),
        ("NAME_MISMATCH", named("fixed", size=1), named("fixed", "B", size=1)),
        ("FIXED_SIZE_MISMATCH", named("fixed", size=1), named("fixed", size=2)),
        ("MISSING_ENUM_SYMBOLS", named("enum", symbols=["X"]), named("enum", symbols=["Y"])),
        (
            "READER_FIELD_MISSING_DEFAULT_VALUE",
            named("record", fields=[]),
            named("record", fields=[named("int")]),
        ),
    ],
)
def test_avro(name, old, new):
    assert_named(name, "AVRO", json.dumps(old), json.dumps(new))


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("TYPE_CHANGED", STRING, NUMBER),
        ("TYPE_NARROWED", NUMBER, {"type": "integer"}),
        ("MAX_LENGTH_ADDED", {}, {"maxLength": 1}),
        ("MIN_ITEMS_INCREASED", {"minItems": 0}, {"minItems": 1}),
        ("EXCLUSIVE_MAXIMUM_DECREASED", {"exclusiveMaximum": 2}, {"exclusiveMaximum": 1}),
        ("UNIQUE_ITEMS_ADDED", {"uniqueItems": False}, {"uniqueItems": True}),
        ("PATTERN_CHANGED", {"pattern": "a"}, {"pattern": "b"}),
        ("MULTIPLE_OF_EXPANDED", {"multipleOf": 2}, {"multipleOf": 4}),
        ("MULTIPLE_OF_CHANGED", {"multipleOf": 2}, {"multipleOf": 3}),
        ("ENUM_ARRAY_NARROWED", {"enum": [1, 2]}, {"enum": [1]}),
        ("ENUM_ARRAY_CHANGED", {"enum": [1, 2]}, {"enum": [1, 3]}),
        ("NOT_TYPE_EXTENDED", {"not": {"type": "integer"}}, {"not": NUMBER}),
        ("SUM_TYPE_NARROWED", {"oneOf": [STRING, NULL]}, {"oneOf": [STRING]}),
        ("COMBINED_TYPE_SUBSCHEMAS_CHANGED", {"oneOf": [STRING, NULL]}, {"oneOf": [NUMBER, NULL]}),
        ("OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", {}, WITH_A),
        ("REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", {}, WITH_A | {"required": ["a"]}),
        ("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", WITH_A | CLOSED, CLOSED),
        (
            "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
            {"additionalProperties": NUMBER},
            WITH_A,
        ),
        ("REQUIRED_ATTRIBUTE_ADDED", WITH_A, WITH_A | {"required": ["a"]}),
        ("REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL", CLOSED, WITH_A | {"required": ["a"]}),
        (
            "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
            DRAFT_2020 | {"unevaluatedProperties": STRING},
            DRAFT_2020 | WITH_A | {"required": ["a"]},
        ),
        ("ADDITIONAL_ITEMS_REMOVED", DRAFT_2020, DRAFT_2020 | {"items": False}),
        ("ADDITIONAL_PROPERTIES_REMOVED", {}, CLOSED),
        ("ADDITIONAL_PROPERTIES_NARROWED", {}, {"additionalProperties": STRING}),
        ("SCHEMA_ADDED", {"type": "array"}, {"type": "array", "items": STRING}),
        ("TYPE_CHANGED", {"items": NUMBER}, {"items": STRING}),
        ("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", {"items": [NULL]}, {"items": [NULL, NULL]}),
        (
            "ADDITIONAL_ITEMS_REMOVED",
            {"items": [NULL]},
            {"items": [NULL], "additionalItems": False},
        ),
        ("DEPENDENCY_ARRAY_ADDED", {}, {"dependencies": {"a": ["b"]}}),
        (
            "DEPENDENCY_ARRAY_CHANGED",
            {"dependencies": {"a": ["c"]}},
            {"dependencies": {"a": ["b"]}},
        ),
        ("DEPENDENCY_SCHEMA_ADDED", {}, {"dependencies": {"a": CLOSED}}),
    ],
)
def test_json_schema(name, old, new):
    assert_named(name, "JSON", json.dumps(old), json.dumps(new))


ONEOF = "oneof o { bool a = 1; bool b = 2; }"


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("MESSAGE_REMOVED", "message Inner {}", ""),
        ("FIELD_SCALAR_KIND_CHANGED", "optional bool a = 1;", "optional string a = 1;"),
        ("FIELD_KIND_CHANGED", "optional bool a = 1;", "optional M a = 1;"),
        ("FIELD_NAMED_TYPE_CHANGED", "optional M a = 1;", "optional N a = 1;"),
        ("FIELD_NUMERIC_LABEL_CHANGED", "repeated int32 a = 1;", "optional int32 a = 1;"),
        ("REQUIRED_FIELD_ADDED", "", "required bool a = 1;"),
        ("REQUIRED_FIELD_REMOVED", "required bool a = 1;", ""),
        ("ONEOF_FIELD_REMOVED", ONEOF, "oneof o { bool a = 1; }"),
        ("MULTIPLE_FIELDS_MOVED_TO_ONEOF", "optional bool a = 1; optional bool b = 2;", ONEOF),
        ("FIELD_MOVED_TO_EXISTING_ONEOF", "oneof o { bool a = 1; } optional bool b = 2;", ONEOF),
    ],
)
def test_protobuf(name, old, new):
    texts = [f'syntax = "proto2"; message M {{ {each} }} message N {{}}' for each in (old, new)]
    assert_named(name, "PROTOBUF", *texts)


def test_protobuf_package():
    assert_named("PACKAGE_CHANGED", "PROTOBUF", "package a;", "package b;")
