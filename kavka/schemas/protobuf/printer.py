"""Printing of a compiled Protobuf file as ``.proto`` text.

The order of the message definitions is preserved, because Kafka records identify their message type
by its index in the file.
"""

import heapq
import math
import re
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import groupby, islice
from typing import Any, Final, NamedTuple

from google.protobuf import descriptor_pb2

from kavka.schemas.errors import InvalidSchema
from kavka.schemas.protobuf.compiler import CompiledFile
from kavka.schemas.protobuf.descriptors import (
    LABEL_NAMES,
    LABELS,
    MAP_KEYS,
    MAX_FIELD_NUMBER,
    MAX_INT32,
    SCALAR_NAMES,
    SCALARS,
    VISIBILITIES,
    Enum,
    Field,
    File,
    Message,
    in_real_oneof,
    json_name,
    map_entry_name,
    qualify,
    type_name_of,
)
from kavka.schemas.protobuf.options import print_options
from kavka.schemas.protobuf.symbols import TYPES, resolve
from kavka.schemas.protobuf.tokens import portable_number, quote

_ENTRY_PARTS: Final = {"name", "field", "options", "oneof_decl"}
_ENTRY_OPTIONS: Final = descriptor_pb2.MessageOptions(map_entry=True).SerializeToString()
_CUSTOM_OPTION: Final = re.compile(r"\((?!\.?confluent\.)")
_MAX_NAMESAKES: Final = 10  # keeps printing linear if a scope has many messages of one name
_KEYWORDS: Final = {
    *SCALARS,
    *LABELS,
    *VISIBILITIES,
    "enum", "extend", "extensions", "group", "map", "message", "oneof", "option", "reserved",
    "stream",
}  # fmt: skip

_Definable = dict[str, deque[tuple[int, Message]]]
"""The messages of one scope with their indexes, by absolute name. A name may occur repeatedly."""


class _Statement(NamedTuple):
    lines: list[str]
    declares: list[int]
    """The indexes of the messages that the statement defines implicitly (map entries and
    groups).
    """


class _Member(NamedTuple):
    """A field or an extension."""

    field: Field
    defines: tuple[int, Message] | None
    """The index and descriptor of the map entry or group that is printed as part of the field."""


def print_file(
    compiled: CompiledFile,
    *,
    normalize: bool = False,
    regroup: bool = False,
    extensions: bool = True,
) -> str:
    """Print a file. ``regroup`` orders its statements by kind, as Confluent's clients do.

    That can change message indexes, so regrouped text serves only for comparing schemas. Without
    ``extensions``, the text has no extension ranges or fields, and of the custom options only
    Confluent's.
    """
    return "\n".join(_Printer(compiled, normalize, regroup, extensions).file()) + "\n"


