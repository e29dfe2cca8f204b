"""Server-side assignors of the consumer protocol: ``range`` and ``uniform``.

Both are deterministic pure functions. They take each member's subscription and previous target
assignment, and the partition count of each topic. Subscribed topics that do not exist are ignored.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from kavka.broker.groups.consumer.loads import MemberLoads, MemberSet
from kavka.broker.groups.consumer.member import NO_PARTITIONS, PartitionSet, TopicIdPartition
from kavka.broker.groups.consumer.steps import Steps


class AssignableTopic(NamedTuple):
    """The id and partition count of an existing topic."""

    topic_id: bytes
    partitions: int


class MemberSubscription(NamedTuple):
    """An assignor's input for one member: its topics and its previous target assignment."""

    topics: frozenset[str]
    instance_id: str | None = None
    before: PartitionSet = NO_PARTITIONS


Subscriptions = Mapping[str, MemberSubscription]
Topics = Mapping[str, AssignableTopic]
Targets = dict[str, PartitionSet]

_UNASSIGNED: Final = -1
_PARTITION_COST: Final = 3


def assign_range(subscriptions: Subscriptions, topics: Topics) -> Steps[Targets]:
    """Split each topic into one contiguous range per subscriber (Kafka's ``RangeAssignor``).

    If the partitions do not divide evenly, the first subscribers get one more. Subscribers are
    ordered by instance id, then by member id. Topics with the same partition count and subscribers
    are therefore co-partitioned: equal partition numbers go to the same member.
    """
    found: dict[str, set[TopicIdPartition]] = {member_id: set() for member_id in subscriptions}
    in_order = sorted(
        subscriptions, key=lambda member_id: _static_first(member_id, subscriptions[member_id])
    )
    members = [(member_id, subscriptions[member_id].topics) for member_id in in_order]
    for name, topic in topics.items():
        yield (1 + topic.partitions) * _PARTITION_COST
        all_subscribers = (member_id for member_id, names in members if name in names)
        subscribers = list(islice(all_subscribers, topic.partitions))  # any others get nothing
        if not subscribers:
            continue
        size, longer = divmod(topic.partitions, len(subscribers))
        start = 0
        for number, member_id in enumerate(subscribers):
            end = start + size + (number < longer)
            found[member_id].update(TopicIdPartition(topic.topic_id, p) for p in range(start, end))
            start = end
    return {member_id: frozenset(partitions) for member_id, partitions in found.items()}


def _static_first(member_id: str, subscription: MemberSubscription) -> tuple[bool, str, str]:
    return subscription.instance_id is None, subscription.instance_id or "", member_id


def assign_uniform(subscriptions: Subscriptions, topics: Topics) -> Steps[Targets]:
    """Balance partitions evenly with as few moves as possible (Kafka's ``UniformAssignor``).

    If subscriptions differ, equal partition counts may be impossible. Partitions are then moved
    until no member can take a partition from a member that has at least two partitions more.
    """
    if not subscriptions:
        return {}
    if len({subscription.topics for subscription in subscriptions.values()}) == 1:
        return (yield from _assign_homogeneous(subscriptions, topics))
    return (yield from _assign_heterogeneous(subscriptions, topics))


def _assign_homogeneous(subscriptions: Subscriptions, topics: Topics) -> Steps[Targets]:
    """Assign partitions to members that all have the same subscription.

    Each member gets an equal share of the partitions. Any left over go first to members that
    already own more than that share.
    """
    subscribed = next(iter(subscriptions.values())).topics
    unassigned = {
        TopicIdPartition(topic.topic_id, partition)
        for name, topic in topics.items()
        if name in subscribed
        for partition in range(topic.partitions)
    }
    yield len(unassigned)
    quota, remainder = divmod(len(unassigned), len(subscriptions))
    targets: dict[str, set[TopicIdPartition]] = {}
    short: list[str] = []
    for member_id in sorted(
        subscriptions, key=lambda m: (-len(subscriptions[m].before & unassigned), m)
    ):
        kept = sorted(subscriptions[member_id].before & unassigned)
        may_keep = quota + 1 if remainder and len(kept) > quota else quota
        if may_keep > quota:
            remainder -= 1
        targets[member_id] = set(kept[:may_keep])
        unassigned -= targets[member_id]
        if len(targets[member_id]) < quota or (remainder and len(targets[member_id]) == quota):
            short.append(member_id)
        yield len(kept) * _PARTITION_COST
    # Sort by partition number first, so that each topic is spread over the members.
    free = iter(
        sorted(
            unassigned,
            key=lambda topic_partition: (topic_partition.partition, topic_partition.topic_id),
        )
    )
    for member_id in short:
        while len(targets[member_id]) < quota:
            targets[member_id].add(next(free))
    for member_id, topic_partition in zip(
        (m for m in short if len(targets[m]) == quota), free, strict=False
    ):
        targets[member_id].add(topic_partition)
    return {member_id: frozenset(targets[member_id]) for member_id in subscriptions}


