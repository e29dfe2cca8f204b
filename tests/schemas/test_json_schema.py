"""JSON Schema: parsing, references, validation and compatibility."""

import copy
import json
import random

import jsonschema
import pytest

from kavka.schemas import InvalidRecord, InvalidSchema, limits, parse_schema

DRAFT_4 = "http://json-schema.org/draft-04/schema#"
DRAFT_2020 = "https://json-schema.org/draft/2020-12/schema"
STRING, INTEGER, NUMBER = ({"type": name} for name in ("string", "integer", "number"))


def parse(schema, references=None):
    return parse_schema("JSON", json.dumps(schema), references)


def opened(**properties):
    return {"type": "object", "properties": properties}


def closed(**properties):
    return {**opened(**properties), "additionalProperties": False}


def accepts(schema, value):
    try:
        return schema.decode(schema.encode(value)) == value
    except InvalidRecord:
        return False


def test_stored_text_keeps_the_order_and_normalized_text_sorts_it():
    schema = parse_schema("JSON", '\ufeff{ "type": "object",\r\n "title": "Größe" }')
    assert schema.text == '{"type":"object","title":"Größe"}'
    assert schema.normalized_text == '{"title":"Größe","type":"object"}'
    assert schema.name == "Größe"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{\n  "type": }', "line 2, column 11: invalid JSON"),
        ('{"maximum": NaN}', "#/maximum: expected a number, got 'NaN'"),
        ('{"properties": {"a": {"minLength": "1"}}}', "#/properties/a/minLength: expected an"),
        ('{"items": {"$ref": "#/missing"}}', "#/items/$ref: '#/missing' is not in the schema"),
        ('{"pattern": "(a"}', "#: invalid regular expression"),
        pytest.param(f'{{"$id": "{"a" * 5000}"}}', "#: nested ids have over", id="long id"),
        ("[]", "#: a JSON schema must be an object or a boolean"),
    ],
)
def test_invalid_schema_is_reported_with_its_place(text, message):
    with pytest.raises(InvalidSchema) as caught:
        parse_schema("JSON", text)
    assert str(caught.value).startswith(message)


def test_reference_to_an_existing_file_is_not_read(tmp_path):
    (path := tmp_path / "other.json").write_text("{}")
    with pytest.raises(InvalidSchema, match="is not in the schema or in its references"):
        parse({"$ref": path.as_uri()})


@pytest.mark.parametrize("identity", [{}, {"$id": "https://schemas.invalid/shop/order.json"}])
def test_references_are_resolved_by_name_and_keep_their_draft(identity):
    def order(maximum):
        amount = parse({"$schema": DRAFT_4, "maximum": maximum, "exclusiveMaximum": True})
        types = {"definitions": {"line": opened(n={"$ref": "amount.json"})}}
        references = {"types.json": parse(types, {"amount.json": amount})}
        return parse({**identity, "items": {"$ref": "types.json#/definitions/line"}}, references)

    assert accepts(order(5), [{"n": 4}])
    with pytest.raises(InvalidRecord, match=r"^\[0\].n: 5 is greater than or equal to the max"):
        order(5).encode([{"n": 5}])
    assert not order(6).incompatibilities(order(5))
    assert order(5).incompatibilities(order(6))


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        ({"pattern": r"\d\u00e4$"}, "x1ä", "x١ä"),
        ({"enum": [1, {"a": [2]}]}, {"a": [2.0]}, True),
        ({"const": [False]}, [False], [0]),
        ({"multipleOf": 0.01}, 19.99, 19.995),
        ({"uniqueItems": True}, [1, True, "1", [1]], [{"a": 1}, {"a": 1.0}]),
        ({**closed(a=True), "patternProperties": {"^x": INTEGER}}, {"a": 1, "xy": 1}, {"xy": ""}),
        ({**closed(a=True), "patternProperties": {"^x": INTEGER}}, {}, {"yx": 1}),
        (
            {
                "$schema": DRAFT_2020,
                "$defs": {"base": opened(a=True)},
                "$ref": "#/$defs/base",
                "anyOf": [opened(b=STRING), {"patternProperties": {"^c": True}}],
                "unevaluatedProperties": False,
            },
            {"a": 1, "b": "", "cc": 1},
            {"a": 1, "b": 1},
        ),
        ({"dependencies": {"a": opened(c=STRING), "b": ["c"]}}, {"b": 1, "c": 1}, {"b": 1}),
    ],
)
def test_validation(schema, valid, invalid):
    assert accepts(parse(schema), valid)
    assert not accepts(parse(schema), invalid)


