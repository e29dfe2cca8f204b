"""Renewed store files, uploads that cannot be used, and the reports of expiry."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cryptography.x509 import ExtendedKeyUsageOID as Usage

from kavka.broker.cluster import zookeeper
from kavka.broker.embed import EmbeddedBroker
from kavka.broker.security.tls.reloader import TlsReloader
from kavka.client.admin.certificate_rotation import fetch_certificates
from kavka.config.broker import BrokerConfig
from kavka.config.dynamic import with_undo_advice
from kavka.config.option import ConfigError
from kavka.runtime.clock import SystemClock
from kavka.security.tls.staging import Staging, Upload
from tests.support.admin import run_admin
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.cli import kavka, run
from tests.support.pem_files import DAY, Ca, Pair, served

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
        self.tls.is_serving = True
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


MUTUAL = {"ssl.client.auth": "required"}
ACLS = {
    "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
    "super.users": "User:CN=broker",
}
FOR_CLIENTS = {
    "listeners": "SSL://127.0.0.1:9093,PLAINTEXT://127.0.0.1:9092",
    "inter.broker.listener.name": "PLAINTEXT",
}


@pytest.mark.parametrize(
    ("settings", "change", "reason"),
    [
        (MUTUAL, {"only": Usage.SERVER_AUTH}, "clientAuth"),
        ({}, {"only": Usage.SERVER_AUTH}, None),
        (MUTUAL | FOR_CLIENTS, {"only": Usage.SERVER_AUTH}, None),
        (FOR_CLIENTS, {"only": Usage.CLIENT_AUTH}, "serverAuth"),
        ({}, {"host": "kafka.test"}, "advertised host 127.0.0.1"),
        ({"advertised.listeners": "SSL://never.test:9093"}, {"host": "kafka.test"}, None),
        (MUTUAL | ACLS, {"name": "other"}, "super.users"),
        (MUTUAL, {"name": "other"}, None),
        (MUTUAL | ACLS, {}, None),
    ],
)
def test_a_renewal_must_work_where_the_present_pair_does(
    start: Start, settings: dict[str, str], change: dict, reason: str | None
) -> None:
    subject = start(settings)
    subject.override({LOCATION: str(KEYS)})
    KEYS.write_text((renewed := CA.issue(**change)).text)
    subject.override({LOCATION: str(KEYS), "log.retention.ms": "1000000"})
    assert subject.settles_on(FIRST if reason else renewed)
    assert [reason in each for each in subject.tls.problems()] == [True] * bool(reason)


def test_setting_the_trust_store_loads_no_rejected_key(start: Start) -> None:
    subject, both = start(MUTUAL), Path("both.pem")
    KEYS.write_text(CA.issue(only=Usage.SERVER_AUTH).text)
    assert subject.settles_on(FIRST)
    both.write_text(CA.text + Ca("Other").text)  # the first step of kavka certs replace
    subject.override({LOCATION.replace("keystore", "truststore"): str(both)})
    assert subject.settles_on(FIRST) and "clientAuth" in subject.tls.problems()[0]
    assert [len(each.loaded.trusted) for each in subject.contexts] == [2, 2]
    KEYS.write_text((renewed := CA.issue()).text)
    assert subject.settles_on(renewed) and not subject.tls.problems()


def test_setting_the_trust_store_loads_the_key_that_it_needs(start: Start) -> None:
    subject, other = start(MUTUAL), Ca("Other")
    KEYS.write_text((renewed := other.issue()).text)
    TRUST.write_text(other.text)
    subject.override({LOCATION.replace("keystore", "truststore"): str(TRUST)})
    assert subject.settles_on(renewed)


def test_a_renewal_keeps_its_intermediate_ca(start: Start) -> None:
    issuer = CA.intermediate()
    KEYS.write_text((first := issuer.issue()).text + issuer.text)
    subject = start(FOR_CLIENTS)
    KEYS.write_text(issuer.issue().text)
    assert subject.settles_on(first) and "intermediate" in subject.tls.problems()[0]
    KEYS.write_text((renewed := Ca("Public").issue()).text)
    assert subject.settles_on(renewed)


def test_an_expired_pair_is_never_preferred(start: Start) -> None:
    KEYS.write_text(CA.issue(-1).text)
    subject = start(MUTUAL)
    KEYS.write_text((renewed := CA.issue(host="kafka.test", only=Usage.SERVER_AUTH)).text)
    assert subject.settles_on(renewed)


def test_an_upload_for_mutual_tls_needs_client_auth() -> None:
    upload = Upload(CA.issue(only=Usage.SERVER_AUTH).text.encode(), "", "", b"", "")
    Staging(".").stage(upload, (), for_brokers=True)
    with pytest.raises(ConfigError, match="clientAuth"):
        Staging(".").stage(upload, (), for_brokers=True, mutual=True)


def test_only_the_location_overrides_a_rejection(tmp_path: Path) -> None:
    port, location = free_port(), f"{LOCATION}={KEYS.absolute()}"
    settings = {
        "broker.id": "1",
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},SSL://127.0.0.1:{port}",
        "ssl.keystore.location": str(KEYS.absolute()),
    }
    with running_broker(tmp_path / "data", settings) as broker:

        def alter(setting: str) -> str:
            return kavka(broker, "configs --alter --broker 1", "--add-config", setting).stderr

        assert not alter(location)
        run_admin(broker, lambda cluster: fetch_certificates(cluster, [1]))  # waits for the reload
        KEYS.write_text((renewed := CA.issue(host="kafka.test")).text)
        assert not alter("log.retention.ms=1000000")
        assert "advertised host" in alter("listener.name.ssl.ssl.enabled.protocols=TLSv1.3")
        wait_for("the report", lambda: "advertised host" in kavka(broker, "doctor").stdout)
        assert served(port) == FIRST.der
        assert not alter(location)
        wait_for("the override", lambda: served(port) == renewed.der)
        wait_for("the warning", lambda: "Loading the stores as set, although" in broker.log())


def test_generating_with_the_same_ca_keeps_the_names() -> None:
    run("certs", "generate", "--host", "old.test", "--host", "127.0.0.2")
    run("certs", "generate", "--host", "new.test", "--keep-ca", "--overwrite")
    assert (
        "new.test, old.test, 127.0.0.2" in run("certs", "show", "certs/server.cert-signed").stdout
    )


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
