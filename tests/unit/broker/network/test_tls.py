"""TLS connections: handshakes, close_notify, client certificates and malformed input."""

import contextlib
import random
import socket
import ssl
import struct
from collections.abc import Callable, Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kavka.broker.network.connection import Connection
from kavka.broker.security.tls.handshake import Handshake
from kavka.broker.security.tls.stream import TlsStream, TlsWriter
from kavka.config.limits import TLS_HANDSHAKE_SECONDS_MAX
from kavka.config.listeners import Endpoint
from kavka.runtime.loggers import SOURCE_BURST
from kavka.security.tls.context import server_context
from kavka.security.tls.principal import PrincipalMappingError, distinguished_name
from tests.support.certificates import Certificates, Contexts
from tests.support.scale import scaled
from tests.unit.broker.network.tls_client import TlsClient

from .conftest import Command, Network, frame, response

Lines = Callable[[], list[str]]


@pytest.fixture
def network(certificates: Certificates) -> Iterator[Network]:
    made = Network(certificates.contexts())
    yield made
    made.close()


def hello(contexts: Contexts) -> bytes:
    """Return a ClientHello."""
    client = TlsClient(socket.socket(), contexts.client)
    with pytest.raises(ssl.SSLWantReadError):
        client.session.do_handshake()
    client.close()
    return client.outgoing.read()


def send_hello(network: Network, **where) -> tuple[socket.socket, Connection]:
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    client_sock.sendall(hello(network.contexts))
    return client_sock, network.serve_tls(broker_sock, **where)


def reply_to_server_hello(network: Network) -> tuple[TlsClient, Connection]:
    """Return a client that has yet to push the last message of its handshake."""
    client_sock, broker_sock = network.sockets()
    connection = network.serve_tls(broker_sock)
    client = TlsClient(client_sock, network.contexts.client)
    network.clients.append(client)
    with pytest.raises(ssl.SSLWantReadError):
        client.session.do_handshake()
    client.push()
    network.loop.settle()
    client.incoming.write(client_sock.recv(1 << 16))
    client.session.do_handshake()
    return client, connection


def has_begun(connection: Connection) -> bool:
    """Return whether the broker has started to process the ClientHello."""
    return isinstance(connection._writer, TlsWriter)


# -- handshakes --------------------------------------------------------------------------------


def test_a_handshake_may_arrive_byte_by_byte(network: Network) -> None:
    client_sock, broker_sock = network.sockets()
    connection = network.serve_tls(broker_sock)
    assert network.contexts is not None
    client = TlsClient(client_sock, network.contexts.client)

    def push_slowly() -> None:
        data = client.outgoing.read()
        for index in range(len(data)):
            client_sock.sendall(data[index : index + 1])
            network.loop.settle()

    client.push = push_slowly  # type: ignore[method-assign]
    client.handshake(network.loop.settle)
    assert isinstance(connection._tls, TlsStream)
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)


def test_requests_may_come_with_the_end_of_the_handshake(network: Network) -> None:
    client, _ = reply_to_server_hello(network)
    client.session.write(frame(Command.ECHO, 1, b"early"))
    client.push()
    network.loop.settle()
    assert network.received(client) == response(1, b"early")


@pytest.fixture
def costly_handshakes(network: Network, monkeypatch) -> None:
    monkeypatch.setattr(Handshake, "step", network.spend(0.0005, Handshake.step))


@pytest.mark.usefixtures("costly_handshakes")
def test_handshakes_per_loop_iteration_are_limited(network: Network) -> None:
    assert network.contexts is not None
    waiting = [send_hello(network)[1] for _ in range(60)]
    begun = []
    while waiting:
        assert network.loop.run_once()
        begun.append(sum(map(has_begun, waiting)))
        waiting = [connection for connection in waiting if not has_begun(connection)]
    assert max(begun) <= 8
    assert sum(begun) == 60


@pytest.mark.usefixtures("costly_handshakes")
def test_one_address_does_not_hold_up_the_handshakes_of_others(network: Network) -> None:
    assert network.contexts is not None
    storm = [send_hello(network, ip="10.6.6.6")[1] for _ in range(50)]
    _, good = send_hello(network, ip="10.0.0.2")
    while not has_begun(good):
        assert network.loop.run_once()
    begun = list(filter(has_begun, storm))
    assert len(begun) <= 8, "the other address was served in the first time slice"


