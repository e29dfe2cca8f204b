"""Display of records: one-line previews, highlighted JSON and hex dumps."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from markupsafe import Markup, escape

from kavka.client.consumer.deserializers import (
    AUTO,
    BYTES,
    Decoded,
    RecordDecoder,
    Source,
    decode,
    deserializer_named,
)
from kavka.client.consumer.filters import Subject
from kavka.client.consumer.found import FoundRecord, name_bytes
from kavka.client.json_dialects import readable
from kavka.client.json_layout import indented
from kavka.management.web.message_columns import Column, cell_text, suggested_columns

_PREVIEW_CHARACTERS: Final = 300
_DISPLAY_CHARACTERS: Final = 256 * 1024  # the full data is available as a download
_ESCAPE_CHARACTERS: Final = 12  # the longest spelling of one character in JSON
_DUMP_BYTES: Final = 4 * 1024
_HEX_FORMATS: Final = (BYTES, "hex")

# Browsers hide or change control characters, so they are shown as escape sequences.
_ESCAPES: Final = {code: repr(chr(code))[1:-1] for code in (*range(0x20), 0x7F)}
_ESCAPES_BUT_LAYOUT: Final = {code: each for code, each in _ESCAPES.items() if code not in b"\t\n"}
_JSON_TOKEN: Final = re.compile(
    r"""(?P<key>"(?:[^"\\]|\\.)*+"(?=:)) | (?P<string>"(?:[^"\\]|\\.)*+")
    | (?P<number>-?\d[\d.eE+-]*) | (?P<literal>true|false|null) | [^"\dtfn-]+ | .""",
    re.VERBOSE | re.DOTALL,
)


class Preview(NamedTuple):
    """The start of a key or value, on one line."""

    text: str
    is_hex: bool
    error: str | None


class Row(NamedTuple):
    """A Kafka record as a row in a message list. ``key`` and ``value`` are None for null data."""

    record: FoundRecord
    key: Preview | None
    value: Preview | None
    cells: list[str]  # one for each chosen column
    suggestions: list[str]  # columns that the user could choose


class Part(NamedTuple):
    """A record's key, value or header value, prepared for the message detail view."""

    format: str
    size: int
    body: str  # may be Markup
    clipboard: Markup | None  # text for the copy button; None if it cannot be copied whole
    truncated: bool
    dump: str | None  # None if the body is already a hex dump
    error: str | None
    schema_id: int | str | None


class Detail(NamedTuple):
    """A Kafka record, prepared for the message page or the side panel.

    A key, value or header value that is null is represented as None.
    """

    record: FoundRecord
    key: Part | None
    value: Part | None
    headers: list[tuple[str, Part | None]]


async def row_of(record: FoundRecord, decoder: RecordDecoder, columns: Sequence[Column]) -> Row:
    """Prepare a record for a message list."""
    subject = Subject(record, await decoder.key(record), await decoder.value(record))
    return Row(
        record=record,
        key=_preview(subject.key),
        value=_preview(subject.value),
        cells=[_cell(cell_text(each.values(subject))) for each in columns],
        suggestions=suggested_columns(subject),
    )


def _cell(text: str) -> str:
    ellipsis = "…" if len(text) > _PREVIEW_CHARACTERS else ""
    return text[:_PREVIEW_CHARACTERS].translate(_ESCAPES) + ellipsis


def _preview(decoded: Decoded | None) -> Preview | None:
    if decoded is None:
        return None
    start = decoded.text_with_numbers[: (_PREVIEW_CHARACTERS + 1) * _ESCAPE_CHARACTERS]
    if decoded.is_json:
        start = readable(start)
    text, is_hex = start[:_PREVIEW_CHARACTERS], decoded.format in _HEX_FORMATS
    if is_hex:
        text = bytes.fromhex(text).hex(" ")
    elif decoded.is_json:
        text = re.sub(r"\s*[\r\n]\s*", " ", text)  # in JSON, line breaks are only layout
    ellipsis = "…" if len(start) > _PREVIEW_CHARACTERS else ""
    return Preview(text.translate(_ESCAPES) + ellipsis, is_hex, decoded.error)


async def detail_of(record: FoundRecord, decoder: RecordDecoder) -> Detail:
    """Prepare a record for its own page."""
    headers = []
    auto, source = deserializer_named(AUTO), Source(record.topic, "value", ())
    for name, data in record.headers:
        label = name_bytes(name).decode(errors="backslashreplace").translate(_ESCAPES)
        headers.append((label, _part(data, await decode(auto, data, source), inline=True)))
    key, value = await decoder.key(record), await decoder.value(record)
    return Detail(record, _part(record.key, key), _part(record.value, value), headers)


def _part(data: bytes | None, decoded: Decoded | None, *, inline: bool = False) -> Part | None:
    if data is None or decoded is None:
        return None
    text, is_hex = decoded.text, decoded.format in _HEX_FORMATS
    is_complete = len(text) <= _DISPLAY_CHARACTERS
    body: str
    if is_hex:
        body = data[:_DUMP_BYTES].hex(" ") if inline else _dump(data)
    elif decoded.is_json and is_complete and not inline:
        body = highlighted(indented(decoded.readable_text))
    else:
        start = text[:_DISPLAY_CHARACTERS]
        body = (readable(start) if decoded.is_json else start).translate(_ESCAPES_BUT_LAYOUT)
    # The text to copy is stored in an HTML attribute. An attribute cannot hold NUL, and preserves
    # CR only if it is written as a character reference.
    can_copy = is_complete and "\0" not in text
    return Part(
        format=decoded.format,
        size=len(data),
        body=body,
        clipboard=escape(text).replace("\r", Markup("&#13;")) if can_copy else None,
        truncated=len(data) > _DUMP_BYTES if is_hex else not is_complete,
        dump=None if is_hex or inline else _dump(data),
        error=decoded.error,
        schema_id=decoded.schema_id,
    )


def highlighted(json: str) -> Markup:
    """Return JSON text as HTML for syntax highlighting, with a CSS class for each kind of token."""
    return Markup().join(
        Markup('<span class="json-{}">{}</span>').format(token.lastgroup, token[0])
        if token.lastgroup
        else token[0]
        for token in _JSON_TOKEN.finditer(json)
    )


def _dump(data: bytes) -> str:
    """Format the start of the data as a hex dump with 16 bytes per line."""
    lines = []
    for at in range(0, min(len(data), _DUMP_BYTES), 16):
        chunk = data[at : at + 16]
        text = "".join(chr(each) if 32 <= each < 127 else "." for each in chunk)
        lines.append(f"{at:04x}  {chunk.hex(' '):<47}  {text}")
    if len(data) > _DUMP_BYTES:
        lines.append("…")
    return "\n".join(lines)
