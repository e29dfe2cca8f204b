"""Conversion between Protobuf payloads and Python or JSON values.

The JSON values follow Protobuf's standard JSON mapping, with three differences: fields keep their
declared names, 64-bit integers are numbers, and fields that do not track presence (such as plain
proto3 scalars) are included even if they have their default value.
"""

import base64
import math
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, EncodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from kavka.runtime import decimal_fields
from kavka.schemas.base import BASE64, Vocabulary
from kavka.schemas.binary import Reader, json_float, short_float32
from kavka.schemas.errors import InvalidRecord, shorten
from kavka.schemas.limits import Budget, check_depth
from kavka.schemas.protobuf.descriptors import Field, is_map, is_repeated
from kavka.schemas.protobuf.renaming import declared_name

# Matches every finite number that float() accepts.
_LIKE_A_NUMBER: Final = re.compile(r"\s*[-+]?[\d.](?:[\d.eE+-]|(?<=\d)_(?=\d))*+\s*")
_WRAPPERS: Final = frozenset(
    f"google.protobuf.{name}Value"
    for name in ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
)
_TIMESTAMP: Final = "google.protobuf.Timestamp"
_DURATION: Final = "google.protobuf.Duration"
_ANY: Final = "google.protobuf.Any"
_FIELD_MASK: Final = "google.protobuf.FieldMask"
_JSON_STRINGS: Final = (_TIMESTAMP, _DURATION, _FIELD_MASK)
_JSON_CONTAINERS: Final = {
    "google.protobuf.Struct": "fields",
    "google.protobuf.ListValue": "values",
}
_JSON_VALUE: Final = "google.protobuf.Value"
_SPECIAL: Final = {*_WRAPPERS, *_JSON_STRINGS, *_JSON_CONTAINERS, _JSON_VALUE, _ANY}
_VARINT, _FIXED64, _LENGTH_DELIMITED, _START_GROUP, _END_GROUP, _FIXED32 = range(6)


