"""Pure functions that choose which log the cleaner compacts, and which offset range.

A log is *clean* below its first dirty offset, and *dirty* from there up to its first uncleanable
offset, which is a segment boundary. The rules are those of Kafka's ``LogCleanerManager``. As in
newer Kafka releases, nothing at or past the last stable offset (LSO) is cleaned; Kafka 2.3
considers only open transactions. A record that could still be truncated therefore never causes
another record to be removed.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

from kavka.config.option import LONG_MAX


class CompactableSegment(Protocol):
    """The attributes of a segment that are needed to choose what to compact."""

    size: int  # bytes
    base_offset: int

    @property
    def largest_timestamp(self) -> int:
        """The largest record timestamp, or the file's mtime when no record has one (ms)."""

    @property
    def first_timestamp(self) -> int:
        """The first batch's max timestamp (ms), or -1."""


class CompactionRules(NamedTuple):
    """The topic settings that determine when a log is cleaned."""

    min_dirty_ratio: float  # min.cleanable.dirty.ratio
    min_lag_ms: int  # min.compaction.lag.ms
    max_lag_ms: int  # max.compaction.lag.ms


class CleanerOffsets(NamedTuple):
    """A log's offsets and its cleaner checkpoint."""

    checkpoint: int | None  # checkpointed first dirty offset
    log_start_offset: int
    last_stable_offset: int
    log_end_offset: int


class DirtyRange(NamedTuple):
    """The dirty range of a log, and its size. Kafka's ``LogToClean``."""

    first_dirty: int
    first_uncleanable: int  # base offset of a segment
    clean_bytes: int
    dirty_bytes: int
    overdue_ms: int  # time by which max.compaction.lag.ms is exceeded, or 0

    @property
    def ratio(self) -> float:
        """The dirty ratio: dirty bytes divided by clean plus dirty bytes."""
        total = self.clean_bytes + self.dirty_bytes
        return self.dirty_bytes / total if total else 0.0

    def is_due(self, rules: CompactionRules) -> bool:
        """Return whether the log should be cleaned now."""
        return self.dirty_bytes > 0 and (self.overdue_ms > 0 or self.ratio > rules.min_dirty_ratio)


def first_dirty_offset(state: CleanerOffsets) -> int:
    """Return the first dirty offset, at which cleaning resumes.

    This is normally the offset in the cleaner checkpoint. If the checkpoint is missing or outside
    the log, as can happen after a truncation or deletion, the log start offset is returned instead.
    """
    if (
        state.checkpoint is None
        or not state.log_start_offset <= state.checkpoint <= state.log_end_offset
    ):
        return state.log_start_offset
    return state.checkpoint


def dirty_range(
    segments: Sequence[CompactableSegment],
    state: CleanerOffsets,
    rules: CompactionRules,
    now_ms: int,
) -> DirtyRange:
    """Compute the dirty range of a log.

    ``segments`` ends with the active segment, which is never cleaned. Segment timestamps are read
    only if a compaction lag setting requires them.
    """
    first_dirty = first_dirty_offset(state)
    dirty = _reaching(segments, first_dirty)[:-1]
    uncleanable = min(segments[-1].base_offset, state.last_stable_offset)
    if rules.min_lag_ms > 0:
        young = now_ms - rules.min_lag_ms
        for segment in dirty:
            if segment.base_offset >= uncleanable or segment.largest_timestamp > young:
                uncleanable = min(uncleanable, segment.base_offset)
                break
    # Only whole segments are cleaned, so round the offset down to a segment boundary.
    boundary = max(
        (each.base_offset for each in segments if each.base_offset <= uncleanable),
        default=first_dirty,
    )
    return DirtyRange(
        first_dirty,
        max(boundary, first_dirty),
        sum(each.size for each in segments if each.base_offset < first_dirty),
        sum(each.size for each in dirty if each.base_offset < boundary),
        overdue_ms(dirty, rules, now_ms),
    )


def overdue_ms(segments: Iterable[CompactableSegment], rules: CompactionRules, now_ms: int) -> int:
    """Return the time by which the oldest of ``segments`` exceeds max.compaction.lag.ms, or 0."""
    if rules.max_lag_ms == LONG_MAX:
        return 0
    starts = [start_time(each) for each in segments if each.size]
    earliest = min((start for start in starts if start > 0), default=now_ms)
    return max(0, now_ms - rules.max_lag_ms - earliest)


def start_time(segment: CompactableSegment) -> int:
    """Return the time of a segment's first batch, or a later time if that has no timestamp."""
    first = segment.first_timestamp
    return first if first >= 0 else segment.largest_timestamp


def _reaching[Segment: CompactableSegment](
    segments: Sequence[Segment], offset: int
) -> Sequence[Segment]:
    """Return the segment that contains ``offset`` and all later ones."""
    number = len(segments) - 1
    while number > 0 and segments[number].base_offset > offset:
        number -= 1
    return segments[number:]


def dirtiest_first[Key](candidates: Iterable[tuple[Key, DirtyRange, CompactionRules]]) -> list[Key]:
    """Return the logs that are due for cleaning, by falling dirty ratio.

    Each candidate is a key that identifies a log, the log's dirty range and its compaction
    settings. The result has the keys.
    """
    due = [(key, found) for key, found, rules in candidates if found.is_due(rules)]
    due.sort(key=lambda item: item[1].ratio, reverse=True)
    return [key for key, _ in due]
