"""Collects the metric counters of all brokers concurrently.

The counters are fetched in small pages, so that no request occupies a broker for more than a
fraction of a millisecond. If a broker does not respond, the result has no values for that broker or
its partitions; nothing is estimated.
"""

import asyncio
import time
from collections.abc import Container, Iterable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.groups import SHARE, GroupListing, committed_offsets, list_groups
from kavka.client.admin.share_offsets import share_offsets
from kavka.client.admin.topics import Topic, list_topics
from kavka.client.errors import raise_on_error
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30000_describe_statistics import (
    BrokerStatistics,
    DescribeStatisticsRequest,
    DescribeStatisticsResponse,
    PartitionStatistics,
)
from kavka.protocol.messages.k30005_describe_machine import (
    DescribeMachineRequest,
    DescribeMachineResponse,
)
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient, RequestSender

log = get_logger("kavka.management")

_SECONDS: Final = 5.0  # per broker; a collection should end before the next one starts
_GROUPS_AHEAD_SECONDS: Final = 0.5

GroupOffsets = Mapping[str, Mapping[TopicPartition, int]]


class BrokerReading(NamedTuple):
    """Counters of one broker."""

    clock_us: int  # monotonic time of the reading
    counted: BrokerStatistics
    partitions: Mapping[tuple[str, int], PartitionStatistics]
    topic_ids: Mapping[str, bytes]
    machine: DescribeMachineResponse
    report: DescribeHealthResponse | None = None  # input for the health checks

    @property
    def truncated_bytes(self) -> int:
        """The size of the records that truncations have set aside, or 0 if it is unknown."""
        return 0 if self.report is None else self.report.truncated_bytes

    @property
    def host_cores(self) -> float:
        """The cores of the whole host. If they are unknown, those that the broker may use."""
        return max(self.machine.host_cores, self.machine.cores)

    def event_loop_usage(self, earlier: "BrokerReading") -> float | None:
        """Return the event loop's CPU time in percent of one core, if the OS reports it."""
        elapsed = self.clock_us - earlier.clock_us
        busy = self.machine.loop_us - earlier.machine.loop_us
        if earlier.machine.loop_us < 0 or busy < 0 or elapsed <= 0:
            return None
        return 100 * min(busy, elapsed) / elapsed  # the clocks are not read at the same moment


class Reading(NamedTuple):
    """The counters of all brokers and the offsets of all groups, read at about the same time."""

    at: float  # Unix time in seconds
    controller: int | None
    brokers: Mapping[int, BrokerReading | None]  # None if it is down or did not respond
    topics: Mapping[str, Topic]
    groups: GroupOffsets  # committed offsets, or start offsets
    share_lags: GroupOffsets = MappingProxyType({})  # lag of the share groups in ``groups``
    has_all_groups: bool = True  # False if a coordinator or some group's offsets were unavailable
    registered: frozenset[int] = frozenset()  # the brokers in the metadata


async def read(brokers: "RequestSender", cluster: "ClusterClient", known: Iterable[int]) -> Reading:
    """Read the metric counters of all brokers and the offsets of all groups.

    ``known`` lists the ids of brokers that the caller has seen before. Those brokers appear in the
    result even if they are down. Raises BrokerUnavailable or KafkaError if the cluster metadata is
    unavailable.
    """
    at = time.time()
    cluster.invalidate_metadata()
    topics = {topic.name: topic for topic in await list_topics(cluster)}
    alive = set(await cluster.brokers())
    controller = await _controller(cluster)
    replicas = {node for topic in topics.values() for p in topic.partitions for node in p.replicas}
    ids = sorted(alive.union(known, replicas))
    # Fetch the group offsets before the counters, because two concurrent requests would stall a
    # broker twice as long. Wait only briefly for the offsets, though. An unavailable coordinator
    # takes long to time out, and lag is accurate only if group offsets and log end offsets are read
    # at about the same time.
    offsets = asyncio.create_task(_offsets(cluster))
    await asyncio.wait([offsets], timeout=_GROUPS_AHEAD_SECONDS)
    readings, (groups, share_lags, complete) = await asyncio.gather(
        asyncio.gather(*(_try_read_broker(brokers, each) for each in ids if each in alive)),
        offsets,
    )
    found = dict(zip((each for each in ids if each in alive), readings, strict=True))
    by_id = {each: found.get(each) for each in ids}
    responding = {node for node, reading in by_id.items() if reading is not None}
    complete = complete and has_all_coordinators(topics.values(), responding)
    return Reading(at, controller, by_id, topics, groups, share_lags, complete, frozenset(alive))


