"""Lossless conversion between a Kafka record and the fields of the "Send a message" form.

Browsers alter form data: NUL becomes U+FFFD, line breaks become CRLF, and single-line fields drop
line breaks. The key, the value and the headers therefore each have a format field, such as ``text``
or ``hex``. When the form is filled from an existing record, ``text`` is used only for data that the
browser will not alter. Data that is too large to edit gets the format ``original``, which means
that it is taken from the existing record when the form is submitted.
"""

import re
from base64 import b64decode
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from kavka.client.consumer.found import FoundRecord
from kavka.client.producer import ProducerRecord
from kavka.management.problems import Problem
from kavka.management.tasks.formats import headers_as_json, headers_from_json
from kavka.protocol.records.record import Header
from kavka.runtime.texts import tr

_EDITABLE_BYTES: Final = 256 * 1024
_PARTS: Final = ("key", "value", "headers")
# Control characters other than tab and line feed, and the surrogates that stand for invalid UTF-8.
_NOT_TEXT: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f\ud800-\udfff]")


def fields_of(record: FoundRecord) -> dict[str, str]:
    """Return the form fields that :func:`record_of` turns into an exact copy of ``record``."""
    key_is_text = bool(record.key) and b"\n" not in (record.key or b"")  # blank text means null
    fields = {
        "partition": str(record.partition),
        "original_partition": str(record.partition),
        "original_offset": str(record.offset),
    }
    fields["key_format"], fields["key"] = _data_field(record.key, key_is_text)
    fields["value_format"], fields["value"] = _data_field(record.value, True)
    fields["headers_format"], fields["headers"] = _headers_field(record.headers)
    return fields if record.value is not None else {**fields, "tombstone": "true"}


def _data_field(data: bytes | None, may_be_text: bool) -> tuple[str, str]:
    if data is None:
        return "text", ""
    if len(data) > _EDITABLE_BYTES:
        return "original", ""
    text = data.decode(errors="surrogateescape")
    return ("text", text) if may_be_text and not _NOT_TEXT.search(text) else ("hex", data.hex(" "))


def _headers_field(headers: Sequence[Header]) -> tuple[str, str]:
    if sum(len(name) + len(value or b"") + 1 for name, value in headers) > _EDITABLE_BYTES:
        return "original", ""
    text = "".join(
        f"{name}: {(value or b'').decode(errors='surrogateescape')}\n" for name, value in headers
    )
    try:
        if not _NOT_TEXT.search(text) and _header_lines(text) == tuple(headers):
            return "text", text
    except Problem:
        pass  # a name or value contains a line break
    pairs = (msgspec.json.encode(pair).decode() for pair in headers_as_json(headers))
    return "json", "[\n  " + ",\n  ".join(pairs) + "\n]"


def needs_original(fields: Mapping[str, str]) -> bool:
    """Return whether the form reuses the key, value or headers of an existing record.

    Such fields have the format ``original``.
    """
    return any(fields.get(f"{part}_format") == "original" for part in _PARTS)


def record_of(fields: Mapping[str, str], original: FoundRecord | None) -> ProducerRecord:
    """Return the Kafka record that a submitted form describes. Raises Problem.

    A key or value with the format ``schema`` is returned as JSON text, which the caller must then
    encode with the schema.
    """
    has_key = fields.get("key") or _format(fields, "key") not in ("text", "schema")
    record = ProducerRecord(
        value=None if "tombstone" in fields else _data(fields, "value"),
        key=_data(fields, "key") if has_key else None,
        headers=_headers(fields),
    )
    for part in _PARTS:
        if _format(fields, part) != "original" or (part == "value" and record.value is None):
            continue
        if original is None or fields.get(part):
            message = tr("To replace the original data, choose another format")
            raise Problem(400, "INVALID_REQUEST", message, part)
        record = record._replace(**{part: getattr(original, part)})
    return record


def _format(fields: Mapping[str, str], part: str) -> str:
    return fields.get(f"{part}_format", "text")


def _data(fields: Mapping[str, str], part: str) -> bytes:
    text, kind = fields.get(part, ""), _format(fields, part)
    try:
        if kind == "hex":
            return bytes.fromhex(text)
        if kind == "base64":
            return b64decode("".join(text.split()), validate=True)
    except ValueError:
        message = tr("This is not valid %(format)s", format=kind)
        raise Problem(400, "INVALID_REQUEST", message, part) from None
    return text.replace("\r\n", "\n").encode()


def _headers(fields: Mapping[str, str]) -> tuple[Header, ...]:
    text = fields.get("headers", "")
    if _format(fields, "headers") != "json" or not text.strip():
        return _header_lines(text)
    try:
        return headers_from_json(text)
    except ValueError as error:
        message = tr(
            'Invalid headers: %(error)s. Example: [["name", "value"], ["empty", null]]', error=error
        )
        raise Problem(400, "INVALID_REQUEST", message, "headers") from None


def _header_lines(text: str) -> tuple[Header, ...]:
    headers = []
    for line in filter(str.strip, text.split("\n")):
        name, colon, value = line.partition(":")
        if not colon:
            message = tr(
                'Invalid header %(line)s. Use the format "name: value"', line=repr(line.strip())
            )
            raise Problem(400, "INVALID_REQUEST", message, "headers")
        headers.append((name.strip(), value.strip().encode()))
    return tuple(headers)
