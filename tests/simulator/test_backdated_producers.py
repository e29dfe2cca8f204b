"""A backfill's retry is recognized after the periodic check, whichever broker leads by then."""

import pytest

from kavka.protocol.errors import ErrorCode
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, pass_time, start, state
from tests.support.logs import read_values

pytestmark = pytest.mark.simulator

EXPIRATION = 64


def send(cluster):
    """Send the producer's first batch, whose timestamp is from 1970."""
    identity = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
    assert cluster.produce(b"v", to=state(cluster).leader, **identity) is ErrorCode.NONE


def keep_leader(cluster):
    pass


def fail_over(cluster):
    kill(cluster, 1)


def fail_over_to_a_new_replica(cluster):
    kill(cluster, 3)
    cluster.nodes[3].replace_disk()
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3} and cluster.log(3).log_end_offset)
    kill(cluster, 2, 1)


@pytest.mark.parametrize("event", [keep_leader, fail_over, fail_over_to_a_new_replica])
def test_the_retry_is_stored_once_and_the_producer_still_expires(event):
    cluster = Cluster(
        log_retention_ms="-1",
        min_insync_replicas="1",
        producer_id_expiration_ms=f"{EXPIRATION}000",
        producer_id_expiration_check_interval_ms="1000",
    )
    pass_time(cluster, EXPIRATION)  # so that the logs' creation proves nothing
    send(cluster)
    pass_time(cluster, 2)
    event(cluster)
    pass_time(cluster, 10)
    send(cluster)
    log = cluster.log(state(cluster).leader)
    assert read_values(log) == {0: "v"}
    cluster.wait(lambda: not len(log.producers), EXPIRATION)
