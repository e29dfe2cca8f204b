"""Consumer protocol heartbeats in large groups, during outages and in edge cases."""

from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    STATIC_LEAVE_EPOCH,
    MemberState,
)
from kavka.broker.groups.consumer.messages import HeartbeatOutcome, HeartbeatParams
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.config import limits
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.consumer.driver import Driver, rejection, slots, topic_id
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.harness import subscription


def test_replication_timeout_is_retriable():
    """The Java consumer treats REBALANCE_IN_PROGRESS from this API as fatal."""
    harness = ConsumerHarness()
    harness.log.replicates = False
    outcomes = []
    beat = HeartbeatParams(
        "a", JOIN_EPOCH, rebalance_timeout_ms=1, topics=frozenset("t"), owned=NO_PARTITIONS
    )
    harness.groups.consumers.heartbeat("g", beat, outcomes.append)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    assert outcomes == [HeartbeatOutcome(ErrorCode.COORDINATOR_NOT_AVAILABLE)]


def test_heartbeats_keep_the_session_while_the_log_rejects_writes():
    harness = ConsumerHarness()
    harness.join_consumer("a")
    harness.join_consumer("b")
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    for _ in range(12):
        assert harness.beat(HeartbeatParams("a", 2)).error is ErrorCode.COORDINATOR_NOT_AVAILABLE
        harness.timers.advance(5)
    harness.log.append_error = None
    harness.timers.advance(2)
    assert list(harness.group.data.members) == ["a"]


def test_joins_of_a_large_group_share_one_assignment():
    driver = Driver(partitions=1_000)
    for number in range(10):
        driver.join(f"m{number}")
    assert (driver.group.data.epoch, driver.group.data.target_epoch) == (11, 2)
    assert driver.group.state is GroupState.ASSIGNING
    driver.reload()
    driver.seconds += 1
    driver.settle()
    assert driver.group.state is GroupState.STABLE
    assert {len(owned) for owned in driver.owned.values()} == {100}
    assert driver.beat("m0", topics=frozenset()).assigned == NO_PARTITIONS, (
        "unsubscribing never waits"
    )


def test_second_revocation_keeps_the_epoch_and_restarts_the_timeout():
    driver = Driver()
    driver.join("a")
    driver.join("b")
    kept = driver.beat("a").assigned
    driver.join("c")
    driver.seconds += 9
    reply = driver.beat("a", owned=kept)
    assert (reply.epoch, len(reply.assigned)) == (2, 2)
    driver.seconds += 9
    assert driver.group.on_time(driver.now) is None


def test_revoked_partitions_return_at_once_if_the_target_changed_back():
    driver = Driver()
    driver.join("a")
    driver.join("b")
    kept = driver.beat("a").assigned
    driver.send(HeartbeatParams("b", LEAVE_EPOCH))
    assert driver.beat("a", owned=kept).assigned == slots(*range(6))


def test_unsubscribing_during_a_revocation_takes_effect_at_once():
    driver = Driver()
    driver.topics["u"] = AssignableTopic(topic_id("u"), 1)
    driver.join("a", ["t", "u"])
    driver.join("b")
    driver.beat("a")
    assert driver.beat("a", topics=frozenset("u")).assigned == slots(0, topic="u")
    assert driver.group.data.members["a"].state is MemberState.UNREVOKED
    assert driver.beat("b").assigned is None, "a has released nothing yet"


def test_static_member_that_left_releases_what_it_was_revoking():
    driver = Driver()
    driver.join("a", instance_id="i")
    driver.join("b")
    driver.beat("a")
    driver.send(HeartbeatParams("a", STATIC_LEAVE_EPOCH, "i"))
    assert len(driver.beat("b").assigned) == 3


def test_late_heartbeat_of_a_static_member_that_left_is_fenced():
    driver = Driver()
    driver.join("a", instance_id="i")
    driver.send(HeartbeatParams("a", STATIC_LEAVE_EPOCH, "i"))
    assert (
        rejection(driver, HeartbeatParams("a", 2, "i", owned=NO_PARTITIONS))
        is ErrorCode.FENCED_MEMBER_EPOCH
    )


def test_member_cannot_take_an_instance_id_without_rejoining():
    driver = Driver()
    driver.join("a")
    assert rejection(driver, HeartbeatParams("a", 2, "i")) is ErrorCode.UNKNOWN_MEMBER_ID


def test_classic_member_cannot_join_when_migration_is_disabled():
    disabled = ConsumerGroupSettings(may_upgrade=False, may_downgrade=False)
    harness = ConsumerHarness(consumer_settings=disabled)
    harness.join_consumer("a")
    metadata = b"\0\0" + subscription("t")[2:]
    assert harness.join(metadata=metadata).joined.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_growing_subscription_counts_against_the_member_budget(monkeypatch):
    monkeypatch.setattr(limits, "GROUP_MEMBERS_BYTES_MAX", 3_000)
    harness = ConsumerHarness()
    harness.join_consumer("a")
    many = frozenset(f"topic-{number}" for number in range(1_000))
    assert (
        harness.beat(HeartbeatParams("a", 2, topics=many)).error
        is ErrorCode.COORDINATOR_NOT_AVAILABLE
    )
    assert harness.beat(HeartbeatParams("a", 2, topics=frozenset("t"))).error is ErrorCode.NONE


def test_unknown_assignor_is_rejected_before_the_group_is_looked_up():
    outcome = ConsumerHarness().beat(HeartbeatParams("a", 2, assignor="mine"))
    assert outcome.error is ErrorCode.UNSUPPORTED_ASSIGNOR


def test_last_subscriber_of_a_topic_leaves_in_one_epoch():
    driver = Driver()
    driver.topics["u"] = AssignableTopic(topic_id("u"), 1)
    driver.join("a")
    epoch = driver.join("b", ["u"]).epoch
    driver.send(HeartbeatParams("b", LEAVE_EPOCH))
    driver.settle()
    assert driver.epochs["a"] == epoch + 1
