"""A compacted topic whose followers truncate committed records after an unclean election."""

import pytest

from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.compacted_steps import append, churn, compacted
from tests.simulator.steps import kill, pass_time, start

pytestmark = pytest.mark.simulator


@pytest.fixture(autouse=True)
def cleaners():
    with cleaning_in_steps():
        yield


def with_outdated_leader(**settings):
    """Return a cluster in which only broker 3 is up, and leads without the newest records.

    The others have compacted its last record away, in favour of those that it lacks.
    """
    cluster = compacted(unclean_leader_election_enable="true", **settings)
    append(cluster, (b"filler", b"<superseded>"))
    kill(cluster, 3)
    churn(cluster)
    kill(cluster, 2, 1)
    start(cluster, 3)
    cluster.wait(lambda: cluster.leads(3))
    return cluster


def rejoin(cluster, number):
    start(cluster, number)
    cluster.wait(lambda: number in cluster.isr())


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_log_that_was_truncated_into_a_gap_keeps_its_end(is_clean, caplog):
    cluster = with_outdated_leader()
    rejoin(cluster, 1)
    end = cluster.log(1).log_end_offset
    assert end == cluster.log(3).log_end_offset
    pass_time(cluster, 6)  # the high watermark is checkpointed
    if is_clean:
        process = cluster.nodes[1].process
        cluster.wait(process.loop.start(process.stop()).done)
    else:
        kill(cluster, 1)
    kill(cluster, 3)
    start(cluster, 1)
    assert cluster.log(1).log_end_offset == end
    assert "newest records are missing" not in caplog.text
