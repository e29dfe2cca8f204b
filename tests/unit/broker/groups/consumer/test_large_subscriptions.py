"""The assignors and the regex cache give the results of plain scans, with less work."""

import re
from collections import Counter
from random import Random

import pytest

from kavka.broker.groups.consumer.assignors import (
    AssignableTopic,
    MemberSubscription,
    assign_range,
    assign_uniform,
)
from kavka.broker.groups.consumer.member import TopicIdPartition
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.consumer.steps import at_once
from kavka.broker.groups.consumer.topics import MetadataTopics
from kavka.broker.groups.model import LeavingMember
from kavka.broker.groups.share import assignor as share_assignor
from kavka.protocol.errors import ErrorCode
from kavka.replication.metadata import MetadataCache, PartitionState, TopicMetadata
from tests.support.work import counted_calls
from tests.unit.broker.groups.consumer.harness import ConsumerHarness


def partitions_of(topic):
    return [TopicIdPartition(topic.topic_id, index) for index in range(topic.partitions)]


def random_group(rng):
    """Return differing subscriptions, with overlapping and outdated assignments, and the topics."""
    names = list("abcdefg")
    topics = {name: AssignableTopic(name.encode(), rng.choice([0, 1, 2, 12])) for name in names[1:]}
    possible = [TopicIdPartition(name.encode(), index) for name in names for index in range(13)]
    members = {"idle": MemberSubscription(frozenset())}
    for number in rng.sample(range(20), rng.randint(1, 9)):
        subscribed = frozenset(rng.sample(names, rng.randint(1, 7)))
        before = frozenset(rng.sample(possible, rng.choice([0, 0, 10, 80])))
        members[f"m{number}"] = MemberSubscription(subscribed, None, before)
    return members, topics


def subscribers_of(name, members):
    return sorted(each for each in members if name in members[each].topics)


def plain_uniform(members, topics):
    subscribers = {name: subscribers_of(name, members) for name in topics}
    names = sorted(name for name in topics if subscribers[name] and topics[name].partitions)
    owners = {}
    for name in names:
        for member in subscribers[name]:
            for partition in members[member].before.intersection(partitions_of(topics[name])):
                owners.setdefault(partition, member)

    def load(member):
        return list(owners.values()).count(member)

    def move_one(name):
        partitions = partitions_of(topics[name])
        giver = max(sorted({owners[each] for each in partitions}), key=load)
        taker = min(subscribers[name], key=load)
        if load(giver) - load(taker) < 2:
            return False
        owners[max(each for each in partitions if owners[each] == giver)] = taker
        return True

    for name in sorted(names, key=lambda name: len(subscribers[name])):
        for partition in partitions_of(topics[name]):
            owners.setdefault(partition, min(subscribers[name], key=load))
    moved = True
    while moved:
        moved = False
        for name in names:
            while move_one(name):
                moved = True
    return {member: {each for each in owners if owners[each] == member} for member in members}


def plain_range(members, topics):
    targets = {member: set() for member in members}
    for name, topic in topics.items():
        if subscribers := subscribers_of(name, members):
            dealt = [subscribers[index % len(subscribers)] for index in range(topic.partitions)]
            for member, partition in zip(sorted(dealt), partitions_of(topic), strict=True):
                targets[member].add(partition)
    return targets


def assign_shared(members, topics):
    yield 0
    partitions = {name: frozenset(partitions_of(topic)) for name, topic in topics.items()}
    return share_assignor.assign(members, partitions)


def plain_shared(members, topics):
    targets = {member: set() for member in members}
    for name, topic in topics.items():
        before = {member: members[member].before for member in subscribers_of(name, members)}
        if before and topic.partitions:
            for member, share in share_assignor._balance(before, partitions_of(topic)).items():
                targets[member] |= share
    return targets


@pytest.mark.parametrize(
    ("assign", "plain"),
    [(assign_range, plain_range), (assign_shared, plain_shared)],
)
def test_assignors_agree_with_plain_scans(assign, plain):
    for seed in range(200):
        members, topics = random_group(Random(seed))
        targets = at_once(assign(members, topics))
        assert list(targets.items()) == list(plain(members, topics).items()), seed


def test_uniform_assignor_has_the_loads_of_a_plain_scan_and_moves_no_more():
    for seed in range(200):
        members, topics = random_group(Random(seed))
        taken = set()
        for name, member in members.items():  # a partition with two owners always moves
            members[name] = member._replace(before=member.before - taken)
            taken |= member.before
        targets = at_once(assign_uniform(members, topics))
        for name, plain in plain_uniform(members, topics).items():
            before = members[name].before
            assert len(targets[name]) == len(plain), seed
            assert len(before - targets[name]) <= len(before - plain), seed


