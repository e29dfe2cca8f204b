"""Where produced batches are parsed, and what is stored of those with wrong headers."""

import threading
import time
from collections.abc import Iterator
from itertools import count
from typing import Final

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.network import scheduler
from kavka.protocol import headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import PartitionProduceData, ProduceResponse
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.records.batch import (
    HEADER_SIZE,
    BatchHeader,
    Record,
    assemble_batch,
    build_batch,
    crc_ok,
    iter_batches,
    read_header,
    set_sync_flag,
)
from kavka.protocol.records.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, compress
from kavka.protocol.records.walker import Walker
from kavka.replication.partitions.partition import Partition
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient, produce_request
from tests.unit.protocol.records import frame_samples

NOW: Final = int(time.time() * 1000)
_numbers: Final = count()


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker() as broker:
        yield broker


@pytest.fixture
def client(broker: EmbeddedBroker) -> Iterator[WireClient]:
    with connect(broker) as client:
        yield client


@pytest.fixture
def topic(client: WireClient) -> str:
    name = f"topic-{next(_numbers)}"
    client.create_topics(name)
    return name


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, threading.Thread]]:
    """The record count of each batch that is parsed, and the thread that parses it."""
    seen = []
    scan = Walker.scan

    def noting(self, payload, count, budget):
        seen.append((count, threading.current_thread()))
        return scan(self, payload, count, budget)

    monkeypatch.setattr(Walker, "scan", noting)
    return seen


def connect(broker: EmbeddedBroker) -> WireClient:
    return WireClient(int(broker.bootstrap.rpartition(":")[2]))


def batch(records: int = 3, **fields: int) -> bytes:
    """Return a batch with timestamps from ``NOW`` on, one millisecond apart."""
    made = (Record(n, NOW + n, b"key", b"value") for n in range(records))
    return build_batch(made, base_offset=0, **fields)


def with_payload(payload: bytes, codec: int = NONE, records: int = 3) -> bytes:
    """Return a batch with a plausible header and a valid checksum around any bytes."""
    return assemble_batch(
        compress(codec, payload),
        base_offset=0,
        attributes=codec,
        last_offset_delta=records - 1,
        first_timestamp=NOW,
        max_timestamp=NOW,
        records_count=records,
    )


UNREADABLE: Final = with_payload(b"\xff" * 40)


def error_of(client: WireClient, topic: str, records: bytes) -> int:
    return client.produce(topic, records, version=9).responses[0].partition_responses[0].error_code


def stored(client: WireClient, topic: str) -> list[BatchHeader]:
    data = client.fetch(topic, 0).responses[0].partitions[0].records or b""
    assert all(crc_ok(data, at, size) for at, size, _ in iter_batches(data))
    return [read_header(data, at) for at, _, _ in iter_batches(data)]


@pytest.mark.parametrize("codec", [NONE, GZIP, ZSTD])
@pytest.mark.parametrize(
    ("records", "wrong"),
    [
        (1, -1),
        (3, -1),
        (500, -1),
        (3, 0),
        pytest.param(3, NOW + 1, id="plausible"),
        pytest.param(3, NOW - 1, id="before-the-first"),
        pytest.param(1, NOW + 5, id="after-the-only"),
    ],
)
def test_a_wrong_max_timestamp_is_recomputed(client, topic, codec, records, wrong) -> None:
    for _ in range(2):  # so that the connection is on the fast path
        assert not error_of(client, topic, batch())
    assert not error_of(client, topic, batch(records, max_timestamp=wrong, codec=codec))
    assert stored(client, topic)[-1].max_timestamp == NOW + records - 1


def test_a_frame_that_java_cannot_read_is_rejected(broker, topic) -> None:
    records = build_batch([Record(0, NOW, None, b"order " * 20_000)], base_offset=0)[HEADER_SIZE:]
    for samples, is_valid in ((frame_samples.unusual, True), (frame_samples.unreadable, False)):
        for name, codec, payload in samples(records):
            large = assemble_batch(
                payload,
                base_offset=0,
                attributes=codec,
                last_offset_delta=0,
                first_timestamp=NOW,
                max_timestamp=NOW,
                records_count=1,
            )
            with connect(broker) as client:
                sent = (batch(), batch(), large, batch())  # the second one takes the fast path
                errors = [error_of(client, topic, each) for each in sent]
            assert errors == [0, 0, 0 if is_valid else ErrorCode.CORRUPT_MESSAGE, 0], name


