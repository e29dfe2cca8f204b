"""The Protobuf implementation of :class:`Schema`."""

import base64
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Self

from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from kavka.schemas.base import Schema, Vocabulary, all_references
from kavka.schemas.errors import InvalidRecord, InvalidSchema, shorten, show
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.limits import Budget
from kavka.schemas.protobuf import compatibility, values
from kavka.schemas.protobuf.compiler import (
    CompiledFile,
    compile_descriptor,
    compile_text,
    renamed_pool,
)
from kavka.schemas.protobuf.descriptors import File, walk_messages, with_dependencies
from kavka.schemas.protobuf.options import clear_kept_options
from kavka.schemas.protobuf.printer import print_file
from kavka.schemas.protobuf.renaming import valid_type_name
from kavka.schemas.protobuf.standard_imports import STANDARD_IMPORTS


class ProtobufSchema(Schema):
    type = "PROTOBUF"

    def __init__(self, text: str, references: Mapping[str, Schema], strict: bool) -> None:
        super().__init__(references)
        # As in Confluent, a file can also import the references of its references.
        imports: dict[str, CompiledFile] = {}
        for path, each in all_references(references):
            is_used = path in references or path not in STANDARD_IMPORTS
            if is_used and isinstance(each, ProtobufSchema):
                imports.setdefault(path, each._compiled)
        descriptor = _read_descriptor(text)
        self._compiled: CompiledFile = (
            compile_text(text, imports, strict)
            if descriptor is None
            else _compile_through_text(descriptor, imports)
        )
        self.text = print_file(self._compiled)
        file = self._compiled.descriptor
        self._indexes = {
            name: indexes
            for name, indexes, message in walk_messages(file, file.package)
            if not message.options.map_entry
        }
        self._names = {indexes: name for name, indexes in self._indexes.items()}
        self.name = self._names.get((0,))

    @cached_property
    def normalized_text(self) -> str:
        return print_file(self._compiled, normalize=True)

    @cached_property
    def identity(self) -> str:
        # Java clients regroup a schema that they have fetched, and then look it up by that text.
        return print_file(self._compiled, regroup=True)

    def formatted(self, format: str | None) -> str:
        if format == "ignore_extensions":
            return print_file(self._compiled, extensions=False)
        if format != "serialized":
            return self.text
        if self._compiled.problem:
            raise InvalidSchema(self._no_descriptor)
        file = with_dependencies(self._compiled.descriptor, self._compiled.dependencies)
        clear_kept_options(file)
        file.name = "default"
        return base64.b64encode(file.SerializeToString()).decode()

    @property
    def _no_descriptor(self) -> str:
        return f"the schema has no valid Protobuf descriptor: {self._compiled.problem}"

    @cached_property
    def _payload_pool(self) -> DescriptorPool | None:
        return self._compiled.pool or renamed_pool(self._compiled)

    @property
    def _pool(self) -> DescriptorPool:
        if self._payload_pool is None:
            raise InvalidRecord(self._no_descriptor)
        return self._payload_pool

    @cached_property
    def _vocabulary(self) -> Vocabulary | None:
        if self._payload_pool is None:
            return None
        return values.vocabulary(map(self._message, self._names))

    @property
    def message_names(self) -> Sequence[str]:
        return list(self._indexes)

    def message_indexes(self, name: str | None = None) -> tuple[int, ...]:
        if name is None:
            return (0,)
        for candidate in (name.removeprefix("."), f"{self._compiled.descriptor.package}.{name}"):
            if candidate in self._indexes:
                return self._indexes[candidate]
        raise InvalidRecord(f"the message {show(name)} is not one of {show(self.message_names)}")

    def _message(self, indexes: Sequence[int]) -> Any:
        path = tuple(indexes) or (0,)
        name = self._names.get(path) or self._name_without_map_entries(path)
        if name is None:
            raise InvalidRecord(f"the schema has no message with the indexes {list(path)}")
        return self._pool.FindMessageTypeByName(
            valid_type_name(name) if self._compiled.problem else name
        )

    def _name_without_map_entries(self, path: tuple[int, ...]) -> str | None:
        """Return the name of the message at the indexes ``path``, not counting map entry messages.

        Some clients compute message indexes that way, because map entries do not appear in the
        ``.proto`` text. Returns None if there is no such message.
        """
        found: tuple[int, ...] = ()
        for index in path:
            children = [each for each in self._names if each[:-1] == found]
            if not 0 <= index < len(children):
                return None
            found = children[index]
        return self._names[found]

    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]:
        return compatibility.compare(self._compiled, writer._compiled, budget)

    def _decode(self, payload: bytes, indexes: Sequence[int], native: bool, budget: Budget) -> Any:
        decoder = values.Decoder(self._pool, native, budget)
        if self._standard_json:
            decoder = values.StandardDecoder(self._pool, budget, self._declared_names)
        return decoder.decode(self._message(indexes), payload)

    def _encode(self, value: Any, indexes: Sequence[int], budget: Budget) -> bytes:
        return values.encode(self._pool, self._message(indexes), value, budget)


def _read_descriptor(text: str) -> File | None:
    """Decode ``text`` as a base64-encoded file descriptor, or return None if it is not one.

    Valid ``.proto`` text cannot be mistaken for base64, because it always contains ";" or "{".
    """
    try:
        file = File.FromString(base64.b64decode("".join(text.split()), validate=True))
    except ValueError, DecodeError:
        return None
    return file if file.name or file.syntax or file.message_type or file.enum_type else None


def _compile_through_text(file: File, imports: Mapping[str, CompiledFile]) -> CompiledFile:
    """Compile a descriptor by printing it as ``.proto`` text and then compiling that text.

    This way, a schema gets the same checks whether it is submitted as a descriptor or as text.
    """
    try:
        text = print_file(compile_descriptor(file, imports))
    except InvalidSchema:
        raise
    except (DecodeError, TypeError, ValueError, LookupError, AttributeError) as error:
        raise InvalidSchema(f"invalid descriptor: {shorten(str(error))}") from None
    try:
        compiled = compile_text(text, imports, strict=True)
    except InvalidSchema as error:
        raise InvalidSchema(f"invalid descriptor: {error.reason}") from None
    if compiled.problem:
        raise InvalidSchema(f"invalid descriptor: {compiled.problem}")
    return compiled
