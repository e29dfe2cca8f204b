"""The manual's routine operations on three SASL_SSL brokers, under a load that is checked.

The producer, the commands and the brokers use SASL_SSL. A plaintext listener serves the test's own
inspection.
"""

import shlex
import shutil
import ssl
from collections.abc import Iterator
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from confluent_kafka import Producer

from kavka.config.jaas import LOGIN_MODULES
from tests.cluster.kafka_cluster import Cluster, Member
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.manual.blocks import PAGES, ROOT
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import run
from tests.support.pem_files import DAY, Ca, Pair, served
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]

PASSWORD, NEW_PASSWORD = "Nests-in-9-chimneys", "Roosts-in-8-towers"
JAAS = "listener.name.replication.scram-sha-512.sasl.jaas.config"
SUPER_USERS = "User:ANONYMOUS;User:admin;User:broker"


def login(user: str, password: str) -> str:
    return f'{LOGIN_MODULES["SCRAM-SHA-512"]} required username="{user}" password="{password}";'


def kavka(line: str, status: int | None = 0) -> CompletedProcess[str]:
    done = run(*shlex.split(line))
    assert status in (None, done.returncode), done
    return done


def manual(line: str, more: str = "") -> CompletedProcess[str]:
    """Run a command that the manual shows, with ``more`` arguments."""
    assert any(f"kavka {line}" in (ROOT / page).read_text() for page in PAGES), line
    return kavka(f"{line} {more}")


def write_properties(name: str, settings: dict[str, str]) -> None:
    Path(name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))


def await_doctor(text: str = "checks passed") -> None:
    output = []

    def reports() -> bool:
        output[:] = [kavka("doctor", None).stdout]
        return text in output[0]

    try:
        wait_for(f"doctor to say {text!r}", reports)
    finally:
        print(*output)


class Site:
    """A deployment in the working directory, which begins as one standalone broker."""

    def __init__(self, zookeeper: ZooKeeper, directory: Path) -> None:
        self.ca, self.next_ca = Ca("First"), Ca("Second")
        self.pair = self.ca.issue(2 * DAY)
        Path("keys.pem").write_text(self.pair.text)
        Path("trust.pem").write_text(self.ca.text)
        Path("ca.crt").write_text(self.ca.text + self.next_ca.text)
        Path("old").write_text(PASSWORD)
        Path("new").write_text(NEW_PASSWORD)
        settings = {
            "listener.security.protocol.map": "REPLICATION:SASL_SSL,SASL_SSL:SASL_SSL,"
            "PLAINTEXT:PLAINTEXT",
            "inter.broker.listener.name": "REPLICATION",
            "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
            JAAS: login("broker", PASSWORD),
            "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
            "super.users": SUPER_USERS,
            "ssl.keystore.location": str(directory / "keys.pem"),
            "ssl.truststore.location": str(directory / "trust.pem"),
            "min.insync.replicas": "2",
            "zookeeper.session.timeout.ms": "18000",
        }
        self.cluster = Cluster(zookeeper, directory, 0, settings)
        self.ports = [(free_port(), free_port()) for _ in range(3)]
        for node, (inner, outer) in enumerate(self.ports, 1):
            listeners = (
                f"REPLICATION://127.0.0.1:{inner},SASL_SSL://127.0.0.1:{outer},"
                f"PLAINTEXT://127.0.0.1:{free_port()}"
            )
            console = f"127.0.0.1:{free_port()}" if node == 1 else ""
            self.cluster.add(node, {"listeners": listeners, "management.listener": console})
        self.client = {
            "bootstrap.servers": ",".join(f"127.0.0.1:{outer}" for _, outer in self.ports),
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-512",
        }
        java = {"sasl.jaas.config": login("admin", PASSWORD), "ssl.truststore.location": "ca.crt"}
        write_properties("admin.properties", self.client | java)
        self.client |= {
            "sasl.username": "admin",
            "sasl.password": PASSWORD,
            "ssl.ca.location": "ca.crt",
        }

    def start_standalone(self) -> None:
        first = self.cluster[1]
        del first.settings["zookeeper.connect"]
        write_properties("server.properties", first.settings)
        for user in ("admin", "broker"):
            manual(f"users set {user} --config server.properties", "--password-file old")
        first.start()
        self.cluster.create("orders", 3, 1)
        self.cluster.create("_schemas", 1, 1, cleanup_policy="compact")
        Producer({**self.client, "transactional.id": "t"}).init_transactions(120)
        self.writer = Writer(self.cluster, "orders", rate=300, size=100, **self.client).start()
        kavka("consume --topic orders --group billing --from-beginning --max-messages 10")

    def console(self) -> Browser:
        browser = Browser(self.cluster[1].console, ssl.create_default_context(cafile="ca.crt"))
        given = {"name": "admin", "password": PASSWORD}
        assert browser.send("POST", "/api/v1/session", given).status == 204
        return browser

    def restart(self, member: Member, settings: dict[str, str]) -> None:
        assert member.stop() == 0
        self.writer.progress()
        member.settings |= settings
        write_properties("server.properties", self.cluster[1].settings)
        member.start()
        self.await_sync()

    def await_sync(self) -> None:
        line = "topics describe --under-replicated-partitions"
        wait_for("full ISRs", lambda: not manual(line).stdout)
        self.writer.progress()

    def await_served(self, pair: Pair) -> None:
        ports = [port for both in self.ports for port in both]
        wait_for("the certificate", lambda: all(served(port) == pair.der for port in ports))
        self.writer.progress()