def test_records_sent_without_max_timestamp_are_found_by_time(client, topic) -> None:
    assert not error_of(client, topic, batch(max_timestamp=-1))
    partition = ListOffsetsPartition(partition_index=0, timestamp=NOW + 1)
    request = ListOffsetsRequest(topics=[ListOffsetsTopic(name=topic, partitions=[partition])])
    found = client.call(request, ListOffsetsResponse, 1).topics[0].partitions[0]
    assert (found.offset, found.timestamp) == (1, NOW + 1)


def test_a_retry_without_max_timestamp_is_a_duplicate_after_a_restart(tmp_path) -> None:
    sent = batch(max_timestamp=-1, producer_id=5, producer_epoch=0, base_sequence=0)
    with EmbeddedBroker(data_dir=str(tmp_path)) as broker, connect(broker) as client:
        client.create_topics("t")
        assert not error_of(client, "t", sent)
    with EmbeddedBroker(data_dir=str(tmp_path)) as broker, connect(broker) as client:
        assert not error_of(client, "t", sent)
        assert len(stored(client, "t")) == 1


@pytest.mark.parametrize("codec", [NONE, GZIP])
def test_unreadable_records_are_rejected_from_the_first_batch_on(client, topic, codec) -> None:
    for _ in range(2):
        unreadable = with_payload(b"\xff" * 40, codec)
        assert error_of(client, topic, unreadable) == ErrorCode.INVALID_RECORD
        assert not error_of(client, topic, batch())
    assert len(stored(client, topic)) == 2


@pytest.mark.parametrize(
    ("release", "code"),
    [("latest", ErrorCode.INVALID_RECORD), ("2.3.0", ErrorCode.CORRUPT_MESSAGE)],
)
def test_old_versions_get_the_error_code_of_the_chosen_release(release: str, code: int) -> None:
    with EmbeddedBroker({"compatibility": release}) as broker, connect(broker) as client:
        client.create_topics("t")
        response = client.produce("t", UNREADABLE, version=7)
    assert response.responses[0].partition_responses[0].error_code == code


def test_errors_of_the_append_come_with_the_log_start_offset(client, topic) -> None:
    corrupt, two_batches = batch()[:-1] + b"x", batch() + batch()
    responses = [client.produce(topic, sent) for sent in (UNREADABLE, corrupt, two_batches)]
    results = [response.responses[0].partition_responses[0] for response in responses]
    assert [result.log_start_offset for result in results] == [0, -1, -1]


def codes_of(client: WireClient, topic: str, batches: dict[int, bytes], acks: int) -> list[int]:
    request = produce_request(topic, b"", acks=acks)
    request.topic_data[0].partition_data = [
        PartitionProduceData(index=index, records=records) for index, records in batches.items()
    ]
    results = client.call(request, ProduceResponse, 9).responses[0].partition_responses
    return [result.error_code for result in results]


def test_an_unknown_partition_is_reported_before_invalid_acks(client, topic) -> None:
    assert codes_of(client, topic, {0: batch(), 9: batch()}, acks=2) == [
        ErrorCode.INVALID_REQUIRED_ACKS,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]


def test_transactional_records_without_an_id_fail_the_whole_request(client, topic) -> None:
    transactional = batch(producer_id=5, producer_epoch=0, base_sequence=0, transactional=True)
    codes = codes_of(client, topic, {0: batch(), 9: transactional}, acks=1)
    assert codes == [ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED] * 2
    assert stored(client, topic) == []


@pytest.mark.parametrize("codec", [NONE, GZIP, SNAPPY, LZ4, ZSTD])
def test_unreadable_records_are_rejected_after_correct_batches(client, topic, codec, runs) -> None:
    for _ in range(4):
        assert not error_of(client, topic, batch(codec=codec))
    assert sum(runs) >= 2
    unreadable = with_payload(b"\xff" * 40, codec)
    assert error_of(client, topic, unreadable) == ErrorCode.INVALID_RECORD
    assert len(stored(client, topic)) == 4


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_every_batch_is_parsed_once_also_on_the_fast_path(client, parsed, runs, policy) -> None:
    client.create_topics(policy, **{"cleanup.policy": policy})
    counts = [1, 1, 5, 5, 1, 300]
    for records in counts:
        assert not error_of(client, policy, batch(records))
    assert [records for records, _ in parsed] == counts
    assert sum(runs) == 5


