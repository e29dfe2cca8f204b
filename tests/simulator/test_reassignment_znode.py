"""The znode in which Kafka's older tools request a reassignment, and which blocks the next one."""

import pytest

from kavka.replication.controller.leadership import LeaderElector
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import pass_time

pytestmark = pytest.mark.simulator


def test_the_znode_goes_if_the_target_is_in_sync_just_after_the_start(monkeypatch):
    complete = LeaderElector.complete_reassignments

    async def not_yet(_, partitions, batch):
        if partitions:
            monkeypatch.setattr(LeaderElector, "complete_reassignments", complete)
        return []

    cluster = Cluster()
    pass_time(cluster, 10)  # a late notification of an ISR change would remove the znode too
    monkeypatch.setattr(LeaderElector, "complete_reassignments", not_yet)
    assert cluster.zookeeper.reassign({TP: [3, 1]})
    cluster.wait(lambda: not cluster.zookeeper.is_reassigning)
    assert set(cluster.zookeeper.replicas(TP)) == {1, 3}
