"""The one rule that tells a torn write from damage, and a loss from a valid offset gap.

Log recovery, ``kavka check`` and ``kavka salvage`` all apply it to what the survey finds. It reads
no file itself: ``loading/witnesses.py`` supplies its input.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from kavka.storage.integrity.survey import Damage


class Verdict(Enum):
    """The meaning of a range that has no intact batch."""

    INTACT = auto()  # no offset is absent; any bytes are preallocated space
    VALID_GAP = auto()  # the offsets were removed on purpose, or never used
    TORN_TAIL = auto()  # a crash ended the log here, so all that follows is set aside
    DAMAGED = auto()  # the bytes are unreadable
    MISSING = auto()  # the bytes are gone

    @property
    def is_loss(self) -> bool:
        """Whether the range held records."""
        return self not in (Verdict.INTACT, Verdict.VALID_GAP)


class Evidence(NamedTuple):
    """The facts about a log as a whole, and about its last run."""

    recovery_point: int = 0
    high_watermark: int = 0
    cleaned_to: int = 0  # compaction may have left gaps below this offset
    is_clean: bool = True  # the broker was shut down cleanly
    lost_writes: bool = False  # a power loss or the like may have taken unsynced writes
    is_compacted: bool = False  # by the topic's settings, which only the broker has
    syncs_writes: bool = False  # likewise
    was_compacted: bool = False  # at some time, as the log's compaction bounds show
    log_start_offset: int = 0  # from its checkpoint
    had_io_error: bool = False  # the page cache may hold bytes that no sync will write

    @property
    def known_end(self) -> int:
        """The offset below which no crash can have taken a record."""
        if self.lost_writes and not self.syncs_writes:
            return self.recovery_point
        return max(self.recovery_point, self.high_watermark)

    @property
    def may_be_compacted(self) -> bool:
        """Whether the log is compacted, or was under an earlier ``cleanup.policy``."""
        return self.is_compacted or self.was_compacted


class Place(Enum):
    """The position of a range in its log."""

    INSIDE = auto()  # before an intact batch of the same segment
    LAST_APPEND = auto()  # likewise, but so near the log's end that one append may have written it
    SEGMENT_END = auto()  # before the next segment
    LOG_END = auto()


class Suspect(NamedTuple):
    """A range without an intact batch, and what the log's other files say about it."""

    found: Damage  # its size is 0 if it has only zeros
    place: Place
    is_known: bool = False  # it was marked as damage before the last shutdown or crash
    is_excused: bool = False  # a ``.gap`` file names it
    is_witnessed: bool = False  # an index, a note or the damage file shows that it had records
    # These two read segments, so they are called only if they decide the case.
    has_other_gaps: Callable[[int], bool] = lambda since: False
    """Whether the intact batches from an offset on show that the log was compacted."""
    is_beyond_compaction: Callable[[], bool] = lambda: False
    """Whether the log's files show that no cleaner has come as far as the range."""


class Case(Enum):
    """The cases, each with its verdict and reason. In each group, the first that fits decides."""

    # At the log's end
    DAMAGED_END = Verdict.DAMAGED, "the bytes held records that no crash can have taken"
    MISSING_END = Verdict.MISSING, "the log ends before records that no crash can have taken"
    COMPLETE_LOG = Verdict.INTACT, "nothing but zeros follows the last batch"
    BYTES_AFTER_SHUTDOWN = Verdict.DAMAGED, "a clean shutdown leaves no partial write"
    UNFINISHED_APPEND = Verdict.TORN_TAIL, "a crash interrupted the last write"

    # Between two segments whose offsets are consecutive
    BYTES_AFTER_SEGMENT = Verdict.DAMAGED, "no write was under way after the segment's end"
    COMPLETE_SEGMENT = Verdict.INTACT, "the next segment continues this one"

    # Other unreadable bytes
    KNOWN_DAMAGE = Verdict.DAMAGED, "the damage was known before the last shutdown or crash"
    UNFLUSHED_BYTES = Verdict.TORN_TAIL, "the crash may have kept the bytes from the disk"
    UNEXPLAINED_BYTES = Verdict.DAMAGED, "no crash explains the unreadable bytes"

    # Other absent offsets
    KNOWN_LOSS = Verdict.MISSING, "the loss is recorded in the log's damaged-offsets file"
    EXCUSED_GAP = Verdict.VALID_GAP, "the broker noted that it skipped the offsets"
    UNFLUSHED_RECORDS = Verdict.TORN_TAIL, "the gap had records, which the crash may have taken"
    VANISHED_RECORDS = Verdict.MISSING, "the gap had records, and no crash explains their absence"
    CLEANED_GAP = Verdict.VALID_GAP, "the cleaner's checkpoint has passed the gap"
    CLEANABLE_GAP = Verdict.VALID_GAP, "the log is compacted, which may explain the gap"
    GAP_AMONG_OTHERS = Verdict.VALID_GAP, "only the batches show it, but the log was compacted"
    UNFLUSHED_GAP = Verdict.TORN_TAIL, "compaction does not explain the gap, but the crash does"
    UNEXPLAINED_GAP = Verdict.MISSING, "neither compaction nor a crash explains the gap"

    def __init__(self, verdict: Verdict, reason: str) -> None:
        self.verdict = verdict
        self.reason = reason


