"""The requests of a dead process do no harm when they arrive after the next start."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k27_write_txn_markers as k27
from kavka.protocol.messages import k84_read_share_group_state as k84
from kavka.replication import znodes
from kavka.replication.store.base import Delete
from tests.simulator import node, store
from tests.simulator.cluster import TP, Cluster
from tests.simulator.lagging_store import LaggingStore, before_write
from tests.simulator.share_state_caller import KEYS, Caller
from tests.simulator.steps import (
    OLD_PROTOCOL,
    SESSION_TIMEOUT,
    move_controller,
    pass_time,
    produce,
    start,
    start_number,
    state,
    take_down,
)
from tests.simulator.transaction_client import COORDINATOR, LEADER, Client

pytestmark = pytest.mark.simulator

STATE = znodes.state_path(*TP)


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
    land(dead)
    produce(cluster, 5)

    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: state(cluster).leader in (2, 3))
    pass_time(cluster, 3)
    assert cluster.log(3).log_end_offset == 8


def test_a_candidate_does_not_take_the_controllers_place():
    cluster = Cluster()
    move_controller(cluster, 1)
    dead, *others = [stall_at(cluster, number, znodes.CONTROLLER) for number in (2, 1, 3)]
    cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
    cluster.zookeeper.fire_watches()
    cluster.wait(lambda: all(each.waiting for each in (dead, *others)))

    def open_session(*arguments):
        session = LaggingStore(*arguments)
        before_write(session, znodes.CONTROLLER, lambda: land(dead))
        return session

    cluster.nodes[2].store_class = open_session
    cluster.nodes[2].kill(power=False)
    cluster.nodes[2].start()
    cluster.wait(lambda: not dead.is_stalled)
    pass_time(cluster, 1)
    assert cluster.zookeeper.tree.exists(znodes.CONTROLLER).ephemeral_owner != dead.session_id


def test_a_killed_start_does_not_outdate_the_next_one():
    cluster = Cluster()
    take_down(cluster, 2)
    machine, path = cluster.nodes[2], znodes.start_path(2)

    def open_first_session(*arguments):
        session = LaggingStore(*arguments)
        session.on_write = lambda paths: {path, znodes.broker_path(2)} <= paths and session.stall()
        return session

    def open_next_session(*arguments):
        session = LaggingStore(*arguments)
        before_write(session, znodes.log_dirs_path(2), lambda: land(dead))
        return session

    machine.store_class = open_first_session
    machine.start()
    cluster.wait(lambda: machine.process.store and machine.process.store.waiting)
    dead, before = machine.process.store, start_number(cluster, 2)
    machine.kill(power=False)
    machine.store_class = open_next_session
    start(cluster, 2)
    assert not dead.is_stalled
    assert start_number(cluster, 2) == before + 1


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "timed out"])
def test_a_coordinators_marker_does_not_end_the_next_transaction(is_killed):
    client = Client()
    cluster, producer = client.cluster, client.producer
    move_controller(cluster, COORDINATOR)
    assert producer.end(True) is ErrorCode.NONE  # opens the connection for markers
    cluster.wait(lambda: producer.add("t") == [ErrorCode.NONE])
    assert producer.produce("t", b"aborted") is ErrorCode.NONE
    links = cluster.network.hold_requests(COORDINATOR, LEADER)
    assert producer.end(False) is ErrorCode.NONE
    pass_time(cluster, 0.1)
    if is_killed:
        restart_unnoticed(cluster, COORDINATOR)
    cluster.wait(lambda: producer.add("t") == [ErrorCode.NONE])
    cluster.wait(lambda: producer.produce("t", b"committed") is ErrorCode.NONE)

    log = cluster.log(LEADER)
    end = log.log_end_offset
    for link in links:
        link.release()
    pass_time(cluster, 1)
    assert (log.last_stable_offset, log.log_end_offset) == (end - 1, end)
    assert producer.end(True) is ErrorCode.NONE


def test_a_deletion_of_share_state_spares_the_next_state():
    caller = Caller()
    cluster, key = caller.cluster, KEYS[0]
    number = caller.broker.node_id
    caller.run(caller.broker.share_persister.read(key, 0))  # opens the connection
    links = cluster.network.hold_requests(number, caller.coordinator.broker_id)
    caller.broker.loop.start(caller.broker.share_persister.delete([key]))
    pass_time(cluster, 0.1)
    cluster.nodes[number].kill(power=False)
    start(cluster, number)
    caller.broker = cluster.nodes[number].process.broker
    persister = caller.broker.share_persister
    assert caller.run(persister.delete([key])) == {key: None}
    assert caller.run(persister.initialize({key: 7}, 2)) == {key: None}

    for link in links:
        link.release()
    pass_time(cluster, 1)
    assert caller.run(persister.read(key, 0)).start_offset == 7


def imitate(cluster, sender, receiver, request, response_class, version):
    """Send a request with a broker's client id, as a broker of another cluster could."""

    async def send():
        link = await cluster.network.connect(receiver, 10.0, str(sender))
        await link.send(request, response_class, version, 15.0)
        link.close()

    cluster.run(send())


def test_a_live_coordinator_sends_a_dropped_marker_again(caplog):
    client = Client()
    cluster, producer = client.cluster, client.producer
    assert producer.end(True) is ErrorCode.NONE  # opens the connection for markers
    cluster.wait(lambda: producer.add("t") == [ErrorCode.NONE])
    assert producer.produce("t", b"committed") is ErrorCode.NONE
    request = k27.WriteTxnMarkersRequest()
    imitate(cluster, COORDINATOR, LEADER, request, k27.WriteTxnMarkersResponse, 0)

    log = cluster.log(LEADER)
    with caplog.at_level("INFO", "kavka"):
        assert producer.end(True) is ErrorCode.NONE
        cluster.wait(lambda: log.last_stable_offset == log.log_end_offset)
    assert caplog.text.count("has replaced this connection") == 1


def test_a_live_broker_sends_dropped_share_state_again(caplog):
    caller = Caller()
    caller.run(caller.broker.share_persister.read(KEYS[0], 0))  # opens the connection
    ends = caller.broker.node_id, caller.coordinator.broker_id
    request = k84.ReadShareGroupStateRequest()
    imitate(caller.cluster, *ends, request, k84.ReadShareGroupStateResponse, 0)

    with caplog.at_level("INFO", "kavka"):
        caller.acknowledge(range(5))
        caller.wait_for_results(5)
    assert caller.results == [(offset, None) for offset in range(5)]
    assert caplog.text.count("has replaced this connection") == 1
