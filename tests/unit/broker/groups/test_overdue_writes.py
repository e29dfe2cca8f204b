"""Writes of the group coordinator that time out, but stay in the log."""

import gc

import pytest

from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    TopicIdPartition,
)
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.model import LeavingMember
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.consumer.harness import EVERYTHING, ConsumerHarness
from tests.unit.broker.groups.harness import AT_ONCE, T0, Harness

TIMED_OUT = ErrorCode.REQUEST_TIMED_OUT
JOIN = HeartbeatParams(
    "a", JOIN_EPOCH, rebalance_timeout_ms=1, topics=frozenset("t"), owned=NO_PARTITIONS
)


def stalled_at(offset, settings=AT_ONCE):
    """Return a coordinator that has committed ``offset``, and then stopped replicating."""
    harness = Harness(settings)
    harness.groups.offsets._any_synced = lambda _: True
    harness.commit(offset)
    harness.log.replicates = False
    return harness


def time_out(harness, offset, code=TIMED_OUT):
    results = harness.start_commit({T0: CommittedOffset(offset, metadata="overdue")})
    harness.log.replicate(code)
    assert results == [{T0: ErrorCode.COORDINATOR_NOT_AVAILABLE}]


def catch_up(harness):
    harness.log.replicates = True
    harness.log.replicate()


def is_stable(harness):
    _, (found,) = harness.groups.offsets.fetch("g", [T0], require_stable=True)
    return not found.error


def test_a_long_outage_keeps_two_commits_of_a_partition_and_one_wait():
    harness = stalled_at(1)
    for offset in range(2, 200):
        time_out(harness, offset)
    kept = [each for each in gc.get_objects() if isinstance(each, CommittedOffset)]
    assert sum(each.metadata == "overdue" for each in kept) == 2
    assert len(harness.groups.registry.find("g").offsets._in_flight[T0]) == 2
    assert len(harness.log.waiting) == 1
    assert harness.fetch() == 1
    catch_up(harness)
    assert harness.fetch() == 199
    assert is_stable(harness)


def test_a_replaced_commit_still_makes_a_lower_one_a_rewind():
    harness = stalled_at(10)
    for offset in (11, 90, 20):
        time_out(harness, offset)
    offsets = harness.groups.registry.find("g").offsets
    assert not offsets.is_forward(T0, 20)
    assert offsets.is_forward(T0, 90)


def test_a_commit_after_a_deletion_replaces_no_deleted_one():
    harness = stalled_at(10)
    for offset in (11, 90):
        time_out(harness, offset)
    harness.groups.cleanup.delete_offsets("g", [T0], lambda *_: None)
    time_out(harness, 20)
    harness.log.replicate(number=1)
    assert harness.fetch() == -1
    catch_up(harness)
    assert harness.fetch() == 20


