"""Numbers keep all their digits in schemas and records."""

import json
import random
from decimal import Decimal

import pytest

from kavka.client.json_layout import compact, indented
from kavka.schemas import InvalidRecord, json_text, parse_schema

LONG = "1234.123456789012345678"
DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 18}


def shown(schema, text):
    return compact(schema.decode(schema.encode(json_text.loads(text))))


def test_random_numbers_survive_as_written():
    rng = random.Random(1)
    anything, decimal = parse_schema("JSON", "{}"), parse_schema("AVRO", json.dumps(DECIMAL))
    for _ in range(300):
        fraction = "".join(rng.choices("0123456789", k=rng.randint(1, 18)))
        text = f"{rng.choice(['', '-'])}{rng.randrange(1, 10 ** rng.randint(1, 19))}.{fraction}"
        assert Decimal(json.loads(shown(decimal, text))) == Decimal(text)
        text += rng.choice(["", "e5", "E+400", "e-400"])
        assert shown(anything, f'{{"a":[{text}]}}') == f'{{"a":[{text}]}}'
        assert text in indented(f"[{text}]")
        for type, template in (("JSON", '{"maximum":%s}'), ("AVRO", '{"type":"int","a":%s}')):
            schema = parse_schema(type, template % text)
            for stored in (schema.text, schema.normalized_text):
                assert Decimal(text) in json.loads(stored, parse_float=Decimal).values()


def test_numbers_that_fit_a_float_keep_their_stored_spelling():
    schema = parse_schema("JSON", '{"enum": [1e3, 0.10, 1E-7, 1e17, -0.0, 5]}')
    assert schema.text == '{"enum":[1000.0,0.1,1e-07,1e+17,-0.0,5]}'


@pytest.mark.parametrize(
    ("keywords", "valid", "invalid"),
    [
        ('"maximum": 99999999999999999.99', "99999999999999999.99", "99999999999999999.991"),
        ('"maximum": 0.10', "0.1", "0.10000000000000000001"),
        ('"minimum": 0.3', "0.3", "0.29999999999999999999"),
        ('"multipleOf": 0.01', "12345678901234567890123456789012.10", "12345678901234567.891"),
        ('"type": "integer"', "1.0e30", "1.00000000000000000001"),
        ('"enum": [[0.1, 100]]', "[0.10, 1e2]", "[0.10000000000000000001, 100]"),
        ('"uniqueItems": true', f"[{LONG}, {LONG}1]", "[0, -0.00]"),
    ],
)
def test_validation_is_exact(keywords, valid, invalid):
    schema = parse_schema("JSON", f"{{{keywords}}}")
    for native in (False, True):
        schema.decode(valid.encode(), native=native)
        with pytest.raises(InvalidRecord):
            schema.decode(invalid.encode(), native=native)


def test_compatibility_is_exact():
    low, high = (parse_schema("JSON", f'{{"minimum": 1.{"0" * 40}{n}}}') for n in (1, 2))
    assert not low.incompatibilities(high)
    assert high.incompatibilities(low)


@pytest.mark.parametrize(
    ("type", "schema", "given", "expected"),
    [
        ("AVRO", json.dumps(["double", DECIMAL]), LONG, f'"{LONG}"'),
        ("AVRO", json.dumps(["double", DECIMAL]), "1.50", "1.5"),
        ("PROTOBUF", "message M { optional double a = 1; }", '{"a":1.50}', '{"a":1.5}'),
        (
            "PROTOBUF",
            "message M { optional int64 a = 1; }",
            '{"a":9007199254740993.0}',
            '{"a":9007199254740993}',
        ),
        (
            "PROTOBUF",
            "message M { optional int64 a = 1; optional string b = 2; optional double c = 3; }",
            '{"a":"9007199254740993.0","b":"1.0","c":"2.5"}',
            '{"a":9007199254740993,"b":"1.0","c":2.5}',
        ),
        (
            "PROTOBUF",
            "message M { repeated int64 a = 1; map<int64,string> b = 2; map<string,int32> c = 3; }",
            '{"a":["+9007199254740993.0","9007199254740993.",".9007199254740993e16"],'
            '"b":{"9007199254740993.0":"1.2.3"},"c":{"1.0":1}}',
            '{"a":[9007199254740993,9007199254740993,9007199254740993],'
            '"b":{"9007199254740993":"1.2.3"},"c":{"1.0":1}}',
        ),
    ],
)
def test_number_is_converted_to_the_type_of_its_field(type, schema, given, expected):
    assert shown(parse_schema(type, schema), given) == expected


@pytest.mark.parametrize(
    ("type", "schema"),
    [("AVRO", '"double"'), ("AVRO", json.dumps(DECIMAL)), ("JSON", '{"multipleOf": 7}')],
)
def test_huge_number_is_refused(type, schema):
    with pytest.raises(InvalidRecord):
        shown(parse_schema(type, schema), "1e999999999")


@pytest.mark.parametrize(
    "number", ["9007199254740993.5", '"9007199254740993.5"', '"1e999999999"', '"1.2.3"', '"1__0_"']
)
def test_a_protobuf_integer_is_never_rounded(number):
    schema = parse_schema("PROTOBUF", "message M { optional int64 a = 1; }")
    with pytest.raises(InvalidRecord):
        shown(schema, f'{{"a":{number}}}')
