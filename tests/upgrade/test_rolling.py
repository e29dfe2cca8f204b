"""A cluster is upgraded from the previous release under load, and loses and copies nothing."""

import shutil
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import ConfigResource, ResourceType

from tests.cluster.kafka_cluster import Cluster
from tests.cluster.verifiable_writer import Writer, compare_replicas, log_directory, verify_records
from tests.support.releases import PREVIOUS_RELEASE, launch_release, unpack
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, needs_zookeeper]

TWO_COPIES = {"min.insync.replicas": "2"}


def fill_idle_topic(cluster):
    cluster.create("idle", 1, segment_bytes=str(1 << 20))
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for _ in range(8):
        producer.produce("idle", bytes(600_000))
    assert producer.flush(60) == 0
    compare_replicas(cluster, "idle", 1)


def closed_segments(member):
    """Return the identities of the idle topic's files, which any copy or truncation changes."""
    *closed, _ = sorted(log_directory(member, "idle", 0).glob("*.log"))
    assert closed
    return {path.name: (path.stat().st_ino, path.stat().st_ctime_ns) for path in closed}


@pytest.mark.parametrize(
    ("settings", "wipes"),
    [({}, False), (TWO_COPIES, False), (TWO_COPIES, True)],
    ids=["defaults", "same disks", "new disks"],
)
def test_each_broker_rejoins_the_isrs_of_both_versions(tmp_path, settings, wipes):
    source = unpack(PREVIOUS_RELEASE, tmp_path)
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper"))
        cluster = Cluster(zookeeper, tmp_path, settings=settings)
        stack.callback(cluster.stop)
        for member in cluster.members.values():
            launch_release(member, source)
            member.await_ready()
        cluster.wait_for_brokers(cluster.members)
        cluster.create("t")
        fill_idle_topic(cluster)
        writer = Writer(cluster, "t").start()

        for member in cluster.members.values():
            assert member.stop() == 0
            segments = closed_segments(member)
            writer.progress()
            if wipes:
                shutil.rmtree(member.data_dir)
            member.start()
            cluster.wait_for_isr("t", 3)
            compare_replicas(cluster, "idle", 1)
            assert (closed_segments(member) != segments) == wipes
            assert not list(member.data_dir.glob("*-stray"))
        writer.stop()  # fails if any write has failed
        verify_records(writer)
        assert compare_replicas(cluster, "t") > 0
        assert "Leader rejected a replica fetch" not in cluster.logs()
        assert wipes or "Records may have been lost" not in cluster.logs()
        topic = ConfigResource(ResourceType.TOPIC, "t")
        admin = cluster.admin()
        assert admin.describe_configs([topic])[topic].result(60)["min.insync.replicas"].value == "2"
