"""The metrics of three brokers add up to those of the cluster."""

import re
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

COUNT = 900


def sums(browsers: list[Browser], name: str, labels: str) -> float:
    """Sum a metric over all consoles, as a dashboard would."""
    pattern = re.compile(rf"^{name}{{[^}}]*{labels}[^}}]*}} (\S+)$", re.M)
    return sum(float(n) for each in browsers for n in pattern.findall(each.get("/metrics").text))


@pytest.mark.long
def test_metrics_sum_over_brokers_and_pages_survive_a_dead_controller(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    settings = {
        "management.listener": "127.0.0.1:0",
        # With these two, a dead broker stays controller, leader and coordinator.
        "zookeeper.session.timeout.ms": "60000",
        "fast.failover.enable": "false",
    }
    with running_cluster(zookeeper, tmp_path, settings=settings) as cluster:
        cluster.create("counted", partitions=3, replicas=3)
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
        for number in range(COUNT):
            producer.produce("counted", b"v" * 100, partition=number % 3)
        assert producer.flush(30) == 0
        browsers = [Browser(member.console) for member in cluster.running]
        metrics = "kafka_server_brokertopicmetrics"

        def all_are_reported() -> bool:
            return (
                sums(browsers, f"{metrics}_messagesin_total", 'topic="counted"') == COUNT
                and sums(browsers, "dms_topic_messages", 'topic="counted"') == COUNT
                and sums(browsers, "dms_broker_alive", "") == 3
            )

        wait_for("metrics of all brokers", all_are_reported, 60)
        written = sums(browsers, f"{metrics}_bytesin_total", 'topic="counted"')
        for name in ("replicationbytesin", "replicationbytesout"):
            assert sums(browsers, f"{metrics}_{name}_total", 'topic="counted"') == 2 * written
        assert sums(browsers, "dms_broker_data_size", "") >= 3 * written
        assert_pages_survive_a_dead_controller(cluster)


def assert_pages_survive_a_dead_controller(cluster: Cluster) -> None:
    victim = cluster.controller()
    dead = victim.broker_id
    browser = Browser(next(each for each in cluster.running if each is not victim).console)
    reset = {"to": {"how": "latest"}, "topics": {"counted": None}}
    for group in "abc":  # one for each coordinator
        assert browser.send("POST", f"/api/v1/groups/{group}/offsets:reset", reset).status == 200
    lost, kept, _ = sorted("abc", key=lambda group: cluster.coordinator(group) is not victim)
    victim.kill()
    wait_for("the dead broker", lambda: f"Broker {dead} is down" in browser.get("/").text)
    assert "Unreachable" in browser.get("/brokers").text
    for path, status, text in (
        ("/consumers", 200, f'href="/consumers/{kept}"'),
        (f"/consumers/{kept}", 200, "counted"),
        (f"/consumers/{kept}/diagnosis", 200, "No broker reported the log end offset of counted-"),
        (f"/consumers/{lost}", 503, f"Broker {dead} is not responding"),
        ("/topics", 200, "counted"),
        ("/topics/counted", 200, "counted"),
        ("/topics/counted/messages", 200, f"Broker {dead} is not responding"),
        ("/reassignments", 200, "the controller is not responding"),
        (f"/brokers/{dead}", 200, "counted"),
        ("/capacity", 200, "is not responding"),
        ("/access/certificates", 200, "No listener uses TLS"),
        ("/monitoring", 200, "Monitoring"),
    ):
        response = browser.get(path)
        assert (response.status, text in response.text) == (status, True), path
        assert f"Broker {dead} did not respond to the last check" in response.text, path
