"""The limits that keep a segment small compared with what will delete it.

``retention.ms``, ``retention.bytes`` and ``capacity.policy=time_base`` all delete whole segments.
With Kafka's default of 7 days or 1 GiB per segment, the first two would delete far too late, and
the last far too much. A log with those defaults therefore also rolls at the limits of this module.

A ``compact,delete`` log has only the capacity limit, which also bounds what the cleaner merges.
Without it, its one large segment would always count as the newest, and ``time_base`` would empty
the other logs. The limits for retention would only make the cleaner work more often.

Only appends roll, so a log that is not written costs nothing. The log caches its limits, and an
append consults this module only when it reaches one of them.
"""

import os
from binascii import crc32
from typing import Final, NamedTuple, Protocol

from kavka.config.topic import TOPIC_OPTIONS, TopicConfig
from kavka.storage.log.segment import Segment
from kavka.storage.producers.entry import ROW

_RETENTION_PARTS: Final = 10
_APPENDS_PER_SPAN: Final = 10  # with fewer, a copy's segments would end well before their limit
_CAPACITY_PARTS: Final = 32
"""The number of segments of a log when the storage is full.

At any cut-off time, each log has one segment with both older and newer records. ``time_base``
reaches past the oldest tenth by what those hold together. That stays below another tenth even if
the headroom was only a third of what it seemed, as when other brokers fill the same volume.
"""
_SEGMENTS_PER_DIRECTORY: Final = 30_000  # for each limit; they take 45 MB, and 5 s of a startup
_WORTH_A_SEGMENT_BYTES: Final = 64 << 20  # however many segments there are
_RETENTION_BYTES_MIN: Final = 64 << 10
_CAPACITY_BYTES_MIN: Final = 256 << 10  # a segment's other files add a twentieth to this
_BYTES_PER_PRODUCER_MIN: Final = 4 * ROW.size  # each roll writes a snapshot with a row for each id
_JITTER: Final = 0.2  # the largest part by which a partition's limits are lowered
_STALE_BELOW: Final = 0.75  # cached limits are dropped once the space per log has shrunk to this
_FAILURE_PAUSE_SECONDS: Final = 60.0

_FILES_PER_ROLL: Final = 4  # the segment, two indexes and a producer snapshot
_BYTES_PER_ROLL: Final = 128 << 10  # their blocks, and the segment's first preallocation
_KEPT_BYTES: Final = 2 << 20
_KEPT_INODES_MAX: Final = 100_000

_DEFAULT_MS: Final = TOPIC_OPTIONS["segment.ms"].default
_DEFAULT_BYTES: Final = TOPIC_OPTIONS["segment.bytes"].default
_NEVER: Final = 2**63


class Limit(NamedTuple):
    """The size and the timestamp that an append to a segment may reach."""

    size: int
    timestamp: int


class LimitedLog(Protocol):
    """A log that caches its limits."""

    def force_roll_check(self) -> None:
        """Make the next append compute the limits again."""


def applies_to(config: TopicConfig) -> bool:
    """Return whether a topic leaves the size of its segments to the broker."""
    has_defaults = config.segment_ms == _DEFAULT_MS and config.segment_bytes == _DEFAULT_BYTES
    return has_defaults and "delete" in config.cleanup_policy and not config.preallocate


def append_span_ms(config: TopicConfig) -> int:
    """Return how far apart the batches of one append should be at most, as no roll splits it."""
    if applies_to(config) and not config.compact and config.retention_ms >= 0:
        return config.retention_ms // _RETENTION_PARTS // _APPENDS_PER_SPAN
    return _NEVER


def affordable_rolls(free_bytes: int, total_inodes: int, free_inodes: int) -> int:
    """Return how many optional rolls a volume can take. Without an inode limit, the total is 0."""
    rolls = (free_bytes - _KEPT_BYTES) // _BYTES_PER_ROLL
    if total_inodes:
        rolls = min(rolls, _rolls_for_inodes(total_inodes, free_inodes))
    return max(rolls, 0)


def lacks_inodes(total_inodes: int, free_inodes: int) -> bool:
    """Return whether a volume has no inodes for optional rolls."""
    return total_inodes > 0 and _rolls_for_inodes(total_inodes, free_inodes) <= 0


