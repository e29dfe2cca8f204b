"""The steps of log recovery for one partition directory.

They clean up after interrupted operations, rebuild missing indexes and truncate corrupt segments.
:mod:`kavka.storage.log.recovery` runs them in order.
"""

import os
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from kavka.config.topic import TopicConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.storage.checkpoints import LEADER_EPOCHS, CorruptCheckpoint
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import TEMPORARY_SUFFIX, FileSystem
from kavka.storage.log.epochs import UNDEFINED_EPOCH, LeaderEpochCache
from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.replay import rebuild_producers
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_recovery import SegmentRecovery, TruncationPoint
from kavka.storage.log.segments import Segments
from kavka.storage.names import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    GAP_SUFFIX,
    INDEX_SUFFIX,
    INDEX_SUFFIXES,
    LOG_SUFFIX,
    SWAP_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    parse_segment_file,
    segment_file,
    split_suffix,
)
from kavka.storage.open_files import OpenFiles
from kavka.storage.producers.manager import ProducerStateManager

log = get_logger("kavka.storage.log.recovery")

MAX_OFFSET: Final = 2**63 - 1  # larger than any record's offset
_EPOCHS_PROBED: Final = 8  # each costs an index lookup at every start
_LEFTOVER_SUFFIXES: Final = (DELETED_SUFFIX, CLEANED_SUFFIX, SWAP_SUFFIX, TEMPORARY_SUFFIX)


