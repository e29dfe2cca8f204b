"""Compilation of a Protobuf file, from text or from a descriptor, together with its imports."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Final

from google.protobuf.descriptor_pool import DescriptorPool

from kavka.schemas.errors import InvalidSchema, line_and_column, shorten, show
from kavka.schemas.protobuf.descriptors import File, with_dependencies
from kavka.schemas.protobuf.linker import Linker
from kavka.schemas.protobuf.options import Option, find_extensions, write_options
from kavka.schemas.protobuf.parser import Parser
from kavka.schemas.protobuf.renaming import renamed
from kavka.schemas.protobuf.standard_imports import STANDARD_IMPORTS, standard_import
from kavka.schemas.protobuf.symbols import Symbol, Symbols

_OWN_PATH: Final = "<schema>"
_META: Final = "confluent/meta.proto"
_META_TAG: Final = b"\x82\x44"  # how the options of that file start when they are serialized


@dataclass(frozen=True, eq=False)
class CompiledFile:
    descriptor: File
    """The file's descriptor, with fully qualified type names.

    The file name in it is not used: a file is named by the path under which it is imported.
    """
    imports: Mapping[str, "CompiledFile"]
    """The files that this file imports, without the missing ones, or uses without an import."""
    dependencies: Sequence[str]
    """The paths in ``imports``, without those that only options use without an import."""
    exported: Symbols
    """The symbols that importers of this file can use: its own, and those of its public imports."""
    visible: Symbols
    """The symbols that this file can use: its own, and those of its imports."""
    pool: DescriptorPool | None
    """The descriptors of the file and its imports. None if the file has no valid descriptor."""
    problem: str
    """The reason why the file has no valid descriptor, or an empty string."""
    is_readable: bool
    """Whether the linker found only problems that :func:`renamed_pool` may solve."""
    spells_out_maps: bool = False
    """Whether the text defined map entries as messages, as Confluent's Java clients do."""


def compile_text(text: str, references: Mapping[str, CompiledFile], strict: bool) -> CompiledFile:
    """Compile ``.proto`` text. If ``strict`` is true, refuse the names of unknown types."""
    parser = Parser(text)
    package = parser.file.package

    def place_of(name: str) -> str:
        name = name.removeprefix(f"{package}.")
        while name and name not in parser.offsets:
            name = name.rpartition(".")[0]
        return line_and_column(text, parser.offsets[name]) if name else ""

    # Built-in options are written before compiling, because they affect linking. Custom options are
    # written afterwards, because their types may be defined in this same file.
    write_options(((each, {}) for each in parser.options if not each.is_custom), None)
    custom = [each for each in parser.options if each.is_custom]
    compiled = _compile(parser.file, references, place_of, strict=strict, options=custom)
    spelled = any(each.path == ("map_entry",) for each in parser.options)
    return replace(compiled, spells_out_maps=spelled)


def compile_descriptor(file: File, references: Mapping[str, CompiledFile]) -> CompiledFile:
    """Compile a descriptor, which must be valid.

    Its custom options have only numbers. Without their definitions, they could not be printed.
    """
    if file.syntax == "proto2":
        file.ClearField("syntax")
    file.ClearField("source_code_info")
    for path in file.dependency:
        if path not in references and path not in STANDARD_IMPORTS:
            raise InvalidSchema(_missing_import(path))
    # Confluent's clients set the options of confluent/meta.proto without importing that file. It
    # cannot be added if the schema has other definitions with the same names or numbers.
    if _META_TAG in file.SerializeToString():
        compiled = _compile(file, references, shorten, strict=True, implied=[_META])
        if not compiled.problem:
            return compiled
    compiled = _compile(file, references, shorten, strict=True)
    if compiled.problem:
        raise InvalidSchema(compiled.problem)
    return compiled


