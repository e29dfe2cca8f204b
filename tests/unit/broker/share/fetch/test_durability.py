"""Confirmed acknowledgements survive failures, and no record is skipped."""

import asyncio
import select
from pathlib import Path

import pytest

from kavka.broker.share.fetch.in_flight import ACCEPT, REJECT, RELEASE
from kavka.broker.share.state.model import SharePartitionKey
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k76_share_group_heartbeat as k76
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.records.batch import iter_batches
from kavka.storage.directories.meta import BOOT
from kavka.testing import KavkaCluster
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.wire import WireClient
from tests.support.wire_share_consumer import (
    Queue,
    acquired,
    batch,
    only,
    partitions_of,
    port_of,
)

ONE_STATE_PARTITION = {"share.coordinator.state.topic.num.partitions": "1"}


@pytest.mark.parametrize("error", [None, KafkaError(ErrorCode.REQUEST_TIMED_OUT)])
def test_an_acknowledgement_takes_effect_only_when_it_is_stored(broker, queue, monkeypatch, error):
    queue.produce(3)
    one, two = queue.member(), queue.member()
    one.acquire()
    writes = []
    with monkeypatch.context() as patch:
        patch.setattr(broker.parts.share_persister, "write", lambda *call: writes.append(call))
        one.send_acknowledge((0, 2, RELEASE))
        ((_, _, done),) = wait_for("the write", lambda: writes)
    assert two.poll() == []
    assert not select.select([one.socket], [], [], 0)[0]
    broker.parts.loop.call_soon_threadsafe(done, error)
    code = only(one.receive_acknowledge()).error_code
    if error is None:
        assert (code, two.acquire()) == (ErrorCode.NONE, [(0, 2, 2)])
    else:
        assert (code, two.poll()) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, [])
        assert one.acknowledge((0, 2, ACCEPT)) == ErrorCode.NONE


def test_a_lock_that_runs_out_during_a_failing_write_still_expires(
    broker, clock, queue, monkeypatch
):
    queue.produce(3)
    one, two = queue.member(), queue.member()
    one.acquire()
    writes = []
    with monkeypatch.context() as patch:
        patch.setattr(broker.parts.share_persister, "write", lambda *call: writes.append(call))
        one.send_acknowledge((0, 2, ACCEPT))
        ((_, _, done),) = wait_for("the write", lambda: writes)
    assert two.poll() == []
    clock.advance(31)
    broker.parts.loop.call_soon_threadsafe(done, KafkaError(ErrorCode.REQUEST_TIMED_OUT))
    assert only(one.receive_acknowledge()).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
    clock.advance(1)
    assert two.poll() == [(0, 2, 2)]


def test_an_offset_reset_fences_a_session_that_lingers(queue):
    queue.produce(5)
    stale = queue.member()
    stale.acquire()
    queue.initialize(2, state_epoch=2)
    assert stale.acknowledge((0, 4, ACCEPT)) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert queue.member().acquire() == [(2, 4, 1)]


def test_a_new_member_sees_an_offset_reset_although_an_idle_session_lingers(queue):
    queue.produce(5)
    stale = queue.member()
    stale.acquire()
    assert stale.acknowledge((0, 4, ACCEPT)) == ErrorCode.NONE
    queue.initialize(1, state_epoch=2)
    member = queue.member()
    assert member.acquire() == [(1, 4, 1)]
    assert member.acknowledge((1, 4, ACCEPT)) == ErrorCode.NONE


def lead_in(broker, queue, *epochs, following=None):
    """Start these leader epochs, and before them follow another broker in ``following``."""
    partition = broker.parts.replicas.partition(queue.name, 0)

    def change():
        if following is not None:
            partition.become_follower(99, following)
        for epoch in epochs:
            partition.become_leader(epoch)

    broker.parts.loop.call_soon_threadsafe(change)
    wait_for("the new epoch", lambda: partition.leader_epoch == epochs[-1])


def load_as_leader(broker, queue, epoch):
    """Read the share state as the leader of ``epoch`` does before it delivers records."""
    key = SharePartitionKey(queue.name, queue.topic_id, 0)
    read = broker.parts.share_persister.read(key, epoch)
    return asyncio.run_coroutine_threadsafe(read, broker.parts.loop).result()


@pytest.mark.parametrize("epochs", [(1,), (1, 2), (3,)])
def test_locks_survive_new_epochs_of_the_same_leader(broker, queue, epochs):
    queue.produce(5)
    member = queue.member()
    member.acquire()
    lead_in(broker, queue, *epochs)
    assert member.acknowledge((0, 1, ACCEPT)) == ErrorCode.NONE
    queue.produce(1)
    assert member.acquire((2, 2, ACCEPT)) == [(5, 5, 1)]
    with pytest.raises(KafkaError, match="FENCED_LEADER_EPOCH"):
        load_as_leader(broker, queue, epochs[-1] - 1)
    assert member.acquire((3, 4, RELEASE)) == [(3, 4, 2)]