@pytest.mark.parametrize(
    ("pattern", "valid", "invalid"),
    [
        ("^(?!tmp-)[a-z-]+$", "order", "tmp-order"),
        ("(?<!a)b", "cb", "ab"),
        (r"^(\w)\1$", "aa", "ää"),
        (r"^(?<q>['x]).*\k<q>$", "'a'", "'ax"),
        (r"^\p{Alpha}++\Q(\E$", "ab(", "a1("),
        (r"^(?>a+)\cJ\z", "aa\n", "aa"),
    ],
)
def test_patterns_of_java_and_javascript_are_enforced(pattern, valid, invalid):
    assert accepts(parse({"pattern": pattern}), valid)
    assert not accepts(parse({"pattern": pattern}), invalid)


def test_pattern_that_cannot_be_evaluated_stops_writing_but_not_reading():
    schema = parse({"pattern": r"\p{javaMirrored}"})
    assert schema.decode(b'"a"') == "a"
    with pytest.raises(InvalidRecord, match="cannot be evaluated"):
        schema.encode("a")


def test_mistakes_in_unused_definitions_fail_only_the_schemas_that_use_them():
    types = {"definitions": {"old": {"$ref": "#/definitions/gone"}, "id": {"minLength": "1"}}}
    assert parse(types).text == json.dumps(types, separators=(",", ":"))
    for name in ("old", "id"):
        with pytest.raises(InvalidSchema):
            parse({**types, "items": {"$ref": f"#/definitions/{name}"}})


def test_pointer_below_an_id_may_lead_to_the_definitions_of_the_root():
    inner = {"$id": "https://schemas.invalid/a", "items": {"$ref": "#/definitions/b"}}
    schema = parse({"$ref": "#/definitions/a", "definitions": {"a": inner, "b": STRING}})
    assert accepts(schema, [""])
    assert not accepts(schema, [1])


def test_endless_reference_is_refused_wherever_the_stack_ends():
    schema = parse({"type": "integer", "allOf": [{"$ref": "#"}]})

    def decode(depth):
        return decode(depth - 1) if depth else schema.decode(b"1")

    for depth in range(12):
        with pytest.raises(InvalidRecord, match="nested too deeply"):
            decode(depth)


def test_stored_schema_with_mistakes_is_usable():
    source = opened(a={"type": "string", "required": True}, b={"$ref": "https://x.invalid/b"})
    old, new = (
        parse_schema("JSON", json.dumps(each), strict=False)
        for each in (source, {**source, "type": ["object", "null"]})
    )
    assert accepts(old, {"a": ""})
    assert not accepts(old, {"a": 1})
    assert not accepts(old, {"b": 1})
    assert new.incompatibilities(old) == []