class LogRepair:
    """The state of one partition directory while its log is being loaded."""

    def __init__(
        self,
        topic_partition: TopicPartition,
        directory: str,
        config: TopicConfig,
        fs: FileSystem,
        clock: Clock,
        open_files: OpenFiles,
        producers: ProducerStateManager,
        keys: Keyring,
    ) -> None:
        self.topic_partition = topic_partition
        self.directory = directory
        self.config = config
        self.fs = fs
        self.open_files = open_files
        self.producers = producers
        self._keys = keys
        self.clock = clock
        self.now_ms = clock.wall_ms()
        self.names = set(fs.listdir(directory))
        self.epochs = LeaderEpochCache(os.path.join(directory, LEADER_EPOCHS))
        self.epochs_lost = False
        self.recovery = SegmentRecovery(fs, producers, self.epochs)

    def path(self, name: str) -> str:
        return os.path.join(self.directory, name)

    def remove(self, name: str) -> None:
        if name in self.names:
            self.fs.unlink(self.path(name), missing_ok=True)
            self.names.discard(name)

    # -- temporary files ----------------------------------------------------------------------

    def clear_leftovers(self) -> list[int]:
        """Remove temporary files, and return the base offsets of the valid ``.log.swap`` files."""
        cleaned: list[int] = []
        swaps: list[tuple[int, str]] = []
        leftovers = sorted(name for name in self.names if name.endswith(_LEFTOVER_SUFFIXES))
        for name in leftovers:
            stem, suffix = split_suffix(name)
            found = parse_segment_file(stem)
            if suffix in (DELETED_SUFFIX, TEMPORARY_SUFFIX):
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

    def segment(self, base_offset: int, suffix: str = "") -> Segment:
        """Return a Segment for an existing ``.log`` file."""
        config = self.config
        segment = Segment(
            self.fs,
            self.directory,
            base_offset,
            self.open_files,
            created_ms=self.now_ms,
            index_interval=config.index_interval_bytes,
            index_bytes=config.segment_index_bytes,
            keys=self._keys,
        )
        if suffix:
            segment.set_suffix(suffix)
        stat = self.fs.stat(segment.path)
        assert stat is not None
        segment.size = stat.size
        return segment

    def load_segments(self) -> Segments:
        """Return all segments in the directory, and remove orphaned indexes and gap markers."""
        files = [found for found in map(parse_segment_file, self.names) if found]
        bases = sorted(base for base, suffix in files if suffix == LOG_SUFFIX)
        for base, suffix in files:
            if suffix in INDEX_SUFFIXES and base not in bases:
                self.remove(segment_file(base, suffix))
        for name in [name for name in self.names if name.endswith(GAP_SUFFIX)]:
            if name.removesuffix(GAP_SUFFIX) + LOG_SUFFIX not in self.names:
                self.remove(name)
        return Segments(map(self.segment, bases))

    def check_indexes(self, segments: Segments, below: int) -> None:
        """Rebuild missing or corrupt indexes of the segments that start before ``below``.

        The records are assumed to be intact, so CRCs are not verified.
        """
        for segment in [*segments]:
            if segment.base_offset >= below:
                break
            if not segment.size:
                segment.reset_indexes()
                segment.txn_index.reset()
                continue
            try:
                if segment_file(segment.base_offset, INDEX_SUFFIX) not in self.names:
                    raise CorruptIndex("the offset index is missing")
                segment.offset_index.sanity_check()
                if segment_file(segment.base_offset, TIME_INDEX_SUFFIX) not in self.names:
                    raise CorruptIndex("the time index is missing")
                segment.time_index.sanity_check()
                if segment_file(segment.base_offset, TXN_INDEX_SUFFIX) in self.names:
                    segment.txn_index.sanity_check()
            except CorruptIndex as error:
                log.warning(
                    "Found a missing or corrupt index, rebuilding it: %s partition=%s segment=%d",
                    error,
                    self.topic_partition,
                    segment.base_offset,
                )
                self.recover_from(segments, segment, MAX_OFFSET, only=True)

    def complete_swaps(self, segments: Segments, swaps: list[int]) -> Segments:
        """Finish interrupted compactions by replacing old segments with their ``.swap`` segment."""
        kept = [*segments]
        for base in swaps:
            swap = self.segment(base, SWAP_SUFFIX)
            self.replay_to(Segments(kept) if kept else None, base)
            cut = self.recovery.recover(swap, 0)
            self.log_truncation(swap, cut, 0)
            next_offset = swap.read_end()[0]
            replaced = [
                segment
                for segment in kept
                if segment.base_offset == base  # the swap segment may be empty
                or (
                    segment.base_offset < next_offset
                    and (segment.base_offset > base or segment.read_end()[0] > base)
                )
            ]
            if cut is not None and replaced:
                self.discard(swap)  # it is corrupt, and its source segments still exist
                continue
            for segment in replaced:
                self.discard(segment)
                kept.remove(segment)
            # This syncs the directory, so a power loss cannot restore the discarded segments.
            self.save_indexes(swap)
            swap.rename("")
            kept.append(swap)
            log.info(
                "Completed an interrupted segment swap partition=%s segment=%d",
                self.topic_partition,
                base,
            )
        return Segments(kept)

    def discard(self, segment: Segment) -> None:
        segment.release()
        for path in segment.paths():
            self.fs.unlink(path, missing_ok=True)

    # -- recovery -----------------------------------------------------------------------------

    def recover_from(
        self, segments: Segments, first: Segment, recovery_point: int, *, only: bool = False
    ) -> None:
        """Recover the log's segments, starting with the one given by ``first``.

        Recovery truncates a segment at its first invalid batch, and then deletes all later
        segments. With ``only=True``, just one segment is recovered and the later segments are left
        alone.
        """
        self.replay_to(segments, first.base_offset)
        if only:
            self.drop_indexes([first.base_offset])
        else:
            # The checkpoint file may predate a truncation. Recovery rebuilds the valid entries.
            self.epochs.truncate_from_end(first.base_offset)
        for segment in segments.reaching(first.base_offset):
            following = None if only else segments.after(segment)
            cut = self.recovery.recover(segment, recovery_point)
            if only:
                self.save_indexes(segment)
            else:
                segment.write_indexes()
                self.producers.take_snapshot()
            if (
                cut is None
                and following is not None
                and self.is_torn(segment, following, recovery_point)
            ):
                cut = TruncationPoint(
                    segment.size, self.producers.end_offset, 0, "the end of the segment is missing"
                )
            lost = 0
            if cut is not None and not only:
                lost = len(gone := segments.remove_from(segment.base_offset + 1))
                for later in reversed(gone):  # newest first, so a crash leaves no gap
                    self.recovery.count_lost(later)
                    self.discard(later)
            self.log_truncation(segment, cut, lost)
            if only or lost:
                break
        segments.recount()

    def is_torn(self, segment: Segment, following: Segment, recovery_point: int) -> bool:
        """Return whether a crash lost records between ``segment`` and ``following``.

        Such a loss shows as an offset gap after the batches recovered so far.
        Segments are synced in order, so nothing after such a gap was ever reported as flushed.
        Compaction also leaves gaps, so the result is always False for a log that may have been
        compacted, and for a gap that was flushed or has a marker.
        """
        end = max(self.producers.end_offset, segment.base_offset)
        marker = segment_file(following.base_offset, GAP_SUFFIX)
        if marker in self.names and self.fs.read_bytes(self.path(marker)) == b"%d" % end:
            return False
        return (
            following.base_offset > max(end, recovery_point)
            and self.recovery.is_dense
            and not self.config.compact
        )

    def replay_to(self, segments: Segments | None, offset: int) -> None:
        """Rebuild the producer state as of ``offset``, the base offset of a segment to recover."""
        if segments is None:
            self.producers.end_offset = offset
        elif self.producers.end_offset != offset or not offset:
            start = segments.first.base_offset
            rebuild_producers(self.producers, segments, min(start, offset), offset, self.clock)

    def log_truncation(
        self, segment: Segment, cut: TruncationPoint | None, lost_segments: int
    ) -> None:
        if cut is not None:
            log.warning(
                "Log recovery truncated a corrupt segment: %s partition=%s file=%s position=%d "
                "offset=%d bytes=%d later_segments_deleted=%d",
                cut.reason,
                self.topic_partition,
                segment.path,
                cut.position,
                cut.offset,
                cut.bytes,
                lost_segments,
            )

    # -- leader epochs ------------------------------------------------------------------------

    def load_epochs(self) -> None:
        if LEADER_EPOCHS not in self.names:
            return
        try:
            self.epochs = LeaderEpochCache.load(self.fs, self.epochs.path)
            self.recovery = SegmentRecovery(self.fs, self.producers, self.epochs)
        except CorruptCheckpoint as error:
            log.warning(
                "Found a corrupt leader epoch checkpoint, rebuilding it from the log: %s "
                "partition=%s",
                error,
                self.topic_partition,
            )
            self.epochs_lost = True

    def complete_epochs(self, segments: Segments, start_offset: int, end_offset: int) -> None:
        """Fit the epoch cache to the log, rebuilding it if it lacks the last batch's epoch."""
        epochs = self.epochs
        epochs.truncate_from_end(end_offset)
        last = _epoch_before(segments, end_offset)
        if self.epochs_lost or (start_offset < end_offset and last > epochs.latest_epoch):
            epochs.clear()
            for segment in segments:
                with suppress(KafkaError):  # a corrupt segment fails only those who read it
                    for batch in segment.batches():
                        epochs.replay(batch.leader_epoch, batch.base_offset)
        # Releases up to 0.4.0 continued a copied log in the new topic's low epoch, which removed
        # the copied epochs from the cache. Their batches end where one of the first entries starts.
        starts = [each.start_offset for each in epochs.entries()[:_EPOCHS_PROBED]]
        earlier = [_epoch_before(segments, offset) for offset in starts]
        epochs.highest_loaded = max(last, epochs.latest_epoch, *earlier)
        epochs.truncate_from_start(start_offset)


def _epoch_before(segments: Segments, offset: int) -> int:
    """Return the leader epoch of the last batch that starts below ``offset``, or -1 if unknown."""
    epoch = UNDEFINED_EPOCH
    if offset > segments.first.base_offset and (segment := segments.floor(offset - 1)).size:
        with suppress(KafkaError):
            for batch in segment.batches_from(offset - 1):
                if batch.base_offset >= offset:
                    break
                epoch = batch.leader_epoch
    return epoch
