"""The evidence in a partition's directory, collected for the verdict. It changes no file."""

from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.survey import Damage
from kavka.storage.integrity.verdict import Case, Evidence, Place, Suspect, find_case
from kavka.storage.loading.open_transactions import OpenTransactions
from kavka.storage.log.compaction_bounds import BOUNDS_FILE
from kavka.storage.log.damage import DAMAGE_FILE, read_damage
from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.notes import FIRST_SEGMENT, UNCLEANED_FROM, noted_offset
from kavka.storage.log.savepoint import Savepoints
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET, Segment
from kavka.storage.log.segment_file import MAPPED_APPEND_LIMIT
from kavka.storage.log.segments import Segments
from kavka.storage.names import (
    DELETED_SUFFIX,
    GAP_SUFFIX,
    INDEX_SUFFIX,
    INDEX_SUFFIXES,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    parse_segment_file,
    segment_file,
)
from kavka.storage.producers.entry import ProducerEntry
from kavka.storage.producers.snapshots import CorruptSnapshot, decode_snapshot

_BATCHES_SAMPLED: Final = 64  # of each segment that does not border the gap


def is_half_deleted(base_offset: int, names: Collection[str]) -> bool:
    """Return whether a crash came between renaming a segment's file and renaming its indexes."""
    index = segment_file(base_offset, INDEX_SUFFIX)
    if segment_file(base_offset, LOG_SUFFIX + DELETED_SUFFIX) not in names:
        return False
    # Compaction leaves the deleted files of a segment beside those of its successor.
    if index not in names or index + DELETED_SUFFIX not in names:
        return True
    # A swap renames its old segments in order, so none is left between it and this one.
    logs = (each for each in names if each.endswith((LOG_SUFFIX, LOG_SUFFIX + SWAP_SUFFIX)))
    previous = max((each for each in logs if each < index), default="")
    return previous.endswith(SWAP_SUFFIX) and previous.removesuffix(SWAP_SUFFIX) not in names


