"""The progress of a group over several samples, without I/O.

A committed offset says where a consumer was at that commit. Until the next one, the lag of a
healthy consumer grows, so only two commits show its speed, and only a long silence shows a stall.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from kavka.client.admin.groups import SHARE, GroupLag
from kavka.protocol.topics import TopicPartition

STALL_SECONDS: Final = 90.0
"""Longer than Kafka Connect's commit interval and a transaction's timeout, by default a minute."""
MARKERS: Final = 1  # a consumer that has read everything may not commit past the last marker
_DELAY_SECONDS: Final = 5.0  # by which a consumer that keeps up may trail its producers
_RATE_SECONDS_MIN: Final = 2.0  # between the commits from which a rate is computed
_SLOW_RATIO: Final = 0.9  # of the produce rate; the two rates cover different periods


class Position(NamedTuple):
    """A group's position in a partition."""

    offset: int  # for a share group, the number of finished offsets, which need not be contiguous
    end: int
    member: str | None


class Sample:
    """A group at the time ``at``. All times are seconds on one clock.

    Only Kavka reports the times of commits and rebalances, and only to privileged users.
    """

    def __init__(
        self,
        at: float,
        lag: GroupLag,
        committed_at: Mapping[TopicPartition, float],
        rebalanced_at: float = -math.inf,
    ) -> None:
        self.at = at
        self.lag = lag
        self.committed_at = committed_at
        self.rebalanced_at = rebalanced_at
        self.is_share = lag.group.type == SHARE
        self.positions = dict(_positions(lag))

    @property
    def is_abandoned(self) -> bool:
        """Whether the members have left, and no self-assigned consumer has committed since."""
        last_commit = max(self.committed_at.values(), default=math.inf)
        return not self.lag.group.members and (self.is_share or self.rebalanced_at >= last_commit)


class Pace(NamedTuple):
    """The speed of one consumer that has advanced, in messages per second."""

    partitions: list[TopicPartition]
    consumed: float | None  # None without two commits
    produced: float
    is_behind: bool  # at its last commit

    @property
    def is_slow(self) -> bool:
        """Whether the consumer is behind, and falls further behind."""
        if self.consumed is None:
            return False
        return self.is_behind and self.consumed < _SLOW_RATIO * self.produced


class Gap(NamedTuple):
    """The offsets after a commit that no consumer receives: markers and aborted records."""

    size: int = 0
    may_continue: bool = False  # the rest of the lag could not be read, and may be such offsets too


class Progress(NamedTuple):
    """The findings about a group's progress."""

    produced: float = 0.0  # messages per second
    paces: Sequence[Pace] = ()
    stalled: Sequence[TopicPartition] = ()
    is_complete: bool = False  # every consumer that had lag has advanced
    is_stopped: bool = False  # the group has neither members nor self-assigned consumers
    waiting: Sequence[TopicPartition] = ()  # with old records and no progress, for whatever reason
    doubtful: Sequence[TopicPartition] = ()  # stalled, unless their lag holds no records


_NO_GAPS: Final[Mapping[TopicPartition, Gap]] = {}


def measure(
    samples: Sequence[Sample],
    recent: Mapping[TopicPartition, int],
    stable: Mapping[TopicPartition, int],
    gaps: Mapping[TopicPartition, Gap] = _NO_GAPS,
) -> Progress:
    """Judge a group's progress.

    ``recent`` has each partition's first offset of the last :data:`STALL_SECONDS`, or -1 if all
    records are older. ``stable`` has the last stable offsets, and ``gaps`` the known gaps.
    """
    first = samples[0]
    last = samples[-1]
    if last.at <= first.at:
        return Progress(is_stopped=last.is_abandoned)
    known = [tp for tp in last.positions if all(tp in each.positions for each in samples)]
    moved = {tp for tp in known if last.positions[tp].offset > first.positions[tp].offset}
    skipped = {tp: gaps.get(tp, Gap()).size for tp in known}
    lagging = {
        tp for tp in known if first.positions[tp].offset + skipped[tp] < first.positions[tp].end
    }
    consumers = _by_consumer(last, known)
    paces = [_pace(samples, tps, stable, skipped) for tps in consumers if moved.intersection(tps)]
    overdue = [tp for tp in known if _is_overdue(first, last, tp, recent, stable, skipped[tp])]
    unserved = _unserved(last, overdue, moved)
    in_doubt = {tp for tp, gap in gaps.items() if gap.may_continue}
    waiting = [tp for tp in unserved if tp not in in_doubt]
    stalled = [tp for tp in waiting if _had_time_to_commit(samples, tp)]
    is_unattended = _is_unattended(last, has_moved=bool(moved), has_stalled=bool(stalled))
    return Progress(
        _produce_rate(samples, known),
        paces,
        stalled,
        is_complete=lagging <= {tp for each in paces for tp in each.partitions},
        is_stopped=last.is_abandoned or is_unattended,
        waiting=waiting,
        doubtful=[tp for tp in unserved if tp in in_doubt and _had_time_to_commit(samples, tp)],
    )


