"""Commits with an older member epoch are validated per partition (KIP-1251)."""

import struct

import pytest

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.groups.consumer.member import LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.offset_manager import CommitParams
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records import consumer_groups as stored
from kavka.protocol.topics import TopicPartition
from tests.unit.broker.groups.consumer.harness import TOPIC_ID, ConsumerHarness

CURRENT_OF_A = stored.encode_key(
    stored.ConsumerGroupCurrentMemberAssignmentKey(group_id="g", member_id="a")
)


def commit(harness, epoch, *partitions, member="a", transactional=False):
    offsets = [(TopicPartition("t", index), CommittedOffset(7)) for index in partitions]
    producer = TransactionalProducer(1, 0) if transactional else None
    results = []
    harness.groups.offsets.commit(
        CommitParams("g", member, None, epoch, offsets, producer, not transactional), results.append
    )
    (code,) = set(results[0].values())
    return code


def acknowledge(harness, member_id):
    """Send a heartbeat that reports exactly the assigned partitions."""
    member = harness.group.data.members[member_id]
    return harness.beat(HeartbeatParams(member_id, member.epoch, owned=member.assigned)).reply


def shared_with_b(**more):
    """Return a group where ``a``, now at epoch 3, has held partitions 0 and 1 since epoch 2."""
    harness = ConsumerHarness()
    harness.join_consumer("a", **more)
    harness.join_consumer("b")
    acknowledge(harness, "a")
    assert acknowledge(harness, "a").epoch == 3
    acknowledge(harness, "b")
    return harness


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("transactional", [False, True])
def test_older_epoch_commits_only_partitions_held_since(transactional, restart):
    harness = shared_with_b()
    harness.beat(HeartbeatParams("b", LEAVE_EPOCH))
    assert acknowledge(harness, "a").epoch == 4  # with partitions 2 and 3 again
    if restart:
        harness = ConsumerHarness(harness.log)
    stale = ErrorCode.ILLEGAL_GENERATION if transactional else ErrorCode.STALE_MEMBER_EPOCH
    for epoch, partitions, expected in [
        (2, (0, 1), ErrorCode.NONE),
        (3, (0,), ErrorCode.NONE),
        (4, (0, 1, 2, 3), ErrorCode.NONE),
        (1, (0,), stale),
        (2, (2,), stale),
        (3, (0, 2), stale),
        (5, (0,), stale),
    ]:
        assert commit(harness, epoch, *partitions, transactional=transactional) is expected


def test_older_epoch_commits_a_partition_until_it_is_revoked():
    harness = shared_with_b()
    harness.join_consumer("c")
    harness.join_consumer("d")
    assert len(acknowledge(harness, "a").assigned) == 1
    assert commit(harness, 2, 0, 1) is ErrorCode.NONE
    acknowledge(harness, "a")
    assert commit(harness, 2, 0) is ErrorCode.NONE
    assert commit(harness, 2, 1) is ErrorCode.STALE_MEMBER_EPOCH


def test_epoch_is_not_checked_for_a_partition_with_oversized_metadata():
    held, lost = TopicPartition("t", 0), TopicPartition("t", 2)
    offsets = [(held, CommittedOffset(7)), (lost, CommittedOffset(7, metadata="x" * 4097))]
    results = []
    shared_with_b().groups.offsets.commit(
        CommitParams("g", "a", None, 2, offsets, None), results.append
    )
    assert results == [{held: ErrorCode.NONE, lost: ErrorCode.OFFSET_METADATA_TOO_LARGE}]


def test_successor_of_a_static_member_holds_its_partitions_from_epoch_zero():
    harness = shared_with_b(instance_id="i")
    harness.beat(HeartbeatParams("a", STATIC_LEAVE_EPOCH, "i"))
    harness.join_consumer("a2", instance_id="i")
    assert commit(harness, 0, 0, 1, member="a2") is ErrorCode.NONE
    assert commit(harness, 0, 2, member="a2") is ErrorCode.STALE_MEMBER_EPOCH
    assert commit(harness, 3, 0) is ErrorCode.UNKNOWN_MEMBER_ID


def current_assignment_value(tagged_fields):
    """Return the record of a stable member at epoch 3 with partitions 0 and 1."""
    topic = TOPIC_ID + b"\x03" + struct.pack(">ii", 0, 1) + tagged_fields
    return struct.pack(">hiib", 0, 3, 2, 0) + b"\x02" + topic + b"\x01\x00"


def test_assignment_epochs_are_stored_in_tag_zero():
    latest = {record.key: record.value for record in shared_with_b().log.records(0)}
    epochs = b"\x01\x00\x09\x03" + struct.pack(">ii", 2, 2)
    assert latest[CURRENT_OF_A] == current_assignment_value(epochs)


def test_records_without_assignment_epochs_use_the_member_epoch():
    log = shared_with_b().log
    log.append_records(0, [(CURRENT_OF_A, current_assignment_value(b"\x00"))])
    harness = ConsumerHarness(log)
    harness.beat(HeartbeatParams("b", LEAVE_EPOCH))
    assert acknowledge(harness, "a").epoch == 4
    assert commit(harness, 3, 0, 1) is ErrorCode.NONE
    assert commit(harness, 2, 0, 1) is ErrorCode.STALE_MEMBER_EPOCH
