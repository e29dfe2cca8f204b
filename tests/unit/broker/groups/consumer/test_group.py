"""The consumer group state machine: individual rules, then convergence under random schedules."""

import math

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    STATIC_LEAVE_EPOCH,
    MemberState,
    TopicIdPartition,
)
from kavka.broker.groups.consumer.messages import HeartbeatParams, HeartbeatResult
from kavka.broker.groups.model import GroupState
from kavka.config.broker import BrokerConfig
from kavka.config.group import resolve
from kavka.protocol.errors import ErrorCode
from tests.support.scale import scaled
from tests.unit.broker.groups.consumer.driver import (
    READS,
    REBALANCE_MS,
    Driver,
    rejection,
    slots,
    topic_id,
)


def test_first_member_gets_all_partitions_immediately() -> None:
    driver = Driver()
    assert driver.group.state is GroupState.EMPTY
    assert driver.join("a") == HeartbeatResult("a", 2, slots(*range(6)))
    assert driver.group.state is GroupState.STABLE
    assert driver.beat("a") == HeartbeatResult("a", 2), "an unchanged assignment is not resent"
    written = len(driver.log)
    driver.beat("a")
    assert len(driver.log) == written


def test_new_member_gets_partitions_only_after_they_are_revoked() -> None:
    driver = Driver()
    driver.join("a")
    assert driver.join("b") == HeartbeatResult("b", 3, NO_PARTITIONS)
    assert driver.group.state is GroupState.RECONCILING
    reply = driver.beat("a")
    assert reply.epoch == 2
    assert reply.assigned is not None
    assert len(reply.assigned) == 3
    given_up = slots(*range(6)) - reply.assigned
    assert driver.beat("b").assigned is None, "a has not acknowledged the revocation"
    assert driver.beat("a", owned=slots(*range(6))).epoch == 2
    assert driver.beat("a", owned=reply.assigned) == HeartbeatResult("a", 3)
    assert driver.beat("b") == HeartbeatResult("b", 3, given_up)
    assert driver.group.state is GroupState.STABLE


def test_member_that_does_not_revoke_in_time_is_removed() -> None:
    driver = Driver()
    driver.join("a")
    driver.join("b")
    driver.beat("a")
    assert driver.group.next_deadline() == driver.seconds + REBALANCE_MS / 1000
    driver.seconds += REBALANCE_MS / 1000
    assert driver.beat("a").assigned is None, "heartbeats alone do not help"
    decision = driver.group.on_time(driver.now)
    assert decision is not None
    driver.write(decision)
    driver.group.apply_decision(decision, None, driver.now)
    assert driver.beat("b") == HeartbeatResult("b", 4, slots(*range(6)))
    assert rejection(driver, HeartbeatParams("a", 2)) is ErrorCode.UNKNOWN_MEMBER_ID


def test_member_without_heartbeats_hits_its_session_timeout() -> None:
    config = BrokerConfig({"group.consumer.session.timeout.ms": "5000"})
    driver = Driver(group_config=lambda _: resolve({}, config))
    driver.join("a")
    driver.seconds += 4
    driver.beat("a")
    driver.seconds += 4
    assert driver.group.next_deadline() <= driver.seconds
    assert driver.group.on_time(driver.now) is None
    assert driver.group.next_deadline() == driver.seconds + 1
    driver.seconds += 1
    decision = driver.group.on_time(driver.now)
    assert decision is not None
    driver.group.apply_decision(decision, None, driver.now)
    assert driver.group.state is GroupState.EMPTY
    assert driver.group.next_deadline() == math.inf
    assert decision.reason == "heartbeats stopped for 5000 ms"
    assert decision.cause is not None
    assert decision.cause.member_id == "a"


def test_leaving_member_releases_its_partitions() -> None:
    driver = Driver()
    driver.join("a")
    driver.join("b")
    driver.settle()
    assert driver.send(HeartbeatParams("a", LEAVE_EPOCH)) == HeartbeatResult("a", LEAVE_EPOCH)
    driver.settle()
    assert driver.assigned("b") == slots(*range(6))
    assert rejection(driver, HeartbeatParams("a", LEAVE_EPOCH)) is ErrorCode.UNKNOWN_MEMBER_ID
    driver.send(HeartbeatParams("b", LEAVE_EPOCH))
    assert driver.group.state is GroupState.EMPTY
    assert driver.group.is_deletable
    driver.reload()


