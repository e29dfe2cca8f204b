"""The files in a partition's directory while its log is being loaded."""

import os
from collections.abc import Collection
from typing import Final

from kavka.config.topic import TopicConfig
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import TEMPORARY_SUFFIX, FileSystem
from kavka.storage.loading.witnesses import is_half_deleted
from kavka.storage.log.notes import current_notes
from kavka.storage.log.segment import Segment
from kavka.storage.log.segments import Segments
from kavka.storage.names import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_CHECKSUM_SUFFIX,
    TXN_INDEX_SUFFIX,
    parse_segment_file,
    segment_file,
    split_suffix,
)
from kavka.storage.open_files import OpenFiles

MAX_OFFSET: Final = 2**63 - 1  # larger than any record's offset
_LEFTOVER_SUFFIXES: Final = (DELETED_SUFFIX, CLEANED_SUFFIX, SWAP_SUFFIX, TEMPORARY_SUFFIX)


class PartitionFiles:
    """One listing of a partition's directory, which is created if necessary. Raises OSError."""

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        config: TopicConfig,
        open_files: OpenFiles,
        keys: Keyring,
        now_ms: int,
    ) -> None:
        self.fs = fs
        self.directory = directory
        self._config = config
        self._open_files = open_files
        self._keys = keys
        self._now_ms = now_ms
        try:
            self.names = set(fs.listdir(directory))
        except (FileNotFoundError, NotADirectoryError):
            fs.mkdir(directory)
            self.names = set()
        self.snapshots: list[int] = []
        self.orphans: list[tuple[int, str]] = []  # the files that are left of vanished segments

    def path(self, name: str) -> str:
        return f"{self.directory}/{name}"

    def remove(self, name: str) -> None:
        if name in self.names:
            self.fs.unlink(self.path(name), missing_ok=True)
            self.names.discard(name)

    # -- temporary files ----------------------------------------------------------------------

    def clear_leftovers(self) -> list[int]:
        """Remove temporary files, and return the base offsets of the valid ``.log.swap`` files."""
        temporary = {name for name in self.names if name.endswith(_LEFTOVER_SUFFIXES)}
        leftovers = sorted(temporary - current_notes(temporary))
        if not leftovers:
            return []
        cleaned: list[int] = []
        swaps: list[tuple[int, str]] = []
        listed = frozenset(self.names)
        for name in leftovers:
            stem, suffix = split_suffix(name)
            found = parse_segment_file(stem)
            if suffix in (DELETED_SUFFIX, TEMPORARY_SUFFIX):
                is_gone = found and found[1] == LOG_SUFFIX and stem not in listed
                if found and is_gone and is_half_deleted(found[0], listed):
                    self.drop_indexes([found[0]])  # or they would suggest a vanished segment
                self.remove(name)
            elif found is None:
                continue
            elif suffix == CLEANED_SUFFIX:
                cleaned.append(found[0])
            elif suffix == SWAP_SUFFIX:
                swaps.append(found)
        # A .swap file is not valid while a .cleaned file at or below its offset exists. Its source
        # segments are still intact in that case.
        first_cleaned = min(cleaned, default=MAX_OFFSET)
        swaps = [found for found in swaps if found[0] < first_cleaned]
        valid = [base for base, suffix in swaps if suffix == LOG_SUFFIX]
        self.drop_indexes({base for base, _ in swaps})
        for name in leftovers:
            stem, suffix = split_suffix(name)
            found = parse_segment_file(stem)
            if found and (
                suffix == CLEANED_SUFFIX or (suffix == SWAP_SUFFIX and found[0] not in valid)
            ):
                self.remove(name)
        return valid

    def drop_indexes(self, bases: Collection[int]) -> None:
        """Remove the index files of the segments with the base offsets ``bases``.

        The offset index is removed first, in case the broker crashes partway. When the offset index
        is missing, the next startup rebuilds all indexes of the segment. If only the transaction
        index were missing, the startup would assume that the segment has no aborted transactions.
        """
        names = [segment_file(base, INDEX_SUFFIX) for base in bases]
        if not self.names.isdisjoint(names):
            for name in names:
                self.remove(name)
            self.fs.sync_dir(self.directory)
        for base in bases:
            self.remove(segment_file(base, TIME_INDEX_SUFFIX))
            self.remove(segment_file(base, TXN_INDEX_SUFFIX))
            self.remove(segment_file(base, TXN_CHECKSUM_SUFFIX))

    def save_indexes(self, segment: Segment) -> None:
        """Write and sync a segment's rebuilt indexes now, because no later flush will cover them.

        The offset index is written last. After a crash, an existing offset index therefore proves
        that the time index and the transaction index are complete.
        """
        if segment.max_timestamp >= 0:
            segment.time_index.maybe_append(segment.max_timestamp, segment.max_timestamp_offset)
        segment.time_index.write_out()
        segment.txn_index.write_out()
        for file in segment.index_files():
            self.fs.fdatasync(file)
        self.fs.sync_dir(self.directory)
        segment.write_indexes()
        segment.offset_index.sync()
        self.fs.sync_dir(self.directory)

    # -- segments -----------------------------------------------------------------------------

    def _segment(self, base_offset: int) -> Segment:
        return Segment(
            self.fs,
            self.directory,
            base_offset,
            self._open_files,
            created_ms=self._now_ms,
            index_interval=self._config.index_interval_bytes,
            index_bytes=self._config.segment_index_bytes,
            keys=self._keys,
        )

    def segment(self, base_offset: int, suffix: str = "") -> Segment:
        """Return the segment of an existing ``.log`` file."""
        segment = self._segment(base_offset)
        if suffix:
            segment.set_suffix(suffix)
        stat = self.fs.stat(segment.path)
        assert stat is not None
        segment.size = stat.size
        return segment

    def new_segment(self, base_offset: int) -> Segment:
        """Return an empty segment, whose file does not exist yet."""
        segment = self._segment(base_offset)
        segment.begin()
        return segment

    def load_segments(self) -> Segments:
        """Return all segments in the directory, and remove the files of any later ones."""
        files = sorted(filter(None, map(parse_segment_file, self.names)))
        bases = {base for base, suffix in files if suffix == LOG_SUFFIX}
        for base, suffix in files:
            if suffix == SNAPSHOT_SUFFIX:
                self.snapshots.append(base)
            elif base not in bases:
                if base < max(bases, default=0):
                    self.orphans.append((base, suffix))
                else:
                    self.remove(segment_file(base, suffix))
        return Segments(map(self.segment, sorted(bases)))

    def remove_orphans(self, segments: Segments, start: int) -> None:
        """Remove the files of vanished segments from the offset ``start`` on."""
        for base, suffix in self.orphans:
            if base >= start and segments.floor(base).base_offset != base:
                self.remove(segment_file(base, suffix))

    def adopt_swap(self, swap: Segment) -> None:
        """Give a recovered ``.swap`` segment its final name."""
        # This syncs the directory, so a power loss cannot restore the discarded segments.
        self.save_indexes(swap)
        swap.rename("")
        self.names.update(map(os.path.basename, swap.paths()[:3]))

    def discard(self, segment: Segment) -> None:
        segment.release()
        # The indexes go first, because an index without its segment suggests a loss.
        for path in (*segment.paths()[1:], segment.path):
            self.fs.unlink(path, missing_ok=True)
