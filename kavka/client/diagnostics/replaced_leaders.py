"""The search for brokers that still lead partitions which the controller has given to others.

Such a broker acknowledges ``acks=1`` records and loses them, although its metadata may be correct.
Only a leader responds to ListOffsets without an error, on any release and on Apache Kafka.
"""

import asyncio
from typing import Final, NamedTuple

from kavka.client.admin.metadata_views import Views, controller_view
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    EARLIEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k03_metadata import MetadataResponse
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable

_SECONDS: Final = 5.0  # for each broker
_CONSUMER: Final = -1


class ReplacedLeader(NamedTuple):
    """A broker that leads a partition, and the leader and epoch that the controller names."""

    broker: int
    partition: TopicPartition
    successor: int
    leader_epoch: int


async def find_replaced_leaders(cluster: ClusterClient, views: Views) -> set[ReplacedLeader]:
    """Ask each broker about the partitions that it should not lead.

    An election in progress can look the same, so only a result that repeats is a fault.
    """
    current = controller_view(views)
    if current is None:
        return set()
    found = await asyncio.gather(*(_ask(cluster, node, current) for node in views))
    return {each for of_broker in found for each in of_broker}


async def _ask(
    cluster: ClusterClient, node: int, current: MetadataResponse
) -> list[ReplacedLeader]:
    suspected: dict[TopicPartition, ReplacedLeader] = {}
    asked: dict[str, list[ListOffsetsPartition]] = {}
    for topic in current.topics:
        for each in topic.partitions:
            if topic.name is None or each.leader_id == node or each.leader_id < 0:
                continue
            tp = TopicPartition(topic.name, each.partition_index)
            suspected[tp] = ReplacedLeader(node, tp, each.leader_id, each.leader_epoch)
            query = ListOffsetsPartition(partition_index=tp.partition, timestamp=EARLIEST)
            asked.setdefault(tp.topic, []).append(query)
    if not asked:
        return []
    topics = [ListOffsetsTopic(name=name, partitions=queries) for name, queries in asked.items()]
    request = ListOffsetsRequest(replica_id=_CONSUMER, topics=topics)
    try:
        async with asyncio.timeout(_SECONDS):
            response = await cluster.send(request, ListOffsetsResponse, node)
    except KafkaError, BrokerUnavailable, TimeoutError:
        return []  # other checks report a broker that does not respond
    return [
        suspected[TopicPartition(topic.name, each.partition_index)]
        for topic in response.topics
        for each in topic.partitions
        if each.error_code == ErrorCode.NONE
    ]
