"""Decimals that Kafka Connect writes as a message with an unscaled value and a scale."""

import base64
from decimal import Decimal
from typing import Any, Final

_TYPES: Final = ("confluent.type.Decimal", ".VariableScaleDecimal")  # the second is Debezium's
_BASE64_MAX: Final = 1_000  # converting an integer to decimal digits takes quadratic time
_PLAIN_SCALE_MAX: Final = 40  # with an exponent, a few bytes cannot become a long text


class DecimalFields(dict[str, Any]):
    """A decimal's decoded fields. Programs get them as an object, and people see the number."""

    @property
    def text(self) -> str:
        """The number, with all its digits."""
        unscaled = int.from_bytes(base64.b64decode(self["value"]), signed=True)
        text = f"{unscaled}E{-self['scale']}"
        return format(Decimal(text), "f") if 0 <= self["scale"] <= _PLAIN_SCALE_MAX else text


def marked(type_name: str, fields: dict[Any, Any]) -> dict[Any, Any]:
    """Return a decoded message, as :class:`DecimalFields` if it is a decimal."""
    if not type_name.endswith(_TYPES) or fields.keys() - {"precision"} != {"value", "scale"}:
        return fields
    value = fields["value"]
    if type(fields["scale"]) is not int or not isinstance(value, str) or len(value) > _BASE64_MAX:
        return fields
    try:
        base64.b64decode(value, validate=True)
    except ValueError:
        return fields
    return DecimalFields(fields)


def with_numbers(value: object) -> object:
    """Return a copy of a decoded value in which each decimal is a number in a string."""
    if isinstance(value, DecimalFields):
        return value.text
    if isinstance(value, dict):
        return {name: with_numbers(each) for name, each in value.items()}
    return [with_numbers(each) for each in value] if isinstance(value, list) else value
