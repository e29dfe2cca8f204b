"""A former follower becomes the coordinator after a long history of commits."""

import time

import pytest

from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import wait_for
from tests.support.commit_history import GROUP, MIB, TOPIC, commit_history, committed, log_bytes
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


@pytest.mark.long
def test_a_follower_takes_over_after_two_million_offsets(cluster: Cluster) -> None:
    cluster.create(TOPIC, partitions=200, replicas=1)
    first = cluster.coordinator(GROUP)
    with WireClient(first.port) as client:
        last = commit_history(client, 10_000, 200, 200)
    others = [member for member in cluster.running if member is not first]
    size = max(log_bytes(each) for m in others for each in m.data_dir.glob("__consumer_offsets-*"))
    began = time.monotonic()
    assert first.stop() == 0
    with WireClient(others[0].port) as one, WireClient(others[1].port) as other:
        assert wait_for("the offsets", lambda: committed(one) or committed(other)) == last
    print(f"\n{size / MIB:.1f} MiB, offsets {time.monotonic() - began:.2f} s after SIGTERM")
    assert 0 < size < 32 * MIB  # 120 MiB were written