class Decoder:
    """A decoder for the Protobuf payload of one record key or value."""

    def __init__(self, pool: DescriptorPool, native: bool, budget: Budget) -> None:
        self._pool = pool
        self._native = native
        self._budget = budget

    def decode(self, descriptor: Any, payload: bytes, depth: int = 1) -> Any:
        self._budget.spend(len(payload) // 1_000)  # each nested Any copies its payload
        self._measure(descriptor, Reader(payload), depth)
        try:
            message: Any = message_factory.GetMessageClass(descriptor).FromString(payload)
        except DecodeError, UnicodeDecodeError:
            raise InvalidRecord(f"the data is not a valid {descriptor.full_name}") from None
        if not message.IsInitialized():
            missing = shorten(", ".join(message.FindInitializationErrors()))
            raise InvalidRecord(f"required fields are missing: {missing}")
        return self._message(message, depth)

    def _measure(self, descriptor: Any, reader: Reader, depth: int) -> None:
        """Scan a payload and charge the cost of parsing it to the budget.

        This must happen before the library parses the payload, because just two bytes of input can
        make the library allocate a message with a very large number of fields.
        """
        check_depth(depth)
        self._budget.spend(len(descriptor.fields) // 16 if descriptor else 0)
        while reader.remaining:
            self._budget.spend()
            number, wire_type = divmod(reader.varint(), 8)
            if wire_type == _VARINT:
                reader.varint()
            elif wire_type in (_FIXED32, _FIXED64):
                reader.take(4 if wire_type == _FIXED32 else 8)
            elif wire_type == _START_GROUP:
                self._measure(self._message_type(descriptor, number), reader, depth + 1)
            elif wire_type == _LENGTH_DELIMITED:
                data = reader.take(reader.varint())
                if inner := self._message_type(descriptor, number):
                    self._budget.spend(len(data) // 1_000)
                    self._measure(inner, Reader(data), depth + 1)
            else:
                return  # the end of a group, or an error that the parser reports

    def _message_type(self, descriptor: Any, number: int) -> Any:
        if descriptor is None or number >= 2**29:
            return None
        if field := descriptor.fields_by_number.get(number):
            return field.message_type
        try:
            return self._pool.FindExtensionByNumber(descriptor, number).message_type
        except KeyError:
            return None

    def _message(self, message: Any, depth: int) -> Any:
        check_depth(depth)
        descriptor = message.DESCRIPTOR
        if descriptor.full_name in _SPECIAL:
            return self._well_known(message, depth)
        unknown_fields: Any = UnknownFieldSet(message)
        for unknown in unknown_fields:
            field = descriptor.fields_by_number.get(unknown.field_number)
            if field and not field.enum_type and not is_map(field):
                raise InvalidRecord(
                    "the data has a different type than the field", [declared_name(field.name)]
                )
        values = {}
        for field in descriptor.fields:
            if not field.has_presence or message.HasField(field.name):
                value = getattr(message, field.name)
                values[declared_name(field.name)] = self._field(field, value, depth)
        for field, value in message.ListFields() if descriptor.extension_ranges else ():
            if field.is_extension:
                values[f"[{field.full_name}]"] = self._field(field, value, depth)
        return decimal_fields.marked(descriptor.full_name, values)

    def _field(self, field: Any, value: Any, depth: int) -> Any:
        self._budget.spend_on_text(field.full_name if field.is_extension else field.name)
        try:
            if not is_repeated(field):
                return self._single(field, value, depth)
            self._budget.spend()
            if not is_map(field):
                return [self._single(field, each, depth) for each in value]
            value_field = field.message_type.fields_by_name["value"]
            return {
                key if self._native else _json_key(key): self._single(
                    value_field, value[key], depth
                )
                for key in sorted(value, key=lambda key: (isinstance(key, bytes), key))
            }
        except InvalidRecord as error:
            error.path.insert(0, declared_name(field.name))
            raise

    def _single(self, field: Any, value: Any, depth: int) -> Any:
        self._budget.spend()
        if field.message_type is not None:
            return self._message(value, depth + 1)
        if field.enum_type is not None:
            if field.enum_type.full_name == "google.protobuf.NullValue":
                return None
            known = field.enum_type.values_by_number.get(value)
            self._budget.spend_on_text(known.name if known else "")
            return declared_name(known.name) if known else value
        if isinstance(value, bytes) and field.type == Field.TYPE_STRING:
            raise InvalidRecord("a string is not valid UTF-8")
        if isinstance(value, float) and not self._native:
            return json_float(short_float32(value) if field.type == Field.TYPE_FLOAT else value)
        return self._bytes(value) if isinstance(value, bytes) else value

    def _bytes(self, value: bytes) -> bytes | str:
        return value if self._native else base64.b64encode(value).decode()

    def _well_known(self, message: Any, depth: int) -> Any:
        name = message.DESCRIPTOR.full_name
        try:
            if name == _ANY:
                return self._any(message, depth)
            if self._native and name == _TIMESTAMP:
                return message.ToDatetime().replace(tzinfo=UTC)
            if self._native and name == _DURATION:
                return message.ToTimedelta()
            if name in _JSON_STRINGS:
                return message.ToJsonString()
            if name == _JSON_VALUE:
                field_name = message.WhichOneof("kind") or "null_value"
            else:
                field_name = _JSON_CONTAINERS.get(name, "value")
            field = message.DESCRIPTOR.fields_by_name[field_name]
            return self._field(field, getattr(message, field_name), depth)
        except InvalidRecord:
            raise
        except (ValueError, OverflowError, AttributeError, KeyError, TypeError) as error:
            raise InvalidRecord(f"invalid {name}: {shorten(str(error))}") from None

    def _any(self, message: Any, depth: int) -> dict[str, Any]:
        if not message.type_url and not message.value:
            return {}
        try:
            descriptor = self._pool.FindMessageTypeByName(message.type_url.rpartition("/")[2])
        except KeyError:
            return {"@type": message.type_url, "value": self._bytes(message.value)}
        value = self.decode(descriptor, message.value, depth + 1)
        fields = {"value": value} if descriptor.full_name in _SPECIAL else value
        return {"@type": message.type_url, **fields}


def vocabulary(messages: Iterable[Any]) -> Vocabulary | None:
    """Return the texts that a decoder can add to the strings of a payload, if they are known."""
    found: Vocabulary = set()
    waiting, seen = list(messages), set()
    while waiting:
        message = waiting.pop()
        if message.full_name in (_ANY, _FIELD_MASK) or message.extension_ranges:
            return None
        if message.full_name in seen:
            continue
        seen.add(message.full_name)
        for field in message.fields:
            found.add(declared_name(field.name))
            if field.message_type is not None:
                waiting.append(field.message_type)
            elif field.enum_type is not None and field.enum_type.full_name not in seen:
                seen.add(field.enum_type.full_name)
                found.update(declared_name(each.name) for each in field.enum_type.values)
            elif field.type == Field.TYPE_BYTES:
                found.add(BASE64)
    return found


class StandardDecoder(Decoder):
    """A decoder to Protobuf's standard JSON mapping, with default values included."""

    def __init__(self, pool: DescriptorPool, budget: Budget, declared_names: bool) -> None:
        super().__init__(pool, False, budget)
        self._declared_names = declared_names

    def _message(self, message: Any, depth: int) -> Any:
        values = super()._message(message, depth)
        if self._declared_names or message.DESCRIPTOR.full_name in _SPECIAL:
            return values
        names = {field.name: field.json_name for field in message.DESCRIPTOR.fields}
        renamed = {names.get(name, name): value for name, value in values.items()}
        return renamed if len(renamed) == len(values) else values  # JSON names can collide

    def _single(self, field: Any, value: Any, depth: int) -> Any:
        if field.cpp_type in (field.CPPTYPE_INT64, field.CPPTYPE_UINT64):
            return str(value)
        return super()._single(field, value, depth)


def encode(pool: DescriptorPool, descriptor: Any, value: Any, budget: Budget) -> bytes:
    """Encode a value as the Protobuf message type ``descriptor``.

    The value may be a JSON or Python value, or an instance of a generated message class.
    """
    if isinstance(value, Message):
        if descriptor.full_name != value.DESCRIPTOR.full_name:
            raise InvalidRecord(
                f"expected {descriptor.full_name}, got {value.DESCRIPTOR.full_name}"
            )
        payload = value.SerializePartialToString()
        Decoder(pool, True, budget).decode(descriptor, payload)
        return payload
    if not isinstance(value, Mapping) and descriptor.full_name not in _SPECIAL:
        raise InvalidRecord(f"expected an object with the fields of {descriptor.full_name}")
    message = message_factory.GetMessageClass(descriptor)()
    try:
        json_format.ParseDict(_to_json(value, budget, 1), message, descriptor_pool=pool)
        return message.SerializeToString(deterministic=True)
    except (json_format.Error, EncodeError, TypeError, ValueError, AttributeError) as error:
        raise InvalidRecord(shorten(" ".join(str(error).split()))) from None


def _json_key(key: Any) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


class _Fraction(float):
    """A number that an integer field must refuse, even if its nearest float is whole."""

    def is_integer(self) -> bool:
        return False


class _NumberText(str):
    """A number in quotes, which ``json_format`` would pass to an integer field through a float."""

    def __int__(self) -> int:
        with suppress(InvalidOperation):
            number = Decimal(self)
            if number.copy_abs() < 2**64 and number == number.to_integral_value():
                return int(number)
        raise json_format.ParseError(f"{self} is not a 64-bit integer")


def _text(text: str) -> str:
    return _NumberText(text) if _LIKE_A_NUMBER.fullmatch(text) else text


def _to_json(value: Any, budget: Budget, depth: int) -> Any:
    budget.spend()
    if isinstance(value, Mapping):
        check_depth(depth)
        return {
            _text(_json_key(key)): _to_json(each, budget, depth + 1) for key, each in value.items()
        }
    if isinstance(value, list | tuple):
        check_depth(depth)
        return [_to_json(each, budget, depth + 1) for each in value]
    if isinstance(value, bytes | bytearray):
        return base64.b64encode(value).decode()
    if isinstance(value, datetime):
        return (value if value.tzinfo else value.replace(tzinfo=UTC)).isoformat()
    if isinstance(value, timedelta):
        seconds, microseconds = divmod(abs(value) // timedelta(microseconds=1), 1_000_000)
        return f"{'-' if value < timedelta() else ''}{seconds}.{microseconds:06}s"
    if isinstance(value, Decimal):
        # A 64-bit integer may be written with a fraction or an exponent. A float would round it.
        is_long = value.is_finite() and 2**53 <= value.copy_abs() < 2**64
        if is_long and value == value.to_integral_value():
            return int(value)
        if value.is_finite() and math.isinf(float(value)):
            raise InvalidRecord(f"{shorten(str(value))} is out of range")
        if value.is_finite() and value != value.to_integral_value():
            return _Fraction(value)
        value = float(value)
    if isinstance(value, str):
        return _text(value)
    return json_float(value) if isinstance(value, float) else value
