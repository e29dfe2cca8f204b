"""Properties that every assignment must have, and the extra guarantees of each assignor."""

from collections import Counter
from itertools import combinations
from math import ceil
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.groups.consumer.assignors import (
    ASSIGNORS,
    AssignableTopic,
    MemberSubscription,
    Targets,
    assign_range,
    assign_uniform,
)
from kavka.broker.groups.consumer.member import TopicIdPartition
from kavka.broker.groups.consumer.steps import at_once

NAMES = ["a", "b", "c", "d"]
TOPICS = st.dictionaries(st.sampled_from(NAMES), st.integers(0, 9)).map(
    lambda sizes: {name: AssignableTopic(name.encode(), size) for name, size in sizes.items()}
)
SLOTS = st.frozensets(
    st.builds(
        TopicIdPartition, st.sampled_from([name.encode() for name in NAMES]), st.integers(0, 9)
    )
)
SUBSCRIPTIONS = st.dictionaries(
    st.text("mnop", min_size=1, max_size=3),
    st.builds(
        MemberSubscription,
        st.frozensets(st.sampled_from(NAMES), min_size=1),
        st.none() | st.sampled_from("xyz"),
        SLOTS,
    ),
    max_size=8,
)


def sizes(targets: Targets) -> list[int]:
    return sorted(len(slots) for slots in targets.values())


@pytest.mark.parametrize("name", ASSIGNORS)
@settings(deadline=None)
@given(subscriptions=SUBSCRIPTIONS, topics=TOPICS)
def test_each_subscribed_partition_is_assigned_to_one_subscriber(
    name: str, subscriptions: dict[str, MemberSubscription], topics: dict[str, AssignableTopic]
) -> None:
    targets = at_once(ASSIGNORS[name](subscriptions, topics))
    assert targets.keys() == subscriptions.keys()
    names = {topic.topic_id: topic_name for topic_name, topic in topics.items()}
    given_out = [slot for slots in targets.values() for slot in slots]
    assert len(given_out) == len(set(given_out))
    for member_id, slots in targets.items():
        assert {names[slot.topic_id] for slot in slots} <= subscriptions[member_id].topics
    read = set().union(*(subscription.topics for subscription in subscriptions.values()))
    assert set(given_out) == {
        TopicIdPartition(topic.topic_id, partition)
        for topic_name, topic in topics.items()
        if topic_name in read
        for partition in range(topic.partitions)
    }
    assert at_once(ASSIGNORS[name](dict(reversed(subscriptions.items())), topics)) == targets


@settings(deadline=None)
@given(subscriptions=SUBSCRIPTIONS, topics=TOPICS)
def test_uniform_assignment_is_balanced_and_sticky(
    subscriptions: dict[str, MemberSubscription], topics: dict[str, AssignableTopic]
) -> None:
    targets = at_once(assign_uniform(subscriptions, topics))
    names = {topic.topic_id: name for name, topic in topics.items()}
    for one, other in combinations(subscriptions, 2):
        for rich, poor in ((one, other), (other, one)):
            could_move = any(
                names[slot.topic_id] in subscriptions[poor].topics for slot in targets[rich]
            )
            assert not could_move or len(targets[rich]) - len(targets[poor]) < 2
    again = {
        m: subscription._replace(before=targets[m]) for m, subscription in subscriptions.items()
    }
    assert at_once(assign_uniform(again, topics)) == targets, "a balanced assignment is unchanged"


@settings(deadline=None)
@given(
    count=st.integers(1, 6),
    topics=TOPICS,
    leaves=st.integers(0, 5),
)
def test_uniform_assignor_moves_as_few_partitions_as_possible(
    count: int, topics: dict[str, AssignableTopic], leaves: int
) -> None:
    subscription = MemberSubscription(frozenset(NAMES))
    before = at_once(assign_uniform({str(n): subscription for n in range(count)}, topics))
    staying = [m for m in before if m != str(leaves)]
    if not staying:
        return
    after = at_once(
        assign_uniform({m: subscription._replace(before=before[m]) for m in staying}, topics)
    )
    for member_id in staying:
        assert after[member_id] >= before[member_id], "remaining members keep their partitions"


