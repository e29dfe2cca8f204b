"""What a process has sent before its death does no harm when it arrives after the next start."""

import pytest

from kavka.replication import znodes
from tests.simulator import node, store
from tests.simulator.cluster import TP, Cluster
from tests.simulator.lagging_store import LaggingStore
from tests.simulator.steps import (
    OLD_PROTOCOL,
    SESSION_TIMEOUT,
    move_controller,
    pass_time,
    produce,
    state,
)
from tests.simulator.test_late_isr_writes import STATE, before_write

pytestmark = pytest.mark.simulator


@pytest.fixture(autouse=True)
def lagging_servers(monkeypatch):
    monkeypatch.setattr(node, "SimStore", LaggingStore)
    monkeypatch.setattr(store, "SESSION_TIMEOUT", SESSION_TIMEOUT)


def stall_at(cluster, number, path):
    """Make a broker's next write of a znode wait in its ZooKeeper server. Return its session."""
    session = cluster.nodes[number].process.store
    before_write(session, path, session.stall)
    return session


def restart_unnoticed(cluster, number):
    """Kill and start a broker while the others are paused, so that it keeps its leader epochs."""
    others = [each.process.loop for id_, each in cluster.nodes.items() if id_ != number]
    for loop in others:
        loop.pause()
    cluster.nodes[number].kill(power=False)
    cluster.nodes[number].start()
    cluster.wait(lambda: cluster.nodes[number].is_ready)
    for loop in others:
        loop.resume()


def land(session):
    assert session.valid, "its session must outlive the process"
    session.catch_up()


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL], ids=["default", "fixed protocol"])
@pytest.mark.parametrize("arrival", ["before the number", "after the number", "after the start"])
def test_a_leaders_isr_write_admits_no_stale_replica(arrival, settings):
    cluster = Cluster(min_insync_replicas="2", **settings)
    move_controller(cluster, 1)
    cluster.network.block(2, 1)
    produce(cluster, 3)
    assert cluster.isr() == {1, 3}
    dead = stall_at(cluster, 1, STATE)
    cluster.network.admit(2, 1)
    cluster.wait(lambda: dead.waiting)
    cluster.network.block(2, 1)

    def open_session(*arguments):
        session = LaggingStore(*arguments)
        path = znodes.start_path(1) if arrival == "before the number" else znodes.broker_path(1)
        before_write(session, path, lambda: land(dead))
        return session

    if arrival != "after the start":
        cluster.nodes[1].store_class = open_session
    epoch = state(cluster).leader_epoch
    restart_unnoticed(cluster, 1)
    assert state(cluster).leader_epoch == epoch
    if dead.is_stalled:
        land(dead)
    produce(cluster, 5)

    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: state(cluster).leader in (2, 3))
    pass_time(cluster, 3)
    assert cluster.log(3).log_end_offset == 8
