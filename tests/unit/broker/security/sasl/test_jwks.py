"""Fetching and refreshing a JWKS from a file, or from a mock HTTP or HTTPS server."""

import asyncio
import os
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.requests.apis import client_versions
from kavka.broker.security.authentication import Authentication
from kavka.broker.security.sasl.jwks import JwksCache, JwksError
from kavka.broker.security.sasl.jwt import ClaimRules, UnknownKey
from kavka.broker.security.sasl.oauthbearer import SignedTokenValidator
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
from tests.support.jwt_samples import document, first, key_ids, rsa_entry, rsa_token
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


# -- refreshes, in virtual time ----------------------------------------------------------------


class Provider:
    """The state of an issuer, and a broker's cache of its keys with the default intervals."""

    def __init__(self, url: str) -> None:
        self.key_ids = ["r"]
        self.is_down = False
        self.fetches = 0
        self.clock = ManualClock()
        self.cache = JwksCache(url, 3600, 0.1, self.clock)
        self.loop = asyncio.new_event_loop()
        self.loop.time = self.clock.monotonic
        self._validate = SignedTokenValidator(self.cache, ClaimRules(), self.clock)

    def respond(self, request: Issuer) -> None:
        self.fetches += 1
        request.send_response(503 if self.is_down else 200)
        request.end_headers()
        request.wfile.write(document(*(rsa_entry(kid=each) for each in self.key_ids)))

    def run(self, action: Callable[[], object]) -> None:
        """Call ``action`` on the loop, and let any fetch that is due finish."""

        async def settle() -> None:
            action()
            for _ in range(5):
                await asyncio.sleep(0)

        self.loop.run_until_complete(settle())

    def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.run(lambda: self.clock.advance(1))

    def accepts(self, key_id: str) -> bool:
        token = rsa_token(claims={"sub": "alice", "iat": 0, "exp": 2**33}, kid=key_id)
        accepted = []

        def log_in() -> None:
            with suppress(UnknownKey):
                accepted.append(self._validate(token))

        self.run(log_in)
        return bool(accepted)


class InlineExecutor(Executor):
    def submit(self, function: Callable[[], object]) -> Future[object]:
        future = Future()
        try:
            future.set_result(function())
        except JwksError as error:
            future.set_exception(error)
        return future


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    with issuer() as url, closing((provider := Provider(url)).loop):
        monkeypatch.setattr(Issuer, "do_GET", lambda request: provider.respond(request))
        provider.cache.load()
        provider.run(lambda: provider.cache.start(InlineExecutor()))
        provider.wait(1)
        provider.fetches = 0
        yield provider


def test_an_unknown_key_causes_one_fetch_per_minute(provider: Provider) -> None:
    for _ in range(150):
        assert not provider.accepts("foreign")
        provider.wait(1)
    assert provider.fetches == 3


def test_a_new_key_is_fetched_at_once_despite_foreign_tokens(provider: Provider) -> None:
    assert not provider.accepts("foreign")
    provider.key_ids = ["new"]
    assert not provider.accepts("new")  # within the backoff, which must not use up its fetch
    provider.wait(1)
    assert not provider.accepts("new")
    assert provider.accepts("new")
    assert not provider.accepts("r")


def test_made_up_key_ids_neither_flood_nor_block_a_rotation(provider: Provider) -> None:
    def flood(seconds: int) -> None:
        for _ in range(seconds * 4):
            assert not provider.accepts(f"at {provider.clock.monotonic()}")
            provider.clock.advance(0.25)

    flood(60)
    assert provider.fetches < 30
    provider.key_ids = ["new"]
    flood(6)
    assert provider.accepts("new")


def test_one_failure_is_retried_and_is_no_problem(provider: Provider) -> None:
    provider.key_ids, provider.is_down = ["r", "new"], True
    assert not provider.accepts("new")
    assert (provider.fetches, provider.cache.problem) == (1, None)
    provider.is_down = False
    provider.wait(2)
    assert provider.accepts("new")
    provider.wait(120)
    assert (provider.fetches, provider.cache.problem) == (2, None)


def test_an_outage_is_a_problem_after_a_minute_and_keeps_the_keys(
    provider: Provider, caplog: pytest.LogCaptureFixture
) -> None:
    provider.is_down = True
    provider.wait(3599)  # until the regular refresh
    for second in range(55):
        assert not provider.accepts(f"foreign {second}")
        assert provider.cache.problem is None
        provider.wait(1)
    provider.wait(600)
    assert "HTTP status 503" in provider.cache.problem
    assert provider.accepts("r")
    assert provider.fetches < 30
    assert caplog.text.count("JWKS refresh failed") == 1
    provider.is_down = False
    provider.wait(30)
    assert provider.cache.problem is None


def test_doctor_reports_an_issuer_that_keeps_failing(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()

    def doctor() -> tuple[int, bool]:
        done = run("doctor", "--bootstrap-server", f"127.0.0.1:{port}")
        return done.returncode, "JWKS refreshes keep failing" in done.stdout

    with issuer() as url:
        config = {
            "listeners": f"PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:0",
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "sasl.oauthbearer.jwks.endpoint.url": f"{url}/keys",
            "sasl.oauthbearer.jwks.endpoint.refresh.ms": "50",
        }
        with EmbeddedBroker(config), monkeypatch.context() as outage:
            outage.setattr(Issuer, "do_GET", lambda self: self.send_error(503))
            wait_for("the problem", lambda: doctor() == (1, True))
            outage.undo()
            wait_for("the recovery", lambda: not doctor()[1])
