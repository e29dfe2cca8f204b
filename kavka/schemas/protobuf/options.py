"""Protobuf options: reading them from text, storing them in descriptors, and printing them.

Confluent's registry does not check options. An option that is unknown or invalid is therefore kept
as it was written, in the descriptor's ``uninterpreted_option``.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from google.protobuf import text_format
from google.protobuf.descriptor_pool import DescriptorPool

from kavka.schemas.binary import short_float32
from kavka.schemas.errors import show
from kavka.schemas.limits import MAX_MESSAGE_DEPTH, LimitExceeded
from kavka.schemas.protobuf.descriptors import (
    Field,
    is_map,
    is_repeated,
    message_class,
    qualify,
)
from kavka.schemas.protobuf.symbols import Resolver
from kavka.schemas.protobuf.tokens import Tokens, portable_number, quote

_CLOSERS: Final = {"{": "}", "<": ">", "[": "]"}
_ROOT: Final = re.compile(r"^(?:\([^)]*|[^. ]*)")  # the first part of an option's name


class Option(NamedTuple):
    """An option as parsed from ``.proto`` text, before its name is resolved."""

    target: Any
    """The options message, such as ``FieldOptions``, in which the option will be stored."""
    scope: str
    path: tuple[str, ...]
    """The dot-separated parts of the option's name. Extension names keep their parentheses."""
    value: str
    """The value in Protobuf's text format."""

    @property
    def is_custom(self) -> bool:
        return any(part.startswith("(") for part in self.path)


def read_option(tokens: Tokens, target: Any, scope: str) -> Option:
    """Parse an option of the form ``name = value`` from ``tokens``."""
    path = _read_path(tokens)
    tokens.expect("=")
    return Option(target, scope, path, _read_value(tokens, len(path)))


def _read_path(tokens: Tokens) -> tuple[str, ...]:
    path: list[str] = []
    while not path or path[-1] == "" or tokens.accept("."):
        if path[-1:] == [""]:  # the last name ended with a dot
            path.pop()
        if tokens.accept("("):
            path.append(f"({tokens.dotted_name()})")
            tokens.expect(")")
        elif tokens.accept("["):  # in a value: an extension, or the type URL of an Any
            parts = [tokens.dotted_name()]
            while tokens.accept("/"):
                parts.append(tokens.dotted_name())
            path.append(f"[{'/'.join(parts)}]")
            tokens.expect("]")
        else:
            path += tokens.name().split(".")
    return tuple(path)


def _read_value(tokens: Tokens, depth: int) -> str:
    """Read a value, and return it in a spelling that both protoc and Confluent can parse."""
    if tokens.peek().kind == "string":
        data = tokens.data()
        try:
            return quote(data.decode())
        except UnicodeDecodeError:
            return quote(data)
    closer = _CLOSERS.get(tokens.peek().text)
    if closer is None:
        return _read_scalar(tokens)
    if depth >= MAX_MESSAGE_DEPTH * 2:  # a level of messages can also have a list
        raise tokens.error(f"the option is nested more than {MAX_MESSAGE_DEPTH} levels deep")
    tokens.next()
    if closer == "]":
        items = []
        while not tokens.accept(closer):
            items.append(_read_value(tokens, depth + 1))
            if tokens.peek().text != closer:
                tokens.expect(",")
        return f"[{', '.join(items)}]"
    members: dict[str, list[str]] = {}
    while not tokens.accept(closer):
        values = members.setdefault(".".join(_read_path(tokens)), [])
        if not tokens.accept(":") and tokens.peek().text not in _CLOSERS:
            raise tokens.unexpected("':'")
        values.append(_read_value(tokens, depth + 1))
        if not tokens.accept(","):
            tokens.accept(";")
    return _braces([f"{key}: {_joined(values)}" for key, values in members.items()])


def _joined(values: list[str]) -> str:
    """Join the values of a repeated key into one list, as Confluent's clients do."""
    if len(values) == 1:
        return values[0]
    items = (each[1:-1] if each.startswith("[") else each for each in values)
    return f"[{', '.join(filter(None, items))}]"


def _read_scalar(tokens: Tokens) -> str:
    sign = "-" * tokens.accept("-")
    token = tokens.peek()
    if token.kind == "float" and "+" in token.text:
        return sign + portable_number(tokens.next().text)
    if token.kind in ("symbol", "end", "string") and token.text not in (".", "-"):
        raise tokens.unexpected("a value")
    return sign + tokens.name()


def _braces(members: list[str]) -> str:
    return f"{{ {', '.join(members)} }}" if members else "{}"


def keep_option(option: Option) -> None:
    """Store an option as it was written."""
    kept = option.target.uninterpreted_option.add(identifier_value=option.value)
    kept.name.add(name_part=".".join(option.path), is_extension=False)


def clear_kept_options(message: Any) -> None:
    """Remove from a descriptor the options that were kept as written, which clients cannot load."""
    for field, value in message.ListFields():
        if field.name == "uninterpreted_option":
            message.ClearField(field.name)
        elif field.message_type is not None:
            for each in value if is_repeated(field) else [value]:
                clear_kept_options(each)


def find_extensions(option: Option, package: str, resolver: Resolver) -> dict[str, str]:
    """Return the full name of each known extension in an option's name, by part of the name."""
    scope = qualify(package, option.scope).rstrip(".")
    return {
        part: found[0]
        for part in option.path
        if part.startswith("(") and (found := resolver.find(part[1:-1], scope, ("extension",)))
    }


