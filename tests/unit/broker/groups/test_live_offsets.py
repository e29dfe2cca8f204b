"""Offset expiration keeps offsets that are in use; offsets of deleted topics are removed."""

import pytest

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.groups.consumer.member import LEAVE_EPOCH
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.offset_manager import CommitParams
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.harness import DAY, T0, T1, Harness, subscription

KINDS = ["simple", "classic", "consumer"]


def empty_group(kind, days_with_member=0):
    """Return a harness whose empty group has the offset 1 for T0 and T1."""
    harness = ConsumerHarness()
    harness.commit(1)
    harness.commit(1, T1)
    if kind == "classic":
        harness.stable(metadata=subscription("t"))
    elif kind == "consumer":
        harness.join_consumer("a")
    harness.clock.advance(days_with_member * DAY)
    if kind == "classic":
        harness.timers.advance(11)  # the session expires
    elif kind == "consumer":
        harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    return harness


def offsets_after(harness, days):
    harness.clock.advance(days * DAY)
    harness.groups.cleanup.expire()
    return harness.fetch(), harness.fetch(partition=T1)


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_offset_pending_in_a_transaction_does_not_expire(kind, restart):
    harness = empty_group(kind)
    harness.clock.advance(7 * DAY)
    value = CommittedOffset(2, commit_timestamp=harness.clock.wall_ms())
    commit = CommitParams("g", "", None, -1, [(T0, value)], TransactionalProducer(9, 0))
    harness.groups.offsets.commit(commit, lambda _: None)
    if restart:
        harness.reload()
    assert offsets_after(harness, 0) == (1, -1)
    harness.groups.offsets.end_transaction(0, 9, committed=True)
    assert offsets_after(harness, 0) == (2, -1)


@pytest.mark.parametrize("kind", KINDS)
def test_reset_of_an_empty_group_gets_the_full_retention(kind):
    harness = empty_group(kind)
    assert offsets_after(harness, 6) == (1, 1)
    assert harness.commit(2) is ErrorCode.NONE
    assert offsets_after(harness, 6) == (2, -1)
    assert offsets_after(harness, 1) == (-1, -1)
    assert harness.groups.registry.find("g") is None


@pytest.mark.parametrize("kind", ["classic", "consumer"])
def test_retention_counts_from_the_last_member_across_restarts(kind):
    harness = empty_group(kind, days_with_member=30)
    for _ in range(2):
        harness.reload()
        assert offsets_after(harness, 3) == (1, 1)
    harness.reload()
    assert offsets_after(harness, 1) == (-1, -1)


@pytest.mark.parametrize("kind", KINDS)
def test_nothing_expires_while_a_member_is_about_to_join(kind):
    harness = empty_group(kind)
    harness.clock.advance(7 * DAY)
    assert harness.join(version=4).joined.error is ErrorCode.MEMBER_ID_REQUIRED
    assert offsets_after(harness, 0) == (1, 1)


def test_offsets_of_a_topic_deleted_during_loading_are_removed():
    harness = Harness()
    harness.commit(1)
    harness.commit(1, T1)
    harness.in_thread = True
    harness.reload()
    harness.groups.cleanup.forget_partitions([T0])
    while harness.threads:
        harness.run_threads()
    assert (harness.fetch(), harness.fetch(partition=T1)) == (-1, 1)


def test_failed_removal_is_retried_and_keeps_offsets_of_the_new_topic():
    harness = Harness()
    harness.commit(1)
    harness.commit(1, T1)
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    harness.groups.cleanup.forget_partitions([T0, T1])
    harness.timers.advance(5)
    harness.log.append_error = None
    harness.commit(2, T1)
    harness.timers.advance(5)
    assert (harness.fetch(), harness.fetch(partition=T1)) == (-1, 2)
