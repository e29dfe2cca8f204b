"""The metadata of one particular broker.

Client libraries may ask any broker, not only the bootstrap server, so this sends its own request.
"""

from typing import NamedTuple

from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from tests.support.wire import WireClient


class Partition(NamedTuple):
    id: int
    leader: int
    replicas: list[int]
    isrs: list[int]


class Topic(NamedTuple):
    partitions: dict[int, Partition]


class Metadata(NamedTuple):
    cluster_id: str | None
    controller_id: int
    brokers: dict[int, str]  # advertised addresses by id
    topics: dict[str, Topic]


def read_metadata(port: int) -> Metadata | None:
    """Return the metadata of the broker at ``port``, or None if it does not serve any yet."""
    try:
        with WireClient(port) as client:
            response = client.call(MetadataRequest(topics=None), MetadataResponse, 2)
    except OSError:
        return None
    if not response.brokers:
        return None
    topics = {}
    for topic in response.topics:
        partitions = sorted(
            Partition(each.partition_index, each.leader_id, each.replica_nodes, each.isr_nodes)
            for each in topic.partitions
        )
        topics[topic.name] = Topic({each.id: each for each in partitions})
    brokers = {each.node_id: f"{each.host}:{each.port}" for each in response.brokers}
    return Metadata(response.cluster_id, response.controller_id, brokers, topics)
