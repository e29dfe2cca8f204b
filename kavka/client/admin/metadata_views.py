"""The comparison of all brokers' metadata, for decisions that must not rest on a stale copy.

Each broker serves the metadata that the controller last sent to it. A broker that the controller
cannot reach keeps listing old leaders and full ISRs.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from kavka.client.admin.topics import Partition, Topic, metadata, topics_of
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.wire_client import BrokerUnavailable

_SECONDS: Final = 5.0  # for each broker

Views = Mapping[int, MetadataResponse]
"""The metadata of each broker that responded, by broker id."""


async def confirmed_topics(cluster: ClusterClient) -> list[Topic]:
    """Return the visible topics, with the leaders and ISRs that :func:`reconcile` finds."""
    first = await metadata(cluster)
    nodes = [each.node_id for each in first.brokers]
    views = await read_views(cluster, nodes) if len(nodes) > 1 else {}
    return reconcile(controller_view(views) or first, views.values())


async def read_views(cluster: ClusterClient, nodes: Iterable[int]) -> Views:
    """Request the metadata of all topics from each of the brokers."""

    async def read(node: int) -> tuple[int, MetadataResponse | None]:
        request = MetadataRequest(topics=None, allow_auto_topic_creation=False)
        try:
            async with asyncio.timeout(_SECONDS):
                return node, await cluster.send(request, MetadataResponse, node, min_version=1)
        except KafkaError, BrokerUnavailable, TimeoutError:
            return node, None

    return {node: view for node, view in await asyncio.gather(*map(read, nodes)) if view}


def controller_view(views: Views) -> MetadataResponse | None:
    """Return the metadata of the controller that most brokers name, if it has responded."""
    named = Counter(each.controller_id for each in views.values() if each.controller_id in views)
    return views[named.most_common(1)[0][0]] if named else None


def reconcile(base: MetadataResponse, others: Iterable[MetadataResponse]) -> list[Topic]:
    """Return the topics of ``base``, each partition merged with its state in the other views."""
    topics = topics_of(base)
    for view in others:
        if view.topics != base.topics:
            seen = {(t.name, t.id, p.index): p for t in topics_of(view) for p in t.partitions}
            for topic in topics:
                topic.partitions[:] = (
                    merge(each, seen.get((topic.name, topic.id, each.index), each))
                    for each in topic.partitions
                )
    return topics


def merge(one: Partition, other: Partition) -> Partition:
    """Return the later of two states of a partition.

    Within a leader epoch their order is unknown, so only replicas in both ISRs count as in sync.
    """
    if one.leader_epoch is not None and other.leader_epoch not in (None, one.leader_epoch):
        return max(one, other, key=lambda each: each.leader_epoch or 0)
    return msgspec.structs.replace(one, isr=[each for each in one.isr if each in other.isr])


def differing(views: Views) -> set[tuple[int, tuple[object, ...]]]:
    """Return each broker with each partition state that only it or only the controller has."""

    def states(view: MetadataResponse) -> set[tuple[object, ...]]:
        return {
            (topic.name, each.partition_index, each.leader_id, frozenset(each.isr_nodes))
            for topic in view.topics
            for each in topic.partitions
        }

    controller = controller_view(views)
    if controller is None:
        return set()
    current = states(controller)
    return {(node, state) for node, view in views.items() for state in states(view) ^ current}
