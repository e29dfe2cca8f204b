"""Reading users' text files, which are UTF-8 with an optional byte order mark."""

import re
import sys
from collections.abc import Iterable
from os import PathLike
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from msgspec import Raw

_FILE_BYTES_MAX: Final = 256 * 1024 * 1024
_SECRET_BYTES_MAX: Final = 1024 * 1024
_ENTRY_SHOWN: Final = 100  # characters


class TextError(ValueError):
    """Input that cannot be read as text. The message says why, but does not name the file."""


def read_bytes(path: str | PathLike[str], limit: int = _FILE_BYTES_MAX) -> bytes:
    """Read a file, or standard input if ``path`` is ``-``. Raises TextError."""
    try:
        if path == "-":
            data = sys.stdin.buffer.read(limit + 1)
        else:
            with open(path, "rb") as file:
                data = file.read(limit + 1)
    except OSError as error:
        raise TextError(error.strerror) from None
    if len(data) > limit:
        raise TextError(f"it is larger than {limit:,} bytes")
    return data


def read_text(path: str | PathLike[str], limit: int = _FILE_BYTES_MAX) -> str:
    """Read and :func:`decode` a file, or standard input if ``path`` is ``-``. Raises TextError."""
    return decode(read_bytes(path, limit))


def decode(data: bytes) -> str:
    """Return the text of a file, without its byte order mark. Raises TextError."""
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise TextError(f"line {line} is not UTF-8; save the file as UTF-8") from None
    require_no_zero_byte(data)
    return text


def require_no_zero_byte(data: bytes) -> None:
    """Raise TextError for UTF-16 and binary data, which can be valid as UTF-8 and as Latin-1."""
    if b"\0" in data:
        raise TextError("it has a zero byte, as UTF-16 does; save the file as UTF-8")


def first_line(data: bytes) -> str:
    """Return the first line of a file that holds a password or token. Raises TextError."""
    return decode(re.split(rb"[\r\n]", data, maxsplit=1)[0])


def read_secret(path: str | PathLike[str]) -> str:
    """Read a password or token from the first line of a file. Raises TextError.

    If ``path`` is ``-``, read standard input instead. The function returns after the first line, so
    a program that writes to the pipe does not have to close it.
    """
    if path != "-":
        return first_line(read_bytes(path, _SECRET_BYTES_MAX))
    return first_line(sys.stdin.buffer.readline(_SECRET_BYTES_MAX))


def json_entries[T](entries: "Iterable[Raw]", kind: type[T]) -> list[T]:
    """Decode the entries of a JSON list. Raises TextError, which quotes the invalid entry."""
    import msgspec

    from kavka.runtime.json_input import decode_json

    decoded = []
    for number, entry in enumerate(entries, 1):
        try:
            decoded.append(decode_json(entry, kind))
        except msgspec.DecodeError as error:
            text = msgspec.json.format(entry, indent=0).decode()
            shown = text if len(text) <= _ENTRY_SHOWN else f"{text[:_ENTRY_SHOWN]}…"
            raise TextError(f"entry {number}, {shown}: {error}") from None
    return decoded
