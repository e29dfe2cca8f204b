"""Dynamic listener changes, which must not disturb the connections of other listeners."""

import socket
from collections.abc import Iterator
from typing import Any

import pytest

from kavka.broker.network.listeners import ListenError
from kavka.broker.network.socket_server import SocketServer, UnsupportedProtocol
from kavka.config.broker import BrokerConfig
from kavka.config.dynamic import validate
from kavka.config.option import ConfigError
from kavka.runtime.clock import ManualClock
from tests.support.broker_process import free_port

from .conftest import Command, FakeService, ManualLoop, frame, response

MAP = "A:PLAINTEXT,B:PLAINTEXT,C:SSL,PLAINTEXT:PLAINTEXT"


class Harness:
    """A listening network and its clients."""

    def __init__(self, settings: dict[str, str]) -> None:
        self.config = BrokerConfig({"listener.security.protocol.map": MAP, **settings})
        self.loop: Any = ManualLoop()
        self.clock = ManualClock()
        self.network = SocketServer(self.config, self.clock, self.loop)
        self.notifications = 0
        self.network.on_addresses = self._on_addresses
        self.clients: list[socket.socket] = []

    def _on_addresses(self) -> None:
        self.notifications += 1

    def start(self) -> "Harness":
        self.network.bind()
        self.network.listen(FakeService())
        return self

    def set(self, **settings: str) -> None:
        """Apply dynamic settings."""
        named = {name.replace("_", "."): value for name, value in settings.items()}
        self.config.set_dynamic_broker(named)

    def changed(self, **settings: str) -> BrokerConfig:
        named = {name.replace("_", "."): value for name, value in settings.items()}
        return self.config.with_dynamic({}, named)

    def address(self, name: str) -> tuple[str, int]:
        [found] = [e for e in self.network.bound() if e.name == name]
        return found.host, found.port

    def connect(self, address: tuple[str, int]) -> socket.socket:
        client = socket.create_connection(address, timeout=10)
        self.clients.append(client)
        self.loop.settle()
        return client

    def works(self, client: socket.socket) -> bool:
        client.sendall(frame(Command.ECHO, 1))
        self.loop.settle()
        try:
            return client.recv(100) == response(1)
        except ConnectionError:
            return False

    def close(self) -> None:
        self.network.close()
        for client in self.clients:
            client.close()


@pytest.fixture
def harness() -> Iterator[Harness]:
    made = Harness({"listeners": "A://127.0.0.1:0"}).start()
    yield made
    made.close()


def refuses(address: tuple[str, int]) -> bool:
    try:
        socket.create_connection(address, timeout=10).close()
    except ConnectionRefusedError:
        return True
    return False


def test_a_listener_is_added_and_removed_without_disturbing_another(harness: Harness) -> None:
    client = harness.connect(harness.address("A"))
    assert harness.works(client)
    harness.set(listeners="A://127.0.0.1:0,B://127.0.0.1:0")
    assert harness.notifications == 1
    b = harness.address("B")
    other = harness.connect(b)
    assert harness.works(other)
    assert harness.works(client)
    harness.set(listeners="A://127.0.0.1:0")
    assert harness.notifications == 2
    assert refuses(b)
    assert not harness.works(other)
    assert harness.works(client)
    assert harness.network.admission.by_listener["B"] == 0
    assert [endpoint.name for endpoint in harness.network.advertised()] == ["A"]


def test_a_new_address_keeps_open_connections(harness: Harness) -> None:
    before = harness.address("A")
    client = harness.connect(before)
    port = free_port()
    harness.set(listeners=f"A://127.0.0.1:{port}")
    assert harness.address("A") == ("127.0.0.1", port)
    assert refuses(before)
    assert harness.works(client)
    assert harness.works(harness.connect(("127.0.0.1", port)))


def test_a_listener_can_change_its_host_and_keep_its_port() -> None:
    port = free_port()
    harness = Harness({"listeners": f"A://127.0.0.1:{port}"}).start()
    client = harness.connect(("127.0.0.1", port))
    pending = socket.create_connection(("127.0.0.1", port), timeout=10)
    harness.clients.append(pending)
    harness.set(listeners=f"A://0.0.0.0:{port}", advertised_listeners=f"A://127.0.0.1:{port}")
    assert harness.works(client)
    assert harness.works(pending)  # was still in the backlog
    assert harness.works(harness.connect(("127.0.0.2", port)))
    harness.close()


def test_listeners_may_swap_their_ports() -> None:
    first, second = free_port(), free_port()
    harness = Harness({"listeners": f"A://127.0.0.1:{first},B://127.0.0.1:{second}"}).start()
    harness.set(listeners=f"A://127.0.0.1:{second},B://127.0.0.1:{first}")
    harness.connect(("127.0.0.1", first))
    assert [c.endpoint.name for c in harness.network.manager.connections] == ["B"]
    harness.connect(("127.0.0.1", second))
    assert sorted(c.endpoint.name for c in harness.network.manager.connections) == ["A", "B"]
    harness.close()