def _unserved(
    last: Sample, overdue: list[TopicPartition], moved: set[TopicPartition]
) -> list[TopicPartition]:
    """Return the overdue partitions whose consumer is not busy with one that is overdue.

    A consumer can work through its backlog one partition at a time.
    """
    busy = {last.positions[tp].member for tp in moved.intersection(overdue)}
    return [tp for tp in overdue if last.positions[tp].member not in busy]


def _is_unattended(last: Sample, *, has_moved: bool, has_stalled: bool) -> bool:
    """Return whether a group lacks the consumers that it needs or once had."""
    is_idle = not last.lag.group.members and not has_moved
    # Without the times of commits, only the protocol type shows that there were members.
    has_lost_members = bool(last.lag.group.protocol_type) and not last.committed_at
    return is_idle and (has_stalled or has_lost_members)


def _positions(lag: GroupLag) -> Iterator[tuple[TopicPartition, Position]]:
    for row in lag.partitions:
        if row.topic is None or row.partition is None or row.end is None or row.lag is None:
            continue
        tp = TopicPartition(row.topic, row.partition)
        yield tp, Position(row.end - row.lag, row.end, row.member)


def _by_consumer(sample: Sample, tps: list[TopicPartition]) -> list[list[TopicPartition]]:
    """Group the partitions that are committed together, as far as that is known."""
    if sample.is_share:
        return [tps]
    found: defaultdict[object, list[TopicPartition]] = defaultdict(list)
    for tp in tps:
        found[sample.positions[tp].member or tp].append(tp)
    return list(found.values())


def _produce_rate(samples: Sequence[Sample], tps: list[TopicPartition]) -> float:
    written = sum(samples[-1].positions[tp].end - samples[0].positions[tp].end for tp in tps)
    return written / (samples[-1].at - samples[0].at)


def _pace(
    samples: Sequence[Sample],
    tps: list[TopicPartition],
    stable: Mapping[TopicPartition, int],
    skipped: Mapping[TopicPartition, int],
) -> Pace:
    commits = list(_commits(samples, tps))
    began_at, first_offsets = commits[0]
    ended_at, last_offsets = commits[-1]
    consumed = None
    if ended_at - began_at >= _RATE_SECONDS_MIN and last_offsets > first_offsets:
        consumed = (last_offsets - first_offsets) / (ended_at - began_at)
    produced = _produce_rate(samples, tps)
    # Records that arrived just before the commit, or are in an open transaction, are no backlog.
    earlier = [each for each in samples if each.at <= ended_at - _DELAY_SECONDS] or samples[:1]
    readable = sum(min(earlier[-1].positions[tp].end, stable.get(tp, math.inf)) for tp in tps)
    tolerated = produced * _DELAY_SECONDS + sum(max(skipped[tp], MARKERS) for tp in tps)
    return Pace(tps, consumed, produced, is_behind=readable - last_offsets > tolerated)


def _commits(samples: Sequence[Sample], tps: list[TopicPartition]) -> Iterator[tuple[float, int]]:
    """Yield the time and the sum of the offsets of each commit whose time is known."""

    def offsets(sample: Sample) -> list[int]:
        return [sample.positions[tp].offset for tp in tps]

    def time_of(sample: Sample) -> float:
        return max(sample.committed_at.get(tp, sample.at) for tp in tps)

    first = samples[0]
    is_dated = first.is_share or bool(first.committed_at)
    # After a pause or a restart, the time since the last commit was not spent on consuming.
    if is_dated and time_of(first) > max(first.at - STALL_SECONDS, first.rebalanced_at):
        yield time_of(first), sum(offsets(first))
    for earlier, later in pairwise(samples):
        if offsets(later) != offsets(earlier):
            yield time_of(later), sum(offsets(later))


def _is_overdue(
    first: Sample,
    last: Sample,
    tp: TopicPartition,
    recent: Mapping[TopicPartition, int],
    stable: Mapping[TopicPartition, int],
    skipped: int,
) -> bool:
    """Return whether records have waited for :data:`STALL_SECONDS`."""
    offset = last.positions[tp].offset + skipped
    old_end = first.positions[tp].end
    first_recent = recent.get(tp, offset)
    if last.at - first.at < STALL_SECONDS and first_recent >= 0:
        old_end = min(old_end, first_recent)
    is_at_open_transaction = stable.get(tp) == offset
    return old_end - offset > (0 if skipped or is_at_open_transaction else MARKERS)


def _had_time_to_commit(samples: Sequence[Sample], tp: TopicPartition) -> bool:
    """Return whether a running consumer would have advanced by now.

    The age of its records cannot show that, because producers may set old timestamps.
    """
    first = samples[0]
    last = samples[-1]
    silent_since = first.committed_at.get(tp, first.at)
    # A sample's times are read after its offsets, so only the next one shows what was committed.
    committed_at = samples[-2].committed_at.get(tp, -math.inf)
    has_repeated_commit = committed_at > max(silent_since, first.at)
    is_silent = last.at - max(silent_since, last.rebalanced_at) >= STALL_SECONDS
    return has_repeated_commit or is_silent