@pytest.mark.usefixtures("costly_handshakes")
def test_clients_do_not_hold_up_the_handshake_of_a_broker_on_their_host(network: Network) -> None:
    storm = [send_hello(network)[1] for _ in range(50)]
    _, broker = send_hello(network, endpoint=Endpoint("REPLICATION", "SSL", "127.0.0.1", 0))
    network.loop.until(lambda: has_begun(broker))
    assert sum(map(has_begun, storm)) <= 8


def test_a_client_that_has_given_up_costs_no_signature(network: Network, lines: Lines) -> None:
    client_sock, connection = send_hello(network)
    client_sock.shutdown(socket.SHUT_WR)
    network.loop.until(lambda: connection.closed)
    assert client_sock.recv(1 << 16) == b""
    assert lines() == []


def test_a_request_is_served_if_its_client_leaves_with_the_handshake(network: Network) -> None:
    client, connection = reply_to_server_hello(network)
    client.session.write(frame(Command.SILENT, 1))
    client.push()
    client.sock.shutdown(socket.SHUT_WR)
    network.loop.until(lambda: connection.closed)
    assert network.service.served == [1]


@pytest.mark.usefixtures("costly_handshakes")
def test_a_handshake_that_has_begun_finishes_before_new_ones(network: Network) -> None:
    client, connection = reply_to_server_hello(network)
    storm = [send_hello(network)[1] for _ in range(50)]
    network.loop.run_once()
    client.push()
    network.loop.until(lambda: connection._tls is not None)
    assert sum(map(has_begun, storm)) <= 8


@pytest.mark.usefixtures("costly_handshakes")
def test_handshakes_that_arrive_byte_by_byte_do_not_starve_a_new_one(network: Network) -> None:
    slow = [network.sockets() for _ in range(20)]
    data = hello(network.contexts)
    for client_sock, broker_sock in slow:
        network.clients.append(client_sock)
        network.serve_tls(broker_sock)
        client_sock.sendall(data[:20])
    _, new = send_hello(network)
    for byte in data[20:60]:
        for client_sock, _ in slow:
            client_sock.sendall(bytes([byte]))
        network.loop.run_once()
    assert has_begun(new)


def test_a_slow_handshake_times_out(network: Network, lines: Lines) -> None:
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    slow = network.serve_tls(broker_sock)
    client_sock.sendall(b"\x16\x03")
    network.loop.settle()
    _, good = network.client()
    network.clock.advance(TLS_HANDSHAKE_SECONDS_MAX - 0.1)
    network.manager.sweep()
    assert not slow.closed
    network.clock.advance(0.2)
    network.manager.sweep()
    assert slow.closed and not good.closed
    assert "the TLS handshake timed out after 15 s" in lines()[0]
    assert network.manager.handshakes is not None
    assert not network.manager.handshakes.deadlines


def test_a_disconnect_during_the_handshake_is_not_logged(network: Network, lines: Lines) -> None:
    assert network.contexts is not None
    for sent in (b"", b"\x16", hello(network.contexts)):
        client_sock, broker_sock = network.sockets()
        connection = network.serve_tls(broker_sock)
        client_sock.sendall(sent)
        network.loop.settle()
        client_sock.close()
        network.loop.until(lambda connection=connection: connection.closed)  # type: ignore[misc]
    assert lines() == []
    assert network.manager.handshakes is not None
    assert not network.manager.handshakes.deadlines
    assert network.manager.connections == {}


def test_failed_handshakes_are_all_counted_but_logged_at_a_limited_rate(
    network: Network, lines: Lines
) -> None:
    def fail_handshake(ip: str) -> None:
        client_sock, broker_sock = network.sockets()
        network.serve_tls(broker_sock, ip)
        client_sock.sendall(b"not a TLS handshake")
        network.loop.settle()
        client_sock.close()

    for _ in range(200):
        fail_handshake("10.0.0.1")
    fail_handshake("10.0.0.2")
    assert SOURCE_BURST < len(lines()) < 50
    assert "peer=10.0.0.2:" in lines()[-1]
    assert network.manager.traffic["SSL"].failed_logins == 201


# -- misconfigured clients ---------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (frame(18, 1, b"\0\x07rdkafka"), "speaks Kafka without TLS, but this listener speaks SSL"),
        (struct.pack(">ihhi", 40, 18, 3, 1) + b"\0\x02me", "set security.protocol=SSL"),
        (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", "the peer speaks HTTP without TLS"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "the peer speaks HTTP without TLS"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "the peer does not speak TLS"),
        (b"\x16\x03\x01\x00\x05hello" + bytes(50), "TLS handshake failed"),
    ],
)
def test_the_log_names_the_protocol_of_a_non_tls_client(
    network: Network, lines: Lines, data: bytes, reason: str
) -> None:
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    connection = network.serve_tls(broker_sock)
    client_sock.sendall(data)
    network.loop.settle()
    assert connection.closed
    [line] = lines()
    assert reason in line
    assert "peer=10.0.0.1:5001 listener=SSL" in line


