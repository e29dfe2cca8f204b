"""A reassignment keeps the last good copy, and reports truthfully how it is doing."""

import asyncio
from unittest import mock

import pytest

from kavka.cli import moves
from kavka.client.admin import reassignment
from kavka.client.admin.statistics import read_report
from kavka.client.admin.throttles import REPLICAS
from kavka.client.admin.topics import list_topics
from kavka.client.diagnostics.health import assess
from kavka.client.diagnostics.health_checks import Facts
from kavka.management.tasks import reassignment as task
from kavka.management.tasks.job import TaskFailure
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.replicas import move_progress
from tests.simulator.admin import client_of, reassign
from tests.simulator.agreement import stored_config
from tests.simulator.cluster import TP, Cluster
from tests.simulator.replacements import unsynced_offsets, watching_replacements
from tests.simulator.steps import OLD_PROTOCOL, kill, pass_time, produce, start, state

pytestmark = pytest.mark.simulator


def with_two_in_sync(**settings):
    """Return a cluster whose move from 1, 2, 3 to 1, 2, 4 waits for 2. Only 1 and 4 are in sync."""
    cluster = Cluster(machines="abcde", **{"min_insync_replicas": "2", **settings})
    kill(cluster, 2, 3)
    assert reassign(cluster, [1, 2, 4]) == ErrorCode.NONE
    cluster.wait(lambda: cluster.isr() == {1, 4})
    pass_time(cluster, 1)
    produce(cluster, 5)
    return cluster


@pytest.mark.parametrize("down", [(1,), (1, 4), (4, 1)], ids=str)
def test_a_cancellation_does_not_rely_on_a_replica_that_is_down(down):
    cluster = with_two_in_sync()
    kill(cluster, *down)
    assert reassign(cluster, None) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    cluster.nodes[1].replace_disk()
    start(cluster, *down, 3)
    cluster.wait(lambda: cluster.isr() == {1, 3, 4})
    assert reassign(cluster, None) == ErrorCode.NONE
    assert state(cluster).leader == 1
    assert cluster.log(1).log_end_offset == 5


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL], ids=["default", "protocol 2.3"])
def test_a_cancellation_leaves_min_insync_replicas_complete(settings):
    cluster = with_two_in_sync(**settings)
    for target in (None, [1, 2, 5]):
        assert reassign(cluster, target) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    cluster.nodes[1].kill(power=True)
    cluster.wait(lambda: cluster.leads(4))
    assert cluster.log(4).log_end_offset == 5


@pytest.mark.parametrize(("minimum", "target"), [("1", None), ("2", [1]), ("2", [1, 4, 5])])
def test_a_degraded_move_can_be_changed_if_enough_replicas_stay(minimum, target):
    cluster = with_two_in_sync(min_insync_replicas=minimum)
    assert reassign(cluster, target) == ErrorCode.NONE


def test_a_degraded_move_that_has_copied_nothing_can_be_cancelled():
    cluster = Cluster(machines="abcd", min_insync_replicas="2", **OLD_PROTOCOL)
    kill(cluster, 2, 3, 4)
    assert reassign(cluster, [1, 2, 4]) == ErrorCode.NONE
    assert reassign(cluster, None) == ErrorCode.NONE


def test_an_interrupted_command_reports_the_moves_that_continue():
    cluster = with_two_in_sync()
    kill(cluster, 1)
    observer = mock.Mock()
    running = {TP: [1, 2, 4], TP._replace(topic="deleted"): [4]}
    cluster.run(moves._clean_up(client_of(4), running, None, observer))
    (warning,) = observer.warn.call_args.args
    assert "could not be cancelled: 1, such as t-0" in warning


def test_a_cancelled_task_reports_a_move_that_has_continued():
    cluster = with_two_in_sync()
    kill(cluster, 1)
    stored = mock.Mock(parameters={"topics": {"t": {0: [1, 2, 4]}}}, withdrawn={}, checkpoint={})

    async def undo():
        with pytest.raises(TaskFailure, match="could not be cancelled"):
            await task.KIND.undo(mock.Mock(cluster=client_of(4), task=stored, checkpoint={}))

    undoing = cluster.outside.start(undo())
    pass_time(cluster, 2)
    start(cluster, 1, 2)
    cluster.wait(undoing.done)
    undoing.result()


def test_a_task_that_fails_in_its_first_wave_removes_its_throttle(monkeypatch):
    cluster = Cluster(machines="abcd")
    refusal = KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "Not allowed")
    monkeypatch.setattr(reassignment, "submit", mock.AsyncMock(side_effect=refusal))
    stored = mock.Mock(parameters={"topics": {"t": {0: [1, 2, 4]}}, "throttle": 1000}, withdrawn={})
    job = mock.AsyncMock(cluster=client_of(1), task=stored, checkpoint=None)

    async def run():
        with pytest.raises(KafkaError, match="Not allowed"):
            await task.KIND.run(job)

    cluster.run(run())
    assert not stored_config(cluster.zookeeper, "topics", "t").keys() & REPLICAS


def test_a_partition_that_copies_nothing_is_not_throttled():
    cluster = Cluster(4, machines="abcd")
    plan = dict(zip(cluster.tps, ([1, 2, 4], [1, 2, 3], [3, 2, 1], [1, 2]), strict=True))
    cluster.run(reassignment.begin_reassignment(client_of(1), plan, throttle=1000))
    config = stored_config(cluster.zookeeper, "topics", "t")
    assert [config[name] for name in REPLICAS] == ["0:1,0:2,0:3", "0:4"]


