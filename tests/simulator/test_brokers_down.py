"""Creating, reassigning and deleting topics while a broker is down."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.protocol.messages import k60_describe_cluster as k60
from kavka.protocol.messages import k64_unregister_broker as k64
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create
from tests.simulator.admin import create, delete, extend, reassign
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import take_down, wait_until_missed

pytestmark = pytest.mark.simulator

NONE = ErrorCode.NONE


def describe(cluster, name, at=None, auto_create=False):
    request = k03.MetadataRequest(
        topics=[k03.MetadataRequestTopic(name=name)], allow_auto_topic_creation=auto_create
    )
    return cluster.call(at or cluster.controller(), request, k03.MetadataResponse, 9).topics[0]


def stale_nodes(cluster):
    return cluster.zookeeper.tree.children(znodes.STALE_REPLICAS)


def test_replicas_are_assigned_to_a_broker_that_is_down():
    cluster = Cluster(default_replication_factor="3", offsets_topic_replication_factor="3")
    down = cluster.controller()  # so that the next controller must read it from ZooKeeper
    take_down(cluster, down)
    live = {1, 2, 3} - {down}
    (other,) = live - {cluster.controller()}
    assert create(cluster, "made") == NONE
    assert extend(cluster, "made", 6) == NONE
    assert describe(cluster, "auto", other, True).error_code == ErrorCode.LEADER_NOT_AVAILABLE
    find = k10.FindCoordinatorRequest(key="g")
    assert cluster.call(other, find, k10.FindCoordinatorResponse, 3).node_id in live
    for name in ("made", "auto", "__consumer_offsets"):
        partitions = describe(cluster, name).partitions
        assert partitions
        for partition in partitions:
            assert sorted(partition.replica_nodes) == [1, 2, 3]
            assert partition.leader_id == partition.replica_nodes[0]
            assert (set(partition.isr_nodes), partition.offline_replicas) == (live, [down])
    assert create(cluster, "two", factor=2) == NONE
    assert all(set(each.replica_nodes) == live for each in describe(cluster, "two").partitions)
    assert create(cluster, "four", factor=4) == ErrorCode.INVALID_REPLICATION_FACTOR
    cluster.nodes[down].start()
    cluster.wait(lambda: all(cluster.isr(TopicPartition("made", i)) == {1, 2, 3} for i in range(6)))


def test_manual_assignments_need_known_brokers_and_a_live_one():
    cluster = Cluster()
    take_down(cluster, 3)
    for assignment in ([[5]], [[1, 5]], [[3]], [[1], [3]], [[1], [1, 2]]):
        assert create(cluster, "a", *assignment) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert create(cluster, "a", [3, 1]) == NONE
    assert describe(cluster, "a").partitions[0].leader_id == 1
    assert extend(cluster, "a", 2, [5, 1]) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert extend(cluster, "a", 2, [3, 2]) == NONE
    assert create(cluster, "b", [1]) == NONE
    assert extend(cluster, "b", 2, [3]) == ErrorCode.INVALID_REPLICA_ASSIGNMENT


@pytest.mark.parametrize("partitions", [{0: [5]}, {0: [1], 1: [5]}, {0: [1, 5]}])
def test_a_stored_topic_on_an_unknown_broker_is_listed_and_can_be_deleted(partitions):
    cluster = Cluster()
    body = znodes.encode_topic(znodes.TopicNode(b"\7" * 16, partitions))
    cluster.zookeeper.tree.create(Create(znodes.topic_path("stuck"), body), 0)
    cluster.zookeeper.fire_watches()
    cluster.wait(lambda: len(describe(cluster, "stuck").partitions) == len(partitions), 2)
    assert delete(cluster, "stuck") == NONE
    assert create(cluster, "stuck", [1]) == NONE


def test_an_unregistered_broker_gets_no_replicas_until_it_returns():
    cluster = Cluster()

    def unregister(number):
        request = k64.UnregisterBrokerRequest(broker_id=number)
        return cluster.call(2, request, k64.UnregisterBrokerResponse, 0).error_code

    def fenced():
        request = k60.DescribeClusterRequest(include_fenced_brokers=True)
        response = cluster.call(2, request, k60.DescribeClusterResponse, 2)
        return {each.broker_id: each.is_fenced for each in response.brokers}

    assert unregister(3) == ErrorCode.INVALID_REQUEST
    take_down(cluster, 3)
    assert fenced() == {1: False, 2: False, 3: True}
    assert unregister(3) == NONE
    assert unregister(3) == ErrorCode.BROKER_ID_NOT_REGISTERED
    assert fenced() == {1: False, 2: False}
    assert create(cluster, "a", factor=3) == ErrorCode.INVALID_REPLICATION_FACTOR
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.nodes[3].is_ready)
    take_down(cluster, 3)
    assert create(cluster, "a", factor=3) == NONE


@pytest.mark.parametrize("restarted", [True, False])
@pytest.mark.parametrize("away", [1, 3])
def test_a_topic_is_deleted_and_created_again_while_a_replica_is_down(away, restarted):
    cluster = Cluster()
    assert create(cluster, "gone", [2]) == NONE
    assert cluster.produce(b"old", b"old", b"old") == NONE
    node = cluster.nodes[away]
    if restarted:
        node.kill(power=False)
    else:  # it keeps its partitions and metadata, and continues to lead or fetch
        cluster.zookeeper.cut.add(away)
    wait_until_missed(cluster, away)
    assert delete(cluster, "t") == delete(cluster, "gone") == NONE
    assert create(cluster, "t", [2, 1, 3]) == NONE
    cluster.wait(lambda: cluster.leads(2))
    assert cluster.produce(b"new", to=2) == NONE
    cluster.zookeeper.cut.clear()
    node.start_unless_up()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    cluster.wait(cluster.replicas_match)
    assert cluster.leads(2)
    assert cluster.log(away).log_end_offset == 1
    assert stale_nodes(cluster) == []
    assert describe(cluster, "gone", away).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_a_former_leader_does_not_overwrite_the_state_of_a_new_topic():
    """The old leader was isolated with an ISR change pending; both znodes have version 0."""
    cluster = Cluster()
    cluster.zookeeper.cut.add(1)
    for other in (2, 3):
        cluster.network.cut(1, other)
    wait_until_missed(cluster, 1)
    assert delete(cluster, "t") == NONE
    assert create(cluster, "t", [2, 3]) == NONE
    cluster.world.run(cluster.world.now + 5)  # it finds that its followers lag
    cluster.zookeeper.cut.clear()
    cluster.world.run(cluster.world.now + 3)
    assert cluster.isr() == {2, 3}


def test_a_follower_with_the_log_of_a_deleted_topic_does_not_join_the_isr():
    cluster = Cluster()
    controller = cluster.controller()
    leader, follower = sorted({1, 2, 3} - {controller})
    tp = TopicPartition("z", 0)
    assert create(cluster, "z", [leader, follower]) == NONE
    cluster.wait(lambda: cluster.nodes[follower].partition(tp))
    cluster.zookeeper.cut.add(follower)
    cluster.network.cut(leader, follower)  # so that it does not learn of a later leader epoch
    wait_until_missed(cluster, follower)
    assert delete(cluster, "z") == NONE
    assert create(cluster, "z", [leader, follower]) == NONE
    cluster.network.cut(controller, follower)  # it registers, but gets no StopReplica
    cluster.network.heal(leader, follower)
    cluster.zookeeper.cut.clear()
    cluster.world.run(cluster.world.now + 5)
    assert cluster.isr(tp) == {leader}
    cluster.network.heal_all()
    cluster.wait(lambda: cluster.isr(tp) == {leader, follower})


def test_a_replica_is_moved_off_and_onto_a_broker_that_is_down():
    cluster = Cluster()
    take_down(cluster, 3)
    assert reassign(cluster, [1, 5]) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    rejected = reassign(cluster, [1, 2], 1, allow_replication_factor_change=False)
    assert rejected == ErrorCode.INVALID_REPLICATION_FACTOR
    assert reassign(cluster, [1, 2]) == NONE
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.nodes[3].is_ready and cluster.nodes[3].log(TP) is None)
    take_down(cluster, 3)
    assert reassign(cluster, [1, 3], 1, allow_replication_factor_change=False) == NONE
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {1, 3})
