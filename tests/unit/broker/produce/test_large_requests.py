"""The buffers of large Produce requests are reused, but never while their records are needed."""

import random
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.network.buffers import BufferPool
from kavka.config.limits import RECEIVE_BUFFER_BYTES
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.records.walker import walker
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.testing import Kavka
from tests.support.broker_loop import on_loop
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient, produce_request

RECORDS = 3000  # of one request
COMPACTED = {"cleanup.policy": "compact"}
SETTINGS = {"log.cleaner.enable": "false", "log.retention.ms": "-1"}


@pytest.fixture(autouse=True)
def _too_many_records_for_the_event_loop(monkeypatch):
    monkeypatch.setattr(walker.form, "record_cost", 1000)


class Buffers:
    """The buffers that handlers have kept, and those of them that were released for reuse."""

    def __init__(self):
        self.kept = set()
        self.reusable = set()
        self.returned = set()


@pytest.fixture
def buffers(monkeypatch):
    """Overwrite every released buffer at once, as the next request may do."""
    seen = Buffers()
    mark_complete, release, discard = (
        BufferPool.mark_complete,
        BufferPool.release,
        BufferPool.discard,
    )

    def keeping(pool, allocation):
        seen.kept.add(allocation)
        mark_complete(pool, allocation)

    def overwriting(pool, allocation):
        allocation.buffer[: allocation.size] = b"\xa5" * allocation.size
        if allocation in seen.kept:
            seen.reusable.add(allocation)
        release(pool, allocation)

    def returning(pool, allocation):
        discard(pool, allocation)
        seen.returned.add(allocation)

    monkeypatch.setattr(BufferPool, "mark_complete", keeping)
    monkeypatch.setattr(BufferPool, "release", overwriting)
    monkeypatch.setattr(BufferPool, "discard", returning)
    return seen


def values_of(seed):
    rng = random.Random(seed)
    return [rng.randbytes(100) for _ in range(RECORDS)]


def large_request(topic, seed, acks=-1):
    records = [Record(at, 1, b"key", value) for at, value in enumerate(values_of(seed))]
    batch = build_batch(records, base_offset=0)
    assert len(batch) > RECEIVE_BUFFER_BYTES
    return produce_request(topic, batch, acks=acks)


def read(connection, topic):
    settings = {"group.id": "reader", "check.crcs": True, "enable.partition.eof": True}
    with closing(Consumer(connection | settings | {"fetch.wait.max.ms": 10})) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        values = []
        while not (message := consumer.poll(120)).error():
            values.append(message.value())
        assert message.error().name() == "_PARTITION_EOF"
        return values


@pytest.mark.parametrize("security", ["PLAINTEXT", "SSL"])
@pytest.mark.parametrize("is_transactional", [False, True])
@pytest.mark.parametrize(
    "configs",
    [COMPACTED, {"compression.type": "gzip"}, COMPACTED | {"flush.messages": "1"}],
    ids=["parsed", "recompressed", "synced"],
)
def test_concurrent_producers_keep_their_records(buffers, configs, is_transactional, security):
    def write(topic):
        settings = {"linger.ms": 60_000, "batch.num.messages": RECORDS, "enable.idempotence": True}
        if is_transactional:
            settings |= {"transactional.id": topic, "transaction.timeout.ms": 300_000}
        producer = Producer(connection | settings)
        producer.list_topics(topic, 60)
        if is_transactional:
            producer.init_transactions(60)
        for seed in range(3):
            if is_transactional:
                producer.begin_transaction()
            for value in values_of(f"{topic} {seed}"):
                producer.produce(topic, value, b"key", partition=0)
            if is_transactional:
                producer.commit_transaction(120)
        assert producer.flush(120) == 0

    with Kavka(settings=SETTINGS, security=security) as kavka, ThreadPoolExecutor(2) as pool:
        connection = {"bootstrap.servers": kavka.bootstrap_servers}
        if security == "SSL":
            connection |= {"security.protocol": "SSL", "ssl.ca.location": str(kavka.ca_file)}
        for topic in "ab":
            kavka.create_topic(topic, config=configs)
        list(pool.map(write, "ab"))
        for topic in "ab":
            expected = [value for seed in range(3) for value in values_of(f"{topic} {seed}")]
            assert read(connection, topic) == expected
    assert buffers.reusable


