"""Steps and checks for tests that restore disks or ZooKeeper in a simulated cluster."""

import errno

import pytest

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create, SetData
from kavka.replication.znodes import TopicNode
from tests.simulator.clients import values_of
from tests.simulator.cluster import TP, Cluster
from tests.simulator.restores import run_recover
from tests.simulator.steps import start

ALL = (1, 2, 3)


def write_znode(cluster: Cluster, path: str, data: bytes = b"") -> None:
    zookeeper = cluster.zookeeper
    if zookeeper.tree.exists(path):
        zookeeper.tree.set(SetData(path, data), zookeeper.now_ms())
    else:
        zookeeper.tree.create(Create(path, data), zookeeper.now_ms())
    zookeeper.fire_watches()


def create(cluster: Cluster, tp: TopicPartition, topic_id: bytes, replicas=ALL) -> None:
    body = znodes.encode_topic(TopicNode(topic_id * 16, {0: replicas}))
    write_znode(cluster, znodes.topic_path(tp.topic), body)
    cluster.wait(lambda: any(cluster.nodes[n].is_up and cluster.leads(n, tp) for n in replicas))


def delete(cluster: Cluster, topic: str) -> None:
    write_znode(cluster, znodes.delete_topic_path(topic))
    cluster.wait(lambda: not cluster.zookeeper.tree.exists(znodes.topic_path(topic)))


def settle(cluster: Cluster) -> None:
    cluster.world.run(cluster.world.now + 1)


def strays(cluster: Cluster, number: int) -> list[str]:
    names = cluster.nodes[number].fs.listdir("/data")
    return sorted(name.partition(".")[0] for name in names if name.endswith("-stray"))


def values(cluster: Cluster, number: int, tp: TopicPartition = TP) -> list[bytes]:
    log, found = cluster.log(number, tp), []
    while len(found) < log.log_end_offset:
        chunk = log.read(len(found), 1 << 20, log.log_end_offset)
        found += [value for _, value in values_of(bytes(chunk.view()))]
    return found


def refusal(cluster: Cluster, number: int) -> str:
    """Start a broker that must not start, and return its error message."""
    node, seen = cluster.nodes[number], len(cluster.world.trace)
    node.start()
    cluster.world.run(cluster.world.now + 4)
    assert not node.is_ready
    node.kill(power=False)
    return next(line for line in cluster.world.trace[seen:] if "cannot start" in line)


def recover(cluster: Cluster, brokers=ALL) -> str:
    lines = [line for number in brokers for line in run_recover(cluster.nodes[number], brokers)]
    start(cluster, *brokers)
    return "\n".join(lines)


def wait_until_in_sync(cluster: Cluster, tp: TopicPartition = TP) -> None:
    cluster.wait(lambda: cluster.isr(tp) == set(ALL) and cluster.replicas_match(tp))


def stop(cluster: Cluster, *numbers: int) -> None:
    for node in map(cluster.nodes.get, numbers):
        node.process.loop.start(node.process.stop())
        cluster.wait(lambda node=node: not node.is_up)


def start_on_a_full_disk(cluster: Cluster, number: int, *, copies_on_write: bool) -> None:
    node = cluster.nodes[number]

    def no_space(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    node.fill_disk()
    with pytest.MonkeyPatch.context() as patch:
        if copies_on_write:
            patch.setattr(node.fs, "pwrite", no_space)
        start(cluster, number)
    node.free_disk()
