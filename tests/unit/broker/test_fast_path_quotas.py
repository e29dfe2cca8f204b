"""The Produce and Fetch fast paths stay enabled under quotas and ACLs, and enforce both."""

import random
from collections.abc import Iterator
from typing import Final

import pytest

from kavka.broker.controlled_time import ControlledClock
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.fetch.empty_poll import EmptyPoll
from kavka.broker.network.connection import Connection
from kavka.broker.produce.fast_path import ProduceFastPath
from kavka.broker.world import World
from kavka.client.admin.acls import Acl, create_acls
from kavka.protocol import codec, headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.records.batch import Record, build_batch
from kavka.runtime.clock import ManualClock
from tests.support import secured
from tests.support.admin import run_admin
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient, fetch_request, produce_request
from tests.unit.broker.quotas.clients import connect, limit

OPEN: Final = {
    "authorizer.class.name": secured.AUTHORIZER,
    "allow.everyone.if.no.acl.found": "true",
}
KILOBYTE: Final = build_batch([Record(0, -1, None, bytes(1000), ())], base_offset=0)


def controlled() -> World:
    clock = ControlledClock()
    return World(clock, new_event_loop=clock.new_event_loop)


@pytest.fixture
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker({**OPEN, "instance.flavour": "100"}, world=controlled()) as broker:
        with connect(broker) as client:
            client.create_topics("t", partitions=3)
        yield broker


def poll(client: WireClient) -> FetchResponse:
    return client.fetch("t", 0, max_wait_ms=5)


def test_a_reached_quota_disables_only_that_producers_fast_path(broker, runs) -> None:
    with connect(broker) as free, connect(broker, "greedy") as greedy:
        for client in (free, greedy) * 2:
            assert client.produce("t", KILOBYTE).throttle_time_ms == 0
        assert len(runs) == 2
        limit(broker, "greedy", "producer_byte_rate", 1000)
        assert greedy.produce("t", KILOBYTE).throttle_time_ms > 0
        assert len(runs) == 2
        assert free.produce("t", KILOBYTE).throttle_time_ms == 0
        assert len(runs) == 3


@pytest.mark.parametrize("flush_messages", ["1", "1000000"], ids=["answered later", "at once"])
def test_the_fast_path_takes_at_most_the_remaining_bandwidth(runs, flush_messages: str) -> None:
    """Four of ten pipelined requests fit the quota of a quarter of a second."""
    settings = {"instance.bandwidth.bytes": "20000"}
    with EmbeddedBroker(settings, world=controlled()) as broker, connect(broker) as client:
        client.create_topics("t", flush_messages=flush_messages)
        client.produce("t", KILOBYTE)
        broker.parts.clock.advance(10)
        frame = headers.encode_request(0, 7, 1, "somebody", produce_request("t", KILOBYTE))
        client.socket.sendall(frame * 10)
        responses = [
            codec.decode(ProduceResponse, memoryview(client.receive_frame())[4:], 7)
            for _ in range(10)
        ]
    assert runs[0] == 4
    assert not any(response.throttle_time_ms for response in responses[:4])
    assert any(response.throttle_time_ms for response in responses[4:])


def produce_under_quotas(burst: str, monkeypatch) -> tuple[list[bytes], list[float]]:
    """Return the responses and mutes of two connections that share a changing quota."""
    rng, clock, responses, mutes = random.Random(1), ManualClock(), [], []
    monkeypatch.setattr(Connection, "mute", lambda _, seconds: mutes.append(seconds))
    duplicate = build_batch(
        [Record(0, -1, None, bytes(500))],
        base_offset=0, producer_id=1, producer_epoch=0, base_sequence=0,
    )  # fmt: skip
    with (
        EmbeddedBroker({"quota.burst.seconds": burst}, world=World(clock)) as broker,
        connect(broker) as one,
        connect(broker) as other,
    ):
        one.create_topics("t", partitions=2)
        one.create_topics("synced", partitions=2, flush_messages="1")
        limit(broker, "somebody", "request_percentage", 50)
        for number in range(200):
            if number % 20 == 0:
                limit(broker, "somebody", "producer_byte_rate", rng.choice([4096, 16384, 65536]))
            clock.advance(rng.choices([0, 0.125, 1, 16], [20, 20, 10, 1])[0])
            client, topic = rng.choice([one, other]), rng.choice(["t"] * 9 + ["synced"])
            count = rng.randint(1, 9) if topic == "t" else 1  # flushes complete in any order
            batches = rng.choices([KILOBYTE, duplicate], [15, 1], k=count)
            requests = [produce_request(topic, batch, rng.randrange(2)) for batch in batches]
            frames = [headers.encode_request(0, 7, 1, "somebody", each) for each in requests]
            client.socket.sendall(b"".join(frames))
            responses += [client.receive_frame() for _ in frames]
    return responses, mutes