def test_unexpected_member_epoch_is_fenced() -> None:
    driver = Driver()
    driver.join("a")
    driver.join("b")
    driver.settle()
    epoch, owned = driver.epochs["a"], driver.assigned("a")
    assert rejection(driver, HeartbeatParams("a", epoch + 1)) is ErrorCode.FENCED_MEMBER_EPOCH
    assert rejection(driver, HeartbeatParams("a", epoch - 1)) is ErrorCode.FENCED_MEMBER_EPOCH
    assert rejection(driver, HeartbeatParams("x", 2)) is ErrorCode.UNKNOWN_MEMBER_ID
    driver.resize(7)
    driver.beat("b")
    driver.beat("a")
    assert driver.epochs["a"] == epoch + 1
    driver.send(HeartbeatParams("a", epoch, owned=owned))  # the previous response was lost
    assert rejection(driver, HeartbeatParams("a", epoch, owned=slots(*range(9)))) is (
        ErrorCode.FENCED_MEMBER_EPOCH
    )


def test_new_partitions_and_topics_are_assigned() -> None:
    driver = Driver(partitions=1)
    driver.join("a", ["t", "later"])
    assert driver.assigned("a") == slots(0)
    driver.resize(3)
    assert driver.beat("a").assigned == slots(0, 1, 2)
    driver.topics["later"] = AssignableTopic(topic_id("later"), 1)
    driver.version += 1
    assert driver.beat("a").assigned == slots(0, 1, 2) | slots(0, topic="later")
    del driver.topics["t"]
    driver.version += 1
    assert driver.beat("a").assigned == slots(0, topic="later")


def test_recreated_topic_counts_as_a_new_topic() -> None:
    driver = Driver(partitions=1)
    driver.join("a")
    driver.topics["t"] = AssignableTopic(topic_id("new"), 1)
    driver.version += 1
    reply = driver.beat("a")
    assert reply.assigned == NO_PARTITIONS
    assert driver.beat("a", owned=NO_PARTITIONS).assigned == slots(0, topic="new")


def test_rejoining_static_member_keeps_its_assignment() -> None:
    driver = Driver()
    driver.join("a", instance_id="i")
    driver.join("b")
    driver.settle()
    had, epoch = driver.assigned("a"), driver.group.data.epoch
    assert (
        rejection(
            driver,
            HeartbeatParams(
                "a2", JOIN_EPOCH, "i", topics=READS, owned=NO_PARTITIONS, rebalance_timeout_ms=1
            ),
        )
        is ErrorCode.UNRELEASED_INSTANCE_ID
    )
    assert (
        rejection(driver, HeartbeatParams("b", driver.epochs["b"], "i"))
        is ErrorCode.FENCED_INSTANCE_ID
    )
    assert driver.send(HeartbeatParams("a", STATIC_LEAVE_EPOCH, "i")) == HeartbeatResult(
        "a", STATIC_LEAVE_EPOCH
    )
    driver.beat("b")
    driver.reload()
    assert driver.join("a2", instance_id="i") == HeartbeatResult("a2", epoch, had)
    assert driver.group.data.epoch == epoch, "there was no rebalance"
    assert rejection(driver, HeartbeatParams("a", epoch, "i")) is ErrorCode.FENCED_INSTANCE_ID


def test_assignor_is_chosen_by_majority() -> None:
    driver = Driver()
    assert driver.group.assignor() == "uniform"
    driver.join("a", assignor="range")
    assert driver.group.assignor() == "range"
    driver.join("b", assignor="uniform")
    assert driver.group.assignor() == "uniform", "the first configured assignor"
    driver.join("c", assignor="range")
    assert driver.group.assignor() == "range"


def test_full_group_rejects_new_members() -> None:
    driver = Driver(max_size=1)
    driver.join("a")
    driver.join("a")
    beat = HeartbeatParams("b", JOIN_EPOCH, topics=READS, owned=NO_PARTITIONS)
    assert rejection(driver, beat) is ErrorCode.GROUP_MAX_SIZE_REACHED


def test_offset_commit_is_validated_against_the_member_epoch() -> None:
    driver = Driver()
    group = driver.group
    assert group.may_commit("", -1, slots(0)) is ErrorCode.NONE, (
        "an admin client, on an empty group"
    )
    driver.join("a")
    assert group.may_commit("a", 2, slots(0)) is ErrorCode.NONE
    assert group.may_commit("a", 1, slots(0)) is ErrorCode.STALE_MEMBER_EPOCH
    assert group.may_commit("", -1, slots(0)) is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.may_commit_in_transaction("a", None, 0, slots(0)) is ErrorCode.ILLEGAL_GENERATION
    assert group.may_commit_in_transaction("", None, -1, slots(0)) is ErrorCode.NONE
    assert group.may_commit_in_transaction("", "i", -1, slots(0)) is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.may_fetch(None, -1) is ErrorCode.NONE
    assert group.may_fetch("a", 2) is ErrorCode.NONE
    assert group.may_fetch("a", 3) is ErrorCode.STALE_MEMBER_EPOCH


