"""Whether a cluster is the one that a backup was taken from, or has replaced that one."""

from typing import NamedTuple

from kavka.client.copy.cluster import ClusterSide
from kavka.client.copy.manifest import Manifest, Snapshot
from kavka.client.copy.stored_access import Reading, is_denial
from kavka.protocol.errors import KafkaError


def mark(part: str, snapshot: Snapshot) -> str:
    """Return the mark of a cluster that has got the records, settings or secrets of a snapshot."""
    return f"{part}-{snapshot.id}-{snapshot.time_ms}"


class Lineage(NamedTuple):
    """The facts that tell a cluster from others. Only Kavka 2.0 and later give more than the id."""

    cluster_id: str
    reading: Reading | None = None
    topic_ids: frozenset[str] = frozenset()

    def is_origin_of(self, backup: Manifest) -> bool:
        """Return whether this is the cluster that a backup was last taken from.

        A replacement may have been given the old id, as containers are. It is younger, but so is
        rebuilt metadata, which keeps the ids of its topics.
        """
        if self.cluster_id != backup.cluster_id:
            return False
        if self.reading is None or self.has_ids_of(backup):
            return True
        assert backup.latest is not None
        return backup.latest.stored.created_ms == self.reading.created_ms

    def has_ids_of(self, backup: Manifest) -> bool:
        """Return whether ids alone show that this is the cluster of a backup."""
        if self.cluster_id != backup.cluster_id:
            return False
        latest = backup.latest
        if latest is None or latest.stored.created_ms is None:
            return True
        return any(each.topic_id in self.topic_ids for each in latest.topics.values())

    def has_replaced(self, backup: Manifest) -> bool:
        """Return whether all of a backup's latest snapshot was restored into this cluster."""
        latest = backup.latest
        if latest is None or self.reading is None:
            return False
        parts = ["records", "settings", *(["secrets"] if latest.stored.sealed else [])]
        return all(mark(part, latest) in self.reading.marks for part in parts)


async def lineage_of(cluster: ClusterSide) -> Lineage:
    """Ask a cluster. Raises KafkaError and BrokerUnavailable."""
    try:
        reading = await cluster.stored.read()
    except KafkaError as error:
        if not is_denial(error):
            raise
        reading = None
    if reading is None:
        return Lineage(cluster.cluster_id)
    return Lineage(cluster.cluster_id, reading, await _topic_ids(cluster))


async def lineage_of_source(cluster: ClusterSide, backup: Manifest) -> Lineage:
    """Ask only for ids if they suffice, so that records can be saved while ZooKeeper is down."""
    known = Lineage(cluster.cluster_id, topic_ids=await _topic_ids(cluster))
    return known if known.has_ids_of(backup) else await lineage_of(cluster)


async def _topic_ids(cluster: ClusterSide) -> frozenset[str]:
    return frozenset(filter(None, (await cluster.topic_ids()).values()))
