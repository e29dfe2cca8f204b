"""The two offsets that tell whether one replica of a compacted log can continue another.

A *deletion* is a tombstone or a transaction marker. A replica that misses one keeps the records
that it deleted or aborted. The log cleaner raises the offsets, and a copy inherits them.
"""

from contextlib import suppress
from threading import Lock
from typing import Final, NamedTuple

from kavka.storage.fs import FileSystem

BOUNDS_FILE: Final = "compaction-bounds"


class Bounds(NamedTuple):
    """The reach of compaction in one log. In an unfinished copy, both may be past the log end."""

    purged_to: int = 0  # the log has every deletion from this offset on
    clean_to: int = 0  # the log has no record that a deletion below this offset applies to


class StoredBounds:
    """A log's bounds, and their file. Only the log's owner sets ``value``."""

    __slots__ = ("_fs", "_path", "_saving", "value")

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._path = f"{directory}/{BOUNDS_FILE}"
        self._saving = Lock()
        self.value = Bounds()

    def load(self, end_offset: int, cleaned_to: int, *, is_compacted: bool) -> None:
        """Read the file, or else assume that any gap hides a deletion. Raises OSError."""
        with suppress(FileNotFoundError, ValueError):
            purged_to, clean_to = map(int, self._fs.read_bytes(self._path).split())
            if purged_to >= 0 and clean_to >= cleaned_to:  # or an older release has cleaned since
                self.value = Bounds(purged_to, clean_to)
                return
        if end_offset and (is_compacted or cleaned_to):
            self.value = Bounds(end_offset, min(cleaned_to, end_offset))
            self.try_save()

    def truncate_to(self, offset: int) -> None:
        """Lower the bounds to the log's new end, because other records may follow it."""
        if max(self.value) > offset:
            self.value = Bounds(*(min(each, offset) for each in self.value))
            self.try_save()

    def save(self, *, sync: bool = True) -> None:
        """Write the file. Thread-safe. *Blocks.* Raises OSError."""
        with self._saving:
            self._fs.atomic_write(self._path, b"%d %d\n" % self.value, sync=sync)

    def try_save(self) -> None:
        """Write the file without a sync, and ignore errors."""
        with suppress(OSError):
            self.save(sync=False)
