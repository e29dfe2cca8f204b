"""The records that a replica keeps when its log disagrees with its leader or with ZooKeeper."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.replication import znodes
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, pass_time, start
from tests.simulator.store import SimStore
from tests.support.logs import append, read_values

pytestmark = pytest.mark.simulator


@pytest.fixture
def cluster():
    cluster = Cluster(log_retention_ms="-1", fast_failover_enable="false")
    assert cluster.produce(b"kept") is ErrorCode.NONE
    cluster.wait(cluster.replicas_match)
    return cluster


def test_an_invalid_topic_znode_does_not_make_its_logs_strays(cluster):
    kill(cluster, 3)
    store = SimStore(cluster.zookeeper, 0, cluster.outside)

    async def spoil():
        await store.set(znodes.topic_path("t"), b"{")

    cluster.run(spoil())
    start(cluster, 3)
    assert not [name for name in cluster.nodes[3].fs.listdir("/data") if name.endswith("-stray")]
    assert read_values(cluster.log(3)) == {0: "kept"}


def test_a_follower_that_is_ahead_within_an_epoch_cuts_only_its_surplus(cluster):
    node, log = cluster.nodes[3], cluster.log(3)
    node.process.loop.call_soon(lambda: append(log, "surplus"))
    cluster.network.cut(1, 3)  # so that a new fetch session sends the new offset
    pass_time(cluster, 40)
    assert log.log_end_offset == 2
    cluster.network.heal(1, 3)
    cluster.wait(cluster.replicas_match, 60)
    assert cluster.produce(b"next") is ErrorCode.NONE
    assert read_values(log) == {0: "kept", 1: "next"}