@pytest.fixture
def broker():
    with EmbeddedBroker(SETTINGS) as broker:
        with connect(broker) as client:
            client.create_topics("t", **COMPACTED)
        yield broker


def connect(broker):
    return WireClient(int(broker.bootstrap.rpartition(":")[2]))


def test_requests_that_are_held_during_a_start_keep_their_records(buffers, broker):
    on_loop(broker, broker.parts.dispatcher.hold_clients)
    with connect(broker) as client, ThreadPoolExecutor(1) as pool:
        sent = pool.submit(lambda: [client.send(large_request("t", seed), 7) for seed in range(3)])
        wait_for("the first request", lambda: buffers.kept)
        on_loop(broker, broker.parts.dispatcher.release_clients)
        for _ in sent.result(60):
            client.receive(ProduceResponse, 7)
    expected = [value for seed in range(3) for value in values_of(seed)]
    assert read({"bootstrap.servers": broker.bootstrap}, "t") == expected
    assert buffers.reusable == buffers.kept


def test_a_request_that_awaits_its_acknowledgement_holds_up_nothing(buffers, broker, monkeypatch):
    monkeypatch.setattr(ReplicaManager, "_request_flush", lambda *_: None)
    with connect(broker) as client:
        client.create_topics("synced", **{"flush.messages": "1"})
        log = broker.parts.replicas.partition("synced", 0).log
        for seed in range(3):
            client.send(large_request("synced", seed), 7)
            wait_for("the append", lambda count=seed + 1: log.log_end_offset == count * RECORDS)
        wait_for("the buffers", lambda: len(buffers.reusable) == 3)


@pytest.mark.parametrize("record_cost", [1, 1000], ids=["appended at once", "kept"])
def test_a_request_that_awaits_its_acknowledgement_pins_no_buffer(broker, monkeypatch, record_cost):
    alive, released = weakref.WeakSet(), []

    def without_caching(pool, allocation):
        alive.add(allocation.buffer)
        pool.discard(allocation)
        released.append(allocation.size)

    monkeypatch.setattr(BufferPool, "release", without_caching)  # as if the cache were full
    monkeypatch.setattr(ReplicaManager, "_request_flush", lambda *_: None)
    monkeypatch.setattr(walker.form, "record_cost", record_cost)
    with connect(broker) as client:
        client.create_topics("synced", **{"flush.messages": "1"})
        for seed in range(3):
            request = large_request("synced", seed)
            request.timeout_ms = 600_000
            client.send(request, 7)
        wait_for("the appends", lambda: len(released) == 3)
        wait_for("the end of the buffers", lambda: not alive)


@pytest.mark.parametrize("acks", [0, -1])
def test_clients_that_hang_up_leave_whole_records(buffers, broker, acks):
    for seed in range(10):
        with connect(broker) as client:
            client.send(large_request("t", seed, acks), 7)
            wait_for("the request", lambda count=seed: len(buffers.kept) > count)
    wait_for("the buffers", lambda: buffers.kept <= buffers.returned)
    stored = read({"bootstrap.servers": broker.bootstrap}, "t")
    assert sorted(stored) == sorted(value for seed in range(10) for value in values_of(seed))


def test_a_client_that_hangs_up_on_a_delayed_response_leaves_whole_records(buffers):
    """With a fault, the hang-up ends the request at once, while its records are still checked."""
    with Kavka(settings=SETTINGS) as kavka:
        kavka.create_topic("t", config={"compression.type": "gzip"})
        kavka.faults.on(api="Produce").delay(600).always()
        for seed in range(10):
            with WireClient(int(kavka.bootstrap_servers.rpartition(":")[2])) as client:
                client.send(large_request("t", seed), 7)
        wait_for("the records", lambda: len(kavka.records("t")) == 10 * RECORDS)
        stored = [record.value for record in kavka.records("t")]
    assert sorted(stored) == sorted(value for seed in range(10) for value in values_of(seed))
