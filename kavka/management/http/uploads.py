"""File uploads from a form or ``curl -F``: multipart/form-data (RFC 7578).

The uploaded files are key stores, so they must stay in memory and reach the caller byte for byte.
Starlette's ``Request.form`` is unsuitable: it spools large files to disk, decodes a part as text if
the part has no file name, and accepts a truncated body. The size of the body is limited before this
module parses it.
"""

from typing import TYPE_CHECKING, Final

from kavka.runtime.texts import tr

try:
    from python_multipart.exceptions import FormParserError
    from python_multipart.multipart import Field, File, FormParser, parse_options_header
except ImportError:  # the package had another name before 0.0.13
    if not TYPE_CHECKING:
        from multipart.exceptions import FormParserError
        from multipart.multipart import Field, File, FormParser, parse_options_header

_TYPE: Final = "multipart/form-data"
_PARTS_MAX: Final = 99
_BOUNDARY_MAX: Final = 70


def parse(content_type: str, body: bytes) -> dict[str, bytes]:
    """Parse a multipart body and return its parts by name. Raises ValueError."""
    kind, options = parse_options_header(content_type)
    boundary = options.get(b"boundary", b"")
    if kind.lower() != _TYPE.encode() or not 0 < len(boundary) <= _BOUNDARY_MAX:
        raise ValueError(tr("Send the files as multipart/form-data, for example with curl -F"))
    parts: dict[str, bytes] = {}
    complete = False

    def add(name: bytes | None, value: bytes) -> None:
        if name is None:
            raise ValueError(tr("The upload is malformed: a part has no name"))
        if len(parts) == _PARTS_MAX:
            raise ValueError(tr("An upload can have at most %(limit)s parts", limit=_PARTS_MAX))
        key = name.decode("utf-8", "replace")
        if parts.setdefault(key, value) != value:
            raise ValueError(tr("%(name)s is given more than once", name=repr(key)))

    def on_field(field: Field) -> None:
        add(field.field_name, field.value or b"")

    def on_file(file: File) -> None:
        file.file_object.seek(0)
        add(file.field_name, file.file_object.read())

    def on_end() -> None:
        nonlocal complete
        complete = True

    in_memory = {"MAX_MEMORY_FILE_SIZE": len(body)}
    try:
        FormParser(_TYPE, on_field, on_file, on_end, boundary, config=in_memory).write(body)
    except FormParserError as error:
        raise ValueError(tr("The upload is malformed: %(error)s", error=error)) from None
    if not complete:
        raise ValueError(tr("The upload is incomplete"))
    return parts
