"""Repeated fetches: which requests they accept, what they read, and how long they are kept."""

import random

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.fetch.empty_poll import EmptyPoll
from kavka.broker.fetch.encoding import encode_repeated, encode_response, group_by_topic
from kavka.broker.fetch.model import PartitionRead
from kavka.broker.fetch.repeats import RepeatedFetch
from kavka.broker.fetch.sessions import FetchContext, FetchSessions
from kavka.protocol import codec
from kavka.protocol.messages.k01_fetch import FetchRequest, FetchResponse
from kavka.runtime.clock import ManualClock
from tests.support.broker_process import wait_for
from tests.support.scale import scaled
from tests.unit.broker.fetch.harness import batch, batch_counts, connect, fill, request

WIDTH = 12


def opened(data: bytes, version: int) -> tuple[FetchRequest, FetchContext]:
    """Return a request without its topics, and its context, as the normal path makes them."""
    body = codec.decode(FetchRequest, data, version)
    context = FetchSessions(0, ManualClock(), random.Random(0)).open(body, version, follower=False)
    body.topics = []
    return body, context


def fields(context: FetchContext) -> list[tuple]:
    return [
        (
            e.topic_key,
            e.index,
            e.fetch_offset,
            e.max_bytes,
            e.current_leader_epoch,
            e.last_fetched_epoch,
        )
        for e in context.partitions
    ]


def shuffled(rng: random.Random, version: int, width: int) -> bytes:
    """Return a request for two topics, of which one is listed twice."""
    first, second, other = (
        request(name, [rng.randrange(2) for _ in range(width)]).topics[0] for name in "aab"
    )
    rng.shuffle(first.partitions)
    first.partitions, second.partitions = first.partitions[:1], first.partitions[1:]
    topics = rng.sample([first, second, other], 3)
    for topic in topics:
        topic.topic_id = topic.topic.encode() * 16
    return codec.encode(FetchRequest(topics=topics), version)


@pytest.mark.parametrize(("version", "width"), [*((each, 3) for each in range(4, 19)), (16, 150)])
def test_an_accepted_request_means_what_the_codec_decodes(version: int, width: int) -> None:
    rng = random.Random(version)
    body, context = opened(shuffled(rng, version, width), version)
    fetch = RepeatedFetch(version, body, codec.encode(body, version), context, 0)
    accepted = []
    for _ in range(scaled(60_000, default=1500) // width):
        data = shuffled(rng, version, width)
        at = rng.randrange(len(data))
        before, after = data[:at], data[at + 1 :]
        changed = before + bytes([rng.choice((0, 1, 2, 255))]) + after
        padded_varint = before + bytes([data[at] | 0x80, 0]) + after
        data = rng.choice([data, before, changed, changed, padded_varint, *accepted[-1:]])
        if not fetch.accept(data):
            continue
        accepted.append(data)
        normal_body, normal = opened(data, version)
        assert (body, fields(context)) == (normal_body, fields(normal))
        reads = [PartitionRead(entry, None) for entry in context.partitions]
        expected = encode_response(version, 0, 0, group_by_topic(reads))
        assert encode_repeated(version, context.listing, reads, ()) == expected
    assert accepted


@pytest.fixture
def broker():
    with EmbeddedBroker({"max.incremental.fetch.session.cache.slots": "1"}) as broker:
        with connect(broker) as client:
            fill(client, "t", *[[]] * WIDTH)
        yield broker


def poll(client, times: int = 1, offset: int = 0, **others) -> FetchResponse:
    body = request("t", [offset] * WIDTH, max_wait_ms=1, **others)
    return [client.call(body, FetchResponse, 12) for _ in range(times)][-1]


def test_only_the_changed_partition_is_read_and_every_request_is_counted(
    broker, repeats, monkeypatch
) -> None:
    reads, due = [], FetchContext.due
    before = broker.parts.apis[1].count
    with connect(broker) as client:
        poll(client, 4)
        assert repeats == [RepeatedFetch, RepeatedFetch, EmptyPoll]
        client.produce("t", batch(10), partition=0)
        monkeypatch.setattr(FetchContext, "due", lambda self: reads.extend(due(self)) or due(self))
        assert batch_counts(poll(client)) == [1] + [0] * (WIDTH - 1)
    assert [entry.index for entry in reads] == [0]
    counter, traffic = broker.parts.apis[1], broker.parts.replicas.partition("t", 0).traffic
    assert (counter.count - before, counter.waited, counter.errors) == (5, 4, 0)
    assert (traffic.fetches, traffic.bytes_out) == (1, len(batch(10)))


def test_memory_is_bounded_and_released_with_the_connection(broker, monkeypatch) -> None:
    monkeypatch.setattr("kavka.broker.fetch.repeats.REPEATED_FETCH_ITEMS_MAX", 2 * WIDTH)
    kept = broker.parts.repeated_fetches
    with connect(broker) as first, connect(broker) as second:
        assert poll(first, 3) == poll(second, 3)
        assert len(kept.by_connection) == 1
    wait_for("the release", lambda: not (kept.items or broker.parts.purgatory._groups))


def test_a_busy_consumer_is_forgotten(broker) -> None:
    with connect(broker) as client:
        poll(client, 2)
        assert broker.parts.repeated_fetches.items
        for offset in range(7):
            for index in range(WIDTH):
                client.produce("t", batch(10), partition=index)
            assert batch_counts(poll(client, offset=offset)) == [1] * WIDTH
        assert not broker.parts.repeated_fetches.items


def test_a_consumer_that_was_denied_a_session_gets_the_next_free_one(
    broker, repeats, monkeypatch
) -> None:
    monkeypatch.setattr("kavka.broker.fetch.sessions._SEARCH_PAUSE_SECONDS", 1000)
    with connect(broker) as first, connect(broker) as second:
        taken = poll(first, session_epoch=0).session_id
        assert not poll(second, 4, session_epoch=0).session_id
        assert len(repeats) == 3
        poll(first, session_id=taken)
        assert poll(second, session_epoch=0).session_id
