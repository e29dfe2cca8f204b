"""The search for running groups whose uncommitted records were deleted."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.groups import GroupLag, lag
from kavka.client.admin.statistics import Reading
from kavka.client.diagnostics.checks import format_list
from kavka.management.metrics.values import leader_statistics
from kavka.protocol.messages.k30000_describe_statistics import PartitionStatistics
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.management.any_broker import AnyBroker

_MARKERS: Final = 1  # a group that has read everything may not have committed past the last marker
_LOOK_BACK_SECONDS: Final = 330.0  # older offsets could blame a group for another one's fetch
_READER_SHARE: Final = 0.5  # of the written bytes; leaves room for fetches around a reading

_Key = tuple[str, TopicPartition]  # a group, and one of its partitions


@dataclass(slots=True)
class _Position:
    """A group's offset in a partition, and the leader's statistics in the same reading."""

    offset: int
    leader: PartitionStatistics
    at: float  # of the latest reading that had this offset

    @property
    def is_below_start(self) -> bool:
        """Whether records at and after the offset are deleted."""
        return 0 <= self.offset < self.leader.log_start_offset - _MARKERS


class _Step(NamedTuple):
    """Two positions of a group in a partition."""

    earlier: _Position
    later: _Position

    @property
    def has_risen(self) -> bool:
        """Whether the group has committed a higher offset."""
        return self.later.offset > self.earlier.offset

    @property
    def has_missed(self) -> bool:
        """Whether a consumer needed a deleted offset that the group had not committed.

        A consumer resets such an offset within seconds, so no reading may show it.
        """
        before = self.earlier.leader
        now = self.later.leader
        has_failed = now.failed_fetches > before.failed_fetches
        # A share group's fetch skips the deleted records without an error.
        has_skipped = (
            now.leader_id == before.leader_id and now.missed_offset != before.missed_offset
        )
        may_be_own = 0 <= self.earlier.offset <= now.missed_offset < now.log_start_offset - _MARKERS
        return (has_failed or has_skipped) and may_be_own

    def is_passed(self, has_transactions: bool) -> bool:
        """Return whether a deletion has left the group's offset below the partition's start."""
        start = self.later.leader.log_start_offset
        has_deleted = start > self.earlier.leader.log_start_offset
        # If no record follows, the rest may have been aborted, and so never gets committed.
        may_be_aborted = has_transactions and start == self.later.leader.high_watermark
        return has_deleted and self.later.is_below_start and not may_be_aborted

    def has_further_reader(self, committing_groups: int, *, if_quiet: bool) -> bool:
        """Return whether the traffic shows a reader that keeps up and commits nothing."""
        before = self.earlier.leader
        now = self.later.leader
        written = now.bytes_in - before.bytes_in
        if written <= 0 or now.leader_id != before.leader_id:
            return if_quiet
        return now.bytes_out - before.bytes_out >= (committing_groups + _READER_SHARE) * written


class OvertakenSearch:
    """The comparison of each group's position in a partition with the last one that was searched.

    A silent leader, or a few minutes without the group's offsets, thus only delays a finding. The
    monitor's baseline cannot serve for that: it moves on even if a search fails.
    """

    def __init__(self, brokers: "AnyBroker") -> None:
        self._brokers = brokers
        self._searched: dict[_Key, _Position] = {}
        self._silent_readers: set[_Key] = set()  # the groups that may read without committing

    async def find(self, before: Reading | None, now: Reading) -> list[str]:
        """Name the overtaken groups that are running. Raises KafkaError and BrokerUnavailable."""
        self._forget_outdated(now)
        positions = _positions(now)
        steps = self._steps_to(positions, before)
        has_transactions = TRANSACTION_STATE_TOPIC in now.topics
        self._update_silent_readers(steps)
        passed: defaultdict[str, dict[TopicPartition, _Step]] = defaultdict(dict)
        for (group, tp), step in steps.items():
            # The reader could be another client, so the first deletion is never excused.
            is_excused = step.earlier.is_below_start and (group, tp) in self._silent_readers
            is_left_behind = step.is_passed(has_transactions) and not is_excused
            if is_left_behind or step.has_missed:
                passed[group][tp] = step
        found = await self._running(passed) if passed else []
        self._searched |= positions
        return found

    def _forget_outdated(self, now: Reading) -> None:
        """Keep only the positions whose offset ``now`` confirms, and the recent ones."""
        for (group, tp), position in list(self._searched.items()):
            offset = now.groups.get(group, {}).get(tp)
            is_deleted = offset is None and now.has_all_groups
            if offset == position.offset:
                position.at = now.at
            elif is_deleted or now.at - position.at > _LOOK_BACK_SECONDS:
                del self._searched[group, tp]

    def _steps_to(
        self, positions: Mapping[_Key, _Position], before: Reading | None
    ) -> dict[_Key, _Step]:
        earlier_leaders = {} if before is None else leader_statistics(before)
        steps = {}
        for (group, tp), later in positions.items():
            earlier = self._searched.get((group, tp))
            if earlier is None and tp in earlier_leaders:  # the group's first commit
                earlier = replace(later, leader=earlier_leaders[tp])
            if earlier is not None:
                steps[group, tp] = _Step(earlier, later)
        return steps

    def _update_silent_readers(self, steps: Mapping[_Key, _Step]) -> None:
        committing = Counter(tp for (_, tp), step in steps.items() if step.has_risen)
        self._silent_readers &= self._searched.keys()
        for key, step in steps.items():
            _, tp = key
            is_read = step.has_further_reader(committing[tp], if_quiet=key in self._silent_readers)
            if is_read and not step.has_risen:
                self._silent_readers.add(key)
            else:
                self._silent_readers.discard(key)

    async def _running(self, passed: Mapping[str, Mapping[TopicPartition, _Step]]) -> list[str]:
        """Name the groups that use a passed partition."""
        async with self._brokers.cluster() as cluster:
            groups = await lag(cluster, sorted(passed))
        found: list[str] = []
        for name, group in groups.items():
            affected = list(_confirmed(passed[name], group)) if isinstance(group, GroupLag) else []
            if affected:
                subject = tr("group %(name)s", name=name)
                found.append(f"{subject}: {format_list(map(str, sorted(affected)))}")
        return found


def _confirmed(steps: Mapping[TopicPartition, _Step], now: GroupLag) -> Iterator[TopicPartition]:
    """Yield the passed partitions that a group uses, unless its current offset clears it.

    A reading's offsets are older than its log starts. In between, Kafka Streams can commit records
    and purge them.
    """
    assigned = {tp for member in now.group.members for tp in member.assigned_partitions()}
    offsets = {(each.topic, each.partition): each.offset for each in now.partitions}
    for tp, step in steps.items():
        offset = offsets.get(tp)
        is_still_passed = offset is not None and replace(step.later, offset=offset).is_below_start
        # A consumer that assigns its partitions itself is no member, but it commits.
        is_used = step.has_risen or tp in assigned
        if is_used and (is_still_passed or step.has_missed):
            yield tp


def _positions(reading: Reading) -> dict[_Key, _Position]:
    leaders = leader_statistics(reading)
    return {
        (group, tp): _Position(offset, leaders[tp], reading.at)
        for group in reading.groups
        for tp, offset in reading.groups[group].items()
        if tp in leaders
    }
