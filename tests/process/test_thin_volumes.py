"""Real file systems on a thinly provisioned disk, whose pool is exhausted for a moment.

The volume accepts writes, and fails their syncs. Mounting it again shows what reached the disk.
"""

import asyncio
import logging
import os
import resource
import shutil
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.audit.chain import verify
from kavka.audit.files import IS_CHANGE, AuditFile
from kavka.client.copy.manifest import Manifest
from kavka.client.copy.store import Store
from kavka.config.option import ConfigError
from kavka.management.instances import zookeeper
from kavka.protocol import topics
from kavka.protocol.records.batch import Record, build_batch
from kavka.replication.store.base import Create, StoreUnavailable
from kavka.replication.store.tree import Tree
from kavka.storage.encryption.keys import LOCATION
from tests.cluster.kafka_cluster import Cluster
from tests.encryption import ONE, TWO
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.cli import run
from tests.support.confluent import create
from tests.support.volumes import drop_cache, pool_exhausted, thin
from tests.support.zookeeper import needs_zookeeper, running_zookeeper
from tests.unit.storage.manager_support import Disks

SYNCED = {"flush.messages": "1"}
FAILED_WRITE = "No space left|Input/output error"
LONG_KINDS = [pytest.param(each, marks=pytest.mark.long) for each in ("xfs", "btrfs")]


@pytest.fixture(params=["ext4", *LONG_KINDS])
def volume(request, tmp_path):
    with thin(request.param, tmp_path) as path:
        yield path


# -- records ------------------------------------------------------------------------------------


class Writer:
    """An idempotent producer that outlives the failure, and retries what it has sent."""

    def __init__(self, bootstrap, partitions):
        self.partitions = partitions
        self.acknowledged = set()
        self._sent = 0
        own = {"enable.idempotence": True, "reconnect.backoff.max.ms": 200, "log_level": 0}
        self._producer = Producer({"bootstrap.servers": bootstrap} | own)

    def send(self):
        for _ in range(max(100, 20 * self.partitions)):
            self._sent += 1
            value, partition = b"%01000d" % self._sent, self._sent % self.partitions
            self._producer.produce("t", value, partition=partition, on_delivery=self._delivered)

    def _delivered(self, error, message):
        assert error is None
        self.acknowledged.add(message.value())

    def send_until_offline(self, broker):
        def has_failed():
            if not self._producer.flush(0.1):
                self.send()
            return "Log directory offline" in broker.log()

        wait_for("a failed sync", has_failed)

    def finish(self):
        self.send()
        assert not self._producer.flush(120)
        assert len(self.acknowledged) == self._sent

    def assert_readable(self, bootstrap):
        own = {"group.id": "reader", "enable.partition.eof": True, "check.crcs": True}
        consumer = Consumer({"bootstrap.servers": bootstrap} | own)
        consumer.assign([TopicPartition("t", index, 0) for index in range(self.partitions)])
        values, ended = [], set()
        while len(ended) < self.partitions and (message := consumer.poll(30)) is not None:
            if message.error():
                ended.add(message.partition())
            else:
                values.append(message.value())
        consumer.close()
        assert len(self.acknowledged - {*values}) == 0
        assert len(values) == len(self.acknowledged)


def make_writable(volume):
    """Mount btrfs again if the failure has hit one of its commits, which leaves it read-only."""
    if volume.name == "btrfs" and os.statvfs(volume).f_flag & os.ST_RDONLY:
        drop_cache(volume)


@pytest.fixture
def broker(volume, tmp_path):
    broker = BrokerProcess(volume / "data")
    broker.log_path = tmp_path / "broker.log"
    try:
        yield broker.start()
    finally:
        if broker.process is not None:
            broker.kill()