def test_a_commit_is_served_if_the_isr_shrank_after_its_replication():
    harness = stalled_at(1)
    time_out(harness, 2, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
    harness.log.replicate(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
    assert harness.fetch() == 2


def test_overdue_commits_are_given_up_with_an_offline_log():
    harness = stalled_at(1)
    for offset in (2, 3):
        time_out(harness, offset)
    for _ in range(2):
        harness.log.replicate(ErrorCode.KAFKA_STORAGE_ERROR)
    assert not harness.log.waiting
    assert harness.fetch() == 1
    assert is_stable(harness)


def test_with_one_ack_the_retry_of_a_rewind_waits_at_the_next_coordinator():
    harness = stalled_at(60, AT_ONCE._replace(commit_required_acks=1))
    time_out(harness, 10)
    harness.reload()
    time_out(harness, 10)
    catch_up(harness)
    harness.log.replicates = False
    assert harness.commit(11) is ErrorCode.NONE


def test_the_retries_of_an_overdue_marker_share_its_wait():
    harness = stalled_at(1)
    for offset in range(5):
        harness.groups.offsets.end_transaction_when_replicated(0, 7, True, offset)
    assert len(harness.log.waiting) == 1


def test_the_retry_of_a_join_waits_at_the_next_coordinator():
    harness = ConsumerHarness()
    harness.log.replicates = False
    assert harness.beat(JOIN) is None
    harness.reload()
    assert harness.beat(JOIN) is None


def test_a_member_waits_only_until_its_own_write_is_confirmed():
    harness = ConsumerHarness()
    epoch = harness.join_consumer().epoch
    moved = HeartbeatParams("a", epoch, rack_id="other")
    harness.log.replicates = False
    assert harness.beat(moved) is None
    harness.log.replicate(TIMED_OUT)
    assert harness.beat(moved) is None
    harness.log.replicate()
    assert harness.beat(moved).error is ErrorCode.NONE


def test_a_replicated_write_does_not_confirm_the_members_next_one():
    harness = ConsumerHarness()
    epoch = harness.join_consumer().epoch
    harness.log.replicates = False
    for rack_id in ("first", "second"):
        harness.beat(HeartbeatParams("a", epoch, rack_id=rack_id))
    harness.log.replicate(number=1)
    assert harness.beat(HeartbeatParams("a", epoch, rack_id="second")) is None


def with_unconfirmed_epoch():
    """Return a coordinator and the heartbeat of a member whose new epoch has timed out."""
    harness = ConsumerHarness()
    beat = HeartbeatParams("a", harness.join_consumer().epoch)
    harness.log.replicates = False
    harness.beat(JOIN._replace(member_id="b", topics=frozenset("u")))
    assert harness.beat(beat) is None
    harness.log.replicate(TIMED_OUT)
    return harness, beat


@pytest.mark.parametrize("owned", [None, EVERYTHING], ids=["librdkafka", "java"])
def test_a_member_keeps_its_partitions_while_its_new_epoch_is_unconfirmed(owned):
    harness, beat = with_unconfirmed_epoch()
    beat = beat._replace(owned=owned)
    for member_id in "cde":  # each join brings a further epoch
        harness.beat(JOIN._replace(member_id=member_id, topics=frozenset("u")))
        assert harness.beat(beat) is None
        harness.log.replicate(TIMED_OUT)
    catch_up(harness)
    assert harness.beat(beat).reply == ("a", beat.epoch + 1, EVERYTHING)
    assert harness.beat(beat._replace(epoch=beat.epoch + 1)).reply.epoch == beat.epoch + 4


@pytest.mark.parametrize(
    "change",
    [
        {"epoch": 1},
        {"topics": frozenset("u")},
        {"owned": frozenset({TopicIdPartition(b"u" * 16, 0)})},
    ],
)
def test_an_unconfirmed_epoch_excuses_only_a_repeated_heartbeat(change):
    harness, beat = with_unconfirmed_epoch()
    assert harness.beat(beat._replace(**change)).error is ErrorCode.FENCED_MEMBER_EPOCH


def test_a_confirmed_epoch_fences_the_previous_one():
    harness, beat = with_unconfirmed_epoch()
    catch_up(harness)
    assert harness.beat(beat).error is ErrorCode.NONE
    assert harness.beat(beat).error is ErrorCode.FENCED_MEMBER_EPOCH


def test_a_member_hears_of_a_revocation_whose_write_has_timed_out():
    harness = ConsumerHarness()
    beat = HeartbeatParams("a", harness.join_consumer().epoch)
    harness.join_consumer("b")
    harness.log.replicates = False
    assert harness.beat(beat) is None
    harness.log.replicate(TIMED_OUT)
    catch_up(harness)
    assert len(harness.beat(beat).reply.assigned) == len(EVERYTHING) / 2
    assert harness.beat(beat).reply.assigned is None


def test_a_member_that_has_left_is_not_remembered_as_unconfirmed():
    harness = ConsumerHarness()
    harness.log.replicates = False
    harness.beat(JOIN)
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    assert not harness.group.unconfirmed


@pytest.mark.parametrize("is_last", [False, True])
def test_only_the_last_leave_of_a_classic_group_waits(is_last):
    harness = Harness()
    member_id = harness.stable()
    if not is_last:
        harness.join()
    harness.log.replicates = False
    responses = []
    harness.groups.leave("g", [LeavingMember(member_id)], lambda *result: responses.append(result))
    assert responses == ([] if is_last else [(ErrorCode.NONE, [ErrorCode.NONE])])
