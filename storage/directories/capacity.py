"""Disk capacity rules: when storage counts as full, and what to delete then. No I/O.

When usage reaches ``capacity.threshold.percent``, the broker either rejects produce requests until
space is free again (policy ``produce_reject``) or deletes the oldest 10% of all records (policy
``time_base``). :mod:`kavka.storage.directories.capacity_guard` measures usage and applies these
rules.
"""

from collections.abc import Hashable, Iterable, Iterator
from enum import StrEnum
from heapq import heappop, heappush
from typing import Final, NamedTuple

from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.storage.log.log import Log

RESUME_BELOW: Final = 2  # percentage points below the threshold at which producing resumes
FREED_AT_ONCE: Final = 10  # percentage of the records that one time_base pass deletes
UNLIMITED: Final = 1 << 62  # bytes; more than any disk has
_BURST: Final = 2 << 30  # bytes; more than the brokers on a volume write between two measurements
_MIN_GRANULARITY: Final = 1 << 16  # bytes; a limit is enforced to within this much
_GRANULARITY_DIVISOR: Final = 10_000  # or to within this fraction of the total, if that is larger


class Policy(StrEnum):
    """The values of ``capacity.policy``."""

    PRODUCE_REJECT = "produce_reject"
    TIME_BASE = "time_base"


class CapacityRules(NamedTuple):
    """The ``capacity.*`` settings."""

    threshold_percent: int
    policy: Policy
    budget_bytes: int  # 0 means no budget


class Usage(NamedTuple):
    """The used and total bytes of a volume, or of the ``capacity.budget.bytes`` limit."""

    used: int
    total: int


