"""The invariant that a replacement is on disk before a reassignment deletes the original."""

from contextlib import contextmanager
from unittest import mock

from kavka.protocol.records.batch import HEADER_SIZE, MAGIC_OFFSET, read_header
from kavka.protocol.topics import TopicPartition
from kavka.replication.partitions.partition import Partition
from kavka.replication.replicas.replica_manager import ReplicaManager
from tests.simulator.agreement import stored_partitions


class _Copies:
    """The new replicas, each with the offset that was committed when it began to copy."""

    def __init__(self, zookeeper, nodes):
        self._zookeeper = zookeeper
        self._nodes = nodes
        self._committed = {}  # by partition, topic id and broker

    def note_follower(self, tp, number):
        stored = stored_partitions(self._zookeeper).get(tp)
        if stored is None or stored.state is None:
            return
        is_copying = number in stored.adding and number not in stored.state.isr
        leader = self._nodes.get(stored.state.leader)
        if is_copying and leader and (source := leader.log(tp)) is not None:
            self._committed.setdefault((tp, stored.topic_id, number), source.high_watermark)

    def check_deletion(self, tp, number):
        stored = stored_partitions(self._zookeeper).get(tp)
        if stored is None or stored.state is None:
            return
        self._committed.pop((tp, stored.topic_id, number), None)
        for successor in set(stored.state.isr).difference(stored.adding):
            committed = self._committed.pop((tp, stored.topic_id, successor), 0)
            node = self._nodes[successor]
            if committed and min(unsynced_offsets(node, tp), default=committed) < committed:
                node.world.violation(
                    f"broker {number} deletes {tp} before broker {successor} has synced its copy"
                )


@contextmanager
def watching_replacements(zookeeper, nodes):
    """Check the new replicas of a partition whenever a broker deletes its own."""
    copies = _Copies(zookeeper, nodes)
    follow, stop = Partition.become_follower, ReplicaManager.stop_partition

    def note_and_follow(partition, *arguments):
        copies.note_follower(partition.topic_partition, partition.node_id)
        follow(partition, *arguments)

    def check_and_stop(replicas, topic, index, *, delete):
        if delete:
            copies.check_deletion(TopicPartition(topic, index), replicas.node_id)
        stop(replicas, topic, index, delete=delete)

    with (
        mock.patch.object(Partition, "become_follower", note_and_follow),
        mock.patch.object(ReplicaManager, "stop_partition", check_and_stop),
    ):
        yield


def unsynced_offsets(node, tp):
    """Return the base offsets of a replica's batches that a power loss could take."""
    cached = _offsets(node, tp, lambda directory: directory.names, lambda file: file.content())
    durable = _offsets(node, tp, lambda directory: directory.disk, lambda file: file.disk)
    return set(cached).difference(durable)


def _offsets(node, tp, entries, content):
    for path in node.settings["log.dirs"].split(","):
        disk = node.fs.root.names.get(path.removeprefix("/"))
        for name, directory in entries(disk).items() if disk else ():
            is_future = name.startswith(f"{tp}.") and name.endswith("-future")
            if name == str(tp) or is_future:
                for file_name, file in entries(directory).items():
                    if file_name.endswith(".log"):
                        yield from _base_offsets(content(file))


def _base_offsets(data):
    position = 0
    while position + HEADER_SIZE <= len(data) and data[position + MAGIC_OFFSET] == 2:
        header = read_header(data, position)
        yield header.base_offset
        position += header.size