def has_all_coordinators(topics: Iterable[Topic], responding: Container[int]) -> bool:
    """Return whether every group has a coordinator among the ``responding`` brokers."""
    return all(
        each.leader in responding
        for topic in topics
        if topic.name == GROUP_METADATA_TOPIC
        for each in topic.partitions
    )


async def _controller(cluster: "ClusterClient") -> int | None:
    try:
        return await cluster.controller()
    except KafkaError:
        return None


async def _try_read_broker(brokers: "RequestSender", node: int) -> BrokerReading | None:
    try:
        async with asyncio.timeout(_SECONDS):
            reading = await read_broker(brokers, node)
    except (BrokerUnavailable, KafkaError, TimeoutError) as error:
        log.info("Failed to read broker metrics: %s broker=%d", str(error) or "timed out", node)
        return None
    return reading._replace(report=await read_report(brokers, node))


async def read_report(brokers: "RequestSender", node: int | None) -> DescribeHealthResponse | None:
    """Return a broker's health report, or None if the broker does not provide it in time."""
    try:
        return await request_report(brokers, node)
    except BrokerUnavailable, KafkaError, TimeoutError:
        return None


async def request_report(brokers: "RequestSender", node: int | None) -> DescribeHealthResponse:
    """Return a broker's health report. Raises BrokerUnavailable, KafkaError and TimeoutError."""
    async with asyncio.timeout(_SECONDS):
        report = await brokers.send(DescribeHealthRequest(), DescribeHealthResponse, node)
    raise_on_error(report.error_code)
    return report


async def read_broker(brokers: "RequestSender", node: int) -> BrokerReading:
    """Read the counters of one broker. Raises BrokerUnavailable and KafkaError."""
    first: DescribeStatisticsResponse | None = None
    partitions: dict[tuple[str, int], PartitionStatistics] = {}
    topic_ids: dict[str, bytes] = {}
    request = DescribeStatisticsRequest()
    while True:
        response = await brokers.send(request, DescribeStatisticsResponse, node)
        if response.error_code != ErrorCode.NONE:
            raise KafkaError(
                ErrorCode(response.error_code), tr("the broker rejected the metrics request")
            )
        first = first or response
        for topic in response.topics:
            topic_ids[topic.name] = topic.topic_id
            partitions.update(
                {(topic.name, each.partition_index): each for each in topic.partitions}
            )
        if response.next_cursor is None:
            break
        request = DescribeStatisticsRequest(cursor=response.next_cursor)
    machine = await brokers.send(DescribeMachineRequest(), DescribeMachineResponse, node)
    assert first.broker is not None
    return BrokerReading(first.clock_us, first.broker, partitions, topic_ids, machine)


async def available_groups(cluster: "ClusterClient") -> tuple[list[GroupListing], bool]:
    """List the groups on the brokers that respond. Also return whether all brokers responded."""
    try:
        return await list_groups(cluster), True
    except BrokerUnavailable, KafkaError:
        errors: dict[int, Exception] = {}
        return await list_groups(cluster, errors=errors), not errors


async def _offsets(cluster: "ClusterClient") -> tuple[GroupOffsets, GroupOffsets, bool]:
    """Return the offsets of all groups, the lag of share groups, and a completeness flag.

    The flag is False if any group's offsets were unavailable.
    """
    try:
        groups, complete = await available_groups(cluster)
        committed = await committed_offsets(cluster, [g.name for g in groups if g.type != SHARE])
        shared = await share_offsets(cluster, [g.name for g in groups if g.type == SHARE])
    except (BrokerUnavailable, KafkaError) as error:
        log.info("Failed to read consumer group metrics: %s", error)
        return {}, {}, False
    offsets = {
        name: {tp: each.offset for tp, each in tps.items()}
        for name, tps in committed.items()
        if not isinstance(tps, KafkaError)
    }
    lags = {}
    for name, tps in shared.items():
        if not isinstance(tps, KafkaError):
            offsets[name] = {tp: each.start for tp, each in tps.items() if each.start is not None}
            lags[name] = {tp: each.lag for tp, each in tps.items() if each.lag is not None}
    return offsets, lags, complete and len(offsets) == len(groups)