def find_case(suspect: Suspect, evidence: Evidence) -> Case:
    """Return the case that decides what a range means."""
    found = suspect.found
    if suspect.place is Place.LOG_END:
        return _log_end_case(found, evidence)
    has_offsets = found.base_offset <= found.last_offset
    if suspect.place is Place.SEGMENT_END and not has_offsets:
        return Case.BYTES_AFTER_SEGMENT if found.size else Case.COMPLETE_SEGMENT
    if found.size:
        return _unreadable_bytes_case(suspect, evidence)
    return _absent_offsets_case(suspect, evidence)


def _log_end_case(found: Damage, evidence: Evidence) -> Case:
    if found.base_offset < evidence.known_end:
        return Case.DAMAGED_END if found.size else Case.MISSING_END
    if not found.size:
        return Case.COMPLETE_LOG
    if evidence.is_clean:
        return Case.BYTES_AFTER_SHUTDOWN
    return Case.UNFINISHED_APPEND


def _unreadable_bytes_case(suspect: Suspect, evidence: Evidence) -> Case:
    if suspect.is_known:
        return Case.KNOWN_DAMAGE
    if _may_be_torn(suspect, evidence, at=suspect.found.base_offset):
        return Case.UNFLUSHED_BYTES
    return Case.UNEXPLAINED_BYTES


def _absent_offsets_case(suspect: Suspect, evidence: Evidence) -> Case:
    may_be_torn = _may_be_torn(suspect, evidence, at=suspect.found.last_offset)
    is_cleanable = _is_cleanable(evidence, may_be_torn=may_be_torn)
    # Gaps in older segments do not explain one among those that a power loss may have hit.
    comparable_from = evidence.recovery_point if may_be_torn else 0

    if suspect.is_known:
        return Case.KNOWN_LOSS
    if suspect.is_excused:
        return Case.EXCUSED_GAP
    if suspect.is_witnessed:
        return Case.UNFLUSHED_RECORDS if may_be_torn else Case.VANISHED_RECORDS
    if suspect.found.last_offset < evidence.cleaned_to:
        return Case.CLEANED_GAP
    if is_cleanable and not suspect.is_beyond_compaction():
        return Case.CLEANABLE_GAP
    if not is_cleanable and suspect.has_other_gaps(comparable_from):
        return Case.GAP_AMONG_OTHERS
    if may_be_torn:
        return Case.UNFLUSHED_GAP
    return Case.UNEXPLAINED_GAP


def _may_be_torn(suspect: Suspect, evidence: Evidence, *, at: int) -> bool:
    """Return whether a crash may have spoiled the range's offset ``at``, but spared later ones."""
    was_flushed = at < evidence.recovery_point
    if was_flushed:
        return False
    if evidence.lost_writes:
        return True
    # A kill can interrupt the copy into a memory mapping, which writes its bytes in any order.
    was_committed = suspect.found.base_offset < evidence.high_watermark
    return suspect.place is Place.LAST_APPEND and not evidence.is_clean and not was_committed


def _is_cleanable(evidence: Evidence, *, may_be_torn: bool) -> bool:
    """Return whether the settings and checkpoints allow that the cleaner left a gap."""
    if may_be_torn:
        # The cleaner takes only flushed segments, but the recovery point's file may be gone.
        return evidence.may_be_compacted and not evidence.recovery_point
    # The cleaner's own checkpoint can lag or be gone too.
    return evidence.may_be_compacted or evidence.cleaned_to > 0