def test_tls_on_a_plaintext_port_logs_the_tls_ports(
    certificates: Certificates, lines: Lines
) -> None:
    network = Network()
    network.manager.tls_ports = lambda: [9093, 9095]
    client, connection = network.client()
    client.sendall(hello(certificates.contexts()))
    network.loop.settle()
    assert connection.closed
    [line] = lines()
    assert "TLS on plaintext port" in line and "use 9093/9095" in line
    assert connection.traffic.misdirected == 1
    network.close()


def test_old_tls_versions_are_rejected(network: Network, lines: Lines) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ciphers("ALL:@SECLEVEL=0")
    with pytest.warns(DeprecationWarning):
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    network.serve_tls(broker_sock)
    with pytest.raises((ssl.SSLError, EOFError)):
        TlsClient(client_sock, context).handshake(network.loop.settle)
    assert "offers no TLS version that this listener accepts" in lines()[0]


def test_an_untrusted_broker_certificate_is_logged(network: Network, lines: Lines) -> None:
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    network.serve_tls(broker_sock)
    context = ssl.create_default_context()
    context.check_hostname = False
    client = TlsClient(client_sock, context)
    with pytest.raises(ssl.SSLCertVerificationError):
        client.handshake(network.loop.settle)
    client.push()
    network.loop.settle()
    assert "the peer does not trust this broker's certificate" in lines()[0]


def test_a_damaged_record_ends_the_session(network: Network, lines: Lines) -> None:
    client, connection = network.client()
    client.session.write(frame(Command.ECHO, 1))
    record = bytearray(client.outgoing.read())
    record[-1] ^= 1
    client.sock.sendall(record)
    network.loop.settle()
    assert connection.closed
    assert network.service.served == []
    assert "TLS failed: " in lines()[0]
    with pytest.raises(ssl.SSLError, match=r"(?i)alert"):
        client.recv(1)


def test_unread_alerts_cause_backpressure(certificates: Certificates) -> None:
    network = Network(certificates.contexts(), output=3_300_000)
    client, connection = network.client()
    stream = connection._tls
    client.sendall(frame(Command.BIG, 1, b"3000000"))  # fills the socket
    network.loop.settle()
    client.sendall(frame(Command.SILENT, 2))
    network.loop.settle()
    assert network.service.served == [1, 2]
    alert = bytes(100_000)
    for _ in range(10):
        stream._unsent.append(alert)
        stream.backlog += len(alert)
        connection.flush()
    client.sendall(frame(Command.SILENT, 3))
    network.loop.settle()
    assert network.service.served == [1, 2], "backpressure has paused the connection"
    network.close()


# -- close_notify ------------------------------------------------------------------------------


def test_the_broker_sends_close_notify(network: Network) -> None:
    client, connection = network.client()
    network.exchange(client, frame(Command.ECHO, 1))
    connection.close()
    client.incoming.write(client.sock.recv(1000))
    # A plain TCP close, which anything on the path could forge, would raise here.
    assert client.session.read(1) == b""


def test_ready_responses_are_sent_after_close_notify(network: Network) -> None:
    client, connection = network.client()
    client.sendall(frame(Command.ECHO, 1) + frame(Command.PARK, 2))
    client.send_close_notify()
    network.loop.until(lambda: connection.closed)
    assert network.service.served == [1, 2]
    assert network.service.parked[2].cancelled
    assert network.received(client) == response(1)


# -- client certificates -----------------------------------------------------------------------


