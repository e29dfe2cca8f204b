"""Buffered reads of a log file that may have bad sectors, holes or a preallocated tail."""

import errno
from typing import Final

from kavka.storage.fs import PAGE_SIZE, File, FileSystem

FIRST_READ: Final = 1 << 13  # bytes; doubles with each read, because most surveys are short
LARGEST_READ: Final = 1 << 20
_HOLE_MARGIN: Final = 1 << 16  # the part of a reported hole that is read nevertheless
_UNREADABLE_PAGES_MAX: Final = 16  # in one read; with more, the disk has failed


def read_around_errors(fs: FileSystem, file: File, size: int, position: int) -> bytes:
    """Read a range, with zeros in place of a few bad sectors. Raises OSError if the disk failed."""
    try:
        return fs.pread(file, size, position)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        failure = error
    # The margins show whether anything else in the file is readable.
    margin = _UNREADABLE_PAGES_MAX * PAGE_SIZE
    start = max(position - position % PAGE_SIZE - margin, 0)
    pages = []
    unreadable = 0
    for at in range(start, min(position + size + margin, fs.file_size(file)), PAGE_SIZE):
        try:
            pages.append(fs.pread(file, PAGE_SIZE, at))
        except OSError:
            pages.append(bytes(PAGE_SIZE))
            unreadable += 1
            if unreadable > _UNREADABLE_PAGES_MAX:
                raise
    if unreadable == len(pages):
        raise failure
    return b"".join(pages)[position - start : position - start + size]


class FileBuffer:
    """The first ``end`` bytes of a file. Its methods raise OSError if the disk has failed."""

    __slots__ = ("_chunk", "_chunk_start", "_data_end", "_file", "_fs", "_read_size", "end")

    def __init__(self, fs: FileSystem, file: File, end: int) -> None:
        self.end = end
        self._fs = fs
        self._file = file
        self._chunk = b""
        self._chunk_start = 0
        self._read_size = FIRST_READ
        self._data_end = -1  # only zeros follow; -1 until it is needed

    def read(self, position: int, size: int) -> bytes:
        """Return ``size`` bytes. Those that a cut file lacks are 0xFF, which starts no batch."""
        at = position - self._chunk_start
        if at < 0 or at + size > len(self._chunk):
            chunk_size = max(size, min(self._read_size, self.end - position))
            self._read_size = min(2 * self._read_size, LARGEST_READ)
            data = read_around_errors(self._fs, self._file, chunk_size, position)
            self._chunk = data.ljust(chunk_size, b"\xff")
            self._chunk_start = position
            at = 0
        return self._chunk[at : at + size]

    def are_zeros(self, position: int, size: int) -> bool:
        """Return whether a range has only zeros, and does not begin before the file."""
        return position >= 0 and not any(self.read(position, size))

    def data_end(self, position: int, *, may_trust_holes: bool) -> int:
        """Return the position after the file's last non-zero byte, but at least ``position``."""
        if self._data_end < 0:
            end = self._start_of_hole(position) if may_trust_holes else self.end
            step = _HOLE_MARGIN
            length = 0
            while end > position and not length:
                start = max(position, end - step)
                length = self._length_without_zeros(start, end)
                end = start + length
                step = LARGEST_READ
            self._data_end = end
        return max(position, self._data_end)

    def _start_of_hole(self, position: int) -> int:
        """Return where the preallocated space begins, which saves reading all of it.

        Some file systems report holes that have data. So a hole counts only if the bytes before
        ``position``, which were read, lie before it, and if it reads as zeros at its start.
        """
        if not position:
            return self.end
        hole = self._fs.written_end(self._file, position - 1, self.end)
        is_plausible = position <= hole < self.end
        if is_plausible and not self._length_without_zeros(hole, hole + _HOLE_MARGIN):
            return hole
        return self.end

    def _length_without_zeros(self, start: int, end: int) -> int:
        """Return the length of a range without its trailing zeros."""
        data = read_around_errors(self._fs, self._file, end - start, start)
        return 0 if data == bytes(len(data)) else len(data.rstrip(b"\0"))
