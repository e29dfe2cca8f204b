"""Schema text for users: indentation, diffs, type detection, and parsing of references."""

import difflib
import re
from collections.abc import Container, Iterable
from typing import Final
from uuid import UUID

import msgspec

from kavka.client.json_layout import indented
from kavka.client.registry.client import Definition, Reference
from kavka.client.registry.errors import Rejected
from kavka.runtime.texts import tr

_REFERENCE: Final = re.compile(r"(.+?)=(.+):\s*(-1|[0-9]{1,9}|latest)")
_JSON_KEYWORDS: Final = {"$schema", "$ref", "properties", "oneOf", "anyOf", "allOf", "enum"}
_JSON_TYPES: Final = ("object", "integer", "number")


def readable(definition: Definition) -> str:
    """Return a schema's text for display.

    Avro and JSON Schema texts are indented, because registries store them on a single line.
    """
    text = definition.schema
    return text.strip() if definition.schema_type == "PROTOBUF" else indented(text)


def comparable_lines(definition: Definition) -> list[str]:
    """Return the lines of a schema's text, followed by one line for each reference."""
    references = (f"// {format_reference(each)}" for each in definition.references or ())
    return [*readable(definition).split("\n"), *references]


def differences(old: list[str], new: list[str], context: int = 3) -> list[str]:
    """Return the hunks of a unified diff. *Blocks* on long schemas."""
    return list(difflib.unified_diff(old, new, n=context, lineterm=""))[2:]


def guess_type(text: str) -> str:
    """Guess from a schema's text whether its type is AVRO, JSON or PROTOBUF.

    A text that is valid as both Avro and JSON Schema is reported as AVRO.
    """
    if not text.lstrip().startswith(("{", "[", '"')):
        return "PROTOBUF"
    try:
        value = msgspec.json.Decoder(float_hook=str).decode(text)  # a float could overflow
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return "AVRO"  # the registry reports the syntax error, which is the same for both types
    if not isinstance(value, dict) or "name" in value:
        return "AVRO"
    is_json = "type" not in value or value["type"] in _JSON_TYPES or _JSON_KEYWORDS & value.keys()
    return "JSON" if is_json else "AVRO"


def parse_id(text: str) -> int | UUID | None:
    """Parse a schema id or a GUID. Return None if the text is neither."""
    try:
        return int(text) if text.isdecimal() and len(text) <= 10 else UUID(text)
    except ValueError:
        return None


def format_reference(reference: Reference) -> str:
    return f"{reference.name}={reference.subject}:{reference.version}"


def parse_references(
    texts: Iterable[str], exact_subjects: Container[str] = ()
) -> tuple[Reference, ...]:
    """Parse references that are written as ``name=subject:version``. Raises Rejected.

    Spaces around the parts are removed, unless they belong to one of ``exact_subjects``.
    """
    references = []
    for text in filter(None, map(str.strip, texts)):
        match = _REFERENCE.fullmatch(text) if len(text) <= 2_000 else None
        if match is None:
            raise Rejected(
                tr("Invalid reference %(text)s. Use name=subject:version", text=repr(text[:200]))
            )
        version = -1 if match[3] == "latest" else int(match[3])
        subject = match[2] if match[2] in exact_subjects else match[2].strip()
        references.append(Reference(match[1].strip(), subject, version))
    return tuple(references)
