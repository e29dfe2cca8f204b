"""Server-side assignors of the consumer protocol: ``range`` and ``uniform``.

Both are deterministic pure functions. They take each member's subscription and previous target
assignment, and the partition count of each topic. Subscribed topics that do not exist are ignored.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from kavka.broker.groups.consumer.loads import MemberLoads, MemberSet
from kavka.broker.groups.consumer.member import NO_PARTITIONS, PartitionSet, TopicIdPartition
from kavka.broker.groups.consumer.spread import PARTITION_COST, UNASSIGNED, TopicShares, spread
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
        yield (1 + topic.partitions) * PARTITION_COST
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

    Topics with the same subscribers form a *pool*. Balancing decides how many of a pool's
    partitions each member gets, and :func:`spread` decides which.
    """
    member_ids = sorted(subscriptions)
    members = [subscriptions[member_id] for member_id in member_ids]
    plans = yield from _empty_plans(members, topics)
    loads = yield from _keep_valid(members, plans)
    pools: dict[MemberSet, dict[bytes, TopicShares]] = {}
    for plan in plans:
        pools.setdefault(plan.subscribers, {})[plan.topic_id] = TopicShares(plan.owners)
        yield plan.cost
    everyone = (1 << len(members)) - 1
    if pools.keys() == {everyone}:
        quotas = {everyone: _equal_quotas(plans, loads)}
    else:
        quotas = yield from _balanced_quotas(plans, loads)
    targets: dict[str, list[TopicIdPartition]] = {member_id: [] for member_id in subscriptions}
    for subscribers, pool in pools.items():
        yield from spread(list(pool.values()), quotas[subscribers])
        for topic_id, shares in pool.items():
            for member, partitions in shares.held.items():
                target = targets[member_ids[member]]
                for partition in partitions:
                    target.append(TopicIdPartition(topic_id, partition))
            yield shares.size * PARTITION_COST
    return {member_id: frozenset(partitions) for member_id, partitions in targets.items()}


class _TopicPlan:
    """A trial assignment of one topic, for balancing. Members are numbered in order of id."""

    __slots__ = ("cost", "holders", "owners", "subscribers", "topic_id")

    def __init__(self, topic: AssignableTopic, subscribers: MemberSet) -> None:
        self.topic_id = topic.topic_id
        self.cost = topic.partitions * PARTITION_COST  # of one pass over the topic
        self.subscribers = subscribers
        self.owners = [UNASSIGNED] * topic.partitions  # by partition
        self.holders: MemberSet = 0  # the members in ``owners``

    def give(self, partition: int, member: int) -> None:
        self.owners[partition] = member
        self.holders |= 1 << member

    def assign_rest(self, loads: MemberLoads) -> None:
        """Give each unassigned partition to the least loaded subscriber."""
        for partition, owner in enumerate(self.owners):
            if owner == UNASSIGNED:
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
            held = held or TopicShares(self.owners).held
            # A taker never gets far enough ahead to become a giver, so its list needs no update.
            self.give(held[giver].pop(), taker)
            if not held[giver]:
                self.holders ^= 1 << giver
            loads.add(giver, -1)
            loads.add(taker, 1)


def _equal_quotas(plans: Sequence[_TopicPlan], loads: MemberLoads) -> Counter[int]:
    """Return equal partition counts. The remainder goes to the members that already own most."""
    owned = loads.counts
    quota, remainder = divmod(sum(len(plan.owners) for plan in plans), len(owned))
    by_load = sorted(range(len(owned)), key=lambda member: -owned[member])
    return Counter({member: quota + (rank < remainder) for rank, member in enumerate(by_load)})


def _balanced_quotas(
    plans: Sequence[_TopicPlan], loads: MemberLoads
) -> Steps[dict[MemberSet, Counter[int]]]:
    """Complete and balance the plans, and return the members' partition counts in each pool."""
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
    quotas: dict[MemberSet, Counter[int]] = defaultdict(Counter)
    for plan in plans:
        quotas[plan.subscribers].update(plan.owners)
        yield len(plan.owners)
    return quotas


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
            if is_subscribed and plan.owners[partition] == UNASSIGNED:
                plan.give(partition, number)
                counts[number] += 1
        yield len(member.before)
    return MemberLoads(counts)


ASSIGNORS: Final[dict[str, Callable[[Subscriptions, Topics], Steps[Targets]]]] = {
    "uniform": assign_uniform,
    "range": assign_range,
}