@pytest.mark.parametrize("partitions", [1, pytest.param(80, marks=pytest.mark.long)])
def test_a_standalone_broker_keeps_what_it_acknowledges_after_a_failure(broker, volume, partitions):
    create(broker, "t", partitions, **SYNCED)
    writer = Writer(broker.bootstrap, partitions)
    writer.finish()
    with pool_exhausted(volume):
        writer.send_until_offline(broker)
        # It exits by itself. A SIGTERM in its last moments would replace the exit status.
        wait_for("the broker's exit", lambda: broker.process.poll() is not None)
        assert broker.stop() == 1
    make_writable(volume)
    broker.start()
    writer.finish()
    assert broker.stop() == 0
    drop_cache(volume)
    writer.assert_readable(broker.start().bootstrap)
    assert "Acknowledged records may have been lost" not in broker.log()


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_each_replica_keeps_what_was_acknowledged_after_a_failure(volume, tmp_path):
    with running_zookeeper(tmp_path / "zookeeper") as server, ExitStack() as stack:
        cluster = Cluster(server, tmp_path)
        stack.callback(cluster.stop)
        (volume / "data").mkdir()
        cluster[1].data_dir.symlink_to(volume / "data")
        placed = [[1, 2, 3], [2, 3, 1]]
        # Below the minimum ISR, a new leader's high watermark can stay behind its records.
        configs = {"flush_messages": "1", "min_insync_replicas": "1"}
        cluster.start().create("t", replica_assignment=placed, **configs)
        writer = Writer(cluster.bootstrap, len(placed))
        writer.finish()
        with pool_exhausted(volume):
            writer.send_until_offline(cluster[1])
            cluster[1].stop()
        make_writable(volume)
        cluster[1].start()
        cluster.wait_for_isr("t", 3)
        writer.finish()
        assert cluster[1].stop() == 0
        drop_cache(volume)
        cluster[1].start()
        for number in cluster.members:  # alone, so that it can repair nothing
            cluster.wait_for_isr("t", 3)
            others = [each for each in cluster.running if each.broker_id != number]
            for each in others:
                each.stop()
            writer.assert_readable(cluster[number].bootstrap)
            for each in others:
                each.start()
        assert "Found damaged records" not in cluster.logs()


# -- other files --------------------------------------------------------------------------------


@pytest.mark.parametrize("has_descriptors", [True, False])
def test_the_metadata_store_appends_behind_no_hole(volume, has_descriptors):
    path = volume / "metadata.db"

    def change(tree, name):
        tree.create(Create(name, b"x" * 900_000), 0)
        tree.commit()

    def killed_after(work):
        if not (child := os.fork()):
            with suppress(BaseException):
                tree = Tree(str(path))  # never closed, which would checkpoint it
                work(tree)
                os._exit(0)
            os._exit(1)
        assert os.waitpid(child, 0)[1] == 0

    def fail(tree):
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        with pool_exhausted(volume):
            if not has_descriptors:
                resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
            with pytest.raises(StoreUnavailable):
                change(tree, "/during")
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)

    killed_after(fail)
    killed_after(lambda tree: change(tree, "/after"))
    drop_cache(volume)
    tree = Tree(str(path))
    is_kept = tree.exists("/after")
    tree.close()
    assert is_kept
    assert not [*volume.glob("metadata.db-*")]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_audit_log_stores_the_lines_of_a_failed_sync_with_the_next(volume, is_restarted):
    def log(handler, text):
        handler.handle(logging.makeLogRecord({"msg": text, IS_CHANGE: True}))
        asyncio.run(handler.synced())

    path = volume / "audit.log"
    first = AuditFile(str(path))
    log(first, "before")
    with pool_exhausted(volume):
        for _ in range(10):
            log(first, "during" * 2000)
    second = AuditFile(str(path)) if is_restarted else first
    log(second, "after")
    for each in {first, second}:
        os.close(each._file)
    drop_cache(volume)
    lines = path.read_bytes().splitlines()
    assert (len(lines), verify(lines).faults) == (13, [])


@pytest.mark.parametrize("volume", ["ext4"], indirect=True)  # XFS already fails the write
def test_a_backup_lists_no_records_of_a_failed_sync(volume):
    store = Store(volume, Manifest("cluster"))
    batch = build_batch([Record(0, 0, None, b"x" * 100_000)], base_offset=0)
    with pool_exhausted(volume):
        store.write(topics.TopicPartition("t", 0), [], bytearray(batch), 1 << 20)
        with pytest.raises(OSError, match=FAILED_WRITE):
            store.save()
    with suppress(OSError):  # ext4 can report one failure twice
        store.save()
    with pytest.raises(OSError, match=FAILED_WRITE):
        store.save()
    assert not (volume / "manifest.json").exists()


