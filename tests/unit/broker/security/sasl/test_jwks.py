"""Fetching and refreshing a JWKS from a file, or from a mock HTTP or HTTPS server."""

import asyncio
import os
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.requests.apis import client_versions
from kavka.broker.security.authentication import Authentication
from kavka.broker.security.sasl.jwks import JwksCache, JwksError
from kavka.config.broker import BrokerConfig
from kavka.config.jaas import LOGIN_MODULES
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kavka.runtime.clock import ManualClock
from kavka.security.tls.context import server_context
from tests.support.broker_process import free_port, wait_for
from tests.support.certificates import CLIENT_PASSWORD, Certificates
from tests.support.cli import run
from tests.support.jwt_samples import OTHER_RSA_KEY, document, first, key_ids, rsa_entry, rsa_token
from tests.unit.broker.security.sasl.harness import connect


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


class Issuer(BaseHTTPRequestHandler):
    """Serves a JWKS at ``/keys``, and one kind of bad response at each other path."""

    def do_GET(self) -> None:
        if self.path == "/not-http":
            self.wfile.write(b"hello\r\n")
            return
        redirects = {
            "/moved": "/keys",
            "/to-http": f"http://127.0.0.1:{self.server.server_port}/keys",
        }
        bodies = {"/keys": document(rsa_entry()), "/html": b"<p>", "/large": bytes(2**20 + 1)}
        self.send_response(302 if self.path in redirects else 200 if self.path in bodies else 404)
        if self.path in redirects:
            self.send_header("Location", redirects[self.path])
        self.end_headers()
        if self.path in bodies:
            self.wfile.write(bodies[self.path])

    def log_message(self, *arguments: object) -> None:
        pass


