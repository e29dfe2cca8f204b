"""Reader and writer for Java ``.properties`` files, compatible with ``java.util.Properties``.

Java always reads Latin-1. This module reads a line as UTF-8 if it is valid, because that is how
editors save it today.
"""

import codecs
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from kavka.config import text_files

_WHITESPACE: Final = " \t\f"
_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


class Property(NamedTuple):
    """One entry, with the 1-based number of its first line."""

    name: str
    value: str
    line: int


class PropertiesError(ValueError):
    """A file that cannot be decoded or parsed."""


def decode(data: bytes) -> str:
    """Return the text of a properties file. Raises PropertiesError for UTF-16 or binary data."""
    try:
        text_files.require_no_zero_byte(data)
    except text_files.TextError as error:
        raise PropertiesError(str(error)) from None
    return "\n".join(map(_decode_line, data.removeprefix(codecs.BOM_UTF8).split(b"\n")))


def _decode_line(line: bytes) -> str:
    try:
        return line.decode()
    except UnicodeDecodeError:
        return line.decode("latin-1")


def parse(text: str) -> list[Property]:
    """Parse the text of a properties file, and return all entries in order.

    A name that occurs several times is returned each time, although Java would keep only the last
    entry. Raises PropertiesError for a malformed ``\\uXXXX``.
    """
    properties = []
    for number, line in _logical_lines(text):
        name, value = _split(line)
        try:
            properties.append(Property(unescape(name), unescape(value), number))
        except ValueError as error:
            raise PropertiesError(f"line {number}: {error}") from None
    return properties


def _natural_lines(text: str) -> Iterator[tuple[int, str]]:
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    return enumerate(lines, start=1)


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield numbered lines, joining continuations and skipping blank lines and comments."""
    first_line = 0
    joined = ""
    for number, line in _natural_lines(text):
        line = line.lstrip(_WHITESPACE)
        if not joined:
            if not line or line[0] in "#!":
                continue
            first_line = number
        # An odd number of trailing backslashes continues the line.
        continued = (len(line) - len(line.rstrip("\\"))) % 2 == 1
        joined += line[:-1] if continued else line
        if not continued:
            yield first_line, joined
            joined = ""
    if joined:
        yield first_line, joined


def _split(line: str) -> tuple[str, str]:
    """Split a line into name and value at the first unescaped ``=``, ``:`` or whitespace."""
    end = 0
    while end < len(line) and line[end] not in _WHITESPACE + "=:":
        end += 2 if line[end] == "\\" else 1
    name, rest = line[:end], line[end:].lstrip(_WHITESPACE)
    if rest[:1] in ("=", ":"):
        rest = rest[1:].lstrip(_WHITESPACE)
    return name, rest


def unescape(text: str) -> str:
    """Resolve backslash escapes. Raises ValueError for a malformed ``\\uXXXX``."""
    if "\\" not in text:
        return text
    result = []
    position = 0
    while position < len(text):
        char = text[position]
        position += 1
        if char == "\\" and position < len(text):
            char = text[position]
            position += 1
            if char == "u":
                digits = text[position : position + 4]
                if len(digits) < 4 or not all(d in "0123456789abcdefABCDEF" for d in digits):
                    raise ValueError("Malformed \\uxxxx encoding.")
                char = chr(int(digits, 16))
                position += 4
            else:
                char = _ESCAPES.get(char, char)
        elif char == "\\":
            break  # a backslash at the end of the text escapes nothing
        result.append(char)
    # Two consecutive escapes can form a UTF-16 surrogate pair.
    return "".join(result).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def render(properties: Mapping[str, str] | Iterable[tuple[str, str]]) -> str:
    """Format entries as an ASCII properties file, like ``Properties.store``."""
    entries = properties.items() if isinstance(properties, Mapping) else properties
    return "".join(
        f"{_escape(name, name=True)}={_escape(value, name=False)}\n" for name, value in entries
    )


def _escape(text: str, name: bool) -> str:
    letters = {value: letter for letter, value in _ESCAPES.items()}
    result = []
    for position, char in enumerate(text):
        if char == " ":
            result.append("\\ " if name or position == 0 else " ")
        elif char in letters:
            result.append("\\" + letters[char])
        elif char in "\\=:#!":
            result.append("\\" + char)
        elif " " < char <= "~":
            result.append(char)
        else:
            units = char.encode("utf-16-be")
            result += [f"\\u{units[i : i + 2].hex().upper()}" for i in range(0, len(units), 2)]
    return "".join(result)
