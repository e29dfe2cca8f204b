"""Protobuf schemas: stored text, errors, compatibility and values."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from google.protobuf import descriptor_pool

from kavka.schemas import (
    InvalidRecord,
    InvalidSchema,
    deserialize,
    parse_schema,
    serialize,
)


def proto(body, references=None, syntax="proto3", **options):
    return parse_schema("PROTOBUF", f'syntax = "{syntax}";\n{body}', references, **options)


def test_stored_and_normalized_text():
    schema = proto(
        """package shop; import "google/type/money.proto"; import "confluent/meta.proto";
        /* dropped */ message Order { .shop.Order.State state=2; optional google.type.Money
        total = 1 [(confluent.field_meta).doc = 'gross']; enum State { NEW = 0; } }"""
    )
    assert schema.text.splitlines() == [
        'syntax = "proto3";',
        "package shop;",
        "",
        'import "google/type/money.proto";',
        'import "confluent/meta.proto";',
        "",
        "message Order {",
        "  State state = 2;",
        '  optional google.type.Money total = 1 [(confluent.field_meta) = { doc: "gross" }];',
        "",
        "  enum State {",
        "    NEW = 0;",
        "  }",
        "}",
    ]
    normalized = schema.normalized_text
    assert normalized.index("meta.proto") < normalized.index("money.proto")
    assert normalized.index(" .google.type.Money total") < normalized.index(" .shop.Order.State st")
    assert parse_schema("PROTOBUF", schema.formatted("serialized")).text == schema.text
    with pytest.raises(KeyError):
        descriptor_pool.Default().FindMessageTypeByName("shop.Order")


def test_map_that_is_spelled_as_an_entry_message_becomes_a_map():
    entry = "message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; }"
    spelled = proto(f"message M {{ repeated .M.TagsEntry tags = 1; {entry} }}")
    assert spelled.text == proto("message M { map<string, int32> tags = 1; }").text


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("message M { int32 a = 1 }", "line 2, column 25: expected ';', got '}'"),
        ("message M { Foo a = 1; }", "line 2, column 17: unknown message or enum 'Foo'"),
        ("message M {} enum M { A = 0; }", "line 2, column 19: 'M' is already defined"),
        ("message M { required bool a = 1; }", "line 2, column 13: the label required does not"),
        ("message M { map<float, bool> a = 1; }", "line 2, column 17: a map's key must be"),
        (
            'import "a.proto"; message M { A a = 1; }',
            "line 2, column 33: unknown message or enum 'A'; the import 'a.proto' is not among",
        ),
        ("/* open", "line 2, column 1: the comment is not closed"),
        ("message M {", "line 2, column 12: expected '}', got the end of the schema"),
        ("plain nonsense", "line 2, column 1: expected message, enum"),
    ],
)
def test_invalid_schema_is_reported_with_its_place(body, message):
    with pytest.raises(InvalidSchema) as caught:
        proto(body)
    assert str(caught.value).startswith(message)


def test_import_of_an_existing_file_is_not_read(tmp_path, monkeypatch):
    (tmp_path / "other.proto").write_text("message Other {}")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidSchema, match="is not among the references"):
        proto('import "other.proto"; message M { Other other = 1; }')


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ("message M { bool a = 1; bool b = 1; }", "line 2, column 30: the number 1 is already"),
        ("message M { reserved 1 to 5; bool a = 3; }", "line 2, column 35: the number 3 is res"),
        ("message M { bool a = 0; }", "line 2, column 18: the number must be between 1 and"),
        ("message M { bool user_id = 1; bool userId = 2; }", "the JSON name 'userId' is already"),
        ("message M { map<bool, Nothing> a = 1; }", "unknown message or enum 'Nothing'"),
        ("message M { oneof o {} }", "a oneof needs at least one field"),
        ("message M {} enum E { A = 1; }", "the first value of a proto3 enum must be 0"),
        ("message M {} enum A { NONE = 0; } enum B { NONE = 0; }", "'NONE' is already defined"),
        ("package my-server.db; message M {}", "the name 'my-server' is invalid"),
    ],
)
def test_schema_without_a_descriptor_fails_only_where_one_is_needed(body, problem):
    schema = proto(body)
    assert "".join(body.split()) in "".join(schema.text.split())
    assert schema.incompatibilities(parse_schema("PROTOBUF", schema.normalized_text)) == []
    importer = proto('import "a.proto"; message Importer {}', {"a.proto": schema})
    for each in (schema, importer):
        with pytest.raises(InvalidSchema, match=f"no valid Protobuf descriptor: .*{problem}"):
            each.formatted("serialized")
        if any(name in problem for name in ("'userId'", "'NONE'", "'my-server'")):
            assert each.encode(each.decode(b"")) == b""  # payloads hold no names
            continue
        with pytest.raises(InvalidRecord, match=problem):
            each.decode(b"")
        with pytest.raises(InvalidRecord, match=problem):
            each.encode({})


def test_registered_schema_may_have_unknown_types():
    schema = proto("message M { acme.Money a = 1; }", strict=False)
    assert "  acme.Money a = 1;" in schema.text
    assert schema.incompatibilities(schema) == []
    assert proto("message M { string a = 1; }").incompatibilities(schema)


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize(
    "option",
    [
        '(confluent.field_meta) = { params: { key: "connect.type", value: "int16" } }',
        '(confluent.field_meta) = { params: { key: "length", value: "" } }',
        '(confluent.field_meta).doc = "a", (confluent.field_meta).doc = "b"',
        '(acme.rule).text = { in: ["ü", "b"], min: -1.5e3 }',
        "deprecated = 7",
        "default = many",
    ],
)
def test_options_are_kept_even_if_they_are_unknown_or_invalid(option, strict):
    body = f'import "acme/options.proto"; message M {{ int32 a = 1 [{option}]; }}'
    schema = proto(body, strict=strict)
    for text in (schema.text, schema.normalized_text, schema.identity):
        assert f"[{option}]" in text
    assert schema.decode(b"\x08\x01") == {"a": 1}
    assert parse_schema("PROTOBUF", schema.formatted("serialized")).decode(b"") == {"a": 0}


def test_standard_files_need_no_import():
    schema = proto(
        'message M { google.protobuf.Duration a = 1 [(confluent.field_meta).tags = "PII"]; }'
    )
    assert "import" not in schema.text
    assert schema.decode(b"\x0a\x02\x08\x01") == {"a": "1s"}
    text = parse_schema("PROTOBUF", schema.formatted("serialized")).text
    assert 'import "google/protobuf/duration.proto";' in text
    assert '[(confluent.field_meta) = { tags: "PII" }]' in text


def test_map_entry_stays_a_message_if_it_has_options_or_determines_an_index():
    entry = "message TagsEntry { option map_entry = true; string key = 1; string value = 2%s; }"
    tagged = entry % ' [(confluent.field_meta).tags = "PII"]'
    assert "PII" in proto(f"message M {{ repeated TagsEntry tags = 1; {tagged} }}").identity
    text = proto(f"message M {{ repeated TagsEntry tags = 1; {entry % ''} message N {{}} }}").text
    assert text.index("message TagsEntry") < text.index("message N")


def test_numbers_are_printed_without_a_plus_sign():
    schema = proto(
        """import "google/protobuf/descriptor.proto";
        extend google.protobuf.FieldOptions { optional double max = 50000; }
        message M { optional float f = 1 [default = 1000000, (max) = 1e+30, (other) = 1e+9]; }""",
        syntax="proto2",
    )
    assert "[default = 1e06, (max) = 1e30, (other) = 1e9]" in schema.text


def test_imported_message_may_move_to_another_package():
    def order(package, zip_type):
        address = proto(f"package {package}; message Address {{ {zip_type} zip = 1; }}")
        body = f'import "a.proto"; message Order {{ {package}.Address to = 1; }}'
        return proto(body, {"a.proto": address})

    assert order("geo.v2", "int64").incompatibilities(order("geo", "int32")) == []
    assert order("geo.v2", "string").incompatibilities(order("geo", "int32"))


def test_references_are_compared_in_depth():
    def order(zip_type):
        address = proto(f"package geo; message Address {{ {zip_type} zip = 1; }}")
        types = proto('import public "geo/address.proto";', {"geo/address.proto": address})
        return proto('import "t.proto"; message Order { geo.Address to = 1; }', {"t.proto": types})

    assert order("int32").decode(b"\x0a\x02\x08\x07") == {"to": {"zip": 7}}
    reasons = order("string").incompatibilities(order("int32"))
    assert [each.text for each in reasons] == [
        "geo.Address.zip (field 1): the reader expects string, but the writer writes int32"
    ]


@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        ("int64 b = 1; bool c = 2;", "uint32 a = 1; bool d = 3;", None),
        ("enum E { Z = 0; } E a = 1;", "int32 a = 1;", None),
        ("repeated bytes a = 1;", "string a = 1;", None),
        ("string a = 1;", "repeated string a = 1;", None),
        ("optional int32 a = 1;", "int32 a = 1;", None),
        ("oneof o { bool a = 1; bool b = 2; }", "bool a = 1;", None),
        ("bool a = 1; bool b = 2;", "oneof o { bool a = 1; bool b = 2; }", None),
        ("", "map<string, bool> a = 1;", None),
        ("map<string, int64> b = 1;", "map<string, int32> a = 1;", None),
        ("sint32 a = 1;", "int32 a = 1;", "expects sint32, but the writer writes int32"),
        ("double a = 1;", "float a = 1;", "expects double"),
        ("M a = 1;", "bytes a = 1;", "expects message M, but the writer writes bytes"),
        ("message N {} N a = 1;", "M a = 1;", "expects message M.N"),
        ("map<string, bool> a = 1;", "map<int32, bool> a = 1;", "expects string"),
        ("int32 a = 1;", "repeated int32 a = 1;", "is optional, but the writer's is repeated"),
        ("", "message N {}", "M.N: the writer has this message, but the reader does not"),
        ("oneof o { bool a = 1; }", "oneof o { bool a = 1; bool b = 2; }", "of the oneof o"),
        ("oneof p { bool a = 1; }", "oneof o { bool a = 1; bool b = 2; }", "of the oneof o"),
        ("bool a = 1;", "oneof o { bool a = 1; bool b = 2; }", "of the oneof o"),
        ("", "oneof o { bool a = 1; bool b = 2; }", None),
        ("oneof o { bool a = 1; bool b = 2; }", "bool a = 1; bool b = 2;", "set them together"),
    ],
)
def test_compatibility_rules(reader, writer, reason):
    reasons = proto(f"message M {{ {reader} }}").incompatibilities(
        proto(f"message M {{ {writer} }}")
    )
    assert len(reasons) == (1 if reason else 0)
    assert all(reason in each.text for each in reasons)


def test_package_and_required_fields_cannot_change():
    assert proto("package a;").incompatibilities(proto("package b;"))
    empty, required = (
        proto(f"message M {{ {fields} }}", syntax="proto2")
        for fields in ("", "required bool a = 1;")
    )
    assert required.incompatibilities(empty)
    assert empty.incompatibilities(required)
    with pytest.raises(InvalidRecord, match="required fields are missing: a"):
        required.decode(b"")


def test_values_have_a_python_and_a_json_form():
    names = ("timestamp", "duration", "any", "struct", "wrappers")
    schema = proto(
        "".join(f'import "google/protobuf/{name}.proto";' for name in names)
        + """package google.protobuf.test;
        message M { int64 big_number = 1; bytes raw = 2; map<int32, E> states = 3; float ratio = 4;
          Timestamp at = 5; Duration took = 6; Any any = 7; Struct extra = 8; BoolValue flag = 9;
          optional bool unset = 10; repeated double list = 11; bool implicit = 12; }
        message N { string s = 1; }
        enum E { ZERO = 0; ONE = 1; }"""
    )
    common = {
        "big_number": 2**62,
        "any": {"@type": "type.googleapis.com/google.protobuf.test.N", "s": "x"},
        "extra": {"a": [1.5, None, {"b": "c"}]},
        "flag": False,
        "implicit": False,
        "ratio": 0.5,
    }
    native = common | {
        "raw": b"\xff",
        "states": {7: "ONE"},
        "at": datetime(2024, 5, 6, tzinfo=UTC),
        "took": timedelta(seconds=-1.5),
        "list": [float("inf")],
    }
    as_json = common | {
        "raw": "/w==",
        "states": {"7": "ONE"},
        "at": "2024-05-06T00:00:00Z",
        "took": "-1.500s",
        "list": ["Infinity"],
    }
    payload = schema.encode(native)
    assert schema.encode(as_json) == payload
    assert schema.decode(payload, native=True) == native
    assert json.loads(json.dumps(schema.decode(payload), allow_nan=False)) == as_json


def test_groups_and_extensions_are_decoded():
    schema = proto(
        "message M { optional group G = 1 { optional int32 n = 2; } extensions 5; }"
        "extend M { optional M more = 5; }",
        syntax="proto2",
    )
    value = {"g": {"n": 1}, "[more]": {}}
    assert schema.encode(value) == b"\x0b\x10\x01\x0c\x2a\x00"
    assert schema.decode(schema.encode(value)) == value


def test_mismatch_is_reported():
    schema = proto("message M { int32 n = 1; }")
    with pytest.raises(InvalidRecord, match='no field named "m"'):
        schema.encode({"m": 1})
    with pytest.raises(InvalidRecord, match="n field"):
        schema.encode({"n": "x"})
    with pytest.raises(InvalidRecord, match="n: the data has a different type than the field"):
        schema.decode(b"\x0a\x01a")


@pytest.mark.parametrize(
    ("message", "indexes"),
    [(None, b"\x00"), ("p.B", b"\x02\x02"), ("B.C", b"\x04\x02\x02")],
)
def test_message_indexes(message, indexes):
    schema = proto(
        "package p; message A { int32 n = 1; }"
        "message B { int32 n = 2; map<bool, bool> m = 9; message C { int32 n = 3; } }"
    )
    data, _ = serialize(schema, 1, {"n": 5}, message=message)
    assert data[5:-2] == indexes
    assert deserialize(schema, data)["n"] == 5
    assert schema.decode(b"\x18\x05", indexes=[1, 0]) == {"n": 5}  # counted without the map entry
    with pytest.raises(InvalidRecord, match=r"no message with the indexes \[2\]"):
        schema.decode(b"", indexes=[2])


def test_names_from_databases_are_kept():
    schema = proto(
        "package pg-prod.2024_sales; message Value { string user_id = 1; string userId = 2;"
        "optional string order-id = 3; Address Address = 4; map<string, 2nd-Row> by-name = 5;"
        "A a = 6; B b = 7; message Address { int32 a.b = 1; }"
        "enum A { NONE = 0; } enum B { NONE = 0; x-large = 1; } } message 2nd-Row {}"
    )
    payload = b"\x0a\x01a\x12\x01b\x1a\x01c\x22\x02\x08\x07\x2a\x05\x0a\x01k\x12\x00"
    value = {"user_id": "a", "userId": "b", "order-id": "c", "Address": {"a.b": 7}}
    value["by-name"] = {"k": {}}
    assert schema.decode(payload) == value | {"a": "NONE", "b": "NONE"}
    assert schema.decode(b"\x38\x01")["b"] == "x-large"
    assert schema.encode(value) == payload
