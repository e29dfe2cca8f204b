"""Consumer groups in the coordinator: persistence, loading, timeouts and protocol changes."""

import pytest

from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
)
from kavka.broker.groups.consumer.messages import HeartbeatOutcome, HeartbeatParams, HeartbeatResult
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.settings import GroupSettings
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.consumer.harness import EVERYTHING, ConsumerHarness
from tests.unit.broker.groups.harness import T0


def test_heartbeat_response_waits_for_replication() -> None:
    harness = ConsumerHarness()
    harness.log.replicates = False
    outcomes: list[HeartbeatOutcome] = []
    beat = HeartbeatParams(
        "a", JOIN_EPOCH, rebalance_timeout_ms=1, topics=frozenset("t"), owned=NO_PARTITIONS
    )
    harness.groups.consumers.heartbeat("g", beat, outcomes.append)
    assert outcomes == []
    harness.log.replicate()
    assert outcomes == [HeartbeatOutcome(ErrorCode.NONE, HeartbeatResult("a", 2, EVERYTHING))]
    harness.groups.consumers.heartbeat("h", beat, outcomes.append)
    harness.log.replicate(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert outcomes[1] == HeartbeatOutcome(ErrorCode.NOT_COORDINATOR)


def test_group_max_count_is_enforced() -> None:
    harness = ConsumerHarness(settings=GroupSettings(max_count=1))
    harness.join_consumer()
    beat = HeartbeatParams(
        "a", JOIN_EPOCH, rebalance_timeout_ms=1, topics=frozenset("t"), owned=NO_PARTITIONS
    )
    outcome = harness.beat(beat, "another")
    assert outcome is not None
    assert outcome.error is ErrorCode.POLICY_VIOLATION
    assert harness.join_consumer("b").member_id == "b"


def test_failed_write_leaves_the_group_unchanged() -> None:
    harness = ConsumerHarness()
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    beat = HeartbeatParams(
        "a", JOIN_EPOCH, rebalance_timeout_ms=1, topics=frozenset("t"), owned=NO_PARTITIONS
    )
    assert harness.beat(beat) == HeartbeatOutcome(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert harness.groups.registry.find("g") is None
    harness.log.append_error = None
    assert harness.join_consumer() == HeartbeatResult("a", 2, EVERYTHING)


def test_group_is_restored_after_a_restart() -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a")
    harness.join_consumer("b", instance_id="i", regex="t+", topics=None)
    harness.beat(HeartbeatParams("a", 2))
    assert harness.commit(42, member_id="a", generation=2) is ErrorCode.NONE
    again = ConsumerHarness(harness.log)
    assert again.group.data.members == harness.group.data.members
    assert again.group.data.targets == harness.group.data.targets
    assert again.group.state is harness.group.state is GroupState.RECONCILING
    assert again.fetch() == 42
    assert again.group.data.members["b"].regex == "t+"
    reply = again.beat(HeartbeatParams("a", 2, owned=again.group.data.members["a"].assigned))
    assert reply == HeartbeatOutcome(ErrorCode.NONE, HeartbeatResult("a", 3)), (
        "no member had to rejoin"
    )


def test_member_is_removed_after_its_session_timeout() -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a")
    harness.join_consumer("b")
    harness.timers.advance(30)
    assert harness.beat(HeartbeatParams("b", 3)) == HeartbeatOutcome(
        ErrorCode.NONE, HeartbeatResult("b", 3)
    )
    harness.timers.advance(16)
    assert list(harness.group.data.members) == ["b"]
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    harness.timers.advance(60)
    assert list(harness.group.data.members) == ["b"], "it could not be written"
    harness.log.append_error = None
    harness.timers.advance(2)
    assert harness.group.state is GroupState.EMPTY


def test_a_member_without_an_id_is_given_one() -> None:
    harness = ConsumerHarness()
    assert harness.join_consumer("").member_id == "random"


def test_offsets_are_fenced_by_epochs() -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a")
    assert harness.commit(1, member_id="a", generation=1) is ErrorCode.STALE_MEMBER_EPOCH
    assert harness.commit(1) is ErrorCode.UNKNOWN_MEMBER_ID
    old = harness.commit(1, member_id="a", generation=2, version=8)
    assert old is ErrorCode.UNSUPPORTED_VERSION
    assert harness.commit(1, member_id="a", generation=2) is ErrorCode.NONE
    offsets = harness.groups.offsets
    assert offsets.may_fetch("g", "a", 2) is ErrorCode.NONE
    assert offsets.may_fetch("g", "a", 3) is ErrorCode.STALE_MEMBER_EPOCH
    assert offsets.may_fetch("classic", "a", 2) is ErrorCode.NONE


def test_expired_member_can_rejoin_while_its_group_exists() -> None:
    """A group outlives its last offset, because clients treat GROUP_ID_NOT_FOUND as fatal."""
    harness = ConsumerHarness()
    harness.join_consumer("a")
    assert harness.commit(1, member_id="a", generation=2) is ErrorCode.NONE
    harness.timers.advance(60)  # the session expires
    harness.groups.cleanup.forget_partitions([T0])
    assert harness.beat(HeartbeatParams("a", 2)).error is ErrorCode.UNKNOWN_MEMBER_ID
    harness.timers.advance(601)
    for epoch in (2, LEAVE_EPOCH):
        assert harness.beat(HeartbeatParams("a", epoch)).error is ErrorCode.GROUP_ID_NOT_FOUND
    assert harness.join_consumer("a").epoch == 2


def test_regex_matches_only_authorized_topics() -> None:
    harness = ConsumerHarness()
    assert harness.join_consumer("a", regex="t+", topics=None).assigned == EVERYTHING
    outcome = harness.beat(HeartbeatParams("a", 2, visible=lambda topic: topic != "t"))
    assert outcome.reply == HeartbeatResult("a", 2, NO_PARTITIONS)


def test_subscription_combines_topic_names_and_regex() -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a", topics=frozenset({"named"}), regex="t+")
    member = harness.group.data.members["a"]
    assert member.topics == {"named", "t"}
    assert member.assigned == EVERYTHING
    again = ConsumerHarness(harness.log)
    assert again.group.data.members["a"] == member
    assert again.beat(HeartbeatParams("a", 2)) == HeartbeatOutcome(
        ErrorCode.NONE, HeartbeatResult("a", 2)
    ), "nothing has changed"
    again.beat(HeartbeatParams("a", 2, regex=""))
    assert again.group.data.members["a"].topics == {"named"}
    again.beat(HeartbeatParams("a", LEAVE_EPOCH))
    assert again.delete_groups("g") == {"g": ErrorCode.NONE}
    latest = {record.key: record.value for record in harness.log.records(0)}
    assert set(latest.values()) == {None}, "no record is left behind"


# -- both protocols -------------------------------------------------------------------------------


def test_an_empty_group_changes_its_protocol_and_keeps_its_offsets() -> None:
    harness = ConsumerHarness()
    member_id = harness.stable()
    assert harness.commit(7, member_id=member_id, generation=1) is ErrorCode.NONE
    harness.timers.advance(11)
    assert harness.join_consumer() == HeartbeatResult("a", 2, EVERYTHING)
    assert harness.fetch() == 7
    assert ConsumerHarness(harness.log).group.data.members.keys() == {"a"}
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    assert harness.stable()
    assert harness.fetch() == 7
    again = ConsumerHarness(harness.log)
    assert again.groups.describe("g")[1].state is GroupState.STABLE
    assert again.fetch() == 7


@pytest.mark.parametrize("has_offsets", [True, False])
def test_an_empty_group_can_be_deleted(has_offsets: bool) -> None:
    harness = ConsumerHarness()
    harness.join_consumer()
    if has_offsets:
        assert harness.commit(7, member_id="a", generation=2) is ErrorCode.NONE
    assert harness.delete_groups("g") == {"g": ErrorCode.NON_EMPTY_GROUP}
    assert harness.delete_offsets("g", T0) == (
        ErrorCode.NONE,
        {T0: ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC},
    )
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    assert harness.delete_groups("g") == {"g": ErrorCode.NONE}
    assert harness.groups.registry.find("g") is None
    again = ConsumerHarness(harness.log)
    assert again.groups.registry.find("g") is None
    assert again.fetch() == -1