def test_a_certificate_names_the_principal(certificates: Certificates, lines: Lines) -> None:
    def principal_of(certificate: bytes) -> str:
        return f"User:{distinguished_name(certificate)}"

    server = server_context(certificates.options(client_auth="required")).context
    contexts = Contexts(server, certificates.client_context(known=True), principal_of)
    network = Network(contexts)
    client, connection = network.client()
    assert connection.encrypted
    assert connection.principal == "User:CN=alice"
    assert connection.peer_certificate is not None
    assert network.exchange(client, frame(Command.ECHO, 1)) == response(1)
    network.close()


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
def test_a_resumed_session_keeps_its_principal(certificates: Certificates, version: str) -> None:
    def principal_of(certificate: bytes) -> str:
        return f"User:{distinguished_name(certificate)}"

    server = server_context(certificates.options(client_auth="required")).context
    contexts = Contexts(server, certificates.client_context(version, known=True), principal_of)
    network = Network(contexts)
    first, _ = network.client()
    network.exchange(first, frame(Command.ECHO, 1))
    client_sock, broker_sock = network.sockets()
    connection = network.serve_tls(broker_sock)
    again = TlsClient(client_sock, contexts.client)
    network.clients.append(again)
    again.session.session = first.session.session
    again.handshake(network.loop.settle)
    assert again.session.session_reused
    assert network.exchange(again, frame(Command.ECHO, 2)) == response(2)
    assert connection.principal == "User:CN=alice"
    network.close()


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
def test_a_certificate_may_be_required(
    certificates: Certificates, lines: Lines, version: str
) -> None:
    server = server_context(certificates.options(client_auth="required")).context
    network = Network(Contexts(server, certificates.client_context(version)))
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    connection = network.serve_tls(broker_sock)
    client = TlsClient(client_sock, network.contexts.client)  # type: ignore[union-attr]
    with pytest.raises((ssl.SSLError, EOFError)):
        client.handshake(network.loop.settle)
        client.recv(1)  # with TLS 1.3 the client sees the alert only now
    assert connection.closed
    assert "ssl.client.auth=required" in lines()[0]
    network.close()


def test_a_client_without_an_optional_certificate_is_anonymous(certificates: Certificates) -> None:
    server = server_context(certificates.options(client_auth="requested")).context
    network = Network(Contexts(server, certificates.client_context(), lambda _: "User:nobody"))
    _, connection = network.client()
    assert connection.principal == "User:ANONYMOUS"
    assert connection.peer_certificate is None
    network.close()


def test_a_certificate_that_no_rule_matches_is_rejected(
    certificates: Certificates, lines: Lines
) -> None:
    def principal_of(certificate: bytes) -> str:
        raise PrincipalMappingError("no rule of ssl.principal.mapping.rules matches")

    server = server_context(certificates.options(client_auth="required")).context
    contexts = Contexts(server, certificates.client_context(known=True), principal_of)
    network = Network(contexts)
    client_sock, broker_sock = network.sockets()
    network.clients.append(client_sock)
    connection = network.serve_tls(broker_sock)
    client = TlsClient(client_sock, contexts.client)
    client.handshake(network.loop.settle)
    network.loop.settle()
    assert connection.closed
    assert "no rule of ssl.principal.mapping.rules matches" in lines()[0]
    network.close()


# -- hostile input -----------------------------------------------------------------------------


@settings(
    deadline=None,
    max_examples=scaled(120),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    kinds=st.lists(
        st.sampled_from(["intact", "flip", "cut", "insert", "noise"]), min_size=1, max_size=4
    ),
    seed=st.integers(0, 1 << 32),
)
def test_no_input_breaks_more_than_its_own_connection(
    network: Network, kinds: list[str], seed: int
) -> None:
    contexts = network.contexts
    assert contexts is not None
    bystander, _ = network.client()
    client_sock, broker_sock = network.sockets()
    connection = network.serve_tls(broker_sock)
    client = TlsClient(client_sock, contexts.client)
    client_sock.setblocking(False)
    noise = random.Random(seed)
    for kind in kinds:
        # For a session that has failed before, recent Pythons raise the last errno, not SSLError.
        with contextlib.suppress(OSError):
            client.session.do_handshake()
            client.session.write(frame(Command.ECHO, 7, bytes(200)))
        flight = bytearray(client.outgoing.read() or noise.randbytes(50))
        position = noise.randrange(len(flight))
        if kind == "flip":
            flight[position] ^= 1 << noise.randrange(8)
        elif kind == "cut":
            del flight[position:]
        elif kind == "insert":
            flight[position:position] = noise.randbytes(noise.randrange(1, 400))
        elif kind == "noise":
            flight[:] = bytes((0x16, 3, noise.randrange(5))) + noise.randbytes(position + 1)
        try:
            client_sock.sendall(flight)
        except OSError:
            break
        network.loop.settle()
        with contextlib.suppress(OSError):
            client.incoming.write(client_sock.recv(1 << 16))
    assert network.exchange(bystander, frame(Command.ECHO, 9)) == response(9)
    client_sock.close()
    network.loop.until(lambda: connection.closed)
    bystander.close()
    network.loop.until(lambda: not network.manager.connections)
    assert network.manager.handshakes is not None
    assert not network.manager.handshakes.deadlines
