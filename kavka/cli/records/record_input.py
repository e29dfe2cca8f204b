"""The input of ``kavka produce``: a stream of bytes, split into lines."""

import codecs
from typing import Final

import click

from kavka.config.text_files import StreamConverter, TextError

LINE_BYTES_MAX: Final = 100 << 20  # the default of socket.request.max.bytes
BINARY: Final = "binary"

_SAMPLE_BYTES: Final = 256


def require_encoding(name: str) -> None:
    """Raise UsageError unless ``name`` is a text encoding."""
    try:
        "".encode(name)
    except LookupError:
        raise click.UsageError(f"--input-encoding {name} is not a known encoding") from None


class LineSplitter:
    """A splitter that turns chunks of bytes into lines, in linear time.

    Lines end with LF or CRLF. A lone CR ends a line only if the input has no LF at all. The input
    is converted to UTF-8 if it starts with a byte order mark or if ``encoding`` names its encoding.
    Otherwise its bytes are not changed.
    """

    def __init__(self, encoding: str | None = None) -> None:
        self._encoding = encoding
        self._converter = StreamConverter()
        self._decoder = None
        if encoding not in (None, BINARY):
            require_encoding(encoding)
            self._decoder = codecs.getincrementaldecoder(encoding)()
        self._parts: list[bytes] = []  # the unfinished line
        self._size = 0
        self._at_start = True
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
            lines[0] = b"".join((*self._parts, lines[0]))
            self._parts, self._size, self._has_line_feed = [], 0, True
        self._parts.append(rest)
        self._size += len(rest)
        if self._size > LINE_BYTES_MAX:
            raise TextError(f"a line is longer than {LINE_BYTES_MAX >> 20} MiB")
        if not chunk and self._size:
            last = b"".join(self._parts)
            splits_at_cr = not self._has_line_feed and self._encoding != BINARY
            lines += last.splitlines() if splits_at_cr else [last]
        return [line.removesuffix(b"\r") for line in lines]

    def _convert(self, chunk: bytes) -> bytes:
        if self._encoding == BINARY:
            return chunk
        if self._decoder is None:
            data = self._converter.convert(chunk)
        else:
            try:
                data = self._decoder.decode(chunk, not chunk).encode()
            except UnicodeError:
                raise TextError(f"it is not valid {self._encoding}") from None
        if self._at_start and data:
            self._at_start = False
            if self._decoder is not None:
                return data.removeprefix(codecs.BOM_UTF8)
            _reject_unmarked_utf16(data[:_SAMPLE_BYTES])
        return data


def _reject_unmarked_utf16(sample: bytes) -> None:
    """Raise TextError if the input is UTF-16 without a byte order mark.

    Splitting such input at LF bytes would cut its two-byte line ends in half.
    """
    even, odd = sample[0::2], sample[1::2]
    for name, text, zeros in (("utf-16-le", even, odd), ("utf-16-be", odd, even)):
        if len(zeros) >= 4 and 0 not in text and zeros.count(0) > 0.8 * len(zeros):
            raise TextError(
                f"it looks like UTF-16; use --input-encoding {name}, or --input-encoding {BINARY} "
                "to send the bytes unchanged"
            )
