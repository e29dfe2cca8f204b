"""Accepting, delaying and rejecting connections, and errors in binding a listener."""

import errno
import logging
import socket
from ipaddress import ip_network

import pytest

from kavka.broker.network.admission import Admission, AdmissionLimits, RateWindow
from kavka.broker.network.listeners import Listener, ListenError
from kavka.config.flavours import FLAVOURS
from kavka.config.limits import FRAME_BYTES_MAX_BEFORE_AUTHENTICATION
from kavka.config.listeners import Endpoint
from kavka.config.source_rules import Networks, SourceRules
from kavka.runtime.clock import ManualClock
from kavka.runtime.loggers import SOURCE_BURST

from .conftest import ENDPOINT, Command, Network, frame, response


def listening(network: Network, admission: Admission, endpoint: Endpoint = ENDPOINT) -> Listener:
    listener = Listener(endpoint, network.manager, admission)
    listener.bind()
    listener.listen()
    return listener


def connect(
    network: Network, listener: Listener, host: str = "127.0.0.1", source: str | None = None
) -> socket.socket:
    client = socket.create_connection(
        (host, listener.address[1]), timeout=10, source_address=source and (source, 0)
    )
    network.clients.append(client)
    network.loop.settle()
    return client


def is_rejected(client: socket.socket) -> bool:
    try:
        return client.recv(1) == b""
    except ConnectionResetError:
        return True


def test_clients_are_accepted_only_while_the_broker_listens(network: Network) -> None:
    listener = Listener(ENDPOINT, network.manager, Admission(AdmissionLimits(), ManualClock()))
    listener.bind()
    host, port = listener.address
    assert host == "127.0.0.1"
    assert port > 0
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, port), timeout=10)
    listener.listen()
    client = connect(network, listener)
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    (connection,) = network.manager.connections
    assert connection.peer == "{}:{}".format(*client.getsockname())
    assert connection.client_host == "/127.0.0.1"
    listener.close()
    assert network.exchange(client, frame(Command.ECHO, 2)) == response(2)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, port), timeout=10)


def test_connections_have_keepalive_and_nodelay(network: Network) -> None:
    listener = listening(network, Admission(AdmissionLimits(), ManualClock()))
    connect(network, listener)
    (connection,) = network.manager.connections
    sock = connection.socket
    assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60
    assert not sock.getblocking()
    listener.close()


def test_connections_per_address_are_limited(network: Network, lines) -> None:
    admission = Admission(AdmissionLimits(per_ip=2), ManualClock())
    listener = listening(network, admission)
    first, second = connect(network, listener), connect(network, listener)
    for _ in range(3):
        assert is_rejected(connect(network, listener))
    assert len(lines()) == 3
    assert "the address has reached max.connections.per.ip=2 peer=127.0.0.1:" in lines()[0]
    assert admission.rejected == {"PLAINTEXT": 3}
    assert network.exchange(second, frame(Command.ECHO, 1)) == response(1)
    first.close()
    network.loop.until(lambda: admission.total == 1)
    third = connect(network, listener)
    assert network.exchange(third, frame(Command.ECHO, 2)) == response(2)
    listener.close()


def test_an_override_applies_to_its_host(network: Network) -> None:
    admission = Admission(AdmissionLimits(per_ip=0, overrides={"127.0.0.1": 1}), ManualClock())
    listener = listening(network, admission)
    client = connect(network, listener)
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    assert is_rejected(connect(network, listener))
    admission.set_limits(AdmissionLimits(per_ip=2))
    assert network.exchange(connect(network, listener), frame(Command.ECHO, 2)) == response(2)
    listener.close()


def test_a_client_above_max_connections_waits(network: Network, lines) -> None:
    admission = Admission(AdmissionLimits(maximum=1), ManualClock())
    listener = listening(network, admission)
    first = connect(network, listener)
    second = connect(network, listener)
    second.sendall(frame(Command.ECHO, 2))
    network.loop.settle()
    assert network.received(second) == b""
    assert len(network.manager.connections) == 1
    [line] = lines()
    assert "Stopped accepting connections: the broker has reached max.connections=1" in line
    first.close()
    assert network.read(second, len(response(2))) == response(2)
    listener.close()


def test_raising_the_limit_admits_waiting_clients(network: Network) -> None:
    admission = Admission(AdmissionLimits(maximum=1), ManualClock())
    listener = listening(network, admission)
    connect(network, listener)
    second = connect(network, listener)
    second.sendall(frame(Command.ECHO, 2))
    admission.set_limits(AdmissionLimits(maximum=2))
    assert network.read(second, len(response(2))) == response(2)
    listener.close()


def test_connections_per_listener_are_limited(network: Network) -> None:
    admission = Admission(AdmissionLimits(by_listener={"A": 1}), ManualClock())
    first = listening(network, admission, ENDPOINT._replace(name="A"))
    other = listening(network, admission, ENDPOINT._replace(name="B"))
    connect(network, first)
    waiting = connect(network, first)
    waiting.sendall(frame(Command.ECHO, 1))
    client = connect(network, other)
    assert network.exchange(client, frame(Command.ECHO, 2)) == response(2)
    assert network.received(waiting) == b""
    assert admission.by_listener == {"A": 1, "B": 1}
    first.close()
    other.close()


