"""TLS listeners of a broker process, with well-behaved, misconfigured and hostile clients."""

import contextlib
import random
import socket
import ssl
import struct
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kavka.client.settings import read_file
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k33_alter_configs import (
    AlterableConfig,
    AlterConfigsRequest,
    AlterConfigsResource,
    AlterConfigsResponse,
)
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import run
from tests.support.memory import MIB, resident_bytes
from tests.support.tls_broker import TlsBroker, generate, openssl, tls_broker
from tests.support.wire import WireClient


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsBroker]:
    with tls_broker(tmp_path_factory.mktemp("tls")) as process:
        yield process


def tls_client(broker: TlsBroker, context: ssl.SSLContext | None = None) -> WireClient:
    """Connect to the TLS listener."""
    client = WireClient(broker.port)
    context = context or broker.context()
    client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
    return client


def check_api_versions(client: WireClient) -> None:
    response = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
    assert response.error_code == 0


def served_certificate(broker: TlsBroker) -> bytes:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with tls_client(broker, context) as client:
        assert isinstance(client.socket, ssl.SSLSocket)
        certificate = client.socket.getpeercert(binary_form=True)
        assert certificate is not None
        return certificate


# -- external tools ----------------------------------------------------------------------------


def test_openssl_verifies_the_broker(broker: TlsBroker) -> None:
    ca = ("-CAfile", str(broker.certs / "ca-cert"), "-verify_return_error")
    output = openssl(broker, *ca, "-verify_ip", "127.0.0.1")
    assert "Verification: OK" in output and "TLSv1.3" in output
    output = openssl(broker, *ca, "-tls1_2", "-verify_hostname", "localhost")
    assert "Verification: OK" in output
    assert "Cipher is ECDHE-ECDSA-AES128-GCM-SHA256" in output
    assert "Secure Renegotiation IS supported" in output


@pytest.mark.parametrize("version", ["-tls1", "-tls1_1"])
def test_old_versions_are_rejected(broker: TlsBroker, version: str) -> None:
    output = openssl(broker, version, "-cipher", "ALL:@SECLEVEL=0")
    assert "Cipher is (NONE)" in output and "alert protocol version" in output


def test_renegotiation_is_rejected(broker: TlsBroker) -> None:
    output = openssl(broker, "-tls1_2", stdin="R\n")
    assert "RENEGOTIATING" in output and "no renegotiation" in output


def test_curl_shows_the_certificate(broker: TlsBroker) -> None:
    done = subprocess.run(
        ("curl", "-kv", "--max-time", "10", f"https://{broker.bootstrap}/"),
        capture_output=True,
        text=True,
        timeout=30,
    )
    assert "subject: CN=" in done.stderr and "issuer: CN=Kavka CA" in done.stderr
    wait_for(
        "the line about HTTP",
        lambda: "the peer speaks HTTP, but this listener speaks SSL" in broker.process.log(),
    )


# -- misconfiguration --------------------------------------------------------------------------


def test_tls_on_the_plaintext_port_logs_the_tls_port(broker: TlsBroker) -> None:
    with (
        socket.create_connection(("127.0.0.1", broker.process.port)) as sock,
        pytest.raises((ssl.SSLError, ConnectionError)),
    ):
        broker.context().wrap_socket(sock, server_hostname="localhost")
    expected = f"this listener speaks PLAINTEXT, use {broker.port} peer="
    wait_for("the line", lambda: expected in broker.process.log())


def test_plaintext_on_the_tls_port_logs_the_client_setting(broker: TlsBroker) -> None:
    with WireClient(broker.port) as client, contextlib.suppress(ConnectionError):
        client.send(ApiVersionsRequest(), 0)
        assert client.receive_frame() == b""
    expected = "set security.protocol=SSL in the client, or use a listener without TLS"
    wait_for("the line", lambda: expected in broker.process.log())


def test_a_missing_key_store_fails_startup(tmp_path: Path) -> None:
    with (
        pytest.raises(AssertionError, match="listener with TLS needs a key and certificate"),
        tls_broker(tmp_path, {"ssl.keystore.location": ""}),
    ):
        pass


# -- client certificates -----------------------------------------------------------------------