def write_options(
    options: Iterable[tuple[Option, dict[str, str]]], pool: DescriptorPool | None
) -> None:
    """Store options, each given with its ``find_extensions``, in their targets.

    For custom options, ``pool`` must be the descriptor pool of the compiled file.
    """
    # Assignments to the parts of one option are interpreted together or not at all. Otherwise,
    # printing could change their order, and with it their meaning.
    groups: dict[tuple[int, str], list[tuple[Option, dict[str, str]]]] = {}
    for option, extensions in options:
        root = extensions.get(option.path[0], option.path[0])
        groups.setdefault((id(option.target), root), []).append((option, extensions))
    for group in groups.values():
        try:
            assigned: set[tuple[str, ...]] = set()
            encoded = [_encode(option, extensions, pool, assigned) for option, extensions in group]
        except text_format.Error, KeyError, TypeError, ValueError:
            for option, _ in group:
                keep_option(option)
        else:
            group[0][0].target.MergeFromString(b"".join(encoded))


def _encode(
    option: Option,
    extensions: dict[str, str],
    pool: DescriptorPool | None,
    assigned: set[tuple[str, ...]],
) -> bytes:
    """Return an option as a serialized options message, and add its name to ``assigned``."""
    options = option.target
    descriptor = options.DESCRIPTOR
    names = []
    repeats = False
    for part in option.path:
        field = None
        if descriptor is not None and not part.startswith("("):
            field = descriptor.fields_by_name.get(part)
        elif pool and part in extensions:
            field = pool.FindExtensionByName(extensions[part])
        if field is None or part == "uninterpreted_option":
            raise ValueError(f"unknown option {show(part)}")
        names.append(_text_format_name(field))
        descriptor, repeats = field.message_type, is_repeated(field)
    if option.value == "[]" or (not repeats and option.path in assigned):
        raise ValueError("the option is empty or set twice")
    assigned.add(option.path)
    text = f"{' { '.join(names)}: {option.value}{' }' * (len(names) - 1)}"
    parsed = (message_class(pool, options.DESCRIPTOR.full_name) if pool else type(options))()
    text_format.Merge(text, parsed, descriptor_pool=pool or options.DESCRIPTOR.file.pool)
    return bytes(parsed.SerializePartialToString())


def print_options(
    options: Any, pool: DescriptorPool | None, extension_name: Callable[[str], str]
) -> Iterator[str]:
    """Yield ``name = value`` for each option: by field number, and then the kept ones by name."""
    if not (serialized := options.SerializePartialToString()):
        return
    if pool is not None:
        with suppress(KeyError):  # a pool without descriptor.proto has no custom options
            options = message_class(pool, options.DESCRIPTOR.full_name).FromString(serialized)

    def assignments(message: Any, prefix: str) -> Iterator[str]:
        for field, value in _values(message):
            name = f"({extension_name(field.full_name)})" if field.is_extension else field.name
            if name == "features":
                yield from assignments(value, "features.")
            elif name != "uninterpreted_option":
                yield f"{prefix}{name} = {_print_value(field, value, 1)}"

    yield from assignments(options, "")
    kept = map(_print_kept, options.uninterpreted_option)
    yield from sorted(kept, key=lambda text: _ROOT.findall(text)[0])


def _print_kept(option: Any) -> str:
    """Print an ``UninterpretedOption``: one from ``keep_option``, or from a client's descriptor."""
    parts = (f"({each.name_part})" if each.is_extension else each.name_part for each in option.name)
    field, value = option.ListFields()[-1]
    if field.name == "aggregate_value":
        value = _braces([value])
    return f"{'.'.join(parts)} = {quote(value) if isinstance(value, bytes) else value}"


def _values(message: Any) -> Iterator[tuple[Any, Any]]:
    """Yield ``(field, value)`` for each field that is set in ``message``.

    A repeated field is yielded once for each of its elements.
    """
    if message.DESCRIPTOR.GetOptions().map_entry:  # Java clients fail if a key or value is left out
        yield from ((field, getattr(message, field.name)) for field in message.DESCRIPTOR.fields)
        return
    for field, value in sorted(message.ListFields(), key=lambda pair: pair[0].number):
        if is_map(field):
            entry = value.GetEntryClass()
            yield from ((field, entry(key=key, value=value[key])) for key in sorted(value))
        else:
            yield from ((field, each) for each in (value if is_repeated(field) else [value]))


def _print_value(field: Any, value: Any, depth: int) -> str:
    if field.message_type is not None:
        if depth >= MAX_MESSAGE_DEPTH:
            raise LimitExceeded(f"an option is nested more than {MAX_MESSAGE_DEPTH} levels deep")
        members = [
            f"{_text_format_name(inner)}: {_print_value(inner, each, depth + 1)}"
            for inner, each in _values(value)
        ]
        return _braces(members)
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    if isinstance(value, str | bytes):
        return quote(value)
    number = short_float32(value) if field.type == Field.TYPE_FLOAT else value
    return portable_number(str(number).lower())


def _text_format_name(field: Any) -> str:
    if field.is_extension:
        return f"[{field.full_name}]"
    is_group = field.type == Field.TYPE_GROUP and field.message_type.name.lower() == field.name
    return str(field.message_type.name if is_group else field.name)
