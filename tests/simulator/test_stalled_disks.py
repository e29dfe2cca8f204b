"""Brokers whose event loop runs while the threads that wait for the disk hang."""

import asyncio
import errno
from collections.abc import Callable
from functools import partial

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create
from kavka.replication.znodes import TopicNode
from kavka.storage.directories.departures import Renames
from tests.simulator.cluster import TP, Cluster
from tests.simulator.world import Loop, SimWorkers

pytestmark = pytest.mark.simulator


class StallingCluster(Cluster):
    """A cluster in which no thread of the ``stalled`` brokers finishes a job."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **settings: str) -> None:
        super().__init__(log_retention_ms="-1", replica_lag_time_max_ms="30000", **settings)
        self.stalled: set[int] = set()
        self.delay = 0.0  # of every job
        submit, run_in_executor = SimWorkers.submit, Loop.run_in_executor

        async def later(start: Callable):
            await asyncio.sleep(self.delay)
            loop = asyncio.get_running_loop()
            while any(self.nodes[each].process.loop is loop for each in self.stalled):
                await asyncio.sleep(0.5)
            future = start()
            return future and await future

        def delayed(method: Callable) -> Callable:
            return lambda *args: asyncio.create_task(later(partial(method, *args)))

        monkeypatch.setattr(SimWorkers, "submit", delayed(submit))
        monkeypatch.setattr(Loop, "run_in_executor", delayed(run_in_executor))

    def pass_time(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def write(self, path: str, data: bytes = b"") -> None:
        self.zookeeper.tree.create(Create(path, data), 0)
        self.zookeeper.fire_watches()
        self.pass_time(1)

    def create(self, topic: str, replicas: list[int]) -> TopicPartition:
        node = TopicNode(topic.ljust(16).encode(), {0: replicas})
        self.write(znodes.topic_path(topic), znodes.encode_topic(node))
        return TopicPartition(topic, 0)

    def has_topic(self, topic: str) -> bool:
        return self.zookeeper.tree.exists(znodes.topic_path(topic)) is not None


@pytest.fixture
def start(monkeypatch):
    def start_cluster(**settings: str) -> StallingCluster:
        cluster = StallingCluster(monkeypatch, min_insync_replicas="2", **settings)
        assert cluster.produce(b"first") is ErrorCode.NONE
        return cluster

    return start_cluster


def test_a_stalled_leader_hands_over_what_others_can_lead_every_time(start) -> None:
    cluster = start(log_flush_interval_messages="1")
    alone = cluster.create("alone", [1])
    assert cluster.produce(b"only here", tp=alone) is ErrorCode.NONE
    for _ in range(2):
        cluster.stalled = {1}
        assert cluster.produce(b"waits") is ErrorCode.REQUEST_TIMED_OUT
        cluster.wait(lambda: cluster.leads(2), 25)
        cluster.wait(lambda: not cluster.leads(1), 0.1)
        assert cluster.produce(b"continues", to=2) is ErrorCode.NONE
        cluster.pass_time(20)
        assert cluster.isr() == {2, 3}
        assert cluster.controller() in {2, 3}
        assert cluster.leads(1, alone)
        cluster.stalled = set()
        cluster.wait(lambda: cluster.isr() == {1, 2, 3} and cluster.replicas_match())
        cluster.zookeeper.elect([TP])
        cluster.wait(lambda: cluster.leads(1))
        assert cluster.produce(b"back") is ErrorCode.NONE


def test_leaders_stay_if_all_disks_stall(start) -> None:
    cluster = start(log_flush_interval_messages="1")
    controller = cluster.controller()
    cluster.stalled = {1, 2, 3}
    for number in cluster.nodes:
        cluster.outside.start(
            cluster.send(b"x", tp=cluster.create(f"t{number}", [number]), to=number)
        )
    cluster.pass_time(60)
    cluster.stalled = set()
    cluster.pass_time(10)
    assert cluster.nodes[1].partition(TP).leader_epoch == 0
    assert cluster.controller() == controller


def test_leaders_move_at_most_once_if_brokers_notice_a_common_stall_one_by_one(start) -> None:
    cluster = start(log_flush_interval_messages="1")
    alone = cluster.create("alone", [1])
    cluster.pass_time(10)
    cluster.stalled = {1, 2, 3}
    cluster.produce(b"waits", tp=alone)
    cluster.pass_time(90)
    assert sum(map(cluster.leads, cluster.nodes)) == 1
    assert max(each.partition(TP).leader_epoch for each in cluster.nodes.values()) <= 1


def test_a_frozen_broker_does_not_blame_its_disk(start, caplog) -> None:
    cluster = start(log_flush_interval_messages="1")
    cluster.stalled = {1}
    cluster.produce(b"waits")
    for loop in cluster.world.loops:
        loop.pause()
    cluster.pass_time(60)
    for loop in cluster.world.loops:
        loop.resume()
    cluster.pass_time(5)
    assert "stopped responding" not in caplog.text
    cluster.wait(lambda: "stopped responding" in caplog.text)


def test_a_deletion_on_a_stalled_disk_does_not_block_later_controller_requests(start) -> None:
    cluster = start()
    victim = max({2, 3} - {cluster.controller()})
    cluster.stalled = {victim}
    cluster.write(znodes.delete_topic_path("t"))
    later = cluster.create("later", [victim])
    cluster.wait(lambda: cluster.leads(victim, later), 5)
    cluster.pass_time(40)
    assert cluster.has_topic("t")  # a power loss could still bring the log back
    cluster.stalled = set()
    cluster.wait(lambda: not cluster.has_topic("t"))


def test_a_deletion_ends_although_every_sync_misses_the_deadline(start) -> None:
    cluster = start()
    cluster.delay = 5
    cluster.write(znodes.delete_topic_path("t"))
    cluster.wait(lambda: not cluster.has_topic("t"))


@pytest.mark.parametrize("is_reassigned", [False, True], ids=["deleted", "reassigned"])
@pytest.mark.parametrize("is_offline", [False, True], ids=["stalled", "offline"])
def test_a_failed_deletion_ends_when_the_disk_responds(start, is_offline, is_reassigned) -> None:
    cluster = start(log_dirs="/data,/more", log_flush_interval_messages="1")
    victim = max({2, 3} - {cluster.controller()})
    node = cluster.nodes[victim]
    logs = node.process.broker.logs
    home = logs.directory_of(TP)
    disk = logs.directories.disk_of(home.path)
    cluster.stalled = {victim}
    if is_offline:
        node.process.stop = node.process.loop.create_future  # postpones the operator's restart
        node.process.loop.call_soon(logs.directories.failed, home, OSError(errno.EIO, "failed"))
    cluster.produce(b"second")
    cluster.wait(lambda: victim not in cluster.isr() and (is_offline or disk.is_stalled), 60)
    if is_reassigned:
        cluster.zookeeper.reassign({TP: sorted({1, 2, 3} - {victim})})
    else:
        cluster.write(znodes.delete_topic_path("t"))
    cluster.pass_time(15)
    assert node.log(TP) is not None and cluster.has_topic("t")
    cluster.stalled = set()
    cluster.wait(lambda: node.log(TP) is None and cluster.has_topic("t") == is_reassigned)


def test_a_deletion_on_a_dead_disk_is_retried_less_and_less_often(start, monkeypatch) -> None:
    cluster = start(log_dirs="/data,/more")
    node = cluster.nodes[max({2, 3} - {cluster.controller()})]
    logs, attempts = node.process.broker.logs, []

    def fail(*_):
        attempts.append(cluster.world.now)
        raise OSError(errno.EROFS, "Read-only file system")

    node.process.stop = node.process.loop.create_future  # postpones the operator's restart
    failure = OSError(errno.EIO, "failed")
    node.process.loop.call_soon(logs.directories.failed, logs.directory_of(TP), failure)
    monkeypatch.setattr(Renames, "_rename_offline", fail)
    cluster.wait(lambda: len(cluster.isr()) == 2, 60)
    cluster.write(znodes.delete_topic_path("t"))
    cluster.pass_time(160)
    assert 3 <= len(attempts) <= 6