class CapacityGauge:
    """The usage of one limited resource: a log directory's volume, or ``capacity.budget.bytes``.

    The resource counts as full once usage reaches ``capacity.threshold.percent``. If producers are
    rejected as a result, the resource counts as full until usage falls :data:`RESUME_BELOW`
    percentage points below the threshold. This hysteresis prevents flapping.
    """

    __slots__ = (
        "awaits_commit",
        "enforced_at_100",
        "full",
        "name",
        "remedy",
        "stuck",
        "total",
        "used",
    )

    def __init__(self, name: str, *, enforced_at_100: bool, remedy: str = "add space") -> None:
        self.name = name  # for messages, such as "log directory /data"
        self.remedy = remedy  # for messages: how to enlarge the resource
        self.enforced_at_100 = enforced_at_100  # if False, a threshold of 100% disables the check
        self.used = 0  # bytes
        self.total = 0  # bytes; 0 if not measured or not limited
        self.full = False
        self.stuck = False  # full, and deleting records cannot help
        self.awaits_commit = False  # deleting will help once the followers have the records

    def update(self, usage: Usage, rules: CapacityRules, *, reset: bool = False) -> bool:
        """Store a new measurement of the usage; return whether ``full`` changed.

        Normally a full resource stays full until usage is some way below the threshold. With
        ``reset``, any usage below the threshold clears ``full``. Set ``reset`` after the rules have
        changed.
        """
        self.used, self.total = usage
        was_full = self.full
        percent = rules.threshold_percent
        if not self.total or (percent == 100 and not self.enforced_at_100):
            self.full = False
        elif 100 * self.used >= percent * self.total:
            self.full = True
        elif reset or 100 * self.used < self._resume_percent(rules) * self.total:
            self.full = False
        if not self.full:
            self.stuck = False
        return self.full != was_full

    def _resume_percent(self, rules: CapacityRules) -> int:
        # No hysteresis while time_base deletes: producers are not rejected, and it should delete as
        # little as possible.
        rejects = rules.policy is Policy.PRODUCE_REJECT or self.stuck
        return rules.threshold_percent - (RESUME_BELOW if rejects else 0)

    def headroom(self, rules: CapacityRules) -> int:
        """Return the number of bytes that can be added before the threshold is reached."""
        percent = rules.threshold_percent
        if not self.total or (percent == 100 and not self.enforced_at_100):
            return UNLIMITED
        return self.below_threshold(rules)

    def below_threshold(self, rules: CapacityRules) -> int:
        """Return the bytes up to the threshold, even if that is 100 % and not enforced."""
        return rules.threshold_percent * self.total // 100 - self.used

    def is_almost_full(self, rules: CapacityRules) -> bool:
        """Return whether less than :data:`RESUME_BELOW` percent is left below the threshold."""
        return 100 * self.headroom(rules) < RESUME_BELOW * self.total

    def is_short_of_space(self, rules: CapacityRules) -> bool:
        """Return whether a burst of writes could need the space that deleted files still take."""
        headroom = self.below_threshold(rules)
        is_near = 100 * headroom < RESUME_BELOW * self.total
        is_mostly_used = headroom < self.used  # otherwise a small volume would always be short
        return self.total > 0 and (is_near or (is_mostly_used and headroom < _BURST))

    @property
    def granularity(self) -> int:
        """The minimum number of bytes appended between two checks."""
        return max(_MIN_GRANULARITY, self.total // _GRANULARITY_DIVISOR)

    @property
    def percent(self) -> float:
        """The usage in percent."""
        return 100 * self.used / self.total if self.total else 0.0

    def rejection_message(self, rules: CapacityRules) -> str:
        """Return the error message for a rejected producer."""
        why = "produce_reject rejects records"
        if rules.policy is Policy.TIME_BASE:
            why = "time_base has nothing left to delete"
        return (
            f"{self.name} is {self.percent:.1f} % full ({self.used} of {self.total} bytes) and "
            f"has reached capacity.threshold.percent={rules.threshold_percent}: "
            f"capacity.policy={why}. Producing resumes when usage is below "
            f"{max(rules.threshold_percent - RESUME_BELOW, 0)} %; delete topics or records, "
            f"shorten retention, or {self.remedy}"
        )


def credit(gauges: Iterable[CapacityGauge], rules: CapacityRules) -> int:
    """Return the number of bytes that may be appended before usage must be checked again.

    The result is 0 if any of the gauges is full. Otherwise it is half of the smallest headroom, so
    that the check can free space, or notice freed space, while producers use the other half.
    """
    smallest = UNLIMITED
    for gauge in gauges:
        if gauge.full:
            return 0
        smallest = min(smallest, max(gauge.headroom(rules) // 2, gauge.granularity))
    return smallest


class Capacity:
    """The check for free disk space that runs before a client's append.

    ``credit`` is the number of bytes that may be appended without checking disk usage, so most
    appends cost only one comparison. Before a client's append, the caller must call :meth:`admit`
    if ``credit <= 0``. After every append, the caller must subtract the appended bytes from
    ``credit``. This base class never rejects an append.
    """

    __slots__ = ("credit",)

    def __init__(self) -> None:
        self.credit = UNLIMITED

    def admit(self, log: Log) -> None:
        """Allow a client's append to ``log``, or raise KafkaError POLICY_VIOLATION."""
        self.credit = UNLIMITED


class DeletableSegment(NamedTuple):
    """A segment that could be deleted."""

    timestamp: int  # largest record timestamp, ms
    size: int  # bytes


class DeletionPlanner:
    """The choice of segments to delete across several logs, oldest records first.

    Segments can be deleted only from the start of each log. A segment's age is the age of its
    newest record. The active segment of a busy partition is therefore chosen last, whereas the
    active segment of an idle partition may be chosen early.
    """

    __slots__ = ("_heap", "_number", "newest_taken")

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, int, Hashable, Iterator[DeletableSegment]]] = []
        self._number = 0  # tie-breaker in order of offering, because logs are not comparable
        self.newest_taken = -1  # the largest timestamp of the segments that were chosen

    def offer(self, log: Hashable, segments: Iterator[DeletableSegment]) -> None:
        """Add the ``segments`` of ``log``, in offset order, as candidates."""
        self._number += 1
        self._push(self._number, log, segments)

    def _push(self, number: int, log: Hashable, segments: Iterator[DeletableSegment]) -> None:
        first = next(segments, None)
        if first is not None:
            heappush(self._heap, (first.timestamp, number, first.size, log, segments))

    def take(self, needed: int) -> dict[Hashable, int]:
        """Return the number of segments to delete from each log to free ``needed`` bytes.

        If the candidates total less than that, all of them are selected.
        """
        counts: dict[Hashable, int] = {}
        while needed > 0 and self._heap:
            timestamp, number, size, log, segments = heappop(self._heap)
            self.newest_taken = max(self.newest_taken, timestamp)
            counts[log] = counts.get(log, 0) + 1
            needed -= size
            self._push(number, log, segments)
        return counts


def to_free(data: int) -> int:
    """Return how many bytes the ``time_base`` policy deletes in one round.

    ``data`` is the total number of bytes of records.
    """
    return -(-data * FREED_AT_ONCE // 100)


def is_deletable(each: Log) -> bool:
    """Return whether records may be deleted from a log to free disk space.

    Internal topics and topics with only ``cleanup.policy=compact`` are exempt.
    """
    return (
        each.offline is None
        and each.topic_partition.topic not in INTERNAL_TOPICS
        and "delete" in each.config.cleanup_policy
    )


def lives_at_threshold(usage: Usage, rules: CapacityRules) -> bool:
    """Return whether a usage is in the range in which ``time_base`` keeps a disk that it trims."""
    limit = usage.total * rules.threshold_percent // 100
    lowest = limit - 2 * to_free(limit)  # a round deletes whole segments, so it can free more
    return rules.policy is Policy.TIME_BASE and usage.used >= lowest


def can_help(gauge: CapacityGauge, deletable: int, rules: CapacityRules) -> bool:
    """Return whether deleting ``deletable`` bytes would bring usage below the threshold.

    The result is False when other programs' files have filled the disk so far that even deleting
    every record would not help. The caller then deletes nothing.
    """
    return deletable > 0 and gauge.used - deletable < rules.threshold_percent * gauge.total // 100
