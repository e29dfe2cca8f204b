"""Sampling of a group's offsets, members and quotas, for the diagnosis of its lag."""

import asyncio
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.client.admin.groups import (
    DEAD,
    GroupLag,
    PartitionLag,
    lag,
)
from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.admin.quotas import describe_quotas
from kavka.client.admin.statistics import read_report
from kavka.client.admin.topics import Topic, describe_topics
from kavka.client.admin.uncommitted import uncommitted_partitions
from kavka.client.diagnostics.health_checks import Reports
from kavka.client.errors import unwrap
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.messages.k30004_describe_rebalances import (
    AwaitedMember,
    DescribeRebalancesRequest,
    DescribeRebalancesResponse,
    RebalanceDescription,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient, RequestSender

REBALANCING: Final = ("PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling")
"""The states of a group during a rebalance, in either protocol."""


class GroupObservation(msgspec.Struct):
    """Data collected about a group. A field is None if its data is unavailable."""

    before: GroupLag
    now: GroupLag
    seconds: float
    starts: Mapping[TopicPartition, int] = {}
    stable: Mapping[TopicPartition, int] = {}
    """Last stable offsets (LSO), which ``read_committed`` consumers cannot read past."""
    rebalances: list[RebalanceDescription] | None = None
    awaited: list[AwaitedMember] = []
    """Members that the current rebalance is waiting for."""
    never: list[str] = []
    """Partitions of the group's topics that are unassigned and have no committed offset."""
    uncommitted: list[str] = []
    """Partitions of the group's topics that hold records and have no committed offset."""
    at_ms: int = 0
    limits: dict[str, float] | None = None
    """The consumer quota in bytes per second for each client id that the group's members use."""
    topics: list[Topic] = []
    reports: Reports = {}
    """The health reports of the topics' leaders."""


async def observe(
    cluster: "ClusterClient", name: str, sender: "RequestSender | None", seconds: float
) -> GroupObservation:
    """Collect the data for diagnosing a group's lag. Raises KafkaError.

    If the group has members and is lagging or rebalancing, the lag is sampled twice, ``seconds``
    apart.
    """
    before = unwrap(await lag(cluster, [name]), name)
    if before.group.state == DEAD and not before.partitions:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND,
            tr(
                "Group %(name)s does not exist. Its consumers may use a different group.id or "
                "cluster, fail to connect, or lack permission for the group",
                name=name,
            ),
        )
    if before.group.members and (before.total or before.group.state in REBALANCING):
        await asyncio.sleep(seconds)
    else:
        seconds = 0.0
    now = unwrap(await lag(cluster, [name]), name) if seconds else before
    tps = [tp for each in now.partitions if (tp := topic_partition_of(each)) is not None]
    starts = await list_offsets(cluster, dict.fromkeys(tps, EARLIEST))
    stable = await list_offsets(cluster, dict.fromkeys(tps, LATEST), committed=True)
    described = await describe_topics(cluster, sorted({each.topic for each in tps}))
    topics = [each for each in described.values() if isinstance(each, Topic)]
    rebalances, awaited, reports = None, [], {}
    if sender is not None:
        nodes = {e.leader for topic in topics for e in topic.partitions if e.leader is not None}
        found = await asyncio.gather(*(read_report(sender, node) for node in nodes))
        reports = dict(zip(nodes, found, strict=True))
        request = DescribeRebalancesRequest(group_id=name)
        response = await sender.send(request, DescribeRebalancesResponse, now.group.coordinator)
        if response.error_code == ErrorCode.NONE:
            rebalances, awaited = response.rebalances, response.awaited
    return GroupObservation(
        before=before,
        now=now,
        seconds=seconds,
        starts=_offsets(starts),
        stable=_offsets(stable),
        rebalances=rebalances,
        awaited=awaited,
        never=_never_read(topics, set(tps)),
        uncommitted=list(map(str, await uncommitted_partitions(cluster, now))),
        at_ms=int(time.time() * 1000),
        limits=await _limits(cluster, {each.client_id for each in now.group.members}),
        topics=topics,
        reports=reports,
    )


def _never_read(topics: list[Topic], read: set[TopicPartition]) -> list[str]:
    every = (TopicPartition(topic.name, e.index) for topic in topics for e in topic.partitions)
    return [str(each) for each in every if each not in read]


def topic_partition_of(row: PartitionLag) -> TopicPartition | None:
    if row.topic is None or row.partition is None:
        return None
    return TopicPartition(row.topic, row.partition)


def _offsets(found: Mapping[TopicPartition, Offset | KafkaError]) -> dict[TopicPartition, int]:
    return {tp: each.offset for tp, each in found.items() if isinstance(each, Offset)}


async def _limits(cluster: "ClusterClient", clients: set[str]) -> dict[str, float] | None:
    try:
        quotas = await describe_quotas(cluster)
    except KafkaError:
        return None  # the caller may not be authorized to describe quotas
    found: dict[str, float] = {}
    for quota in quotas:
        rate = quota.values.get("consumer_byte_rate")
        named = quota.entity.client_id
        if rate is None or named is None:
            continue
        for client in clients if not named else clients & {named}:
            found[client] = min(rate, found.get(client, rate))
    return found
