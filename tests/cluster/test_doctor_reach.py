"""``kavka doctor`` tells a broker that only it cannot reach from one that is down."""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.support import secured
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import kavka, run
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

RUNNING = "The broker is running"
DOWN = "Broker 2 is down or not responding"


@contextmanager
def with_closed_address(
    zookeeper: ZooKeeper,
    directory: Path,
    settings: dict[str, str] | None = None,
    registry: str = "",
) -> Iterator[tuple[Cluster, int]]:
    """Run two brokers, and yield the port that broker 2 advertises but does not listen on.

    Broker 2 has the only replica of a topic, and stays registered whatever happens to it.
    """
    lasting = {**LASTING_SESSIONS, "fast.failover.enable": "false", **(settings or {})}
    cluster = Cluster(zookeeper, directory, 0, lasting)
    closed = free_port()
    listeners = "INTERNAL://127.0.0.1:{},PLAINTEXT://127.0.0.1:{}"
    for broker_id in (1, 2):
        internal, client = free_port(), free_port()
        advertised = client if broker_id == 1 else closed
        own = {
            "listeners": listeners.format(internal, client),
            "advertised.listeners": listeners.format(internal, advertised),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT",
            "inter.broker.listener.name": "INTERNAL",
        }
        if broker_id == 1:
            own["schema.registry.listener"] = registry
        cluster.add(broker_id, own)
    try:
        cluster[1].start()  # becomes the controller
        cluster[2].start()
        cluster.wait_for_brokers({1, 2})
        cluster.create("t", replica_assignment=[[2]])
        yield cluster, closed
    finally:
        cluster.stop()


def failures(cluster: Cluster) -> dict[str, str]:
    """Return the text and advice of each failed check, by step or name of the health check."""
    done = run("doctor", "--json", "--bootstrap-server", cluster[1].bootstrap)
    assert done.returncode == 1
    assert "checks passed" not in done.stdout
    found = {}
    for each in json.loads(done.stdout):
        if not each["good"]:
            name = each["subject"] if each["step"] == "health" else each["step"]
            found[name] = f"{each['detail']}. {each['advice']}"
    return found


def assert_is_down(cluster: Cluster) -> None:
    found = failures(cluster)
    assert 2 in cluster.metadata(cluster[1]).brokers
    assert RUNNING not in found["advertised address"]
    assert DOWN in found["Brokers"]
    assert "restart it" in found["Brokers"]
    assert "t-0" in found["Offline partitions"]


def assert_is_unconfirmed(cluster: Cluster) -> None:
    found = failures(cluster)
    assert list(found) == ["advertised address", "Brokers"]
    assert RUNNING not in found["advertised address"]
    assert "a firewall may be the cause" in found["Brokers"]
    assert "restart" not in "".join(found.values()).lower()


def test_a_closed_port_is_told_from_a_killed_broker(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    with with_closed_address(zookeeper, tmp_path) as (cluster, port):
        found = failures(cluster)
        assert list(found) == ["advertised address"]
        assert RUNNING in found["advertised address"]
        assert f"Let port {port} through the firewall" in found["advertised address"]

        cluster[2].kill()
        assert_is_down(cluster)


@pytest.mark.long
def test_a_silent_port_is_told_from_a_frozen_broker(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    with (
        with_closed_address(zookeeper, tmp_path) as (cluster, port),
        socket.create_server(("127.0.0.1", port)),  # like a proxy that cannot reach the broker
    ):
        found = failures(cluster)
        assert list(found) == ["advertised address"]
        assert RUNNING in found["advertised address"]
        assert "restart" not in found["advertised address"]

        cluster[2].pause()
        assert_is_down(cluster)


@pytest.mark.long
def test_without_evidence_no_restart_is_advised(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    authorizer = secured.settings([])["authorizer.class.name"]
    settings = {"authorizer.class.name": authorizer, "allow.everyone.if.no.acl.found": "true"}
    with with_closed_address(zookeeper, tmp_path, settings) as (cluster, _):
        # The cluster's first ACL takes DescribeConfigs, and with it the reports, from everyone.
        rule = "acls --add --cluster --allow-principal=User:* --operation=ClusterAction"
        assert kavka(cluster[1], rule).returncode == 0
        wait_for("the ACL", lambda: "Brokers" in failures(cluster))
        assert_is_unconfirmed(cluster)
        cluster[2].kill()
        assert_is_unconfirmed(cluster)


@pytest.mark.long
def test_a_silent_broker_does_not_hide_the_registry(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    registry = f"127.0.0.1:{free_port()}"
    with with_closed_address(zookeeper, tmp_path, registry=registry) as (cluster, port):
        line = "topics create _schemas --replica-assignment 1 --config cleanup.policy=compact"
        assert kavka(cluster[1], line).returncode == 0
        wait_for("the registry", lambda: kavka(cluster[1], "schemas list").returncode == 0)
        with socket.create_server(("127.0.0.1", port)):
            done = kavka(cluster[1], "schemas list")
        assert done.returncode == 0, done.stderr
