"""Java's KafkaShareConsumer through a reassignment, poison records and the loss of share state."""

import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.storage.directories.meta import BOOT
from tests.cluster.kafka_cluster import running_cluster
from tests.java import own_command
from tests.support.broker_process import running_broker, wait_for
from tests.support.wire import WireClient
from tests.support.wire_share_consumer import Queue
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.java, pytest.mark.long, needs_zookeeper]

SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}


class Worker:
    """A running ``ShareWorker.java``."""

    def __init__(self, process):
        self._process = process

    def run(self, command):
        print(command, file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, "the worker has exited"
        return line.split()

    def receive(self):
        """Wait for records, and return the delivery count by (partition, offset)."""
        words = wait_for("records", lambda: self.run("poll"), timeout=15)
        records = [tuple(map(int, word.split(":"))) for word in words]
        return {(partition, offset): count for partition, offset, count in records}


@contextmanager
def working(bootstrap, queue):
    queue.configure(share_auto_offset_reset="earliest", share_record_lock_duration_ms=60_000)
    line = own_command("ShareWorker", bootstrap, queue.name)
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:
        try:
            yield Worker(java)
        finally:
            java.kill()
            queue.close()


def reassign(cluster, topic, replicas):
    partition = k45.ReassignablePartition(partition_index=0, replicas=replicas)
    request = k45.AlterPartitionReassignmentsRequest(
        timeout_ms=30_000, topics=[k45.ReassignableTopic(name=topic, partitions=[partition])]
    )
    with WireClient(cluster.controller().port) as client:
        client.call(request, k45.AlterPartitionReassignmentsResponse, 0)
    wait_for(
        "the reassignment",
        lambda: cluster.metadata().topics[topic].partitions[0].replicas == replicas,
    )


def test_a_worker_keeps_its_locks_while_a_follower_is_replaced(zookeeper, tmp_path):
    with running_cluster(zookeeper, tmp_path, 3, SETTINGS) as cluster:
        cluster.create("jobs", 1, 2)
        leader = cluster.leader("jobs")
        (spare,) = cluster.members.keys() - cluster.isr("jobs")
        queue = Queue(leader.port, "jobs", start=None)
        queue.produce(3)
        with working(cluster.bootstrap, queue) as worker:
            assert len(worker.receive()) == 3
            reassign(cluster, "jobs", [leader.broker_id, spare])
            assert worker.run("ACCEPT") == []
            queue.produce(1)
            assert worker.receive() == {(0, 3): 1}


def test_only_the_poison_record_is_archived(tmp_path):
    with running_broker(tmp_path / "data", SETTINGS) as broker:
        queue = Queue(broker.port, partitions=3, start=None)
        for index in range(3):
            queue.produce(4, partition=index)
        poison, attempts = (1, 0), 0
        healthy = {(index, offset) for index in range(3) for offset in range(4)} - {poison}
        with working(broker.bootstrap, queue) as worker:
            while healthy or attempts < 5:
                records = worker.receive()
                if poison in records:  # a worker that fails on it returns all of its records
                    attempts = records[poison]
                else:
                    healthy -= records.keys()
                assert worker.run("RELEASE" if poison in records else "ACCEPT") == []


def test_a_worker_continues_after_another_broker_has_lost_the_share_state(zookeeper, tmp_path):
    with running_cluster(zookeeper, tmp_path, 3, SETTINGS) as cluster:
        cluster.create("jobs", 1, 3)
        queue = Queue(cluster.leader("jobs").port, "jobs", start=None)
        queue.produce(3)
        with working(cluster.bootstrap, queue) as worker:
            assert len(worker.receive()) == 3
            coordinator = cluster.coordinator("jobs")
            victim = next(
                each
                for each in cluster.running
                if each not in (coordinator, cluster.leader("jobs"))
            )
            reassign(cluster, "__share_group_state", [victim.broker_id])
            assert worker.run("ACCEPT") == []
            victim.kill()
            for segment in Path(victim.data_dir).glob("__share_group_state-*/*.log"):
                segment.write_bytes(b"")
            Path(victim.data_dir, BOOT).write_text("before the power loss")
            victim.start()
            wait_for("the warning", lambda: "Share state was lost" in coordinator.log(), timeout=10)
            queue.produce(1)
            # The leader learns of the new state epoch when its next write is fenced.
            assert worker.receive() == {(0, 3): 1}
            assert worker.run("ACCEPT") != []
            assert len(worker.receive()) == 4
            assert worker.run("ACCEPT") == []
