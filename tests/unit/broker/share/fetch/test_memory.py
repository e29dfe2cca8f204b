"""Fetch and ShareFetch responses that take memory wait for the response budget."""

import select
import socket
import ssl
from contextlib import contextmanager

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.config.limits import MIB
from kavka.protocol.messages.k01_fetch import FetchResponse
from tests.support.broker_loop import on_loop
from tests.support.broker_process import free_port, wait_for
from tests.support.certificates import PASSWORD
from tests.support.wire_share_consumer import Queue, acquired, partitions_of, port_of
from tests.unit.broker.fetch.harness import UNLIMITED, batch_counts, request

BATCH = 400_000


@pytest.fixture
def budget(broker):
    budget = broker.parts.network.manager.response_budget
    yield budget
    wait_for("all memory to be freed", lambda: not budget.used and not budget._waiting)


@contextmanager
def leaving(broker, budget, free):
    """Take all of the budget but ``free`` bytes."""
    on_loop(broker, budget.reserve, budget.limit - free)
    try:
        yield
    finally:
        on_loop(broker, budget.release, budget.limit - free)


def backlog(new_queue, partitions=1, batches=4, encrypted="true"):
    queue = new_queue(partitions=partitions, encryption_enable=encrypted)
    for index in range(partitions):
        queue.produce(*[1] * batches, partition=index, size=BATCH)
    return queue


def has_response(client):
    return bool(select.select([client.socket], [], [], 0)[0])


@pytest.mark.parametrize(("encrypted", "version"), [("true", 12), ("false", 3)])
def test_a_consumer_waits_for_memory(broker, budget, new_queue, encrypted, version):
    queue = backlog(new_queue, encrypted=encrypted)
    gone = queue.member()
    with leaving(broker, budget, 0):
        for client in (queue.client, gone):
            client.send(request(queue.name, [0]), version)
        wait_for("both fetches to wait", lambda: len(budget._waiting) == 2)
        gone.socket.close()
        wait_for("the closed connection to leave", lambda: len(budget._waiting) == 1)
        assert not has_response(queue.client)
    assert batch_counts(queue.client.receive(FetchResponse, version)) == [2]


def test_a_share_consumer_waits_for_memory_without_locks(broker, budget, new_queue):
    member = backlog(new_queue).member()
    with leaving(broker, budget, 0):
        assert member.poll() == []
        assert not budget._waiting
        member.send_fetch()
        wait_for("the fetch to wait", lambda: budget._waiting)
        assert not has_response(member)
    assert acquired(member.receive_fetch()) == [(0, 3, 1)]


def test_tls_consumers_wait_for_memory(certificates):
    tls_port = free_port()
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},SSL://127.0.0.1:{tls_port}",
        "ssl.keystore.location": certificates.path("server.keystore.jks"),
        "ssl.keystore.password": PASSWORD,
        "share.coordinator.state.topic.num.partitions": "1",
    }
    context = ssl.create_default_context(cafile=certificates.path("ca.crt"))
    with EmbeddedBroker(settings) as broker:
        budget = broker.parts.network.manager.response_budget
        queue = Queue(port_of(broker.bootstrap))
        queue.produce(1, size=BATCH)
        consumer, member = queue.member(tls_port), queue.member(tls_port)
        for client in (consumer, member):
            client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
        with leaving(broker, budget, 0):
            consumer.send(request(queue.name, [0]), 12)
            member.send_fetch()
            wait_for("both fetches to wait", lambda: len(budget._waiting) == 2)
        assert batch_counts(consumer.receive(FetchResponse, 12)) == [1]
        assert acquired(member.receive_fetch()) == [(0, 0, 1)]
        queue.close()


def test_zero_copy_and_small_responses_do_not_wait(broker, budget, new_queue):
    plain, small = backlog(new_queue, encrypted="false"), new_queue(encryption_enable="true")
    small.produce(1, size=30_000)
    with leaving(broker, budget, 0):
        for queue, count in ((plain, 4), (small, 1)):
            fetch = request(queue.name, [0], each=UNLIMITED)
            assert batch_counts(queue.client.call(fetch, FetchResponse, 12)) == [count]
            assert queue.member().acquire() == [(0, count - 1, 1)]


def test_responses_shrink_as_the_budget_fills(broker, budget, new_queue):
    queue = backlog(new_queue, partitions=2)
    member = queue.member()
    member.share_fetch(max_wait_ms=0, max_records=0)
    fetch = request(queue.name, [0, 0], each=UNLIMITED)
    with leaving(broker, budget, 4 * MIB):
        for version in (3, 12):
            assert batch_counts(queue.client.call(fetch, FetchResponse, version)) == [2, 0]
        assert 0 < sum(len(each.records) for each in partitions_of(member.share_fetch())) <= MIB
    assert batch_counts(queue.client.call(fetch, FetchResponse, 12)) == [4, 4]


def test_a_follower_does_not_wait(broker, budget, new_queue):
    queue = backlog(new_queue)
    partition = broker.parts.replicas.partition(queue.name, 0)
    partition.replicas.append(99)
    on_loop(broker, partition.become_leader, 1)
    with leaving(broker, budget, 0):
        fetch = request(queue.name, [0], each=UNLIMITED, replica_id=99)
        assert batch_counts(queue.client.call(fetch, FetchResponse, 12)) == [2]
    # Nor is its connection remembered once a long poll has ended.
    queue.client.call(
        request(queue.name, [3], replica_id=99, min_bytes=MIB, max_wait_ms=1), FetchResponse, 12
    )
    assert not broker.parts.waiting_fetches._last


def test_clients_that_do_not_read_hold_a_bounded_amount_and_not_for_ever(
    broker, clock, budget, new_queue, monkeypatch
):
    monkeypatch.setattr(budget, "limit", 4 * MIB)
    queue = backlog(new_queue)
    stalled = [queue.member() for _ in range(8)]
    for client in stalled:
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        for _ in range(8):  # more than the kernel buffers
            client.send(request(queue.name, [0]), 12)
    wait_for("fetches to wait", lambda: budget._waiting and not broker.parts.background_tasks)
    assert budget.used <= budget.limit + MIB
    queue.client.send(request(queue.name, [0]), 12)

    def is_served():
        clock.advance(5)
        return has_response(queue.client)

    wait_for("a reading client's turn", is_served)
    assert batch_counts(queue.client.receive(FetchResponse, 12)) == [2]
    for client in stalled:
        client.socket.close()
