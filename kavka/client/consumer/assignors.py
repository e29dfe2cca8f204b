"""The assignors that the leader of a classic consumer group runs."""

from collections.abc import Mapping, Sequence
from itertools import cycle

from kavka.protocol.topics import TopicPartition

Subscriptions = Mapping[str, Sequence[str]]
"""The topics of each member."""
Assignments = dict[str, dict[str, list[int]]]
"""The partitions of each member, by topic."""


def assign(
    assignor: str,
    subscriptions: Subscriptions,
    counts: Mapping[str, int],
    owners: Mapping[TopicPartition, str],
) -> Assignments:
    """Run an assignor. ``counts`` holds the partition count of each subscribed topic.

    ``owners`` has the partitions that cooperative members are still reading (KIP-429). Such a
    partition moves in two rebalances: nobody gets it until its owner has given it up.
    """
    if assignor == "range":
        return assign_ranges(subscriptions, counts)
    tps = [TopicPartition(name, index) for name in sorted(counts) for index in range(counts[name])]
    if assignor == "roundrobin":
        members = cycle(sorted(subscriptions))
        chosen = {tp: next(m for m in members if tp.topic in subscriptions[m]) for tp in tps}
    else:
        chosen = _sticky(subscriptions, tps, owners)
    assigned: Assignments = {member: {} for member in subscriptions}
    for tp, member in sorted(chosen.items()):
        if assignor != "cooperative-sticky" or owners.get(tp, member) == member:
            assigned[member].setdefault(tp.topic, []).append(tp.partition)
    return assigned


def _sticky(
    subscriptions: Subscriptions, tps: list[TopicPartition], owners: Mapping[TopicPartition, str]
) -> dict[TopicPartition, str]:
    """Leave partitions with their owners, as far as balance allows."""
    load = dict.fromkeys(sorted(subscriptions), 0)

    def least_loaded(tp: TopicPartition) -> str:
        return min((m for m in load if tp.topic in subscriptions[m]), key=load.__getitem__)

    chosen = {}
    for tp in sorted(tps, key=lambda tp: tp not in owners):
        stays = tp in owners and tp.topic in subscriptions[owners[tp]]
        chosen[tp] = owners[tp] if stays else least_loaded(tp)
        load[chosen[tp]] += 1
    has_moved = True
    while has_moved:
        has_moved = False
        for tp in reversed(chosen):  # those without an owner first
            source, target = chosen[tp], least_loaded(tp)
            if load[source] > load[target] + 1:
                load[source] -= 1
                load[target] += 1
                chosen[tp], has_moved = target, True
    return chosen


def assign_ranges(subscriptions: Subscriptions, counts: Mapping[str, int]) -> Assignments:
    """Split each topic into one range per subscriber, like Kafka's ``RangeAssignor``."""
    assigned: Assignments = {member: {} for member in subscriptions}
    for topic, count in sorted(counts.items()):
        members = sorted(member for member, topics in subscriptions.items() if topic in topics)
        start = 0
        for index, member in enumerate(members):
            size = count // len(members) + (index < count % len(members))
            if size:
                assigned[member][topic] = list(range(start, start + size))
            start += size
    return assigned
