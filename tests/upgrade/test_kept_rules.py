"""The rules that 0.7.0 stored hold through an upgrade, growth, shrinking and a rollback."""

import json
from pathlib import Path

import pytest

from tests.support.broker_process import wait_for
from tests.support.cli import kavka
from tests.support.releases import COMMITS, unpack
from tests.support.ruled_machines import COUNT, LIST, Certificates, Machine, machines
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

LISTENERS = ("PLAINTEXT", "PARTNERS", "SSL", "OLD")
DEFAULTS = "configs alter --entity-type brokers --entity-default --add-config"


@pytest.fixture
def release(tmp_path: Path) -> Path:
    return unpack(COMMITS["0.7.0"], tmp_path)


@pytest.fixture
def certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Certificates:
    return Certificates(tmp_path, monkeypatch)


@pytest.fixture
def machine(tmp_path: Path, certificates: Certificates):
    with running_zookeeper(tmp_path / "zookeeper") as server:
        settings = {**certificates.settings, "zookeeper.connect": server.chroot()}
        with machines(tmp_path, settings) as create:
            yield lambda: create().listen(*LISTENERS)


def test_every_broker_has_the_same_rules_at_each_step(machine, release, certificates, tmp_path):
    one, two = cluster = [machine(), machine()]

    def set_addresses_and_certificate() -> None:
        certificates.replace(one)
        one.command(f"listeners public {' '.join(map(Machine.public_addresses, cluster))}")

    def check(*users: str) -> None:
        wait_for("a healthy cluster", lambda: kavka(one, "doctor").returncode == 0)
        assert "differ" not in one.command("doctor")
        for each in cluster:
            for offset in each.offsets():
                assert each.admitted(offset) == list(users)
                assert each.serves("PUBLIC_PLAIN", offset) and not each.serves("OLD", offset)
                certificates.require_new(each.ports["SSL"] + offset)
                stored = one.command(f"configs describe --broker {each.id + offset} --all")
                assert f"{LIST}={';'.join(f'User:{name}' for name in users)} " in stored
                assert "log.retention.ms=-1 " in stored

    def roll(to: Path | None, *users: str) -> None:
        for each in cluster:
            each.release = to
            each.restart()
            check(*users)

    for each in cluster:
        each.release = release
        each.start()
    one.command("topics create --topic orders --partitions 6 --replication-factor 2")
    one.command(f"{DEFAULTS} log.retention.ms=-1")
    one.command("listeners users PARTNERS alice carol")
    one.command("listeners sources OLD --allow 0.0.0.0/0 --deny 127.0.0.0/8")
    set_addresses_and_certificate()
    check("alice", "carol")
    roll(None, "alice", "carol")
    assert "hides" not in one.log()

    # An override of the release stays in force, but no longer in silence.
    two.listen("PLAINTEXT", "SSL", "OLD").restart()
    assert "kavka overrides delete brokers/2 listeners" in two.log()
    check("alice", "carol")
    two.listen(*LISTENERS)

    for each in cluster:
        each.restart({COUNT: "2"})
        check("alice", "carol")
    three = machine().start()
    assert three.admitted() == ["alice", "carol"]
    warnings = three.command("cluster spread --dry-run")
    assert "3 has no listener PUBLIC_PLAIN" in warnings and "Repeat kavka certs replace" in warnings
    cluster.append(three)
    set_addresses_and_certificate()
    one.command("cluster spread")
    check("alice", "carol")

    plan = tmp_path / "plan.json"
    moves = [{"topic": "orders", "partition": n, "replicas": [1, 3]} for n in range(6)]
    plan.write_text(json.dumps({"version": 1, "partitions": moves}))
    one.command(f"reassign --execute --reassignment-json-file {plan}")
    wait_for("the moves", lambda: "orders" not in one.command("reassign --list"))
    one.restart({COUNT: "1"})
    check("alice", "carol")

    # Broker 101 misses this change, and returns with its old list.
    one.command("listeners users PARTNERS alice bob")
    one.restart({COUNT: "2"})
    check("alice", "bob")
    cluster.remove(two)
    two.stop()
    for node in (102, 2):
        one.command(f"cluster unregister --id {node}")
    roll(release, "alice", "bob")
    one.command(f"{DEFAULTS} log.roll.ms=3600000")

    # The release changes only the brokers' copies, and leaves the cluster's list outdated.
    one.command("listeners users PARTNERS alice")
    roll(None, "alice")
    assert machine().start().admitted() == ["alice"]
