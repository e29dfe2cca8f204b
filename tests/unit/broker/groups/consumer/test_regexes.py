"""Topics that begin to match a regular expression are assigned to all members at once."""

import re

import pytest

from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.member import NO_PARTITIONS
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.consumer.topics import MetadataTopics, NoTopics
from kavka.protocol.errors import KafkaError
from kavka.replication.metadata import MetadataCache
from kavka.runtime.regexes import TooSlow
from tests.unit.broker.groups.consumer.driver import topic_id
from tests.unit.broker.groups.consumer.harness import ConsumerHarness


class Topics(NoTopics):
    """Metadata to which topics can be added."""

    def __init__(self):
        self.version = 0
        self.topics = {}

    def create(self, name, partitions):
        self.topics[name] = AssignableTopic(topic_id(name), partitions)
        self.version += 1

    def find(self, names):
        return {name: self.topics[name] for name in names if name in self.topics}

    def matching(self, regex):
        return frozenset(name for name in self.topics if re.fullmatch(regex, name))


def heartbeat(harness, member_id, **more):
    """Send a heartbeat; return the number of partitions that the member then has."""
    member = harness.group.data.members[member_id]
    outcome = harness.beat(HeartbeatParams(member_id, member.epoch, owned=member.assigned, **more))
    assert outcome.reply is not None, outcome
    return len(harness.group.data.members[member_id].assigned)


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    "first",
    [{"regex": "t.*"}, {"regex": "t[0-9]"}, {"topics": frozenset({"t1"})}],
    ids=["same regex", "other regex", "by name"],
)
def test_new_topic_is_spread_in_one_epoch(first, restart):
    topics = Topics()
    harness = ConsumerHarness(topics=topics)
    harness.join_consumer("a", **{"topics": None, **first})
    harness.join_consumer("b", topics=None, regex="t.*")
    harness.join_consumer("c", topics=None, regex="t.*")
    if restart:
        harness = ConsumerHarness(harness.log, topics=topics)
    epoch = harness.group.data.epoch
    topics.create("t1", 6)
    assert [heartbeat(harness, member_id) for member_id in "abcabc"] == [2] * 6
    assert harness.group.data.epoch == epoch + 1
    assert ConsumerHarness(harness.log, topics=topics).group.data.members == (
        harness.group.data.members
    )


def test_each_member_gets_only_topics_that_it_may_describe():
    topics = Topics()
    harness = ConsumerHarness(topics=topics)
    granted = {"t1"}
    filters = {"a": lambda _: True, "b": granted.__contains__, "c": granted.__contains__}

    def counts():
        return [heartbeat(harness, key, visible=visible) for key, visible in filters.items()]

    for member_id, visible in filters.items():
        harness.join_consumer(member_id, topics=None, regex="t.*", visible=visible)
    topics.create("t1", 4)
    topics.create("t2", 2)
    assert counts() == counts() == [2, 2, 2]
    assert {slot.topic_id for slot in harness.group.data.members["a"].assigned} == {topic_id("t2")}
    assert harness.group.data.epoch == 5, "different permissions cause no further rebalance"
    granted.add("t2")
    counts()
    assert harness.group.data.members["c"].topics == {"t1", "t2"}
    assert harness.group.data.epoch == 6, "a new ACL applies to all members at once"


def test_full_heartbeat_with_only_a_regex_gets_the_assignment():
    """Clients send one after a lost response, which may have held their new partitions."""
    harness = ConsumerHarness()
    assigned = harness.join_consumer("a", topics=None, regex="t+").assigned
    outcome = harness.beat(
        HeartbeatParams("a", 2, rebalance_timeout_ms=10_000, regex="t+", owned=NO_PARTITIONS)
    )
    assert outcome.reply.assigned == assigned


def test_a_regex_that_is_too_slow_is_not_tried_at_every_heartbeat(monkeypatch) -> None:
    attempts = []

    def too_slow(expression: str) -> None:
        attempts.append(expression)
        raise TooSlow

    monkeypatch.setattr("kavka.runtime.regexes.name_filter", too_slow)
    topics = MetadataTopics(MetadataCache("cluster"))
    for _ in range(2):
        with pytest.raises(KafkaError, match="takes too long"):
            topics.matching("slow")
    assert attempts == ["slow"]
