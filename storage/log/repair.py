"""The steps of log recovery for one partition directory.

They clean up after interrupted operations, rebuild indexes and mark damage, but remove no record.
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
from kavka.storage.log.checkpoint import Checkpoint, Checkpoints
from kavka.storage.log.damage import DAMAGE_FILE, read_damage, save_damage
from kavka.storage.log.epochs import UNDEFINED_EPOCH, LeaderEpochCache
from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.losses import Evidence
from kavka.storage.log.replay import rebuild_producers, skip_in_replay
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET, Segment
from kavka.storage.log.segment_recovery import SegmentRecovery
from kavka.storage.log.segments import Segments
from kavka.storage.log.survey import Damage
from kavka.storage.log.txn_index import AbortedTxn, TransactionIndex
from kavka.storage.names import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    GAP_SUFFIX,
    INDEX_SUFFIX,
    INDEX_SUFFIXES,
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
        recovery_point: int,
        evidence: Evidence,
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
        try:
            self.names = set(fs.listdir(directory))
        except (FileNotFoundError, NotADirectoryError):
            fs.mkdir(directory)
            self.names = set()
        self.epochs_lost = False
        self.epochs = self._load_epochs(self.path(LEADER_EPOCHS))
        self.recovery = SegmentRecovery(producers, self.epochs)
        self.recovery_point = recovery_point
        self._evidence = evidence
        self._known = read_damage(fs, directory) if DAMAGE_FILE in self.names else {}
        self.checkpoints = Checkpoints(fs, directory)
        self._loaded = self.checkpoints.load(self.names)
        self._lost_aborts: list[AbortedTxn] = []  # from the indexes of vanished segments
        self._witnesses: list[str] = []  # the files of vanished inner segments
        self.orphans: set[int] = set()
        """The base offsets of the indexes whose ``.log`` file has vanished."""

    def path(self, name: str) -> str:
        return f"{self.directory}/{name}"

    def remove(self, name: str) -> None:
        if name in self.names:
            self.fs.unlink(self.path(name), missing_ok=True)
            self.names.discard(name)

    # -- temporary files ----------------------------------------------------------------------

    def clear_leftovers(self) -> list[int]:
        """Remove temporary files, and return the base offsets of the valid ``.log.swap`` files."""
        leftovers = sorted([name for name in self.names if name.endswith(_LEFTOVER_SUFFIXES)])
        if not leftovers:
            return []
        cleaned: list[int] = []
        swaps: list[tuple[int, str]] = []
        for name in leftovers:
            stem, suffix = split_suffix(name)
            found = parse_segment_file(stem)
            if suffix in (DELETED_SUFFIX, TEMPORARY_SUFFIX):
                if found and found[1] == LOG_SUFFIX and stem not in self.names:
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
        """Return all segments in the directory, and remove the files of those that are gone."""
        files = sorted(filter(None, map(parse_segment_file, self.names)))
        bases = {base for base, suffix in files if suffix == LOG_SUFFIX}
        self.producers.snapshots.listed = [at for at, suffix in files if suffix == SNAPSHOT_SUFFIX]
        for base, suffix in files:
            if suffix != SNAPSHOT_SUFFIX and base not in bases:
                name = segment_file(base, suffix)
                if suffix == TXN_INDEX_SUFFIX:
                    with suppress(CorruptIndex):
                        self._lost_aborts += TransactionIndex(
                            self.fs, self.path(name), base
                        ).entries()
                if bases and min(bases) < base < max(bases):
                    self._witnesses.append(name)
                else:
                    self.remove(name)
                if suffix in INDEX_SUFFIXES:
                    self.orphans.add(base)
        return Segments(map(self.segment, sorted(bases)))

    def remove_witnesses(self, segments: Segments) -> None:
        """Remove the files of vanished inner segments, once the damage that they show is stored."""
        if self._witnesses and save_damage(self.fs, self.directory, segments, sync=True):
            for name in self._witnesses:
                self.remove(name)

    def check_flushed(self, segments: Segments, below: int) -> None:
        """Check the end and the indexes of each segment that starts before ``below``.

        Only a segment whose indexes must be rebuilt is read in full.
        """
        for segment in segments:
            if segment.base_offset >= below:
                break
            segment.known_end = self.recovery_point
            indexed = self._indexed_beyond_file(segment)
            try:
                end = self._check_flushed(segment)
            except (CorruptIndex, KafkaError) as error:
                log.warning(
                    "Found a missing or corrupt index, rebuilding it: %s partition=%s segment=%d",
                    error,
                    self.topic_partition,
                    segment.base_offset,
                )
                self.replay_to(segments, segment.base_offset)
                self.drop_indexes([segment.base_offset])
                self.recovery.recover(segment, MAX_OFFSET)
                self._check_gap(segment, segment.read_end(), indexed)
                self.save_indexes(segment)
            else:
                self._check_gap(segment, end, indexed)
            segment.release()
        segments.recount()

    def _check_flushed(self, segment: Segment) -> int:
        """Return a segment's end offset. Raises CorruptIndex and KafkaError."""
        base = segment.base_offset
        if {
            segment_file(base, TXN_INDEX_SUFFIX),
            segment_file(base, TXN_CHECKSUM_SUFFIX),
        } & self.names:
            segment.txn_index.check_file()
        if not segment.size:
            segment.reset_indexes()
            if segment.next_base is None:
                segment.txn_index.reset()
            return base
        if segment_file(base, INDEX_SUFFIX) not in self.names:
            raise CorruptIndex("the offset index is missing")
        indexed = segment.offset_index.sanity_check()
        if segment_file(base, TIME_INDEX_SUFFIX) not in self.names:
            raise CorruptIndex("the time index is missing")
        indexed = max(indexed, segment.time_index.sanity_check())
        if (end := segment.read_end()) != (segment.next_base or self.recovery_point):
            segment.verify(segment.offset_limit)
            end = segment.read_end()
        for offset, unreplayed_from in self._known.items():
            if base <= offset < segment.offset_limit:
                segment.verify(offset)
                found = [each for each in segment.damage if each.base_offset == offset]
                if found:
                    segment.mark(found[0]._replace(unreplayed_from=unreplayed_from))
                elif unreplayed_from >= 0 and offset < end:
                    raise CorruptIndex("it was built while the segment was damaged")
        if segment.next_base is None and (
            indexed >= end
            or any(each.position + each.size == segment.size for each in segment.damage)
        ):
            raise CorruptIndex("it does not end with the last batch")
        return end

    def complete_swaps(self, segments: Segments, swaps: list[int]) -> Segments:
        """Finish interrupted compactions by replacing old segments with their ``.swap`` segment."""
        kept = [*segments]
        for base in swaps:
            swap = self.segment(base, SWAP_SUFFIX)
            self.replay_to(Segments(kept) if kept else None, base)
            self.recovery.recover(swap, 0)
            next_offset = swap.read_end()
            replaced = [
                segment
                for segment in kept
                if segment.base_offset == base  # the swap segment may be empty
                or (
                    segment.base_offset < next_offset
                    and (segment.base_offset > base or segment.read_end() > base)
                )
            ]
            # The first source segment is the first to go, so with it all of them still exist.
            if swap.damage and any(segment.base_offset == base for segment in replaced):
                self.discard(swap)
                continue
            for segment in replaced:
                self.discard(segment)
                kept.remove(segment)
            # This syncs the directory, so a power loss cannot restore the discarded segments.
            self.save_indexes(swap)
            swap.rename("")
            self.names.update(map(os.path.basename, swap.paths()[:3]))
            kept.append(swap)
            log.info(
                "Completed an interrupted segment swap partition=%s segment=%d",
                self.topic_partition,
                base,
            )
        return Segments(kept)

    def discard(self, segment: Segment) -> None:
        segment.release()
        # The indexes go first, because an index without its segment suggests a loss.
        for path in (*segment.paths()[1:], segment.path):
            self.fs.unlink(path, missing_ok=True)

    # -- recovery -----------------------------------------------------------------------------

    def find_checkpoint(self, segments: Segments) -> Checkpoint | None:
        """Return the checkpoint to start from, if any, and delete the newer ones."""
        found = self.checkpoints.find(segments, MAX_OFFSET, self._loaded)
        if found is not None:
            self.recovery_point = max(self.recovery_point, found.offset)
        if self._known or not self.epochs:  # only the batches can confirm or replace those
            self.checkpoints.truncate_to(0)
            return None
        if (
            found is not None
            and (segment := segments.floor(found.offset - 1)).size == found.mark.size
        ):
            segment.last_batch = next(segment.batches(found.last_batch, skip_damage=True), None)
        return found

    def recover_from(self, segments: Segments, first: Segment, start: Checkpoint | None) -> None:
        """Recover the log's segments from ``first``, or from ``start`` if that lies within it."""
        if start is not None and start.offset <= first.base_offset:
            start = None
        offset = first.base_offset if start is None else start.offset
        self.replay_to(segments, offset, start)
        # The checkpoint file may predate a truncation. Recovery rebuilds the valid entries.
        self.epochs.truncate_from_end(offset)
        for segment in segments.reaching(first.base_offset):
            segment.known_end = self.recovery_point
            indexed = self._indexed_beyond_file(segment)
            self.recovery.recover(segment, self.recovery_point, start if segment is first else None)
            self._check_gap(segment, max(self.producers.end_offset, segment.base_offset), indexed)
            if start is None or segment is not segments.last:
                segment.write_indexes()
                self.producers.take_snapshot()
            segment.shrink_indexes()
        segments.recount()

    def _indexed_beyond_file(self, segment: Segment) -> int:
        """Return an offset that a rolled segment's indexes list but its file lacks, or -1."""
        if segment.next_base is None:
            return -1
        entry = segment.offset_index.lookup(segment.base_offset + MAX_RELATIVE_OFFSET)
        if entry.position and not segment.is_indexed(entry):
            # A wrong entry points at other data, and not at zeros or beyond the file.
            return (
                entry.offset
                if 0 < entry.position == segment.reader().data_end(entry.position, -2)
                else -1
            )
        if segment.size and self._may_have_gap(segment.next_base):
            return -1  # one wrong offset in the time index would turn a valid gap into a loss
        timestamp, offset = segment.time_index.last_entry
        return offset if timestamp >= 0 else -1

    def _may_have_gap(self, before: int) -> bool:
        return (
            self.config.compact or before <= self._evidence.cleaned_to or not self.recovery.is_dense
        )

    def _check_gap(self, segment: Segment, end: int, indexed: int) -> None:
        """Mark the offsets between ``end`` and the next segment as damage if they were lost.

        ``indexed`` is the result of :meth:`_indexed_beyond_file`. See ``losses.py`` for the rules.
        """
        following = segment.next_base
        if following is None:
            return
        if segment.damage and (last := segment.damage[-1]).position + last.size == segment.size:
            if last.base_offset >= following:  # padding, or what is left of a failed write
                segment.damage, segment.size = segment.damage[:-1], last.position
                segment.cut_file()
            return
        if end >= following:
            return
        marker = segment_file(following, GAP_SUFFIX)
        is_marked = marker in self.names and self.fs.read_bytes(self.path(marker)) == b"%d" % end
        if is_marked and end not in self._known:
            return
        is_witnessed = any(
            end <= each < following for each in (indexed, *self.orphans, *self._known)
        )
        if not is_witnessed and self._may_have_gap(following):
            return
        if is_witnessed or (self._evidence.lost_writes and following > self.recovery_point):
            reason = "the end of the segment, or the next segment, is missing"
            begun = (
                each.first_offset
                for each in self._lost_aborts
                if end <= each.last_offset < following
            )
            unreplayed_from = min(begun, default=self._known.get(end, -1))
            lost = Damage(segment.size, 0, end, following - 1, reason, unreplayed_from)
            segment.mark(lost)
            if segment.base_offset in self.recovery.recovered:
                skip_in_replay(self.producers, segment, lost)
        else:
            log.warning(
                "Offsets are absent after a segment, which is a loss unless the topic was once "
                "compacted partition=%s file=%s first_offset=%d last_offset=%d",
                self.topic_partition,
                segment.path,
                end,
                following - 1,
            )

    def replay_to(
        self, segments: Segments | None, offset: int, checkpoint: Checkpoint | None = None
    ) -> None:
        """Rebuild the producer state as of ``offset``, where recovery starts."""
        if segments is None:
            self.producers.end_offset = offset
        elif self.producers.end_offset != offset or not offset:
            start = segments.first.base_offset
            rebuild_producers(
                self.producers, segments, min(start, offset), offset, self.clock, checkpoint
            )

    # -- leader epochs ------------------------------------------------------------------------

    def _load_epochs(self, path: str) -> LeaderEpochCache:
        try:
            if LEADER_EPOCHS in self.names:
                return LeaderEpochCache.load(self.fs, path)
        except CorruptCheckpoint as error:
            log.warning(
                "Found a corrupt leader epoch checkpoint, rebuilding it from the log: %s "
                "partition=%s",
                error,
                self.topic_partition,
            )
            self.epochs_lost = True
        return LeaderEpochCache(path)

    def complete_epochs(self, segments: Segments, start_offset: int, end_offset: int) -> None:
        """Fit the epoch cache to the log, rebuilding it if it lacks the last batch's epoch."""
        epochs = self.epochs
        epochs.truncate_from_end(end_offset)
        last = _epoch_before(segments, end_offset)
        if self.epochs_lost or (start_offset < end_offset and last > epochs.latest_epoch):
            epochs.clear()
            for segment in segments:
                with suppress(KafkaError):  # a corrupt segment fails only those who read it
                    for batch in segment.batches(skip_damage=True):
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
