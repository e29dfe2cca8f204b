"""A broker's share of the limits that apply to a whole cluster, such as those of a flavour."""

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from kavka.protocol.topics import FACTOR_SETTINGS

if TYPE_CHECKING:
    from kavka.replication.metadata import MetadataCache


def share_divisor(replicas: Mapping[int, int], broker: int) -> float:
    """Return the number by which a broker divides a limit, given each live broker's replicas.

    Brokers with at least half of the usual number of replicas get equal shares. Emptier ones take
    less from them, but none gets less than it would if all counted equally.
    """
    everyone = max(len(replicas), 1)
    if not replicas.get(broker):
        return everyone
    counts = [count for count in replicas.values() if count]
    enough = sum(counts) / len(counts) / 2
    weights = {node: min(count / enough, 1) for node, count in replicas.items()}
    return min(sum(weights.values()) / weights[broker], everyone)


class LimitShare:
    """The :func:`share_divisor` of one broker, cached until the metadata changes."""

    def __init__(self, metadata: "MetadataCache", node_id: int) -> None:
        self._metadata = metadata
        self._node_id = node_id
        self._version = -1
        self._divisor = 1.0

    def divisor(self) -> float:
        """Return the number by which this broker divides a limit of the cluster."""
        metadata = self._metadata
        if self._version != metadata.version:
            counts = Counter(
                node
                for name, topic in metadata.topics.items()
                if name not in FACTOR_SETTINGS  # they have many partitions, and little traffic
                for partition in topic.partitions.values()
                for node in partition.replicas
            )
            live = {node: counts[node] for node in metadata.brokers}
            self._divisor = share_divisor(live, self._node_id)
            self._version = metadata.version
        return self._divisor
