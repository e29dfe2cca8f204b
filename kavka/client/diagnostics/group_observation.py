"""Sampling of a group's offsets, members and quotas, for the diagnosis of its lag."""

import asyncio
import math
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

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
from kavka.client.diagnostics.group_gaps import find_gaps
from kavka.client.diagnostics.group_progress import STALL_SECONDS, Gap, Progress, Sample, measure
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
_INTERVAL_SECONDS_MIN: Final = 1.0
_SAMPLES_MAX: Final = 60


class GroupObservation(msgspec.Struct):
    """Data collected about a group. A field is None if its data is unavailable."""

    before: GroupLag
    now: GroupLag
    seconds: float
    progress: Progress = Progress()
    starts: Mapping[TopicPartition, int] = {}
    stable: Mapping[TopicPartition, int] = {}
    """Last stable offsets (LSO), which ``read_committed`` consumers cannot read past."""
    recent: Mapping[TopicPartition, int] = {}
    """The first offsets of the last :data:`STALL_SECONDS`, or -1 if all records are older."""
    gaps: Mapping[TopicPartition, Gap] = {}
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

    A group that is lagging or rebalancing is sampled for ``seconds``, unless its members have left.
    """
    known = unwrap(await lag(cluster, [name]), name)
    if known.group.state == DEAD and not known.partitions:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND,
            tr(
                "Group %(name)s does not exist. Its consumers may use a different group.id or "
                "cluster, fail to connect, or lack permission for the group",
                name=name,
            ),
        )
    # Read before the samples, because Kafka Streams purges what it has committed.
    starts = _offsets(await list_offsets(cluster, dict.fromkeys(_partitions(known), EARLIEST)))
    sampler = _Sampler(cluster, name, sender)
    first = await sampler.take()
    if _is_settled(first.lag) or first.is_abandoned:
        seconds = 0.0
    samples = [first, *await sampler.follow(seconds)]
    gaps = await find_gaps(cluster, first, samples[-1], starts)
    before = _without_gaps(first.lag, gaps)
    now = _without_gaps(samples[-1].lag, gaps)
    if _is_settled(before):
        seconds = 0.0
    tps = _partitions(now)
    stall_ms = int((time.time() - STALL_SECONDS) * 1000)
    has_uncommitted = any(each.end and each.offset is None for each in now.partitions)
    dated = tps if seconds or has_uncommitted else []
    recent = await list_offsets(cluster, dict.fromkeys(dated, stall_ms))
    stable = await list_offsets(cluster, dict.fromkeys(tps, LATEST), committed=True)
    described = await describe_topics(cluster, sorted({each.topic for each in tps}))
    topics = [each for each in described.values() if isinstance(each, Topic)]
    reports = {}
    if sender is not None:
        nodes = {e.leader for topic in topics for e in topic.partitions if e.leader is not None}
        found = await asyncio.gather(*(read_report(sender, node) for node in nodes))
        reports = dict(zip(nodes, found, strict=True))
    history = sampler.history
    return GroupObservation(
        before=before,
        now=now,
        seconds=seconds,
        progress=measure(samples, _offsets(recent), _offsets(stable), gaps),
        starts=starts,
        stable=_offsets(stable),
        recent=_offsets(recent),
        gaps=gaps,
        rebalances=None if history is None else history.rebalances,
        awaited=[] if history is None else history.awaited,
        never=_never_read(topics, set(tps)),
        uncommitted=list(map(str, await uncommitted_partitions(cluster, now))),
        at_ms=int(time.time() * 1000),
        limits=await _limits(cluster, {each.client_id for each in now.group.members}),
        topics=topics,
        reports=reports,
    )


def _is_settled(found: GroupLag) -> bool:
    return not found.total and found.group.state not in REBALANCING


def _without_gaps(found: GroupLag, gaps: Mapping[TopicPartition, Gap]) -> GroupLag:
    """Return a group's lag without the offsets that no consumer receives."""

    def reduced(row: PartitionLag) -> PartitionLag:
        tp = topic_partition_of(row)
        if tp is None or tp not in gaps or row.lag is None:
            return row
        return replace(row, lag=max(row.lag - gaps[tp].size, 0))

    return replace(found, partitions=[reduced(row) for row in found.partitions])


class _Sampler:
    """The reader of one group's offsets, and of the times of its commits and rebalances."""

    def __init__(self, cluster: "ClusterClient", name: str, sender: "RequestSender | None") -> None:
        self._cluster = cluster
        self._name = name
        self._sender = sender
        self.history: DescribeRebalancesResponse | None = None  # of the last sample

    async def follow(self, seconds: float) -> list[Sample]:
        """Take samples until ``seconds`` have passed."""
        interval = max(seconds / _SAMPLES_MAX, _INTERVAL_SECONDS_MIN)
        end = time.monotonic() + seconds
        samples = []
        while (left := end - time.monotonic()) > 0:
            await asyncio.sleep(min(interval, left))
            samples.append(await self.take())
        return samples

    async def take(self) -> Sample:
        """Take one sample."""
        found = unwrap(await lag(self._cluster, [self._name]), self._name)
        self.history = history = await self._read_history(found.group.coordinator)
        at = time.monotonic()
        if history is None or history.now_ms < 0:
            return Sample(at, found, {})
        epoch = at - history.now_ms / 1000
        committed_at = {
            TopicPartition(each.topic, each.partition): epoch + each.time_ms / 1000
            for each in history.commits
        }
        rebalanced_ms = max((each.time_ms for each in history.rebalances), default=-math.inf)
        return Sample(at, found, committed_at, epoch + rebalanced_ms / 1000)

    async def _read_history(self, coordinator: int) -> DescribeRebalancesResponse | None:
        if self._sender is None:
            return None
        request = DescribeRebalancesRequest(group_id=self._name)
        response = await self._sender.send(request, DescribeRebalancesResponse, coordinator)
        if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            self._sender = None  # each denial is a line in the audit log
        return response if response.error_code == ErrorCode.NONE else None


def _partitions(found: GroupLag) -> list[TopicPartition]:
    return [tp for each in found.partitions if (tp := topic_partition_of(each)) is not None]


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
