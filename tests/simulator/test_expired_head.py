"""Replicas whose deleted offsets release 0.7.0 has marked as a lost oldest segment."""

import pytest

from kavka.protocol.records.batch import Record, build_batch
from tests.simulator.cluster import TP, Cluster
from tests.simulator.damage import segment_files
from tests.simulator.steps import kill, pass_time, start

pytestmark = pytest.mark.simulator

HOME = "/data/t-0"


def stopped_cluster():
    """Return a cluster that broker 1 will lead, and the base offsets of every replica."""
    cluster = Cluster(log_cleanup_policy="compact", log_retention_ms="-1")
    node = cluster.nodes[1]
    for number in range(16):
        record = Record(0, node.clock.wall_ms(), b"<%d>" % number, bytes(1000))
        batch = bytearray(build_batch([record], base_offset=0))
        node.process.loop.call_soon(node.process.broker.replicas.append_internal, *TP, batch)
        pass_time(cluster, 0.2)
    pass_time(cluster, 6)  # the high watermarks are checkpointed
    bases = [each.base_offset for each in cluster.log(1).segments]
    kill(cluster, 3, 2, 1)
    return cluster, bases


def expire(cluster, number, before, *, is_marked):
    """Remove segments as an earlier release did, without updating the leader epochs."""
    fs = cluster.nodes[number].fs
    for name in fs.listdir(HOME):
        if name < f"{before:020}" or name.endswith(".deleted"):
            fs.unlink(f"{HOME}/{name}")
    if is_marked:
        fs.atomic_write(f"{HOME}/{0:020}.log", b"")
        fs.atomic_write(f"{HOME}/damaged-offsets", b"0 -1\n")


def assert_heals(cluster, first):
    for _ in range(2):
        cluster.wait(lambda: not any(cluster.log(each).is_damaged for each in (1, 2, 3)), 60)
        cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 60)
        assert cluster.log(1).log_start_offset == first
        stored = b"".join(each.content() for each in segment_files(cluster.nodes[1], TP))
        assert all(b"<%d>" % number in stored for number in range(first, 16))
        kill(cluster, 1)
        start(cluster, 1)
        assert not cluster.log(1).is_damaged


@pytest.mark.parametrize("marked", [{1}, {2}, {1, 2}], ids=str)
def test_a_peer_that_starts_there_too_clears_the_mark(marked):
    cluster, bases = stopped_cluster()
    for number in (1, 2, 3):
        expire(cluster, number, bases[1], is_marked=number in marked)
    start(cluster, 1, 2, 3)
    assert_heals(cluster, bases[1])


@pytest.mark.parametrize("kept_from", [0, 1])
def test_what_an_absent_peer_still_has_is_restored(kept_from):
    cluster, bases = stopped_cluster()
    expire(cluster, 1, bases[2], is_marked=True)
    expire(cluster, 2, bases[2], is_marked=False)
    expire(cluster, 3, bases[kept_from], is_marked=False)
    start(cluster, 1, 2)
    pass_time(cluster, 20)
    assert cluster.log(1).is_damaged
    start(cluster, 3)
    assert_heals(cluster, bases[kept_from])


def test_replicas_that_are_all_marked_prove_nothing():
    cluster, bases = stopped_cluster()
    for number in (1, 2, 3):
        expire(cluster, number, bases[1], is_marked=True)
    start(cluster, 1, 2, 3)
    pass_time(cluster, 20)
    assert all(cluster.log(each).is_damaged for each in (1, 2, 3))


@pytest.mark.parametrize("longest", [1, 2])
def test_what_a_marked_peer_still_has_is_not_given_up(longest):
    cluster, bases = stopped_cluster()
    for number in (1, 2, 3):
        expire(cluster, number, bases[1 if number == longest else 2], is_marked=number != 3)
    start(cluster, 1, 2, 3)
    assert_heals(cluster, bases[1])
    assert cluster.log(2).log_start_offset == bases[1]
