"""Validation of Python or JSON values, and their encoding in Avro's binary format."""

import base64
import math
import re
import struct
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from kavka.schemas.avro.defaults import default_value
from kavka.schemas.avro.logical import logical_type, to_stored
from kavka.schemas.avro.model import INTEGER_RANGES, NO_DEFAULT, Field, Type
from kavka.schemas.binary import zigzag
from kavka.schemas.errors import AmbiguousValue, InvalidRecord, show
from kavka.schemas.limits import Budget, check_depth

# The order in which a union's branches are tried, lowest rank first. Unlisted kinds have rank 0.
# The listed kinds come later because they may round a number or interpret a string as base64.
_BRANCH_RANKS: Final = {"double": 2, "float": 3, "bytes": 4, "fixed": 4}
_DOUBLE_DIGITS: Final = 15  # a double holds every number with this many digits
_PLAIN_DECIMAL: Final = re.compile(r"[-+]?[0-9]+\.[0-9]+")


def encode(
    root: Type, value: Any, budget: Budget, standard_json: bool = False, assumed: bool = False
) -> bytes:
    if root.kind == "bytes":  # Confluent's serializers write top-level bytes without a length
        return _bytes(_stored(root, value, standard_json, assumed))
    return _Encoder(budget, standard_json, assumed).write(root, value, 1)


class _Encoder:
    def __init__(self, budget: Budget, standard_json: bool, assumed: bool) -> None:
        self._assumed = assumed
        self._standard_json = standard_json
        self._budget = budget

    def write(self, avro: Type, value: Any, depth: int) -> bytes:
        self._budget.spend(1 + len(avro.symbols) // 100)
        if avro.kind == "union":
            return self._union(avro, value, depth)
        if avro.kind == "record" and isinstance(value, Mapping):
            return self._record(avro, value, depth)
        if avro.kind == "array" and isinstance(value, list | tuple):
            items = [self._member(avro.children[0], *each, depth) for each in enumerate(value)]
        elif avro.kind == "map" and isinstance(value, Mapping):
            items = [
                _string(key) + self._member(avro.children[0], key, each, depth)
                for key, each in value.items()
            ]
        else:
            return _scalar(avro, _stored(avro, value, self._standard_json, self._assumed))
        return b"".join([zigzag(len(items)), *items, b"\0"]) if items else b"\0"

    def _member(self, avro: Type, key: str | int, value: Any, depth: int) -> bytes:
        check_depth(depth)
        try:
            return self.write(avro, value, depth + 1)
        except InvalidRecord as error:
            error.path.insert(0, key)
            raise

    def _record(self, record: Type, value: Mapping[Any, Any], depth: int) -> bytes:
        for name in value:
            if name not in record.fields:
                raise InvalidRecord(f"{record} has no field {show(name)}")
        return b"".join(
            [
                self._member(
                    field.type, name, value[name] if name in value else self._default(field), depth
                )
                for name, field in record.fields.items()
            ]
        )

    def _default(self, field: Field) -> Any:
        if field.default is not NO_DEFAULT:
            return default_value(field.type, field.default, self._budget)
        if field.type.kind == "union" and any(each.kind == "null" for each in field.type.children):
            return None
        raise InvalidRecord("the field is missing and has no default", [field.name])

    def _union(self, union: Type, value: Any, depth: int) -> bytes:
        """Encode a value with the first branch of the union that accepts it.

        The value can also select a branch by name, in the form ``{name: x}`` or ``(name, x)``.
        """
        self._budget.spend(len(union.children) // 8)
        branches = sorted(enumerate(union.children), key=lambda each: _rank(each[1], value))
        attempts = [(index, branch, value) for index, branch in branches]
        pair = next(iter(value.items())) if isinstance(value, dict) and len(value) == 1 else value
        if isinstance(pair, tuple) and len(pair) == 2:
            attempts[:0] = [
                (index, branch, pair[1]) for index, branch in branches if branch.label == pair[0]
            ]
        errors = []
        for index, branch, candidate in attempts:
            if (branch.kind == "null") != (candidate is None):
                continue
            try:
                return zigzag(index) + self.write(branch, candidate, depth)
            except AmbiguousValue:
                raise
            except InvalidRecord as error:
                errors.append(error)
        closest = max(errors, key=lambda error: len(error.path), default=None)
        if closest and (closest.path or len(errors) == 1):
            raise closest
        raise InvalidRecord(f"expected {union}, got {show(value)}")


def _rank(branch: Type, value: Any) -> int:
    if isinstance(value, Decimal | int) and logical_type(branch) == "decimal":
        # A decimal goes before a float or double if the number is a Python Decimal or is too long.
        is_long = len(Decimal(value).as_tuple().digits) > _DOUBLE_DIGITS
        if is_long or type(value) is Decimal:
            return 1
    return _BRANCH_RANKS.get(branch.kind, 0)


def _stored(avro: Type, value: Any, standard_json: bool, assumed: bool) -> Any:
    logical = logical_type(avro)
    is_binary = standard_json and avro.kind in ("bytes", "fixed") and isinstance(value, str)
    if is_binary and assumed and logical == "decimal" and _PLAIN_DECIMAL.fullmatch(value):
        raise AmbiguousValue(
            f"{show(value)} is ambiguous; set the reader property json.encoding=plain if it is a "
            "number, or json.encoding=confluent if each character is a byte"
        )
    if is_binary and (logical != "uuid" or len(value) == avro.size):
        try:
            return value.encode("latin-1")
        except UnicodeEncodeError:
            raise InvalidRecord(f"expected one character per byte, got {show(value)}") from None
    return to_stored(avro, logical, value) if logical else value


def _scalar(avro: Type, value: Any) -> bytes:
    match avro.kind, value:
        case "null", None:
            return b""
        case "boolean", bool():
            return bytes([value])
        case _, bool():
            pass  # a bool is an int in Python, but not a number in Avro
        case "int" | "long", int():
            if int(value) not in INTEGER_RANGES[avro.kind]:
                raise InvalidRecord(f"{show(value)} is out of range for {avro.kind}")
            return zigzag(value)
        case "float" | "double", int() | float() | Decimal() | "NaN" | "Infinity" | "-Infinity":
            return _float(avro.kind, value)
        case "string", str():
            return _string(value)
        case "enum", str():
            if value not in avro.symbols:
                raise InvalidRecord(f"{show(value)} is not one of {show(avro.symbols)}")
            return zigzag(avro.symbols.index(value))
        case "bytes", _:
            data = _bytes(value)
            return zigzag(len(data)) + data
        case "fixed", _:
            data = _bytes(value)
            if len(data) != avro.size:
                raise InvalidRecord(f"expected {avro.size} bytes, got {len(data)}")
            return data
    raise InvalidRecord(f"expected {avro}, got {show(value)}")


def _float(kind: str, value: float | Decimal | str) -> bytes:
    with suppress(OverflowError):
        number = float(value)
        if not (math.isinf(number) and isinstance(value, Decimal) and value.is_finite()):
            return struct.pack("<f" if kind == "float" else "<d", number)
    raise InvalidRecord(f"{show(value)} is out of range for {kind}")


def _string(value: Any) -> bytes:
    if not isinstance(value, str):
        raise InvalidRecord(f"expected string, got {show(value)}")
    try:
        data = value.encode()
    except UnicodeEncodeError:
        raise InvalidRecord("the string contains an unpaired surrogate") from None
    return zigzag(len(data)) + data


def _bytes(value: Any) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    try:
        return base64.b64decode(value, validate=True)
    except ValueError, TypeError:
        raise InvalidRecord(f"expected bytes or a base64 string, got {show(value)}") from None