def test_a_failed_bind_changes_nothing(harness: Harness) -> None:
    a = harness.address("A")
    with socket.create_server(("127.0.0.1", 0)) as foreign:
        taken = foreign.getsockname()[1]
        free = free_port()
        listeners = f"A://127.0.0.1:{free},B://127.0.0.1:{taken}"
        with pytest.raises(ListenError, match=f"Port {taken} .* is taken"):
            harness.network.rebind(harness.changed(listeners=listeners))
        assert refuses(("127.0.0.1", free))
        assert harness.works(harness.connect(a))
        # The same, but the listener's own previous socket has to be suspended first.
        port = free_port()
        harness.set(listeners=f"A://127.0.0.1:{port}")
        listeners = f"A://0.0.0.0:{port},B://127.0.0.1:{taken}"
        with pytest.raises(ListenError, match=f"Port {taken} .* is taken"):
            harness.network.rebind(
                harness.changed(
                    listeners=listeners,
                    advertised_listeners=f"A://127.0.0.1:{port},B://127.0.0.1:{taken}",
                )
            )
        assert harness.works(harness.connect(("127.0.0.1", port)))
        assert refuses(("127.0.0.2", port))
    with pytest.raises(UnsupportedProtocol):
        harness.network.rebind(harness.changed(listeners="A://127.0.0.1:0,C://127.0.0.1:0"))


def test_a_prepared_change_is_used_when_the_settings_apply(harness: Harness) -> None:
    listeners = "A://127.0.0.1:0,B://127.0.0.1:0"
    rebinding = harness.network.rebind(harness.changed(listeners=listeners))
    port = rebinding.opened["B"].address[1]
    advertised = harness.network.advertised_after(rebinding, harness.changed(listeners=listeners))
    assert [(endpoint.name, endpoint.port) for endpoint in advertised] == [
        ("A", harness.address("A")[1]),
        ("B", port),
    ]
    harness.set(listeners=listeners)
    assert harness.address("B")[1] == port
    rebinding.abandon()  # no effect after the commit
    assert harness.works(harness.connect(("127.0.0.1", port)))


def test_an_abandoned_change_frees_its_ports(harness: Harness) -> None:
    port = free_port()
    listeners = f"A://127.0.0.1:0,B://127.0.0.1:{port}"
    rebinding = harness.network.rebind(harness.changed(listeners=listeners))
    rebinding.abandon()
    socket.create_server(("127.0.0.1", port)).close()  # free again
    harness.set(listeners=listeners)
    assert harness.works(harness.connect(("127.0.0.1", port)))


def test_a_dry_run_interrupts_no_client(harness: Harness) -> None:
    port = free_port()
    harness.set(listeners=f"A://127.0.0.1:{port}")
    changed = harness.changed(
        listeners=f"A://0.0.0.0:{port}", advertised_listeners=f"A://127.0.0.1:{port}"
    )
    rebinding = harness.network.rebind(changed, validate_only=True)
    assert harness.works(harness.connect(("127.0.0.1", port)))
    rebinding.abandon()
    assert harness.works(harness.connect(("127.0.0.1", port)))


def test_unvalidated_settings_that_fail_keep_the_listeners(harness: Harness, lines) -> None:
    a = harness.address("A")
    with socket.create_server(("127.0.0.1", 0)) as foreign:
        taken = foreign.getsockname()[1]
        harness.set(listeners=f"A://127.0.0.1:0,B://127.0.0.1:{taken}")
        assert "keeping the previous listeners" in "".join(lines())
        assert harness.works(harness.connect(a))
        assert [endpoint.name for endpoint in harness.network.advertised()] == ["A"]
    harness.set(listeners=f"A://127.0.0.1:0,B://127.0.0.1:{taken},PLAINTEXT://127.0.0.1:0")
    assert sorted(endpoint.name for endpoint in harness.network.bound()) == ["A", "B", "PLAINTEXT"]


def test_stored_dynamic_settings_apply_at_start_up() -> None:
    harness = Harness({"listeners": "A://127.0.0.1:0"})
    harness.network.bind()
    static = harness.address("A")
    harness.set(listeners="B://127.0.0.1:0")
    harness.network.listen(FakeService())
    assert refuses(static)
    assert harness.works(harness.connect(harness.address("B")))
    harness.close()


def test_start_up_skips_a_dynamic_listener_that_cannot_bind(lines) -> None:
    harness = Harness({"listeners": "A://127.0.0.1:0"})
    harness.network.bind()
    with socket.create_server(("127.0.0.1", 0)) as foreign:
        taken = foreign.getsockname()[1]
        harness.set(listeners=f"B://127.0.0.1:{taken},PLAINTEXT://127.0.0.1:0")
        harness.network.listen(FakeService())
        assert f"Skipped a listener that could not be opened: Port {taken}" in "".join(lines())
        assert [endpoint.name for endpoint in harness.network.advertised()] == ["PLAINTEXT"]
        assert harness.works(harness.connect(harness.address("PLAINTEXT")))
    harness.close()


