"""The outcome of a Produce request that waits in the purgatory."""

import threading

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.produce.delayed_produce import DelayedProduce
from kavka.broker.produce.write import NO_RECORDS, Write
from kavka.broker.world import World
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.replication.partitions.partition import ACKS_ALL, Partition
from kavka.storage.fs import FileSystem
from kavka.storage.log.append import AppendInfo
from tests.support.broker_process import wait_for
from tests.support.partitions import Case
from tests.support.wire import WireClient, fetch_request, produce_request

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


# -- retries ------------------------------------------------------------------------------------

TIMED_OUT = (ErrorCode.REQUEST_TIMED_OUT, -1)


def connect(broker):
    return WireClient(int(broker.bootstrap.rpartition(":")[2]))


def send_first_batch(client, timeout_ms):
    """Send an idempotent producer's first batch; return the error and the base offset."""
    producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
    batch = build_batch([Record(0, 1_000, None, b"value")], base_offset=0, **producer)
    request = produce_request("orders", batch)
    request.timeout_ms = timeout_ms
    result = client.call(request, ProduceResponse, VERSION).responses[0].partition_responses[0]
    return result.error_code, result.base_offset


def test_a_retry_is_not_acknowledged_before_its_original_is_replicated() -> None:
    settings = {"replica.lag.time.max.ms": "600000", "log.retention.ms": "-1"}
    with EmbeddedBroker(settings) as broker, connect(broker) as client:
        client.create_topics("orders")
        partition = broker.parts.replicas.partition("orders", 0)

        def add_follower():
            isr = partition.isr
            partition.assign([1, 2], [1, 2], isr.controller_epoch, isr.partition_epoch)
            partition.become_leader(partition.leader_epoch + 1)

        broker.parts.loop.call_soon_threadsafe(add_follower)
        wait_for("the follower", lambda: partition.remotes)
        assert send_first_batch(client, timeout_ms=1) == TIMED_OUT
        assert send_first_batch(client, timeout_ms=1) == TIMED_OUT
        caught_up = fetch_request("orders", 1)
        caught_up.replica_id = 2
        client.call(caught_up, FetchResponse, 11)
        assert send_first_batch(client, timeout_ms=30_000) == (ErrorCode.NONE, 0)


class SlowDisk(FileSystem):
    """A disk whose syncs of segments wait for ``may_sync``."""

    def __init__(self):
        self.may_sync = threading.Event()

    def fdatasync(self, file):
        if file.path.endswith(".log"):
            self.may_sync.wait(60)
        super().fdatasync(file)


def test_a_retry_is_not_acknowledged_before_its_original_is_flushed(tmp_path) -> None:
    disk, settings = SlowDisk(), {"log.retention.ms": "-1"}
    with (
        EmbeddedBroker(settings, data_dir=str(tmp_path), world=World(disk=disk)) as broker,
        connect(broker) as client,
    ):
        client.create_topics("orders", flush_messages="1")
        results = [send_first_batch(client, timeout_ms=1) for _ in range(2)]
        disk.may_sync.set()
        assert results == [TIMED_OUT, TIMED_OUT]
        assert send_first_batch(client, timeout_ms=30_000) == (ErrorCode.NONE, 0)
