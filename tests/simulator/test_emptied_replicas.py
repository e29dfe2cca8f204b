"""A replica whose records have all expired cannot compare its log with the leader's."""

import operator

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.storage.checkpoints import LOG_START_OFFSETS, write_offsets
from tests.simulator.clients import values_of
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import kill, pass_time, produce, start, state

pytestmark = pytest.mark.simulator

OLD_RECORDS = 5


def empty(cluster, number):
    """Delete all records of one replica, as its retention check does before the others'."""
    log = cluster.log(number)
    cluster.wait(lambda: log.high_watermark == OLD_RECORDS)
    cluster.nodes[number].process.loop.call_soon(log.increment_log_start_offset, OLD_RECORDS)
    pass_time(cluster, 2)


@pytest.mark.parametrize("new_records", [OLD_RECORDS - 2, OLD_RECORDS, OLD_RECORDS + 2])
def test_it_gets_the_records_that_an_unclean_leader_has_put_at_deleted_offsets(new_records):
    cluster = Cluster(
        unclean_leader_election_enable="true", min_insync_replicas="1", log_retention_ms="-1"
    )
    kill(cluster, 3, 2)
    produce(cluster, OLD_RECORDS)
    empty(cluster, 1)
    kill(cluster, 1)
    start(cluster, 2)
    cluster.wait(lambda: cluster.leads(2))
    values = [b"new %d" % number for number in range(new_records)]
    for value in values:
        assert cluster.produce(value, to=2) is ErrorCode.NONE

    start(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    kill(cluster, 2)
    cluster.wait(lambda: cluster.leads(1))

    assert cluster.log(1).log_start_offset == 0
    assert [value for _, value in values_of(bytes(cluster.consume(1, 0).records))] == values


def test_it_keeps_its_end_offset_while_it_is_in_the_isr():
    cluster = Cluster(log_retention_ms="-1")
    produce(cluster, OLD_RECORDS)
    empty(cluster, 3)
    kill(cluster, 1)
    assert (state(cluster).leader, cluster.isr()) == (2, {2, 3})
    assert cluster.log(2).log_start_offset == 0
    assert cluster.log(3).log_start_offset == OLD_RECORDS


def test_it_keeps_its_end_offset_once_it_has_rejoined_the_isr():
    cluster = Cluster(log_retention_ms="-1")
    kill(cluster, 3)
    produce(cluster, OLD_RECORDS)
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    empty(cluster, 3)
    node = cluster.nodes[3]
    # It compares its log again in the same leader epoch, as after a rejected append.
    node.process.loop.call_soon(node.process.broker.replicas._fetchers.follow, node.partition(TP))
    pass_time(cluster, 3)
    assert cluster.log(3).log_start_offset == OLD_RECORDS


def test_it_is_not_reset_if_the_leader_has_deleted_the_same_records(caplog):
    cluster = Cluster(log_retention_ms="-1")
    produce(cluster, OLD_RECORDS)
    empty(cluster, 1)
    cluster.wait(lambda: cluster.log(3).log_start_offset == OLD_RECORDS)
    kill(cluster, 3)
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert "Reset the log" not in caplog.text


def lose_first_segment(cluster, number):
    """Restart the leader without its first segment."""
    second = cluster.log(number).segments.first.next_base
    pass_time(cluster, 6)  # the high watermark is checkpointed
    kill(cluster, number)
    fs = cluster.nodes[number].fs
    for name in fs.listdir("/data/t-0"):
        if name.startswith(f"{0:020}"):
            fs.unlink(f"/data/t-0/{name}")
    start(cluster, number)
    cluster.wait(lambda: cluster.leads(number))
    assert (cluster.log(number).deleted_before, cluster.log(number).log_start_offset) == (0, second)


@pytest.mark.parametrize(
    ("size", "side"), [(1, operator.gt), (700, operator.eq), (1500, operator.lt)]
)
def test_it_does_not_take_the_leaders_lost_segment_for_a_deletion(size, side):
    cluster = Cluster(min_insync_replicas="1", log_retention_ms="-1")
    for _ in range(OLD_RECORDS):
        assert cluster.produce(bytes(size)) is ErrorCode.NONE
    empty(cluster, 3)
    kill(cluster, 3, 2)
    for _ in range(8):
        assert cluster.produce(bytes(1000)) is ErrorCode.NONE
    lose_first_segment(cluster, 1)
    first = cluster.log(1).log_start_offset
    assert side(first, OLD_RECORDS)

    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 3})
    assert (cluster.log(3).deleted_before, cluster.log(3).log_start_offset) == (0, first)


def test_a_start_offset_from_before_the_reset_does_not_hide_later_records():
    cluster = Cluster(log_retention_ms="-1", log_initial_task_delay_ms="30000")
    kill(cluster, 3)
    # A kill between a reset and its checkpoint leaves a start offset past the log's end.
    fs = cluster.nodes[3].fs
    fs.atomic_write(f"/data/t-0/{0:020}.log", b"")
    write_offsets(fs, f"/data/{LOG_START_OFFSETS}", {TP: OLD_RECORDS})
    produce(cluster, OLD_RECORDS + 2)
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    kill(cluster, 3)
    start(cluster, 3)
    assert cluster.log(3).log_start_offset == 0