def test_new_member_takes_only_its_share() -> None:
    topics = {"a": AssignableTopic(b"a", 9)}
    subscription = MemberSubscription(frozenset("a"))
    before = at_once(assign_uniform({"x": subscription, "y": subscription}, topics))
    assert sizes(before) == [4, 5]
    subscriptions = {m: subscription._replace(before=before[m]) for m in before}
    after = at_once(assign_uniform({**subscriptions, "z": subscription}, topics))
    assert sizes(after) == [3, 3, 3]
    assert after["x"] < before["x"]
    assert after["y"] < before["y"]


def rebalance(
    members: dict[str, MemberSubscription], partitions: dict[str, int]
) -> dict[str, Counter[str]]:
    """Update the members' assignments, and return how much of each topic each member has."""
    topics = {name: AssignableTopic(name.encode(), count) for name, count in partitions.items()}
    shares = {}
    for name, target in at_once(assign_uniform(members, topics)).items():
        before = members[name].before
        assert target <= before or target >= before, "no member trades partitions"
        members[name] = members[name]._replace(before=target)
        shares[name] = Counter(each.topic_id.decode() for each in target)
    return shares


def test_each_topic_stays_spread_while_members_join_and_leave() -> None:
    for seed in range(50):
        rng = Random(seed)
        partitions = {name: rng.choice([1, 2, 6, 12, 30]) for name in NAMES}
        members: dict[str, MemberSubscription] = {}
        for number in rng.sample(range(100), 15):
            if len(members) > 1 and rng.random() < 0.4:
                del members[rng.choice(list(members))]
            else:
                members[str(number)] = MemberSubscription(frozenset(NAMES))
            for share in rebalance(members, partitions).values():
                for name, count in share.items():
                    assert count <= ceil(partitions[name] / len(members)) + 1, seed


def test_members_that_each_give_up_one_partition_choose_different_topics() -> None:
    partitions = dict.fromkeys(NAMES, 4)
    members = dict.fromkeys("mnop", MemberSubscription(frozenset(NAMES)))
    rebalance(members, partitions)
    members["new"] = MemberSubscription(frozenset(NAMES))
    assert list(rebalance(members, partitions)["new"].values()) == [1, 1, 1]


def test_shared_topics_are_spread_although_subscriptions_differ() -> None:
    partitions = {"a": 6, "b": 6, "c": 4}
    members = {"old": MemberSubscription(frozenset("ab"))}
    rebalance(members, partitions)
    members["new"] = MemberSubscription(frozenset("abc"))
    assert rebalance(members, partitions)["new"] == {"a": 2, "b": 2, "c": 4}


def test_range_assignor_co_partitions_topics() -> None:
    topics = {
        "a": AssignableTopic(b"a", 7),
        "b": AssignableTopic(b"b", 7),
        "c": AssignableTopic(b"c", 1),
    }
    both = frozenset({"a", "b"})
    subscriptions = {
        "m2": MemberSubscription(both),
        "m1": MemberSubscription(both | {"c"}),
        "m0": MemberSubscription(both, "static"),
    }
    targets = at_once(assign_range(subscriptions, topics))
    assert {
        m: sorted(s.partition for s in t if s.topic_id == b"a") for m, t in targets.items()
    } == {
        "m0": [0, 1, 2],
        "m1": [3, 4],
        "m2": [5, 6],
    }
    for slots in targets.values():
        of = {t: {s.partition for s in slots if s.topic_id == t} for t in (b"a", b"b")}
        assert of[b"a"] == of[b"b"]
    assert TopicIdPartition(b"c", 0) in targets["m1"]
