"""Avro schemas, with fastavro as the reference."""

import io
import json
import random
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import fastavro
import pytest

from kavka.schemas import InvalidRecord, InvalidSchema, parse_schema
from tests.schemas.random_avro import Schemas, random_value


def avro(schema, references=None, **options):
    return parse_schema("AVRO", json.dumps(schema), references, **options)


def record(name="R", /, **fields):
    fields = [{"name": key, "type": value} for key, value in fields.items()]
    return {"type": "record", "name": name, "fields": fields}


def enum(symbols, **attributes):
    return {"type": "enum", "name": "E", "symbols": list(symbols), **attributes}


def with_field(**field):
    return {"type": "record", "name": "R", "fields": [{"name": "a", "type": "int", **field}]}


def fastavro_bytes(schema, value):
    fastavro.schemaless_writer(buffer := io.BytesIO(), schema, value)
    return buffer.getvalue()


@pytest.mark.parametrize("count", [200, pytest.param(10_000, marks=pytest.mark.long)])
def test_fastavro_reads_old_data_with_every_schema_that_is_called_compatible(count):
    compatible = 0
    for seed in range(count):
        schemas = Schemas(rng := random.Random(seed))
        old = schemas.root()
        new = schemas.changed(old)
        if avro(new).incompatibilities(avro(old)):
            continue
        compatible += 1
        writer, reader = fastavro.parse_schema(old), fastavro.parse_schema(new)
        for _ in range(8):
            payload = fastavro_bytes(writer, random_value(rng, old, old))
            try:
                fastavro.schemaless_reader(io.BytesIO(payload), writer, reader)
            except Exception as error:
                pytest.fail(f"seed {seed}: {error!r}\n{old}\n{new}")
    assert count * 0.3 < compatible < count * 0.8


@pytest.mark.parametrize("count", [100, pytest.param(5_000, marks=pytest.mark.long)])
def test_random_payloads_agree_with_fastavro_and_survive_json(count):
    for seed in range(count):
        source = Schemas(rng := random.Random(seed)).root()
        schema, value = avro(source), random_value(rng, source, source)
        payload = fastavro_bytes(source, value)
        assert schema.encode(value) == payload
        for text in (schema.text, schema.normalized_text):
            expected = fastavro.schemaless_reader(io.BytesIO(payload), json.loads(text))
            assert schema.decode(payload, native=True) == expected
            assert parse_schema("AVRO", text).normalized_text == schema.normalized_text
        assert schema.encode(json.loads(json.dumps(schema.decode(payload)))) == payload


def test_stored_text_keeps_attributes_and_normalized_text_orders_them():
    schema = avro(
        {
            "z": 1,
            "fields": [
                {"default": "A", "type": enum("AB"), "name": "a", "doc": "größe"},
                {"name": "b", "type": "shop.E", "aliases": ["y", "x"]},
                {"name": "c", "type": {"type": "string"}},
            ],
            "a": 2,
            "name": "shop.Order",
            "type": "record",
        }
    )
    assert schema.name == "shop.Order"
    assert schema.text == (
        '{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"a","type":'
        '{"type":"enum","name":"E","symbols":["A","B"]},"doc":"größe","default":"A"},'
        '{"name":"b","type":"E","aliases":["y","x"]},{"name":"c","type":"string"}],"z":1,"a":2}'
    )
    assert schema.normalized_text == (
        '{"name":"shop.Order","type":"record","fields":[{"name":"a","type":'
        '{"name":"shop.E","type":"enum","symbols":["A","B"]},"doc":"größe","default":"A"},'
        '{"name":"b","type":"shop.E","aliases":["x","y"]},{"name":"c","type":"string"}],'
        '"a":2,"z":1}'
    )


def test_references_stay_names_and_are_compared_in_depth():
    def order(zip_type):
        address = avro(record("geo.Address", zip=zip_type))
        customer = avro(record("Customer", home="geo.Address"), {"geo.Address": address})
        return avro(record("Order", by="Customer", to="geo.Address"), {"Customer": customer})

    assert "zip" not in order("int").text
    assert order("int").decode(b"\x02\x04") == {"by": {"home": {"zip": 1}}, "to": {"zip": 2}}
    reasons = order("int").incompatibilities(order("long"))
    assert [each.text for each in reasons] == [
        "Order.to.zip: the reader expects int, but the writer can write long"
    ]


@pytest.mark.parametrize(
    ("schema", "message"),
    [
        (record(a="strng"), "#/fields/0/type: unknown type 'strng'"),
        (record(**{"a-b": "int"}), "#/fields/0/name: invalid name 'a-b'"),
        (with_field(default="1"), "#/fields/0/default: invalid default for field 'a'"),
        (with_field(default=2**31), "#/fields/0/default: invalid default"),
        (record(a=["int", "int"]), "#/fields/0/type/1: the union has int twice"),
        (record(a=record()), "#/fields/0/type/name: the type 'R' is already defined"),
        (enum("AA"), "#/symbols/1: duplicate symbol"),
        (enum("A", default="B"), "#/default: the default 'B' is not one of the symbols"),
        ({"type": "fixed", "name": "F", "size": "4"}, "#/size: 'size' must be an integer"),
        ({"type": "array"}, "#: 'items' is missing"),
        (5, "#: expected a type name"),
    ],
)
def test_invalid_schema_is_reported_with_its_place(schema, message):
    with pytest.raises(InvalidSchema) as caught:
        avro(schema)
    assert str(caught.value).startswith(message)


