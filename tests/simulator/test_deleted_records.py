"""No clean election undoes an acknowledged DeleteRecords."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k21_delete_records as k21
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import kill, pass_time, produce, start, state, step_until

pytestmark = pytest.mark.simulator


def delete_before(cluster, offset):
    partitions = [k21.DeleteRecordsPartition(offset=offset)]
    topics = [k21.DeleteRecordsTopic(name=TP.topic, partitions=partitions)]
    request = k21.DeleteRecordsRequest(topics=topics, timeout_ms=5000)
    response = cluster.call(state(cluster).leader, request, k21.DeleteRecordsResponse, 1)
    return ErrorCode(response.topics[0].partitions[0].error_code)


def test_a_deletion_waits_for_an_eligible_replica_that_is_down():
    cluster = Cluster(min_insync_replicas="2")
    produce(cluster, 10)
    kill(cluster, 3, 2)
    assert state(cluster).eligible == (2,)
    assert delete_before(cluster, 6) is ErrorCode.REQUEST_TIMED_OUT
    start(cluster, 2)
    assert delete_before(cluster, 6) is ErrorCode.NONE
    kill(cluster, 1)
    cluster.wait(lambda: cluster.leads(2))
    assert cluster.log(2).log_start_offset == 6


def test_a_deletion_waits_for_a_dead_follower_only_until_it_has_left_the_isr():
    cluster = Cluster()
    produce(cluster, 10)
    cluster.nodes[3].kill(power=False)
    assert delete_before(cluster, 6) is ErrorCode.NONE
    assert state(cluster).complete == (1, 2)


def test_a_replica_that_missed_a_deletion_joins_the_isr_only_after_it():
    cluster = Cluster()
    produce(cluster, 10)
    kill(cluster, 3)
    assert delete_before(cluster, 6) is ErrorCode.NONE
    remote = cluster.nodes[1].partition(TP).remotes[3]
    restarted_at = cluster.nodes[1].clock.monotonic()
    cluster.nodes[3].start()
    step_until(cluster, lambda: remote.last_caught_up > restarted_at)
    cluster.network.cut(1, 3)  # the response to its first fetch does not arrive
    pass_time(cluster, 0.5)
    assert cluster.log(3).log_start_offset == 0
    assert cluster.isr() == {1, 2}
    cluster.network.heal_all()
    cluster.wait(lambda: 3 in cluster.isr())
    kill(cluster, 1, 2)
    cluster.wait(lambda: cluster.leads(3))
    assert cluster.log(3).log_start_offset == 6