class _Printer:
    def __init__(
        self, compiled: CompiledFile, normalize: bool, regroup: bool, extensions: bool
    ) -> None:
        self._compiled = compiled
        self._file = compiled.descriptor
        self._normalize = normalize
        self._regroup = regroup
        self._with_extensions = extensions

    def file(self) -> list[str]:
        file = self._file
        if file.syntax == "editions":
            edition = descriptor_pb2.Edition.Name(file.edition).removeprefix("EDITION_")
            header = [f'edition = "{edition}";']
        else:
            header = [f"syntax = {quote(file.syntax or 'proto2')};"]
        if file.package:
            header.append(f"package {file.package};")
        modifiers = dict.fromkeys(file.weak_dependency, "weak ")
        modifiers |= dict.fromkeys(file.public_dependency, "public ")
        imports = [(path, modifiers.get(index, "")) for index, path in enumerate(file.dependency)]
        if self._normalize:
            imports.sort()
        elif self._regroup:
            imports.sort(key=lambda each: each[1])
        return _paragraphs(
            header,
            [f"import {modifier}{quote(path)};" for path, modifier in imports],
            self._option_statements(file, file.package),
            self._members(file, file.message_type, file.package),
            *(self._service(service) for service in file.service),
        )

    def _members(
        self, parent: File | Message, messages: Sequence[Message], scope: str
    ) -> list[str]:
        """Print the fields, extensions, messages and enums of a file or message.

        Map fields and groups implicitly define nested messages. To preserve the index of every
        message, the explicitly defined messages are printed between those fields, in their original
        order.
        """
        definable: _Definable = {}
        keeps_entries = self._keeps_entries(messages)
        for index, each in enumerate(messages):
            if not (keeps_entries and each.options.map_entry):
                definable.setdefault(f".{qualify(scope, each.name)}", deque()).append((index, each))
        fields = [] if isinstance(parent, File) else self._fields(parent, scope, definable)
        extending = parent.extension if self._with_extensions else ()
        extensions = self._extensions([_claim(each, definable) for each in extending], scope)
        if self._regroup:
            lines = self._messages_last([*fields, *extensions], messages, scope)
        else:
            merged = heapq.merge(
                _with_order(fields), _with_order(extensions), key=lambda each: each[0]
            )
            lines = self._messages_in_place([each for _, each in merged], messages, scope)
        for enum in parent.enum_type:
            lines += ["", *self._enum(enum, scope)]
        return _paragraphs(*(list(run) for filled, run in groupby(lines, bool) if filled))

    def _messages_last(
        self, statements: list[_Statement], messages: Sequence[Message], scope: str
    ) -> list[str]:
        """Print the statements, and then the messages that they do not define."""
        implicit = {index for each in statements for index in each.declares}
        lines = [line for each in statements for line in each.lines]
        for index, message in enumerate(messages):
            if index not in implicit:
                lines += ["", *self._message(message, scope)]
        return lines

    def _messages_in_place(
        self, statements: list[_Statement], messages: Sequence[Message], scope: str
    ) -> list[str]:
        """Print the messages between the statements, so that each keeps its index."""
        implicit = {index for each in statements for index in each.declares}
        lines: list[str] = []
        position = 0
        for statement in statements:
            for _ in statement.declares:
                while position < len(messages) and position not in implicit:
                    lines += ["", *self._message(messages[position], scope), ""]
                    position += 1
                position += 1
            lines += statement.lines
        for message in messages[position:]:
            lines += ["", *self._message(message, scope)]
        return lines

    def _keeps_entries(self, messages: Sequence[Message]) -> bool:
        """Return whether the map entries among ``messages`` must stay spelled out.

        Java clients count only the messages that they see in the text. If an entry disappeared from
        it, they would read the records of a later message as another type.
        """
        if not self._compiled.spells_out_maps or self._normalize or self._regroup:
            return False
        is_entry = [each.options.map_entry for each in messages]
        return is_entry != sorted(is_entry)

    def _fields(self, message: Message, scope: str, definable: _Definable) -> list[_Statement]:
        members = [_claim(field, definable) for field in message.field]
        if self._normalize:
            members.sort(key=lambda each: each.field.number)
        elif self._regroup:
            members.sort(key=lambda each: _kind_order(each.field))
        # The key is the index of a oneof, or a negative number for a field that stands alone.
        groups: dict[int, list[_Member]] = {}
        for position, member in enumerate(members):
            key = member.field.oneof_index if in_real_oneof(member.field) else ~position
            groups.setdefault(key, []).append(member)
        used = {field.oneof_index for field in message.field if field.HasField("oneof_index")}
        groups |= {index: [] for index in range(len(message.oneof_decl)) if index not in used}
        statements = []
        for key, group in groups.items():
            lines, declares = self._field_list(group, scope)
            if key >= 0:
                oneof = message.oneof_decl[key]
                options = self._option_statements(oneof, scope)
                lines = ["", *_block(f"oneof {oneof.name}", options, lines), ""]
            statements.append(_Statement(lines, declares))
        return statements

    def _extensions(self, members: list[_Member], scope: str) -> list[_Statement]:
        statements = []
        # Each group gets its own extend block, because a message definition may have to be printed
        # directly after the group to preserve the message indexes.
        for (extendee, _), block in groupby(
            members, lambda each: (each.field.extendee, each.defines and each.field.name)
        ):
            lines, declares = self._field_list(block, scope)
            header = f"extend {self._name(extendee, scope)}"
            statements.append(_Statement(["", *_block(header, lines), ""], declares))
        return statements

    def _field_list(self, members: Iterable[_Member], scope: str) -> _Statement:
        statement = _Statement([], [])
        for field, defines in members:
            number = f"= {field.number}{_brackets(self._field_options(field, scope))}"
            if defines is None:
                if field.type == Field.TYPE_GROUP:
                    raise InvalidSchema("invalid group", qualify(scope, field.name))
                type_name = self._type(field, scope)
                statement.lines.append(f"{self._label(field)}{type_name} {field.name} {number};")
                continue
            index, target = defines
            if field.type == Field.TYPE_GROUP:
                header = f"{self._label(field)}group {target.name} {number}"
                statement.lines.extend(self._message_body(header, target, type_name_of(field)))
            else:
                key, value = (self._type(part, type_name_of(field)) for part in target.field)
                statement.lines.append(f"map<{key}, {value}> {field.name} {number};")
            statement.declares.append(index)
        return statement

    def _label(self, field: Field) -> str:
        is_implied = field.label == Field.LABEL_OPTIONAL and bool(self._file.syntax)
        if in_real_oneof(field) or (is_implied and not field.proto3_optional):
            return ""
        return f"{LABEL_NAMES[field.label]} "

    def _field_options(self, field: Field, scope: str) -> list[str]:
        options = []
        if field.HasField("default_value"):
            default = field.default_value  # already escaped if the field's type is bytes
            literals: dict[int, str] = {
                Field.TYPE_STRING: quote(default),
                Field.TYPE_BYTES: f'"{default}"',
            }
            options.append(f"default = {literals.get(field.type, portable_number(default))}")
        if field.json_name != json_name(field.name):
            options.append(f"json_name = {quote(field.json_name)}")
        return options + self._options(field, scope)

    def _message(self, message: Message, scope: str) -> list[str]:
        header = f"{_visibility(message)}message {message.name}"
        return self._message_body(header, message, qualify(scope, message.name))

    def _message_body(self, header: str, message: Message, scope: str) -> list[str]:
        extension_ranges = [
            f"extensions {_range(each.start, each.end - 1, MAX_FIELD_NUMBER)}"
            f"{_brackets(self._options(each, scope))};"
            for each in message.extension_range
            if self._with_extensions
        ]
        return _block(
            header,
            self._option_statements(message, scope),
            self._reserved(message, MAX_FIELD_NUMBER, end_offset=1),
            self._members(message, message.nested_type, scope),
            extension_ranges,
        )

    def _enum(self, enum: Enum, scope: str) -> list[str]:
        # The first value is the default, so it stays first.
        values = [*enum.value[:1], *self._sorted(enum.value[1:])]
        return _block(
            f"{_visibility(enum)}enum {enum.name}",
            self._option_statements(enum, scope),
            self._reserved(enum, MAX_INT32, end_offset=0),
            [
                f"{each.name} = {each.number}{_brackets(self._options(each, scope))};"
                for each in values
            ],
        )

    def _reserved(self, element: Message | Enum, maximum: int, end_offset: int) -> list[str]:
        spans = [(each.start, each.end - end_offset) for each in element.reserved_range]
        names = list(element.reserved_name)
        if self._normalize:
            spans.sort()
            names.sort()
        ranges = [_range(start, last, maximum) for start, last in spans]
        if self._file.syntax != "editions":
            names = [quote(name) for name in names]
        return [f"reserved {', '.join(items)};" for items in (ranges, names) if items]

    def _service(self, service: descriptor_pb2.ServiceDescriptorProto) -> list[str]:
        scope = qualify(self._file.package, service.name)
        lines = []
        for method in service.method:
            request = "stream " * method.client_streaming + self._name(method.input_type, scope)
            response = "stream " * method.server_streaming + self._name(method.output_type, scope)
            header = f"rpc {method.name}({request}) returns ({response})"
            options = self._option_statements(method, scope)
            lines += _block(header, options) if options else [f"{header};"]
        return _block(f"service {service.name}", self._option_statements(service, scope), lines)

    def _options(self, element: Any, scope: str) -> list[str]:
        if not element.HasField("options"):
            return []
        pool = self._compiled.pool
        options = print_options(element.options, pool, lambda name: self._extension(name, scope))
        if self._with_extensions:
            return list(options)
        return [each for each in options if not _CUSTOM_OPTION.match(each)]

    def _option_statements(self, element: Any, scope: str) -> list[str]:
        return [f"option {option};" for option in self._options(element, scope)]

    def _type(self, field: Field, scope: str) -> str:
        return SCALAR_NAMES.get(field.type) or self._name(field.type_name, scope)

    def _extension(self, full_name: str, scope: str) -> str:
        """Return a custom option's name, with a leading dot if any name in scope shadows it."""
        first, visible = full_name.partition(".")[0], self._compiled.visible
        while scope and f"{scope}.{first}" not in visible:
            scope = scope.rpartition(".")[0]
        return f".{full_name}" if scope else full_name

    def _name(self, absolute_name: str, scope: str) -> str:
        """Return the name by which to refer to a type from within ``scope``.

        This is the shortest name that resolves to the type, or the full name if the type is in
        another package. Normalized text always uses the absolute name, with a leading dot.
        """
        if not absolute_name.startswith("."):  # an unknown type
            return absolute_name
        full_name, package = absolute_name[1:], self._file.package
        candidates = [full_name]
        if not package or full_name.startswith(f"{package}."):
            parts = full_name.removeprefix(f"{package}.").split(".")
            candidates[:0] = [".".join(parts[start:]) for start in reversed(range(len(parts)))]
        for name in () if self._normalize else candidates:
            is_keyword = name.partition(".")[0] in _KEYWORDS
            if not is_keyword and self._means(name, scope) == full_name:
                return name
        return absolute_name

    def _means(self, name: str, scope: str) -> str | None:
        # protoc ignores the names of fields and methods only when it resolves a field's type. In
        # other lookups they can shadow a type, so they are included here.
        kinds = (*TYPES, "field", "method", "extension")
        return resolve(self._compiled.visible, name, scope, kinds)

    def _sorted(self, members: Iterable[Any]) -> Iterable[Any]:
        return sorted(members, key=lambda each: each.number) if self._normalize else members


