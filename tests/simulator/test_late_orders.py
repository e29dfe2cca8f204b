"""A replica obeys no order that a later controller or leader epoch has overtaken."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k04_leader_and_isr as k04
from kavka.protocol.messages import k05_stop_replica as k05
from kavka.replication.replicas.controller_requests import ControllerRequests
from tests.simulator.clients import values_of
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, state

pytestmark = pytest.mark.simulator


@pytest.fixture
def cluster():
    """Return a cluster with one record, whose leader has changed."""
    cluster = Cluster(log_retention_ms="-1")
    assert cluster.produce(b"kept") is ErrorCode.NONE
    kill(cluster, 1)
    cluster.wait(lambda: cluster.leads(2))
    return cluster


def deliver(cluster, handle, request):
    async def on_loop():
        return handle(request)

    task = cluster.nodes[2].process.loop.start(on_loop())
    cluster.wait(task.done)
    return task.result()


def served(cluster):
    return list(values_of(bytes(cluster.consume(2, 0).records or b"")))


@pytest.mark.parametrize("error", [ErrorCode.STALE_CONTROLLER_EPOCH, ErrorCode.FENCED_LEADER_EPOCH])
def test_a_late_stop_replica_deletes_nothing(cluster, error):
    replicas = cluster.nodes[2].process.broker.replicas
    stop = k05.StopReplicaPartitionState(
        partition_index=0, leader_epoch=state(cluster).leader_epoch, delete_partition=True
    )
    request = k05.StopReplicaRequest(
        controller_epoch=replicas.controller_epoch,
        topic_states=[k05.StopReplicaTopicState(topic_name="t", partition_states=[stop])],
    )
    if error is ErrorCode.STALE_CONTROLLER_EPOCH:
        request.controller_epoch -= 1
    else:
        stop.leader_epoch -= 1
    response = deliver(cluster, ControllerRequests(replicas).stop_replica, request)
    assert served(cluster) == [(0, b"kept")]
    assert (response.error_code or response.partition_errors[0].error_code) == error


def test_a_former_controller_cannot_make_the_leader_follow(cluster):
    replicas = cluster.nodes[2].process.broker.replicas
    epoch = state(cluster).leader_epoch + 1
    follow = k04.LeaderAndIsrPartitionState(
        partition_index=0, leader=1, leader_epoch=epoch, isr=[1], replicas=[1, 2, 3]
    )
    request = k04.LeaderAndIsrRequest(
        controller_epoch=replicas.controller_epoch - 1,
        topic_states=[k04.LeaderAndIsrTopicState(topic_name="t", partition_states=[follow])],
    )
    response = deliver(cluster, ControllerRequests(replicas).apply_leader_and_isr, request)
    assert response.error_code == ErrorCode.STALE_CONTROLLER_EPOCH
    assert cluster.produce(b"next", to=2) is ErrorCode.NONE
    assert served(cluster) == [(0, b"kept"), (1, b"next")]
