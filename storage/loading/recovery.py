"""Log recovery: the steps that verify a log's segments and rebuild what is derived from them.

They mark damage, but remove no record. :mod:`kavka.storage.loading.loader` runs them in order.
"""

from contextlib import AbstractContextManager, nullcontext

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.storage.integrity.survey import Damage
from kavka.storage.loading.partition_files import MAX_OFFSET, PartitionFiles
from kavka.storage.loading.rewrite import discard_errors, rewriting
from kavka.storage.loading.segment_recovery import SegmentRecovery
from kavka.storage.loading.witnesses import Witnesses
from kavka.storage.log.damage import write_damage
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.replay import rebuild_producers, skip_in_replay
from kavka.storage.log.savepoint import Savepoint, Savepoints
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_reader import MISSING_END
from kavka.storage.log.segments import Segments
from kavka.storage.names import (
    GAP_SUFFIX,
    INDEX_SUFFIX,
    SWAP_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_CHECKSUM_SUFFIX,
    TXN_INDEX_SUFFIX,
    segment_file,
)
from kavka.storage.producers.manager import ProducerStateManager

log = get_logger("kavka.storage.log.recovery")


class LogRecovery:
    """The recovery of one log. Methods raise OSError."""

    def __init__(
        self,
        partition: TopicPartition,
        files: PartitionFiles,
        witnesses: Witnesses,
        producers: ProducerStateManager,
        epochs: LeaderEpochCache,
        clock: Clock,
    ) -> None:
        self._partition = partition
        self._files = files
        self._clock = clock
        self.witnesses = witnesses
        self.producers = producers
        self.epochs = epochs
        self.replayer = SegmentRecovery(producers, epochs)
        self.savepoints = Savepoints(files.fs, files.directory)
        self._loaded = self.savepoints.load(files.names)
        self.noted_ends: dict[int, int] = {}  # entries that this start has added to the damage file
        self.gaps_end = 0  # the base offset of the last segment that follows a gap or a loss

    @property
    def recovery_point(self) -> int:
        """The offset below which the log is known to be flushed."""
        return self.witnesses.evidence.recovery_point

    def check_flushed(self, segments: Segments, below: int) -> None:
        """Check the end and the indexes of each segment that starts before ``below``.

        Only a segment whose indexes must be rebuilt is read in full.
        """
        for segment in segments:
            if segment.base_offset >= below:
                break
            self.witnesses.vouch_for_end(segment)
            was_longer = self._note_if_cut(segment, MAX_OFFSET)
            try:
                end = self._check_flushed(segment)
            except (CorruptIndex, KafkaError) as error:
                log.warning(
                    "Found a missing or corrupt index, rebuilding it: %s partition=%s segment=%d",
                    error,
                    self._partition,
                    segment.base_offset,
                )
                self.replay_to(segments, segment.base_offset)
                self._files.drop_indexes([segment.base_offset])
                was_longer |= self._recover(segment, MAX_OFFSET)
                self._settle_end(segments, segment, segment.read_end(), was_longer)
                self._files.save_indexes(segment)
            else:
                self._settle_end(segments, segment, end, was_longer)
            segment.release()
        segments.recount()

    def _check_flushed(self, segment: Segment) -> int:
        """Return a segment's end offset. Raises CorruptIndex and KafkaError."""
        base = segment.base_offset
        if {
            segment_file(base, TXN_INDEX_SUFFIX),
            segment_file(base, TXN_CHECKSUM_SUFFIX),
        } & self._files.names:
            segment.txn_index.check_file()
        if not segment.size:
            segment.reset_indexes()
            if segment.next_base is None:
                segment.txn_index.reset()
            return base
        if segment_file(base, INDEX_SUFFIX) not in self._files.names:
            raise CorruptIndex("the offset index is missing")
        indexed = segment.offset_index.sanity_check()
        if segment_file(base, TIME_INDEX_SUFFIX) not in self._files.names:
            raise CorruptIndex("the time index is missing")
        indexed = max(indexed, segment.time_index.sanity_check())
        if (end := segment.read_end()) != (segment.next_base or segment.known_end):
            segment.verify(segment.offset_limit)
            end = segment.read_end()
        for offset, unreplayed_from in self.witnesses.known.items():
            if base <= offset < segment.offset_limit:
                segment.verify(offset)
                found = [each for each in segment.damage if each.includes(offset)]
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
            swap = self._files.segment(base, SWAP_SUFFIX)
            self.replay_to(Segments(kept) if kept else None, base)
            file_size = swap.size
            has_zeros = self.replayer.recover(swap, 0)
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
            has_sources = any(segment.base_offset == base for segment in replaced)
            if has_sources and (swap.damage or has_zeros):
                self._files.discard(swap)
                continue
            for segment in replaced:
                self._files.discard(segment)
                kept.remove(segment)
            self._files.adopt_swap(swap)
            swap.size = file_size  # any zeros are judged like those of other segments
            kept.append(swap)
            log.info(
                "Completed an interrupted segment swap partition=%s segment=%d",
                self._partition,
                base,
            )
        return Segments(kept)

    def find_savepoint(self, segments: Segments) -> Savepoint | None:
        """Return the savepoint to start from, if any, and delete the newer ones."""
        found = self.savepoints.find(segments, MAX_OFFSET, self._loaded)
        if found is not None and found.offset > self.recovery_point:
            self.witnesses.evidence = self.witnesses.evidence._replace(recovery_point=found.offset)
        if self.witnesses.known or not self.epochs:  # only the batches can confirm or replace those
            self.savepoints.truncate_to(0)
            return None
        if (
            found is not None
            and (segment := segments.floor(found.offset - 1)).size == found.state.size
        ):
            segment.last_batch = next(segment.batches(found.last_batch, skip_damage=True), None)
        return found

    def recover_from(self, segments: Segments, first: Segment, start: Savepoint | None) -> None:
        """Recover the log's segments from ``first``, or from ``start`` if that lies within it."""
        if start is not None and start.offset <= first.base_offset:
            start = None
        offset = first.base_offset if start is None else start.offset
        self.replay_to(segments, offset, start)
        # The epochs' file may predate a truncation, so it counts only where there is no batch.
        self.epochs.rewind(offset)
        recovering = segments.reaching(first.base_offset)
        if self.witnesses.evidence.had_io_error:
            discard_errors(self._files.fs, self._files.directory, recovering)
        for segment in recovering:
            self.witnesses.vouch_for_end(segment)
            was_longer = self._note_if_cut(segment, self.recovery_point)
            resume = start if segment is first else None
            with self._rewriting(segment, resume):
                was_longer |= self._recover(segment, self.recovery_point, resume)
            end = max(self.producers.end_offset, segment.base_offset)
            self._settle_end(segments, segment, end, was_longer)
            if start is None or segment is not segments.last:
                segment.write_indexes()
                self.producers.take_snapshot()
            segment.shrink_indexes()
        self.epochs.pass_gap(range(self.producers.end_offset, segments.last.base_offset))
        segments.recount()

    def _rewriting(self, segment: Segment, start: Savepoint | None) -> AbstractContextManager[None]:
        """Return the context for a segment's recovery, which rewrites it after an I/O error."""
        is_flushed = segment.offset_limit <= self.recovery_point
        if is_flushed or not self.witnesses.evidence.had_io_error:
            return nullcontext()
        return rewriting(self._files.fs, segment, start.state.size if start else 0)

    def _note_if_cut(self, segment: Segment, recovery_point: int) -> bool:
        """Note a lost end if the indexes list batches beyond the file; return whether they do."""
        if is_shorter := self.witnesses.was_longer(segment):
            self._note_lost_end(segment, recovery_point)
        return is_shorter

    def _recover(
        self, segment: Segment, recovery_point: int, start: Savepoint | None = None
    ) -> bool:
        """Recover a segment, and return whether zeros were trimmed from its end."""
        if has_zeros := self.replayer.recover(segment, recovery_point, start):
            if segment.may_be_compacted and segment.read_end() < segment.offset_limit:
                self._note_lost_end(segment, recovery_point)
            segment.cut_file()
        return has_zeros

    def _note_lost_end(self, segment: Segment, recovery_point: int) -> None:
        """Store that a compacted segment was longer, before recovery removes the evidence.

        Otherwise, a start after a crash would take the loss for a gap that compaction has left.
        """
        end = segment.offset_limit
        if not segment.may_be_compacted or end > recovery_point:
            return
        if self.witnesses.marker(end, GAP_SUFFIX) == end - 1:  # a known gap
            return
        self.noted_ends[end - 1] = -1
        files, entries = self._files, self.noted_ends | self.witnesses.known
        try:
            write_damage(files.fs, files.directory, entries, sync=True)
        except OSError as error:  # a full disk must not prevent the start
            log.warning("Cannot store a segment's lost end: %s file=%s", error, segment.path)

    def _settle_end(self, segments: Segments, segment: Segment, end: int, was_longer: bool) -> None:
        """Apply the verdict on what lies between a segment's last batch and the next segment."""
        if (following := segment.next_base) is None:
            return
        rest = Damage(segment.size, 0, end, following - 1, MISSING_END)
        if segment.damage and (last := segment.damage[-1]).position + last.size == segment.size:
            rest = last
        if rest.base_offset < following:
            self.gaps_end = following
        outcome = self.witnesses.judge(segments, segment, rest, was_longer=was_longer).verdict
        is_loss = outcome.is_loss and rest.base_offset < following
        if rest.size and not is_loss:  # preallocated space, or what is left of a failed write
            segment.damage, segment.size = segment.damage[:-1], rest.position
            segment.cut_file()
        elif is_loss:
            self._mark_lost_end(segments, segment, rest, was_longer)

    def _mark_lost_end(
        self, segments: Segments, segment: Segment, rest: Damage, was_longer: bool
    ) -> None:
        """Mark a loss at a segment's end, with the transactions whose outcome it makes unknown."""
        witnesses = self.witnesses
        was_cut = was_longer or witnesses.has_entry_at_end(rest)
        if rest.size and was_cut and segment.may_be_compacted:
            # A repair would otherwise take the lost batches for a gap that compaction has left.
            rest = rest._replace(reason=MISSING_END)
            segment.mark(rest)
        is_missing = not rest.size or any(map(rest.includes, witnesses.orphans))
        if not (is_missing or witnesses.may_hide_segment(segment, rest)):
            return
        unknown_from = witnesses.unreplayed_in(rest)
        is_recovered = segment.base_offset in self.replayer.recovered
        was_scanned = witnesses.known.get(rest.base_offset, -1) >= 0
        if not (is_recovered or was_scanned):
            unknown_from += witnesses.open_after(segments, segment).values()
        if is_missing:
            rest = rest._replace(reason=MISSING_END)
            unknown_from.append(rest.base_offset)  # so that the next start needs no scan
        rest = rest._replace(unreplayed_from=min(unknown_from, default=-1))
        segment.mark(rest)
        if is_recovered and not rest.size:
            skip_in_replay(self.producers, segment, rest)

    def replay_to(
        self, segments: Segments | None, offset: int, savepoint: Savepoint | None = None
    ) -> None:
        """Rebuild the producer state as of ``offset``, where recovery starts."""
        if segments is None:
            self.producers.end_offset = offset
        elif self.producers.end_offset != offset or not offset:
            start = segments.first.base_offset
            self.rebuild_producers(segments, min(start, offset), offset, savepoint)

    def rebuild_producers(
        self, segments: Segments, start: int, end: int, savepoint: Savepoint | None
    ) -> bool:
        """Rebuild the producer state as of ``end``; return whether that took a replay."""
        evidence = self.witnesses.evidence
        purged_to = MAX_OFFSET if evidence.may_be_compacted else evidence.cleaned_to
        return rebuild_producers(
            self.producers, segments, start, end, self._clock, savepoint, purged_to=purged_to
        )
