"""A cluster keeps its rules when brokers join, and when it is expanded or recovered."""

import shutil
import signal
from pathlib import Path

import psutil
import pytest
from kazoo.client import KazooClient

from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka, run
from tests.support.ruled_machines import COUNT, LIST, STEP, USERS, Certificates, machines
from tests.support.secured import jaas, secret

pytestmark = pytest.mark.cluster

KEY = {"log.encryption.key.location": str(Path(__file__).parents[1] / "encryption/one.keys")}


@pytest.fixture
def machine(zookeeper, tmp_path):
    with machines(tmp_path, {"zookeeper.connect": zookeeper.chroot()}) as create:
        yield create


def test_a_new_broker_takes_the_clusters_list_and_differences_are_advice(machine):
    one = machine().start()
    machine().start()
    one.command("listeners users PARTNERS alice carol")
    assert "differ" not in one.command("doctor")
    one.command(f"configs alter --broker 2 --add-config {LIST}=User:alice")
    three = machine().start()
    assert three.admitted() == ["alice", "carol"]
    assert "User:alice;User:carol" in three.command("configs describe --broker 3")
    advice = "User:alice, User:carol on brokers 1, 3; User:alice on broker 2"
    assert advice in three.command("doctor")
    assert advice in Browser(one.console).get("/").text
    three.command(f"configs alter --broker 3 --delete-config {LIST}")
    three.restart()
    assert three.admitted() == list(USERS)


def test_a_user_is_barred_while_a_broker_is_down(machine):
    one = machine().start()
    two = machine().start()
    one.command("topics create --topic t --replica-assignment 1:2")
    one.command("listeners users PARTNERS alice bob")
    assert two.stop() == 0
    browser = Browser(one.console)
    wait_for("the metadata", lambda: "Broker 2 is down" in browser.get("/").text)
    output = one.command("listeners users PARTNERS alice carol")
    for text in (output, browser.get("/tasks").text):
        assert "It takes the list when it returns" in text
        assert f"PLAINTEXT on port {one.ports['PLAINTEXT']} still admits" in text
    assert one.admitted() == two.start().admitted() == ["alice", "carol"]


def test_a_console_in_use_can_change_a_broker_that_has_just_joined(machine):
    browser = Browser(machine().start().console)
    change = {"configs": {"log.retention.ms": "86400000"}}
    assert browser.send("PATCH", "/api/v1/brokers/1/configs", change).status == 204
    machine().start()
    wait_for("broker 2", lambda: browser.get("/api/v1/brokers/2/configs").status == 200)
    assert browser.send("PATCH", "/api/v1/brokers/2/configs", change).status == 204


@pytest.mark.long
def test_a_broker_with_partitions_must_have_the_public_listener(machine):
    one = machine().start()
    one.command(f"listeners public {one.public_addresses()}")
    two = machine().start()
    assert "Brokers differ in listeners" in two.command("doctor")
    one.command("topics create --topic t --replica-assignment 2")
    wait_for("a failure", lambda: "2 has no listener PUBLIC_PLAIN" in kavka(one, "doctor").stdout)
    assert kavka(one, "doctor").returncode == 1
    one.command(f"listeners public {one.public_addresses()} {two.public_addresses()}")
    assert "differ" not in one.command("doctor")


@pytest.mark.long
def test_a_standalone_broker_is_expanded_and_grown_at_once(machine, tmp_path, monkeypatch):
    one = machine().listen("PLAINTEXT", "PARTNERS", "SSL")
    connect = one.settings.pop("zookeeper.connect")
    certificates = Certificates(tmp_path, monkeypatch)
    one.settings |= certificates.settings
    one.start()
    one.command("topics create --topic orders")
    one.command("listeners users PARTNERS alice")
    one.command(f"listeners public {one.public_addresses()}")
    certificates.replace(one)
    one.stop()

    one.listen("PLAINTEXT", "PARTNERS", "SSL", "INNER")
    one.settings |= {"zookeeper.connect": connect, COUNT: "2"}
    one.settings["inter.broker.listener.name"] = "INNER"
    one.launch()
    children = psutil.Process(one.pid).children
    [first] = wait_for("broker 1", lambda: [e for e in children() if e.cmdline()[-1:] == ["1"]])
    first.send_signal(signal.SIGSTOP)  # so that the further broker reaches ZooKeeper first
    try:
        claimed = one.data_dir / ".brokers/101/meta.properties"
        wait_for("broker 101", lambda: "Waiting for the machine's" in one.log() or claimed.exists())
    finally:
        first.send_signal(signal.SIGCONT)
    one.await_ready()
    assert "orders" in one.command("topics list")
    for offset in (0, STEP):
        assert one.admitted(offset) == ["alice"] and one.serves("PUBLIC_PLAIN", offset)
        certificates.require_new(one.ports["SSL"] + offset)
    assert "differ" not in one.command("doctor")


def wipe_zookeeper(one):
    server, _, chroot = one.settings["zookeeper.connect"].partition("/")
    client = KazooClient(server)
    client.start()
    client.delete(f"/{chroot}", recursive=True)
    client.stop()
    client.close()


