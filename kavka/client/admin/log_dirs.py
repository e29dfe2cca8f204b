"""Locates replicas in log directories and moves them between a broker's directories."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kavka.client.admin.brokers import log_directories
from kavka.client.connection import ClusterClient
from kavka.client.errors import error_or_none
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k34_alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable


class TopicPartitionReplica(NamedTuple):
    """Replica of a partition on one broker."""

    broker: int
    tp: TopicPartition

    def __str__(self) -> str:
        return f"{self.tp}-{self.broker}"


class ReplicaLogDirs(NamedTuple):
    """Current and future log directory of a replica."""

    current: str | None = None
    future: str | None = None  # destination of a move in progress


async def find_replicas(
    cluster: ClusterClient, tps: Iterable[TopicPartition]
) -> dict[TopicPartitionReplica, ReplicaLogDirs]:
    """Return the log directories of the partitions' replicas, skipping brokers that fail."""
    topics: defaultdict[str, list[int]] = defaultdict(list)
    for tp in dict.fromkeys(tps):
        topics[tp.topic].append(tp.partition)
    found: dict[TopicPartitionReplica, ReplicaLogDirs] = {}
    for broker, directories in (await log_directories(cluster, topics=topics)).items():
        for directory in () if isinstance(directories, KafkaError) else directories:
            for each in directory.replicas:
                replica = TopicPartitionReplica(broker, TopicPartition(each.topic, each.partition))
                known = found.get(replica, ReplicaLogDirs())
                found[replica] = (
                    known._replace(future=directory.path)
                    if each.is_future
                    else known._replace(current=directory.path)
                )
    return found


async def move_replicas(
    cluster: ClusterClient, targets: Mapping[TopicPartitionReplica, str]
) -> dict[TopicPartitionReplica, KafkaError | None]:
    """Start moving replicas to other log directories. Return each replica's error, or None.

    The error REPLICA_NOT_AVAILABLE means that the broker does not host the replica yet. The broker
    remembers the requested directory and creates the replica in that directory later.
    """
    results: dict[TopicPartitionReplica, KafkaError | None] = {}

    async def move_on(broker: int) -> None:
        own = {replica: path for replica, path in targets.items() if replica.broker == broker}
        try:
            results.update(await _move(cluster, broker, own))
        except BrokerUnavailable as error:
            results.update(
                dict.fromkeys(own, KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, str(error)))
            )
        except KafkaError as error:
            results.update(dict.fromkeys(own, error))

    await asyncio.gather(*map(move_on, {replica.broker for replica in targets}))
    return dict(sorted(results.items()))


async def _move(
    cluster: ClusterClient, broker: int, targets: Mapping[TopicPartitionReplica, str]
) -> dict[TopicPartitionReplica, KafkaError | None]:
    directories: defaultdict[str, defaultdict[str, list[int]]]
    directories = defaultdict(lambda: defaultdict(list))
    for replica, path in targets.items():
        directories[path][replica.tp.topic].append(replica.tp.partition)
    request = AlterReplicaLogDirsRequest(
        dirs=[
            AlterReplicaLogDir(
                path=path,
                topics=[AlterReplicaLogDirTopic(name=t, partitions=p) for t, p in topics.items()],
            )
            for path, topics in directories.items()
        ]
    )
    response = await cluster.send(request, AlterReplicaLogDirsResponse, broker)
    return {
        TopicPartitionReplica(
            broker, TopicPartition(topic.topic_name, each.partition_index)
        ): error_or_none(each.error_code)
        for topic in response.results
        for each in topic.partitions
    }