@contextmanager
def issuer(context: ssl.SSLContext | None = None) -> Iterator[str]:
    """Run a mock issuer on loopback and yield its base URL."""
    with HTTPServer(("127.0.0.1", 0), Issuer) as server:
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{'https' if context else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def test_http() -> None:
    with issuer() as url:
        assert key_ids(f"{url}/keys") == key_ids(f"{url}/moved") == ["r"]
        for path, message in (
            ("missing", "HTTP status 404"),
            ("html", "not a JSON object"),
            ("large", "larger than"),
            ("not-http", "cannot be read"),
        ):
            with pytest.raises(JwksError, match=message):
                key_ids(f"{url}/{path}")


def test_https_takes_its_stores_from_the_jaas_options(certificates: Certificates) -> None:
    directory = certificates.directory.as_posix()
    trust = f'ssl.truststore.location="{directory}/client.truststore.jks"'
    with issuer(server_context(certificates.options()).context) as url:
        assert key_ids(f"{url}/keys", trust) == ["r"]
        with pytest.raises(JwksError, match=r"not trusted.*add ssl\.truststore\.location"):
            key_ids(f"{url}/keys")
        with pytest.raises(JwksError, match=r"invalid TLS option.*ssl\.truststore\.password"):
            key_ids(f"{url}/keys", f'{trust} ssl.truststore.password="wrong"')
        with pytest.raises(JwksError, match="redirects from https to http"):
            key_ids(f"{url}/to-http", trust)
    key = (
        f'ssl.keystore.location="{directory}/client.keystore.p12" '
        f'ssl.keystore.password="{CLIENT_PASSWORD}"'
    )
    with issuer(server_context(certificates.options(client_auth="required")).context) as url:
        assert key_ids(f"{url}/keys", f"{trust} {key}") == ["r"]


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_broker_accepts_tokens_from_the_issuer(certificates: Certificates, scheme: str) -> None:
    context = server_context(certificates.options()).context if scheme == "https" else None
    trust = f'ssl.truststore.location="{certificates.directory.as_posix()}/ca.crt"'
    token = rsa_token(claims={"sub": "alice", "iat": 0, "exp": 2**33})
    with issuer(context) as url:
        config = {
            "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "sasl.oauthbearer.jwks.endpoint.url": f"{url}/keys",
            "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": (
                f"{LOGIN_MODULES['OAUTHBEARER']} required {trust};"
            ),
        }
        with EmbeddedBroker(config) as broker, connect(broker, "SASL_PLAINTEXT") as client:
            client.call(SaslHandshakeRequest(mechanism="OAUTHBEARER"), SaslHandshakeResponse, 1)
            request = SaslAuthenticateRequest(auth_bytes=first(token))
            assert client.call(request, SaslAuthenticateResponse, 1).session_lifetime_ms > 0


def test_a_broker_starts_while_the_issuer_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    token, port = tmp_path / "token", free_port()
    token.write_text(rsa_token(claims={"sub": "alice", "iat": 0, "exp": 2**33}) + "\n")
    plain = LOGIN_MODULES["PLAIN"]
    logins = {
        "PLAIN": f'sasl.jaas.config={plain} required username="a" password="b";',
        "OAUTHBEARER": f"sasl.oauthbearer.token.endpoint.url={token.as_uri()}",  # as in the manual
    }

    def doctor(mechanism: str) -> str:
        file = tmp_path / "client.properties"
        file.write_text(
            f"bootstrap.servers=127.0.0.1:{port}\nsecurity.protocol=SASL_PLAINTEXT\n"
            f"sasl.mechanism={mechanism}\n{logins[mechanism]}"
        )
        return run("doctor", "--command-config", str(file)).stdout

    with issuer() as url, monkeypatch.context() as outage:
        outage.setattr(Issuer, "do_GET", lambda self: self.send_error(503))
        config = {
            "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:{port}",
            "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
            "sasl.oauthbearer.jwks.endpoint.url": f"{url}/keys",
            "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{plain} required user_a="b";',
        }
        with EmbeddedBroker(config):
            assert "tokens are rejected until the JWKS can be fetched" in doctor("PLAIN")
            assert "FAIL log-in" in doctor("OAUTHBEARER")
            outage.undo()
            wait_for("a retry that no token has triggered", lambda: "JWKS" not in doctor("PLAIN"))
            assert "authenticated with OAUTHBEARER" in doctor("OAUTHBEARER")


@contextmanager
def oauth_listener(url: str) -> Iterator[tuple[BrokerConfig, Authentication]]:
    config = BrokerConfig(
        {
            "listeners": "SASL_PLAINTEXT://127.0.0.1:9093",
            "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
            "sasl.oauthbearer.jwks.endpoint.url": url,
        }
    )
    loop, versions = asyncio.get_running_loop(), client_versions(config)
    with closing(Authentication(config, ManualClock(), loop, versions)) as authentication:
        authentication.prepare(config.listeners[0])
        yield config, authentication


def test_a_missing_jwks_is_no_problem_once_no_listener_needs_it() -> None:
    async def scenario(url: str) -> None:
        with oauth_listener(url) as (config, authentication):
            name = "listener.name.sasl_plaintext.sasl.enabled.mechanisms"
            for mechanisms, problems in (("OAUTHBEARER", 1), ("PLAIN", 0)):
                config.set_dynamic_broker({name: mechanisms})
                assert len(await authentication.problems()) == problems

    with issuer() as url:
        asyncio.run(scenario(f"{url}/missing"))


def test_a_change_that_cannot_fetch_the_jwks_keeps_working_keys(
    certificates: Certificates, caplog: pytest.LogCaptureFixture
) -> None:
    name = "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config"
    trust = f'ssl.truststore.location="{certificates.directory.as_posix()}/ca.crt"'

    async def scenario(url: str) -> None:
        with oauth_listener(url) as (config, authentication):
            assert await authentication.problems()
            for option in (trust, ""):
                entry = f"{LOGIN_MODULES['OAUTHBEARER']} required {option};"
                config.set_dynamic_broker({name: entry})
                assert not await authentication.problems()

    with issuer(server_context(certificates.options()).context) as url:
        asyncio.run(scenario(f"{url}/keys"))
    assert "keeping the previous ones" in caplog.text


def test_invalid_urls(tmp_path: Path) -> None:
    with pytest.raises(JwksError, match="cannot be read"):
        key_ids((tmp_path / "missing.json").as_uri())
    with pytest.raises(JwksError, match="must start with"):
        key_ids(str(tmp_path / "keys.json"))


def test_an_unknown_key_triggers_a_rate_limited_refresh(tmp_path: Path) -> None:
    path = tmp_path / "keys.json"
    path.write_bytes(document(rsa_entry()))
    clock = ManualClock()
    keys = JwksCache(path.as_uri(), 3600, 10, clock)
    keys.load()

    async def scenario() -> None:
        with ThreadPoolExecutor(1) as executor:
            keys.start(executor)

            async def read() -> list[str | None]:
                keys.refresh_early()
                if keys._fetching is not None:
                    await asyncio.wait((keys._fetching,))
                    await asyncio.sleep(0)
                return [key.key_id for key in keys.keys]

            path.write_bytes(document(rsa_entry(), rsa_entry(OTHER_RSA_KEY, kid="new")))
            assert await read() == ["r"]
            clock.advance(10)
            assert await read() == ["r", "new"]
            path.write_bytes(b"half a docu")
            clock.advance(10)
            assert await read() == ["r", "new"]
            path.unlink()
            clock.advance(10)
            assert await read() == ["r", "new"]
            path.write_bytes(document(rsa_entry()))
            clock.advance(10)
            assert await read() == ["r"]
            keys.stop()

    asyncio.run(scenario())