def _kind_order(field: Field) -> tuple[int, int, bool]:
    """Return a sort key that puts plain fields first, then oneofs, and then groups."""
    is_group = field.type == Field.TYPE_GROUP
    return (1, field.oneof_index, is_group) if in_real_oneof(field) else (2 * is_group, 0, False)


def _claim(field: Field, definable: _Definable) -> _Member:
    """Pair a field with the map entry or group that it defines, and remove that from the rest."""
    candidates = definable.get(field.type_name, deque())
    for position, (index, message) in enumerate(islice(candidates, _MAX_NAMESAKES)):
        is_group = field.type == Field.TYPE_GROUP and message.name.lower() == field.name
        if is_group or _is_plain_map(field, message):
            del candidates[position]
            return _Member(field, (index, message))
    return _Member(field, None)


def _is_plain_map(field: Field, entry: Message) -> bool:
    """Return whether the syntax ``map<key, value>`` expresses all that ``entry`` defines."""
    if not entry.options.map_entry or entry.name != map_entry_name(field.name):
        return False
    parts = [(part.name, part.json_name, part.number, part.label) for part in entry.field]
    label = Field.LABEL_OPTIONAL
    return (
        field.label == Field.LABEL_REPEATED
        and parts == [("key", "key", 1, label), ("value", "value", 2, label)]
        and entry.field[0].type in MAP_KEYS
        and {each.name for each, _ in entry.ListFields()} <= _ENTRY_PARTS
        and entry.options.SerializePartialToString() == _ENTRY_OPTIONS
        and not any(_is_annotated(part) for part in entry.field)
    )


