"""Outgoing HTTP and mail, through a real forward proxy and a real SMTP server."""

import asyncio
import http.client
import os
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from io import BytesIO
from types import SimpleNamespace

import pytest
from aiosmtpd.smtp import AuthResult

from kavka import __version__
from kavka.client.registry.errors import Unavailable
from kavka.client.registry.transport import URL, HttpTransport
from kavka.management.alarms.channels import Channel, Mail, Webhook
from kavka.management.alarms.sending import DeliveryError, send
from kavka.runtime import http_client
from kavka.runtime.http_client import HttpClient, InvalidResponse, Origin, ProxyError, proxy_for
from kavka.security.tls.context import server_context
from kavka.testing.fixtures.remote import RemoteControl
from tests.support.broker_process import free_port
from tests.support.certificates import Certificates
from tests.support.jwt_samples import document, key_ids, rsa_entry
from tests.support.monitoring_samples import RAISED
from tests.support.prerequisites import require_programs
from tests.support.receivers import (
    Mailbox,
    Tinyproxy,
    running_hook,
    running_mailbox,
    running_tinyproxy,
)


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def tls(certificates: Certificates, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """A server's context, whose private CA the clients trust through the environment."""
    monkeypatch.setenv("SSL_CERT_FILE", certificates.path("ca.crt"))
    return server_context(certificates.options()).context


@pytest.fixture
def proxy(tmp_path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tinyproxy]:
    """A proxy that the environment names. The test's servers count as other machines."""
    require_programs("tinyproxy")
    monkeypatch.setattr(http_client, "_is_loopback", lambda host: False)
    with running_tinyproxy(tmp_path, "kavka", "s3cret") as running:
        for name in ("http_proxy", "HTTPS_PROXY"):
            monkeypatch.setenv(name, f"http://kavka:s3cret@{running.address}")
        yield running


def deliver(target: Webhook | Mail) -> None:
    asyncio.run(send(Channel(name="c", target=target), RAISED, ""))


# -- HTTP ---------------------------------------------------------------------------------------


def test_a_plain_webhook_goes_through_the_proxy(proxy: Tinyproxy) -> None:
    with running_hook() as hook:
        deliver(Webhook(f"{hook.url}?a=b"))
    [request] = hook.requests
    assert "tinyproxy" in request.headers["via"] and request.path == "/hook?a=b"
    assert request.headers["user-agent"] == f"kavka/{__version__}"


def test_a_tls_webhook_goes_through_a_tunnel(proxy: Tinyproxy, tls, monkeypatch) -> None:
    with running_hook(tls) as hook:
        deliver(Webhook(hook.url))
        assert f"CONNECT 127.0.0.1:{hook.server_port}" in proxy.log.read_text()
        assert "/hook" not in proxy.log.read_text()
        assert "proxy-authorization" not in hook.requests[0].headers
        monkeypatch.delenv("SSL_CERT_FILE")
        with pytest.raises(DeliveryError, match="certificate verify failed"):
            deliver(Webhook(hook.url))


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_refusal_names_the_proxy_but_no_secret(proxy: Tinyproxy, monkeypatch, scheme) -> None:
    monkeypatch.setenv(f"{scheme}_proxy", f"kavka:hidden@{proxy.address}")
    with pytest.raises(DeliveryError, match=r"40[17]") as raised:
        deliver(Webhook(f"{scheme}://127.0.0.1:{free_port()}/hidden"))
    assert f"proxy {proxy.address}" in str(raised.value) and "hidden" not in str(raised.value)


def test_a_password_meant_for_tls_is_not_sent_in_plain_text(proxy, tls, monkeypatch) -> None:
    monkeypatch.setenv("https_proxy", f"https://kavka:hidden@{proxy.address}")
    with running_hook(tls) as hook, pytest.raises(DeliveryError, match="cannot use TLS"):
        deliver(Webhook(hook.url))


def test_the_jwks_is_fetched_through_the_proxy_under_kavkas_name(proxy: Tinyproxy, tls) -> None:
    with running_hook(tls) as issuer:
        issuer.status, issuer.body = 200, document(rsa_entry())
        assert key_ids(issuer.url) == ["r"]
    assert "CONNECT" in proxy.log.read_text()
    assert issuer.requests[0].headers["user-agent"] == f"kavka/{__version__}"


def test_a_registry_is_tunnelled_only_if_it_cannot_be_reached(proxy, tls, monkeypatch) -> None:
    connect = socket.create_connection

    def only_to_proxy(address, *arguments):
        if f"{address[0]}:{address[1]}" != proxy.address:
            raise ConnectionRefusedError
        return connect(address, *arguments)

    def status(url: str) -> int:
        return asyncio.run(HttpTransport({URL: url})("GET", "/subjects", b""))[0]

    with running_hook(tls) as secure, running_hook() as plain:
        assert status(secure.url) == 204 and "CONNECT 127" not in proxy.log.read_text()
        monkeypatch.setattr(socket, "create_connection", only_to_proxy)
        assert status(secure.url) == 204
        with pytest.raises(Unavailable):  # the proxy would see the credentials
            status(plain.url)


def test_loopback_and_the_fixture_ignore_the_proxy(monkeypatch) -> None:
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    monkeypatch.setattr("urllib.request.urlopen", None)
    with running_hook() as hook, closing(RemoteControl(hook.url)) as control:
        deliver(Webhook(hook.url))
        hook.status, hook.body = 200, b'{"now_ms": 7}'
        assert control.now_ms() == 7


def test_the_fixture_works_while_a_recorder_replaces_the_connection_class(monkeypatch) -> None:
    class Recorder(http.client.HTTPConnection):
        """Connects only for a request, and leaves ``length`` unchanged, as VCR.py does."""

        def connect(self) -> None:
            pass

        def request(self, *arguments) -> None:
            super().connect()
            super().request(*arguments)

        def getresponse(self):
            body = super().getresponse().read()
            return SimpleNamespace(status=200, length=len(body), read=BytesIO(body).read, close=int)

    monkeypatch.setattr(http.client, "HTTPConnection", Recorder)
    with running_hook() as hook, closing(RemoteControl(hook.url)) as control:
        hook.status, hook.body = 200, b'{"now_ms": 7}'
        assert control.now_ms() == 7


@pytest.mark.parametrize(
    ("host", "is_proxied"),
    [
        *((each, False) for each in ("localhost", "a.localhost.", "127.0.0.2", "[::1]", "0.0.0.0")),
        *((each, False) for each in ("a.inner.test", "port.test:8080", "[::ffff:127.0.0.1]")),
        *((each, True) for each in ("outer.test", "port.test", "localhost.test")),
        *((each, False) for each in ("10.9.8.7:81", "[fd00::7]", "[2001:db8::1]", "a.dot.test")),
        *((each, True) for each in ("11.0.0.1", "[fe00::7]", "10.test", "nodot.test")),
    ],
)
def test_which_hosts_are_proxied(monkeypatch, host: str, is_proxied: bool) -> None:
    monkeypatch.setenv("http_proxy", "proxy.test:3128")
    networks = "10.0.0.1/8 fd00::/8,2001:DB8:0::1,11.0.0.0/99"
    monkeypatch.setenv("no_proxy", f".inner.test, port.test:8080,dot.test.,,{networks}")
    assert (proxy_for(Origin.of(f"http://{host}/")) is not None) == is_proxied


def test_an_unusable_proxy_setting_is_named_without_its_password(monkeypatch) -> None:
    monkeypatch.setenv("https_proxy", "socks5://user:hidden@proxy.test:1080")
    with pytest.raises(ProxyError, match=r"^https_proxy must have the form") as raised:
        proxy_for(Origin.of("https://outer.test"))
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize("interim", [b"100 Continue", b"103 Early Hints\r\nLink: </a>"])
def test_an_interim_response_is_not_a_failure(interim: bytes) -> None:
    with running_hook() as hook:
        hook.interim = b"HTTP/1.1 %s\r\n\r\n" % interim
        deliver(Webhook(hook.url))
        hook.status = 500
        with pytest.raises(DeliveryError, match=r"with 500 Internal Server Error$"):
            deliver(Webhook(hook.url))


@contextmanager
def responding(head: bytes, *, endless: bool) -> Iterator[HttpClient]:
    """Yield a client for a server that sends ``head``, and then closes or keeps sending bytes."""
    done = threading.Event()

    def serve() -> None:
        with listener.accept()[0] as connection, suppress(OSError):
            connection.recv(1 << 16)
            connection.sendall(head)
            while endless and not done.wait(0.01):
                connection.sendall(b"x")

    with socket.create_server(("127.0.0.1", free_port())) as listener:
        threading.Thread(target=serve, daemon=True).start()
        with closing(HttpClient(Origin("http", *listener.getsockname()), timeout=60)) as client:
            yield client
        done.set()


@pytest.mark.parametrize("head", [b"HTTP/1.1 200 OK\r\nA: ", b"HTTP/1.1 200 OK\r\n\r\n"])
def test_a_trickling_server_runs_into_the_deadline(head: bytes) -> None:
    with responding(head, endless=True) as client, pytest.raises(TimeoutError):  # noqa: SIM117
        with client.deadline(0.1):
            client.read(client.send("GET", "/"), 1 << 20)


def test_a_truncated_body_is_an_error() -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"
    with responding(head, endless=False) as client, pytest.raises(InvalidResponse):
        client.read(client.send("GET", "/"), 100)


# -- mail ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("security", ["starttls", "tls"])
@pytest.mark.filterwarnings("ignore:Session.login_data", "ignore:Requiring AUTH")
def test_mail_with_tls_and_a_password_that_is_not_ascii(tls, security: str) -> None:
    def check(server, session, envelope, mechanism, login) -> AuthResult:
        return AuthResult(success=login.password == "pässword".encode(), handled=False)

    options = {"tls_context": tls} if security == "starttls" else {"ssl_context": tls}
    options |= {"auth_required": True, "auth_require_tls": security == "starttls"}
    with running_mailbox(authenticator=check, **options) as mailbox:
        deliver(mailbox.target("a@x.test", security=security, user="u", password="pässword"))
        with pytest.raises(DeliveryError, match="responded with 535"):
            deliver(mailbox.target("a@x.test", security=security, user="u", password="wrong"))
    assert len(mailbox.mails) == 1 and mailbox.mails[0].text.isascii()


def test_a_failure_after_the_mail_was_accepted_is_no_failure() -> None:
    with running_mailbox() as mailbox:
        mailbox.quit_reply = "421 Closing"
        deliver(mailbox.target("a@x.test"))


@pytest.mark.long
def test_a_mail_server_may_take_its_time() -> None:
    class Scanning(Mailbox):
        async def handle_DATA(self, server, session, envelope) -> str:
            await asyncio.sleep(12)  # as a virus scanner does
            return await super().handle_DATA(server, session, envelope)

    with running_mailbox(Scanning()) as mailbox:
        deliver(mailbox.target("a@x.test"))
