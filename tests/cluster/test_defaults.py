"""Durability and failover with no setting changed, unlike in the other tests of clusters."""

import pytest

from tests.cluster import kafka_cluster
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]


def test_acknowledged_records_survive_kills_and_leader_changes(zookeeper, tmp_path, monkeypatch):
    monkeypatch.setattr(kafka_cluster, "SETTINGS", {})
    with kafka_cluster.running_cluster(zookeeper, tmp_path) as cluster:
        cluster.create("t")
        writer = Writer(cluster, "t").start()
        for victim in cluster.members.values():
            victim.kill()
            cluster.wait_for_brokers({member.broker_id for member in cluster.running})
            writer.progress()
            victim.start()
            cluster.wait_for_isr("t", 3)
        writer.stop()
        verify_records(writer)
        assert compare_replicas(cluster, "t") > 0
        assert "did not answer in ZooKeeper" in cluster.logs(), "no failover was a fast one"
