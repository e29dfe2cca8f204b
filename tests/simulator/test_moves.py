"""A reassignment keeps the last good copy, and reports truthfully how it is doing."""

from unittest import mock

import pytest

from kavka.client.admin import reassignment, waves
from kavka.client.admin.throttles import REPLICAS
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode
from kavka.wire_client import BrokerClient
from tests.simulator.admin import reassign
from tests.simulator.agreement import stored_config
from tests.simulator.cluster import TP, Cluster
from tests.simulator.network import PORT, host_of
from tests.simulator.steps import kill, pass_time, produce, start, state

pytestmark = pytest.mark.simulator


def client_of(number):
    def connect(address):
        return BrokerClient.connect(address, "admin", request_timeout=30, connect_timeout=5)

    return ClusterClient([(host_of(number), PORT)], connect)


def with_two_in_sync():
    """Return a cluster whose move from 1, 2, 3 to 1, 2, 4 waits for 2. Only 1 and 4 are in sync."""
    cluster = Cluster(machines="abcde", min_insync_replicas="2")
    kill(cluster, 2, 3)
    assert reassign(cluster, [1, 2, 4]) == ErrorCode.NONE
    cluster.wait(lambda: cluster.isr() == {1, 4})
    pass_time(cluster, 1)
    produce(cluster, 5)
    return cluster


@pytest.mark.parametrize("down", [(1,), (1, 4), (4, 1)], ids=str)
def test_a_cancellation_does_not_rely_on_a_replica_that_is_down(down):
    cluster = with_two_in_sync()
    kill(cluster, *down)
    assert reassign(cluster, None) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    cluster.nodes[1].replace_disk()
    start(cluster, *down)
    cluster.wait(lambda: cluster.isr() == {1, 4})
    assert reassign(cluster, None) == ErrorCode.NONE
    assert state(cluster).leader == 1
    assert cluster.log(1).log_end_offset == 5


def test_an_interrupted_command_reports_the_moves_that_continue():
    cluster = with_two_in_sync()
    kill(cluster, 1)
    observer = mock.Mock()
    running = {TP: [1, 2, 4], TP._replace(topic="deleted"): [4]}
    cluster.run(waves._clean_up(client_of(4), running, None, observer))
    (warning,) = observer.warn.call_args.args
    assert "could not be cancelled: 1, such as t-0" in warning


def test_a_partition_that_copies_nothing_is_not_throttled():
    cluster = Cluster(4, machines="abcd")
    plan = dict(zip(cluster.tps, ([1, 2, 4], [1, 2, 3], [3, 2, 1], [1, 2]), strict=True))
    cluster.run(reassignment.begin_reassignment(client_of(1), plan, throttle=1000))
    config = stored_config(cluster.zookeeper, "topics", "t")
    assert [config[name] for name in REPLICAS] == ["0:1,0:2,0:3", "0:4"]
