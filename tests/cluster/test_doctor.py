"""``kavka doctor`` and other status commands, while a broker or ZooKeeper is impaired."""

from pathlib import Path

import pytest

from kavka.protocol.records.batch import Record, build_batch
from tests.cluster.kafka_cluster import LASTING_SESSIONS, SHORT_SESSIONS, Cluster, running_cluster
from tests.cluster.proxy import Proxies
from tests.console.conftest import ANYWHERE
from tests.support.admin import produce_numbers
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper, running_ensemble

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def test_a_broker_with_a_blocked_replication_port_is_not_believed(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    # With fast failover, the broker would correct its metadata from ZooKeeper.
    settings = {"replica.lag.time.max.ms": "2000", "fast.failover.enable": "false"}
    cluster = Cluster(zookeeper, tmp_path, 1, {**settings, **LASTING_SESSIONS})
    client, internal = free_port(), free_port()
    proxy = Proxies({2: internal})
    listeners = "PLAINTEXT://127.0.0.1:{},INTERNAL://127.0.0.1:{}"
    two_listeners = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT",
        "inter.broker.listener.name": "INTERNAL",
    }
    cluster.add(1, {**two_listeners, "listeners": listeners.format(free_port(), free_port())})
    cut_off = cluster.add(
        2,
        {
            **two_listeners,
            "listeners": listeners.format(client, internal),
            "advertised.listeners": listeners.format(client, proxy.ports[2]),
        },
    )
    try:
        cluster[1].start()  # becomes the controller
        cut_off.start()
        cluster.wait_for_brokers({1, 2})
        cluster.create("t", replica_assignment=[[2, 1]], min_insync_replicas="2")
        cluster.create("idle", replica_assignment=[[1, 2]])
        produce_numbers(cluster, "t", 1)
        # A stall shows as a slow ZooKeeper, or takes the follower out of the ISR for a while.
        wait_for("a healthy cluster", lambda: kavka(cut_off, "doctor").returncode == 0)

        proxy.block(2)
        with WireClient(client) as wire:  # a follower stays in the ISR until it lacks a record
            wire.produce("t", build_batch([Record(0, 0, None, b"v")], base_offset=0), acks=1)
        wait_for("the ISR to shrink", lambda: len(cluster.isr("t", member=cluster[1])) == 1)
        gate = kavka(cut_off, "topics", "--describe", "--under-replicated-partitions")
        assert "Topic: t\tPartition: 0" in gate.stdout
        examined = kavka(cut_off, "doctor")
        assert examined.returncode == 1
        assert "Partitions that reject records: 1" in examined.stdout
        assert "Broker 2 tells clients other leaders or ISRs" in examined.stdout

        # Broker 2 never learns of this reassignment, which needs no copying and completes at once.
        plan = tmp_path / "plan.json"
        plan.write_text('{"partitions": [{"topic": "idle", "partition": 0, "replicas": [1]}]}')
        reassign = ("reassign", "--reassignment-json-file", str(plan))
        assert kavka(cut_off, *reassign, "--execute").returncode == 0
        verified = kavka(cut_off, *reassign, "--verify", "--preserve-throttles")
        assert "Reassignment of partition idle-0 is completed." in verified.stdout
    finally:
        proxy.unblock(2)
        cluster.stop()
        proxy.close()


@pytest.mark.long
def test_producers_are_not_called_blocked_once_the_replicas_are_back(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    """The metadata shows a changed ISR only after several seconds."""
    with running_cluster(zookeeper, tmp_path, 2, LASTING_SESSIONS) as cluster:
        cluster.create("t", replica_assignment=[[1, 2]], min_insync_replicas="2")
        cluster[2].stop()
        wait_for("the finding", lambda: "Producers blocked" in kavka(cluster[1], "doctor").stdout)
        cluster[2].start()
        cluster.wait_for_brokers({1, 2})
        produce_numbers(cluster, "t", 1)
        examined = kavka(cluster[1], "doctor")
        assert examined.returncode == 0, examined.stdout


def test_one_zookeeper_server_that_is_down_or_frozen_is_a_warning(tmp_path: Path) -> None:
    with (
        running_ensemble(tmp_path / "zookeeper") as ensemble,
        running_cluster(ensemble, tmp_path, 1, ANYWHERE) as cluster,
    ):
        leader = ensemble.leader()
        follower = next(each for each in ensemble.members if each is not leader)
        warning = f"ZooKeeper servers that are down: {follower.address}"
        assert kavka(cluster, "doctor").returncode == 0
        follower.pause()
        wait_for("the warning", lambda: warning in kavka(cluster, "doctor").stdout)
        follower.resume()
        wait_for("the end of the warning", lambda: kavka(cluster, "doctor").returncode == 0)
        follower.stop()
        wait_for("the warning", lambda: warning in kavka(cluster, "doctor").stdout)
        browser = Browser(cluster[1].console)
        checks = browser.get("/api/v1/health").json["checks"]
        assert [name for name, each in checks.items() if each["state"] != "ok"] == ["zookeeper"]
        assert "Server down" in browser.get("/").text


def test_a_broker_that_has_lost_zookeeper_is_not_called_down(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    cluster = Cluster(zookeeper, tmp_path, 0)
    cluster.add(1, LASTING_SESSIONS)
    proxy = Proxies({2: zookeeper.port})
    connect = cluster.connect.replace(zookeeper.address, f"127.0.0.1:{proxy.ports[2]}")
    cut_off = cluster.add(2, {**SHORT_SESSIONS, "zookeeper.connect": connect})
    try:
        cluster.start().create("t", replica_assignment=[[2, 1]])
        cluster.wait_for_isr("t", 2)  # broker 2 learns of its removal from a new leader epoch
        proxy.block(2)
        cluster.wait_for_brokers({1})
        report = kavka(cut_off, "doctor").stdout
        assert "ZooKeeper is unreachable from broker 2" in report
        assert "Broker 2 is down" not in report
    finally:
        proxy.unblock(2)
        cluster.stop()
        proxy.close()