def test_type_may_be_used_before_its_definition():
    schema = avro(record(a="Part", b=record("Part", n="int")))
    assert schema.text == avro(record(a=record("Part", n="int"), b="Part")).text
    assert schema.decode(b"\x02\x04") == {"a": {"n": 1}, "b": {"n": 2}}


def test_definition_may_be_repeated_but_not_changed():
    part = record("Part", e=enum("AB"))
    assert avro(record(a=part, b=part)).text == avro(record(a=part, b="Part")).text
    with pytest.raises(InvalidSchema, match="'E' is already defined"):
        avro(record(a=part, b=record("Part", e=enum("BA"))))


def test_comments_and_quoted_numbers_are_read_as_in_java():
    source = json.dumps(with_field(type="double", default="0.0", doc="http://a/*b*/"))
    schema = parse_schema("AVRO", f'// a "licence\n/* b\n*/ {source}')
    assert schema.text == avro(with_field(type="double", default=0.0, doc="http://a/*b*/")).text


def test_registered_schema_may_have_invalid_names_and_defaults():
    assert avro(with_field(name="a-b", default=None), strict=False).decode(b"\x02") == {"a-b": 1}


@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        ("double", "int", None),
        ("int", "long", "the reader expects int, but the writer can write long"),
        (["null", "long"], "int", None),
        ("int", ["null", "int"], "the reader expects int, but the writer can write null"),
        (with_field(default=0), record(), None),
        (with_field(), record(), "R.a: the writer lacks this field, and the reader has no default"),
        (with_field(aliases=["b"]), record(b="int"), None),
        ({**record("n.New"), "aliases": ["Old"]}, record("n.Old"), None),
        (record("other.R"), record("n.R"), None),
        (
            record("A"),
            record("B"),
            "A: the reader expects record A, but the writer can write record B",
        ),
        (enum("A", default="A"), enum("AB"), None),
        (enum("A"), enum("AB"), "E: the reader's enum lacks the symbols ['B'] and a default"),
    ],
)
def test_compatibility_rules(reader, writer, reason):
    reasons = avro(reader).incompatibilities(avro(writer))
    assert [each.text for each in reasons] == ([reason] if reason else [])


@pytest.mark.parametrize(
    ("kind", "logical", "native", "as_json"),
    [
        ("int", "date", date(1969, 7, 20), "1969-07-20"),
        ("int", "time-millis", time(1, 2, 3, 4000), "01:02:03.004000"),
        ("long", "timestamp-millis", datetime(2024, 5, 6, 7, tzinfo=UTC), "2024-05-06T07:00:00Z"),
        ("long", "local-timestamp-micros", datetime(2024, 5, 6), "2024-05-06T00:00:00"),
        ("bytes", "decimal", Decimal("-12.80"), "-12.80"),
        ("string", "uuid", UUID(int=1), "00000000-0000-0000-0000-000000000001"),
        ("long", "timestamp-nanos", 5, 5),
        ("bytes", "unknown", b"\xff", "/w=="),
        ("float", "unknown", float("-inf"), "-Infinity"),
    ],
)
def test_values_have_a_python_and_a_json_form(kind, logical, native, as_json):
    source = record(a={"type": kind, "logicalType": logical, "precision": 6, "scale": 2})
    schema, payload = avro(source), fastavro_bytes(source, {"a": native})
    assert schema.decode(payload, native=True) == {"a": native}
    assert schema.decode(payload) == {"a": as_json}
    assert schema.encode({"a": native}) == schema.encode({"a": as_json}) == payload


def test_the_end_of_a_day_is_not_encoded_as_its_start():
    with pytest.raises(InvalidRecord):
        avro(record(a={"type": "int", "logicalType": "time-millis"})).encode({"a": "24:00:00"})


def test_json_names_a_union_branch_only_if_it_would_be_unclear():
    schema = avro(["null", "string", record("Paid", n="int"), record("Refunded", n="int")])
    assert schema.decode(b"\x02\x02a") == "a"
    assert schema.decode(b"\x06\x02") == {"Refunded": {"n": 1}}
    assert schema.encode({"string": "a"}) == schema.encode("a")


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"items": [{"n": 1}, {"n": "2"}]}, "items[1].n: expected int, got '2'"),
        ({"items": [{"n": True}]}, "items[0].n: expected int, got true"),
        ({"items": [{}]}, "items[0].n: the field is missing and has no default"),
        ({"itmes": []}, "record R has no field 'itmes'"),
        ({"price": "1.234"}, "price: expected a decimal with precision 4 and scale 2, got '1.234'"),
        ({"price": 100}, "price: expected a decimal with precision 4 and scale 2, got 100"),
    ],
)
def test_invalid_value_is_reported_with_its_path(value, message):
    items = {"type": "array", "items": record("Item", n="int")}
    price = {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}
    with pytest.raises(InvalidRecord) as caught:
        avro(record(items=["null", items], price=["null", price])).encode(value)
    assert str(caught.value) == message


@pytest.mark.parametrize(
    ("payload", "message"),
    [
        (b"\x02\x08ab", "a: the data ends too early"),
        (b"\x04", "a: there is no union branch with index 2"),
        (b"\x02\x02\xff", "a: a string is not valid UTF-8"),
        (b"\x00abc", "the data continues after the value (3 bytes)"),
    ],
)
def test_payload_of_another_schema_is_rejected(payload, message):
    with pytest.raises(InvalidRecord) as caught:
        avro(record(a=["null", "string"])).decode(payload)
    assert str(caught.value) == message
