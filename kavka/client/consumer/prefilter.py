"""A fast test that rules out records by their bytes, before any object is built for them.

The prefilter never decides that a record matches. It passes every record that could, and the
:class:`~kavka.client.consumer.matching.Matcher` decides. So each rule here must be a
necessary condition for a match, and whatever is in doubt passes. That includes values that a filter
cannot parse, because the matcher counts them.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from operator import attrgetter
from typing import Any, Final

import msgspec

from kavka.client.consumer.deserializers import AUTO, RecordDecoder
from kavka.client.consumer.filters import Condition, Filter
from kavka.client.consumer.search_text import Needles, SearchText
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import BatchHeader, parse_records
from kavka.protocol.records.record import Record, long_varint
from kavka.runtime.exact_json import as_written

_SCHEMA_HEADER: Final = b"_schema_id"  # the end of both header names that carry a schema id
_ID_BYTES: Final = 17  # the longest schema id at the start of a key or value
_FIELD_NAME: Final = re.compile(r'(?!\$)[^"\\\x00-\x1f\ud800-\udfff]+')  # what msgspec can select

_FieldTest = Callable[[Any], bool]


class Prefilter:
    """A selector of the records in a batch that may match a search."""

    def __init__(
        self, needles: Needles, value_test: Callable[[bytes], bool] | None, has_schemas: bool
    ) -> None:
        self._needles = needles
        self._value_test = value_test
        self._schema_id_of: Callable[[bytes], object] | None = None
        if has_schemas:
            from kavka.schemas.wire import schema_id_of

            self._schema_id_of = schema_id_of

    def candidates(self, data: bytes, header: BatchHeader) -> list[Record] | None:
        """Return the records of a decompressed batch that may match.

        Return None if the caller must decode the whole batch, which reports what is wrong with it.
        """
        if self._schema_id_of is not None and _SCHEMA_HEADER in data:
            return None
        needles = tuple(each for each in self._needles if each.search(data))
        try:
            if self._needles and not needles and self._schema_id_of is None:
                return [] if _end_of_records(data, header.records_count) == len(data) else None
            spans = self._spans(data, header.records_count, needles)
            if spans is None:
                return None
            if not spans:
                return []
            return list(parse_records(b"".join(spans), header._replace(records_count=len(spans))))
        except IndexError, KafkaError:
            return None

    def _spans(self, data: bytes, count: int, needles: Needles) -> list[bytes] | None:
        """Return the encoded records that may match, or None if the batch is malformed.

        This loop runs for every record of a search, so it reads short varints inline.
        """
        spans = []
        value_test, schema_id_of = self._value_test, self._schema_id_of
        needs_needle = bool(self._needles)
        end = 0
        for _ in range(count):
            start = end
            raw = data[start]
            at = start + 1
            if raw >= 0x80:
                if (byte := data[at]) < 0x80:
                    raw += (byte << 7) - 0x80
                    at += 1
                else:
                    raw, at = long_varint(data, at, raw, 5)
            end = at + (raw >> 1)
            if raw & 1:
                return None
            at += 1  # attributes
            while data[at] >= 0x80:  # timestamp delta
                at += 1
            at += 1
            while data[at] >= 0x80:  # offset delta
                at += 1
            raw = data[at + 1]
            at += 2
            if raw >= 0x80:
                raw, at = long_varint(data, at, raw, 5)
            if raw > 1:  # the key is neither empty nor null
                if schema_id_of and data[at] < 2 and schema_id_of(data[at : at + (raw >> 1)]):
                    spans.append(data[start:end])
                    continue
                at += raw >> 1
            raw = data[at]
            at += 1
            if raw >= 0x80:
                if (byte := data[at]) < 0x80:
                    raw += (byte << 7) - 0x80
                    at += 1
                else:
                    raw, at = long_varint(data, at, raw, 5)
            stop = at + (raw >> 1)
            if stop >= end:
                return None
            if schema_id_of and data[at] < 2 and schema_id_of(data[at : min(stop, at + _ID_BYTES)]):
                spans.append(data[start:end])
                continue
            if needs_needle:
                for needle in needles:
                    if needle.search(data, start, end):
                        break
                else:
                    continue
            if value_test is None or value_test(data[at:stop]):
                spans.append(data[start:end])
        return spans if end == len(data) else None


def _end_of_records(data: bytes, count: int) -> int:
    """Return the position after ``count`` records, going by their lengths alone."""
    at = 0
    for _ in range(count):
        raw = data[at]
        if raw < 0x80:
            at += 1 + (raw >> 1)
        elif (byte := data[at + 1]) < 0x80:
            at += (raw >> 1) + (byte << 6) - 62  # two bytes of length, less the continuation bit
        else:
            raw, at = long_varint(data, at + 1, raw, 5)
            at += raw >> 1
    return at


def _is_verbatim(decoder: RecordDecoder, topic: str) -> tuple[bool, bool]:
    """Return whether the keys, and whether the values, are matched as they are stored."""
    if topic.startswith("__"):  # internal topics have formats of their own
        return False, False
    return decoder.is_verbatim("key"), decoder.is_verbatim("value")


def prefilter_for(
    topic: str,
    decoder: RecordDecoder,
    *,
    key: SearchText | None,
    contains: SearchText | None,
    where: Filter | None,
) -> Prefilter | None:
    """Return the prefilter for a search's criteria, or None if they rule out nothing by bytes."""
    plain_keys, plain_values = _is_verbatim(decoder, topic)
    choices: list[Needles] = []
    value_test = None
    if key and plain_keys:
        choices.append(key.needles)
    if contains and plain_keys and plain_values:
        choices.append(contains.needles)
    if where is not None and plain_values and decoder.names[1] != "string":
        value_test = _value_test(where)
    needles = max(filter(None, choices), key=lambda each: len(each[0].pattern), default=())
    if not needles and value_test is None:
        return None
    return Prefilter(needles, value_test, decoder.has_registry and AUTO in decoder.names)