def test_brokers_above_max_connections_evict_the_least_recently_used_clients(
    network: Network,
) -> None:
    admission = Admission(AdmissionLimits(maximum=2, protected="BROKERS"), ManualClock())

    def close_oldest(excess: int) -> None:
        silent = sorted(network.manager.connections, key=lambda each: each.active)
        silent = [each for each in silent if each.endpoint.name != admission.protected]
        for each in silent[:excess]:
            each.close()

    admission.on_excess = close_oldest
    clients = listening(network, admission, ENDPOINT._replace(name="CLIENTS"))
    brokers = listening(network, admission, ENDPOINT._replace(name="BROKERS"))
    old, new = connect(network, clients), connect(network, clients)
    network.clock.advance(1.0)
    network.manager.sweep()
    assert network.exchange(new, frame(Command.ECHO, 1)) == response(1)
    broker = connect(network, brokers)
    assert network.exchange(broker, frame(Command.ECHO, 2)) == response(2)
    assert is_rejected(old)
    assert network.exchange(new, frame(Command.ECHO, 3)) == response(3)
    second = connect(network, brokers)
    assert network.exchange(second, frame(Command.ECHO, 4)) == response(4)
    assert is_rejected(new)
    # Brokers are admitted even when no client is left to close.
    third = connect(network, brokers)
    assert network.exchange(third, frame(Command.ECHO, 5)) == response(5)
    assert admission.total == 3
    clients.close()
    brokers.close()


def test_the_flavour_caps_the_connections_of_clients(network: Network, lines) -> None:
    flavour = FLAVOURS["100"]._replace(connections=6)
    admission = Admission(AdmissionLimits(flavour=flavour, protected="BROKERS"), ManualClock())
    admission.share_divisor = lambda: 3
    clients = listening(network, admission, ENDPOINT._replace(name="CLIENTS"))
    brokers = listening(network, admission, ENDPOINT._replace(name="BROKERS"))
    connect(network, brokers)
    kept = connect(network, clients), connect(network, clients)
    assert is_rejected(connect(network, clients))
    assert "reached 2 connections, its share of the 6 that flavour 100 allows" in lines()[0]
    assert admission.rejected == {"CLIENTS": 1}
    for client in kept:
        assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    admission.share_divisor = lambda: 2  # one broker has died, so the shares grow
    assert network.exchange(connect(network, clients), frame(Command.ECHO, 2)) == response(2)
    connect(network, brokers)
    assert admission.total == 5
    clients.close()
    brokers.close()


def test_source_rules_allow_and_deny_addresses(network: Network, lines, caplog) -> None:
    caplog.set_level(logging.INFO, logger="kavka.audit")
    rules = SourceRules(Networks([ip_network("127.0.0.2/32")]), Networks([]), of_brokers=True)
    admission = Admission(AdmissionLimits(sources={"PLAINTEXT": rules}), ManualClock())
    listener = listening(network, admission)
    allowed = connect(network, listener, source="127.0.0.2")
    assert network.exchange(allowed, frame(Command.ECHO, 1)) == response(1)
    assert is_rejected(connect(network, listener))
    # The audit log may also summarize rejections from earlier tests.
    audited, line = (line for line in lines() if " more within " not in line)
    assert "denied by source.allow peer=127.0.0.1:" in line
    assert audited == (
        "Connect denied rule=source.allow principal=User:ANONYMOUS host=127.0.0.1 "
        "listener=PLAINTEXT"
    )
    assert admission.rejected == {"PLAINTEXT": 1}
    admission.is_broker = lambda ip: ip == "127.0.0.1"
    assert network.exchange(connect(network, listener), frame(Command.ECHO, 2)) == response(2)
    admission.set_limits(AdmissionLimits())
    stranger = connect(network, listener, source="127.0.0.3")
    assert network.exchange(stranger, frame(Command.ECHO, 3)) == response(3)
    listener.close()


def test_a_connection_above_the_ip_rate_quota_is_closed_after_a_delay(network: Network) -> None:
    admission = Admission(AdmissionLimits(), ManualClock())
    admission.rate = lambda ip: 0.7 if ip == "127.0.0.2" else 0.0
    listener = listening(network, admission)
    held = connect(network, listener, source="127.0.0.2")
    other = connect(network, listener)
    assert network.exchange(other, frame(Command.ECHO, 1)) == response(1)
    assert admission.total == 1
    assert network.received(held) == b""  # still open, but not served
    network.loop.fire_timers()
    assert is_rejected(held)
    assert admission.rejected == {"PLAINTEXT": 1}
    listener.close()


