"""Several brokers on a machine: placement, the advice, and ``kavka cluster spread``."""

import pytest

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


def test_new_topics_are_spread_and_the_advised_command_spreads_old_ones(cluster) -> None:
    broker, browser = cluster[1], Browser(cluster[1].console)
    cluster.create("new", 6, 2)
    assert all(3 in each for each in replicas(cluster, "new"))
    cluster.create("old", replica_assignment=[[1, 2], [3, 1]])
    report = kavka(broker, "doctor")
    assert report.returncode == 0 and ADVICE in report.stdout
    page = browser.get("/").text
    assert ADVICE in page and "Healthy" in page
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