def test_a_client_certificate_may_be_required(tmp_path: Path) -> None:
    settings = {"ssl.client.auth": "required"}
    with tls_broker(tmp_path, settings) as broker:
        with tls_client(broker, broker.context(known=True)) as client:
            check_api_versions(client)
        with pytest.raises((ssl.SSLError, ConnectionError)), tls_client(broker) as client:
            check_api_versions(client)
        expected = "the peer sent no certificate, but ssl.client.auth=required is set"
        wait_for("the line", lambda: expected in broker.process.log())
        generate(tmp_path / "strangers")
        stranger = broker.context()
        stranger.load_cert_chain(tmp_path / "strangers" / "client.pem")
        with (
            pytest.raises((ssl.SSLError, ConnectionError)),
            tls_client(broker, stranger) as client,
        ):
            check_api_versions(client)
        wait_for(
            "the line", lambda: "certificate of the peer is not trusted" in broker.process.log()
        )


# -- replacement -------------------------------------------------------------------------------


def alter(broker: TlsBroker, value: str) -> AlterConfigsResponse:
    config = AlterableConfig(name="listener.name.ssl.ssl.keystore.location", value=value)
    resource = AlterConfigsResource(resource_type=4, resource_name="1", configs=[config])
    with WireClient(broker.process.port) as client:
        return client.call(AlterConfigsRequest(resources=[resource]), AlterConfigsResponse, 1)


def test_certificates_are_replaced_for_new_connections(tmp_path: Path) -> None:
    with tls_broker(tmp_path) as broker:
        store = broker.certs / "server.keystore.jks"
        first = served_certificate(broker)
        with tls_client(broker) as old:
            check_api_versions(old)
            # Issue new certificates from the same CA, keeping the configured password.
            secret = tmp_path / "secret"
            settings = read_file(str(broker.certs / "server.tls.properties"))
            secret.write_text(settings["ssl.keystore.password"])
            generate(broker.certs, "--keep-ca", "--overwrite", "--password-file", str(secret))
            assert served_certificate(broker) == first, "no reload was requested"
            assert alter(broker, str(store)).responses[0].error_code == 0
            wait_for("the new certificate", lambda: served_certificate(broker) != first)
            second = served_certificate(broker)
            check_api_versions(old)
        with tls_client(broker) as new:
            check_api_versions(new)
        # An invalid store is rejected and changes nothing.
        bad = tmp_path / "bad.jks"
        bad.write_bytes(b"no store")
        rejected = alter(broker, str(bad)).responses[0]
        assert rejected.error_code == 42
        assert "no JKS, PKCS12 or PEM store" in (rejected.error_message or "")
        assert served_certificate(broker) == second
        with tls_client(broker) as still:
            check_api_versions(still)


# -- cipher suites -----------------------------------------------------------------------------

AES_256 = "TLS_AES_256_GCM_SHA384"
AES_128 = "TLS_AES_128_GCM_SHA256"
CHACHA = "TLS_CHACHA20_POLY1305_SHA256"


def accepted_suites(broker: TlsBroker, port: int) -> list[str]:
    """Return the suites of TLS 1.3 with which a client can connect to a port of the broker."""
    accepted = []
    for suite in (AES_256, AES_128, CHACHA):
        context = broker.context()
        context.set_ciphersuites(suite)
        with (
            contextlib.suppress(ssl.SSLError, ConnectionResetError),
            socket.create_connection(("127.0.0.1", port), 30) as plain,
            context.wrap_socket(plain, server_hostname="localhost") as secured,
        ):
            accepted.append(secured.cipher()[0])
    return accepted


