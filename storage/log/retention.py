"""Retention rules: pure functions that decide which segments have expired."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol


class RetentionSegment(Protocol):
    """The attributes of a segment that retention uses."""

    size: int  # bytes
    base_offset: int

    @property
    def largest_timestamp(self) -> int:
        """The largest record timestamp, or the file's mtime when no record has one (ms)."""


class RetentionRules(NamedTuple):
    """A topic's retention settings; -1 means no limit."""

    deletes: bool  # cleanup.policy includes delete
    retention_ms: int
    retention_bytes: int


class LogBounds(NamedTuple):
    """The start offset, high watermark and end offset of a log."""

    log_start_offset: int
    high_watermark: int
    log_end_offset: int


def committed(segments: Sequence[RetentionSegment], bounds: LogBounds) -> int:
    """Return the number of leading segments that are entirely below the high watermark.

    The active segment counts only if it has records.
    """
    high_watermark, last = bounds.high_watermark, segments[-1]
    if high_watermark >= bounds.log_end_offset and last.size > 0:
        return len(segments)
    return bisect_right(segments, high_watermark, lo=1, key=lambda each: each.base_offset) - 1


def deletable[Segment: RetentionSegment](
    segments: Sequence[Segment],
    rules: RetentionRules,
    bounds: LogBounds,
    now_ms: int,
    at_most: int | None = None,
    unindexed_timestamp: Callable[[Segment], int] = lambda _: -1,
) -> list[str]:
    """Return the reason for deleting each expired segment, oldest first, up to ``at_most``.

    Only a prefix of the log can expire: if a segment is kept, so are all later segments. A record
    with a future timestamp therefore prevents the deletion of all later segments. Records at or
    past the high watermark are never deleted, and neither is an empty active segment. If all
    segments have expired, the caller must roll a new segment before deleting them.

    ``unindexed_timestamp`` returns the newest record timestamp that is missing from a segment's
    time index. A segment expires by time only if that timestamp is older than retention.ms too.
    """
    reasons: list[str] = []
    limit = committed(segments, bounds)
    if at_most is not None:
        limit = min(limit, at_most)
    while len(reasons) < min(limit, len(segments) - 1):
        if segments[len(reasons) + 1].base_offset > bounds.log_start_offset:
            break
        reasons.append(f"log_start_offset={bounds.log_start_offset}")
    if rules.deletes and rules.retention_bytes >= 0:
        size = sum(segment.size for segment in segments[len(reasons) :])
        while len(reasons) < limit:
            size -= segments[len(reasons)].size
            if size < rules.retention_bytes:
                break
            reasons.append(f"retention.bytes={rules.retention_bytes} bytes_left={size}")
    if rules.deletes and rules.retention_ms >= 0:
        while len(reasons) < limit:
            segment = segments[len(reasons)]
            age = now_ms - segment.largest_timestamp
            if age > rules.retention_ms:
                age = min(age, now_ms - unindexed_timestamp(segment))
            if age <= rules.retention_ms:
                break
            reasons.append(f"retention.ms={rules.retention_ms} age_ms={age}")
    return reasons
