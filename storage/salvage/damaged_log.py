"""The search for all that one partition has lost. Unlike log recovery, it changes no file."""

import os
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kavka.storage.encryption.batches import ENCRYPTED, OVERHEAD
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.integrity.survey import Damage
from kavka.storage.integrity.verdict import Evidence
from kavka.storage.loading.stored_log import StoredLog
from kavka.storage.log.own_files import is_own_file
from kavka.storage.log.segment import Segment
from kavka.storage.names import (
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TXN_INDEX_SUFFIX,
    segment_file,
)
from kavka.storage.offline import unfinished_swap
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
    for each in segment.survey(0, segment.base_offset):
        if not isinstance(each, Damage):
            yield each
    segment.release()


class DamagedLog(StoredLog):
    """A cleanly closed log that may have losses. Raises RewriteError and OSError."""

    def __init__(self, fs: FileSystem, directory: str, keys: Keyring, evidence: Evidence) -> None:
        super().__init__(fs, directory, keys, evidence)
        own = filter(is_own_file, self.names)
        if swaps := sorted(name for name in own if name.endswith(SWAP_SUFFIX)):
            raise unfinished_swap(os.path.join(directory, swaps[0]))
        named = (base for base, suffix in self.files if suffix in (LOG_SUFFIX, SNAPSHOT_SUFFIX))
        self.end_offset = max([self.evidence.known_end, *named])
        self._neighbours: list[BatchPosition] = []  # the intact batches around each loss
        self.producers: dict[int, ProducerEntry] | None = None  # as of the log end offset
        with suppress(CorruptSnapshot, FileNotFoundError):
            path = os.path.join(directory, segment_file(self.end_offset, SNAPSHOT_SUFFIX))
            entries = decode_snapshot(fs.read_bytes(path))
            self.producers = {each.producer_id: each for each in entries}

    def find_losses(self) -> list[Loss]:
        """Verify every batch, and return the damaged and missing ranges in offset order."""
        losses: list[Loss] = []
        stretches: dict[int, list[BatchPosition]] = {}  # the first and last batch between losses
        for segment in self.segments:
            for each in self.survey(segment):
                if isinstance(each, BatchPosition):
                    stretches.setdefault(len(losses), [each, each])[1] = each
                elif each.case.verdict.is_loss:
                    found = each.found
                    losses.append(
                        self._loss(segment, found) if found.size else Loss(segment, found)
                    )
        self._neighbours = [batch for ends in stretches.values() for batch in ends]
        return losses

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
        was_skipped = self.witnesses.unreplayed_in(found)
        spans_segments = any(first < base <= last for base, _ in self.files)
        spans_segments |= self.witnesses.may_hide_segment(segment, found)
        may_hold_marker = first <= last and not is_one_data_batch
        return Loss(segment, found, may_hold_marker, not (was_skipped or spans_segments))

    def transaction_indexes(self) -> Iterator[tuple[int, str]]:
        """Yield the base offset and path of each possible index, also of vanished segments."""
        for base in dict.fromkeys(base for base, _ in self.files):
            yield base, os.path.join(self.directory, segment_file(base, TXN_INDEX_SUFFIX))
