"""The one rule that tells a torn write from damage, and a loss from a valid offset gap.

Log recovery, ``kavka check`` and ``kavka salvage`` all apply it to what the survey finds. It does
no I/O: ``loading/witnesses.py`` collects its input.
"""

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

    @property
    def known_end(self) -> int:
        """The offset below which no crash can have taken a record."""
        if self.lost_writes and not self.syncs_writes:
            return self.recovery_point
        return max(self.recovery_point, self.high_watermark)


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
    has_other_gaps: bool = False  # intact batches show that the log was compacted


def verdict(suspect: Suspect, evidence: Evidence) -> Verdict:
    """Return what a range means. The first case that applies decides."""
    found, place = suspect.found, suspect.place
    lost = Verdict.DAMAGED if found.size else Verdict.MISSING
    if place is Place.LOG_END:
        if found.base_offset < evidence.known_end:
            return lost
        if not found.size:
            return Verdict.INTACT
        return lost if evidence.is_clean else Verdict.TORN_TAIL
    if place is Place.SEGMENT_END and found.last_offset < found.base_offset:
        return lost if found.size else Verdict.INTACT
    if suspect.is_known:
        return lost
    if (found.base_offset if found.size else found.last_offset) >= evidence.recovery_point:
        # A kill can interrupt the copy into a memory mapping, which writes its bytes in any order.
        is_interrupted = (
            place is Place.LAST_APPEND
            and not evidence.is_clean
            and found.base_offset >= evidence.high_watermark
        )
        if evidence.lost_writes or is_interrupted:
            lost = Verdict.TORN_TAIL
    if found.size:
        return lost
    if suspect.is_excused:
        return Verdict.VALID_GAP
    if suspect.is_witnessed:
        return lost
    if found.last_offset < evidence.cleaned_to or suspect.has_other_gaps:
        return Verdict.VALID_GAP
    may_be_cleaned = evidence.is_compacted or evidence.was_compacted
    if lost is Verdict.TORN_TAIL:
        # The cleaner takes only flushed segments, but the recovery point's file may be gone.
        may_be_cleaned &= not evidence.recovery_point
    else:  # its own checkpoint can lag or be gone too
        may_be_cleaned |= evidence.cleaned_to > 0
    return Verdict.VALID_GAP if may_be_cleaned else lost
