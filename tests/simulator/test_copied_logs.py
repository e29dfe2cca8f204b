"""Logs that were copied from another cluster, whose leader epochs are ahead of their topic's."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record, build_batch
from kavka.replication.stale_disks.copied_logs import CopiedLogs
from tests.simulator.cluster import TP, Cluster

pytestmark = pytest.mark.simulator


def restart_with_copies(cluster: Cluster, epochs: tuple[int, ...]) -> None:
    """Restart all brokers with a log that has one record in each of the epochs."""
    for node in cluster.nodes.values():
        node.kill(power=False)
        record = Record(offset=0, timestamp=node.clock.wall_ms(), key=None, value=b"v", headers=())
        batches = [
            build_batch([record._replace(offset=offset)], base_offset=offset, leader_epoch=epoch)
            for offset, epoch in enumerate(epochs)
        ]
        node.fs.atomic_write(f"/data/t-0/{0:020}.log", b"".join(batches))
    for node in cluster.nodes.values():
        node.start()
    cluster.wait(lambda: all(node.is_ready for node in cluster.nodes.values()))


def leader(cluster: Cluster) -> int | None:
    return next(filter(cluster.leads, cluster.nodes), None)


@pytest.mark.parametrize("epochs", [(70, 70, 70), (0, 2, 70), (70, 0, 0)])
def test_copies_are_never_truncated_and_survive_a_failover(epochs, monkeypatch) -> None:
    monkeypatch.setattr(CopiedLogs, "adopt", lambda *_: None)  # an older controller would ignore it
    cluster = Cluster()
    restart_with_copies(cluster, epochs)

    def is_committed() -> bool:
        logs = [cluster.log(number) for number in cluster.nodes]
        assert [each.log_end_offset for each in logs] == [3, 3, 3]
        return cluster.isr() == {1, 2, 3} and all(each.high_watermark == 3 for each in logs)

    cluster.wait(is_committed)
    for node in cluster.nodes.values():
        assert node.partition(TP).traffic.replicated_in == 0
        assert node.partition(TP).leader_epoch > 70
    cluster.nodes[leader(cluster)].kill(power=False)
    cluster.wait(lambda: leader(cluster))
    assert cluster.produce(b"new", to=leader(cluster)) is ErrorCode.NONE
    assert cluster.log(leader(cluster)).high_watermark == 4


def test_an_epoch_that_would_overflow_is_refused_with_the_reason(caplog) -> None:
    cluster = Cluster()
    restart_with_copies(cluster, (2**31 - 1,))
    cluster.world.run(cluster.world.now + 5)
    assert leader(cluster) is None
    assert [cluster.log(number).log_end_offset for number in cluster.nodes] == [1, 1, 1]
    assert "leader epoch 2147483647, which is too high" in caplog.text
