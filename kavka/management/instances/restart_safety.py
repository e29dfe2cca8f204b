"""The check that a broker can be restarted without a partition falling below min ISR."""

from collections.abc import Iterable, Iterator, Mapping

from kavka.client.admin.metadata_views import confirmed_topics
from kavka.client.admin.min_isr import configured_min_isrs
from kavka.client.admin.topics import Topic
from kavka.client.connection import ClusterClient
from kavka.config.min_isr import effective_min_isr
from kavka.runtime.texts import tr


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
    topics = await confirmed_topics(cluster)
    min_isr = await configured_min_isrs(cluster, [each.name for each in topics])
    return next(_below_min_isr(topics, min_isr, *brokers, assume_in_sync=assume_in_sync), None)


def _below_min_isr(
    topics: Iterable[Topic], min_isr: Mapping[str, int | None], *brokers: int, assume_in_sync: bool
) -> Iterator[str]:
    """Yield a message for each partition that would fall below min ISR without the brokers."""
    for topic in topics:
        for each in topic.partitions:
            if set(brokers).isdisjoint(each.replicas):
                continue
            least = effective_min_isr(min_isr.get(topic.name, 1), len(each.replicas))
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
