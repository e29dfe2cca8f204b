"""A request that makes many partitions roll does so in time slices, and changes no result."""

import time
from itertools import count, groupby
from unittest.mock import Mock

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.handlers import k00_produce
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import PartitionProduceData, ProduceResponse
from kavka.protocol.records.batch import NO_TIMESTAMP, Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.runtime import time_slicing
from kavka.storage.log.log import Log
from tests.support.wire import WireClient, produce_request

PARTITIONS = 30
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

    def send(self, timestamp, sequence=-1, partitions=PARTITIONS):
        producer = {"producer_id": 1, "producer_epoch": 0} if sequence >= 0 else {}
        record = Record(0, timestamp, b"key", b"value")
        batch = build_batch([record], base_offset=0, base_sequence=sequence, **producer)
        request = produce_request(self.name, batch)
        request.topic_data[0].partition_data = [
            PartitionProduceData(index=index, records=batch) for index in range(partitions)
        ]
        self._client.send(request, 9)

    def receive(self):
        """Return the distinct pairs of an error code and an offset in the next response."""
        (topic,) = self._client.receive(ProduceResponse, 9).responses
        return {(each.error_code, each.base_offset) for each in topic.partition_responses}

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


@pytest.fixture
def deferrals(monkeypatch):
    """The requests that have left the synchronous path."""
    seen, decide_later = [], k00_produce._decide_later

    def noting(*arguments):
        seen.append(arguments)
        return decide_later(*arguments)

    monkeypatch.setattr(k00_produce, "_decide_later", noting)
    return seen


@pytest.mark.parametrize("configs", [{}, {"compression.type": "lz4"}], ids=["as sent", "rebuilt"])
def test_other_work_runs_between_the_rolls(broker, new_topic, configs, monkeypatch):
    topic = new_topic(**configs)
    for _ in range(2):
        topic.write(NOW - 5 * HOUR_MS)
    events, roll = [], Log.roll

    def noting(log, *arguments):
        events.append("roll")
        broker.parts.loop.call_soon(events.append, "other work")
        return roll(log, *arguments)

    monkeypatch.setattr(Log, "roll", noting)
    monkeypatch.setattr(time_slicing, "SLICE_SECONDS", 0)
    assert topic.write(NOW) == {(ErrorCode.NONE, 2)}
    assert max(len([*run]) for event, run in groupby(events) if event == "roll") == 10
    assert events[-20:] == ["roll", "other work"] * 10
    assert topic.base_offsets() == {(0, 2)}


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


@pytest.mark.parametrize("first", [NOW, NO_TIMESTAMP], ids=["timed", "untimed"])
@pytest.mark.parametrize("later", [NOW, NO_TIMESTAMP], ids=["timed", "untimed"])
def test_requests_that_roll_nothing_are_not_deferred(new_topic, deferrals, first, later):
    topic = new_topic()
    topic.write(first)
    for _ in range(3):
        topic.write(later)
    assert not deferrals


def test_a_segment_without_a_first_timestamp_is_checked_once_per_append(new_topic, monkeypatch):
    topic = new_topic()
    topic.write(NO_TIMESTAMP)
    monkeypatch.setattr(Log, "roll_for", Mock())
    assert topic.write(NOW) == {(ErrorCode.NONE, 1)}
    Log.roll_for.assert_not_called()


def test_a_few_rolls_are_not_deferred(new_topic, deferrals):
    topic = new_topic()
    for _ in range(2):
        topic.write(NOW - 5 * HOUR_MS)
    assert topic.write(NOW, partitions=10) == {(ErrorCode.NONE, 2)}
    assert not deferrals
    assert topic.base_offsets() == {(0,), (0, 2)}
