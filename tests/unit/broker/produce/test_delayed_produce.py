"""The outcome of a Produce request that waits in the purgatory."""

import pytest

from kavka.broker.produce.delayed_produce import DelayedProduce
from kavka.broker.produce.write import NO_RECORDS, Write
from kavka.protocol.errors import ErrorCode
from kavka.replication.partitions.partition import ACKS_ALL, Partition
from kavka.storage.log.append import AppendInfo
from tests.support.partitions import Case

VERSION = 9


def delay(*cases):
    """Append three records to each partition; return the operation and its eventual results."""
    writes, results = [], []
    for case in cases:
        case.append(3)
        write = Write("orders", 0, NO_RECORDS)
        write.partition, write.info = case.partition, AppendInfo(0, 2, -1, 0, 300)
        writes.append(write)

    def complete():
        results.extend(write.result(VERSION) for write in writes)

    return DelayedProduce(ACKS_ALL, writes, complete), results


def replicate(case: Case) -> None:
    case.fetch(2, 3)
    case.fetch(3, 3)


def lose_leadership(case: Case) -> None:
    case.partition.become_follower(2, 6)


def lose_replicas(case: Case) -> None:
    case.fetch(2, 3)
    case.fetch(3, 3)
    case.partition.isr.members = [1]
    case.partition.config_changed()


def lose_the_disk(case: Case) -> None:
    case.log.offline = "gone"  # type: ignore[assignment]


@pytest.mark.parametrize(
    ("event", "code"),
    [
        (replicate, ErrorCode.NONE),
        (lose_leadership, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (lose_replicas, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND),
        (lose_the_disk, ErrorCode.KAFKA_STORAGE_ERROR),
    ],
)
def test_an_event_completes_the_request(event, code) -> None:
    case = Case(min_isr=2)
    delayed, results = delay(case)
    assert not delayed.try_complete(case.partition)
    assert not results
    event(case)
    assert delayed.try_complete(case.partition)
    (result,) = results
    assert result.error_code == code
    assert result.base_offset == (0 if code == ErrorCode.NONE else -1)


def test_it_waits_for_the_whole_isr() -> None:
    case = Case()
    delayed, results = delay(case)
    case.fetch(2, 3)
    case.fetch(3, 2)
    assert not delayed.try_complete(case.partition)
    assert not results


def test_only_unacknowledged_partitions_time_out() -> None:
    replicated, lagging = Case(), Case()
    delayed, results = delay(replicated, lagging)
    replicate(replicated)
    assert not delayed.try_complete(replicated.partition)
    delayed.expire()
    assert [each.error_code for each in results] == [ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT]


def test_a_notification_checks_only_its_own_partition(monkeypatch) -> None:
    """Otherwise a request for 100 partitions would need 10,000 checks."""
    cases = [Case() for _ in range(10)]
    delayed, results = delay(*cases)
    acknowledged, checked = Partition.acknowledged, []

    def counted(partition, *arguments):
        checked.append(partition)
        return acknowledged(partition, *arguments)

    monkeypatch.setattr(Partition, "acknowledged", counted)
    for case in cases:
        assert not results
        replicate(case)
        delayed.try_complete(case.partition)
    assert len(results) == len(checked) == 10


def test_a_partition_that_is_named_twice_waits_for_both_writes() -> None:
    case = Case()
    writes = [Write("orders", 0, NO_RECORDS) for _ in range(2)]
    for offset, write in enumerate(writes):
        case.append()
        write.partition, write.info = case.partition, AppendInfo(offset, offset, -1, 0, 100)
    delayed = DelayedProduce(ACKS_ALL, writes, lambda: None)
    for end in (1, 2):
        case.fetch(2, end)
        case.fetch(3, end)
        assert delayed.try_complete(case.partition) == (end == 2)
