"""Renewed store files, uploads that cannot be used, and the reports of expiry."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kavka.broker.cluster import zookeeper
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.security.tls.reloader import TlsReloader
from kavka.config.broker import BrokerConfig
from kavka.config.dynamic import with_undo_advice
from kavka.config.option import ConfigError
from kavka.runtime.clock import SystemClock
from tests.support.broker_process import free_port
from tests.support.cli import run
from tests.support.pem_files import DAY, Ca, Pair

LOCATION = "listener.name.ssl.ssl.keystore.location"
CA = Ca()
FIRST = CA.issue()
KEYS, TRUST, UPLOAD = Path("keys.pem"), Path("trust.pem"), Path("tls-1.keystore.pem")
STORES = {"ssl.keystore.location": str(KEYS), "ssl.truststore.location": str(TRUST)}


class Subject:
    """The TLS contexts of a cluster's broker, which opens no connection."""

    def __init__(self, runner: asyncio.Runner, settings: dict[str, str]) -> None:
        self.run = runner.run
        cluster = {"zookeeper.connect": "127.0.0.1:2181", "inter.broker.listener.name": "SSL"}
        own = {"listeners": "SSL://127.0.0.1:9093", "broker.id": "1"}
        self.config = BrokerConfig({**own, **cluster, **STORES, **settings})
        self.tls = TlsReloader(self.config, runner.get_loop(), SystemClock())
        self.run(self.tls.prepare(self.config))
        self.contexts = self.tls.settings(self.config.listeners[0]), self.tls.client("SSL")

    def override(self, settings: dict[str, str]) -> None:
        self.config.set_dynamic_broker(settings)
        self.run(self.tls.settled())

    def settles_on(self, pair: Pair) -> bool:
        for _ in range(2):
            self.run(self.tls.poll())
        return all(each.loaded.chains[0] == pair.der for each in self.contexts)


Start = Callable[[dict[str, str]], Subject]


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    KEYS.write_text(FIRST.text)
    TRUST.write_text(CA.text)


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    monkeypatch.setattr(TlsReloader, "_start_polling", lambda _: None)  # the tests poll
    with asyncio.Runner() as runner:
        yield lambda settings: Subject(runner, settings)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (lambda: "", "is empty"),
        (lambda: CA.issue().key + FIRST.certificate, "matches"),
        (lambda: CA.issue().text + CA.text[:200], "ends within a PEM block"),
        (lambda: CA.issue(-1).text, "is valid only"),
        (lambda: CA.issue(1005 * DAY).text, "is valid only"),
        (lambda: Ca().issue().text, "brokers could not connect"),
    ],
)
def test_an_unfit_renewal_keeps_the_old_pair(
    start: Start, text: Callable[[], str], reason: str
) -> None:
    subject = start({})
    KEYS.write_text(text())
    subject.override({"log.retention.ms": "1000000"})
    assert subject.settles_on(FIRST)
    (problem,) = subject.tls.problems()
    assert reason in problem
    KEYS.write_text((renewed := CA.issue()).text + CA.text)
    assert subject.settles_on(renewed) and not subject.tls.problems()


def test_a_broker_does_not_leave_the_others_for_a_new_ca(start: Start) -> None:
    subject, other = start({}), Ca("Other")
    KEYS.write_text((renewed := other.issue()).text)
    TRUST.write_text(other.text)
    assert subject.settles_on(FIRST)
    for trusted in (CA.text + other.text, other.text):
        TRUST.write_text(trusted)
        assert subject.settles_on(renewed) and not subject.tls.problems()


@pytest.mark.parametrize("names", [("tls.key", "tls.crt"), ("privkey.pem", "fullchain.pem")])
def test_a_directory_of_links_is_renewed_as_a_pair(start: Start, names: tuple[str, str]) -> None:
    def link(name: str, version: int, text: str) -> None:
        Path(f"{name}.{version}").write_text(text)
        Path(name).unlink(missing_ok=True)
        Path(name).symlink_to(f"{name}.{version}")

    link(names[0], 1, FIRST.key)
    link(names[1], 1, FIRST.certificate)
    subject, renewed = start({"ssl.keystore.location": "."}), CA.issue()
    link(names[0], 2, renewed.key)
    assert subject.settles_on(FIRST)
    link(names[1], 2, renewed.certificate)
    assert subject.settles_on(renewed)


