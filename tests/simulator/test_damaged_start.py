"""A replica that starts with less than it had does not make the others lose the same."""

import asyncio

import pytest

from tests.simulator.cluster import Cluster
from tests.simulator.steps import assert_nothing_is_lost, kill, pass_time, produce, start, state

pytestmark = pytest.mark.simulator

FIRST = f"/data/t-0/{0:020}.log"


@pytest.fixture
def cluster():
    cluster = Cluster(log_retention_ms="-1", min_insync_replicas="2")
    produce(cluster, 30)
    pass_time(cluster, 6)  # the high watermarks are checkpointed
    return cluster


@pytest.mark.parametrize("is_cut", [False, True])
def test_the_others_keep_what_a_damaged_leader_has_lost(cluster, is_cut):
    for node in cluster.nodes.values():
        node.kill(power=False)
    fs = cluster.nodes[1].fs
    file = fs.open(FIRST, write=True)
    if is_cut:
        fs.truncate(file, 800)
    else:
        fs.pwrite(file, b"!", 800)
    start(cluster, 1, 2, 3)
    assert_nothing_is_lost(cluster)


def test_followers_keep_the_segments_that_were_deleted_by_hand_on_their_leader(cluster):
    cluster.nodes[1].process.loop.call_soon(cluster.log(1).roll)
    produce(cluster, 1)
    pass_time(cluster, 1)
    kill(cluster, 1)
    cluster.nodes[1].fs.unlink(FIRST)
    start(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    kill(cluster, 2, 3)
    start(cluster, 3)
    assert cluster.leads(1)
    produce(cluster, 1)
    assert [cluster.log(number).log_start_offset for number in (1, 3)] == [30, 0]


def trim(cluster, *, while_running=False):
    """Delete the oldest segment of broker 1, the preferred leader."""
    cluster.nodes[1].process.loop.call_soon(cluster.log(1).roll)
    produce(cluster, 1)
    pass_time(cluster, 1)
    if while_running:
        cluster.nodes[1].fs.unlink(FIRST)
        logs = cluster.nodes[1].process.broker.logs
        cluster.nodes[1].process.loop.call_soon(logs._damaged, cluster.log(1))
        pass_time(cluster, 6)
    else:
        kill(cluster, 1)
        cluster.nodes[1].fs.unlink(FIRST)
        start(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})


def elect_preferred(cluster):
    assert cluster.zookeeper.elect(cluster.tps)
    pass_time(cluster, 1)
    return state(cluster).leader


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_trimmed_replica_stays_in_sync_but_is_elected_last(cluster, is_killed):
    trim(cluster)
    assert elect_preferred(cluster) == 2
    if is_killed:
        kill(cluster, 2)
    else:
        cluster.nodes[2].process.loop.start(cluster.nodes[2].process.stop())
        pass_time(cluster, 3)
    assert cluster.leads(3) and cluster.isr() == {1, 3}
    assert cluster.log(1).log_start_offset == 30


def test_a_trimmed_replica_is_preferred_again_once_the_others_have_no_more(cluster):
    trim(cluster, while_running=True)
    assert elect_preferred(cluster) == 2
    leader = cluster.nodes[2].partition(cluster.tps[0])
    cluster.nodes[2].process.loop.call_soon(leader.delete_records_before, 30)
    pass_time(cluster, 7)
    assert elect_preferred(cluster) == 1


def test_a_trimmed_leader_gives_way_however_balanced_the_cluster_is():
    cluster = Cluster(
        auto_leader_rebalance_enable="true",
        leader_imbalance_check_interval_seconds="2",
        leader_imbalance_per_broker_percentage="100",
        log_retention_ms="-1",
    )
    produce(cluster, 30)
    trim(cluster, while_running=True)
    cluster.wait(lambda: cluster.leads(2))


def test_a_copy_of_a_trimmed_leader_does_not_confirm_its_start_once_it_is_moved(cluster):
    trim(cluster, while_running=True)
    node = cluster.nodes[2]
    kill(cluster, 2)
    node.replace_disk()
    start(cluster, 2)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    mover, before = node.process.broker.logs.mover, cluster.log(2)
    node.process.loop.start(mover.rebuild(before, lambda _: asyncio.sleep(0), lambda _: None))
    cluster.wait(lambda: cluster.log(2) is not before)
    kill(cluster, 3, 1)
    start(cluster, 3)
    assert cluster.leads(2)
    produce(cluster, 1)
    assert [cluster.log(number).log_start_offset for number in (2, 3)] == [30, 0]


def test_a_follower_that_copies_a_trimmed_leader_does_not_confirm_its_start(cluster):
    kill(cluster, 2)
    produce(cluster, 5)
    cluster.nodes[1].process.loop.call_soon(cluster.log(1).roll)
    produce(cluster, 1)
    kill(cluster, 3, 1)
    cluster.nodes[1].fs.unlink(FIRST)
    start(cluster, 1, 2, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert cluster.nodes[2].process.broker.logs.truncated.size
    kill(cluster, 2)
    start(cluster, 2)
    kill(cluster, 3, 1)
    start(cluster, 3)
    assert cluster.leads(2)
    produce(cluster, 1)
    assert [cluster.log(number).log_start_offset for number in (2, 3)] == [35, 0]


def test_a_follower_reports_a_new_start_offset_only_once_it_is_durable(cluster):
    leader, process = cluster.nodes[1].partition(cluster.tps[0]), cluster.nodes[1].process
    checkpoints = cluster.nodes[2].process.broker.logs.directories.disk_of("/data").ordered
    held = []
    checkpoints.submit = held.append
    process.loop.call_soon(leader.delete_records_before, 10)
    pass_time(cluster, 2)
    assert [leader.remotes[number].log_start_offset for number in (2, 3)] == [0, 10]
    for job in held:
        cluster.nodes[2].process.loop.call_soon(job)
    cluster.wait(lambda: leader.low_watermark({1, 2, 3}) == 10)
