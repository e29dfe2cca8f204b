"""Appends that outlast their request's turn continue in time slices, and change no result."""

import time
from itertools import count

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.handlers import k00_produce
from kavka.broker.transactions.verification import TransactionVerifier
from kavka.config.limits import RECEIVE_BUFFER_BYTES
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import PartitionProduceData, ProduceResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import TopicPartition
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.runtime import time_slicing
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient, produce_request

PARTITIONS = 30
LAST = PARTITIONS - 1
HOUR_MS = 3_600_000
NOW = int(time.time() * 1000)
NUMBERS = count()


@pytest.fixture(scope="module")
def broker():
    with EmbeddedBroker({"log.retention.ms": "-1", "log.roll.ms": str(HOUR_MS)}) as broker:
        yield broker


class Topic:
    """A topic with a connection that writes to all its partitions in each request."""

    def __init__(self, broker, client, **configs):
        self._broker = broker
        self._client = client
        self.name = f"t{next(NUMBERS)}"
        client.create_topics(self.name, partitions=PARTITIONS, **configs)

    def send(self, timestamp, sequence=-1, partitions=PARTITIONS, size=5, transaction=None):
        producer = {"producer_id": 1, "producer_epoch": 0} if sequence >= 0 else {}
        if transaction:
            producer["transactional"] = True
        record = Record(0, timestamp, b"key", bytes(size))
        batch = build_batch([record], base_offset=0, base_sequence=sequence, **producer)
        request = produce_request(self.name, batch)
        request.transactional_id = transaction
        request.topic_data[0].partition_data = [
            PartitionProduceData(index=index, records=batch) for index in range(partitions)
        ]
        self._client.send(request, 9)

    def receive(self):
        """Return the distinct pairs of an error code and an offset in the next response."""
        (topic,) = self._client.receive(ProduceResponse, 9).responses
        return {(each.error_code, each.base_offset) for each in topic.partition_responses}

    def failures(self):
        """Return the error of each partition that has one in the next response."""
        (topic,) = self._client.receive(ProduceResponse, 9).responses
        results = topic.partition_responses
        return {each.index: each.error_code for each in results if each.error_code}

    def partition(self, index):
        return self._broker.parts.replicas.partition(self.name, index)

    def write(self, *arguments, **options):
        self.send(*arguments, **options)
        return self.receive()

    def base_offsets(self):
        """Return the distinct layouts of the partitions' segments."""
        logs = (
            self._broker.parts.logs.get(TopicPartition(self.name, i)) for i in range(PARTITIONS)
        )
        return {tuple(each.base_offset for each in log.segments) for log in logs}


@pytest.fixture
def new_topic(broker):
    with WireClient(int(broker.bootstrap.rpartition(":")[2])) as client:
        yield lambda **configs: Topic(broker, client, **configs)


@pytest.fixture(autouse=True)
def shortest_slices(monkeypatch):
    """Give the first turn ten appends, and each further one a single append."""
    monkeypatch.setattr(k00_produce, "_APPENDS_PER_TURN", 10)
    monkeypatch.setattr(k00_produce, "_APPENDS_PER_STEP", 1)
    monkeypatch.setattr(time_slicing, "SLICE_SECONDS", 0)


@pytest.fixture
def after_append(broker, monkeypatch):
    """Callbacks by partition index, which the loop runs soon after that partition's append."""
    callbacks = {}

    def noting(append):
        def wrapper(replicas, partition, *arguments):
            if callback := callbacks.pop(partition.index, None):
                broker.parts.loop.call_soon(callback)
            return append(replicas, partition, *arguments)

        return wrapper

    for name in ("append", "append_one"):
        monkeypatch.setattr(ReplicaManager, name, noting(getattr(ReplicaManager, name)))
    return callbacks


@pytest.mark.parametrize("configs", [{}, {"compression.type": "lz4"}], ids=["as sent", "rebuilt"])
@pytest.mark.parametrize("hours", [0, 5], ids=["no rolls", "rolls"])
def test_other_work_runs_between_the_appends(new_topic, after_append, monkeypatch, configs, hours):
    if hours:  # the rolls alone must end the turn
        monkeypatch.setattr(k00_produce, "_APPENDS_PER_TURN", 250)
    topic = new_topic(**configs)
    for _ in range(2):
        topic.write(NOW - hours * HOUR_MS)
    progress = []

    def other_work():
        progress.append(sum(topic.partition(i).log.log_end_offset == 3 for i in range(PARTITIONS)))

    after_append.update(dict.fromkeys(range(PARTITIONS), other_work))
    assert topic.write(NOW) == {(ErrorCode.NONE, 2)}
    assert progress[0] == 10
    assert len(set(progress)) >= PARTITIONS - 10
    assert topic.base_offsets() == {(0, 2) if hours else (0,)}


@pytest.mark.parametrize(
    ("hours", "expected"), [(0, [10, 11, 21, 30]), (5, [*range(10, 31)])], ids=["no rolls", "rolls"]
)
def test_only_rolls_are_appended_one_by_one(new_topic, after_append, monkeypatch, hours, expected):
    monkeypatch.setattr(k00_produce, "_APPENDS_PER_STEP", 10)
    topic = new_topic()
    topic.write(NOW - hours * HOUR_MS)
    progress = set()

    def other_work():
        progress.add(sum(topic.partition(i).log.log_end_offset == 2 for i in range(PARTITIONS)))

    after_append.update(dict.fromkeys(range(PARTITIONS), other_work))
    assert topic.write(NOW) == {(ErrorCode.NONE, 1)}
    assert sorted(progress) == expected