def _is_on_field(condition: Condition) -> bool:
    return bool(condition.path) and _FIELD_NAME.fullmatch(condition.path[0]) is not None


def _value_test(where: Filter) -> Callable[[bytes], bool] | None:
    """Return a test that parses only the JSON fields that ``where`` names."""
    names = dict.fromkeys(each.path[0] for each in where.conditions() if _is_on_field(each))
    attributes = {name: f"field{index}" for index, name in enumerate(names)}
    test = _field_test(where, attributes)
    if test is None:
        return None
    fields = msgspec.defstruct(
        "Fields",
        [(attribute, Any, msgspec.UNSET) for attribute in attributes.values()],
        rename={attribute: name for name, attribute in attributes.items()},
        gc=False,
    )
    # How a number was written matters only when it is compared as text.
    is_numeric = all(c.number is not None and "~" not in c.operator for c in where.conditions())
    decode = msgspec.json.Decoder(fields, float_hook=Decimal if is_numeric else as_written).decode

    def may_match(value: bytes) -> bool:
        try:
            # The parser does not check the UTF-8 of the fields that it skips.
            return test(decode(value if value.isascii() else value.decode()))
        except msgspec.DecodeError, ValueError, ArithmeticError, RecursionError:
            return True  # it may be an array, or JSON that only the matcher can read

    return may_match


def _field_test(where: Filter, attributes: dict[str, str]) -> _FieldTest | None:
    """Return a test of the parsed fields that every match passes, or None if there is none.

    ``not`` has none. A value may be invalid in a part that was skipped, and then every condition
    on its fields is false.
    """
    if isinstance(where, Condition):
        if not _is_on_field(where):
            return None
        field, holds = attrgetter(attributes[where.path[0]]), where.holds_in_field
        is_exact = where.operator == "=" and where.number is None and not where.caseless
        if is_exact and len(where.path) == 1:  # the usual search for an id
            text = where.text
            return lambda fields: (
                each == text if type(each := field(fields)) is str else holds(each)
            )
        return lambda fields: holds(field(fields))
    tests = [test for each in where.operands if (test := _field_test(each, attributes))]
    if where.operator == "and" and tests:
        return lambda fields: all(test(fields) for test in tests)
    if where.operator == "or" and len(tests) == len(where.operands):
        return lambda fields: any(test(fields) for test in tests)
    return None