def _is_annotated(part: Field) -> bool:
    """Return whether a map's key or value has more than the features of its map field."""
    options = type(part.options).FromString(part.options.SerializePartialToString())
    options.ClearField("features")
    return bool(options.ByteSize()) or part.HasField("default_value") or in_real_oneof(part)


def _with_order(statements: list[_Statement]) -> list[tuple[float, _Statement]]:
    """Pair each statement with a sort key for merging lists of statements.

    The key is the lowest index of any message that this statement or a later one defines implicitly
    (as a map entry or group), or infinity if there is no such message.
    """
    ordered: list[tuple[float, _Statement]] = []
    order = math.inf
    for statement in reversed(statements):
        order = min([order, *statement.declares])
        ordered.append((order, statement))
    return ordered[::-1]


def _paragraphs(*paragraphs: list[str]) -> list[str]:
    return [line for paragraph in paragraphs if paragraph for line in ("", *paragraph)][1:]


def _block(header: str, *paragraphs: list[str]) -> list[str]:
    lines = [line and f"  {line}" for line in _paragraphs(*paragraphs)]
    return [f"{header} {{", *lines, "}"] if lines else [f"{header} {{}}"]


def _brackets(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _range(start: int, last: int, maximum: int) -> str:
    return str(start) if start == last else f"{start} to {'max' if last == maximum else last}"


def _visibility(element: Message | Enum) -> str:
    visibility = getattr(element, "visibility", 0)
    return next((f"{name} " for name, number in VISIBILITIES.items() if number == visibility), "")
