"""Decoding of Avro's binary format, with bounded time and memory."""

import base64
import re
import struct
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from kavka.runtime import decimal_fields
from kavka.schemas.avro.logical import from_stored, logical_type
from kavka.schemas.avro.model import INTEGER_RANGES, Type
from kavka.schemas.base import BASE64, Vocabulary
from kavka.schemas.binary import Reader, json_float, short_float32
from kavka.schemas.errors import InvalidRecord
from kavka.schemas.limits import Budget, check_depth

_UUID: Final = re.compile(r"[-\da-f]*", re.IGNORECASE)
_JSON_TYPES: Final = {
    **dict.fromkeys(("int", "long", "float", "double"), "number"),
    **dict.fromkeys(("string", "bytes", "fixed", "enum"), "string"),
    **dict.fromkeys(("record", "map"), "object"),
}


def decode(
    root: Type, payload: bytes, native: bool, budget: Budget, standard_json: bool = False
) -> Any:
    reader = Reader(payload)
    decoder = (_StandardDecoder if standard_json else _Decoder)(reader, native, budget)
    if root.kind == "bytes":  # Confluent's serializers write top-level bytes without a length
        return decoder.convert(root, payload)
    value = decoder.read(root, 1)
    if reader.remaining:
        raise InvalidRecord(f"the data continues after the value ({reader.remaining:,} bytes)")
    return value


def vocabulary(root: Type) -> Vocabulary:
    """Return the texts that :func:`decode` can add to the strings of a payload."""
    found: Vocabulary = set()
    waiting, seen = [root], {root}
    while waiting:
        avro = waiting.pop()
        found.update(avro.fields, avro.symbols, (each.label for each in avro.children))
        if avro.kind in ("bytes", "fixed") and (logical := logical_type(avro)) != "decimal":
            found.add(_UUID if logical else BASE64)
        children = {*avro.children, *(each.type for each in avro.fields.values())} - seen
        seen |= children
        waiting += children
    return found


class _Decoder:
    def __init__(self, reader: Reader, native: bool, budget: Budget) -> None:
        self._reader = reader
        self._native = native
        self._budget = budget
        self._json_types: dict[Type, Counter[str]] = {}

    def read(self, avro: Type, depth: int) -> Any:
        self._budget.spend()
        if avro.kind == "union":
            return self._union(avro, depth)
        if avro.kind not in ("record", "array", "map"):
            return self.convert(avro, self._scalar(avro))
        check_depth(depth)
        values = {}
        for key, child in self._members(avro):
            try:
                values[key] = self.read(child, depth + 1)
            except InvalidRecord as error:
                error.path.insert(0, key)
                raise
        if avro.kind == "array":
            return list(values.values())
        return decimal_fields.marked(avro.name, values)

    def convert(self, avro: Type, value: Any) -> Any:
        """Convert a decoded value according to its logical type, if it has one.

        Unless the decoder returns native Python objects, the result is also made JSON-compatible.
        """
        if avro.properties and (logical := logical_type(avro)):
            self._budget.spend(avro.properties["precision"] // 32 if logical == "decimal" else 0)
            value = from_stored(avro, logical, value, self._native)
        if self._native:
            return value
        if isinstance(value, float):
            return json_float(short_float32(value) if avro.kind == "float" else value)
        return base64.b64encode(value).decode() if isinstance(value, bytes) else value

    def _members(self, avro: Type) -> Iterator[tuple[str | int, Type]]:
        """Yield the key (or index) and the type of each member of an Avro record, array or map.

        The caller must read each member's value from the payload before it takes the next member.
        """
        if avro.kind == "record":
            for name, field in avro.fields.items():
                self._budget.spend_on_text(name)
                yield name, field.type
            return
        total = 0
        while count := self._reader.zigzag():
            if count < 0:
                count = -count
                self._reader.zigzag()  # the block's size in bytes
            for index in range(total, total + count):
                yield index if avro.kind == "array" else self._string(), avro.children[0]
            total += count

    def _union(self, union: Type, depth: int) -> Any:
        """Read a union's value.

        If the result is meant for JSON and another branch of the union has the same JSON type, the
        value is wrapped as ``{branch_name: value}`` to show which branch it belongs to.
        """
        branch = union.children[self._index(len(union.children), "union branch")]
        value = self.read(branch, depth)
        if self._native:
            return value
        if union not in self._json_types:
            self._json_types[union] = Counter(map(_json_type, union.children))
        if self._json_types[union][_json_type(branch)] == 1:
            return value
        self._budget.spend_on_text(branch.label)
        return {branch.label: value}

    def _scalar(self, avro: Type) -> Any:
        reader = self._reader
        match avro.kind:
            case "string":
                return self._string()
            case "int" | "long":
                number = reader.zigzag()
                if number not in INTEGER_RANGES[avro.kind]:
                    raise InvalidRecord(f"{number} is out of range for {avro.kind}")
                return number
            case "boolean":
                byte = reader.take(1)[0]
                if byte > 1:
                    raise InvalidRecord(f"the byte {byte} is not a boolean")
                return byte == 1
            case "float":
                return struct.unpack("<f", reader.take(4))[0]
            case "double":
                return struct.unpack("<d", reader.take(8))[0]
            case "bytes":
                return reader.take(reader.zigzag())
            case "fixed":
                return reader.take(avro.size)
            case "enum":
                symbol = avro.symbols[self._index(len(avro.symbols), "enum symbol")]
                self._budget.spend_on_text(symbol)
                return symbol
        return None

    def _string(self) -> str:
        try:
            return self._reader.take(self._reader.zigzag()).decode()
        except UnicodeDecodeError:
            raise InvalidRecord("a string is not valid UTF-8") from None

    def _index(self, count: int, what: str) -> int:
        index = self._reader.zigzag()
        if not 0 <= index < count:
            raise InvalidRecord(f"there is no {what} with index {index}")
        return index


class _StandardDecoder(_Decoder):
    """A decoder to the JSON encoding of Avro's specification."""

    def convert(self, avro: Type, value: Any) -> Any:
        if isinstance(value, float):
            return super().convert(avro, value)
        return value.decode("latin-1") if isinstance(value, bytes) else value

    def _union(self, union: Type, depth: int) -> Any:
        branch = union.children[self._index(len(union.children), "union branch")]
        self._budget.spend_on_text(branch.label)
        return None if branch.kind == "null" else {branch.label: self.read(branch, depth)}


def _json_type(avro: Type) -> str:
    return "string" if logical_type(avro) else _JSON_TYPES.get(avro.kind, avro.kind)
