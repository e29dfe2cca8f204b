"""A follower with a new disk rejoins its ISRs in a cluster that is being upgraded from 0.11.0."""

import shutil
from contextlib import ExitStack

import pytest

from kavka.protocol.messages import k19_create_topics as k19
from tests.cluster.kafka_cluster import Cluster
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support.releases import launch_release, unpack
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, needs_zookeeper]

RELEASE = "778d6a26"  # 0.11.0
OLD, NEW, WIPED = 1, 2, 3


def create_through(member, name):
    """Create a topic that each version leads a partition of. The broker forwards the request."""
    assignments = [
        k19.CreatableReplicaAssignment(partition_index=index, broker_ids=replicas)
        for index, replicas in enumerate(([OLD, WIPED, NEW], [NEW, WIPED, OLD]))
    ]
    topic = k19.CreatableTopic(
        name=name, num_partitions=-1, replication_factor=-1, assignments=assignments
    )
    request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=30_000)
    with WireClient(member.port) as client:
        assert client.call(request, k19.CreateTopicsResponse, 5).topics[0].error_code == 0


@pytest.mark.parametrize("controller", [OLD, NEW], ids=["old controller", "new controller"])
def test_leaders_of_both_versions_admit_the_follower(tmp_path, controller):
    other = NEW if controller == OLD else OLD
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper"))
        cluster = Cluster(zookeeper, tmp_path, settings={"min.insync.replicas": "2"})
        stack.callback(cluster.stop)
        for number in (controller, other, WIPED):
            if number == OLD:
                launch_release(cluster[number], unpack(RELEASE, tmp_path))
            else:
                cluster[number].launch()
            cluster[number].await_ready()
        cluster.wait_for_brokers(cluster.members)
        assert cluster.controller().broker_id == controller
        create_through(cluster[other], "t")
        writer = Writer(cluster, "t", 2).start()

        cluster[WIPED].kill()
        cluster.wait_for_isr("t", 2)
        shutil.rmtree(cluster[WIPED].data_dir)
        cluster[WIPED].start()
        cluster.wait_for_isr("t", 3)
        writer.stop()
        verify_records(writer)
        assert compare_replicas(cluster, "t", 2) > 0