def test_a_missing_or_expired_upload_gives_way_to_the_file(start: Start) -> None:
    subject, uploaded, override = start({}), CA.issue(), {LOCATION: str(UPLOAD)}
    with pytest.raises(ConfigError, match="does not exist"):  # it cannot be set again
        subject.run(subject.tls.prepare(subject.config.with_dynamic({}, override), {"SSL"}))
    subject.override(override)
    assert subject.settles_on(FIRST)
    assert f"kavka overrides delete brokers/1 {LOCATION}" in subject.tls.problems()[0]
    subject.run(subject.tls.prepare(subject.config, {"SSL"}))  # other changes stay possible
    UPLOAD.write_text(uploaded.text)
    assert subject.settles_on(uploaded) and not subject.tls.problems()
    UPLOAD.unlink()  # a disk that fails must not change what a running broker serves
    assert subject.settles_on(uploaded)
    UPLOAD.write_text(CA.issue(-1).text)
    assert subject.settles_on(FIRST)


def test_a_lost_trust_store_does_not_let_a_retired_ca_vouch_for_brokers(start: Start) -> None:
    name = "listener.name.ssl.ssl.truststore.location"

    async def restart(config: BrokerConfig) -> None:
        tls = TlsReloader(config, asyncio.get_running_loop(), SystemClock())
        await tls.prepare(config)
        config.set_dynamic_broker({name: "tls-1.truststore.pem"})
        await tls.settled()
        assert tls.client("SSL").falls_back

    subject = start({})
    subject.run(restart(BrokerConfig(subject.config.static)))
    config = BrokerConfig({**subject.config.static, "ssl.client.auth": "required"})
    with pytest.raises(ConfigError) as raised:
        subject.run(restart(config))
    assert f"overrides delete brokers/1 {name}" in with_undo_advice(config, str(raised.value))


@pytest.mark.parametrize(("client_auth", "first"), [("none", "Issuer"), ("required", "Clients")])
def test_the_cas_that_handshakes_need_count(start: Start, client_auth: str, first: str) -> None:
    issuer = Ca("Issuer", 9 * DAY)
    KEYS.write_text(issuer.issue().text)
    TRUST.write_text(Ca("Retired", -DAY).text + issuer.text + Ca("Clients", DAY).text)
    assert first in start({"ssl.client.auth": client_auth}).tls.first_to_expire()["SSL"].subject


def test_the_stores_for_zookeeper_and_the_console_are_followed(start: Start) -> None:
    subject = start(
        {
            "listener.name.management.ssl.keystore.location": str(KEYS),
            "zookeeper.ssl.client.enable": "true",
            **{f"zookeeper.{name}": path for name, path in STORES.items()},
        }
    )
    context = zookeeper.settings(subject.config).tls
    before = context()
    assert subject.settles_on(FIRST)
    KEYS.write_text("")
    assert context() is before
    KEYS.write_text((renewed := CA.issue()).text)
    assert subject.settles_on(renewed) and context() is not before
    reported = {name: each.certificate for name, each in subject.tls.first_to_expire().items()}
    assert reported == dict.fromkeys(("SSL", "MANAGEMENT", "ZOOKEEPER"), renewed.der)


@pytest.mark.parametrize("privileged", [True, False])
@pytest.mark.parametrize(("days", "mark"), [(1, "FAIL"), (20, "?   ")])
def test_doctor_reports_an_expiry_in_advance(days: int, mark: str, privileged: bool) -> None:
    KEYS.write_text(CA.issue(days * DAY).text)
    address = f"127.0.0.1:{free_port()}"
    Path("client").write_text(f"security.protocol=SSL\nssl.truststore.location={TRUST}")
    settings = {"listeners": f"PLAINTEXT://127.0.0.1:0,SSL://{address}", **STORES}
    if not privileged:
        settings["authorizer.class.name"] = "kafka.security.authorizer.AclAuthorizer"
    with EmbeddedBroker(settings):
        output = run("doctor", "--bootstrap-server", address, "--command-config", "client").stdout
    assert f"{mark} health Certificates: CN=broker expires at" in output
