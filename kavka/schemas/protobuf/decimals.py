"""Conversion between numbers and ``confluent.type.Decimal``, which Kafka Connect writes."""

from collections.abc import Mapping
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from kavka.schemas.errors import InvalidRecord, show
from kavka.schemas.limits import check_depth
from kavka.schemas.protobuf.descriptors import Field, is_map, is_repeated

_DIGITS_MAX: Final = 1_000  # converting an integer to decimal digits takes quadratic time
_FIELDS: Final = {
    "value": Field.TYPE_BYTES,
    "precision": Field.TYPE_UINT32,
    "scale": Field.TYPE_INT32,
}


def is_decimal(descriptor: Any) -> bool:
    if descriptor.full_name != "confluent.type.Decimal":
        return False
    return {each.name: each.type for each in descriptor.fields if not is_repeated(each)} == _FIELDS


def as_text(message: Any) -> str:
    """Return a decimal message as a number in a string, as Avro's decimals are shown."""
    if len(message.value) > _DIGITS_MAX:
        raise InvalidRecord("the decimal has too many digits")
    text = f"{int.from_bytes(message.value, signed=True)}E{-message.scale}"
    return format(Decimal(text), "f") if 0 <= message.scale <= _DIGITS_MAX else text


def expanded(descriptor: Any, value: Any, depth: int = 1) -> Any:
    """Return a message's value in which each decimal that is given as a number has its fields."""
    if descriptor is None or descriptor.file.package == "google.protobuf":
        return value
    if isinstance(value, str | int | float | Decimal):
        return _fields(value) if is_decimal(descriptor) else value
    check_depth(depth)
    if isinstance(value, list | tuple):
        return [expanded(descriptor, each, depth + 1) for each in value]
    if not isinstance(value, Mapping):
        return value
    result = dict(value)
    for field in descriptor.fields:
        for name in {field.name, field.json_name} & result.keys() if field.message_type else ():
            if is_map(field) and isinstance(result[name], Mapping):
                kind = field.message_type.fields_by_name["value"].message_type
                result[name] = {k: expanded(kind, v, depth + 1) for k, v in result[name].items()}
            else:
                result[name] = expanded(field.message_type, result[name], depth + 1)
    return result


def _fields(value: object) -> dict[str, Any]:
    try:
        sign, digits, exponent = Decimal(str(value)).as_tuple()
        if not isinstance(exponent, int) or len(digits) > _DIGITS_MAX:
            raise InvalidOperation
    except InvalidOperation:
        raise InvalidRecord(f"expected a decimal, got {show(value)}") from None
    unscaled = int(Decimal((sign, digits, 0)))
    data = unscaled.to_bytes((unscaled + (unscaled < 0)).bit_length() // 8 + 1, signed=True)
    return {"value": data, "precision": len(digits), "scale": -exponent}
