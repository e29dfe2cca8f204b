"""A replica whose records have all expired cannot compare its log with the leader's."""

import pytest

from kavka.protocol.errors import ErrorCode
from tests.simulator.clients import values_of
from tests.simulator.cluster import Cluster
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


def test_it_is_not_reset_if_the_leader_has_deleted_the_same_records(caplog):
    cluster = Cluster(log_retention_ms="-1")
    produce(cluster, OLD_RECORDS)
    empty(cluster, 1)
    cluster.wait(lambda: cluster.log(3).log_start_offset == OLD_RECORDS)
    kill(cluster, 3)
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert "Reset the log" not in caplog.text
