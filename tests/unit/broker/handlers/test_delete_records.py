"""Delayed DeleteRecords requests: when they complete, and with which result."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from kavka.broker.handlers.k21_delete_records import DelayedDeleteRecords, PartitionDeletion
from kavka.broker.requests.request import Pending
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartitionResult,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from kavka.replication.metadata import MetadataCache
from tests.support.partitions import Case


class DeleteRequest:
    """A DeleteRecords up to offset 3 of a five-record partition on brokers 1, 2 and 3."""

    def __init__(self, isr=(1, 2, 3)) -> None:
        self.case = Case(isr, end=5, high=5)
        self.alive = {1, 2, 3}
        for follower in (2, 3):
            self.fetch(follower, 0)
        self.result = DeleteRecordsPartitionResult(partition_index=0)
        self.pending = Pending()
        response = DeleteRecordsResponse(
            topics=[DeleteRecordsTopicResult(name="orders", partitions=[self.result])]
        )
        metadata = cast(MetadataCache, SimpleNamespace(brokers=self.alive))
        deletion = PartitionDeletion(
            self.case.partition, self.case.partition.delete_records_before(3), self.result
        )
        assert not deletion.is_done(metadata)
        self.delayed = DelayedDeleteRecords([deletion], response, metadata, self.pending)

    def fetch(self, follower: int, log_start_offset: int) -> bool:
        return self.case.partition.follower_fetched(follower, 5, log_start_offset)

    def try_complete(self) -> tuple[int, int] | None:
        """Return the result's error code and low watermark, or None if it is still delayed."""
        if not self.delayed.try_complete(self.case.partition):
            assert not self.pending.done
            return None
        assert self.pending.done
        return self.result.error_code, self.result.low_watermark


def test_every_follower_must_report_the_new_log_start_offset() -> None:
    request = DeleteRequest()
    assert request.try_complete() is None
    assert request.fetch(2, 3)  # True: a delayed operation may be able to complete
    assert not request.fetch(2, 3)
    assert request.try_complete() is None
    assert request.fetch(3, 4)
    assert request.try_complete() == (ErrorCode.NONE, 3)


@pytest.mark.parametrize(("isr", "result"), [((1, 2), (ErrorCode.NONE, 3)), ((1, 2, 3), None)])
def test_a_dead_follower_is_waited_for_only_if_it_may_be_elected(isr, result) -> None:
    request = DeleteRequest(isr)
    request.fetch(2, 3)
    request.alive.discard(3)
    assert request.try_complete() == result


def test_a_timeout_reports_the_current_low_watermark() -> None:
    request = DeleteRequest()
    request.fetch(2, 3)
    request.fetch(3, 1)
    assert request.try_complete() is None
    request.delayed.expire()
    assert request.pending.done
    assert request.result.error_code == ErrorCode.REQUEST_TIMED_OUT
    assert request.result.low_watermark == 1


def test_a_new_leader_waits_for_followers_to_report_again() -> None:
    request = DeleteRequest()
    request.fetch(2, 3)
    request.fetch(3, 3)
    request.case.partition.become_follower(2, 6)
    request.case.partition.become_leader(7)
    assert request.try_complete() is None
    request.fetch(2, 3)
    assert request.try_complete() is None
    assert request.fetch(3, 3)
    assert request.try_complete() == (ErrorCode.NONE, 3)


def lose_leadership(request: DeleteRequest) -> None:
    request.case.partition.become_follower(2, 6)


def lose_the_topic(request: DeleteRequest) -> None:
    request.case.partition.mark_deleted(elsewhere=False)


def lose_the_disk(request: DeleteRequest) -> None:
    cast(Any, request.case.log).offline = "gone"


@pytest.mark.parametrize(
    ("event", "code"),
    [
        (lose_leadership, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (lose_the_topic, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (lose_the_disk, ErrorCode.KAFKA_STORAGE_ERROR),
    ],
)
def test_losing_the_partition_completes_the_request_with_an_error(
    event: Any, code: ErrorCode
) -> None:
    request = DeleteRequest()
    event(request)
    assert request.try_complete() == (code, -1)


def test_deletion_is_rejected_above_the_high_watermark_and_on_compacted_topics() -> None:
    case = Case(end=5, high=4)
    with pytest.raises(KafkaError) as rejected:
        case.partition.delete_records_before(5)
    assert rejected.value.code is ErrorCode.OFFSET_OUT_OF_RANGE
    assert case.partition.delete_records_before(-1) == 4
    case.log.config.cleanup_policy = frozenset({"compact"})
    with pytest.raises(KafkaError) as rejected:
        case.partition.delete_records_before(4)
    assert rejected.value.code is ErrorCode.POLICY_VIOLATION
