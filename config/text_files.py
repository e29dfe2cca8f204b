"""Reading text files and streams in the encodings of common editors, shells and spreadsheets.

Notepad may add a byte order mark (BOM), Windows PowerShell redirects output as UTF-16, and Excel
writes CSV in the system's code page with the region's list separator.
"""

import codecs
import io
import locale
import re
import sys
from collections.abc import Container, Iterable, Iterator
from os import PathLike
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.runtime import platform

if TYPE_CHECKING:
    from msgspec import Raw


_BOMS: Final = (  # UTF-32 first: its little-endian BOM starts with UTF-16's
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
    (codecs.BOM_UTF8, "utf-8"),
)
_BOM: Final = "\ufeff"
_FILE_BYTES_MAX: Final = 256 * 1024 * 1024
_SECRET_BYTES_MAX: Final = 1024 * 1024
_SEPARATORS: Final = ",;\t|"
# Excel's optional first line
_SEPARATOR_HINT: Final = re.compile(r'sep=([^"\r\n])\r?\n', re.IGNORECASE)
_QUOTED: Final = re.compile(r'"[^"]*"')
_SAMPLE_LINES: Final = 50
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


def decode(data: bytes, code_page: str | None = None) -> str:
    """Detect the encoding of ``data``, and return its text without a BOM. Raises TextError.

    A line that is not valid UTF-8 is decoded with ``code_page``. The default is the system's code
    page on Windows, and Windows-1252 elsewhere. Line ends are kept.
    """
    if code_page is None:
        code_page = locale.getencoding() if platform.WINDOWS else "cp1252"
    data = _as_utf8(data)
    try:
        return data.decode()
    except UnicodeDecodeError:  # decode line by line, so that valid UTF-8 lines stay intact
        return "\n".join(_decode_line(line, code_page) for line in data.split(b"\n"))


def first_line(data: bytes) -> str:
    """Return the first line of a file that holds a password or token. Raises TextError.

    Unlike :func:`decode`, this function does not fall back to a code page for invalid UTF-8,
    because the wrong code page would silently produce a different password.
    """
    try:
        return re.split(rb"[\r\n]", _as_utf8(data), maxsplit=1)[0].decode()
    except UnicodeDecodeError:
        raise TextError("it is not UTF-8") from None


def read_secret(path: str | PathLike[str]) -> str:
    """Read a password or token from the first line of a file. Raises TextError.

    If ``path`` is ``-``, read standard input instead. The function returns after the first line, so
    a program that writes to the pipe does not have to close it.
    """
    if path != "-":
        return first_line(read_bytes(path, _SECRET_BYTES_MAX))
    data = sys.stdin.buffer.readline(_SECRET_BYTES_MAX)
    if _wide_encoding(data):  # the line may end within a character
        data += sys.stdin.buffer.read(_SECRET_BYTES_MAX)
    return first_line(data)


def _as_utf8(data: bytes) -> bytes:
    """Convert UTF-16 and UTF-32 to UTF-8, and remove the BOM. Raises TextError for binary data."""
    if encoding := _wide_encoding(data):
        try:
            data = data.decode(encoding).encode()
        except UnicodeDecodeError:
            raise TextError("it looks like UTF-16 but cannot be decoded") from None
    if b"\0" in data:
        raise TextError("it is not a text file; save it as UTF-8")
    return data.removeprefix(codecs.BOM_UTF8)


def _wide_encoding(data: bytes) -> str | None:
    """Return the name of the encoding if ``data`` is UTF-16 or UTF-32, and otherwise None.

    Both are recognized by their BOM. UTF-16 is also recognized by a zero byte in the first
    character.
    """
    encoding = _marked_encoding(data)
    if encoding is None and len(data) > 1 and 0 in data[:2]:
        return "utf-16-le" if data[0] else "utf-16-be"
    return None if encoding == "utf-8" else encoding


def _marked_encoding(data: bytes) -> str | None:
    return next((encoding for mark, encoding in _BOMS if data.startswith(mark)), None)


def _decode_line(data: bytes, code_page: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        try:
            return data.decode(code_page)
        except UnicodeDecodeError:
            raise TextError("its encoding is unknown; save it as UTF-8") from None


class StreamConverter:
    """Incremental converter to UTF-8 for a stream that starts with a BOM.

    A stream without a BOM passes through unchanged, so it may hold binary data.
    """

    def __init__(self) -> None:
        self._start: bytes | None = b""  # the first bytes, until it is known whether they are a BOM
        self._decoder: codecs.IncrementalDecoder | None = None

    def convert(self, chunk: bytes) -> bytes:
        """Convert the next chunk. Pass an empty chunk at the end. Raises TextError.

        An empty result does not mean that the stream has ended.
        """
        is_last = not chunk
        if self._start is not None:
            chunk = self._start + chunk
            if not is_last and any(mark != chunk and mark.startswith(chunk) for mark, _ in _BOMS):
                self._start = chunk
                return b""
            self._start = None
            if encoding := _marked_encoding(chunk):
                chunk = chunk.removeprefix(_BOM.encode(encoding))
                if encoding != "utf-8":
                    self._decoder = codecs.getincrementaldecoder(encoding)()
        if self._decoder is None:
            return chunk
        try:
            return self._decoder.decode(chunk, is_last).encode()
        except UnicodeDecodeError:
            raise TextError("it looks like UTF-16 but cannot be decoded") from None


class Row(NamedTuple):
    """Row of a table, with the 1-based number of the line on which it starts."""

    line: int
    cells: list[str]


def rows(text: str, exact: Container[str] = ()) -> Iterator[Row]:
    """Parse a table whose cells are separated by commas, semicolons, tabs or ``|``.

    Empty rows are skipped. Spaces around cells are removed, and so are empty cells at the end of a
    row. Use this function for names and numbers, but not for the contents of Kafka records, which
    it could change. A cell that is in ``exact`` keeps its spaces. Raises TextError.
    """
    import csv

    hint = _SEPARATOR_HINT.match(text)
    lines = io.StringIO(text[hint.end() :] if hint else text, newline="")
    delimiter = hint[1] if hint else separator_of(text)
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True)
    line = first = 2 if hint else 1
    try:
        for raw in reader:
            cells = [cell if cell in exact else cell.strip() for cell in raw]
            while cells and not cells[-1]:
                cells.pop()
            if cells:
                yield Row(line, cells)
            line = first + reader.line_num
    except csv.Error as error:
        raise TextError(f"line {line} is not valid CSV ({error})") from None


def separator_of(text: str) -> str:
    """Guess which character separates the cells of a table.

    The candidate that appears on the most lines at the start of ``text`` wins. In a tie, the
    candidate with the most occurrences wins, and after that the comma. Quoted cells are ignored.
    """
    sample = _QUOTED.sub("", text[: 1 << 16]).splitlines()[:_SAMPLE_LINES]
    return max(
        _SEPARATORS,
        key=lambda each: (
            sum(each in line for line in sample),
            sum(line.count(each) for line in sample),
        ),
    )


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
