"""Describes the cluster, its brokers (including offline ones) and their log directories."""

import asyncio
from contextlib import suppress

import msgspec

from kavka.client.admin.topics import Topic, metadata, topics_of
from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, raise_on_error
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import MetadataResponse
from kavka.protocol.messages.k35_describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
)
from kavka.protocol.messages.k60_describe_cluster import (
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from kavka.protocol.messages.k64_unregister_broker import (
    UnregisterBrokerRequest,
    UnregisterBrokerResponse,
)
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.wire_client import BrokerUnavailable


class Broker(msgspec.Struct, frozen=True):
    """A broker of the cluster, with its address and replica counts.

    A broker that is down is known only if replicas are still assigned to it.
    """

    id: int
    host: str | None  # None if the broker is down
    port: int | None
    rack: str | None
    alive: bool
    controller: bool
    leaders: int  # number of partitions that it leads
    replicas: int  # number of replicas assigned to it
    out_of_sync: int  # replicas outside the ISR; all of them if the broker is down


class ClusterDescription(msgspec.Struct, frozen=True):
    """Cluster summary."""

    cluster_id: str | None
    controller_id: int | None
    brokers: list[Broker]
    topics: int
    partitions: int
    without_leader: int
    under_replicated: int


class ReplicaInfo(msgspec.Struct, frozen=True):
    """Partition replica in a log directory."""

    topic: str
    partition: int
    size: int  # bytes
    offset_lag: int
    is_future: bool  # being copied from another log directory of the same broker


class LogDirectory(msgspec.Struct, frozen=True):
    """Entry of a broker's ``log.dirs``."""

    path: str
    error: str | None
    total_bytes: int | None  # None if the broker version does not report it
    usable_bytes: int | None
    replicas: list[ReplicaInfo]

    @property
    def size(self) -> int:
        """Total size of the replicas, in bytes."""
        return sum(replica.size for replica in self.replicas)


async def describe_cluster(cluster: ClusterClient) -> ClusterDescription:
    """Return all brokers, live or not, and a summary of partition health."""
    return _description(await metadata(cluster))


async def describe_with_topics(cluster: ClusterClient) -> tuple[ClusterDescription, list[Topic]]:
    """Return the cluster description and all topics from one Metadata request."""
    response = await metadata(cluster)
    return _description(response), topics_of(response)


def _description(response: MetadataResponse) -> ClusterDescription:
    partitions = [each for topic in response.topics for each in topic.partitions]
    alive = {broker.node_id: broker for broker in response.brokers}
    leaders = dict.fromkeys(alive, 0)
    replicas = dict.fromkeys(alive, 0)
    out_of_sync = dict.fromkeys(alive, 0)
    for partition in partitions:
        for node in partition.replica_nodes:
            replicas[node] = replicas.get(node, 0) + 1
            if node not in partition.isr_nodes or node not in alive:
                out_of_sync[node] = out_of_sync.get(node, 0) + 1
        leaders[partition.leader_id] = leaders.get(partition.leader_id, 0) + 1
    brokers = []
    for node in sorted(replicas):
        broker = alive.get(node)
        brokers.append(
            Broker(
                id=node,
                host=None if broker is None else broker.host,
                port=None if broker is None else broker.port,
                rack=None if broker is None else broker.rack,
                alive=broker is not None,
                controller=node == response.controller_id,
                leaders=leaders.get(node, 0),
                replicas=replicas[node],
                out_of_sync=out_of_sync.get(node, 0),
            )
        )
    return ClusterDescription(
        cluster_id=response.cluster_id,
        controller_id=None if response.controller_id < 0 else response.controller_id,
        brokers=brokers,
        topics=len(response.topics),
        partitions=len(partitions),
        without_leader=sum(each.leader_id < 0 for each in partitions),
        under_replicated=sum(len(each.isr_nodes) < len(each.replica_nodes) for each in partitions),
    )


async def find_machines(cluster: ClusterClient, brokers: list[Broker]) -> dict[int, str | None]:
    """Return each broker's machine. For Kafka, that is its host."""

    async def find(broker: Broker) -> str | None:
        request = DescribeHealthRequest(skip_disks=True)
        with suppress(KafkaError, BrokerUnavailable):
            if machine := (await cluster.send(request, DescribeHealthResponse, broker.id)).machine:
                return machine
        return broker.host and broker.host.lower()

    machines = await asyncio.gather(*map(find, brokers))
    return {broker.id: machine for broker, machine in zip(brokers, machines, strict=True)}


async def stopped_neighbours(cluster: ClusterClient, broker_id: int) -> list[int]:
    """Return the other brokers with a stopped broker's host that are down but registered.

    The list is empty if the cluster does not report such brokers.
    """
    request = DescribeClusterRequest(include_fenced_brokers=True)
    try:
        response = await cluster.send(request, DescribeClusterResponse, min_version=2)
    except KafkaError:
        return []
    hosts = {each.broker_id: each.host.lower() for each in response.brokers if each.is_fenced}
    own = hosts.pop(broker_id, None)
    return sorted(node for node, host in hosts.items() if host == own)


async def unregister_broker(cluster: ClusterClient, broker_id: int) -> None:
    """Unregister a broker that has been removed permanently. Raises KafkaError."""
    request = UnregisterBrokerRequest(broker_id=broker_id)
    response = await cluster.with_retries(
        lambda: cluster.send(request, UnregisterBrokerResponse), idempotent=False
    )
    raise_on_error(response.error_code, response.error_message)


async def log_directories(
    cluster: ClusterClient,
    brokers: list[int] | None = None,
    topics: dict[str, list[int]] | None = None,
) -> dict[int, list[LogDirectory] | KafkaError]:
    """Return each broker's log directories, or the error for that broker.

    ``brokers`` defaults to all live brokers. If ``topics`` is given, only the replicas of those
    partitions are listed.
    """
    nodes = sorted(await cluster.with_retries(cluster.brokers)) if brokers is None else brokers
    requested = None
    if topics is not None:
        requested = [DescribableLogDirTopic(topic=t, partitions=p) for t, p in topics.items()]

    async def from_broker(node: int) -> list[LogDirectory] | KafkaError:
        request = DescribeLogDirsRequest(topics=requested)
        try:
            response = await cluster.send(request, DescribeLogDirsResponse, node)
            raise_on_error(response.error_code)
        except BrokerUnavailable as error:
            return KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, str(error))
        except KafkaError as error:
            return error
        if not response.results:  # how Kafka before 3.0 denies the request
            return error_for_code(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        return [_directory(each) for each in response.results]

    results = await asyncio.gather(*map(from_broker, nodes))
    return dict(zip(nodes, results, strict=True))


def _directory(response: DescribeLogDirsResult) -> LogDirectory:
    return LogDirectory(
        path=response.log_dir,
        error=str(error_for_code(response.error_code)) if response.error_code else None,
        total_bytes=None if response.total_bytes < 0 else response.total_bytes,
        usable_bytes=None if response.usable_bytes < 0 else response.usable_bytes,
        replicas=[
            ReplicaInfo(
                topic=topic.name,
                partition=each.partition_index,
                size=each.partition_size,
                offset_lag=each.offset_lag,
                is_future=each.is_future_key,
            )
            for topic in response.topics
            for each in topic.partitions
        ],
    )
