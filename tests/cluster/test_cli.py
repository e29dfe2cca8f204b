"""``kavka cluster up`` and ``kavka cluster unregister``."""

import signal
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from tests.cluster.cluster_up import free_row, up
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import kavka
from tests.support.registry_client import RegistryClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def test_one_command_starts_a_cluster_and_stops_it(tmp_path: Path) -> None:
    base = free_row(3)
    registry = free_row(3)
    options = ("--zookeeper-port", str(free_port()), "--schema-registry", str(registry))
    process = up(tmp_path / "c", base, *options)
    try:
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(5)]
        assert (
            lines[4]
            == "The cluster is ready: "
            + ",".join(f"127.0.0.1:{base + number}" for number in range(3))
            + "\n"
        ), lines
        admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{base}"})

        def ports() -> bool:  # only the client listener is advertised to clients
            brokers = admin.list_topics(timeout=10).brokers.values()
            return {broker.port for broker in brokers} == {base, base + 1, base + 2}

        wait_for("three brokers", ports)
        assert f"schema_registry=http://127.0.0.1:{registry + 2}" in lines[3]
        assert RegistryClient(f"http://127.0.0.1:{registry + 2}").register("s", '"int"') == 1
    finally:
        process.send_signal(signal.SIGINT)
        _, stderr = process.communicate(timeout=60)
    assert process.returncode == 0, stderr
    assert not stderr


def test_an_existing_zookeeper_is_used(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    base = free_row(1)
    options = ("--brokers", "1", "--zookeeper", zookeeper.chroot(), "--set", "log.level=WARN")
    for _ in range(2):  # the second run reuses the files of the first
        process = up(tmp_path / "c", base, *options)
        assert process.stdout is not None
        assert process.stdout.readline().startswith("broker-1 is ready at ")
        assert process.stdout.readline() == f"The cluster is ready: 127.0.0.1:{base}\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0
        process.communicate()


def test_a_broker_that_fails_to_start_is_reported(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    options = ("--brokers", "1", "--zookeeper", zookeeper.chroot(), "--set", "num.partitions=none")
    process = up(tmp_path / "c", free_row(1), *options)
    _, stderr = process.communicate(timeout=60)
    assert process.returncode == 1
    assert "broker-1 failed to start" in stderr and "broker-1.log" in stderr


def test_a_stopped_broker_gets_replicas_until_it_is_unregistered(cluster) -> None:
    create = ("topics --create --replication-factor 3", "--topic")
    cluster[3].stop()
    cluster.wait_for_brokers({1, 2})
    assert kavka(cluster[1], *create, "before").stdout == "Created topic before.\n"
    cluster.wait_for_topic("before", 3)
    done = kavka(cluster[1], "cluster unregister --id 3")
    assert done.stdout == "Broker 3 is no longer registered.\n"
    assert done.returncode == 0 and "still holds replicas of before-0" in done.stderr
    wait_for("the warning", lambda: "still holds replicas broker=3" in cluster.logs())
    assert "larger than available brokers: 2" in kavka(cluster[1], *create, "after").stderr
    again = kavka(cluster[1], "cluster unregister --id 3")
    assert (again.returncode, again.stderr) == (1, "kavka: Broker 3 is not registered.\n")
