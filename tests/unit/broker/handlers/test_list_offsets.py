"""ListOffsets and DeleteRecords on a running broker: results, and the cost of a search."""

import threading

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kavka.protocol.records import batch
from kavka.protocol.records.batch import Record, build_batch
from tests.support.wire import WireClient

LATEST, EARLIEST, MAX_TIMESTAMP = -1, -2, -3
DEBUGGING = -2


@pytest.fixture(scope="module")
def broker():
    with EmbeddedBroker({"log.retention.ms": "-1"}) as running:
        yield running


@pytest.fixture
def client(broker):
    with WireClient(int(broker.bootstrap.rpartition(":")[2])) as connected:
        yield connected


def produce(client, topic, timestamps, *, times=1, partition=0, **fields):
    records = [Record(number, time, None, b"x") for number, time in enumerate(timestamps)]
    data = build_batch(records, base_offset=0, **fields)
    for _ in range(times):
        response = client.produce(topic, data, partition=partition)
        assert not response.responses[0].partition_responses[0].error_code


def list_offsets(client, topic, *wanted, version=7, replica_id=-1, epoch=-1):
    """Return (error, timestamp, offset) for each (partition, timestamp)."""
    partitions = [
        ListOffsetsPartition(partition_index=index, timestamp=time, current_leader_epoch=epoch)
        for index, time in wanted
    ]
    request = ListOffsetsRequest(
        replica_id=replica_id, topics=[ListOffsetsTopic(name=topic, partitions=partitions)]
    )
    [result] = client.call(request, ListOffsetsResponse, version).topics
    return [(each.error_code, each.timestamp, each.offset) for each in result.partitions]


def delete_records(client, topic, *offsets):
    partitions = [DeleteRecordsPartition(partition_index=0, offset=offset) for offset in offsets]
    request = DeleteRecordsRequest(
        topics=[DeleteRecordsTopic(name=topic, partitions=partitions)], timeout_ms=10_000
    )
    [result] = client.call(request, DeleteRecordsResponse, 2).topics
    return [(each.error_code, each.low_watermark) for each in result.partitions]


def watch(monkeypatch, name):
    """Return a list that gets the calling thread for each call of a function of ``batch``."""
    calls, original = [], getattr(batch, name)

    def watched(*arguments):
        calls.append(threading.current_thread())
        return original(*arguments)

    monkeypatch.setattr(batch, name, watched)
    return calls


def test_the_max_timestamp_after_delete_records_decodes_few_batches(client, monkeypatch):
    client.create_topics("deleted")
    produce(client, "deleted", [9_000, 2_000])
    produce(client, "deleted", range(1_000, 2_000), times=100)
    produce(client, "deleted", [1_000, 5_000, 5_000])
    produce(client, "deleted", range(1_000, 2_000), times=100)
    assert delete_records(client, "deleted", 1) == [(0, 1)]
    decoded = watch(monkeypatch, "records_payload")
    assert list_offsets(client, "deleted", (0, MAX_TIMESTAMP)) == [(0, 5_000, 100_003)]
    assert 0 < len(decoded) <= 3


@pytest.mark.parametrize("codec", [0, 4])
def test_large_batches_are_decoded_off_the_event_loop(broker, client, monkeypatch, codec):
    topic = f"large-{codec}"
    client.create_topics(topic, partitions=3)
    for partition in (0, 2):
        produce(client, topic, range(1_000, 6_000), partition=partition, codec=codec)
    decoded = watch(monkeypatch, "records_payload")
    found = list_offsets(client, topic, (0, 4_000), (1, LATEST), (2, MAX_TIMESTAMP), (3, 0))
    unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert found == [(0, 4_000, 3_000), (0, -1, 0), (0, 5_999, 4_999), (unknown, -1, -1)]
    assert len(decoded) == 2
    assert broker._thread not in decoded


def test_a_duplicate_partition_gets_one_error(client):
    client.create_topics("twice")
    found = list_offsets(client, "twice", (0, LATEST), (0, EARLIEST))
    assert found == [(ErrorCode.INVALID_REQUEST, -1, -1)]


def test_a_timestamp_of_a_later_version_is_rejected_before_the_partition_is_looked_up(client):
    found = list_offsets(client, "missing", (0, MAX_TIMESTAMP), version=6)
    assert found == [(ErrorCode.UNSUPPORTED_VERSION, -1, -1)]


def test_a_debugging_request_sees_the_log_end_and_has_its_epoch_checked(broker, client):
    client.create_topics("debugged")
    produce(client, "debugged", [1_000, 2_000])
    broker.parts.replicas.partition("debugged", 0).log.high_watermark = 1
    assert list_offsets(client, "debugged", (0, LATEST)) == [(0, -1, 1)]
    assert list_offsets(client, "debugged", (0, LATEST), replica_id=DEBUGGING) == [(0, -1, 2)]
    found = list_offsets(client, "debugged", (0, LATEST), replica_id=DEBUGGING, epoch=9)
    assert found == [(ErrorCode.UNKNOWN_LEADER_EPOCH, -1, -1)]


def test_delete_records_uses_the_last_offset_of_a_duplicate_partition(client):
    client.create_topics("repeated")
    produce(client, "repeated", range(10))
    assert delete_records(client, "repeated", 8, 3) == [(0, 3)]
