"""A replica whose directory could not be created comes online once its disk has space."""

import errno
import os

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from tests.simulator.admin import create, delete
from tests.simulator.cluster import TP, Cluster

pytestmark = pytest.mark.simulator

NEW = TopicPartition("new", 0)


def no_space(path, *arguments, **options):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)


def offline_replicas(cluster, tp=NEW):
    state = cluster.nodes[1].process.broker.metadata.partition(*tp)
    return set(state.offline_replicas) if state else set()


def create_on_full_disks(cluster, monkeypatch, replicas, full):
    for number in full:
        monkeypatch.setattr(cluster.nodes[number].fs, "mkdir", no_space)
    assert create(cluster, "new", replicas) == ErrorCode.NONE
    cluster.wait(lambda: offline_replicas(cluster) == full)


def test_a_follower_catches_up_and_joins_the_isr(monkeypatch, caplog):
    cluster = Cluster()
    create_on_full_disks(cluster, monkeypatch, [2, 1, 3], {2})
    cluster.wait(lambda: cluster.leads(1, NEW))
    assert cluster.produce(b"a", b"b", tp=NEW) == ErrorCode.NONE
    cluster.world.run(cluster.world.now + 60)
    assert cluster.isr(NEW) == {1, 3}
    assert caplog.text.count("Replicas are offline") == 1
    assert caplog.text.count("LeaderAndIsr not applied") == 1
    monkeypatch.undo()
    cluster.wait(lambda: cluster.isr(NEW) == {1, 2, 3})
    assert cluster.log(2, NEW).log_end_offset == 2
    assert not offline_replicas(cluster)


@pytest.mark.parametrize("replicas", [[2], [2, 3]])
def test_a_partition_without_any_directory_gets_a_leader(monkeypatch, replicas):
    cluster = Cluster()
    create_on_full_disks(cluster, monkeypatch, replicas, set(replicas))
    monkeypatch.undo()
    cluster.wait(lambda: cluster.isr(NEW) == set(replicas) and not offline_replicas(cluster))
    cluster.wait(lambda: any(cluster.leads(number, NEW) for number in replicas))
    [leader] = [number for number in replicas if cluster.leads(number, NEW)]
    assert cluster.produce(b"a", tp=NEW, to=leader) == ErrorCode.NONE


def test_a_deleted_topic_is_not_created_later(monkeypatch):
    cluster = Cluster()
    create_on_full_disks(cluster, monkeypatch, [1, 2], {2})
    delete(cluster, "new")
    monkeypatch.undo()
    cluster.world.run(cluster.world.now + 30)
    assert cluster.nodes[2].log(NEW) is None


def test_a_replica_in_a_failed_directory_stays_offline():
    cluster = Cluster(log_dirs="/one,/two")
    directories = cluster.nodes[2].process.broker.logs.directories
    [home] = [each for each in directories if each.find(TP) is not None]
    cluster.nodes[2].process.stopping = True  # keeps the simulated operator from restarting it
    error = OSError(errno.EIO, os.strerror(errno.EIO))
    cluster.nodes[2].process.loop.call_soon(directories.failed, home, error)
    cluster.wait(lambda: offline_replicas(cluster, TP) == {2})
    cluster.world.run(cluster.world.now + 30)
    assert offline_replicas(cluster, TP) == {2}
    assert cluster.isr() == {1, 3}


def test_a_deletion_that_lacked_space_is_repeated(monkeypatch):
    """On a full copy-on-write volume, even a rename can fail."""
    cluster = Cluster()
    monkeypatch.setattr(cluster.nodes[2].fs, "rename", no_space)
    delete(cluster, "t")
    assert cluster.nodes[2].log(TP) is not None
    monkeypatch.undo()
    cluster.wait(lambda: cluster.zookeeper.tree.exists(znodes.topic_path("t")) is None)
    assert cluster.nodes[2].log(TP) is None