def _rolls_for_inodes(total: int, free: int) -> int:
    kept = min(total // 2, _KEPT_INODES_MAX)
    return (free - kept) // _FILES_PER_ROLL


class SegmentLimits:
    """The limits for the logs of one log directory. Call it only from the event loop."""

    def __init__(self, check_interval_ms: int) -> None:
        """Create the limits, given ``log.retention.check.interval.ms``."""
        self.spare_rolls = 0
        """The rolls that the volume can take until the capacity guard measures it again."""
        self._check_interval_ms = check_interval_ms
        self._written: set[LimitedLog] = set()
        self._headroom = _NEVER
        self._largest_cached = 0
        self._paused_until = float("-inf")

    # -- the directory ------------------------------------------------------------------------

    def add(self, log: LimitedLog) -> None:
        """Count a log among those that have records."""
        if log not in self._written:
            self._written.add(log)
            self._drop_stale_limits()

    def discard(self, log: LimitedLog) -> None:
        """Stop counting a log."""
        self._written.discard(log)

    def set_headroom(self, headroom: int) -> None:
        """Set the bytes that the directory can take before the capacity threshold is reached."""
        self._headroom = max(headroom, 0)
        self._drop_stale_limits()

    def _drop_stale_limits(self) -> None:
        current = self.capacity_bytes(log_size=0)
        if current >= self._largest_cached * _STALE_BELOW:
            self._largest_cached = max(self._largest_cached, current)
            return
        self._largest_cached = current
        for each in self._written:
            each.force_roll_check()

    def take_roll(self, now: float) -> bool:
        """Return whether the volume can take another segment, and if so, count it."""
        if self.spare_rolls <= 0 or now < self._paused_until:
            return False
        self.spare_rolls -= 1
        return True

    def roll_failed(self, now: float) -> None:
        """Pause the rolls, because a failed one can cost a blocking flush."""
        self._paused_until = now + _FAILURE_PAUSE_SECONDS

    # -- one segment --------------------------------------------------------------------------

    def limit_of(
        self, active: Segment, config: TopicConfig, log_size: int, producer_ids: int
    ) -> Limit:
        """Return the limit of an active segment that has records. Raises OSError."""
        # Equal partitions would otherwise all roll in the same request.
        name = os.path.basename(active.directory)
        scale = 1 - _JITTER * crc32(name.encode()) / 2**32
        size = self.capacity_bytes(log_size)
        if config.retention_bytes >= 0 and not config.compact:
            size = min(size, self._retention_bytes(config.retention_bytes, log_size))
        size = max(int(size * scale), producer_ids * _BYTES_PER_PRODUCER_MIN)
        timestamp = _NEVER
        if config.retention_ms >= 0 and not config.compact:
            span = max(config.retention_ms / self._parts(_RETENTION_PARTS), self._check_interval_ms)
            timestamp = _span_start(active, config.retention_ms) + int(span * scale)
        return Limit(size, timestamp)

    def _parts(self, wanted: int) -> float:
        """Return into how many segments each log can be divided, up to ``wanted``."""
        affordable = _SEGMENTS_PER_DIRECTORY / max(len(self._written), 1)
        return max(min(affordable, wanted), 1)

    def capacity_bytes(self, log_size: int) -> int:
        """Return the capacity limit for the segments of a log that has ``log_size`` bytes."""
        # Under either policy, because operators switch to time_base when the disk is already full.
        size_when_full = log_size + self._headroom // max(len(self._written), 1)
        # A large log keeps all its parts, or one deletion could take a third of a busy topic.
        among_many = min(size_when_full / self._parts(_CAPACITY_PARTS), _WORTH_A_SEGMENT_BYTES)
        return max(size_when_full // _CAPACITY_PARTS, int(among_many), _CAPACITY_BYTES_MIN)

    def _retention_bytes(self, retention_bytes: int, log_size: int) -> int:
        # A fast producer can write thousands of times the retention between two checks.
        excess = log_size - retention_bytes
        part = int(max(retention_bytes, excess) / self._parts(_RETENTION_PARTS))
        return max(part, _RETENTION_BYTES_MIN)


def _span_start(active: Segment, retention_ms: int) -> int:
    """Return the timestamp from which a segment's span counts.

    Records that had expired before the segment was created need not be kept apart. A replay
    therefore rolls only during the last ``retention_ms`` of its timestamps.
    """
    if active.first_timestamp < 0:
        return active.created_ms
    return max(active.first_timestamp, active.created_ms - retention_ms)


def counted_timestamp(timestamp: int, config: TopicConfig, now_ms: int) -> int:
    """Return the time of an append, to compare with a :class:`Limit`.

    It is capped, or timestamps that run ever further ahead would roll at each batch.
    """
    if timestamp < 0:
        return now_ms
    return min(timestamp, now_ms + config.retention_ms)
