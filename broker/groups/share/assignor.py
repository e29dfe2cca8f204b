"""The ``simple`` assignor of share groups (Kafka's ``SimpleAssignor``).

With M members and P partitions, each partition goes to ceil(M / P) members, and the members'
partition counts differ by at most one. Members keep their partitions where that balance allows it.
If subscriptions differ, each topic is balanced separately among its subscribers.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from kavka.broker.groups.consumer.assignors import Subscriptions, Targets
from kavka.broker.groups.consumer.member import PartitionSet, TopicIdPartition

NAME: Final = "simple"


def assign(subscriptions: Subscriptions, partitions: Mapping[str, PartitionSet]) -> Targets:
    """Return each member's target assignment, given the assignable partitions by topic name."""
    if len({subscription.topics for subscription in subscriptions.values()}) == 1:
        topics = next(iter(subscriptions.values())).topics
        pools = [(sorted(subscriptions), [p for name in topics for p in partitions.get(name, ())])]
    else:
        subscribers: dict[str, list[str]] = {}
        for member_id in sorted(subscriptions):
            for name in subscriptions[member_id].topics & partitions.keys():
                subscribers.setdefault(name, []).append(member_id)
        pools = [(members, list(partitions[name])) for name, members in subscribers.items()]
    targets: dict[str, list[TopicIdPartition]] = {member_id: [] for member_id in subscriptions}
    for members, pool in pools:
        if len(pool) == 1:  # all subscribers share it, so there is nothing to balance
            for member_id in members:
                targets[member_id].extend(pool)
        elif pool:
            before = {member_id: subscriptions[member_id].before for member_id in members}
            for member_id, assigned in _balance(before, sorted(pool)).items():
                targets[member_id].extend(assigned)
    return {member_id: frozenset(assigned) for member_id, assigned in targets.items()}


def _balance(
    before: Mapping[str, PartitionSet], pool: Sequence[TopicIdPartition]
) -> dict[str, set[TopicIdPartition]]:
    """Spread the partitions in ``pool`` evenly over the members; return each member's share.

    ``before`` maps each member id to the member's previous target assignment.
    """
    sharing = -(-len(before) // len(pool))
    base, extra = divmod(sharing * len(pool), len(before))
    vacancies = dict.fromkeys(pool, sharing)
    in_pool = frozenset(pool)
    previous = {member_id: sorted(held & in_pool) for member_id, held in before.items()}
    # The members that had the most partitions get the larger quotas, so that the fewest move.
    ranked = sorted(before, key=lambda member_id: -len(previous[member_id]))
    quotas = {member_id: base + (rank < extra) for rank, member_id in enumerate(ranked)}
    assigned: dict[str, set[TopicIdPartition]] = {member_id: set() for member_id in ranked}
    for member_id, held in assigned.items():
        for partition in previous[member_id]:
            if len(held) < quotas[member_id] and vacancies[partition]:
                held.add(partition)
                vacancies[partition] -= 1

    unfilled = deque(m for m in ranked if len(assigned[m]) < quotas[m])
    for partition, count in vacancies.items():
        for _ in range(count):
            member_id = next((m for m in unfilled if partition not in assigned[m]), unfilled[0])
            held = assigned[member_id]
            if partition in held:
                # Only members that already have this partition have room, so swap with another.
                other = next(each for each in assigned.values() if partition not in each)
                moved = min(other - held)
                other.remove(moved)
                other.add(partition)
                held.add(moved)
            else:
                held.add(partition)
            unfilled.remove(member_id)
            if len(held) < quotas[member_id]:
                unfilled.append(member_id)
    return assigned
