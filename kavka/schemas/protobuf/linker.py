"""Resolution of the type names in a Protobuf file, and validation of the file.

The ``protobuf`` library validates the file again later. The checks here are needed because the
library misses some errors, and does not report where in the text an error is.
"""

import re
from bisect import bisect_right
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping
from itertools import pairwise
from typing import Any, Final

from kavka.schemas.errors import InvalidSchema, show
from kavka.schemas.protobuf.descriptors import (
    MAP_KEYS,
    MAX_FIELD_NUMBER,
    Enum,
    Field,
    File,
    Message,
    json_name,
    map_entry_name,
)
from kavka.schemas.protobuf.symbols import (
    MAX_NAME_LENGTH,
    TYPES,
    Resolver,
    Symbol,
    Symbols,
    definitions,
)

IDENTIFIER: Final = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_IMPLEMENTATION_NUMBERS: Final = range(19_000, 20_000)


class Linker:
    """A linker that resolves and validates one file descriptor, modifying it in place.

    ``place_of`` takes an element's full name and returns its location, for error messages.
    ``unimported`` is passed to the :class:`Resolver`.
    """

    def __init__(
        self,
        file: File,
        imported: Symbols,
        unimported: Callable[[], Mapping[str, Symbols]],
        place_of: Callable[[str], str],
    ) -> None:
        self.defined: dict[str, Symbol] = {}
        self.visible: Symbols = ChainMap(self.defined, dict(imported))
        self.resolver = Resolver(self.visible, unimported)
        self.problem: InvalidSchema | None = None
        """The first reason why the file has no valid descriptor."""
        self.is_readable = True
        """Whether the file has no problem that other names would not solve."""
        self.unknown_type: InvalidSchema | None = None
        """The first unknown type name that makes Confluent refuse a new schema."""
        self._file = file
        self._place_of = place_of
        self._definitions: list[tuple[str, Symbol]] = []
        for name, symbol in definitions(file):
            if len(name) > MAX_NAME_LENGTH:
                raise InvalidSchema(f"the name {show(name)} is too long", place_of(name))
            own_name = symbol.descriptor.name if symbol.descriptor else name.rpartition(".")[2]
            if not IDENTIFIER.fullmatch(own_name):
                self._report(name, f"the name {show(name)} is invalid", of_name=True)
            other = self.visible.get(name)
            if other and not other.kind == symbol.kind == "package":
                self._report(name, f"{show(name)} is already defined", of_name=True)
            if not other or symbol.kind in TYPES or other.kind not in TYPES:
                self.defined[name] = symbol
            self._definitions.append((name, symbol))

    def link(self) -> None:
        for name, (kind, element) in self._definitions:
            if kind in ("field", "extension"):
                self._link_field(name, element, is_extension=kind == "extension")
            elif kind == "method":
                element.input_type = self._message_name(element.input_type, name, element)
                element.output_type = self._message_name(element.output_type, name, element)
        for name, (kind, element) in self._definitions:
            if kind == "message":
                self._check_message(name, element)
            elif kind == "enum":
                self._check_enum(name, element)

    def _report(self, name: str, reason: str, *, of_name: bool = False) -> None:
        self.is_readable &= of_name
        self.problem = self.problem or InvalidSchema(reason, self._place_of(name))

    def _resolve(
        self, type_name: str, user: str, element: Any, *, required: bool = True
    ) -> tuple[str, Symbol | None]:
        """Return a type's absolute name and its symbol, or the name as written and None."""
        if found := self.resolver.find(type_name, _scope_of(user, element), TYPES):
            return f".{found[0]}", found[1]
        reason = f"unknown message or enum {show(type_name)}"
        self._report(user, reason)
        if required and self.unknown_type is None:
            self.unknown_type = InvalidSchema(reason, self._place_of(user))
        return type_name, None

    def _message_name(self, type_name: str, user: str, element: Any) -> str:
        if found := self.resolver.find(type_name, _scope_of(user, element), ("message",)):
            return f".{found[0]}"
        self._report(user, f"unknown message {show(type_name)}")
        return self._resolve(type_name, user, element)[0]

    def _link_field(self, name: str, field: Field, *, is_extension: bool) -> None:
        if field.extendee:
            field.extendee = self._message_name(field.extendee, name, field)
        elif is_extension:
            self._report(name, "the extension does not name the message that it extends")
        if not field.HasField("json_name"):
            field.json_name = json_name(field.name)
        if not 1 <= field.number <= MAX_FIELD_NUMBER:
            self._report(name, f"the number must be between 1 and {MAX_FIELD_NUMBER}")
        if field.number in _IMPLEMENTATION_NUMBERS:
            self._report(name, "the field numbers 19000 to 19999 are reserved by Protobuf")
        if field.type == Field.TYPE_GROUP and self._file.syntax:
            self._report(name, "groups exist only in proto2")
        if field.type_name:
            self._link_type(name, field)
        if field.HasField("default_value") and (
            self._file.syntax == "proto3"
            or field.label == Field.LABEL_REPEATED
            or field.type in (Field.TYPE_MESSAGE, Field.TYPE_GROUP)
        ):
            self._report(name, "messages, repeated fields and proto3 have no defaults")

    def _link_type(self, name: str, field: Field) -> None:
        scope = _scope_of(name, field)
        parent = self.defined.get(scope)
        in_map = parent and parent.kind == "message" and parent.descriptor.options.map_entry
        field.type_name, target = self._resolve(field.type_name, name, field, required=not in_map)
        if field.type != Field.TYPE_GROUP:
            is_enum = target and target.kind == "enum"
            field.type = Field.TYPE_ENUM if is_enum else Field.TYPE_MESSAGE
        if target and target.kind == "message" and target.descriptor.options.map_entry:
            is_owner = field.type_name == f".{scope}.{map_entry_name(field.name)}"
            if not is_owner or field.label != Field.LABEL_REPEATED or field.extendee:
                self._report(name, "a map entry can only be used by its map field")
            if field.HasField("oneof_index"):
                self._report(name, "a map cannot be in a oneof")

    def _check_message(self, name: str, message: Message) -> None:
        spans = [(each.start, each.end) for each in message.reserved_range]
        spans += ((each.start, each.end) for each in message.extension_range)
        self._check_numbers(name, name, message, message.field, spans, allow_alias=False)
        if any(not 1 <= start < end for start, end in spans):
            self._report(name, "a reserved or extension range is invalid")
        if len(
            {field.oneof_index for field in message.field if field.HasField("oneof_index")}
        ) < len(message.oneof_decl):
            self._report(name, "a oneof needs at least one field")
        if message.extension_range and self._file.syntax == "proto3":
            self._report(name, "proto3 has no extension ranges")
        json_names: dict[str, str] = {}
        for field in message.field if self._file.syntax else ():
            other = json_names.setdefault(field.json_name, field.name)
            if other != field.name:
                reason = f"the JSON name {show(field.json_name)} is already used by {show(other)}"
                self._report(f"{name}.{field.name}", reason, of_name=True)
        if message.options.map_entry:
            fields = [(field.name, field.number, field.label) for field in message.field]
            if fields != [("key", 1, Field.LABEL_OPTIONAL), ("value", 2, Field.LABEL_OPTIONAL)]:
                self._report(name, "a map entry must have the fields key = 1 and value = 2")
            elif message.field[0].type not in MAP_KEYS:
                self._report(name, "a map's key must be an integer, a bool or a string")

    def _check_enum(self, name: str, enum: Enum) -> None:
        if not enum.value:
            self._report(name, "an enum needs at least one value")
        elif self._file.syntax == "proto3" and enum.value[0].number != 0:
            self._report(name, "the first value of a proto3 enum must be 0")
        spans = [(each.start, each.end + 1) for each in enum.reserved_range]
        scope = name.rpartition(".")[0]
        self._check_numbers(name, scope, enum, enum.value, spans, enum.options.allow_alias)

    def _check_numbers(
        self,
        name: str,
        scope: str,
        parent: Message | Enum,
        members: Iterable[Any],
        spans: list[tuple[int, int]],
        allow_alias: bool,
    ) -> None:
        """Check that fields or enum values use no duplicate number and no reserved number or
        name.
        """
        spans.sort()
        if any(second[0] < first[1] for first, second in pairwise(spans)):
            self._report(name, "reserved or extension ranges overlap")
        reserved_names = set(parent.reserved_name)
        owners: dict[int, str] = {}
        for member in members:
            member_name = f"{scope}.{member.name}".removeprefix(".")
            owner = owners.setdefault(member.number, member.name)
            if owner != member.name and not allow_alias:
                reason = f"the number {member.number} is already used by {show(owner)}"
                self._report(member_name, reason)
            index = bisect_right(spans, member.number, key=lambda span: span[0])
            if index and member.number < spans[index - 1][1]:
                self._report(member_name, f"the number {member.number} is reserved")
            if member.name in reserved_names:
                self._report(member_name, f"the name {show(member.name)} is reserved")


def _scope_of(full_name: str, element: Any) -> str:
    """Return the scope that an element is defined in. The element's own name may contain dots."""
    return full_name.removesuffix(element.name).removesuffix(".")