@pytest.mark.parametrize("is_first_to_sync", [True, False])
def test_a_new_key_is_rejected_until_its_file_is_written_again(volume, tmp_path, is_first_to_sync):
    keys = volume / "keys"
    disks = Disks(tmp_path, **{LOCATION: str(keys)})
    with pool_exhausted(volume):
        keys.write_text(Path(ONE).read_text() + "#" * 100_000)
        if is_first_to_sync:
            with pytest.raises(ConfigError, match="copy it to a new file"):
                disks.run()
        else:
            with pytest.raises(OSError, match=FAILED_WRITE), keys.open() as file:
                os.fsync(file.fileno())
    with pytest.raises(ConfigError, match="copy it to a new file"):
        disks.run()
    refused = run("encrypt", disks.paths[0], "--encryption-keys", str(keys))
    assert refused.returncode and "copy it to a new file" in refused.stderr
    Path(shutil.copyfile(keys, volume / "copy")).rename(keys)
    disks.run()
    drop_cache(volume)
    disks.run()


def take_late_error(path):
    """Take the second error that btrfs can report for one failure, once the write has ended."""
    subprocess.run(["sync", "--file-system", path], capture_output=True)
    with suppress(OSError), path.open() as file:
        os.fsync(file.fileno())


@pytest.mark.parametrize("volume", ["btrfs"], indirect=True)
@pytest.mark.parametrize("is_offline", [False, True])
def test_a_new_key_whose_failure_btrfs_hides_is_stored_before_its_use(volume, tmp_path, is_offline):
    keys = Path(shutil.copyfile(ONE, volume / "keys"))  # so small that its metadata holds it
    disks = Disks(tmp_path, **{LOCATION: str(keys)})
    disks.run()
    with pool_exhausted(volume), keys.open("a") as file:
        file.write("#" * 100_000 + "\n" + Path(TWO).read_text())
        file.flush()
        with pytest.raises(OSError, match=FAILED_WRITE):
            os.fsync(file.fileno())
    take_late_error(keys)
    written = keys.read_bytes()
    if is_offline:
        assert not run("encrypt", disks.paths[0], "--encryption-keys", str(keys)).returncode
    else:
        disks.run()
    drop_cache(volume)
    assert keys.read_bytes() == written


def test_a_healthy_key_file_is_left_alone_where_possible(volume, tmp_path):
    keys = Path(shutil.copyfile(ONE, volume / "keys"))
    disks = Disks(tmp_path, **{LOCATION: str(keys)})
    if volume.name == "btrfs":
        disks.run()  # the key is no longer new
    os.utime(keys, (1, 1))
    disks.run()
    assert keys.stat().st_mtime == 1
    subprocess.run(["mount", "-o", "remount,ro", volume], check=True)
    Disks(tmp_path / "other", **{LOCATION: str(keys)}).run()


def test_a_repeated_check_of_a_zookeeper_stores_its_snapshot(volume, monkeypatch):
    monkeypatch.setattr(zookeeper, "is_serving", lambda pid, port: True)
    snapshot = volume / "data/version-2/snapshot.0"
    snapshot.parent.mkdir(parents=True)
    with pool_exhausted(volume):
        snapshot.write_bytes(b"x" * 100_000)
        with pytest.raises(OSError, match=FAILED_WRITE):
            zookeeper.confirm_start(volume, 0, 0)
    assert zookeeper.confirm_start(volume, 0, 0)
    drop_cache(volume)
    assert snapshot.read_bytes() == b"x" * 100_000


def test_a_key_in_use_stays_usable_after_a_failed_sync_of_its_file(volume, tmp_path, caplog):
    keys = Path(shutil.copyfile(TWO, volume / "keys"))
    disks = Disks(tmp_path, **{LOCATION: str(keys)})
    disks.run()
    with pool_exhausted(volume):
        with keys.open("a") as file:
            file.write("#" * 100_000)
        disks.run()
    assert "The encryption keys are at risk" in caplog.text
