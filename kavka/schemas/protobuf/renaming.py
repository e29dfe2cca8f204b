"""Valid stand-ins for the names that Confluent accepts and the ``protobuf`` library refuses.

Kafka Connect takes names from databases, such as ``pg-prod``, or ``user_id`` beside ``userId``. A
payload holds only field numbers, so a renamed descriptor reads it just as well. A stand-in contains
the declared name in hexadecimal.
"""

import re
from collections.abc import Iterable
from typing import Any, Final

from kavka.schemas.protobuf.descriptors import File, Message
from kavka.schemas.protobuf.linker import IDENTIFIER

_STAND_IN: Final = re.compile(r"KavkaRenamed\d+x((?:[\da-f]{2})*)")


def renamed(file: File) -> File:
    """Return a copy of a linked descriptor in which invalid and conflicting names are replaced."""
    copy = File()
    copy.CopyFrom(file)
    copy.ClearField("service")
    if copy.package:
        copy.package = valid_type_name(copy.package)
    _rename_members(copy, copy.message_type, copy.extension, ())
    return copy


def valid_type_name(name: str) -> str:
    """Return the name that a package, message or enum has in a renamed descriptor."""
    parts = name.split(".")
    return ".".join(_stand_in(p, 0) if p and not IDENTIFIER.fullmatch(p) else p for p in parts)


def declared_name(name: str) -> str:
    """Return the name that the schema gives a field or an enum value."""
    found = _STAND_IN.fullmatch(name)
    return bytes.fromhex(found[1]).decode(errors="replace") if found else name


def _stand_in(name: str, number: int) -> str:
    return f"KavkaRenamed{number}x{name.encode().hex()}"


def _rename_members(
    scope: Any, messages: Iterable[Message], fields: Iterable[Any], oneofs: Iterable[Any]
) -> None:
    taken = set()
    for each in (*messages, *scope.enum_type):
        each.name = valid_type_name(each.name)
        taken.add(each.name)
    for field in fields:
        if field.extendee:
            field.extendee = valid_type_name(field.extendee)
        else:
            field.json_name = field.name  # which is how the encoder finds a renamed field
        if field.type_name:
            field.type_name = valid_type_name(field.type_name)
    for each in (*fields, *(value for enum in scope.enum_type for value in enum.value), *oneofs):
        if each.name in taken or not IDENTIFIER.fullmatch(each.name):
            each.name = _stand_in(each.name, len(taken) + 1)
        taken.add(each.name)
    for each in messages:
        _rename_members(each, each.nested_type, (*each.field, *each.extension), each.oneof_decl)
