"""A broker's change counts in ZooKeeper, and what they say about a log directory.

A count is stored in ZooKeeper first and then on the disks, each time with the directory's
generation. ZooKeeper therefore *knows* every pair that a directory has got from it. Any other pair
is from another copy of ZooKeeper, however far the broker has counted on other disks since.
"""

from collections.abc import Collection, Mapping
from typing import Final, Protocol

from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.znodes import ChangeCountNode

_GENERATIONS_KEPT: Final = 500  # about 15 kB, which each increase writes

NO_COUNTS: Final = ChangeCountNode("", 0, {})


class Counted(Protocol):
    """A log directory, or a survey's description of one."""

    @property
    def change_count(self) -> int: ...

    @property
    def counted_in(self) -> int: ...


async def stored_counts(store: MetadataStore, broker_id: int) -> ChangeCountNode:
    """Return a broker's change counts, or ``NO_COUNTS``. Raises StoreError."""
    path = znodes.change_count_path(broker_id)
    try:
        return znodes.decode_change_count(path, (await store.get(path))[0])
    except NoNode:
        return NO_COUNTS


def is_behind(on_disk: int, stored: int) -> bool:
    """Return whether a disk's change count shows that it is an older copy."""
    return on_disk < stored - 1  # the last increase may have missed the disk


def is_known(directory: Counted, stored: ChangeCountNode) -> bool:
    """Return whether a directory has counted no change that this ZooKeeper lacks."""
    return directory.change_count <= stored.by_generation.get(directory.counted_in, 0)


def with_counts(
    stored: ChangeCountNode, cluster_id: str, counts: Mapping[int, int], kept: Collection[int] = ()
) -> ChangeCountNode:
    """Return a node that also knows ``counts``, which are by generation. No count decreases.

    A full node forgets its oldest generations, except for those that are ``kept``.
    """
    known = {**stored.by_generation}
    for generation, count in counts.items():
        known[generation] = max(count, known.get(generation, 0))
    oldest_first = sorted(known.keys() - {*counts, *kept}, key=known.__getitem__)
    excess = max(0, len(known) - _GENERATIONS_KEPT)
    for generation in oldest_first[:excess]:
        del known[generation]
    return ChangeCountNode(cluster_id, max([stored.latest, *counts.values()]), known)
