"""The choice of the partitions that move, once each member's number of partitions is known.

Topics differ in traffic, so each member should get a part of every topic. Kafka considers only the
totals. Stickiness comes first: a member either gives up partitions or takes some, never both.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from heapq import heapify, heappop, heappush
from typing import Final

from kavka.broker.groups.consumer.loads import MemberLoads, MemberSet
from kavka.broker.groups.consumer.steps import Steps

UNASSIGNED: Final = -1
PARTITION_COST: Final = 3


class TopicShares:
    """The partitions of one topic, by member number."""

    __slots__ = ("free", "held", "size")

    def __init__(self, owners: Sequence[int]) -> None:
        self.size = len(owners)
        self.held: dict[int, list[int]] = {}
        for partition, owner in enumerate(owners):
            self.held.setdefault(owner, []).append(partition)
        self.free = self.held.pop(UNASSIGNED, [])


def spread(topics: Sequence[TopicShares], quotas: Mapping[int, int]) -> Steps[None]:
    """Give each member its quota of the partitions of ``topics``, which have the same subscribers.

    The quotas must add up to the number of partitions. A member without a quota gets nothing.
    """
    topics_of: dict[int, list[TopicShares]] = {}
    missing = Counter(quotas)
    for topic in topics:
        for member, partitions in topic.held.items():
            topics_of.setdefault(member, []).append(topic)
            missing[member] -= len(partitions)
        yield len(topic.held)
    total = sum(quotas.values())
    for member, count in sorted(missing.items()):
        if count < 0:
            yield from _release(member, topics_of[member], quotas.get(member, 0), total)
    takers = _Takers({member: count for member, count in missing.items() if count > 0})
    # The last topic goes to whichever members still lack partitions, which skews a large one least.
    for topic in sorted(topics, key=lambda topic: topic.size):
        if topic.free:
            takers.take(topic)
            yield topic.size * PARTITION_COST


def _release(member: int, topics: Sequence[TopicShares], quota: int, total: int) -> Steps[None]:
    """Free a member's partitions beyond its quota, from the topics of which it has too many."""

    def rank(index: int) -> tuple[int, float, int]:
        topic = topics[index]
        fair_share = topic.size * quota // total
        excess = len(topic.held[member]) - fair_share
        # Without this, all members would free the same topic, and a new member would get only that.
        freed = (len(topic.free) + 0.5) / topic.size
        return -excess, freed, index

    queue = [rank(index) for index in range(len(topics))]
    heapify(queue)
    yield len(topics)
    surplus = sum(len(topic.held[member]) for topic in topics) - quota
    for _ in range(surplus):
        _, _, index = heappop(queue)
        topic = topics[index]
        topic.free.append(topic.held[member].pop())
        heappush(queue, rank(index))
        yield PARTITION_COST


class _Takers:
    """The members that are below their quotas. A *taker* is an index into them."""

    def __init__(self, missing: Mapping[int, int]) -> None:
        self._members = sorted(missing)
        self._taker_of = {member: taker for taker, member in enumerate(self._members)}
        self._missing = MemberLoads(missing[member] for member in self._members)
        self._unfilled: MemberSet = (1 << len(missing)) - 1

    def take(self, topic: TopicShares) -> None:
        """Assign the free partitions of a topic, in contiguous ranges."""
        for taker, partition in zip(sorted(self._choose(topic)), sorted(topic.free), strict=True):
            topic.held.setdefault(self._members[taker], []).append(partition)
        topic.free.clear()

    def _choose(self, topic: TopicShares) -> list[int]:
        """Return a taker per free partition: who has least of the topic, and then lacks most."""
        missing = self._missing.counts
        without_topic = self._unfilled  # not queued, which would visit all takers for each topic
        queue: list[tuple[int, int, int]] = []
        for member, partitions in topic.held.items():
            taker = self._taker_of.get(member)
            if taker is not None and missing[taker]:
                without_topic ^= 1 << taker
                heappush(queue, (len(partitions), -missing[taker], taker))
        chosen = []
        for _ in topic.free:
            if without_topic:
                held = 0
                taker = self._missing.most_loaded(without_topic)
                without_topic ^= 1 << taker
            else:
                held, _, taker = heappop(queue)
            chosen.append(taker)
            self._missing.add(taker, -1)
            if missing[taker]:
                heappush(queue, (held + 1, -missing[taker], taker))
            else:
                self._unfilled ^= 1 << taker
        return chosen