class Witnesses:
    """The files of one log, named ``names``, as evidence. Methods raise OSError."""

    def __init__(
        self, fs: FileSystem, directory: str, names: Collection[str], evidence: Evidence
    ) -> None:
        self._fs = fs
        self._directory = directory
        self._names = names
        files = [*filter(None, map(parse_segment_file, names))]
        self.evidence = evidence._replace(was_compacted=BOUNDS_FILE in names)
        if evidence.is_clean and not evidence.known_end:  # a shutdown also takes a snapshot
            snapshots = (offset for offset, suffix in files if suffix == SNAPSHOT_SUFFIX)
            self.evidence = self.evidence._replace(recovery_point=max(snapshots, default=0))
        self.known = read_damage(fs, directory) if DAMAGE_FILE in names else {}
        """The damage that the last run knew of; see :func:`read_damage`."""
        self.orphans = {
            base
            for base in {base for base, suffix in files if suffix in INDEX_SUFFIXES}
            if not any(segment_file(base, LOG_SUFFIX + each) in names for each in ("", SWAP_SUFFIX))
            and not is_half_deleted(base, names)
        }
        """The base offsets of the indexes whose ``.log`` file has vanished."""
        self._transactions = OpenTransactions()
        self._losses: dict[tuple[int, int], Case] = {}  # by segment and position
        self.first_segment = noted_offset(FIRST_SEGMENT, names)
        self.uncleaned_from = noted_offset(UNCLEANED_FROM, names)

    def marker(self, base_offset: int, suffix: str) -> int | None:
        """Return the offset in a ``.gap`` or ``.absent`` file."""
        if (name := segment_file(base_offset, suffix)) in self._names:
            with suppress(ValueError):
                return int(self._fs.read_bytes(f"{self._directory}/{name}"))
        return None

    def unreplayed_in(self, found: Damage) -> list[int]:
        """Return ``unreplayed_from`` of the known ranges in ``found``, which may have grown."""
        return [since for at, since in self.known.items() if since >= 0 and found.includes(at)]

    def has_entry_at_end(self, found: Damage) -> bool:
        """Return whether the damage file names a range's last offset, which marks a lost end."""
        return found.last_offset > found.base_offset and found.last_offset in self.known

    def vouch_for_end(self, segment: Segment) -> None:
        """Tell a segment where the log ends, so that it can verify the last batch's offset."""
        segment.known_end = self.evidence.known_end
        is_active = segment.next_base is None
        segment.may_be_compacted = self.evidence.may_be_compacted and not is_active
        if self.evidence.is_clean and is_active:
            segment.exact_end = segment.known_end

    def was_longer(self, segment: Segment) -> bool:
        """Return whether a rolled segment's indexes list batches beyond its file."""
        if segment.next_base is None:
            return False
        if not segment.size and segment.time_index.last_entry.timestamp >= 0:
            return True
        entry = segment.offset_index.lookup(segment.base_offset + MAX_RELATIVE_OFFSET)
        is_beyond_file = entry.position > 0 and entry.position >= segment.size
        return is_beyond_file and entry.offset < segment.next_base

    def judge(
        self, segments: Segments, segment: Segment, found: Damage, *, was_longer: bool = False
    ) -> Case:
        """Return the case of a range that the survey found, or of the end of a segment."""
        place = self._place(segment, found)
        if found.size and self._is_trailing_zeros(segment, found):
            # Compaction leaves no zeros, so they stand for any offsets that are absent.
            found = found._replace(size=0)
            was_longer = True
        suspect = Suspect(found, place, is_known=found.base_offset in self.known)
        is_gap = not found.size and found.base_offset <= found.last_offset
        if is_gap and place is Place.SEGMENT_END:
            suspect = self._with_gap_evidence(suspect, segments, segment, was_longer)
        case = find_case(suspect, self.evidence)
        if case.verdict.is_loss:
            # The first judgement has the best evidence, because recovery rebuilds the indexes.
            self._losses.setdefault((segment.base_offset, found.position), case)
        return case

    def explain(self, segment: Segment, found: Damage) -> str:
        """Return what is wrong with a range and, if it was judged to be a loss, why."""
        case = self._losses.get((segment.base_offset, found.position))
        return found.reason if case is None else f"{found.reason}; {case.reason}"

    def _place(self, segment: Segment, found: Damage) -> Place:
        is_last_segment = segment.next_base is None
        if _reaches_end(segment, found):
            return Place.LOG_END if is_last_segment else Place.SEGMENT_END
        if is_last_segment and self._data_size(segment, found) <= MAPPED_APPEND_LIMIT:
            return Place.LAST_APPEND
        return Place.INSIDE

    def _is_trailing_zeros(self, segment: Segment, found: Damage) -> bool:
        return _reaches_end(segment, found) and self._data_size(segment, found) == 0

    def _with_gap_evidence(
        self, suspect: Suspect, segments: Segments, segment: Segment, was_longer: bool
    ) -> Suspect:
        """Add what the files say about the offsets between ``segment`` and the next one."""
        first = suspect.found.base_offset
        end = suspect.found.last_offset + 1
        has_trace = any(first <= each < end for each in (*self.orphans, *self.known))
        return suspect._replace(
            is_excused=self.marker(end, GAP_SUFFIX) == first,
            is_witnessed=was_longer or has_trace,
            has_other_gaps=lambda since: _has_gaps(segments, since, segment),
            is_beyond_compaction=lambda: self._is_beyond_compaction(segments, segment, end),
        )

    def may_hide_segment(self, segment: Segment, found: Damage) -> bool:
        """Return whether a loss may include a segment whose transaction index has vanished too."""
        if not _reaches_end(segment, found):
            return False
        if not found.size:
            return True
        if found.last_offset < self.evidence.cleaned_to:  # compaction has applied the aborts
            return False
        following = segment.next_base or self.evidence.known_end
        end = self.marker(following, GAP_SUFFIX) or following
        if end <= found.base_offset or end - 1 in _last_offsets(segment, found):
            return False
        return not Savepoints(self._fs, self._directory).confirm_end(segment, end)

    def open_after(self, segments: Segments, segment: Segment) -> dict[int, int]:
        """Return the first offsets of the transactions that a segment leaves open, by producer."""
        # A snapshot can list a transaction that compaction has since removed with its marker.
        snapshots = None if self.evidence.may_be_compacted else self._snapshot
        return self._transactions.after(segments, segment, snapshots)

    def _is_beyond_compaction(self, segments: Segments, segment: Segment, end: int) -> bool:
        """Return whether no cleaner can have left the gap between ``segment`` and ``end``."""
        if self.uncleaned_from is None:
            return False
        if end <= max(self.uncleaned_from, self.evidence.cleaned_to):
            return False
        is_copied_gap = segment_file(end, GAP_SUFFIX) in self._names
        # Compaction proceeds from the log's start, so only later traces of it explain a gap.
        return not is_copied_gap and not _has_gaps(segments, end, segment)

    def _snapshot(self, offset: int) -> list[ProducerEntry] | None:
        path = f"{self._directory}/{segment_file(offset, SNAPSHOT_SUFFIX)}"
        with suppress(FileNotFoundError, CorruptSnapshot):
            return decode_snapshot(self._fs.read_bytes(path))
        return None

    def _data_size(self, segment: Segment, found: Damage) -> int:
        """Return the number of bytes from a range's start to the segment's last non-zero byte."""
        if not segment.has_file:
            return found.size
        return segment.reader().data_end(found.position, found.base_offset) - found.position


def _reaches_end(segment: Segment, found: Damage) -> bool:
    return found.position + found.size >= segment.size


def _last_offsets(segment: Segment, found: Damage) -> Iterator[int]:
    """Yield the offsets at which a segment's damaged batches may end, by any trace of them."""
    expected = found.base_offset
    for header in segment.reader().headers_in(found.position, found.size):
        # One flipped bit spoils at most two of these.
        yield header.last_offset
        yield header.base_offset + header.records_count - 1
        expected += header.last_offset_delta + 1
        yield expected - 1
    with suppress(CorruptIndex):
        yield segment.offset_index.lookup(segment.base_offset + MAX_RELATIVE_OFFSET).offset
        yield segment.time_index.last_entry.offset
        yield from (each.last_offset for each in segment.txn_index.entries())


def _has_gaps(segments: Segments, since: int, before_gap: Segment) -> bool:
    """Return whether the segments from the offset ``since`` show traces of compaction."""
    for segment in segments.reaching(since):
        is_near = segment in (before_gap, segments.after(before_gap))
        expected, was_open = segment.base_offset, segment.is_open
        with suppress(KafkaError):
            surveyed = segment.survey(0, expected)
            for each in islice(surveyed, None if is_near else _BATCHES_SAMPLED):
                if not isinstance(each, Damage) and (header := each.header):
                    # A placeholder is one control record that spans many offsets.
                    is_thinned = header.records_count <= header.last_offset_delta
                    follows_gap = each.base_offset > expected
                    if follows_gap or (is_thinned and not header.is_control):
                        return True
                expected = each.last_offset + 1
        if not was_open:
            segment.release()
    return False
