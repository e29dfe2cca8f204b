"""The search for running groups whose unread records were deleted."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.groups import Group, describe_groups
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

_Key = tuple[str, TopicPartition]  # a group, and one of its partitions


class _Position(NamedTuple):
    """A group's offset in a partition, and the leader's statistics in the same reading."""

    offset: int
    leader: PartitionStatistics
    at: float  # of the latest reading that had this offset


class OvertakenSearch:
    """The comparison of each group's position in a partition with the last one that was searched.

    A silent leader, or a few minutes without the group's offsets, thus only delays a finding.
    """

    def __init__(self, brokers: "AnyBroker") -> None:
        self._brokers = brokers
        self._searched: dict[_Key, _Position] = {}

    async def find(self, before: Reading | None, now: Reading) -> list[str]:
        """Name the overtaken groups that are running. Raises KafkaError and BrokerUnavailable."""
        self._searched = dict(_still_valid(self._searched, now))
        positions = _positions(now)
        earlier_leaders = {} if before is None else leader_statistics(before)
        has_transactions = TRANSACTION_STATE_TOPIC in now.topics
        passed: defaultdict[str, dict[TopicPartition, bool]] = defaultdict(dict)
        for (group, tp), later in positions.items():
            earlier = self._searched.get((group, tp))
            if earlier is None and tp in earlier_leaders:  # the group's first commit
                earlier = later._replace(leader=earlier_leaders[tp])
            if earlier is not None and _is_passed(earlier, later, has_transactions):
                passed[group][tp] = later.offset > earlier.offset
        found = await self._running(passed) if passed else []
        self._searched |= positions
        return found

    async def _running(self, passed: Mapping[str, Mapping[TopicPartition, bool]]) -> list[str]:
        """Name the groups that use a passed partition. ``passed`` says whether each offset rose."""
        async with self._brokers.cluster() as cluster:
            groups = await describe_groups(cluster, sorted(passed))
        found: list[str] = []
        for name, group in groups.items():
            members = group.members if isinstance(group, Group) else []
            assigned = {tp for member in members for tp in member.assigned_partitions()}
            # A consumer that assigns its partitions itself is no member, but it commits.
            affected = [tp for tp, has_risen in passed[name].items() if has_risen or tp in assigned]
            if affected:
                subject = tr("group %(name)s", name=name)
                found.append(f"{subject}: {format_list(map(str, sorted(affected)))}")
        return found


def _positions(reading: Reading) -> dict[_Key, _Position]:
    leaders = leader_statistics(reading)
    return {
        (group, tp): _Position(offset, leaders[tp], reading.at)
        for group in reading.groups.keys() - reading.share_lags.keys()
        for tp, offset in reading.groups[group].items()
        if tp in leaders
    }


def _still_valid(
    positions: Mapping[_Key, _Position], now: Reading
) -> Iterator[tuple[_Key, _Position]]:
    """Yield the earlier positions whose offset ``now`` confirms, and the recent ones."""
    for (group, tp), position in positions.items():
        offset = now.groups.get(group, {}).get(tp)
        is_deleted = offset is None and now.has_all_groups
        if offset == position.offset:
            yield (group, tp), position._replace(at=now.at)
        elif not is_deleted and now.at - position.at <= _LOOK_BACK_SECONDS:
            yield (group, tp), position


def _is_passed(earlier: _Position, later: _Position, has_transactions: bool) -> bool:
    """Return whether a partition's start has overtaken a group between two positions."""
    start = later.leader.log_start_offset
    has_deleted = start > earlier.leader.log_start_offset
    # If no record follows, the rest may have been aborted, and so never gets committed.
    may_be_aborted = has_transactions and start == later.leader.high_watermark
    is_behind_start = 0 <= later.offset < start - _MARKERS and not may_be_aborted
    # A consumer resets such an offset within seconds, so its failed fetch counts too.
    has_failed = later.leader.failed_fetches > earlier.leader.failed_fetches
    has_missed = 0 <= earlier.offset <= later.leader.missed_offset < start - _MARKERS
    return (has_deleted and is_behind_start) or (has_failed and has_missed)
