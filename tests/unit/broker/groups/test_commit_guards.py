"""Offset commits of former members, of overlapping transactions, and those that fail."""

import pytest

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.groups.consumer.member import LEAVE_EPOCH
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.model import LeavingMember
from kavka.broker.groups.offset_manager import CommitParams, PartitionErrors
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from tests.unit.broker.groups.consumer.harness import TOPIC_ID, ConsumerHarness, OneTopic
from tests.unit.broker.groups.harness import AT_ONCE, T0, T1, Harness

PRODUCER = TransactionalProducer(7, 0)


def commit_in_transaction(
    harness: Harness,
    offset: int,
    member_id: str = "",
    generation: int = -1,
    partition: TopicPartition = T0,
) -> ErrorCode:
    results: list[PartitionErrors] = []
    offsets = [(partition, CommittedOffset(offset))]
    commit = CommitParams("g", member_id, None, generation, offsets, PRODUCER)
    harness.groups.offsets.commit(commit, results.append)
    return results[0][partition]


def test_a_former_member_cannot_commit_to_an_empty_classic_group() -> None:
    harness = Harness()
    member_id = harness.stable()
    harness.leave("g", [LeavingMember(member_id, None)])
    assert commit_in_transaction(harness, 1, member_id, 1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert harness.commit(1, member_id=member_id, generation=1) is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_former_member_cannot_use_an_empty_consumer_group() -> None:
    harness = ConsumerHarness()
    epoch = harness.join_consumer("a").epoch
    assert harness.commit(1, member_id="a", generation=epoch) is ErrorCode.NONE
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    assert harness.commit(2, member_id="a", generation=epoch) is ErrorCode.UNKNOWN_MEMBER_ID
    assert harness.groups.offsets.may_fetch("g", "a", epoch) is ErrorCode.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize(("member_id", "epoch"), [("", 1), ("stranger", -1)])
def test_only_a_commit_without_any_member_identity_skips_the_check(
    member_id: str, epoch: int
) -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a")
    assert commit_in_transaction(harness, 1, member_id, epoch) is ErrorCode.UNKNOWN_MEMBER_ID
    assert commit_in_transaction(harness, 1) is ErrorCode.NONE


def test_an_empty_consumer_group_is_kept_while_it_has_offsets() -> None:
    harness = ConsumerHarness()
    epoch = harness.join_consumer("a").epoch
    harness.commit(1, member_id="a", generation=epoch)
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    harness.timers.advance(3_600)
    assert harness.fetch() == 1


class RecreatedTopic(OneTopic):
    """Topic metadata in which ``t`` can be replaced by a new topic of that name."""

    new_epoch: int | None = None  # the new topic's leader epoch, once it exists

    def id_of(self, name: str) -> bytes:
        return TOPIC_ID if self.new_epoch is None else b"n" * 16

    def is_deleted(self, topic_id: bytes) -> bool:
        return self.new_epoch is not None and topic_id == TOPIC_ID

    def former_name(self, topic_id: bytes) -> str | None:
        return "t" if self.is_deleted(topic_id) else None

    def leader_epoch(self, name: str, index: int) -> int | None:
        return self.new_epoch or 0


@pytest.mark.parametrize(
    ("new_epoch", "read_in_epoch", "stored"), [(0, 0, -1), (2, -1, -1), (2, 1, -1), (2, 2, 5)]
)
def test_a_recreated_topic_takes_only_a_position_whose_epoch_proves_that_it_was_read(
    new_epoch: int, read_in_epoch: int, stored: int
) -> None:
    topics = RecreatedTopic()
    harness = ConsumerHarness(topics=topics)
    generation = harness.join_consumer("a").epoch
    topics.new_epoch = new_epoch
    position = {T0: CommittedOffset(5, leader_epoch=read_in_epoch)}
    assert harness.start_commit(position, "g", "a", generation) == [{T0: ErrorCode.NONE}]
    assert harness.fetch() == stored


def test_a_late_marker_leaves_the_next_transaction_to_its_own_marker() -> None:
    harness = Harness()
    commit_in_transaction(harness, 1)
    harness.log.append_records(0, [(None, None)])  # takes the offset of the first marker
    commit_in_transaction(harness, 2, partition=T1)
    harness.groups.offsets.end_transaction(0, PRODUCER.producer_id, True, marker_offset=1)
    assert (harness.fetch(), harness.fetch(partition=T1)) == (1, -1)
    harness.groups.offsets.end_transaction(0, PRODUCER.producer_id, True, marker_offset=3)
    assert harness.fetch(partition=T1) == 2


def test_a_commit_that_timed_out_is_pending_until_it_is_replicated() -> None:
    harness = Harness()
    harness.commit(1)
    harness.log.replicates = False
    harness.start_commit({T0: CommittedOffset(2)})
    offsets = harness.groups.registry.find("g").offsets
    assert offsets.is_unstable(T0)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    assert offsets.is_unstable(T0)
    assert harness.fetch() == 1
    harness.log.replicate()
    assert not offsets.is_unstable(T0)
    assert harness.fetch() == 2


def test_a_commit_with_one_ack_does_not_wait_for_replication() -> None:
    harness = Harness(AT_ONCE._replace(commit_required_acks=1))
    harness.log.replicates = False
    assert harness.commit(1) is ErrorCode.NONE


def test_failed_writes_are_logged_once_until_one_succeeds(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness()
    for _ in range(2):
        harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
        harness.commit(1)
        harness.commit(1)
        harness.log.append_error = None
        harness.commit(1)
    assert caplog.text.count("Coordinator write failed") == 2
