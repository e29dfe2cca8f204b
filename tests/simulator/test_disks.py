"""Directed tests of disks that fill up, fail or lose writes at a critical moment."""

import errno

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create
from kavka.storage.directories.meta import boot_id
from kavka.storage.log.fetch_slice import FetchSlice
from tests import encryption
from tests.simulator.cluster import Cluster
from tests.simulator.node import Node
from tests.simulator.scenario import Plan, Simulation

pytestmark = pytest.mark.simulator


def stop(cluster: Cluster, node: Node) -> None:
    cluster.wait(node.process.loop.start(node.process.stop()).done)


def test_a_broker_starts_on_a_full_disk_and_replicates_once_there_is_space() -> None:
    cluster = Cluster()
    cluster.produce(b"a")
    node = cluster.nodes[3]
    stop(cluster, node)
    node.fs.unlink("/data/t-0/partition.metadata")  # as if the disk had been too full for it
    node.fill_disk()
    node.start()
    cluster.wait(lambda: node.is_ready and cluster.isr() == {1, 2, 3})
    node.free_disk()
    assert cluster.produce(b"b") is ErrorCode.NONE
    assert cluster.log(3).log_end_offset == 2


def test_a_broker_that_cannot_load_its_only_directory_does_not_register() -> None:
    cluster = Cluster()
    cluster.produce(b"a")
    node = cluster.nodes[3]
    node.kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    registered = []
    cluster.zookeeper.on_write = registered.append
    node.fill_disk()  # so the indexes cannot be rebuilt
    node.start()
    cluster.wait(lambda: any("cannot start" in note for note in cluster.world.trace))
    assert "/data is offline: No space left" in "".join(cluster.world.trace)
    assert 3 not in registered
    node.free_disk()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})


@pytest.mark.parametrize("call", [1, 2])
def test_a_failing_disk_does_not_affect_reading_the_boot_id(call: int) -> None:
    """Otherwise the next kill would count as a power loss that the nemesis did not plan."""
    node = Cluster().nodes[1]
    node.kill(power=False)
    node.fs.failures[node.fs.calls + call] = errno.EIO
    assert boot_id(node.fs) == b"1"
    with pytest.raises(OSError, match="Input/output error"):
        node.fs.listdir("/data")


def test_a_deleted_topic_does_not_reappear_after_a_power_loss() -> None:
    cluster = Cluster(log_flush_interval_messages="1")
    cluster.produce(b"a")
    zookeeper = cluster.zookeeper
    zookeeper.tree.create(Create(znodes.delete_topic_path("t"), b""), zookeeper.now_ms())
    zookeeper.fire_watches()
    cluster.wait(lambda: zookeeper.tree.exists(znodes.topic_path("t")) is None)
    for node in cluster.nodes.values():
        for _ in range(20):
            assert "t-0" not in node.fs.crash(cluster.world.random).listdir("/data")


def test_a_delayed_fetch_gets_a_storage_error_for_unreadable_encrypted_records(monkeypatch) -> None:
    cluster = Cluster(
        log_encryption_enable="true",
        log_encryption_key_location=encryption.ONE,
        min_insync_replicas="1",
    )
    for number in (2, 3):
        cluster.nodes[number].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    waiting = cluster.outside.start(cluster.fetch(1, 0, "", 5000))
    cluster.world.run(cluster.world.now + 0.5)

    def fail(chunk: FetchSlice) -> memoryview:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(FetchSlice, "view", fail)
    assert cluster.produce(b"a") is ErrorCode.NONE
    cluster.wait(waiting.done)
    assert waiting.result().error_code == ErrorCode.KAFKA_STORAGE_ERROR


def test_a_coordinator_whose_disk_fails_while_loading_is_replaced(monkeypatch) -> None:
    simulation = Simulation(1, Plan(1, None, 2, coordinated=True))
    simulation._begin()
    groups = TopicPartition(GROUP_METADATA_TOPIC, 0)
    view, failed = FetchSlice.view, []

    def fail_once(chunk: FetchSlice) -> memoryview:
        if GROUP_METADATA_TOPIC in chunk.file.path and not failed:
            failed.append(chunk)
            raise OSError(errno.EIO, "Input/output error")
        return view(chunk)

    monkeypatch.setattr(FetchSlice, "view", fail_once)
    simulation.nodes[simulation.zookeeper.state(groups).leader].kill(power=False)
    simulation._until("the next coordinator loads", 20, lambda: bool(failed))
    simulation.nemesis.heal()
    simulation._recover()  # offsets are committed again


def test_a_coordinator_resigns_when_its_log_directory_fails() -> None:
    """The broker survives on its other directory, and gets no request to become a follower."""
    simulation = Simulation(1, Plan(1, None, 2, coordinated=True, directories=2))
    simulation._begin()
    groups = TopicPartition(GROUP_METADATA_TOPIC, 0)
    node = simulation.nodes[simulation.zookeeper.state(groups).leader]
    process, resigned = node.process, []
    process.broker.replicas.subscribe_leadership(groups.topic, lambda *_: None, resigned.append)
    health = node.log(groups).health
    process.loop.call_soon(health.handle_error, OSError(errno.EIO, "broken"), "read")
    simulation.world.run(simulation.world.now + 0.01)
    assert resigned == [0]
