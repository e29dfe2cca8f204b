"""FindCoordinator ends the fetch that waits on its connection."""

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.config.limits import MIB
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.support.broker_process import wait_for
from tests.support.wire_share_consumer import Queue, acquired, port_of
from tests.unit.broker.fetch.harness import FOREVER_MS, batch, batch_counts, connect, fill, request
from tests.unit.broker.quotas.clients import limit

FIND = FindCoordinatorRequest(key="g")


@pytest.fixture(scope="module")
def broker():
    with EmbeddedBroker() as broker:
        with connect(broker) as client:
            client.call(FIND, FindCoordinatorResponse, 2)
        yield broker


def wait_until_parked(broker):
    wait_for("a waiting fetch", lambda: broker.parts.waiting_fetches._last)


def find_behind_fetch(client, fetch):
    """Return the response to a fetch that two lookups follow, as librdkafka sends them."""
    client.send(fetch, 12)
    client.send(FIND, 2)
    client.send(FIND, 2)
    fetched = client.receive(FetchResponse, 12)
    for _ in range(2):
        assert not client.receive(FindCoordinatorResponse, 2).error_code
    return fetched


def test_a_lookup_ends_a_waiting_fetch_and_a_repeated_poll(broker, repeats):
    with connect(broker) as client:
        fill(client, "quiet", [])
        for _ in range(4):
            fetched = find_behind_fetch(client, request("quiet", [0], max_wait_ms=FOREVER_MS))
            assert batch_counts(fetched) == [0]
    assert repeats


def test_a_lookup_ends_a_waiting_share_fetch(broker):
    queue = Queue(port_of(broker.bootstrap))
    member = queue.member()
    member.send_fetch()
    wait_until_parked(broker)
    member.send(FIND, 2)
    assert acquired(member.receive_fetch()) == []
    assert not member.receive(FindCoordinatorResponse, 2).error_code
    queue.close()


def test_a_lookup_leaves_the_fetches_of_other_connections_waiting(broker):
    with connect(broker) as consumer, connect(broker) as other:
        fill(other, "later", [])
        consumer.send(request("later", [0], max_wait_ms=FOREVER_MS), 12)
        wait_until_parked(broker)
        other.call(FIND, FindCoordinatorResponse, 2)
        other.produce("later", batch(10))
        assert batch_counts(consumer.receive(FetchResponse, 12)) == [1]


def test_no_connection_is_remembered_after_its_fetch(broker):
    queue = Queue(port_of(broker.bootstrap))
    queue.member().poll()
    for _ in range(4):
        queue.client.call(request(queue.name, [0], max_wait_ms=1), FetchResponse, 12)
    assert not broker.parts.waiting_fetches._last
    queue.client.send(request(queue.name, [0], max_wait_ms=FOREVER_MS), 12)
    wait_until_parked(broker)
    queue.close()
    wait_for("the cancellation", lambda: not broker.parts.waiting_fetches._last)


def test_a_fetch_that_ends_early_is_throttled_like_any_other():
    def is_throttled():
        client.send(request("t", [0], min_bytes=MIB, max_wait_ms=FOREVER_MS), 12)
        wait_until_parked(broker)
        client.send(FIND, 2)
        fetched = client.receive(FetchResponse, 12)
        client.receive(FindCoordinatorResponse, 2)
        return fetched.throttle_time_ms > 0

    with EmbeddedBroker() as broker, connect(broker, "limited") as client:
        client.call(FIND, FindCoordinatorResponse, 2)
        fill(client, "t", [800])  # with more, the fetch would not wait: the quota caps min_bytes
        limit(broker, "limited", "consumer_byte_rate", 1_000)
        assert any(is_throttled() for _ in range(20))
