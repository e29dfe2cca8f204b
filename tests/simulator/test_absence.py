"""A follower that returns after its leader has removed tombstones and transaction markers."""

import pytest

from kavka.protocol.records.batch import Record, build_batch, read_header
from kavka.storage.producers.entry import AppendOrigin
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.cluster import TP, Cluster
from tests.simulator.damage import segment_files
from tests.simulator.steps import kill, pass_time, start

pytestmark = pytest.mark.simulator

TRANSACTION = {"producer_id": 7, "producer_epoch": 0, "transactional": True}


def append(cluster, key, value, **how):
    node = cluster.nodes[1]
    batch = build_batch([Record(0, node.clock.wall_ms(), key, value)], base_offset=0, **how)
    batches = [(read_header(batch), memoryview(bytearray(batch)))]
    write = node.partition(TP).append_as_leader
    node.process.loop.call_soon(write, batches, 1, AppendOrigin.COORDINATOR)
    pass_time(cluster, 0.4)


def stored(cluster, number):
    return b"".join(file.content() for file in segment_files(cluster.nodes[number], TP))


@pytest.mark.parametrize("is_long", [True, False])
def test_a_follower_copies_the_log_again_only_after_delete_retention_ms(is_long):
    with cleaning_in_steps():
        cluster = Cluster(
            log_cleanup_policy="compact",
            log_cleaner_enable="true",
            log_cleaner_backoff_ms="400",
            log_cleaner_min_cleanable_ratio="0.01",
            log_cleaner_dedupe_buffer_size="2000000",
            log_cleaner_delete_retention_ms="1000" if is_long else "60000",
        )
        append(cluster, b"kept", b"committed")
        append(cluster, b"gone", b"deleted")
        append(cluster, b"kept", b"aborted", base_sequence=0, **TRANSACTION)
        kill(cluster, 3)
        append(cluster, bytes(4), bytes(6), control=True, **TRANSACTION)
        append(cluster, b"gone", None)
        for _ in range(16):
            append(cluster, b"filler", bytes(2500))
        assert (b"gone" not in stored(cluster, 1)) is is_long
        start(cluster, 3)
        cluster.wait(lambda: cluster.isr() == {1, 2, 3})
        pass_time(cluster, 3)  # it compacts
        found = [each in stored(cluster, 3) for each in (b"committed", b"deleted", b"aborted")]
        assert found == [True, False, False]
        assert cluster.log(3).last_stable_offset == cluster.log(1).log_end_offset
        truncated = cluster.nodes[3].process.broker.logs.truncated
        assert bool(truncated.size) is is_long and not truncated.alarms()