@pytest.mark.long
def test_a_recovery_keeps_the_access_rules(machine, tmp_path, monkeypatch):
    certificates = Certificates(tmp_path, monkeypatch)
    one, lost = machine(), machine()
    for each in (one, lost):
        each.settings |= certificates.settings | KEY
        each.listen("PLAINTEXT", "PARTNERS", "SSL", "OLD").start()
    one.command("listeners users PARTNERS alice")
    one.command("listeners sources OLD --allow 0.0.0.0/0 --deny 127.0.0.0/8")
    certificates.replace(one)
    one.command("topics create --topic t --replica-assignment 1:2 --config encryption.enable=true")
    lost.stop()
    one.stop()
    shutil.rmtree(lost.data_dir)
    wipe_zookeeper(one)
    done = run("cluster", "recover", "--brokers", "1", *one.arguments())
    assert done.returncode == 0, done.stderr
    for each in (lost, one):
        assert each.start().admitted() == ["alice"] and not each.serves("OLD")
    certificates.require_new(one.ports["SSL"])
    assert "encryption.enable=true" in one.command("configs describe --topic t")


def test_a_recovery_keeps_encryption_and_stops_the_capacity_policy(machine):
    one = machine()
    one.settings |= {**KEY, "capacity.policy": "time_base", "default.replication.factor": "1"}
    one.start()
    one.command("topics create --topic cards --partitions 1 --config encryption.enable=true")
    one.command("topics create --topic news --partitions 1")
    for topic in ("cards", "news"):
        assert kavka(one, f"produce --topic {topic}", stdin="before\n").returncode == 0
    one.stop()
    wipe_zookeeper(one)
    done = run("cluster", "recover", "--brokers", "1", *one.arguments())
    one.start()
    assert " capacity.policy=produce_reject " in one.command("configs describe --broker 1 --all")
    for topic in ("cards", "news"):
        assert kavka(one, f"produce --topic {topic}", stdin="afterwards\n").returncode == 0
    [undo] = (line for line in done.stdout.splitlines() if "undo it with" in line)
    one.command(undo.partition("with: kavka ")[2])
    assert " capacity.policy=time_base " in one.command("configs describe --broker 1 --all")
    one.stop()
    readable = [each for each in one.data_dir.glob("*/*.log") if b"afterwards" in each.read_bytes()]
    assert [each.parent.name for each in readable] == ["news-0"]


def test_a_move_says_first_what_its_target_lacks(machine):
    one = machine().listen("PLAINTEXT", "OLD")
    one.settings |= {**KEY, "log.retention.hours": "-1"}
    one.start()
    one.command("topics create --topic t --replica-assignment 1,1 --config encryption.enable=true")
    two = machine().start()
    for command in ("spread", "replicate --all --replication-factor 2"):
        output = two.command(f"cluster {command} --dry-run")
        assert "Broker 2 has no listener OLD" in output and "2 has no encryption key" in output
        assert "log.retention.ms: 259200000 instead of -1" in output
    two.listen("PLAINTEXT", "OLD").restart({**KEY, "log.retention.ms": "-1"})
    assert "Warning: Broker" not in two.command("cluster spread --dry-run")


@pytest.mark.long
def test_a_lost_machine_is_replaced_at_another_address(machine):
    one, lost = machine().start(), machine().start()
    one.command("topics create --topic t --replica-assignment 1:2")
    one.command("listeners users PARTNERS alice")
    one.command(f"listeners public {one.public_addresses()} {lost.public_addresses()}")
    lost.stop()
    new = machine()
    new.id = lost.id
    new.settings["broker.id"] = str(lost.id)
    assert new.start().admitted() == ["alice"]
    new.command(f"listeners public {one.public_addresses()} {new.public_addresses()}")
    assert new.serves("PUBLIC_PLAIN")
    wait_for("a healthy cluster", lambda: kavka(one, "doctor").returncode == 0)


@pytest.mark.long
def test_a_broker_does_not_start_without_its_inter_broker_listeners_rule(machine):
    one = machine()
    one.settings["source.rule.sets"] = "peers=127.0.0.1"
    one.start()
    one.command("configs alter --broker 1 --add-config listener.name.plaintext.source.allow=@peers")
    one.stop()
    del one.settings["source.rule.sets"]
    one.launch()
    assert one.process.wait(60) == 1
    assert "kavka overrides delete brokers/1 listener.name." in one.log().splitlines()[-1]


@pytest.mark.long
def test_a_list_for_the_inter_broker_listener_includes_the_brokers(machine):
    one, two = machine(), machine()
    login = f'{jaas(USERS).rstrip(";")} username="carol" password="{secret("carol")}";'
    for each in (one, two):
        each.settings["inter.broker.listener.name"] = "PARTNERS"
        each.settings["sasl.mechanism.inter.broker.protocol"] = "PLAIN"
        each.settings["listener.name.partners.plain.sasl.jaas.config"] = login
        each.start()
    one.command("listeners users PARTNERS alice")
    assert one.admitted() == two.admitted() == ["alice", "carol"]
    one.command("topics create --topic t --replica-assignment 2:1")
    wait_for("a healthy cluster", lambda: kavka(one, "doctor").returncode == 0)


@pytest.mark.long
def test_a_list_that_would_bar_anonymous_brokers_is_refused(machine):
    one, two = machine().start(), machine().start()
    done = run("listeners", "users", "PLAINTEXT", "alice", "--console", one.console)
    assert one.serves("PLAINTEXT") and two.serves("PLAINTEXT")
    assert done.returncode == 1 and "without authentication" in done.stderr