class _TopicPlan:
    """The assignment of one topic while it is computed. Members are numbered in order of id."""

    __slots__ = ("cost", "holders", "owners", "subscribers", "topic_id")

    def __init__(self, topic: AssignableTopic, subscribers: MemberSet) -> None:
        self.topic_id = topic.topic_id
        self.cost = topic.partitions * _PARTITION_COST  # of one pass over the topic
        self.subscribers = subscribers
        self.owners = [_UNASSIGNED] * topic.partitions  # by partition
        self.holders: MemberSet = 0  # the members in ``owners``

    def give(self, partition: int, member: int) -> None:
        self.owners[partition] = member
        self.holders |= 1 << member

    def assign_rest(self, loads: MemberLoads) -> None:
        """Give each unassigned partition to the least loaded subscriber."""
        for partition, owner in enumerate(self.owners):
            if owner == _UNASSIGNED:
                taker = loads.least_loaded(self.subscribers)
                self.give(partition, taker)
                loads.add(taker, 1)

    def balance(self, loads: MemberLoads) -> bool:
        """Move partitions from the most loaded subscribers to the least loaded ones.

        Moving stops when the loads differ by less than two. Returns whether any partition was
        moved. The loop always ends, because each move reduces the sum of the squared loads.
        """
        held: dict[int, list[int]] = {}  # built at the first move, since most topics need none
        while True:
            giver = loads.most_loaded(self.holders)
            taker = loads.least_loaded(self.subscribers)
            if loads.counts[giver] - loads.counts[taker] < 2:
                return bool(held)
            held = held or self._partitions_by_owner()
            # A taker never gets far enough ahead to become a giver, so its list needs no update.
            self.give(held[giver].pop(), taker)
            if not held[giver]:
                self.holders ^= 1 << giver
            loads.add(giver, -1)
            loads.add(taker, 1)

    def _partitions_by_owner(self) -> dict[int, list[int]]:
        held: dict[int, list[int]] = {}
        for partition, owner in enumerate(self.owners):
            held.setdefault(owner, []).append(partition)
        return held


def _assign_heterogeneous(subscriptions: Subscriptions, topics: Topics) -> Steps[Targets]:
    """Assign partitions to members whose subscriptions differ.

    Valid assignments are kept, the remaining partitions are assigned, and the result is balanced.
    """
    member_ids = sorted(subscriptions)
    members = [subscriptions[member_id] for member_id in member_ids]
    plans = yield from _empty_plans(members, topics)
    loads = yield from _keep_valid(members, plans)
    # Assign the topics with the fewest subscribers first, because they leave the least choice.
    for plan in sorted(plans, key=lambda plan: plan.subscribers.bit_count()):
        plan.assign_rest(loads)
        yield plan.cost
    moved = True
    while moved:
        moved = False
        for plan in plans:
            moved |= plan.balance(loads)
            yield plan.cost
    targets: dict[str, list[TopicIdPartition]] = {member_id: [] for member_id in subscriptions}
    for plan in plans:
        for partition, owner in enumerate(plan.owners):
            targets[member_ids[owner]].append(TopicIdPartition(plan.topic_id, partition))
        yield plan.cost
    return {member_id: frozenset(partitions) for member_id, partitions in targets.items()}


def _empty_plans(members: Sequence[MemberSubscription], topics: Topics) -> Steps[list[_TopicPlan]]:
    """Return a plan for each topic that has partitions and subscribers, in order of name."""
    by_subscription: dict[frozenset[str], MemberSet] = {}
    for number, member in enumerate(members):
        by_subscription[member.topics] = by_subscription.get(member.topics, 0) | 1 << number
    subscribers = dict.fromkeys(sorted(topics), 0)
    for names, alike in by_subscription.items():
        for name in names:
            if name in subscribers:
                subscribers[name] |= alike
        yield len(names)
    return [
        _TopicPlan(topics[name], found)
        for name, found in subscribers.items()
        if found and topics[name].partitions
    ]


def _keep_valid(
    members: Sequence[MemberSubscription], plans: Sequence[_TopicPlan]
) -> Steps[MemberLoads]:
    """Give members those previous partitions that they may still have, and return their loads."""
    by_id = {plan.topic_id: plan for plan in plans}
    counts = [0] * len(members)
    for number, member in enumerate(members):
        for topic_id, partition in member.before:
            plan = by_id.get(topic_id)
            if plan is None or not 0 <= partition < len(plan.owners):
                continue
            is_subscribed = plan.subscribers >> number & 1
            if is_subscribed and plan.owners[partition] == _UNASSIGNED:
                plan.give(partition, number)
                counts[number] += 1
        yield len(member.before)
    return MemberLoads(counts)


ASSIGNORS: Final[dict[str, Callable[[Subscriptions, Topics], Steps[Targets]]]] = {
    "uniform": assign_uniform,
    "range": assign_range,
}