@pytest.mark.parametrize("size", [100_000, pytest.param(1_000_000, marks=pytest.mark.long)])
def test_large_schema_is_accepted_and_can_evolve(size, monkeypatch):
    monkeypatch.setattr(limits, "MAX_COMPARISON_STEPS", size // 2)
    fields = {f"f{number}": {"type": ["string", "null"]} for number in range(size // 42)}
    old = parse({"$schema": DRAFT_2020, **closed(**fields)})
    new = parse({"$schema": DRAFT_2020, **closed(**fields, more=STRING)})
    assert new.incompatibilities(old) == []


@pytest.mark.parametrize("by_reference", [False, True])
def test_union_of_many_event_types_can_evolve(by_reference):
    def events(numbers, **more):
        fields = dict.fromkeys("abcdefghijklmnopqrst", STRING)
        types = {f"E{n}": closed(**fields, kind={"const": n}, **more) for n in numbers}
        if not by_reference:
            return parse({"oneOf": list(types.values())})
        return parse({"$defs": types, "oneOf": [{"$ref": f"#/$defs/{name}"} for name in types]})

    old, new = events(range(130)), events(reversed(range(131)), note=STRING)
    assert new.incompatibilities(old) == []
    (first, *_) = events(range(1, 130)).incompatibilities(old)
    assert first.text == "#: no alternative of the reader accepts the writer's data"


@pytest.mark.parametrize(
    "source",
    [
        {"oneOf": [STRING, {"anyOf": [{"required": ["id"]}, {"required": ["name"]}]}]},
        {"$ref": "#"},
        {"patternProperties": {"^a": STRING, "b$": INTEGER}, "properties": {"ab": True}},
        {"dependencies": {"a": STRING}, "dependentSchemas": {"a": INTEGER}},
    ],
)
def test_new_description_is_compatible(source):
    assert parse({**source, "description": "new"}).incompatibilities(parse(source)) == []


WIDENINGS = [
    (INTEGER, NUMBER),
    (STRING, {"type": ["string", "null"]}),
    (STRING, {"oneOf": [{"type": "null"}, STRING]}),
    ({"anyOf": [STRING, INTEGER]}, {"anyOf": [NUMBER, STRING, {"type": "null"}]}),
    ({"allOf": [STRING, {"maxLength": 3}]}, {"allOf": [STRING]}),
    ({"maxLength": 3}, {"maxLength": 4}),
    ({"exclusiveMinimum": 3}, {"minimum": 3}),
    ({"multipleOf": 0.1}, {"multipleOf": 0.01}),
    ({"pattern": "a"}, {}),
    ({"enum": ["a"]}, {"enum": ["a", "b"]}),
    ({"not": NUMBER}, {"not": INTEGER}),
    ({"uniqueItems": True}, {"title": "any"}),
    ({"items": [STRING], "additionalItems": False}, {"items": [STRING, STRING]}),
    ({"required": ["a"]}, {"required": []}),
    ({"dependencies": {"a": ["b", "c"]}}, {"dependencies": {"a": ["b"]}}),
    (opened(a=STRING, b=STRING), opened(a=STRING)),
    (closed(a=STRING), closed(a=STRING, b=STRING)),
    (closed(a=STRING), opened(a=STRING)),
    (closed(x1=INTEGER), {**closed(), "patternProperties": {"^x": NUMBER}}),
    (opened(n=INTEGER, next={"$ref": "#"}), opened(n=NUMBER, next={"$ref": "#"})),
    ({"if": STRING, "then": {"maxLength": 1}}, {"if": STRING, "then": {"maxLength": 2}}),
]


@pytest.mark.parametrize(("narrow", "wide"), WIDENINGS)
def test_only_the_wider_schema_reads_the_other(narrow, wide):
    assert parse(wide).incompatibilities(parse(narrow)) == []
    assert parse(narrow).incompatibilities(parse(wide))


def test_adding_a_property_to_an_open_object_explains_the_rule():
    reasons = parse(opened(a=STRING)).incompatibilities(parse(opened()))
    assert [each.text for each in reasons] == [
        "#/properties/a: the reader adds this property, but the writer allows any value for it "
        "because its additionalProperties is not false"
    ]


def test_property_can_become_required_only_with_a_default():
    writer = parse(closed(a=STRING))
    assert parse({**closed(a=STRING), "required": ["a"]}).incompatibilities(writer)
    reader = parse({**closed(a={**STRING, "default": ""}), "required": ["a"]})
    assert not reader.incompatibilities(writer)


def random_keyword(rng, depth):
    def sub():
        return random_schema(rng, depth + 1)

    types = ["string", "integer", "number", "null", "object", "array"]
    makers = {
        "type": lambda: rng.choice([rng.choice(types), rng.sample(types, 3)]),
        "enum": lambda: rng.sample([0, 1, 2.5, "a", None], 3),
        "required": lambda: [rng.choice("ab")],
        **dict.fromkeys(
            ("minimum", "exclusiveMaximum", "maxLength", "minItems", "maxProperties"),
            lambda: rng.randint(0, 2),
        ),
    }
    if depth < 2:
        makers |= dict.fromkeys(("items", "additionalProperties", "not", "if", "then"), sub)
        makers |= dict.fromkeys(("anyOf", "allOf"), lambda: [sub(), sub()])
        makers["properties"] = lambda: {name: sub() for name in rng.sample("ab", rng.randint(1, 2))}
        makers["patternProperties"] = lambda: {rng.choice(["a", "[ab]"]): sub()}
    keyword = rng.choice(list(makers))
    return {keyword: makers[keyword]()}


def random_schema(rng, depth=0):
    schema = {}
    for _ in range(rng.randint(1, 3)):
        schema |= random_keyword(rng, depth)
    return schema


def random_value(rng, depth=0):
    if depth == 2 or rng.random() < 0.5:
        return rng.choice([None, -1, 0, 1, 2, 2.5, "", "a", "abc"])
    members = {name: random_value(rng, depth + 1) for name in rng.sample("abc", rng.randint(0, 2))}
    return rng.choice([members, list(members.values())])


@pytest.mark.parametrize("count", [60, pytest.param(4_000, marks=pytest.mark.long)])
def test_compatible_reader_accepts_the_random_values_that_the_writer_accepts(count):
    compatible = 0
    for seed in range(count):
        old = random_schema(rng := random.Random(seed))
        new = copy.deepcopy(old)
        if rng.random() < 0.5:
            del new[rng.choice(list(new))]
        if rng.random() < 0.7:
            new |= random_keyword(rng, 0)
        writer = parse(old)
        assert not parse(old).incompatibilities(writer), seed
        if parse(new).incompatibilities(writer):
            continue
        compatible += 1
        was_valid, is_valid = (jsonschema.Draft7Validator(each).is_valid for each in (old, new))
        for value in filter(was_valid, (random_value(rng) for _ in range(40))):
            assert is_valid(value), (seed, old, new, value)
    assert count * 0.2 < compatible < count * 0.8