def test_start_up_fails_if_no_dynamic_listener_can_bind() -> None:
    harness = Harness({"listeners": "A://127.0.0.1:0"})
    harness.network.bind()
    with socket.create_server(("127.0.0.1", 0)) as foreign, pytest.raises(ListenError):
        harness.set(listeners=f"B://127.0.0.1:{foreign.getsockname()[1]}")
    harness.close()


def test_a_stopped_network_opens_nothing(harness: Harness) -> None:
    harness.network.stop_listening()
    port = free_port()
    harness.set(listeners=f"B://127.0.0.1:{port}")
    assert refuses(("127.0.0.1", port))


def test_an_advertised_address_changes_without_rebinding(harness: Harness) -> None:
    client = harness.connect(harness.address("A"))
    harness.set(advertised_listeners="A://broker.example:7000")
    [advertised] = harness.network.advertised()
    assert (advertised.host, advertised.port) == ("broker.example", 7000)
    assert harness.notifications == 1
    assert harness.works(client)


def test_limits_of_a_listener_follow_the_settings(harness: Harness) -> None:
    harness.set(**{"listener.name.a.max.connections": "1"})
    harness.connect(harness.address("A"))
    waiting = harness.connect(harness.address("A"))
    assert len(harness.network.manager.connections) == 1
    harness.set()
    assert harness.works(waiting)


def test_lowering_max_connections_closes_clients(lines) -> None:
    harness = Harness(
        {
            "listeners": "A://127.0.0.1:0,B://127.0.0.1:0",
            "inter.broker.listener.name": "B",
            "zookeeper.connect": "zk:2181",
        }
    ).start()
    broker = harness.connect(harness.address("B"))
    clients = []
    for _ in range(3):
        harness.clock.advance(1.0)
        harness.network.manager.sweep()
        clients.append(harness.connect(harness.address("A")))
    harness.config.set_dynamic_default({"max.connections": "2"})
    assert [harness.works(client) for client in clients] == [False, False, True]
    assert harness.works(broker)
    assert "within max.connections count=2" in "".join(lines())
    harness.close()


def test_sources_follow_the_settings(harness: Harness) -> None:
    harness.set(**{"listener.name.a.source.allow": "127.0.0.2/32"})
    assert not harness.works(harness.connect(harness.address("A")))
    harness.config.set_dynamic_default({"source.rule.sets": "office=127.0.0.1"})
    harness.set(**{"listener.name.a.source.allow": "@office"})
    client = harness.connect(harness.address("A"))
    assert harness.works(client)
    harness.config.set_dynamic_default({"source.rule.sets": "office=127.0.0.2"})
    assert not harness.works(harness.connect(harness.address("A")))
    assert harness.works(client)  # rules apply only to new connections
    assert harness.network.admission.rejected == {"A": 2}


def test_an_open_listener_cannot_change_its_protocol(harness: Harness) -> None:
    other = {"listener.security.protocol.map": MAP.replace("A:PLAINTEXT", "A:SSL")}
    with pytest.raises(ConfigError, match="cannot be updated for existing listener A"):
        validate(harness.config, other, per_broker=True)
    validate(harness.config, {**other, "listeners": "B://127.0.0.1:0"}, per_broker=True)


def test_the_inter_broker_listener_cannot_change_in_a_cluster() -> None:
    config = BrokerConfig(
        {
            "listener.security.protocol.map": MAP,
            "listeners": "A://127.0.0.1:1001,B://127.0.0.1:1002",
            "inter.broker.listener.name": "B",
            "zookeeper.connect": "zk:2181",
        }
    )
    validate(config, {"listeners": "A://127.0.0.1:1009,B://127.0.0.1:1002"}, per_broker=True)
    for wrong in (
        {"listeners": "A://127.0.0.1:1001,B://127.0.0.1:1009"},
        {"advertised.listeners": "A://127.0.0.1:1001,B://other.example:1002"},
    ):
        with pytest.raises(ConfigError, match=r"B,? cannot be updated dynamically"):
            validate(config, wrong, per_broker=True)


@pytest.mark.parametrize(
    ("text", "hosts"),
    [
        ("A://[::1]:0", ["::1"]),
        ("A://[::]:0", ["::1", "127.0.0.1"]),
        ("A://:0", ["::1", "127.0.0.1"]),
        ("A://localhost:0", ["127.0.0.1"]),
    ],
)
def test_ipv4_and_ipv6_clients_are_served(text: str, hosts: list[str]) -> None:
    harness = Harness({"listeners": text}).start()
    port = harness.address("A")[1]
    for host in hosts:
        assert harness.works(harness.connect((host, port)))
    assert {c.client_host for c in harness.network.manager.connections} == {
        f"/{host}" for host in hosts
    }
    harness.close()