@pytest.fixture
def site(zookeeper: ZooKeeper, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.chdir(tmp_path)
    site = Site(zookeeper, tmp_path)
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "admin.properties")
    monkeypatch.setenv("KAVKA_CA_FILE", "ca.crt")
    try:
        site.start_standalone()
        monkeypatch.setenv("KAVKA_CONSOLE", site.cluster[1].console)
        monkeypatch.setenv(
            "KAVKA_TOKEN", site.console().send("POST", "/api/v1/tokens", {}).json["token"]
        )
        yield site
    finally:
        site.cluster.stop()


def test_a_first_year(site: Site) -> None:
    expand(site)
    renew(site)
    upload_and_lose_a_disk(site)
    let_an_upload_expire(site)
    change_the_ca(site)
    change_the_password(site)
    site.writer.stop()
    verify_records(site.writer)
    compare_replicas(site.cluster, "orders")
    print(f"{site.writer.count} records, longest pause {site.writer.slowest:.1f} s")
    site.cluster[1].stop()
    site.cluster.wait_for_brokers({2, 3})
    assert "orders" in manual("groups describe billing").stdout
    Producer({**site.client, "transactional.id": "t"}).init_transactions(120)
    assert "still holds replicas" in manual("cluster unregister --id", "1").stderr


def expand(site: Site) -> None:
    cluster = site.cluster
    cluster[1].stop()
    cluster[1].settings["zookeeper.connect"] = cluster.connect
    write_properties("server.properties", cluster[1].settings)
    for member in cluster.members.values():
        member.start()
    cluster.wait_for_brokers({1, 2, 3})
    await_doctor("__consumer_offsets has 1, __transaction_state has 1, _schemas has 1")
    site.writer.progress()
    site.writer.slowest = 0.0  # the only broker was down until now
    manual("cluster replicate --all --replication-factor 3 --throttle 50000000")
    assert "min.insync.replicas=2" in kavka("configs --describe --topic __transaction_state").stdout
    assert "=" not in kavka("configs --describe --topic orders").stdout
    site.await_sync()


def renew(site: Site) -> None:
    await_doctor("FAIL health Certificates: CN=broker expires")
    assert (
        'certificate_expiry_timestamp_seconds{listener="SASL_SSL"}'
        in site.console().get("/metrics").text
    )
    renewed = site.ca.issue()
    Path("keys.pem").write_text(site.pair.key + renewed.certificate)
    await_doctor("Certificate reload failed")
    assert manual("certs list").stdout.count("(1 days left)") == 6
    Path("keys.pem").write_text(renewed.text)
    site.pair = renewed
    site.await_served(renewed)
    assert manual("certs list").stdout.count("(399 days left)") == 6
    await_doctor()


def upload(site: Site, seconds: float) -> None:
    Path("upload.pem").write_text((pair := site.ca.issue(seconds)).text)
    manual("certs replace --key-store", "upload.pem")
    site.await_served(pair)


def upload_and_lose_a_disk(site: Site) -> None:
    upload(site, 500 * DAY)
    member = site.cluster[3]
    member.stop()
    shutil.rmtree(member.data_dir)
    member.start()
    site.await_sync()
    await_doctor("kavka overrides delete brokers/3")
    Path("wrong.pem").write_text(site.next_ca.text)
    refused = kavka("certs replace --key-store upload.pem --trust-store wrong.pem", 1)
    assert "would reject each other" in refused.stderr


def let_an_upload_expire(site: Site) -> None:
    upload(site, 60)
    site.await_served(site.pair)
    site.restart(site.cluster[1], {})
    await_doctor("missing or has expired")
    assert "tls-" in manual("overrides list --config server.properties").stdout
    manual("overrides delete 'brokers/*' '*.ssl.*' --config server.properties")
    await_doctor()


def change_the_ca(site: Site) -> None:
    def trust(text: str) -> None:
        before = {each: each.log().count("Reloaded cert") for each in site.cluster.running}
        Path("trust.pem").write_text(text)
        wait_for(  # two listeners and the outgoing connections
            "the trust store",
            lambda: all(each.log().count("Reloaded cert") >= n + 3 for each, n in before.items()),
        )

    trust(site.ca.text + site.next_ca.text)
    Path("keys.pem").write_text((pair := site.next_ca.issue()).text)
    site.await_served(pair)
    trust(site.next_ca.text)
    await_doctor()


def change_the_password(site: Site) -> None:
    in_place = "users set broker --config server.properties"
    assert "is the inter-broker user" in manual(in_place, "--password-file new").stderr
    await_doctor("inter-broker user 'broker' do not match")
    manual(in_place, "--password-file old")
    await_doctor()
    manual("users set broker2 --config server.properties", "--password-file new")
    for step in (
        {"super.users": f"{SUPER_USERS};User:broker2"},
        {JAAS: login("broker2", NEW_PASSWORD)},
    ):
        for member in site.cluster.running:
            site.restart(member, step)
    assert "Warning" not in manual("users delete broker --config server.properties").stderr
    site.restart(site.cluster[2], {})
    await_doctor()
