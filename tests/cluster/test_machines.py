"""Several brokers on a machine: placement, the advice, and ``kavka cluster spread``."""

import asyncio

import pytest

from kavka.client.admin.reassignment import clear_throttles, throttle_moves
from kavka.client.admin.replication_factor import plan_spread
from kavka.client.connection import ClusterClient
from kavka.client.settings import ClientSettings, connector
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable
from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

ADVICE = "needlessly share a machine or rack: 1 (old-0)"


@pytest.fixture
def cluster(zookeeper, tmp_path):
    """Run brokers 1 and 2 on one machine by their address, and broker 3 on another by its name."""
    cluster = Cluster(zookeeper, tmp_path, 0, LASTING_SESSIONS)
    cluster.add(1, ANYWHERE)
    cluster.add(2)
    cluster.add(3, {"broker.machine": "other"})
    try:
        yield cluster.start()
    finally:
        cluster.stop()


def replicas(cluster, topic):
    partitions = cluster.metadata(cluster.controller()).topics[topic].partitions
    return [each.replicas for each in partitions.values()]


def behind_firewall(cluster, blocked, operation, *arguments):
    """Run an operation with a client that cannot reach one broker."""
    servers = (("127.0.0.1", cluster[1].port),)

    async def connect(address):
        if address.port == cluster[blocked].port:
            raise BrokerUnavailable("blocked")
        return await connector(ClientSettings(servers, "PLAINTEXT", "", None, {}))(address)

    async def run():
        async with ClusterClient(servers, connect, timeout=10) as client:
            client.retry_timeout = 0
            await operation(client, *arguments)

    asyncio.run(run())


def test_an_unreachable_broker_leaves_no_throttle_on_the_others(cluster) -> None:
    def throttled():
        entities = ("topics --entity-name t", "brokers --entity-name 3")
        found = (kavka(cluster[3], f"configs --describe --entity-type {e}") for e in entities)
        return ["throttled" in each.stdout for each in found]

    cluster.create("t", replica_assignment=[[1]])
    behind_firewall(cluster, 2, throttle_moves, {TopicPartition("t", 0): ([1], [3])}, 1000)
    wait_for("the throttles", lambda: all(throttled()))
    with pytest.raises(BrokerUnavailable):
        behind_firewall(cluster, 2, clear_throttles, ["t"], [1, 2, 3])
    wait_for("the throttles to end", lambda: not any(throttled()))


def test_new_topics_are_spread_and_the_advised_command_spreads_old_ones(cluster) -> None:
    broker, browser = cluster[1], Browser(cluster[1].console)
    cluster.create("new", 6, 2)
    assert all(3 in each for each in replicas(cluster, "new"))
    cluster.create("old", replica_assignment=[[1, 2], [3, 1]])
    report = kavka(broker, "doctor")
    assert report.returncode == 0 and ADVICE in report.stdout
    page = browser.get("/").text
    assert ADVICE in page and "Healthy" in page
    blocked = 2 if cluster.controller().broker_id == 3 else 3
    with pytest.raises(KafkaError, match="cannot be reached"):
        behind_firewall(cluster, blocked, plan_spread, ["old"])
    assert "Partitions to reassign" in kavka(broker, "cluster spread --dry-run").stdout
    assert replicas(cluster, "old")[0] == [1, 2]
    assert kavka(broker, report.stdout.rpartition("Run: kavka ")[2]).returncode == 0
    assert all(3 in each for each in replicas(cluster, "old"))
    partitions = cluster.metadata(cluster.controller()).topics["old"].partitions.values()
    assert all(each.leader == each.replicas[0] for each in partitions)
    wait_for("the advice to end", lambda: "needlessly" not in browser.get("/").text)
    cluster[2].stop()
    cluster.wait_for_brokers({1, 3})
    assert "is down. Start it first" in kavka(broker, "cluster spread").stderr


def test_doctor_and_unregister_know_that_a_machines_brokers_go_together(cluster) -> None:
    cluster.create("lenient", 1, 3, min_insync_replicas="1")
    cluster.create("strict", 1, 3, min_insync_replicas="2")
    report = kavka(cluster[3], "doctor")
    assert report.returncode == 0 and "machine would block writes to strict\n" in report.stdout
    for number in (1, 2):
        cluster[number].stop()
    cluster.wait_for_brokers({3})
    assert "unregister --id 2" in kavka(cluster[3], "cluster unregister --id 1").stderr
    assert "unregister --id" not in kavka(cluster[3], "cluster unregister --id 2").stderr
