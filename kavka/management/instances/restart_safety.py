"""The check that a broker can be restarted without a partition falling below min ISR."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.metadata_views import confirmed_topics
from kavka.client.admin.topics import Topic
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr

_MIN_ISR: Final = "min.insync.replicas"


def hosted_partitions(topics: Iterable[Topic], *brokers: int) -> list[str]:
    """Return the names of the partitions that have a replica on one of the brokers."""
    return [
        f"{topic.name}-{each.index}"
        for topic in topics
        for each in topic.partitions
        if not set(brokers).isdisjoint(each.replicas)
    ]


async def restart_blocker(
    cluster: ClusterClient, *brokers: int, assume_in_sync: bool = False
) -> str | None:
    """Return the reason why the brokers cannot restart together now, or None if that is safe.

    With ``assume_in_sync``, every replica counts as an ISR member. This reveals the obstacles that
    would remain even after all replicas have caught up.
    """
    topics, min_isr = await _min_isr_by_topic(cluster)
    return next(_below_min_isr(topics, min_isr, *brokers, assume_in_sync=assume_in_sync), None)


async def _min_isr_by_topic(cluster: ClusterClient) -> tuple[list[Topic], Mapping[str, int]]:
    """Return all topics, and the ``min.insync.replicas`` of each."""
    topics = await confirmed_topics(cluster)
    found = await describe_configs(
        cluster, ConfigResource.TOPIC, [t.name for t in topics], only=[_MIN_ISR]
    )
    return topics, {
        name: next((int(each.value or 1) for each in settings if each.name == _MIN_ISR), 1)
        for name, settings in found.items()
        if not isinstance(settings, KafkaError)
    }


def _below_min_isr(
    topics: Iterable[Topic], min_isr: Mapping[str, int], *brokers: int, assume_in_sync: bool
) -> Iterator[str]:
    """Yield a message for each partition that would fall below min ISR without the brokers."""
    for topic in topics:
        for each in topic.partitions:
            if set(brokers).isdisjoint(each.replicas):
                continue
            # The effective min ISR is capped at the replication factor.
            least = min(min_isr.get(topic.name, 1), len(each.replicas))
            others = len(set(each.replicas if assume_in_sync else each.isr) - set(brokers))
            if others < least:
                tp = tr("partition %(index)s of %(topic)s", index=each.index, topic=topic.name)
                yield tr(
                    "%(partition)s would have %(count)s in-sync replicas, but writes require "
                    "%(minimum)s",
                    partition=tp,
                    count=others,
                    minimum=least,
                )
