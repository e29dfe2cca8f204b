"""Binding and advertising the configured listeners."""

import socket
from typing import Any

import pytest

from kavka.broker.network.socket_server import SocketServer as BrokerNetwork
from kavka.broker.network.socket_server import UnsupportedProtocol
from kavka.config.broker import BrokerConfig
from kavka.runtime.clock import ManualClock

from .conftest import Command, FakeService, ManualLoop, frame, response


def make(**settings: str) -> tuple[BrokerNetwork, ManualLoop]:
    config = BrokerConfig({name.replace("_", "."): value for name, value in settings.items()})
    loop: Any = ManualLoop()
    return BrokerNetwork(config, ManualClock(), loop), loop


def test_port_0_is_advertised_as_the_bound_port() -> None:
    network, _ = make(listeners="PLAINTEXT://127.0.0.1:0")
    network.bind()
    [advertised], [bound] = network.advertised(), network.bound()
    assert advertised == bound
    assert advertised.port > 0
    network.close()


def test_explicit_advertised_addresses_are_kept() -> None:
    network, _ = make(
        listeners="PLAINTEXT://:0,PLAINTEXT2://127.0.0.1:0",
        advertised_listeners="PLAINTEXT://broker.example:7000,PLAINTEXT2://:0",
        listener_security_protocol_map="PLAINTEXT:PLAINTEXT,PLAINTEXT2:PLAINTEXT",
    )
    network.bind()
    first, second = network.advertised()
    assert (first.host, first.port) == ("broker.example", 7000)
    assert (second.host, second.port) == ("127.0.0.1", network.bound()[1].port)
    network.close()


def test_a_wildcard_is_advertised_as_the_host_name() -> None:
    network, _ = make(listeners="PLAINTEXT://:0")
    network.bind()
    assert network.advertised()[0].host.startswith(socket.gethostname())
    network.close()


def test_an_unsupported_protocol_is_rejected() -> None:
    network, _ = make(listeners="SSL://127.0.0.1:0", security_inter_broker_protocol="SSL")
    with pytest.raises(UnsupportedProtocol, match="SSL"):
        network.bind()


def test_connection_limits_follow_the_settings() -> None:
    network, loop = make(listeners="PLAINTEXT://127.0.0.1:0", max_connections_per_ip="1")
    network.bind()
    network.listen(FakeService())
    address = network.bound()[0][2:]
    first = socket.create_connection(address, timeout=10)
    first.sendall(frame(Command.ECHO, 1))
    loop.settle()
    assert first.recv(100) == response(1)
    second = socket.create_connection(address, timeout=10)
    loop.settle()
    assert second.recv(100) == b""
    network._config.set_dynamic_default({"max.connections.per.ip": "2"})
    third = socket.create_connection(address, timeout=10)
    third.sendall(frame(Command.ECHO, 3))
    loop.settle()
    assert third.recv(100) == response(3)
    for client in (first, second, third):
        client.close()
    network.close()
