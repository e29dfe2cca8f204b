"""Reloading certificates while a broker runs."""

import asyncio
import shutil
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from cryptography.x509 import load_der_x509_certificate

from kavka.broker.security.tls.reloader import TlsReloader
from kavka.broker.security.tls.settings import TlsSettings
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import Endpoint
from kavka.config.option import ConfigError
from kavka.runtime.clock import ManualClock, SystemClock
from kavka.security.tls.context import server_context
from tests.support.certificates import PASSWORD, Certificates, connect

LOCATION = "listener.name.ssl.ssl.keystore.location"


@pytest.fixture(scope="module")
def others(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """Certificates from a second CA."""
    return Certificates(tmp_path_factory.mktemp("others"), "Other CA")


@pytest.fixture
def store(certificates: Certificates, tmp_path: Path) -> Path:
    """A key store that a test may replace."""
    copy = tmp_path / "server.jks"
    shutil.copy(certificates.path("server.keystore.jks"), copy)
    return copy


def settings(store: Path, **more: str) -> dict[str, str]:
    return {
        "listeners": "SSL://127.0.0.1:9093,PLAINTEXT://127.0.0.1:9092",
        "ssl.keystore.location": str(store),
        "ssl.keystore.password": PASSWORD,
        **{name.replace("_", "."): value for name, value in more.items()},
    }


def run(test: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(asyncio.wait_for(test(), 30))  # type: ignore[arg-type]


def issuer(settings: TlsSettings, clients: Certificates) -> str:
    """Return the issuer of the certificate that a new connection is served."""
    _, peer = connect(settings.context, clients.client_context())
    der = peer.getpeercert(binary_form=True)
    assert der is not None
    return load_der_x509_certificate(der).issuer.rfc4514_string()


SECURE = Endpoint("SSL", "SSL", "127.0.0.1", 9093)


def test_a_settings_write_reloads_a_changed_file(
    certificates: Certificates, others: Certificates, store: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        config = BrokerConfig(settings(store))
        reloader = TlsReloader(config, asyncio.get_running_loop(), SystemClock())
        await reloader.prepare(config)
        live = reloader.settings(SECURE)
        before = live.context
        assert "Test CA" in issuer(live, certificates)
        # Neither the value nor the file changed, so nothing is reloaded.
        config.set_dynamic_broker({LOCATION: str(store)})
        await reloader.settled()
        assert live.context is before
        shutil.copy(others.path("server.keystore.jks"), store)
        config.set_dynamic_broker({LOCATION: str(store)})
        await reloader.settled()
        assert reloader.settings(SECURE) is live
        assert "Other CA" in issuer(live, others)
        await reloader.stop()

    caplog.set_level("INFO", logger="kavka.tls")
    run(test)
    assert caplog.messages[-1] == "Reloaded certificates for new connections listener=SSL"
    assert len([line for line in caplog.messages if "Reloaded" in line]) == 1


def test_a_bad_file_keeps_the_old_certificates(
    certificates: Certificates, store: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        config = BrokerConfig(settings(store))
        reloader = TlsReloader(config, asyncio.get_running_loop(), SystemClock())
        await reloader.prepare(config)
        live = reloader.settings(SECURE)
        store.write_bytes(b"no store at all")
        await reloader.prepare(config, {"SSL"})  # no setting refers to the change yet
        changed = config.with_dynamic({}, {LOCATION: str(store)})
        with pytest.raises(ConfigError, match=r"Listener SSL: .* no JKS, PKCS12 or PEM store"):
            await reloader.prepare(changed, {"SSL"})
        config.set_dynamic_broker({LOCATION: str(store)})
        await reloader.settled()
        assert "Test CA" in issuer(live, certificates)
        # A repaired file is loaded.
        before = live.context
        shutil.copy(certificates.path("server.keystore.p12"), store)
        config.set_dynamic_broker({LOCATION: str(store)})
        await reloader.settled()
        assert live.context is not before
        await reloader.stop()

    run(test)
    assert any("keeping the previous certificates" in line for line in caplog.messages)
    assert not any(PASSWORD in line for line in caplog.messages)


def test_inter_broker_contexts_are_reloaded(
    certificates: Certificates, others: Certificates, tmp_path: Path
) -> None:
    async def test() -> None:
        trust = tmp_path / "trust.crt"
        shutil.copy(certificates.path("ca.crt"), trust)
        config = BrokerConfig({"ssl.truststore.location": str(trust)})
        reloader = TlsReloader(config, asyncio.get_running_loop(), SystemClock())
        live = reloader.client("INTERNAL")
        assert reloader.client("INTERNAL") is live
        peer = server_context(others.options()).context
        connect(server_context(certificates.options()).context, live.context, "localhost")
        with pytest.raises(ssl.SSLCertVerificationError):
            connect(peer, live.context, "localhost")
        shutil.copy(others.path("ca.crt"), trust)
        config.set_dynamic_broker({"listener.name.internal.ssl.truststore.location": str(trust)})
        await reloader.settled()
        connect(peer, live.context, "localhost")
        await reloader.stop()

    run(test)


def test_validation_does_not_apply_settings(
    certificates: Certificates, others: Certificates, store: Path
) -> None:
    async def test() -> None:
        config = BrokerConfig(settings(store))
        reloader = TlsReloader(config, asyncio.get_running_loop(), SystemClock())
        await reloader.prepare(config)
        live = reloader.settings(SECURE)
        changed = config.with_dynamic({}, {LOCATION: others.path("server.keystore.jks")})
        await reloader.prepare(changed, {"SSL", "PLAINTEXT"})
        assert reloader.settings(SECURE) is live
        assert "Test CA" in issuer(live, certificates)
        missing = config.with_dynamic({}, {LOCATION: "/no/such/file"})
        with pytest.raises(ConfigError, match="/no/such/file does not exist"):
            await reloader.prepare(missing, {"SSL", "PLAINTEXT"})
        await reloader.stop()

    run(test)


def test_a_new_listener_uses_the_prepared_settings(others: Certificates, store: Path) -> None:
    async def test() -> None:
        config = BrokerConfig(settings(store))
        reloader = TlsReloader(config, asyncio.get_running_loop(), SystemClock())
        await reloader.prepare(config)
        new = {
            "listeners": "SSL://127.0.0.1:9093,PUBLIC://127.0.0.1:9095",
            "listener.security.protocol.map": "SSL:SSL,PUBLIC:SSL",
            "listener.name.public.ssl.keystore.location": others.path("server.keystore.jks"),
        }
        changed = BrokerConfig({**settings(store), **new})
        await reloader.prepare(changed, {"SSL", "PLAINTEXT"})
        public = reloader.settings(Endpoint("PUBLIC", "SSL", "127.0.0.1", 9095))
        assert "Other CA" in issuer(public, others)
        # The listener was never opened, so the next change discards its settings.
        await reloader.prepare(config, {"SSL", "PLAINTEXT"})
        with pytest.raises(KeyError):
            reloader._settings["PUBLIC"]
        await reloader.stop()

    run(test)


@pytest.mark.parametrize(
    ("days", "line"), [(7305 + 1, "has expired"), (7305 - 20, "expires soon"), (100, None)]
)
def test_expiry_is_logged_in_advance(
    store: Path, caplog: pytest.LogCaptureFixture, days: int, line: str | None
) -> None:
    async def test() -> None:
        clock = ManualClock(wall_ms=SystemClock().wall_ms() + days * 86_400_000)
        config = BrokerConfig(settings(store))
        reloader = TlsReloader(config, asyncio.get_running_loop(), clock)
        await reloader.prepare(config)
        await reloader.stop()

    run(test)
    assert [line in message for message in caplog.messages] == ([True] if line else [])


def test_loading_keys_leaks_no_file_descriptors(store: Path) -> None:
    before = set(Path("/dev/fd").iterdir())
    config = BrokerConfig(settings(store))
    for _ in range(5):
        TlsSettings(config, SECURE)
    after = set(Path("/dev/fd").iterdir())
    assert len(after) <= len(before) + 1


def test_mapping_rules_determine_the_principal(certificates: Certificates, store: Path) -> None:
    config = BrokerConfig(
        settings(store, ssl_principal_mapping_rules="RULE:^CN=(.*)$/$1/U, DEFAULT")
    )
    live = TlsSettings(config, SECURE)
    context = certificates.client_context(known=True)
    required = certificates.options(client_auth="required")
    server_side, _ = connect(server_context(required).context, context)
    der = server_side.getpeercert(binary_form=True)
    assert der is not None
    assert live.principal(der) == "User:ALICE"
