"""The notes that tell a compacted log's vanished segments from those removed on purpose.

A note is an empty file, ``<kind>-<offset>.deleted``. Kafka and releases up to 0.7.0 would not keep
it current, and this is the one suffix that makes all of them delete it when they load the log.
"""

import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

from kavka.storage.fs import FileSystem
from kavka.storage.names import DELETED_SUFFIX

FIRST_SEGMENT: Final = "first-segment"
"""The base offset of the first segment. ``loading/lost_head.py`` decides what it proves."""
UNCLEANED_FROM: Final = "uncleaned-from"
"""The offset from which no cleaner has used a segment, so every gap has a ``.gap`` file."""


def note_name(kind: str, offset: int) -> str:
    """Return the file name of a note."""
    return f"{kind}-{offset}{DELETED_SUFFIX}"


def noted_offset(kind: str, names: Iterable[str]) -> int | None:
    """Return the offset in the note among a directory's ``names``, or None."""
    pattern = re.compile(f"{kind}-([0-9]+){re.escape(DELETED_SUFFIX)}")
    matches = filter(None, map(pattern.fullmatch, names))
    return max((int(each[1]) for each in matches), default=None)


def current_notes(names: Collection[str]) -> set[str]:
    """Return the notes among ``names``, without older ones that a power loss has brought back."""
    offsets = {kind: noted_offset(kind, names) for kind in (FIRST_SEGMENT, UNCLEANED_FROM)}
    return {note_name(kind, offset) for kind, offset in offsets.items() if offset is not None}


class Note:
    """The writer of one note."""

    __slots__ = ("_directory", "_fs", "_kind", "offset")

    def __init__(self, fs: FileSystem, directory: str, kind: str) -> None:
        self._fs = fs
        self._directory = directory
        self._kind = kind
        self.offset: int | None = None  # of the existing file

    def update(self, offset: int | None) -> None:
        """Note ``offset``, or nothing. Raises OSError if the outdated note remains."""
        if offset == self.offset:
            return
        if self.offset is not None:
            self._fs.unlink(self._path(self.offset), missing_ok=True)
            self.offset = None
        if offset is not None:
            with suppress(OSError):  # the next call tries again
                self._fs.open(self._path(offset), write=True, create=True).close()
                self.offset = offset

    def _path(self, offset: int) -> str:
        return f"{self._directory}/{note_name(self._kind, offset)}"
