"""The search for all that one partition has lost. Unlike log recovery, it changes no file."""

import os
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kavka.storage.encryption.batches import ENCRYPTED, OVERHEAD
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.log.batch_scan import BatchPosition
from kavka.storage.log.damage import read_damage
from kavka.storage.log.segment import Segment
from kavka.storage.log.survey import Damage
from kavka.storage.names import (
    GAP_SUFFIX,
    INDEX_SUFFIXES,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TXN_INDEX_SUFFIX,
    parse_segment_file,
    segment_file,
)
from kavka.storage.offline import open_segment, unfinished_swap
from kavka.storage.producers.entry import ProducerEntry
from kavka.storage.producers.snapshots import CorruptSnapshot, decode_snapshot

_MARKER_SIZE: Final = 78


class Loss(NamedTuple):
    """A range that salvage replaces."""

    segment: Segment
    damage: Damage
    may_hold_marker: bool = True
    is_indexed: bool = False  # the transaction index was written while the range was intact

    @property
    def offsets(self) -> range:
        """The lost offsets."""
        return range(self.damage.base_offset, self.damage.last_offset + 1)


def intact_batches(segment: Segment) -> Iterator[BatchPosition]:
    """Yield a segment's intact batches, and then close its file."""
    for each in segment.reader().survey(0, segment.base_offset):
        if not isinstance(each, Damage):
            yield each
    segment.release()


class StoredLog:
    """The files of a cleanly closed log. Raises RewriteError and OSError."""

    def __init__(self, fs: FileSystem, directory: str, keys: Keyring, recovery_point: int) -> None:
        self.fs, self.directory, self.keys = fs, directory, keys
        names = fs.listdir(directory)
        if swaps := [name for name in names if name.endswith(SWAP_SUFFIX)]:
            raise unfinished_swap(os.path.join(directory, swaps[0]))
        self._files = sorted(filter(None, map(parse_segment_file, names)))
        self._known = read_damage(fs, directory)
        bases = [base for base, suffix in self._files if suffix == LOG_SUFFIX]
        named = max((base for base, suffix in self._files if suffix == SNAPSHOT_SUFFIX), default=0)
        self.end_offset = max(recovery_point, named, *bases)
        self.segments = [open_segment(fs, directory, base, keys) for base in bases]
        # A limit that is too low would cost intact batches, so two files must agree on it.
        limit = named if named == recovery_point > max(bases, default=0) else None
        for segment, following in zip(self.segments, [*bases[1:], limit], strict=False):
            segment.next_base, segment.known_end = following, recovery_point
        self._neighbours: list[BatchPosition] = []  # the intact batches around each loss
        self.producers: dict[int, ProducerEntry] | None = None  # as of the log end offset
        with suppress(CorruptSnapshot):
            entries = decode_snapshot(self._read(self.end_offset, SNAPSHOT_SUFFIX))
            self.producers = {each.producer_id: each for each in entries}

    def _read(self, offset: int, suffix: str) -> bytes:
        path = os.path.join(self.directory, segment_file(offset, suffix))
        return self.fs.read_bytes(path) if (offset, suffix) in self._files else b""

    def find_losses(self, *, is_compacted: bool) -> list[Loss]:
        """Verify every batch, and return the damaged and missing ranges in offset order."""
        losses: list[Loss] = []
        gaps: list[Loss] = []  # valid if the log was ever compacted
        indexes = [base for base, suffix in self._files if suffix in INDEX_SUFFIXES]
        orphans = set(indexes) - {each.base_offset for each in self.segments}
        stretches: dict[int, list[BatchPosition]] = {}  # the first and last batch between losses
        for segment in self.segments:
            reader, expected = segment.reader(), segment.base_offset
            end = segment.next_base or self.end_offset
            for each in reader.survey(0, expected):
                if not isinstance(each, Damage):
                    is_compacted |= each.base_offset > expected and each.header is not None
                    stretches.setdefault(len(losses) + len(gaps), [each, each])[1] = each
                elif each.position + each.size < segment.size:
                    losses.append(self._loss(segment, each))
                elif expected < end or reader.data_end(each.position, expected) > each.position:
                    losses.append(self._loss(segment, each._replace(last_offset=end - 1)))
                expected = each.last_offset + 1
            if expected < end:
                gap = Loss(segment, Damage(segment.size, 0, expected, end - 1, "they are missing"))
                last = segment.offset_index.lookup(end)
                timestamp, timed = segment.time_index.last_entry
                indexed = (last.offset if last.position else -1, timed if timestamp >= 0 else -1)
                witnesses = (*self._known, *orphans, *indexed)
                if segment is self.segments[-1] or any(at in gap.offsets for at in witnesses):
                    losses.append(gap)
                elif self._read(end, GAP_SUFFIX) != b"%d" % expected:
                    gaps.append(gap)
            segment.release()
        self._neighbours = [batch for ends in stretches.values() for batch in ends]
        return sorted(losses if is_compacted else losses + gaps, key=lambda one: one.offsets.start)

    def timestamps_around(self, loss: Loss) -> tuple[int, int]:
        """Return the timestamps of the intact batches before and after a found loss, or -1."""
        at = bisect_left(self._neighbours, loss.offsets.start, key=lambda each: each.base_offset)
        before = self._neighbours[at - 1].max_timestamp if at else -1
        return before, self._neighbours[at].max_timestamp if at < len(self._neighbours) else -1

    def _loss(self, segment: Segment, found: Damage) -> Loss:
        first, last = found.base_offset, found.last_offset
        batch = segment.reader().batch_at(found.position)
        is_one_data_batch = (
            batch is not None
            and batch[:4] == found[:4]
            and batch.header is not None
            and not batch.header.is_control
            and batch.size != _MARKER_SIZE + OVERHEAD * (batch.header.magic == ENCRYPTED)
            and batch.header.magic in (2, ENCRYPTED)
        )
        was_skipped = any(first <= at <= last and since >= 0 for at, since in self._known.items())
        spans_segments = any(first < base <= last for base, _ in self._files)
        may_hold_marker = first <= last and not is_one_data_batch
        return Loss(segment, found, may_hold_marker, not (was_skipped or spans_segments))

    def transaction_indexes(self) -> Iterator[tuple[int, str]]:
        """Yield the base offset and path of each possible index, also of vanished segments."""
        for base in dict.fromkeys(base for base, _ in self._files):
            yield base, os.path.join(self.directory, segment_file(base, TXN_INDEX_SUFFIX))
