"""A consumer group member, and the reconciliation of its assignment (KIP-848).

Reconciliation moves a member towards its target assignment, one heartbeat at a time (Kafka's
``CurrentAssignmentBuilder``). The member first revokes the partitions that are not in its target.
Only then does it advance to the target epoch and receive new partitions, each as soon as the
previous owner has released it.
"""

from collections.abc import Callable, Container, Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Final, NamedTuple

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2
"""Special member epochs in a heartbeat: join, leave, and a static member's temporary leave."""


class TopicIdPartition(NamedTuple):
    """A partition identified by topic id, so that it differs from a recreated topic's partition."""

    topic_id: bytes
    partition: int


type PartitionSet = frozenset[TopicIdPartition]

NO_PARTITIONS: Final[PartitionSet] = frozenset()


def by_topic(assigned: PartitionSet) -> dict[bytes, list[int]]:
    """Group partition numbers by topic id, both in ascending order."""
    topics: dict[bytes, list[int]] = {}
    for topic_id, partition in sorted(assigned):
        topics.setdefault(topic_id, []).append(partition)
    return topics


class MemberState(IntEnum):
    """A member's reconciliation state. The values are stored in ``__consumer_offsets``.

    * STABLE: the member has the whole target assignment of its epoch.
    * UNREVOKED: the member must revoke partitions before it can advance.
    * UNRELEASED: the member is waiting for other members to release partitions.
    """

    STABLE = 0
    UNREVOKED = 1
    UNRELEASED = 2


class ClassicMemberInfo(NamedTuple):
    """JoinGroup metadata of a classic-protocol member in a consumer group.

    ``protocols`` holds (name, subscription) pairs in order of preference.
    """

    session_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]


class ConsumerMember(NamedTuple):
    """Immutable state of one member of a consumer group."""

    member_id: str
    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    names: frozenset[str] = frozenset()
    regex: str | None = None
    topics: frozenset[str] = frozenset()
    """The subscribed topics: those in ``names`` plus those that match ``regex``."""
    assignor: str | None = None
    rebalance_timeout_ms: int = -1
    classic: ClassicMemberInfo | None = None
    epoch: int = JOIN_EPOCH
    previous_epoch: int = LEAVE_EPOCH
    state: MemberState = MemberState.STABLE
    assigned: PartitionSet = NO_PARTITIONS
    revoking: PartitionSet = NO_PARTITIONS
    """Partitions that the member must revoke and has not yet reported as revoked."""
    assignment_epochs: Mapping[TopicIdPartition, int] = MappingProxyType({})
    """The epoch at which each held partition was assigned to the member (KIP-1251)."""

    @property
    def holds(self) -> PartitionSet:
        """The partitions that the member has been assigned or is still revoking.

        No other member can be given these partitions.
        """
        return self.assigned | self.revoking


def reconcile(
    member: ConsumerMember,
    target: PartitionSet,
    target_epoch: int,
    owned: PartitionSet | None,
    is_free: Callable[[TopicIdPartition], bool],
) -> ConsumerMember:
    """Move a member towards its target assignment, and return the member's new state.

    If nothing changes, the result is ``member`` itself. ``owned`` is the set of partitions that the
    member's heartbeat reports, or None if the heartbeat omits them. ``is_free`` returns True for a
    partition that no member holds.
    """
    if member.state is MemberState.STABLE and member.epoch == target_epoch:
        return member
    if member.state is MemberState.UNREVOKED and _may_still_own(member.revoking, owned):
        return member
    assigned = member.assigned & target
    revoking = member.assigned - assigned
    if revoking and _may_still_own(revoking, owned):
        return _replaced(member, member.epoch, MemberState.UNREVOKED, assigned, revoking)
    pending = target - assigned
    free = frozenset(
        topic_partition
        for topic_partition in pending
        if is_free(topic_partition) or topic_partition in member.revoking
    )
    state = MemberState.STABLE if free == pending else MemberState.UNRELEASED
    return _replaced(member, target_epoch, state, assigned | free, NO_PARTITIONS)


def revoke_unsubscribed(member: ConsumerMember, topic_ids: Container[bytes]) -> ConsumerMember:
    """Make the member revoke its partitions of all topics that are not in ``topic_ids``."""
    dropped = frozenset(
        topic_partition
        for topic_partition in member.assigned
        if topic_partition.topic_id not in topic_ids
    )
    if not dropped:
        return member
    return member._replace(assigned=member.assigned - dropped, revoking=member.revoking | dropped)


def _may_still_own(revoking: PartitionSet, owned: PartitionSet | None) -> bool:
    return owned is None or not revoking.isdisjoint(owned)


def _replaced(
    member: ConsumerMember,
    epoch: int,
    state: MemberState,
    assigned: PartitionSet,
    revoking: PartitionSet,
) -> ConsumerMember:
    if (epoch, state, assigned, revoking) == (
        member.epoch,
        member.state,
        member.assigned,
        member.revoking,
    ):
        return member
    previous = member.epoch if epoch != member.epoch else member.previous_epoch
    kept = member.assigned
    return member._replace(
        epoch=epoch,
        previous_epoch=previous,
        state=state,
        assigned=assigned,
        revoking=revoking,
        assignment_epochs={
            topic_partition: member.assignment_epochs[topic_partition]
            if topic_partition in kept
            else epoch
            for topic_partition in assigned | revoking
        },
    )
