"""The compatibility check for Protobuf schemas, which follows the rules of Confluent's registry.

The check determines whether the reader's schema can read data written with the writer's schema. It
matches the messages of the two schemas by name, and their fields by number.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from kavka.schemas.errors import show
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.limits import Budget
from kavka.schemas.protobuf.compiler import CompiledFile
from kavka.schemas.protobuf.descriptors import (
    LABEL_NAMES,
    SCALAR_NAMES,
    Field,
    File,
    Message,
    in_real_oneof,
    type_name_of,
    walk_messages,
)

_ENCODINGS: Final = {
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "bool", "enum"), "varint"),
    **dict.fromkeys(("sint32", "sint64"), "zigzag"),
    "sfixed32": "fixed32",
    "sfixed64": "fixed64",
    "string": "bytes",
}


class _Side:
    """The message types of the reader's or the writer's schema, including all imported ones."""

    def __init__(self, compiled: CompiledFile, budget: Budget) -> None:
        self.messages: dict[str, Message] = {}
        self.files: dict[str, File] = {}
        queue = [compiled]
        for each in queue:  # the loop also visits the items that it appends
            for name, _, message in walk_messages(each.descriptor, each.descriptor.package):
                budget.spend()
                self.messages.setdefault(name, message)
                self.files.setdefault(name, each.descriptor)
            queue += (dependency for dependency in each.imports.values() if dependency not in queue)

    def kind(self, field: Field) -> str:
        if field.type == Field.TYPE_MESSAGE:
            entry = self.messages.get(type_name_of(field))
            return "map" if entry and entry.options.map_entry else "message"
        return SCALAR_NAMES.get(field.type) or (
            "enum" if field.type == Field.TYPE_ENUM else "group"
        )

    def encoding(self, field: Field) -> str:
        """Return a name that is the same for all kinds that can read each other."""
        kind = self.kind(field)
        return _ENCODINGS.get(kind, kind)

    def is_number(self, field: Field) -> bool:
        return self.encoding(field) not in ("bytes", "message", "group", "map")

    def describe(self, field: Field) -> str:
        kind = self.kind(field)
        return kind if kind == "map" else f"{kind} {type_name_of(field)}".rstrip()

    def local_name(self, field: Field) -> str:
        """Return the name of a field's message type without its package, which may change."""
        name = type_name_of(field)
        return name.removeprefix(f"{self.files[name].package}.") if name in self.files else name

    def has_label(self, message_name: str, field: Field) -> bool:
        is_proto2 = not self.files[message_name].syntax and not in_real_oneof(field)
        return is_proto2 or field.proto3_optional or field.label == Field.LABEL_REPEATED


def compare(
    reader: CompiledFile, writer: CompiledFile, budget: Budget
) -> Iterator[Incompatibility]:
    """Yield the reasons why the schema ``reader`` cannot read data written with ``writer``."""
    package, other = reader.descriptor.package, writer.descriptor.package
    if package != other:
        yield Incompatibility(
            f"the reader's package is {show(package)}, but the writer's is {show(other)}",
            "PACKAGE_CHANGED",
        )
        return
    read, written = _Side(reader, budget), _Side(writer, budget)
    comparison = _Comparison(read, written, budget)
    pending = deque(
        (name, name)
        for name, _, message in walk_messages(writer.descriptor, package)
        if not message.options.map_entry
    )
    seen = set(pending)
    while pending:
        name, written_name = pending.popleft()
        if name not in read.messages or written_name not in written.messages:
            yield Incompatibility(
                f"{name}: the writer has this message, but the reader does not", "MESSAGE_REMOVED"
            )
            continue
        pairs: list[tuple[str, str]] = []
        yield from comparison.messages(name, written_name, pairs)
        pending += (pair for pair in dict.fromkeys(pairs) if pair not in seen)
        seen.update(pairs)