def _compile(
    file: File,
    references: Mapping[str, CompiledFile],
    place_of: Callable[[str], str],
    *,
    strict: bool,
    options: Sequence[Option] = (),
    implied: Sequence[str] = (),
) -> CompiledFile:
    def find(path: str) -> CompiledFile:
        is_well_known = path in STANDARD_IMPORTS and "google/protobuf/" in path
        return references[path] if path in references and not is_well_known else _standard(path)

    def unimported() -> dict[str, Symbols]:
        return {path: find(path).exported for path in (*references, *sorted(STANDARD_IMPORTS))}

    known = {*references, *STANDARD_IMPORTS}
    imports = {path: find(path) for path in file.dependency if path in known}
    public = {file.dependency[index] for index in file.public_dependency}
    imported: dict[str, Symbol] = {}
    reexported: dict[str, Symbol] = {}
    for path, each in imports.items():
        imported |= each.exported
        if path in public:
            reexported |= each.exported
    linker = Linker(file, imported, unimported, place_of)
    linker.link()
    if strict and (error := linker.unknown_type):
        missing = [path for path in file.dependency if path not in known]
        hints = map(_missing_import, missing[:1])
        raise InvalidSchema("; ".join([error.reason, *hints]), error.place)
    _copy_features_to_map_entries(linker.defined)
    dependencies = list({**imports, **linker.resolver.used})
    found = [(each, find_extensions(each, file.package, linker.resolver)) for each in options]
    imports |= {path: find(path) for path in (*linker.resolver.used, *implied)}
    pool, problem = None, str(linker.problem or "")
    if not problem:
        try:
            pool = _build_pool(file, imports)
        except InvalidSchema as error:
            problem = str(error)
    write_options(found, pool)
    exported = reexported | linker.defined
    is_readable = linker.is_readable and all(each.is_readable for each in imports.values())
    return CompiledFile(
        file, imports, dependencies, exported, linker.visible, pool, problem, is_readable
    )


def renamed_pool(compiled: CompiledFile) -> DescriptorPool | None:
    """Return descriptors for the payloads of a file that has a problem, if other names solve it."""
    if not compiled.is_readable:
        return None
    try:
        return _build_pool(renamed(compiled.descriptor), compiled.imports, rename=True)
    except InvalidSchema:
        return None


def _missing_import(path: str) -> str:
    return f"the import {show(path)} is not among the references"


@cache
def _standard(path: str) -> CompiledFile:
    source = standard_import(path)
    if isinstance(source, str):
        return compile_text(source, {}, strict=True)
    if source.syntax == "proto2":
        source.ClearField("syntax")
    return _compile(source, {}, shorten, strict=True)


def _copy_features_to_map_entries(defined: Symbols) -> None:
    """Apply the edition features of each map field to its key and value, as protoc does."""
    for kind, field in defined.values():
        if kind != "field" or not field.type_name or not field.HasField("options"):
            continue
        entry = defined.get(field.type_name[1:])
        is_map = entry and entry.kind == "message" and entry.descriptor.options.map_entry
        if entry and is_map and field.options.HasField("features"):
            for part in entry.descriptor.field:
                part.options.features.CopyFrom(field.options.features)


def _build_pool(
    file: File, imports: Mapping[str, CompiledFile], *, rename: bool = False
) -> DescriptorPool:
    for path, each in imports.items():
        if each.problem and not rename:
            raise InvalidSchema(shorten(each.problem), f"import {show(path)}")
    # If different references import different versions of the same path, use the version that is
    # the fewest imports away from this file.
    chosen = dict(imports)
    queue = list(imports.values())
    for compiled in queue:  # the loop also visits the items that it appends
        for path, dependency in compiled.imports.items():
            if path not in chosen:
                chosen[path] = dependency
                queue.append(dependency)
    pool = DescriptorPool()

    def add(path: str, descriptor: File, dependencies: list[str]) -> None:
        for dependency in dependencies:
            if compiled := chosen.pop(dependency, None):
                valid = renamed(compiled.descriptor) if compiled.problem else compiled.descriptor
                add(dependency, valid, list(compiled.imports))
        if dependencies != list(descriptor.dependency):
            descriptor = with_dependencies(descriptor, dependencies)
        # If a field occurs twice in serialized data, the last value wins. Appending the name
        # therefore renames the file without copying its descriptor.
        pool.AddSerializedFile(descriptor.SerializeToString() + File(name=path).SerializeToString())
        pool.FindFileByName(path)  # makes the lazy pure-Python implementation build the file

    try:
        add(_OWN_PATH, file, list(imports))
    except (TypeError, KeyError, ValueError, AssertionError, IndexError) as error:
        reason = str(error).removeprefix("Couldn't build proto file into descriptor pool: ")
        raise InvalidSchema(shorten(reason)) from None
    return pool
