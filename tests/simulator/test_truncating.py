"""A follower that has to truncate a long log."""

import pytest

from kavka.storage.log import replay
from tests.simulator.cluster import Cluster
from tests.support.logs import append

pytestmark = pytest.mark.simulator


def test_a_former_leader_leaves_no_replay_to_the_truncation_itself(monkeypatch):
    cluster = Cluster(log_segment_bytes="1000000")
    for _ in range(50):
        cluster.produce(b"replicated")
    cluster.wait(cluster.replicas_match)
    append(cluster.log(1), "never replicated", epoch=cluster.log(1).leader_epochs.latest_epoch)
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {2, 3})
    replayed = []
    monkeypatch.setattr(replay, "replay_batch", lambda *arguments: replayed.append(arguments))
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert cluster.log(1).log_end_offset == 50
    assert not replayed