class RandomSchedules(RuleBasedStateMachine):
    """Members join, leave, time out and lose responses; topics grow; coordinators fail over.

    No partition is ever held by two members, and in the end each member has its target assignment.
    """

    def __init__(self) -> None:
        super().__init__()
        self.driver = Driver(partitions=5)
        self.names = iter(f"m{n}" for n in range(1000))

    def _pick(self, number: int) -> str | None:
        members = sorted(self.driver.group.data.members)
        return members[number % len(members)] if members else None

    @rule(topics=st.sets(st.sampled_from(["t", "u"]), min_size=1))
    def member_joins(self, topics: set[str]) -> None:
        if len(self.driver.group.data.members) < 5:
            self.driver.join(next(self.names), topics)

    @rule(number=st.integers(0, 9))
    def member_leaves(self, number: int) -> None:
        if (member_id := self._pick(number)) is not None:
            self.driver.send(HeartbeatParams(member_id, LEAVE_EPOCH))
            del self.driver.owned[member_id]

    @rule(number=st.integers(0, 9))
    def member_heartbeats(self, number: int) -> None:
        if (member_id := self._pick(number)) is not None:
            self.driver.follow(member_id)

    @rule(number=st.integers(0, 9))
    def response_is_lost(self, number: int) -> None:
        """Resend the member's owned partitions with its previous epoch."""
        driver = self.driver
        if (member_id := self._pick(number)) is not None:
            owned = driver.owned[member_id]
            beat = HeartbeatParams(
                member_id=member_id,
                epoch=driver.epochs[member_id],
                rebalance_timeout_ms=REBALANCE_MS,
                topics=driver.group.data.members[member_id].topics,
                owned=owned,
            )
            driver.send(beat)
            reply = driver.note(driver.send(beat))
            assert reply.assigned is not None
            driver.owned[member_id] = reply.assigned

    @rule(number=st.integers(0, 9), topics=st.sets(st.sampled_from(["t", "u"]), min_size=1))
    def member_changes_its_subscription(self, number: int, topics: set[str]) -> None:
        if (member_id := self._pick(number)) is not None:
            reply = self.driver.beat(member_id, topics=frozenset(topics))
            if reply.assigned is not None:
                self.driver.owned[member_id] = reply.assigned

    @rule(partitions=st.integers(1, 9))
    def the_topic_changes(self, partitions: int) -> None:
        self.driver.resize(partitions)

    @rule()
    def second_topic_is_created(self) -> None:
        self.driver.topics["u"] = AssignableTopic(topic_id("u"), 3)
        self.driver.version += 1

    @rule()
    def time_passes(self) -> None:
        driver = self.driver
        driver.seconds += REBALANCE_MS / 1000 + 1
        decision = driver.group.on_time(driver.now)
        if decision is not None:
            driver.write(decision)
            driver.group.apply_decision(decision, None, driver.now)
            driver.owned = {
                member_id: owned
                for member_id, owned in driver.owned.items()
                if member_id in driver.group.data.members
            }

    @rule()
    def another_coordinator_takes_over(self) -> None:
        self.driver.reload()

    @invariant()
    def no_partition_has_two_owners(self) -> None:
        data = self.driver.group.data
        held = [slot for member in data.members.values() for slot in member.holds]
        assert len(held) == len(set(held)) == len(data.holders)
        owned = [slot for slots in self.driver.owned.values() for slot in slots]
        assert len(owned) == len(set(owned)), "as the members themselves see it"

    @invariant()
    def held_partitions_have_assignment_epochs(self) -> None:
        for member in self.driver.group.data.members.values():
            assert member.assignment_epochs.keys() == member.holds
            assert all(epoch <= member.epoch for epoch in member.assignment_epochs.values())

    @invariant()
    def epochs_are_in_order(self) -> None:
        data = self.driver.group.data
        assert data.target_epoch <= data.epoch
        for member in data.members.values():
            assert member.epoch <= data.target_epoch

    def teardown(self) -> None:
        driver = self.driver
        driver.settle()
        data = driver.group.data
        for member_id, member in data.members.items():
            assert member.state is MemberState.STABLE
            assert member.epoch == data.target_epoch == data.epoch
            assert member.assigned == data.targets[member_id] == driver.owned[member_id]
        if data.members:
            assert driver.group.state is GroupState.STABLE
            read = frozenset().union(*(member.topics for member in data.members.values()))
            assert set(data.holders) == {
                TopicIdPartition(topic.topic_id, partition)
                for topic in driver.find(read).values()
                for partition in range(topic.partitions)
            }


TestRandomSchedules = RandomSchedules.TestCase
TestRandomSchedules.settings = settings(
    max_examples=scaled(60), stateful_step_count=30, deadline=None
)
