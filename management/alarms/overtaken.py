"""The search for running groups whose unread records were deleted."""

from collections import defaultdict
from itertools import islice
from typing import Final

from kavka.client.admin.groups import Group, describe_groups
from kavka.client.admin.statistics import Reading
from kavka.client.connection import ClusterClient
from kavka.management.metrics.values import leader_statistics
from kavka.protocol.topics import TopicPartition
from kavka.runtime.standing_problems import DETAILS_MAX
from kavka.runtime.texts import tr

_MARKERS: Final = 1  # a group that has read everything may not have committed past the last marker


def passed_offsets(before: Reading | None, now: Reading) -> dict[str, set[TopicPartition]]:
    """Return, by group, the partitions that start after the group's offset.

    A consumer resets such an offset within seconds. So the previous minute's offset counts too, if
    a fetch from the partition has failed since.
    """
    leaders = leader_statistics(now)
    earlier = {} if before is None else leader_statistics(before)
    earlier_groups = {} if before is None else before.groups
    with_failures = {
        tp
        for tp, each in leaders.items()
        if tp in earlier
        and each.leader_id == earlier[tp].leader_id
        and each.failed_fetches > earlier[tp].failed_fetches
    }
    passed: defaultdict[str, set[TopicPartition]] = defaultdict(set)
    for group in now.groups.keys() - now.share_lags.keys():
        for tp, offset in now.groups[group].items():
            if tp in with_failures:
                offset = earlier_groups.get(group, {}).get(tp, offset)
            if tp in leaders and 0 <= offset < leaders[tp].log_start_offset - _MARKERS:
                passed[group].add(tp)
    return passed


async def describe_running(
    cluster: ClusterClient, passed: dict[str, set[TopicPartition]]
) -> list[str]:
    """Name the ``passed`` partitions that are assigned. Raises KafkaError and BrokerUnavailable."""
    groups = await describe_groups(cluster, sorted(passed))
    found = (
        tr("group %(group)s, partition %(partition)s", group=name, partition=tp)
        for name, group in groups.items()
        if isinstance(group, Group)
        for member in group.members
        for tp in member.assigned_partitions()
        if tp in passed[name]
    )
    return list(islice(found, DETAILS_MAX))