@pytest.mark.parametrize("is_noticed", [True, False])
@pytest.mark.parametrize("acknowledges", [True, False])
def test_locks_end_if_another_broker_has_led(broker, queue, is_noticed, acknowledges):
    queue.produce(5)
    member = queue.member()
    member.acquire()
    if is_noticed:
        lead_in(broker, queue, 2, following=1)
    else:
        load_as_leader(broker, queue, 1)
        lead_in(broker, queue, 2)
    if acknowledges:
        assert member.acknowledge((0, 2, ACCEPT)) != ErrorCode.NONE
    assert queue.member().acquire() == [(0, 4, 1)]


@pytest.fixture
def process(tmp_path):
    broker = BrokerProcess(tmp_path / "data", ONE_STATE_PARTITION).start()
    yield broker
    broker.kill()


def test_record_states_survive_a_kill(process):
    queue = Queue(process.port)
    queue.produce(10)
    member = queue.member()
    member.acquire()
    assert member.acknowledge((0, 1, ACCEPT), (4, 6, REJECT, RELEASE, ACCEPT)) == ErrorCode.NONE
    process.kill()
    process.start()
    assert queue.member().acquire() == [(2, 3, 1), (5, 5, 2), (7, 9, 1)]
    queue.close()


@pytest.mark.parametrize(("kept", "refill"), [(5, 2), (5, 20), (0, 20)])
def test_new_records_at_the_offsets_of_lost_ones_are_delivered(process, kept, refill):
    queue = Queue(process.port)
    queue.produce(5, 5)
    member = queue.member()
    member.acquire()
    assert member.acknowledge((0, 9, ACCEPT)) == ErrorCode.NONE
    process.kill()
    (segment,) = Path(process.data_dir, f"{queue.name}-0").glob("*.log")
    data = segment.read_bytes()
    first_batch = data[: next(iter_batches(data))[1]]
    segment.write_bytes(first_batch if kept else b"")
    Path(process.data_dir, BOOT).write_text("before the power loss")
    process.start()
    with WireClient(process.port) as client:
        client.produce(queue.name, batch(refill))
    assert queue.member().acquire() == [(kept, kept + refill - 1, 1)]
    queue.close()


def join(queue):
    """Join the group with a new connection, and wait for an assignment."""
    member = queue.member()
    beat = k76.ShareGroupHeartbeatRequest(
        group_id=queue.name, member_id=member.member_id, subscribed_topic_names=[queue.name]
    )
    member.call(FindCoordinatorRequest(coordinator_keys=[queue.name]), FindCoordinatorResponse, 4)

    def is_assigned():
        assignment = member.call(beat, k76.ShareGroupHeartbeatResponse, 1).assignment
        return assignment is not None and assignment.topic_partitions

    wait_for("an assignment", is_assigned)
    return member


def test_state_that_a_power_loss_took_is_initialized_again(process):
    queue = Queue(process.port, start=None)
    queue.configure(share_auto_offset_reset="earliest")
    queue.produce(5)
    assert join(queue).acquire() == [(0, 4, 1)]
    process.kill()
    for segment in Path(process.data_dir).glob("__share_group_state-*/*.log"):
        segment.write_bytes(b"")
    Path(process.data_dir, BOOT).write_text("before the power loss")
    process.start()
    member = join(queue)

    def fetch():
        response = member.share_fetch(max_wait_ms=100)
        return not any(each.error_code for each in partitions_of(response)) and acquired(response)

    assert wait_for("the records", fetch, timeout=5) == [(0, 4, 1)]
    assert "WARN  groups: Share state was lost" in process.log()
    queue.close()


def test_a_new_leader_continues_and_other_brokers_point_to_it():
    with KavkaCluster(3, settings=ONE_STATE_PARTITION) as cluster:
        cluster.create_topic("jobs", partitions=1, replication_factor=3)
        ports = {each: port_of(cluster._node(each).embedded.bootstrap) for each in cluster.brokers}
        first = cluster.leader("jobs")
        queue = Queue(ports[first], "jobs")
        queue.produce(10)
        member = queue.member()
        member.acquire()
        assert member.acknowledge((0, 1, ACCEPT), (5, 6, ACCEPT)) == ErrorCode.NONE
        cluster.kill(first)
        replicas = [cluster._node(each).parts.replicas.find("jobs", 0) for each in cluster.brokers]
        wait_for(
            "a new leader",
            lambda: {each.leader_id for each in replicas} == {cluster.leader("jobs")} - {first, -1},
        )
        second = cluster.leader("jobs")
        (follower,) = set(ports) - {first, second}
        lost = queue.member(ports[follower])
        fetched = lost.share_fetch()
        lost.send_acknowledge((2, 4, ACCEPT))
        for response in (fetched, lost.receive_acknowledge()):
            partition = only(response)
            assert partition.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
            assert partition.current_leader.leader_id == second
            assert [(each.node_id, each.port) for each in response.node_endpoints] == [
                (second, ports[second])
            ]
        assert queue.member(ports[second]).acquire() == [(2, 4, 1), (7, 9, 1)]
        queue.close()
