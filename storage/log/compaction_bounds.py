"""The offsets that tell whether one replica of a compacted log can continue another.

A *deletion* is a tombstone or a transaction marker. A replica that misses one keeps the records
that it deleted or aborted. The log cleaner raises the offsets, and a copy inherits them.
"""

from contextlib import suppress
from threading import Lock
from typing import Final, NamedTuple

from kavka.config.topic import TopicConfig
from kavka.storage.fs import FileSystem

BOUNDS_FILE: Final = "compaction-bounds"


class Bounds(NamedTuple):
    """The reach of compaction in one log. In an unfinished copy, it may be past the log end."""

    purged_to: int = 0  # the offset after the last deletion that is known to have been removed
    clean_to: int = 0  # the log has no record that a deletion below this offset applies to
    unknown_to: int = 0  # a broker that keeps no bounds may have removed deletions below this
    overcompacted_to: int = 0  # below this, records may have made way for ones that were truncated

    @property
    def complete_from(self) -> int:
        """The offset from which the log is certain to have every deletion."""
        return max(self.purged_to, self.unknown_to)


class StoredBounds:
    """A log's bounds and their file, with every rule that changes them."""

    __slots__ = ("_fs", "_path", "_saving", "_value")

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._path = f"{directory}/{BOUNDS_FILE}"
        self._saving = Lock()
        self._value = Bounds()

    @property
    def value(self) -> Bounds:
        return self._value

    def may_be_compacted(self, config: TopicConfig) -> bool:
        """Return whether the log is compacted under ``config``, or was under an earlier policy."""
        return config.compact or any(self._value)

    def load(self, end_offset: int, cleaned_to: int, *, is_compacted: bool) -> None:
        """Read the file. Compaction that it does not describe counts as unknown. Raises OSError."""
        stored = self._read()
        # A cleaner checkpoint beyond the bounds comes from Kafka or from a release without them,
        # or belongs to a directory that was since replaced by hand.
        if stored is not None and stored.clean_to >= cleaned_to:
            self._value = stored
        elif end_offset and (is_compacted or cleaned_to):
            known = Bounds(clean_to=min(cleaned_to, end_offset)) if stored is None else stored
            self._value = known._replace(unknown_to=end_offset)
            self._try_save()

    def note_compacted(self) -> None:
        """Store that nothing has been removed yet, if the log has no other bounds."""
        if not any(self._value):
            self._try_save()

    def raise_to(self, least: Bounds) -> None:
        """Record the log cleaner's progress. The caller must then call :meth:`save`."""
        self._value = Bounds(*map(max, self._value, least, strict=False))

    def inherit(self, original: "StoredBounds") -> None:
        """Take the bounds of a log with the same records. This does not write the file."""
        self._value = original.value

    def begin_copy(self, source: Bounds, *, sync: bool) -> None:
        """Store the bounds of an empty log that copies another replica. Raises OSError."""
        self._store(source, sync=sync)

    def continue_copy(self, source: Bounds, end_offset: int, *, has_unknown_gap: bool) -> None:
        """Store the bounds of a log that appends another replica's records. Raises OSError."""
        purged_to, clean_to, unknown_to, overcompacted_to = self._value
        is_unfinished = clean_to > end_offset
        if is_unfinished:  # the rest may come from a source that is less compacted
            clean_to = min(clean_to, max(end_offset, source.clean_to))
            purged_to = min(max(purged_to, source.purged_to), clean_to)
        if has_unknown_gap:
            unknown_to = max(unknown_to, source.unknown_to)
        self._store(Bounds(purged_to, clean_to, unknown_to, overcompacted_to), sync=True)

    def note_overcompacted(self, offset: int) -> None:
        """Store that the log may lack records below ``offset``. Raises OSError."""
        self._store(self._value._replace(overcompacted_to=offset), sync=True)

    def truncate_to(self, offset: int) -> None:
        """Lower the bounds to the log's new end, because other records may follow it."""
        if max(self._value) > offset:
            self._value = Bounds(*(min(each, offset) for each in self._value))
            self._try_save()

    # -- the file -----------------------------------------------------------------------------

    def save(self, *, sync: bool = True) -> None:
        """Write the file. Thread-safe. *Blocks.* Raises OSError."""
        with self._saving:
            text = " ".join(map(str, self._value))
            self._fs.atomic_write(self._path, f"{text}\n".encode(), sync=sync)

    def _try_save(self) -> None:
        with suppress(OSError):
            # Unlike the other bounds, this one has no safe value if a power loss takes the file.
            self.save(sync=self._value.overcompacted_to > 0)

    def _store(self, bounds: Bounds, *, sync: bool) -> None:
        before = self._value
        if bounds == before:
            return
        self._value = bounds
        try:
            self.save(sync=sync)
        except OSError:
            self._value = before
            raise

    def _read(self) -> Bounds | None:
        try:
            numbers = [int(each) for each in self._fs.read_bytes(self._path).split()]
        except FileNotFoundError, ValueError:
            return None
        is_valid = len(numbers) in (2, 3, 4) and min(numbers) >= 0
        return Bounds(*numbers) if is_valid else None
