"""Requests of every API in which all names are long and new."""

from itertools import count

from kavka.protocol import keys
from kavka.protocol.schema import Field, Message, Struct

_serial = count()


def large_request(key: int, version: int, characters: int, **fields: object) -> Message:
    """Return a request whose strings and bytes have this length, except for ``fields``."""
    return _struct(keys.message_classes(key)[0], version, characters, **fields)


def new_name(characters: int) -> str:
    """Return a name that no earlier call has returned."""
    return f"{next(_serial)}-".ljust(characters, "x")


def _struct(kind: type[Struct], version: int, characters: int, **fields: object):
    values = {
        field.name: _value(field, version, characters)
        for field in kind.FIELDS
        if field.present(version)
    }
    return kind(**{name: value for name, value in values.items() if value is not None} | fields)


def _value(field: Field, version: int, characters: int) -> object:
    match field.kind:
        case "string":
            return new_name(characters)
        case "bytes" | "records":
            return new_name(characters).encode()
        case "array" if isinstance(field.element, Field):
            element = _value(field.element, version, characters)
            return None if element is None else [element]
        case "array":
            return [_struct(field.element, version, characters)]
    return None
