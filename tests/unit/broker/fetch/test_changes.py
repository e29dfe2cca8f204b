"""A fetch session that tracks its changes gets the same responses as one that reads everything."""

import random

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.fetch import changes
from kavka.broker.fetch.sessions import FetchContext
from kavka.protocol import codec
from kavka.protocol.messages.k01_fetch import FetchResponse, ForgottenTopic
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kavka.protocol.records.batch import iter_batches
from tests.support.broker_process import wait_for
from tests.support.scale import scaled
from tests.unit.broker.fetch.harness import FOREVER_MS, batch, connect, fill, request

WIDTH = 12
VERSION = 12


class Session:
    """A consumer of one topic, whose requests name only the partitions that have moved."""

    def __init__(self, client, topic: str) -> None:
        self.client, self.topic = client, topic
        self.id = self.epoch = 0
        self.offsets = [0] * WIDTH
        self.moved = set(range(WIDTH))
        self.fetch(0)

    def send(self, wait_ms: int, forgotten=(), **fields) -> None:
        body = request(self.topic, self.offsets, max_wait_ms=wait_ms, **fields)
        body.session_id, body.session_epoch = self.id, self.epoch
        body.topics[0].partitions = [body.topics[0].partitions[at] for at in sorted(self.moved)]
        if forgotten:
            body.forgotten_topics_data = [ForgottenTopic(topic=self.topic, partitions=forgotten)]
        self.client.send(body, VERSION)
        self.epoch, self.moved = self.epoch + 1, set()

    def receive(self) -> bytes:
        response = self.client.receive(FetchResponse, VERSION)
        assert not response.error_code
        self.id, response.session_id = response.session_id, 0
        for data in (data for topic in response.responses for data in topic.partitions):
            index = data.partition_index
            if data.error_code:
                self.seek(index, 0)
            elif count := len(list(iter_batches(data.records))):
                self.seek(index, self.offsets[index] + count)
        return codec.encode(response, VERSION)

    def fetch(self, wait_ms: int, **fields) -> bytes:
        self.send(wait_ms, **fields)
        return self.receive()

    def seek(self, index: int, offset: int) -> None:
        self.offsets[index] = offset
        self.moved.add(index)


@pytest.fixture(scope="module")
def broker():
    with EmbeddedBroker({"log.retention.ms": "-1"}) as broker:
        yield broker


@pytest.fixture
def reads(monkeypatch) -> list[int]:
    """Count the partitions of each read. No periodic full read may hide a missed change."""
    counts, due = [], FetchContext.due

    def counted(context):
        counts.append(len(entries := due(context)))
        return entries

    monkeypatch.setattr(FetchContext, "due", counted)
    monkeypatch.setattr(changes, "FULL_READ_SECONDS", float("inf"))
    return counts


@pytest.fixture
def session(broker, reads, request):
    """A session whose changes are being tracked."""
    topic = request.node.name.replace("[", "-").rstrip("]")
    with connect(broker) as client:
        fill(client, topic, *[[]] * WIDTH)
        session = Session(client, topic)
        session.fetch(1)
        yield session


@pytest.mark.parametrize("seed", range(scaled(30, default=2)))
def test_responses_equal_those_of_full_reads(broker, session, reads, seed: int) -> None:
    rng, client, topic = random.Random(seed), session.client, session.topic
    normal = Session(client, topic)
    for step in range(100):
        choice, index, fields = rng.random(), rng.randrange(WIDTH), {}
        if step == 50:
            deletion = DeleteTopicsRequest(topic_names=[topic], timeout_ms=30_000)
            client.call(deletion, DeleteTopicsResponse, 3)
            fill(client, topic, *[[10] * offset for offset in normal.offsets])
        elif choice < 0.4:
            for at in rng.sample(range(WIDTH), rng.randint(1, 4)):
                client.produce(topic, batch(100), partition=at)
            fields = {"max_bytes": rng.choice([1, 400, 10_000]), "min_bytes": rng.choice([1, 500])}
        elif choice < 0.5:
            for each in (session, normal):
                each.seek(index, max(each.offsets[index] - 1, 0))
        elif choice < 0.53:
            fields = {"forgotten": [index]}
        elif choice < 0.6 and step > 75:
            ends = [DeleteRecordsPartition(partition_index=index, offset=-1)]
            topics = [DeleteRecordsTopic(name=topic, partitions=ends)]
            client.call(DeleteRecordsRequest(topics=topics), DeleteRecordsResponse, 1)
        assert session.fetch(1, **fields) == normal.fetch(0, **fields), step
    assert sum(count < 5 for count in reads) > 20


def test_a_waiting_fetch_reads_only_what_has_changed(broker, session, reads) -> None:
    reads.clear()
    session.send(FOREVER_MS, min_bytes=150)
    with connect(broker) as producer:
        wait_for("the fetch to read", lambda: reads)
        for _ in range(2):
            producer.produce(session.topic, batch(10), partition=7)
    session.receive()
    assert (session.offsets[7], reads) == (2, [0, 1])


def test_a_change_between_the_read_and_the_wait_hides_no_later_one(broker, session, monkeypatch):
    """A follower's read moves the high watermark, for example."""
    due = FetchContext.due

    def notifying(context):
        monkeypatch.setattr(FetchContext, "due", due)
        entries = due(context)
        broker.parts.purgatory.notify(broker.parts.replicas.partition(session.topic, 0))
        return entries

    monkeypatch.setattr(FetchContext, "due", notifying)
    session.send(FOREVER_MS)
    wait_for("the read", lambda: FetchContext.due is due)
    with connect(broker) as producer:
        producer.produce(session.topic, batch(10), partition=3)
    session.receive()
    assert session.offsets[3] == 1


def test_a_partition_that_replaces_another_is_tracked(session) -> None:
    session.fetch(1, forgotten=[0])
    session.fetch(1)
    session.seek(0, 0)
    session.fetch(1, forgotten=[1])
    for index in (0, 1):
        session.client.produce(session.topic, batch(10), partition=index)
    session.fetch(1)
    assert session.offsets[:2] == [1, 0]


def test_a_second_fetch_of_the_session_completes_the_first(broker, session) -> None:
    session.send(FOREVER_MS)
    session.send(FOREVER_MS)
    session.receive()
    with connect(broker) as producer:
        producer.produce(session.topic, batch(10), partition=3)
    session.receive()
    assert session.offsets[3] == 1


def test_all_partitions_are_read_from_time_to_time(session, reads, monkeypatch) -> None:
    monkeypatch.setattr(changes, "FULL_READ_SECONDS", 0)
    other = Session(session.client, session.topic)
    other.fetch(1)
    reads.clear()
    other.fetch(1)
    assert sum(reads) == WIDTH


def test_a_closed_session_leaves_nothing_in_the_purgatory(broker, session) -> None:
    def watched() -> int:
        return sum(each.topic == session.topic for each in [*broker.parts.purgatory._groups])

    assert watched() == WIDTH
    session.epoch = -1
    session.fetch(0)
    assert watched() == 0


def test_an_abandoned_session_releases_its_partitions_and_can_resume(broker, session) -> None:
    sessions = broker.parts.fetch_sessions
    abandoned = sessions._sessions[session.id]
    abandoned.last_used -= 121
    sessions._release_at = 0
    Session(session.client, session.topic)
    assert abandoned.changes is None
    session.client.produce(session.topic, batch(10), partition=3)
    session.fetch(1)
    assert session.offsets[3] == 1
