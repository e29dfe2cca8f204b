"""The rules that decide which segments a cleaning pass merges into one.

Kafka merges as many as fit into a segment. With ``compact,delete``, each pass can then add newer
records to the oldest segment, which renews its age, so that it never expires. Here, a merge delays
a record's expiry by at most a tenth of ``retention.ms``.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from kavka.config.topic import TopicConfig
from kavka.storage.compaction.cleanable import CompactableSegment, start_time
from kavka.storage.compaction.job import MergeWindow
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET

_RETENTION_PARTS: Final = 10


class SourceSize(NamedTuple):
    """A segment with the sizes of its files in bytes, for grouping."""

    base_offset: int
    size: int
    index_size: int
    time_index_size: int
    window: MergeWindow


def merge_window(segment: CompactableSegment, config: TopicConfig) -> MergeWindow:
    """Return a segment's window. It is read only if the segment has records that can expire."""
    can_expire = "delete" in config.cleanup_policy and config.retention_ms >= 0
    if not can_expire or not segment.size:
        return MergeWindow()
    limit = start_time(segment) + config.retention_ms // _RETENTION_PARTS
    return MergeWindow(segment.largest_timestamp, limit)


class _Group:
    """Consecutive segments that will become one, and their totals."""

    def __init__(self, first: SourceSize) -> None:
        self.segments = [first]
        self.base_offset, self.size, self.index_size, self.time_index_size, window = first
        self.timestamp_limit = window.limit

    def has_room(self, segment: SourceSize, segment_bytes: int, index_bytes: int) -> bool:
        """Return whether the group's files stay within their sizes if ``segment`` is added."""
        return (
            self.size + segment.size <= segment_bytes
            and self.index_size + segment.index_size <= index_bytes
            and self.time_index_size + segment.time_index_size <= index_bytes
        )

    def add(self, segment: SourceSize) -> None:
        self.segments.append(segment)
        self.size += segment.size
        self.index_size += segment.index_size
        self.time_index_size += segment.time_index_size
        self.timestamp_limit = min(self.timestamp_limit, segment.window.limit)


def group_segments(
    segments: Sequence[SourceSize], segment_bytes: int, index_bytes: int, end_offset: int
) -> list[list[SourceSize]]:
    """Split consecutive segments into groups that can each become one segment.

    ``end_offset`` is the upper bound of the offsets in the last segment.
    """
    if not segments:
        return []
    groups = [_Group(segments[0])]
    # Segments expire in order, so nothing behind a record from the future goes before that record.
    newest_so_far = segments[0].window.newest
    next_offsets = [*(each.base_offset for each in segments[1:]), end_offset]
    for segment, next_offset in zip(segments[1:], next_offsets[1:], strict=True):
        group = groups[-1]
        has_room = group.has_room(segment, segment_bytes, index_bytes)
        offsets_fit = next_offset - 1 - group.base_offset <= MAX_RELATIVE_OFFSET
        expires_in_time = segment.window.newest <= max(group.timestamp_limit, newest_so_far)
        if has_room and offsets_fit and expires_in_time:
            group.add(segment)
        else:
            groups.append(_Group(segment))
        newest_so_far = max(newest_so_far, segment.window.newest)
    return [group.segments for group in groups]
