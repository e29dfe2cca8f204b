"""The files in a partition's directory while its log is being loaded."""

import os
from collections.abc import Collection
from typing import Final, NamedTuple

from kavka.config.topic import TopicConfig
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import TEMPORARY_SUFFIX, FileSystem
from kavka.storage.loading.witnesses import is_half_deleted
from kavka.storage.log.notes import current_notes
from kavka.storage.log.own_files import is_own_file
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


class _CleanerFile(NamedTuple):
    """A file of a segment that compaction was writing or swapping in."""

    name: str
    base_offset: int
    kind: str  # such as ``.log`` or ``.index``
    stage: str  # ``.cleaned`` or ``.swap``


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
        except FileNotFoundError, NotADirectoryError:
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
        leftovers = sorted(filter(is_own_file, temporary - current_notes(temporary)))
        if not leftovers:
            return []
        self._finish_deletions(leftovers)
        return self._undo_incomplete_swaps(_cleaner_files(leftovers))

    def _finish_deletions(self, leftovers: list[str]) -> None:
        """Remove the deleted and half-written files among ``leftovers``."""
        listed = frozenset(self.names)
        for name in leftovers:
            stem, suffix = split_suffix(name)
            if suffix not in (DELETED_SUFFIX, TEMPORARY_SUFFIX):
                continue
            if found := parse_segment_file(stem):
                base_offset, kind = found
                is_segment_gone = kind == LOG_SUFFIX and stem not in listed
                if is_segment_gone and is_half_deleted(base_offset, listed):
                    self.drop_indexes([base_offset])  # or they would suggest a vanished segment
            self.remove(name)

    def _undo_incomplete_swaps(self, files: list[_CleanerFile]) -> list[int]:
        """Remove what compaction had not finished, and return the base offsets of the rest."""
        # A .swap file is not valid while a .cleaned file at or below its offset exists. Its source
        # segments are still intact in that case.
        cleaned = [each.base_offset for each in files if each.stage == CLEANED_SUFFIX]
        first_cleaned = min(cleaned, default=MAX_OFFSET)
        swaps = [each for each in files if each.base_offset < first_cleaned]
        valid = [each.base_offset for each in swaps if each.kind == LOG_SUFFIX]
        self.drop_indexes({each.base_offset for each in swaps})
        for each in files:
            if each.base_offset not in valid:
                self.remove(each.name)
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
        try:
            segment.offset_index.sync()
        except OSError:
            # The next start would find it intact in the page cache, and never write it.
            self.fs.unlink(segment.offset_index.path, missing_ok=True)
            raise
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


def _cleaner_files(names: list[str]) -> list[_CleanerFile]:
    files = []
    for name in names:
        stem, stage = split_suffix(name)
        if stage in (CLEANED_SUFFIX, SWAP_SUFFIX) and (found := parse_segment_file(stem)):
            base_offset, kind = found
            files.append(_CleanerFile(name, base_offset, kind, stage))
    return files