def test_the_creation_rate_throttles_a_listener(network: Network) -> None:
    limits = AdmissionLimits(rates={"A": 1}, rate=2, protected="BROKERS")
    admission = Admission(limits, network.clock, RateWindow(3, 1.0))
    a = listening(network, admission, ENDPOINT._replace(name="A"))
    b = listening(network, admission, ENDPOINT._replace(name="B"))
    brokers = listening(network, admission, ENDPOINT._replace(name="BROKERS"))
    for _ in range(20):
        connect(network, brokers)
    first, second = connect(network, a), connect(network, a)  # 1 a second, for 2 seconds at once
    assert network.exchange(first, frame(Command.ECHO, 1)) == response(1)
    assert network.exchange(second, frame(Command.ECHO, 2)) == response(2)
    third, waiting = connect(network, a), connect(network, a)
    waiting.sendall(frame(Command.ECHO, 4))
    network.loop.settle()
    assert network.received(waiting) == b""
    assert network.exchange(third, frame(Command.ECHO, 3)) == response(3)
    other = connect(network, b)
    assert network.exchange(other, frame(Command.ECHO, 5)) == response(5)
    network.clock.advance(1.0)
    network.loop.fire_timers()
    assert network.read(waiting, len(response(4))) == response(4)
    assert not admission.rejected
    for listener in (a, b, brokers):
        listener.close()


def test_rejections_are_all_counted_but_logged_at_a_limited_rate(lines) -> None:
    network, admission = Network(), Admission(AdmissionLimits(per_ip=0), ManualClock())
    listener = listening(network, admission)
    for _ in range(200):
        connect(network, listener).close()
    connect(network, listener, source="127.0.0.2")
    assert admission.rejected == {"PLAINTEXT": 201}
    assert SOURCE_BURST < len(lines()) < 50
    assert "peer=127.0.0.2:" in lines()[-1]
    listener.close()
    network.close()


def test_a_failed_connection_setup_releases_its_slot(network: Network, lines) -> None:
    class Broken:
        def connect(self, *args):
            raise ValueError("no key")

    admission = Admission(AdmissionLimits(), ManualClock())
    listener = Listener(ENDPOINT, network.manager, admission, tls=Broken())
    listener.bind()
    listener.listen()
    assert is_rejected(connect(network, listener))
    assert "Could not set up a connection" in lines()[0]
    assert admission.total == 0
    listener.close()


def test_unauthenticated_connections_have_a_small_frame_limit(network: Network) -> None:
    connections = []

    def authenticator(connection):
        connections.append(connection)
        return connection.service

    admission = Admission(AdmissionLimits(), ManualClock())
    listener = Listener(ENDPOINT, network.manager, admission, authenticator=authenticator)
    listener.bind()
    listener.listen()
    client = connect(network, listener)
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    assert [c.max_frame for c in connections] == [FRAME_BYTES_MAX_BEFORE_AUTHENTICATION]
    listener.close()


def test_a_port_in_use_is_reported(network: Network) -> None:
    listener = listening(network, Admission(AdmissionLimits(), ManualClock()))
    taken = ENDPOINT._replace(port=listener.address[1])
    second = Listener(taken, network.manager, Admission(AdmissionLimits(), ManualClock()))
    with pytest.raises(ListenError, match=r"Port \d+ of PLAINTEXT://.* is taken by another"):
        second.bind()
    listener.close()


def test_a_non_local_address_is_reported(network: Network) -> None:
    foreign = ENDPOINT._replace(host="192.0.2.1")
    listener = Listener(foreign, network.manager, Admission(AdmissionLimits(), ManualClock()))
    with pytest.raises(ListenError, match="not a local address"):
        listener.bind()


@pytest.mark.parametrize("host", ["", "localhost", "0.0.0.0", "::"])
def test_wildcards_and_names_are_bound_at_one_port(network: Network, host: str) -> None:
    listener = listening(
        network, Admission(AdmissionLimits(), ManualClock()), ENDPOINT._replace(host=host)
    )
    client = connect(network, listener)
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    (connection,) = network.manager.connections
    assert connection.client_host == "/127.0.0.1"
    listener.close()


def test_the_listener_backs_off_when_out_of_descriptors(network: Network, lines) -> None:
    listener = listening(network, Admission(AdmissionLimits(), ManualClock()))
    [real] = listener._sockets

    class Exhausted:
        def __init__(self) -> None:
            self.failures = 1

        def accept(self):
            if self.failures:
                self.failures -= 1
                raise OSError(errno.EMFILE, "Too many open files")
            return real.accept()

        def __getattr__(self, name):
            return getattr(real, name)

    listener._unwatch()
    listener._sockets = [Exhausted()]
    listener._watch()
    client = connect(network, listener)
    assert network.manager.connections == {}
    assert "Too many open files" in lines()[0]
    network.loop.fire_timers()
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    listener.close()


def test_connections_are_iterated_in_accept_order(network: Network) -> None:
    """A simulated broker must close its connections in a reproducible order."""
    listener = listening(network, Admission(AdmissionLimits(), ManualClock()), ENDPOINT)
    for _ in range(12):
        connect(network, listener)
    numbers = [each.number for each in network.manager.connections]
    listener.close()
    assert len(numbers) == 12
    assert numbers == sorted(numbers)