def test_a_request_that_fits_its_turn_needs_no_task(new_topic, monkeypatch):
    topic = new_topic()
    topic.write(NOW)
    monkeypatch.setattr(k00_produce, "_APPENDS_PER_TURN", 250)
    monkeypatch.setattr(k00_produce, "run_in_background", None)
    assert topic.write(NOW) == {(ErrorCode.NONE, 1)}


@pytest.mark.parametrize("size", [100, 20_000], ids=["copied", "kept"])
def test_pipelined_records_are_stored_whole(new_topic, size, monkeypatch):
    def reusing_the_buffer(broker, request, *arguments):
        pending = append_later(broker, request, *arguments)
        if len(request.body) < RECEIVE_BUFFER_BYTES:
            request.body[:] = bytes(len(request.body))
        return pending

    append_later = k00_produce._append_later
    monkeypatch.setattr(k00_produce, "_append_later", reusing_the_buffer)
    topic = new_topic()
    for sequence in range(3):
        topic.send(NOW, sequence, size=size + sequence)
    assert [topic.receive() for _ in range(3)] == [{(ErrorCode.NONE, at)} for at in range(3)]
    stored = set()
    for index in range(PARTITIONS):
        segment = topic.partition(index).log.segments.last
        with open(segment.path, "rb") as file:
            stored.add(file.read(segment.size))
    assert len(stored) == 1


def test_the_next_request_does_not_wait_for_the_acknowledgement(new_topic, monkeypatch):
    topic = new_topic(**{"flush.messages": "1"})
    monkeypatch.setattr(ReplicaManager, "_request_flush", lambda *_: None)
    for sequence in range(2):
        topic.send(NOW, sequence, size=20_000)
    wait_for("the second append", lambda: topic.partition(LAST).log.log_end_offset == 2)


def test_writes_that_are_flushed_during_the_later_appends_are_acknowledged(
    broker, new_topic, monkeypatch
):
    def flush_soon(replicas, partition):
        broker.parts.loop.call_soon(lambda: (partition.log.flush(), replicas._flushed(partition)))

    topic = new_topic(**{"flush.messages": "1"})
    monkeypatch.setattr(ReplicaManager, "_request_flush", flush_soon)
    assert topic.write(NOW) == {(ErrorCode.NONE, 0)}


@pytest.mark.parametrize("index", [0, LAST], ids=["appended", "not appended"])
@pytest.mark.parametrize("returns", [False, True], ids=["lost", "regained"])
def test_a_write_fails_if_its_partition_has_had_another_leader(
    new_topic, after_append, index, returns
):
    def change_leader():
        partition = topic.partition(index)
        partition.become_follower(7, partition.leader_epoch + 1)
        if returns:
            partition.become_leader(partition.leader_epoch + 1)

    topic = new_topic(**{"flush.messages": "1"})
    after_append[15] = change_leader
    topic.send(NOW)
    assert topic.failures() == {index: ErrorCode.NOT_LEADER_OR_FOLLOWER}
    assert topic.partition(LAST).log.log_end_offset == (index != LAST)


@pytest.fixture
def open_transaction(monkeypatch):
    monkeypatch.setattr(TransactionVerifier, "verify_now", lambda *_: ErrorCode.NONE)
    return {"sequence": 0, "transaction": "job"}


def test_a_write_does_not_follow_the_marker_of_its_transaction(
    broker, new_topic, after_append, open_transaction
):
    def abort():
        marker = build_end_txn_marker(
            EndTxnMarker(ControlType.ABORT, 0), producer_id=1, producer_epoch=0, timestamp=NOW
        )
        broker.parts.replicas.append_internal(topic.name, LAST, bytearray(marker))

    topic = new_topic()
    after_append[15] = abort
    topic.send(NOW, **open_transaction)
    assert topic.failures() == {LAST: ErrorCode.NOT_ENOUGH_REPLICAS}
    log = topic.partition(LAST).log
    assert log.last_stable_offset == log.log_end_offset == 1


def test_the_threshold_does_not_refuse_a_part_of_a_nameless_clients_transaction(
    broker, new_topic, after_append, open_transaction, monkeypatch
):
    def refuse(*_):
        raise KafkaError(ErrorCode.POLICY_VIOLATION)

    def fill_disk():
        capacity = broker.parts.replicas.capacity
        monkeypatch.setattr(type(capacity), "admit", refuse)
        capacity.credit = 0

    topic = new_topic()
    after_append[15] = fill_disk
    topic.send(NOW, **open_transaction)
    assert topic.failures() == {}


def test_pipelined_requests_keep_their_order(new_topic):
    topic = new_topic()
    for sequence in range(8):  # every second one rolls
        topic.send(NOW - 20 * HOUR_MS + sequence // 2 * 2 * HOUR_MS, sequence)
    assert [topic.receive() for _ in range(8)] == [{(ErrorCode.NONE, at)} for at in range(8)]
    assert topic.base_offsets() == {(0, 2, 4, 6)}


def test_a_refused_write_rolls_only_once(new_topic):
    topic = new_topic()
    topic.write(NOW - 9 * HOUR_MS, sequence=0)
    for hours in (6, 3, 0):
        refusal = topic.write(NOW - hours * HOUR_MS, sequence=5)
        assert refusal == {(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)}
    assert topic.base_offsets() == {(0, 1)}