def under_replicated(cluster):
    async def check():
        async with client_of(1) as client:
            reports = {n: await read_report(client, n) for n in await client.brokers()}
            facts = Facts(1, [*reports], reports, await list_topics(client), {"t": 1})
        return assess(facts).checks.under_replicated.partitions

    return cluster.run(check())


@pytest.mark.parametrize("mishap", [4, 2], ids=["the move stalls", "an old replica fails"])
def test_a_move_is_not_under_replicated_until(mishap, monkeypatch):
    monkeypatch.setattr(move_progress, "STALL_SECONDS", 6)
    cluster = Cluster(machines="abcd", replica_fetch_max_bytes="1000")
    for _ in range(40):
        assert cluster.produce(bytes(900)) is ErrorCode.NONE
    cluster.run(reassignment.begin_reassignment(client_of(1), {TP: [1, 2, 4]}, throttle=1000))
    pass_time(cluster, 10)
    assert cluster.isr() == {1, 2, 3}
    assert under_replicated(cluster) == []
    kill(cluster, mishap)
    pass_time(cluster, 6 if mishap == 4 else 0)
    assert under_replicated(cluster) == ["t-0"]


def delay_flushes(cluster, number, seconds, monkeypatch):
    """Make a broker's flushes slow."""
    process = cluster.nodes[number].process
    slow = process.broker.logs.flusher
    submit = type(slow)._submit

    def submit_later(flusher, *arguments):
        if flusher is slow:
            process.loop.call_later(seconds, submit, flusher, *arguments)
        else:
            submit(flusher, *arguments)

    monkeypatch.setattr(type(slow), "_submit", submit_later)


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL], ids=["default", "protocol 2.3"])
def test_a_power_loss_after_a_move_takes_no_copied_record(settings):
    cluster = Cluster(machines="abcd", **settings)
    produce(cluster, 20)
    with watching_replacements(cluster.zookeeper, cluster.nodes):
        assert reassign(cluster, [4]) == ErrorCode.NONE
        cluster.wait(lambda: cluster.nodes[1].log(TP) is None)
    cluster.nodes[4].kill(power=True)
    start(cluster, 4)
    cluster.wait(lambda: cluster.leads(4))
    assert cluster.log(4).log_end_offset == 20


@pytest.mark.parametrize("victim", [1, 4], ids=["leader", "new replica"])
def test_a_restart_does_not_skip_the_sync_of_a_copy(victim, monkeypatch):
    cluster = Cluster(machines="abcd")
    produce(cluster, 20)
    delay_flushes(cluster, 4, 8, monkeypatch)
    assert reassign(cluster, [4]) == ErrorCode.NONE
    cluster.wait(lambda: cluster.nodes[4].log(TP) and cluster.log(4).log_end_offset == 20)
    cluster.nodes[victim].kill(power=False)
    cluster.nodes[victim].start()
    cluster.wait(lambda: 4 in cluster.isr(), 60)
    assert not unsynced_offsets(cluster.nodes[4], TP)


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL], ids=["default", "protocol 2.3"])
def test_a_copy_that_continues_after_a_restart_is_synced(settings):
    cluster = Cluster(machines="abcd", replica_fetch_max_bytes="1000", **settings)
    for _ in range(20):
        assert cluster.produce(bytes(900)) is ErrorCode.NONE
    cluster.run(reassignment.begin_reassignment(client_of(1), {TP: [4]}, throttle=1000))
    pass_time(cluster, 1)
    assert 0 < cluster.log(4).log_end_offset < 20
    kill(cluster, 4)
    cluster.nodes[4].start()
    cluster.wait(lambda: 4 in cluster.isr(), 60)
    assert not unsynced_offsets(cluster.nodes[4], TP)


def test_an_old_replica_syncs_if_its_return_ends_a_move():
    cluster = Cluster()
    produce(cluster, 1)
    kill(cluster, 3)
    produce(cluster, 5)
    assert reassign(cluster, [3]) == ErrorCode.NONE
    cluster.nodes[3].start()
    cluster.wait(lambda: 3 in cluster.isr())
    assert not unsynced_offsets(cluster.nodes[3], TP)


def test_a_new_replica_with_a_slow_disk_joins_under_steady_writes(monkeypatch):
    cluster = Cluster(machines="abcd", log_segment_bytes="10000000")

    async def write():
        while True:
            assert await cluster.send(b"record") == ErrorCode.NONE
            await asyncio.sleep(0.02)

    cluster.outside.start(write())
    pass_time(cluster, 1)
    delay_flushes(cluster, 4, 4, monkeypatch)  # beyond the timeouts of followers and producers
    with watching_replacements(cluster.zookeeper, cluster.nodes):
        assert reassign(cluster, [1, 2, 4]) == ErrorCode.NONE
        cluster.wait(lambda: cluster.nodes[3].log(TP) is None, 30)


def test_a_follower_that_returns_waits_for_no_sync():
    cluster = Cluster()
    produce(cluster, 1)
    kill(cluster, 3)
    produce(cluster, 5)
    cluster.nodes[3].start()
    cluster.wait(lambda: 3 in cluster.isr())
    assert unsynced_offsets(cluster.nodes[3], TP)
