"""Record filters: their syntax, and their evaluation on deserialized records."""

import asyncio
import json
import struct

import pytest

from kavka.client.consumer.deserializers import RecordDecoder, decoder_for
from kavka.client.consumer.filter_parser import parse
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.matching import Matcher
from kavka.protocol.errors import KafkaError


def matches(
    text: str, value: bytes | None, key: bytes | None = None, decoder: RecordDecoder | None = None
) -> bool:
    record = FoundRecord(3, 17, 1000, key, value, [("hop", b"1"), ("hop", b"2"), ("a.b", None)])
    matcher = Matcher(decoder or RecordDecoder(), where=parse(text))
    return bool(asyncio.run(matcher.select([record])))


ORDER = (
    b'{"id": 7, "state": "paid", "amount": 50.5, "at": "2026-03-01T12:00", "gift": true, "note": '
    b'null, "customer": {"name": "Ann and Bob", "vat": "007"}, "items": [{"n": 1}, {"n": 30}]}'
)


@pytest.mark.parametrize(
    ("text", "fits"),
    [
        ("state = paid", True),
        ("state=paid and amount>50", True),
        ("state=paid AND amount > 51", False),
        ("amount >= 50.5", True),
        ("amount < 9", False),  # a string comparison would be true
        ("at > 2026-02", True),
        ("gift = true and note = null", True),
        ('customer.name = "Ann and Bob" and id = 7', True),
        ("customer.name ~ Bob", True),
        ("customer.vat = 007", True),
        ("customer.vat = 7", False),
        ("items.n = 30", True),
        ("items.0.n = 30", False),
        ("items.n > 30", False),
        ("items.9.n = 1", False),
        ("state != paid", False),
        ("items.n != 2", True),
        ("nothing != here", True),
        ("nothing = here", False),
    ],
)
def test_conditions_are_evaluated_against_json_fields(text: str, fits: bool) -> None:
    assert matches(text, ORDER) is fits


def test_large_integers_are_compared_exactly() -> None:
    order = b'{"id": 1234567890123456789}'
    assert matches("id = 1234567890123456789", order)
    assert not matches("id = 1234567890123456788", order)


def test_non_json_values_match_no_condition() -> None:
    for data in (None, b"", b"paid", b"\xff", b"[" * 100_000):
        assert not matches("state != paid", data)


PAID = b'{"state": "paid", "count": 2, "amount": "100.00", "at": "2026-03-01", "tags": ["a", "b"]}'
OPEN = b'{"state": "open", "count": 1, "amount": "9.50", "at": "n/a", "first name": null}'


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("state == paid", [PAID]),
        ("state === 'paid'", [PAID]),
        ("state = “paid”", [PAID]),
        ("state <> paid", [OPEN]),
        ("state !~ ai", [OPEN]),
        ("$.state = paid", [PAID]),
        (".state = paid", [PAID]),
        ("$['state']=='open'", [OPEN]),
        ('"first name" = NULL', [OPEN]),
        ("$.tags[1] = b", [PAID]),
        ("tags[*] = a", [PAID]),
        ("state = paid or count = 1", [PAID, OPEN]),
        ("state=paid||count=1", [PAID, OPEN]),
        ("state=paid&&count=2", [PAID]),
        ("state = paid && count = 1", []),
        ("state = open or state = paid and count = 5", [OPEN]),
        ("(state = open or state = paid) and count = 2", [PAID]),
        ("count = 2 and(state = open or state = paid)", [PAID]),
        ("not state = paid", [OPEN]),
        ("!(count > 1)", [OPEN]),
        ("amount > 50", [PAID]),
        ('amount > "50"', [PAID]),
        ("amount <= 9.5", [OPEN]),
        ("amount = 100", [PAID]),
        ('amount = "100"', []),
        ("at > 2025", [PAID]),
        ("count > abc", []),
    ],
)
def test_common_spellings_are_understood(text: str, expected: list[bytes]) -> None:
    assert [each for each in (PAID, OPEN) if matches(text, each)] == expected


@pytest.mark.parametrize(
    "operand",
    [
        "Ann Smith",
        "O'Brien",
        "war or peace",
        "OR",
        "f(x)",
        "a)",
        "http://h/?a=b&c=d",
        "YQ==",
        "<b>",
        "make && install",
        "5 ft 3",
        "C:\\dir",
        "nan",
        "",
    ],
)
def test_an_operand_needs_no_quotes(operand: str) -> None:
    record = json.dumps({"not": operand, "@type": 1, "$key": 2}).encode()
    assert matches(f"not = {operand}", record)
    assert not matches(f"not != {operand}", record)
    assert matches("@type = 1 and $key = 2", record, key=b"3")


def test_filters_apply_to_deserialized_keys_and_values() -> None:
    key, value, numbers = (
        struct.pack(">i", 42),
        struct.pack(">d", 1.5),
        decoder_for("int", "double"),
    )
    assert matches("$key = 42 and $value > 1", value, key, numbers)
    assert not matches("$key = 42", value, key)
    assert not matches("$value > 1", struct.pack(">d", float("nan")), key, numbers)
    assert matches("$key.id = 7 and $value = null", None, b'{"id": 7}')
    assert matches("$value ~ ell", b"hello")
    assert matches("$headers.hop = 2 and $headers.a.b = null and $offset = 17", b"")


@pytest.mark.parametrize(
    ("text", "position"),
    [
        ("paid", 5),
        ("= 5", 1),
        ("a = 1 and b", 12),
        ("a = 1 or", 9),
        ("a >", 4),
        ("a => 1", 3),
        ("a =~ b", 3),
        ("a = 'b", 5),
        ("a = 'b' c", 9),
        ("(a = 1", 7),
        ("a = 1 b = 2", 9),
        ("a=1, b=2", 4),
        ("1 < a < 5", 7),
        ("a in (1, 2)", 3),
        ("a = 1 or b like 'x%'", 12),
        ("$..a = 1", 2),
        ("a[-1] = 1", 2),
        ("(" * 500, 33),
    ],
)
def test_an_invalid_filter_is_rejected_with_the_position(text: str, position: int) -> None:
    with pytest.raises(KafkaError, match=f"Invalid condition at character {position} "):
        parse(text)


def test_a_filter_shows_how_it_was_read() -> None:
    parsed = parse("state == paid or open && !(n<>5 || s='5')")
    assert str(parsed) == 'state = "paid or open" and (not (n != 5 or s = "5"))'


def test_a_long_condition_is_parsed_without_backtracking() -> None:
    # A backtracking regular expression would block the console for hours on this input.
    assert len(parse(f"a = x{' ' * 100_000}y").text) == 100_002