@pytest.mark.parametrize("assign", [assign_uniform, assign_range])
def test_assignment_does_not_compare_all_members_for_each_topic(assign):
    topics = {f"t{number}": AssignableTopic(b"%d" % number, 1) for number in range(200)}
    everything = frozenset(TopicIdPartition(each.topic_id, 0) for each in topics.values())

    def work(size):
        members = {f"m{n}": MemberSubscription(frozenset(topics) - {"t0"}) for n in range(size)}
        members["first"] = MemberSubscription(frozenset(topics), None, everything)
        with counted_calls() as calls:
            at_once(assign(members, topics))
        return calls.total

    assert work(100) < 1.5 * work(10)


def set_topics(metadata, names):
    partitions = {0: PartitionState(1, 0, (1,), (1,))}
    metadata.catch_up(
        {}, 1, {name: TopicMetadata(name, name.encode().ljust(16), partitions) for name in names}
    )


def test_cached_matches_agree_with_matching_every_topic(monkeypatch):
    monkeypatch.setattr("kavka.broker.groups.consumer.regex_cache._REGEXES_MAX", 3)
    rng = Random(1)
    metadata = MetadataCache("cluster")
    topics = MetadataTopics(metadata)
    names = set()
    for _ in range(500):
        for _ in range(rng.randrange(3)):
            names ^= {rng.choice("ab") + rng.choice("123")}
            set_topics(metadata, names)
        regex = rng.choice(["a.", ".1", ".*", "b[23]"])
        assert topics.matching(regex) == {name for name in names if re.fullmatch(regex, name)}


def test_each_topic_is_matched_once(monkeypatch):
    matched = Counter()
    monkeypatch.setattr(
        "kavka.runtime.regexes.name_filter", lambda _: lambda name: matched.update([name])
    )
    metadata = MetadataCache("cluster")
    topics = MetadataTopics(metadata)
    for names in ("ab", "ab", "abc", "bc"):
        set_topics(metadata, names)
        topics.matching(".*")
    assert matched == {"a": 1, "b": 1, "c": 1}


NAMES = [f"t{number}" for number in range(1_000)]


class LargeGroup(ConsumerHarness):
    """A group whose first member holds all partitions, and whose next assignment is due."""

    def __init__(self):
        self.metadata = MetadataCache("cluster")
        set_topics(self.metadata, NAMES)
        super().__init__(topics=MetadataTopics(self.metadata))
        self.join_consumer("a", topics=frozenset(NAMES))
        self.clock.advance(2)
        self.outcomes = []

    def start_join(self, member_id, regex):
        beat = HeartbeatParams(member_id, 0, rebalance_timeout_ms=60_000, regex=regex)
        self.groups.consumers.heartbeat("g", beat, self.outcomes.append)


def test_sliced_heartbeats_have_the_results_of_immediate_ones(monkeypatch):
    def join_two(harness):
        harness.start_join("b", "t[1-7].*")
        harness.start_join("c", "t.*5")

    sliced = LargeGroup()
    join_two(sliced)
    assert not sliced.outcomes
    sliced.timers.advance(0)
    monkeypatch.setattr(type(sliced.group), "takes_long_to_assign", False)
    immediate = LargeGroup()
    join_two(immediate)
    assert [each.error for each in sliced.outcomes] == [ErrorCode.NONE] * 2
    assert sliced.outcomes == immediate.outcomes
    assert sliced.log.batches == immediate.log.batches


def test_member_that_leaves_during_an_assignment_gets_nothing():
    harness = LargeGroup()
    harness.start_join("b", "t1.*")
    harness.leave("g", [LeavingMember("a")])
    harness.timers.advance(0)
    assert list(harness.group.data.members) == ["b"]
    assert len(harness.outcomes[0].reply.assigned) == 111


def test_assignment_is_dropped_if_the_coordinator_moves():
    harness = LargeGroup()
    end = harness.log.ends[0]
    harness.start_join("b", "t1.*")
    harness.groups.on_resigned(0)
    harness.timers.advance(0)
    assert [each.error for each in harness.outcomes] == [ErrorCode.NOT_COORDINATOR]
    assert harness.log.ends[0] == end


def test_topic_deleted_during_an_assignment_causes_another():
    harness = LargeGroup()
    harness.start_join("b", "t1.*")
    set_topics(harness.metadata, NAMES[1:])
    harness.timers.advance(0)
    harness.start_join("b", "t1.*")
    harness.timers.advance(0)
    assert sum(map(len, harness.group.data.targets.values())) == len(NAMES) - 1