class _Comparison:
    """The rules for the messages and fields of two schemas."""

    def __init__(self, read: _Side, written: _Side, budget: Budget) -> None:
        self._read = read
        self._written = written
        self._budget = budget

    def messages(
        self, name: str, written_name: str, inner: list[tuple[str, str]]
    ) -> Iterator[Incompatibility]:
        """Compare two messages, and add the pairs of messages within them to ``inner``."""
        read, written = self._read, self._written
        message, written_message = read.messages[name], written.messages[written_name]
        self._budget.spend(1 + len(message.field) + len(written_message.field))
        yield from _required_fields(name, message, written_message)
        yield from _oneofs(name, message, written_message)
        inner += (
            (f"{name}.{each.name}", f"{written_name}.{each.name}")
            for each in written_message.nested_type
            if not each.options.map_entry
        )
        sources = _by_number(written_message)
        for field in _by_number(message).values():
            if (source := sources.get(field.number)) is None:
                continue
            if not self._can_read_type(field, source):
                yield Incompatibility(
                    f"{_place(name, field)}: the reader expects {read.describe(field)}, "
                    f"but the writer writes {written.describe(source)}",
                    _mismatch_type(read.kind(field), written.kind(source)),
                )
                continue
            if type_name_of(field) in read.messages and type_name_of(source) in written.messages:
                inner.append((type_name_of(field), type_name_of(source)))
            if not self._can_read_label(name, field, written_name, source):
                yield Incompatibility(
                    f"{_place(name, field)}: the reader's field is {LABEL_NAMES[field.label]}, "
                    f"but the writer's is {LABEL_NAMES[source.label]}",
                    "FIELD_NUMERIC_LABEL_CHANGED" if read.is_number(field) else None,
                )

    def _can_read_type(self, field: Field, source: Field) -> bool:
        encoding = self._read.encoding(field)
        if encoding != self._written.encoding(source):
            return False
        if encoding in ("message", "group"):
            return self._read.local_name(field) == self._written.local_name(source)
        return True

    def _can_read_label(self, name: str, field: Field, written_name: str, source: Field) -> bool:
        if field.label == source.label:
            return True
        if field.label == Field.LABEL_REQUIRED:
            return False
        if not self._read.is_number(field):
            return True
        # A repeated numeric field may use the packed encoding, which a reader that expects a
        # single number cannot parse.
        if source.label == Field.LABEL_REPEATED:
            return False
        reader_has_label = self._read.has_label(name, field)
        writer_has_label = self._written.has_label(written_name, source)
        return not (reader_has_label and writer_has_label)


def _mismatch_type(kind: str, written_kind: str) -> str:
    if kind == written_kind:
        return "FIELD_NAMED_TYPE_CHANGED"
    are_scalar = {kind, written_kind}.isdisjoint(("message", "group", "map"))
    return "FIELD_SCALAR_KIND_CHANGED" if are_scalar else "FIELD_KIND_CHANGED"


def _by_number(message: Message) -> dict[int, Field]:
    """Return a message's fields. Of several with one number, Confluent compares only the last."""
    return {field.number: field for field in sorted(message.field, key=in_real_oneof)}


def _place(message_name: str, field: Field) -> str:
    return f"{message_name}.{field.name} (field {field.number})"


def _required_fields(name: str, reader: Message, writer: Message) -> Iterator[Incompatibility]:
    for role, message, other, error_type in (
        ("reader", reader, writer, "REQUIRED_FIELD_ADDED"),
        ("writer", writer, reader, "REQUIRED_FIELD_REMOVED"),
    ):
        numbers = {field.number for field in other.field}
        for field in message.field:
            if field.label == Field.LABEL_REQUIRED and field.number not in numbers:
                yield Incompatibility(
                    f"{_place(name, field)}: only the {role} has this required field", error_type
                )


def _oneofs(name: str, reader: Message, writer: Message) -> Iterator[Incompatibility]:
    read = {field.number for field in reader.field}
    oneofs = _oneof_members(reader)
    names = {each.name for each in reader.oneof_decl}
    # Map each of the writer's field numbers to a slot: the name of the field's oneof, or else the
    # number itself. The writer can set at most one field in each slot.
    slots: dict[int, int | str] = {field.number: field.number for field in writer.field}
    for oneof, fields in _oneof_members(writer).items():
        # A oneof may be removed as a whole. If its name or any field remains, all fields must.
        remains = oneof in names or any(field.number in read for field in fields)
        for field in fields:
            slots[field.number] = oneof
            if remains and field.number not in read:
                yield Incompatibility(
                    f"{_place(name, field)}: the reader lacks this field of the oneof {oneof}",
                    "ONEOF_FIELD_REMOVED",
                )
    for oneof, fields in oneofs.items():
        written = [field for field in fields if field.number in slots]
        if len({slots[field.number] for field in written}) > 1:
            moved_in = sum(slots[field.number] == field.number for field in written)
            yield Incompatibility(
                f"{name}.{oneof}: the reader's oneof has the fields "
                f"{show([field.name for field in written])}, but the writer can set them together",
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF"
                if moved_in > 1
                else "FIELD_MOVED_TO_EXISTING_ONEOF",
            )


def _oneof_members(message: Message) -> dict[str, list[Field]]:
    members: dict[str, list[Field]] = {}
    for field in filter(in_real_oneof, _by_number(message).values()):
        members.setdefault(message.oneof_decl[field.oneof_index].name, []).append(field)
    return members
