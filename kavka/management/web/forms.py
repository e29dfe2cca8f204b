"""The values of form fields: names, integers, and amounts with a unit, such as 7 days."""

import re
from collections.abc import Collection, Mapping
from fractions import Fraction
from typing import Final

import msgspec
from msgspec import inspect

from kavka.management.problems import Problem
from kavka.runtime.texts import tr

INT32_MAX: Final = 2**31 - 1
INT64_MAX: Final = 2**63 - 1
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,30}")
_GROUPED: Final = re.compile(r"\s*[+-]?[1-9][0-9]{0,2}(,[0-9]{3})+(\.[0-9]+)?\s*")
_SHOWN_MAX: Final = 40


type Units = Mapping[str, int]
"""A mapping from unit symbols to their sizes, in ascending order. The first unit has size 1."""

DURATIONS: Final[Units] = {"ms": 1, "s": 1_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
SIZES: Final[Units] = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}

_NUMBER: Final = re.compile(r"-?[0-9]{1,20}(\.[0-9]{1,20})?")


def chosen_name(text: str, listed: Collection[str]) -> str:
    """Return the name in a field that the page can fill with one of ``listed``, or the user types.

    A listed name is exact, even if it ends with a space. A typed name loses its stray spaces.
    """
    if text in listed:
        return text
    for name in listed:
        if _without_line_breaks(name) == _without_line_breaks(text):
            return name
    return text.strip()


def _without_line_breaks(text: str) -> str:
    """Remove the line breaks, which browsers drop from text fields and change in hidden ones."""
    return text.replace("\r", "").replace("\n", "")


def ungrouped(text: str) -> str:
    """Remove the commas from a number such as 1,200. Other text, such as 1,5, is unchanged."""
    return text.replace(",", "") if _GROUPED.fullmatch(text) else text


def converted[Request: msgspec.Struct](
    inputs: Mapping[str, object], kind: type[Request]
) -> Request:
    """Convert form fields to a request of the API. Raises msgspec.ValidationError."""
    values = dict(inputs)
    struct = inspect.type_info(kind)
    assert isinstance(struct, inspect.StructType)
    for field in struct.fields:
        types = field.type.types if isinstance(field.type, inspect.UnionType) else (field.type,)
        is_number = any(isinstance(each, inspect.IntType | inspect.FloatType) for each in types)
        if is_number and isinstance(text := values.get(field.encode_name), str):
            values[field.encode_name] = ungrouped(text)
    return msgspec.convert(values, kind, strict=False)


def integer(text: str, field: str, minimum: int = 0, maximum: int = INT32_MAX) -> int:
    """Return the integer in a form field. Raises Problem if it is invalid or out of range."""
    text = ungrouped(text)
    if _INTEGER.fullmatch(text.strip()) and minimum <= int(text) <= maximum:
        return int(text)
    message = tr(
        "%(value)s is not an integer between %(minimum)s and %(maximum)s",
        value=repr(text[:_SHOWN_MAX]),
        minimum=minimum,
        maximum=maximum,
    )
    raise Problem(400, "INVALID_REQUEST", message, field)


def split_amount(amount: int, units: Units) -> tuple[str, str]:
    """Convert ``amount`` to a number and a unit, using the largest unit that divides it exactly."""
    exact = [name for name, size in units.items() if amount > 0 and amount % size == 0]
    unit = exact[-1] if exact else next(iter(units))
    return str(amount // units[unit]), unit


def parse_number(text: str, field: str) -> Fraction:
    """Parse a decimal number exactly. Raises Problem."""
    text = ungrouped(text)
    if not _NUMBER.fullmatch(text):
        message = tr("%(value)s is not a number such as 12 or 1.5", value=repr(text))
        raise Problem(400, "INVALID_REQUEST", message, field)
    return Fraction(text)


def parse_amount(text: str, unit: str, units: Units, field: str) -> int:
    """Convert a number in ``unit`` to the smallest unit. Raises Problem.

    A negative number is a special value, such as -1 for no limit, so its unit is ignored.
    """
    smallest = next(iter(units))
    if unit and unit not in units:
        raise Problem(400, "INVALID_REQUEST", tr("Unknown unit %(unit)s", unit=repr(unit)), field)
    number = parse_number(text, field)
    amount = number if number < 0 else number * units[unit or smallest]
    if amount.denominator != 1:
        message = tr(
            "%(value)s is not a whole number of %(unit)s", value=f"{text} {unit}", unit=smallest
        )
        raise Problem(400, "INVALID_REQUEST", message, field)
    return int(amount)