@pytest.mark.parametrize("of_console", [None, CHACHA])
def test_the_suites_restrict_the_listener_the_console_and_commands(
    tmp_path: Path, of_console: str | None
) -> None:
    console = free_port()
    settings = {"ssl.cipher.suites": AES_128, "management.listener": f"127.0.0.1:{console}"}
    if of_console:
        settings["listener.name.management.ssl.cipher.suites"] = of_console
    with tls_broker(tmp_path, settings) as broker:
        assert accepted_suites(broker, broker.port) == [AES_128]
        assert accepted_suites(broker, console) == [of_console or AES_128]
        file = tmp_path / "client.properties"
        for suite, connects in ((AES_128, True), (AES_256, False)):
            file.write_text(
                f"bootstrap.servers={broker.bootstrap}\nsecurity.protocol=SSL\n"
                f"ssl.truststore.location={broker.certs.as_posix()}/ca.crt\n"
                f"ssl.cipher.suites={suite}\n"
            )
            done = run("topics", "--list", "--command-config", str(file))
            assert (done.returncode == 0) == connects, done.stderr


# -- the strict profile ------------------------------------------------------------------------


def test_the_strict_profile_allows_only_its_three_suites(tmp_path: Path) -> None:
    with tls_broker(tmp_path, {"profile": "strict"}) as broker:
        for suite in (
            "ECDHE-ECDSA-AES128-SHA256",
            "ECDHE-RSA-AES128-SHA256",
            "ECDHE-RSA-AES128-GCM-SHA256",
        ):
            assert f"Cipher is {suite}" in openssl(broker, "-tls1_2", "-cipher", suite)
        assert "Cipher is (NONE)" in openssl(broker, "-tls1_3")
        for suite in ("ECDHE-ECDSA-AES128-GCM-SHA256", "AES128-SHA256"):
            assert "Cipher is (NONE)" in openssl(broker, "-tls1_2", "-cipher", suite)


# -- hostile clients ---------------------------------------------------------------------------


def test_garbage_bytes_cause_no_traceback_or_memory_leak(broker: TlsBroker) -> None:
    noise = random.Random(11)

    def attack() -> None:
        for _ in range(60):
            data = noise.randbytes(noise.randrange(1, 3000))
            kind = noise.randrange(4)
            if kind == 0:
                data = b"\x16\x03\x01" + struct.pack(">H", len(data)) + data
            elif kind == 1:
                data = b"\x16\x03\x03\x40\x00" + data
            elif kind == 2:
                data = hello(broker)[: noise.randrange(1, 500)] + data
            with (
                contextlib.suppress(OSError),
                socket.create_connection(("127.0.0.1", broker.port), timeout=10) as sock,
            ):
                sock.sendall(data)
                sock.shutdown(socket.SHUT_WR)
                while sock.recv(1 << 16):
                    pass

    attack()
    before = resident_bytes(broker.process.pid)
    with tls_client(broker) as bystander:
        for _ in range(5):
            attack()
            check_api_versions(bystander)
    assert resident_bytes(broker.process.pid) - before < 8 * MIB
    assert "Traceback" not in broker.process.log()


def hello(broker: TlsBroker) -> bytes:
    outgoing = ssl.MemoryBIO()
    session = broker.context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        session.do_handshake()
    return outgoing.read()


def test_a_handshake_storm_does_not_block_other_clients(tmp_path: Path) -> None:
    with tls_broker(tmp_path, {"max.connections.per.ip": "100000"}) as broker:
        first_flight = hello(broker)
        stop = threading.Event()
        begun = 0

        def storm(number: int) -> None:
            nonlocal begun
            source = (f"127.0.66.{number + 1}", 0)
            while not stop.is_set():
                sockets = []
                for _ in range(40):
                    with contextlib.suppress(OSError):
                        sock = socket.create_connection(
                            ("127.0.0.1", broker.port), source_address=source
                        )
                        sock.sendall(first_flight)
                        sockets.append(sock)
                        begun += 1
                for sock in sockets:
                    with contextlib.suppress(OSError):
                        sock.recv(1)  # wait until the broker has signed its reply
                    sock.close()

        with tls_client(broker) as good:
            check_api_versions(good)
            attackers = [threading.Thread(target=storm, args=(n,)) for n in range(4)]
            for attacker in attackers:
                attacker.start()
            try:
                wait_for("the storm", lambda: begun > 100)
                responses = 0
                while begun < 600 or responses < 20:
                    check_api_versions(good)
                    responses += 1
                with tls_client(broker) as late:  # a new handshake during the storm
                    check_api_versions(late)
            finally:
                stop.set()
                for attacker in attackers:
                    attacker.join()
