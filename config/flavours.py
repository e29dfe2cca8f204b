"""Instance sizes (flavours), with their limits and recommended loads.

``instance.flavour`` selects a size. The limits apply to a whole cluster and are shared among its
brokers. Without a flavour there are no limits.
"""

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig


class Flavour(NamedTuple):
    """An instance size, named after its bandwidth."""

    name: str
    brokers: int
    bandwidth: int
    """Maximum traffic in each direction, in MB/s (10^6 bytes)."""
    vcpus: int  # per broker
    memory_gb: int  # per broker
    partitions: int
    """Maximum number of partitions across all topics, not counting replicas."""
    connections: int
    """Maximum number of client connections."""
    groups: int
    """Recommended maximum number of consumer groups."""
    business_flow: int
    """Recommended maximum traffic in MB/s: 70% of the bandwidth."""
    messages_per_second: int  # 1 KB messages; a guideline, not a limit
    synchronous_messages_per_second: Mapping[str, int]
    """Message rate when every message is flushed before it is acknowledged, by disk class."""
    storage_gb: range
    """Allowed total disk size of all brokers."""

    def connections_of(self, brokers: float) -> int:
        """Return one broker's share of the connection limit, if ``brokers`` share it equally."""
        return math.ceil(self.connections / max(brokers, 1))

    def bytes_per_second_of(self, brokers: float) -> float:
        """Return one broker's share of the bandwidth, if ``brokers`` share it equally."""
        return self.bandwidth * 1_000_000 / max(brokers, 1)


_STORAGE_GB_MAX: Final = 90_000
_DISKS: Final = ("high", "ultra")


def _flavour(
    bandwidth: int,
    brokers: int,
    node: tuple[int, int],
    partitions: int,
    connections: int,
    groups: int,
    messages: int,
    synchronous: tuple[int, int],
    storage_from: int,
) -> Flavour:
    return Flavour(
        name=str(bandwidth),
        brokers=brokers,
        bandwidth=bandwidth,
        vcpus=node[0],
        memory_gb=node[1],
        partitions=partitions,
        connections=connections,
        groups=groups,
        business_flow=bandwidth * 7 // 10,
        messages_per_second=messages,
        synchronous_messages_per_second=dict(zip(_DISKS, synchronous, strict=True)),
        storage_gb=range(storage_from, _STORAGE_GB_MAX + 1),
    )


FLAVOURS: Final[Mapping[str, Flavour]] = {
    flavour.name: flavour
    for flavour in (
        _flavour(100, 3, (2, 4), 300, 3_000, 60, 100_000, (60_000, 80_000), 600),
        _flavour(300, 3, (4, 8), 900, 10_000, 300, 300_000, (150_000, 200_000), 1_200),
        _flavour(600, 4, (8, 16), 1_800, 20_000, 600, 600_000, (300_000, 300_000), 2_400),
        _flavour(1_200, 8, (8, 16), 1_800, 20_000, 600, 1_200_000, (400_000, 400_000), 4_800),
    )
}
"""The instance sizes, by name. A flavour's name is its bandwidth in MB/s."""


def flavour_of(config: "BrokerConfig") -> Flavour | None:
    """Return the instance size that ``instance.flavour`` selects, or None if it is not set."""
    return FLAVOURS.get(config.get_str("instance.flavour"))