@pytest.mark.parametrize("burst", ["0.5", "-1"])
def test_both_paths_throttle_the_same_requests_equally(runs, monkeypatch, burst: str) -> None:
    responses, mutes = produce_under_quotas(burst, monkeypatch)
    assert sum(runs) > 200 and len(mutes) > 50
    monkeypatch.setattr(Connection, "allows_fast_path", False)
    assert (responses, mutes) == produce_under_quotas(burst, monkeypatch)


def test_the_fast_paths_time_counts_against_a_shared_quota(broker, runs, monkeypatch) -> None:
    append = ProduceFastPath._append

    def slow_append(*arguments) -> None:
        broker.parts.clock.advance(4)
        append(*arguments)

    monkeypatch.setattr(ProduceFastPath, "_append", slow_append)
    limit(broker, "somebody", "request_percentage", 30)
    with connect(broker) as one, connect(broker) as other:
        clients = (one, other, one, other, one)
        throttles = [each.produce("t", KILOBYTE).throttle_time_ms for each in clients]
    assert throttles == [0, 0, 0, 1000, 1000]
    assert runs == [1]


def test_the_wait_of_a_repeated_poll_is_not_request_time(broker, repeats) -> None:
    limit(broker, "somebody", "request_percentage", 30)
    limit(broker, "somebody", "producer_byte_rate", 1)
    with connect(broker) as client:
        for _ in range(4):
            client.send(fetch_request("t", 0, max_wait_ms=20_000), 11)
            wait_for("the fetch to wait", lambda: broker.parts.purgatory.watched)
            broker.parts.clock.advance(0)  # lets the handler return
            broker.parts.clock.advance(20)
            assert client.receive(FetchResponse, 11).throttle_time_ms == 0
    assert repeats.count(EmptyPoll) == 1


def test_a_poll_repeats_until_its_permission_is_revoked(broker, repeats) -> None:
    with connect(broker) as client:
        first, *others = (poll(client) for _ in range(4))
        assert others == [first] * 3
        assert repeats.count(EmptyPoll) == 1
        run_admin(
            broker, lambda cluster: create_acls(cluster, [Acl("TOPIC", "t", "User:x", "READ")])
        )
        (refused,) = poll(client).responses[0].partitions
        assert refused.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert repeats.count(EmptyPoll) == 1


def test_a_poll_repeats_until_its_client_gets_a_quota(broker, repeats) -> None:
    with connect(broker, "greedy") as client:
        for _ in range(4):
            assert poll(client).throttle_time_ms == 0
        limit(broker, "greedy", "consumer_byte_rate", 10)
        assert poll(client).throttle_time_ms > 0
        assert repeats.count(EmptyPoll) == 1


def test_a_quota_applies_to_a_repeated_poll_that_is_already_waiting(broker, repeats) -> None:
    with connect(broker, "greedy") as client:
        for is_limited in (False, False, False, True):
            client.send(fetch_request("t", 0, max_wait_ms=20_000), 11)
            wait_for("the fetch to wait", lambda: broker.parts.purgatory.watched)
            if is_limited:
                limit(broker, "greedy", "consumer_byte_rate", 10)
            broker.parts.clock.advance(0)  # lets the handler return
            broker.parts.clock.advance(20)
            assert bool(client.receive(FetchResponse, 11).throttle_time_ms) == is_limited
    assert repeats[-1] is EmptyPoll


def test_a_poll_takes_the_normal_path_once_quotas_are_enabled(repeats) -> None:
    with EmbeddedBroker() as broker, connect(broker) as client:
        client.create_topics("t")
        for _ in range(4):
            poll(client)
        limit(broker, "another", "consumer_byte_rate", 10)
        for count in (1, 2):
            poll(client)
            assert repeats.count(EmptyPoll) == count


def test_an_expired_fetch_returns_no_records_after_its_permission_is_revoked(broker) -> None:
    with connect(broker) as client, connect(broker) as other:
        client.produce("t", KILOBYTE)
        client.send(fetch_request("t", 0, max_wait_ms=300_000, min_bytes=1 << 20), 11)
        wait_for("the fetch to wait", lambda: broker.parts.purgatory.watched)
        run_admin(
            broker, lambda cluster: create_acls(cluster, [Acl("TOPIC", "t", "User:x", "READ")])
        )
        assert other.fetch("t", 0).responses[0].partitions[0].error_code
        broker.parts.clock.advance(300)
        (refused,) = client.receive(FetchResponse, 11).responses[0].partitions
        assert refused.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