def test_a_parsed_batch_takes_the_append_fast_path(client, monkeypatch) -> None:
    client.create_topics("parsed", **{"cleanup.policy": "compact"})
    for _ in range(2):  # these begin the leader epoch and set the segment's time limit
        assert not error_of(client, "parsed", batch())
    monkeypatch.delattr(Partition, "append_as_leader")
    for codec in (NONE, GZIP):
        assert not error_of(client, "parsed", batch(codec=codec))
    assert [header.base_offset for header in stored(client, "parsed")] == [0, 3, 6, 9]


def test_a_batch_with_the_sync_flag_is_flushed_in_a_dead_letter_topic(broker, client) -> None:
    client.create_topics("letters", **{"errors.deadletterqueue.group.enable": "true"})
    flagged = bytearray(batch())
    set_sync_flag(flagged)
    for sent in (batch(), batch(), bytes(flagged)):  # the third could take the append fast path
        assert not error_of(client, "letters", sent)
    log = broker.parts.replicas.partition("letters", 0).log
    wait_for("the flush", lambda: log.unsynced.records_synced_to == 9)


def test_large_batches_are_parsed_off_the_event_loop(broker, topic, parsed) -> None:
    for sent in (batch(10_000), batch(20_000), batch(20_000, codec=GZIP)):
        with connect(broker) as client:
            assert not error_of(client, topic, sent)
    loop_thread, *others = (thread for _, thread in parsed)
    assert len(others) == 2
    assert loop_thread not in others


@pytest.mark.parametrize("fields", [{}, {"codec": GZIP}, {"max_timestamp": -1}])
def test_a_request_of_many_small_batches_takes_several_turns(
    client, topic, monkeypatch, fields
) -> None:
    per_turn = [0]
    scan, run_slice = Walker.scan, scheduler.run_slice

    def noting(self, payload, count, budget):
        per_turn[-1] += count
        return scan(self, payload, count, budget)

    def in_a_new_turn(*arguments, **options):
        per_turn.append(0)
        return run_slice(*arguments, **options)

    monkeypatch.setattr(Walker, "scan", noting)
    monkeypatch.setattr(scheduler, "run_slice", in_a_new_turn)
    request = produce_request(topic, b"")
    data = PartitionProduceData(index=0, records=batch(200, **fields))
    request.topic_data[0].partition_data = [data] * 100
    results = client.call(request, ProduceResponse, 9).responses[0].partition_responses
    assert [result.base_offset for result in results] == [*range(0, 20_000, 200)]
    assert sum(per_turn) == 20_000
    assert max(per_turn) <= 6200


def test_a_batch_that_is_too_large_to_parse_is_rejected(client, topic) -> None:
    too_many = with_payload(b"\x0c\0\0\0\1\1\0" * 1_000_001, ZSTD, 1_000_001)
    too_large = with_payload(bytes(128 * 2**20 + 1), ZSTD)
    errors = [error_of(client, topic, sent) for sent in (batch(), batch(), too_many, too_large)]
    assert errors == [0, 0, ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.CORRUPT_MESSAGE]


def test_batches_without_acks_are_stored_although_the_client_left(broker, client, topic) -> None:
    request = produce_request(topic, batch(codec=GZIP), acks=0)
    with connect(broker) as hasty:
        hasty.socket.sendall(headers.encode_request(0, 9, 1, "hasty", request) * 3)
    wait_for("the batches", lambda: len(stored(client, topic)) == 3)


@pytest.mark.parametrize(
    ("codec", "low", "high"), [("gzip", "1", "9"), ("lz4", "9", "17"), ("zstd", "-50", "19")]
)
def test_the_compression_level_of_the_topic_is_used(client, codec, low, high) -> None:
    records = (Record(n, NOW, None, b"order %d of %d" % (n * n, n % 7)) for n in range(500))
    sent, sizes = build_batch(records, base_offset=0), []
    for level in (low, high):
        settings = {"compression.type": codec, f"compression.{codec}.level": level}
        client.create_topics(codec + level, **settings)
        assert not error_of(client, codec + level, sent)
        sizes.append(stored(client, codec + level)[0].size)
    assert sizes[1] < sizes[0]


def test_the_settings_for_validation_are_accepted_without_effect() -> None:
    with EmbeddedBroker({"log.validate.all.batches": "false"}) as broker, connect(broker) as client:
        client.create_topics("t", **{"validate.all.batches": "false"})
        errors = [error_of(client, "t", sent) for sent in (batch(), batch(), UNREADABLE)]
    assert errors == [0, 0, ErrorCode.INVALID_RECORD]
