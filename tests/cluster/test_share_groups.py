"""Share groups in a cluster: lag from other leaders, and a change of the group coordinator."""

import pytest

from tests.cluster.clients import produce
from tests.support.broker_process import wait_for
from tests.support.share_dialogue import ShareAdmin
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def test_members_and_lag_survive_the_death_of_the_coordinator(cluster):
    def lags():
        return [(start, lag) for _, _, start, _, lag, _ in admin.offsets()[1]]

    cluster.create("t")
    assert len({cluster.leader("t", index) for index in range(3)}) == 3
    produce(cluster, "t", range(30))
    first = cluster.coordinator("g")
    with WireClient(first.port, timeout=60) as client:
        admin = ShareAdmin(client, "g")
        admin.await_coordinator()
        assert admin.alter(t={0: 0, 1: 4, 2: 10}) == (0, [("t", index, 0) for index in range(3)])
        assert lags() == [(0, 10), (4, 6), (10, 0)]
        _, epoch, assigned = admin.join("a", "t")
        assert assigned == [[0, 1, 2]]
    first.kill()
    wait_for("a new coordinator", lambda: cluster.coordinator("g") is not first, timeout=30)
    with WireClient(cluster.coordinator("g").port, timeout=60) as client:
        admin = ShareAdmin(client, "g")
        admin.await_coordinator()
        assert admin.heartbeat("a", epoch, ["t"]) == (0, epoch, assigned)
        wait_for("the lag", lambda: lags() == [(0, 10), (4, 6), (10, 0)])
        admin.heartbeat("a", -1)
        assert admin.delete() == 0
