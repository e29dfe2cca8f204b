"""The wire layouts that Kavka has defined, and that its releases exchange with each other.

They are those of the private APIs, and of Kavka's own tagged fields in Kafka's APIs. A struct's
untagged fields share one line, so any change to them alters a released line. Each tagged field has
a line of its own, so a new tag only adds a line.
"""

from collections.abc import Iterator
from contextlib import suppress

from kavka.protocol import keys
from kavka.protocol.schema import Field, Message, Struct

PREFIX = "layout "
FIRST_OWN_TAG = 100  # Kafka counts its tags from 0


def describe() -> Iterator[str]:
    """Return the lines of all APIs."""
    for key in (*keys.APIS, *keys.PRIVATE):
        with suppress(KeyError):  # Kavka does not declare every API of Kafka
            for message in keys.message_classes(key):
                yield from describe_message(message)


def describe_message(message: type[Message]) -> Iterator[str]:
    for version in range(message.MIN_VERSION, message.MAX_VERSION + 1):
        encoding = "flexible" if message.is_flexible(version) else "fixed"
        path = f"{PREFIX}{message.API_KEY} v{version} {encoding} {message.__name__}"
        yield from _struct(path, message, version, is_own=message.API_KEY in keys.PRIVATE)


def _struct(path: str, struct: type[Struct], version: int, is_own: bool) -> Iterator[str]:
    untagged = []
    for field in struct.FIELDS:
        if not field.present(version):
            continue
        text = f"{field.name}:{_type(field, version)}"
        is_own_field = is_own or (field.tag or 0) >= FIRST_OWN_TAG
        if field.tag is None:
            untagged.append(text)
        elif is_own_field:  # a value that equals the default is not sent
            yield f"{path} tag {field.tag} {text} default {field.default!r}"
        if isinstance(field.element, type):
            yield from _struct(f"{path}.{field.name}", field.element, version, is_own_field)
    if is_own:
        yield " ".join([path, *untagged])


def _type(field: Field, version: int) -> str:
    element = f"[{_type(field.element, version)}]" if isinstance(field.element, Field) else ""
    return field.kind + element + ("?" if field.nullable(version) else "")
