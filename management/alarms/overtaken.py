"""The search for running groups whose unread records were deleted."""

from collections import defaultdict
from typing import Final

from kavka.client.admin.groups import Group, describe_groups
from kavka.client.admin.statistics import Reading
from kavka.client.connection import ClusterClient
from kavka.client.diagnostics.checks import format_list
from kavka.management.metrics.values import leader_statistics
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.runtime.texts import tr

_MARKERS: Final = 1  # a group that has read everything may not have committed past the last marker


def passed_offsets(before: Reading, now: Reading) -> dict[str, set[TopicPartition]]:
    """Return, by group, the partitions whose start has overtaken the group between two readings."""
    earlier = leader_statistics(before)
    later = leader_statistics(now)
    has_transactions = TRANSACTION_STATE_TOPIC in now.topics
    passed: defaultdict[str, set[TopicPartition]] = defaultdict(set)
    for group in now.groups.keys() - now.share_lags.keys():
        for tp, offset in now.groups[group].items():
            if tp not in earlier or tp not in later:
                continue
            start = later[tp].log_start_offset
            has_deleted = start > earlier[tp].log_start_offset
            # If no record follows, the rest may have been aborted, and so never gets committed.
            may_be_aborted = has_transactions and start == later[tp].high_watermark
            is_behind_start = 0 <= offset < start - _MARKERS and not may_be_aborted
            # A consumer resets such an offset within seconds, so its failed fetch counts too.
            has_failed = later[tp].failed_fetches > earlier[tp].failed_fetches
            earlier_offset = before.groups.get(group, {}).get(tp, offset)
            has_missed = 0 <= earlier_offset <= later[tp].missed_offset < start - _MARKERS
            if (has_deleted and is_behind_start) or (has_failed and has_missed):
                passed[group].add(tp)
    return passed


async def overtaken_groups(cluster: ClusterClient, before: Reading, now: Reading) -> list[str]:
    """Name the overtaken groups that are running. Raises KafkaError and BrokerUnavailable."""
    passed = passed_offsets(before, now)
    found: list[str] = []
    for name, group in (await describe_groups(cluster, sorted(passed))).items():
        members = group.members if isinstance(group, Group) else []
        assigned = {tp for member in members for tp in member.assigned_partitions()}
        earlier = before.groups.get(name, {})
        # A consumer that assigns its partitions itself is no member, but it commits.
        moving = {tp for tp, offset in now.groups[name].items() if offset > earlier.get(tp, offset)}
        if affected := passed[name] & (assigned | moving):
            subject = tr("group %(name)s", name=name)
            found.append(f"{subject}: {format_list(map(str, sorted(affected)))}")
    return found
