"""Replacing a connection's service, and muting a connection."""

from typing import Any

from kavka.broker.network.connection import Connection
from kavka.broker.requests.request import Pending

from .conftest import HEAD, Command, FakeService, Network, frame, response


class Authenticator:
    """An authenticator that handles one request and then installs the next service."""

    def __init__(self, successor: FakeService) -> None:
        self.successor = successor
        self.served: list[int] = []

    def serve(self, connection: Connection, view: memoryview) -> Any:
        correlation_id = HEAD.unpack_from(view)[2]
        self.served.append(correlation_id)
        connection.service = self.successor
        return response(correlation_id, b"auth")

    def encode(self, pending: Pending) -> Any:
        raise AssertionError("this service has no delayed responses")


def test_a_new_service_handles_the_very_next_request(network: Network) -> None:
    client, connection = network.client()
    authenticator = Authenticator(network.service)
    connection.service = authenticator
    frames = b"".join(frame(Command.ECHO, n, b"x") for n in range(1, 5))
    expected = response(1, b"auth") + b"".join(response(n, b"x") for n in range(2, 5))
    assert network.exchange(client, frames) == expected
    assert authenticator.served == [1]
    assert network.service.served == [2, 3, 4]


def test_a_muted_connection_sends_responses_but_handles_no_requests(network: Network) -> None:
    client, connection = network.client()
    network.service.mute = 5.0
    first = frame(Command.PARK, 1) + frame(Command.MUTE, 2, b"x") + frame(Command.ECHO, 3)
    assert network.exchange(client, first) == b""
    assert network.service.served == [1, 2]
    network.complete(1)
    network.loop.settle()
    assert network.exchange(client, frame(Command.ECHO, 4)) == response(1) + response(2, b"x")
    assert network.service.served == [1, 2]
    assert connection.is_waiting
    network.loop.fire_timers()
    network.loop.settle()
    assert network.received(client) == response(3) + response(4)


def test_overlapping_pauses_end_with_the_last_one(network: Network) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.EXCLUSIVE, 1) + frame(Command.ECHO, 2))
    connection.mute(5.0)
    network.complete(1)
    network.loop.settle()
    assert network.received(client) == response(1)
    network.loop.fire_timers()
    assert connection.is_waiting and network.service.served == [1]  # until its turn
    network.loop.settle()
    assert network.received(client) == response(2)


def test_the_mute_that_ends_last_applies(network: Network) -> None:
    client, connection = network.client()
    connection.mute(1.0)
    connection.mute(9.0)
    connection.mute(3.0)
    connection.mute(0.0)
    assert network.exchange(client, frame(Command.ECHO, 1)) == b""
    (early, *early_args), (late, *late_args) = ((f, *args) for _, f, args in network.loop.timers)
    early(*early_args)
    network.loop.settle()
    assert connection.is_waiting
    late(*late_args)
    network.loop.settle()
    assert network.received(client) == response(1)


def test_a_muted_connection_is_not_idle_and_detects_a_disconnect(network: Network) -> None:
    client, connection = network.client()
    connection.mute(5_000.0)
    network.clock.advance(2_000.0)
    network.manager.sweep()
    assert not connection.closed
    client.close()
    network.loop.settle()
    assert connection.closed
