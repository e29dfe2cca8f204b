"""Record filters, such as ``amount > 50 and (state = paid or $key = 7)``, and their evaluation.

:mod:`filter_parser` defines the syntax. If a field contains a list, the record matches when any
element of the list matches.
"""

import operator
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple

import msgspec

from kavka.client.consumer.deserializers import Decoded
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.search_text import folded
from kavka.client.json_layout import compact
from kavka.runtime.decimal_fields import DecimalFields

_NUMBER: Final = re.compile(r"[-+]?(?:\d+(?:_\d+)*(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d{1,4})?", re.ASCII)
_PADDED: Final = re.compile(r"\+|-?0\d")  # an identifier such as 007 or +4930, not a quantity
_TIME_OR_VERSION: Final = re.compile(r"\d+(?:[-:/]|\.\d+\.)\d")
_ORDERINGS: Final[Mapping[str, Callable[[Any, Any], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}

Verdict = bool | None
"""Whether a record matches. None if that depends on data that could not be decoded."""


class Subject(NamedTuple):
    """A record with its deserialized key and value."""

    record: FoundRecord
    key: Decoded | None
    value: Decoded | None

    def select(self, path: Sequence[str]) -> list[object] | None:
        """Return the values that a filter's field path, such as ``customer.country``, selects.

        The path refers to a field in the record's value, or to a built-in name such as ``$key``. If
        both exist, the field takes precedence. Return None if the path refers to a field but the
        record's value is not JSON.
        """
        root = None if self.value is None else self.value.value
        if path and not (isinstance(root, dict) and path[0] in root):
            built_in = self._built_in(path)
            if built_in is not None:
                return built_in
            if self.value is None or not self.value.is_json:
                return None
        return list(_at(root, path))

    def is_unreadable(self, path: Sequence[str]) -> bool:
        """Return whether a path leads into data that failed to decode, or that is not JSON."""
        name = path[0] if path else "$value"
        if name in ("$partition", "$offset", "$timestamp", "$headers"):
            return False
        part = self.key if name == "$key" else self.value
        if part is None or part.is_json:
            return False
        return part.error is not None or len(path) > 1 or name not in ("$key", "$value")

    def _built_in(self, path: Sequence[str]) -> list[object] | None:
        name, rest = path[0], path[1:]
        if name in ("$key", "$value"):
            part = self.key if name == "$key" else self.value
            return list(_at(None if part is None else part.value, rest))
        if name in ("$partition", "$offset", "$timestamp"):
            return list(_at(getattr(self.record, name[1:]), rest))
        if name == "$headers":
            wanted = ".".join(rest)
            values = (value for each, value in self.record.headers if each == wanted)
            return [None if each is None else each.decode(errors="replace") for each in values]
        return None


class Condition(msgspec.Struct, frozen=True):
    """One comparison, such as ``amount > 50``."""

    field: str  # as the user wrote it
    path: tuple[str, ...]
    operator: str  # =, !=, <, <=, >, >=, ~ or !~
    text: str
    number: Decimal | None  # the same operand, if it is numeric
    quoted: bool
    caseless: str = ""  # the folded operand, if case is ignored

    def ignoring_case(self) -> "Condition":
        """Return a copy in which =, !=, ~ and !~ ignore case."""
        return msgspec.structs.replace(self, caseless=folded(self.text))

    def verdict(self, subject: Subject) -> Verdict:
        """Return what :meth:`holds` returns, or None if the field cannot be read."""
        return None if subject.is_unreadable(self.path) else self.holds(subject)

    def holds(self, subject: Subject) -> bool:
        """Return whether a record satisfies the condition."""
        values = subject.select(self.path)
        if values is None:
            return False
        return any(map(self._fits, values)) != self.operator.startswith("!")

    def holds_in_field(self, value: object) -> bool:
        """Return whether a JSON object satisfies the condition, given its field ``path[0]``.

        ``value`` is ``msgspec.UNSET`` if the object has no such field.
        """
        if value is msgspec.UNSET:
            fits = False
        elif len(self.path) == 1 and type(value) is not list:
            fits = self._fits(value)
        else:
            fits = any(map(self._fits, _at(value, self.path[1:])))
        return fits != (self.operator[0] == "!")

    def _fits(self, found: object) -> bool:
        if type(found) is DecimalFields and self._fits(found.text):
            return True
        if self.operator in ("~", "!~"):
            text = _text(found)
            return self.caseless in folded(text) if self.caseless else self.text in text
        if self.operator in ("=", "!="):
            return self._equals(found)
        compare, number = _ORDERINGS[self.operator], as_number(found)
        if number is not None and self.number is not None:
            return compare(number, self.number)
        if not isinstance(found, str):
            return False
        # Compare a string with an unquoted number only if the string looks like a time or a
        # version. So "2026-03-01" > 2026 is true, but "n/a" > 50 is false.
        is_text = self.number is None or self.quoted or _TIME_OR_VERSION.match(found) is not None
        return is_text and compare(found, self.text)

    def _equals(self, found: object) -> bool:
        if found is None or isinstance(found, bool):
            return _text(found) == self.text.lower()
        if isinstance(found, str) and (
            self.quoted or _PADDED.match(found) or _PADDED.match(self.text)
        ):
            return self._is_operand(found)
        if self.number is not None:
            return as_number(found) == self.number
        return self._is_operand(_text(found))

    def _is_operand(self, text: str) -> bool:
        return self.caseless == folded(text) if self.caseless else text == self.text

    def conditions(self) -> "Iterator[Condition]":
        """Yield the conditions that the filter consists of."""
        yield self

    def __str__(self) -> str:
        escaped = self.text.replace("\\", "\\\\").replace('"', '\\"')
        is_number = self.number is not None and not self.quoted
        operand = self.text if is_number else f'"{escaped}"'
        return f"{self.field} {self.operator} {operand}"


class Combination(msgspec.Struct, frozen=True):
    """Filters joined by ``and`` or ``or``, or a single filter negated by ``not``."""

    operator: Literal["and", "or", "not"]
    operands: "tuple[Filter, ...]"

    def ignoring_case(self) -> "Combination":
        """Return a copy in which =, !=, ~ and !~ ignore case."""
        return Combination(self.operator, tuple(each.ignoring_case() for each in self.operands))

    def verdict(self, subject: Subject) -> Verdict:
        """Return what :meth:`holds` returns, or None if an unreadable field could change it."""
        verdicts = [each.verdict(subject) for each in self.operands]
        decisive = self.operator != "and"
        if decisive in verdicts:
            return self.operator == "or"
        return None if None in verdicts else self.operator != "or"

    def holds(self, subject: Subject) -> bool:
        """Return whether a record satisfies the filter."""
        results = (each.holds(subject) for each in self.operands)
        return all(results) if self.operator == "and" else any(results) == (self.operator == "or")

    def conditions(self) -> Iterator[Condition]:
        """Yield the conditions that the filter consists of."""
        for each in self.operands:
            yield from each.conditions()

    def __str__(self) -> str:
        parts = [
            str(each) if isinstance(each, Condition) else f"({each})" for each in self.operands
        ]
        return f"not {parts[0]}" if self.operator == "not" else f" {self.operator} ".join(parts)


Filter = Condition | Combination


def as_number(value: object) -> Decimal | None:
    """Convert a number or a numeric string to a Decimal. Return None for any other value.

    Decimal is used because a float would round long numeric ids.
    """
    if isinstance(value, Decimal):
        return None if value.is_nan() else value
    if isinstance(value, int):
        return None if isinstance(value, bool) else Decimal(value)
    if isinstance(value, float):
        number = Decimal(repr(value))
        return None if number.is_nan() else number
    return Decimal(value) if isinstance(value, str) and _NUMBER.fullmatch(value) else None


def _text(value: object) -> str:
    return value if isinstance(value, str) else compact(value)


def _at(root: object, path: Sequence[str]) -> Iterator[object]:
    """Yield the values that a path of field names selects, in document order.

    When the path reaches a list, every element is followed, unless the next part of the path is a
    numeric index.
    """
    stack = [(root, 0)]
    while stack:
        value, depth = stack.pop()
        name = path[depth] if depth < len(path) else None
        if isinstance(value, list):
            if name is None or not name.isdecimal():
                stack += ((each, depth) for each in reversed(value))
            elif Decimal(name) < len(value):
                stack.append((value[int(Decimal(name))], depth + 1))
        elif name is None:
            yield value
        elif isinstance(value, dict) and name in value:
            stack.append((value[name], depth + 1))
