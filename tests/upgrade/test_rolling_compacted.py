"""A rolling upgrade under compaction is as uneventful as a rolling restart.

Run it with ``-s`` to see the longest wait of a write and of an offset commit.
"""

import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from tests import encryption
from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import wait_for
from tests.support.releases import PREVIOUS_RELEASE, launch_release, unpack
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, needs_zookeeper]

TOPICS = ("table", "__consumer_offsets")
SETTINGS = {
    "log.cleaner.backoff.ms": "500",
    "log.cleaner.min.cleanable.ratio": "0.01",
    "log.segment.bytes": "1048576",
    "offsets.topic.segment.bytes": "1048576",
}


class Load:
    """A client that updates and deletes keys, and commits offsets."""

    def __init__(self, bootstrap):
        self.settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.table = {}
        self.longest = {"write": 0.0, "commit": 0.0}
        self.ending = threading.Event()

    def write(self):
        producer = Producer({**self.settings, "enable.idempotence": True})
        errors = set()
        for turn in self._turns("write"):
            for number in range(60):
                key = b"%d" % number
                value = None if (turn + number) % 20 == 0 else (b"%d" % turn).ljust(2000)
                producer.produce("table", value, key, on_delivery=lambda e, _: errors.add(e))
                self.table[key] = value
            assert producer.flush(120) == 0 and errors == {None}

    def commit(self):
        with closing(Consumer({**self.settings, "group.id": "g"})) as consumer:
            for turn in self._turns("commit"):
                offsets = [TopicPartition("table", each, turn, "m" * 4000) for each in range(3)]
                wait_for("a commit", lambda offsets=offsets: _commits(consumer, offsets), 120)

    def _turns(self, kind):
        turn = 0
        while not self.ending.wait(0.05):
            began = time.monotonic()
            yield (turn := turn + 1)
            self.longest[kind] = max(self.longest[kind], time.monotonic() - began)


def read_table(client_settings, topic, partitions):
    settings = {**client_settings, "group.id": "reader", "enable.partition.eof": True}
    table, ended = {}, set()
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, each, 0) for each in range(partitions)])
        while len(ended) < partitions:
            record = consumer.poll(60)
            if record.error():
                ended.add(record.partition())
            else:
                table[record.key()] = record.value()
    return table


def _commits(consumer, offsets):
    with suppress(KafkaException):  # the coordinator is moving
        return consumer.commit(offsets=offsets, asynchronous=False)


def await_cleanings(member):
    """Wait until a broker has compacted records of both topics that are yet to be written."""
    before = len(member.log())
    for name in ("table-0", "__consumer_offsets"):
        line = f"Log cleaning finished partition={name}"
        wait_for("compaction", lambda line=line: member.log()[before:].count(line) > 1, 120)


def roll(cluster):
    await_cleanings(cluster[1])
    for member in cluster.members.values():
        assert member.stop() == 0
        await_cleanings(cluster.running[0])
        member.start()
        for topic in TOPICS:
            cluster.wait_for_isr(topic, 3, 120)


@pytest.mark.parametrize("version", ["previous release", "this version"])
def test_no_compacted_log_is_copied_again(version, tmp_path):
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper, ThreadPoolExecutor() as pool:
        cluster = Cluster(zookeeper, tmp_path, 3, SETTINGS)
        load = Load(cluster.bootstrap)
        source = unpack(PREVIOUS_RELEASE, tmp_path) if version == "previous release" else None
        try:
            for member in cluster.members.values():
                launch_release(member, source) if source else member.launch()
                member.await_ready()
            cluster.wait_for_brokers(cluster.members)
            cluster.create("table", cleanup_policy="compact", min_insync_replicas="2")
            clients = [pool.submit(load.write), pool.submit(load.commit)]
            roll(cluster)
            load.ending.set()
            for client in clients:
                client.result()
            print(f"{version}: the longest waits in seconds were {load.longest}")
            assert read_table(load.settings, "table", 3) == load.table
            for member in cluster.running:
                assert "copy a log again" not in member.log()
        finally:
            load.ending.set()
            cluster.stop()


class Tables:
    """A plain and an encrypted compacted topic, which one transactional producer writes."""

    topics = ("plain", "encrypted")

    def __init__(self, cluster):
        self.cluster = cluster
        self.settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        for topic in self.topics:
            is_encrypted = str(topic == "encrypted").lower()
            cluster.create(topic, 1, cleanup_policy="compact", encryption_enable=is_encrypted)
        self.producer = Producer({**self.settings, "transactional.id": "writer"})
        self.producer.init_transactions(120)
        self.expected = {}

    def write(self):
        """Commit and abort records, and wait until compaction has removed the first batches."""
        logged = {member: len(member.log()) for member in self.cluster.running}
        serial = b"%d" % len(self.expected)
        busy = [(b"busy", serial.ljust(600_000))] * 2
        committed = [*busy, (serial, b"kept"), (b"deleted", serial), (b"deleted", None)]
        self._transact(committed, self.producer.commit_transaction)
        self._transact([(serial, b"aborted"), busy[0]], self.producer.abort_transaction)
        self.expected.update(committed)

        def are_compacted():
            return all(
                f"Log cleaning finished partition={topic}" in member.log()[before:]
                for member, before in logged.items()
                for topic in self.topics
            )

        wait_for("compaction", are_compacted, 120)

    def _transact(self, pairs, end):
        self.producer.begin_transaction()
        for key, value in pairs:
            for topic in self.topics:
                self.producer.produce(topic, value, key)
        assert self.producer.flush(120) == 0
        end(120)

    def upgrade(self, member, *, has_new_disk):
        """Restart a broker as this version, with writes in between."""
        assert member.stop() == 0
        if has_new_disk:
            shutil.rmtree(member.data_dir)
        self.write()
        member.start()
        for topic in (*self.topics, "__transaction_state"):
            self.cluster.wait_for_isr(topic, 3, 120)
        for topic in self.topics:
            assert read_table(self.settings, topic, 1) == self.expected


def test_copies_between_the_versions_survive_an_upgrade(tmp_path):
    settings = {**SETTINGS, "log.encryption.key.location": encryption.ONE}
    release = unpack(PREVIOUS_RELEASE, tmp_path)
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper:
        cluster = Cluster(zookeeper, tmp_path, 3, settings)
        try:
            for member in cluster.members.values():
                launch_release(member, release)
                member.await_ready()
            cluster.wait_for_brokers(cluster.members)
            tables = Tables(cluster)
            tables.write()
            # The first broker copies from the previous release, and the last from this version.
            for number, member in cluster.members.items():
                tables.upgrade(member, has_new_disk=number != 2)
            for complaint in ("copy a log again", "Truncated committed", "damaged", "are missing"):
                assert complaint not in cluster.logs()
        finally:
            cluster.stop()
