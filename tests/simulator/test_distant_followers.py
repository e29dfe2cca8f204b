"""Followers whose leader responds late, or not at all."""

import pytest

from kavka.config.limits import IN_FLIGHT_REQUESTS_MAX
from tests.simulator.cluster import Cluster
from tests.support.logs import append, batch

pytestmark = pytest.mark.simulator


def test_a_follower_logs_a_fetch_that_times_out(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(replica_socket_timeout_ms="1000")
    cluster.produce(b"first")
    cluster.network.block(3, 1)
    cluster.wait(lambda: "A replica fetch timed out error=broker 1" in caplog.text)


@pytest.mark.long
def test_more_logs_are_compared_than_a_connection_has_room_for_requests() -> None:
    cluster = Cluster(partitions=IN_FLIGHT_REQUESTS_MAX + 10)
    for tp in cluster.tps:
        append(cluster.log(1, tp), b"shared")
    for _ in range(2):  # makes room for two more epochs
        cluster.nodes[3].kill(power=False)
        cluster.wait(lambda: all(cluster.isr(tp) == {1, 2} for tp in reversed(cluster.tps)), 60)
        cluster.nodes[3].start()
        cluster.wait(lambda: all(len(cluster.isr(tp)) == 3 for tp in reversed(cluster.tps)), 60)
    cluster.network.block(3, 2)  # until broker 2 leads all partitions
    cluster.nodes[1].kill(power=False)
    for tp in cluster.tps:  # broker 3 has an epoch that the next leader lacks
        append(cluster.log(3, tp), b"committed", epoch=1)
        cluster.log(3, tp).advance_high_watermark(2)
        cluster.log(2, tp).append_as_follower(batch(b"latest", base_offset=2, leader_epoch=2)[1])
    cluster.wait(lambda: all(cluster.leads(2, tp) for tp in reversed(cluster.tps)))
    cluster.network.admit(3, 2)
    cluster.wait(lambda: all(cluster.log(3, tp).log_end_offset == 3 for tp in cluster.tps), 10)
