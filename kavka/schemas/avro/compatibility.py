"""Avro's schema resolution rules: whether a reader's schema can read a writer's data."""

from collections import deque
from collections.abc import Iterator
from typing import Final

from kavka.schemas.avro.model import NO_DEFAULT, Type
from kavka.schemas.errors import shorten, show
from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.limits import Budget

_PROMOTIONS: Final = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}

_Pending = deque[tuple[Type, Type, str]]
"""The types that are left to compare: the reader's, the writer's, and their path."""


def compare(reader: Type, writer: Type, budget: Budget) -> Iterator[Incompatibility]:
    """Yield the reasons why the type ``reader`` cannot read data written with the type ``writer``.

    If the reader is a union, its branch is chosen only by kind and name, as an Avro decoder would
    choose it. The comparison therefore never backtracks, and visits each pair of types only once.
    """
    pending = deque([(reader, writer, reader.short_name)])
    seen = set()
    while pending:
        reader, writer, path = pending.popleft()
        if (reader, writer) in seen:
            continue
        seen.add((reader, writer))
        budget.spend(1 + len(reader.fields) + len(writer.children) + len(reader.children) // 4)
        budget.spend(sum(len(each.aliases) for each in (reader, *reader.children)) // 50)
        yield from _compare_types(reader, writer, path, pending, budget)
        if reader.fields and _matches(reader, writer):
            yield from _compare_fields(reader, writer, path, pending, budget)


def _compare_types(
    reader: Type, writer: Type, path: str, pending: _Pending, budget: Budget
) -> Iterator[Incompatibility]:
    """Compare two types themselves, and add their branches or items to ``pending``."""
    place = f"{path}: " if path else ""
    if writer.kind == "union":
        pending += ((reader, branch, path) for branch in writer.children)
    elif reader.kind == "union" and (branch := _choose_branch(reader, writer)):
        pending.append((branch, writer, path))
    elif not _matches(reader, writer):
        yield Incompatibility(
            f"{place}the reader expects {reader}, but the writer can write {writer}",
            _mismatch_type(reader, writer),
        )
    elif reader.kind in ("array", "map"):
        pending.append((reader.children[0], writer.children[0], f"{path}[]"))
    elif reader.size != writer.size:
        yield Incompatibility(
            f"{place}the reader's size is {reader.size}, but the writer's is {writer.size}",
            "FIXED_SIZE_MISMATCH",
        )
    elif reader.kind == "enum" and reader.default_symbol is None:
        budget.spend((len(reader.symbols) + len(writer.symbols)) // 10)
        if missing := sorted(set(writer.symbols) - set(reader.symbols)):
            yield Incompatibility(
                f"{place}the reader's enum lacks the symbols {show(missing)} and a default",
                "MISSING_ENUM_SYMBOLS",
            )


def _compare_fields(
    reader: Type, writer: Type, path: str, pending: _Pending, budget: Budget
) -> Iterator[Incompatibility]:
    """Match the fields of two records, and add their types to ``pending``."""
    for field in reader.fields.values():
        budget.spend(len(field.aliases))
        field_path = shorten(f"{path}.{field.name}".removeprefix("."))
        names = [name for name in (field.name, *field.aliases) if name in writer.fields]
        pending += ((field.type, writer.fields[name].type, field_path) for name in names)
        if not names and field.default is NO_DEFAULT:
            yield Incompatibility(
                f"{field_path}: the writer lacks this field, and the reader has no default",
                "READER_FIELD_MISSING_DEFAULT_VALUE",
            )


def _matches(reader: Type, writer: Type) -> bool:
    if reader.kind != writer.kind:
        return reader.kind in _PROMOTIONS.get(writer.kind, ())
    return reader.short_name == writer.short_name or writer.name in reader.aliases


def _mismatch_type(reader: Type, writer: Type) -> str:
    if reader.kind == "union":
        return "MISSING_UNION_BRANCH"
    return "NAME_MISMATCH" if reader.kind == writer.kind else "TYPE_MISMATCH"


def _choose_branch(union: Type, writer: Type) -> Type | None:
    matching = [branch for branch in union.children if _matches(branch, writer)]
    return min(matching, key=lambda branch: branch.label != writer.label, default=None)
