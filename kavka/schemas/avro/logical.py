"""Conversion of Avro's logical types, such as dates and decimals, to and from Python or JSON
values.

The "stored" form of a value is that of the underlying Avro type, such as an int for a date.
"""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from typing import Any, Final
from uuid import UUID

from kavka.schemas.avro.model import Type
from kavka.schemas.errors import InvalidRecord, show

_MAX_PRECISION: Final = 1_000  # converting an integer to decimal digits takes quadratic time
_EPOCH: Final = datetime(1970, 1, 1)
_UNITS: Final = {"millis": timedelta(milliseconds=1), "micros": timedelta(microseconds=1)}
# The Avro types that each logical type can annotate. Nanosecond timestamps are not listed and stay
# integers, because datetime has only microsecond precision.
_KINDS: Final = {
    "decimal": ("bytes", "fixed"),
    "uuid": ("string", "fixed"),
    "date": ("int",),
    "time-millis": ("int",),
    "time-micros": ("long",),
    "timestamp-millis": ("long",),
    "timestamp-micros": ("long",),
    "local-timestamp-millis": ("long",),
    "local-timestamp-micros": ("long",),
}


def logical_type(avro: Type) -> str | None:
    """Return the name of the logical type of ``avro``, or None if it has none.

    An unknown or invalid logical type is ignored, as the Avro specification requires.
    """
    name = avro.properties.get("logicalType")
    if not isinstance(name, str) or avro.kind not in _KINDS.get(name, ()):
        return None
    if name == "decimal":
        precision, scale = avro.properties.get("precision"), avro.properties.get("scale", 0)
        if type(precision) is not int or type(scale) is not int:
            return None
        return name if 0 <= scale <= precision and 0 < precision <= _MAX_PRECISION else None
    return None if name == "uuid" and avro.kind == "fixed" and avro.size != 16 else name


def from_stored(avro: Type, logical: str, stored: Any, native: bool) -> Any:
    """Convert a value of the underlying Avro type to its logical type, such as an int to a date.

    The result is a Python object if ``native`` is true, and a string otherwise. A value that Python
    cannot represent, such as a date that is out of range, is returned unchanged.
    """
    value: Decimal | UUID | date | time
    try:
        if logical == "decimal":
            if len(stored) > _MAX_PRECISION:
                raise InvalidRecord("the decimal has too many digits")
            unscaled = int.from_bytes(stored, signed=True)
            value = Decimal(f"{unscaled}E-{avro.properties.get('scale', 0)}")
            return value if native else format(value, "f")
        if logical == "uuid":
            if avro.kind == "string":
                return UUID(stored) if native else stored
            return UUID(bytes=stored) if native else str(UUID(bytes=stored))
        value = _moment(logical, stored)
    except InvalidRecord:
        raise
    except ValueError, OverflowError:
        return stored
    return value if native else value.isoformat().replace("+00:00", "Z")


def _moment(logical: str, stored: int) -> date | time:
    if logical == "date":
        return _EPOCH.date() + timedelta(days=stored)
    family, _, unit = logical.rpartition("-")
    moment = _EPOCH + stored * _UNITS[unit]
    if family != "time":
        return moment.replace(tzinfo=UTC) if family == "timestamp" else moment
    if moment.date() != _EPOCH.date():
        raise ValueError("not a time of day")
    return moment.time()


def to_stored(avro: Type, logical: str, value: Any) -> Any:
    """Convert a value of a logical type to the underlying Avro type, such as a date to an int.

    The value may be a Python object or its JSON form. If it is neither, it is returned unchanged.
    """
    try:
        if logical == "decimal":
            is_number = isinstance(value, Decimal | str | int | float)
            return _decimal_bytes(avro, value) if is_number else value
        if logical == "uuid":
            if avro.kind == "string":
                return str(value) if isinstance(value, UUID) else value
            return UUID(str(value)).bytes if isinstance(value, UUID | str) else value
        return _moment_number(logical, value)
    except ValueError, ArithmeticError:
        if logical == "decimal":
            scale = avro.properties.get("scale", 0)
            logical = f"decimal with precision {avro.properties['precision']} and scale {scale}"
        raise InvalidRecord(f"expected a {logical}, got {show(value)}") from None


def _decimal_bytes(avro: Type, value: Decimal | str | float) -> bytes:
    context = Context(prec=avro.properties["precision"], traps=[Inexact, InvalidOperation])
    scaled = Decimal(str(value)).scaleb(avro.properties.get("scale", 0), context)
    unscaled = int(scaled.quantize(Decimal(1), context=context))
    size = (unscaled + (unscaled < 0)).bit_length() // 8 + 1
    if avro.kind == "fixed":
        size = min(avro.size, _MAX_PRECISION)
    return unscaled.to_bytes(size, signed=True)


def _parse_time_of_day(text: str) -> time:
    if text.removeprefix("T").startswith("24"):
        raise ValueError("a day ends before 24:00")  # Python would read it as 00:00
    return time.fromisoformat(text)


def _moment_number(logical: str, value: Any) -> Any:
    if logical == "date":
        day = date.fromisoformat(value) if isinstance(value, str) else value
        is_day = isinstance(day, date) and not isinstance(day, datetime)
        return (day - _EPOCH.date()).days if is_day else value
    family, _, unit = logical.rpartition("-")
    if isinstance(value, str):
        value = _parse_time_of_day(value) if family == "time" else datetime.fromisoformat(value)
    if family == "time" and isinstance(value, time):
        value = datetime.combine(_EPOCH, value)
    elif family == "time" or not isinstance(value, datetime):
        return value
    # A timestamp without a time zone is taken as UTC, so the result is the same on every machine.
    offset = value.utcoffset() if family == "timestamp" else None
    return (value.replace(tzinfo=None) - _EPOCH - (offset or timedelta())) // _UNITS[unit]
