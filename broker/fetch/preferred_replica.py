"""The preferred read replica (KIP-392): consumers fetch from a replica in their own rack."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from kavka.replication.partitions.partition import Partition

if TYPE_CHECKING:
    from kavka.replication.metadata import BrokerInfo

FIRST_VERSION: Final = 11  # of Fetch: the first with a rack id


class ReplicaSelector:
    """The replica selection for one Fetch request (Kafka's ``RackAwareReplicaSelector``)."""

    __slots__ = ("_rack_members",)

    def __init__(self, rack: str, brokers: "Iterable[BrokerInfo]") -> None:
        """Create the selector. ``rack`` is the client's rack, which may be empty."""
        self._rack_members = {each.id for each in brokers if each.rack == rack} if rack else set()

    def may_redirect(self, node_id: int) -> bool:
        """Return whether the client's rack has brokers, and ``node_id`` is not one of them."""
        return bool(self._rack_members) and node_id not in self._rack_members

    def select(self, partition: Partition, offset: int) -> int | None:
        """Return the broker id of the follower from which the client should fetch ``offset``.

        The choice is the most caught-up in-sync follower that is in the client's rack and has the
        offset. Return None if no follower qualifies, if this broker is in the client's rack itself,
        or if this broker is not the leader.
        """
        in_rack = self._rack_members
        if not partition.is_leader or not self.may_redirect(partition.node_id):
            return None
        candidates = [
            remote
            for remote in partition.remotes.values()
            if remote.broker_id in in_rack
            and remote.broker_id in partition.isr.members
            and remote.log_start_offset <= offset <= remote.log_end_offset
        ]
        if not candidates:
            return None
        best = max(candidates, key=lambda each: (each.log_end_offset, each.last_caught_up))
        return best.broker_id
