"""The note that names a compacted log's first segment, and so reveals the loss of that segment.

It is an empty file, ``first-segment-<base offset>.tmp``. Releases up to 0.7.0 would not keep it
current, and its suffix makes them delete it. ``loading/lost_head.py`` decides what it proves.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from kavka.storage.fs import TEMPORARY_SUFFIX, FileSystem

_PREFIX: Final = "first-segment-"
_NAME: Final = re.compile(f"{_PREFIX}([0-9]+){re.escape(TEMPORARY_SUFFIX)}")


def note_name(base_offset: int) -> str:
    """Return the file name of the note for a segment."""
    return f"{_PREFIX}{base_offset}{TEMPORARY_SUFFIX}"


def noted_offset(names: Iterable[str]) -> int | None:
    """Return the base offset in the note among a directory's ``names``, or None."""
    matches = filter(None, map(_NAME.fullmatch, names))
    return max((int(each[1]) for each in matches), default=None)


class FirstSegmentNote:
    """The writer of one log's note."""

    __slots__ = ("_directory", "_fs", "offset")

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory
        self.offset: int | None = None  # of the existing file

    def update(self, offset: int | None) -> None:
        """Name the segment at ``offset``, or none. After an error, the next call tries again."""
        if offset == self.offset:
            return
        with suppress(OSError):
            if self.offset is not None:
                self._fs.unlink(self._path(self.offset), missing_ok=True)
                self.offset = None
            if offset is not None:
                self._fs.open(self._path(offset), write=True, create=True).close()
                self.offset = offset

    def _path(self, offset: int) -> str:
        return f"{self._directory}/{note_name(offset)}"
