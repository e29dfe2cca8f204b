"""The input of ``kavka produce``: a stream of bytes, split into lines."""

import codecs
from typing import Final

import click

from kavka.config.text_files import TextError

LINE_BYTES_MAX: Final = 100 << 20  # the default of socket.request.max.bytes
BINARY: Final = "binary"

_UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


def require_encoding(name: str) -> None:
    """Raise UsageError unless ``name`` is a text encoding."""
    try:
        "".encode(name)
    except LookupError:
        raise click.UsageError(f"--input-encoding {name} is not a known encoding") from None


class LineSplitter:
    """A splitter that turns chunks of bytes into lines, in linear time.

    Lines end with LF or CRLF. A lone CR ends a line only if the input has no LF at all. The input
    is converted to UTF-8 if ``encoding`` names its encoding. Otherwise its bytes are not changed,
    except that UTF-8's byte order mark is dropped.
    """

    def __init__(self, encoding: str | None = None) -> None:
        self._encoding = encoding
        self._decoder = None
        if encoding not in (None, BINARY):
            require_encoding(encoding)
            self._decoder = codecs.getincrementaldecoder(encoding)()
        self._parts: list[bytes] = []  # the unfinished line
        self._size = 0
        self._has_line_feed = False

    @property
    def has_unfinished_line(self) -> bool:
        """Whether bytes have arrived since the last line end."""
        return self._size > 0

    def split(self, chunk: bytes) -> list[bytes]:
        """Return the lines that ``chunk`` completes. Pass an empty chunk at the end.

        Raises TextError.
        """
        *lines, rest = self._convert(chunk).split(b"\n")
        if lines:
            lines[0] = self._joined(lines[0])
            self._parts, self._size, self._has_line_feed = [], 0, True
        self._parts.append(rest)
        self._size += len(rest)
        if self._size > LINE_BYTES_MAX:
            raise TextError(f"a line is longer than {LINE_BYTES_MAX >> 20} MiB")
        if not chunk and self._size:
            last = self._joined(b"")
            splits_at_cr = not self._has_line_feed and self._encoding != BINARY
            lines += last.splitlines() if splits_at_cr else [last]
        return [line.removesuffix(b"\r") for line in lines]

    def _convert(self, chunk: bytes) -> bytes:
        if self._decoder is None:
            return chunk
        try:
            return self._decoder.decode(chunk, not chunk).encode()
        except UnicodeError:
            raise TextError(f"it is not valid {self._encoding}") from None

    def _joined(self, end: bytes) -> bytes:
        """Return the unfinished line with its ``end``, and without a byte order mark."""
        line = b"".join((*self._parts, end))
        if self._has_line_feed or self._encoding == BINARY:
            return line
        if line.startswith(_UTF16_MARKS):  # splitting at LF bytes would cut characters in half
            raise TextError(
                "it starts with the byte order mark of UTF-16; save it as UTF-8, or use "
                f"--input-encoding utf-16, or --input-encoding {BINARY} to send the bytes unchanged"
            )
        return line.removeprefix(codecs.BOM_UTF8)
