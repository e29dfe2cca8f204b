"""Flushing many logs with one sync of their volume."""

import errno
import gc
import os
import random
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.protocol.topics import TopicPartition
from kavka.runtime import platform
from kavka.storage.checkpoints import read_epochs
from kavka.storage.directories.log_directories import CLOSE_THREADS
from kavka.storage.fs import FileSystem
from kavka.storage.log import bulk_flush
from kavka.storage.log.bulk_flush import VOLUME_SYNC_MIN, flush_all
from kavka.storage.log.flush import sync_together
from kavka.storage.producers.entry import CompletedTxn
from tests.support.logs import PartitionDir, append, read_values, topic_config
from tests.support.power_loss_fs import Killed, PowerLossFileSystem
from tests.unit.storage.manager_support import Disks, need, step

NAMES = ("/a", "/b", "/c")


@pytest.fixture
def few_logs_suffice(monkeypatch):
    monkeypatch.setattr(bulk_flush, "VOLUME_SYNC_MIN", len(NAMES))


def logs_with_unsynced_changes(fs):
    logs = [PartitionDir(name, fs).open() for name in NAMES]
    for log in logs:
        append(log, "old", epoch=1)
        log.flush()
        append(log, "new", epoch=2)
    return logs


@pytest.mark.usefixtures("few_logs_suffice")
def test_a_power_loss_at_any_point_keeps_what_was_reported_as_flushed():
    finished, calls = False, 0
    while not finished:
        calls += 1
        fs = PowerLossFileSystem()
        logs = logs_with_unsynced_changes(fs)
        fs.kill_at = fs.calls + calls
        with suppress(Killed):
            finished = flush_all(logs) == {}
        for seed in range(5):
            after = fs.crash(random.Random(seed), ordered=False)
            for log in logs:
                epochs = [entry.epoch for entry in read_epochs(after, log.leader_epochs.path)]
                assert epochs in ([[1, 2]] if finished else [[1], [1, 2]])
                values = read_values(PartitionDir(log.directory, after).open(clean=False))
                assert len(values) >= log.recovery_point == (2 if finished else 1)


@pytest.mark.usefixtures("few_logs_suffice")
def test_a_failed_volume_sync_takes_all_logs_offline(monkeypatch):
    def fail(path):
        raise OSError(errno.EIO, "I/O error")

    fs = PowerLossFileSystem()
    logs = logs_with_unsynced_changes(fs)
    monkeypatch.setattr(fs, "sync_volume", fail)
    assert [error.errno for error in flush_all(logs).values()] == [errno.EIO] * len(logs)
    assert all(log.offline and log.recovery_point == 1 for log in logs)


@pytest.mark.parametrize("is_written", [False, True])
def test_a_volume_sync_for_a_deleted_log_leaves_its_successors_files_alone(is_written):
    fs = PowerLossFileSystem()
    home = PartitionDir("/a", fs)
    append(old := home.open(), "old", epoch=5)
    job = old.begin_flush()
    if is_written:
        job.write_unsynced()
    fs.rename("/a", "/a-delete")
    old.abandon()
    append(new := home.open(), "new", epoch=2)
    new.flush()
    names = home.files()
    assert sync_together(fs, "/", [job]) is None
    assert job.error is None
    assert home.files() == names
    assert read_epochs(fs, new.leader_epochs.path) == [(2, 0)]


@pytest.mark.usefixtures("few_logs_suffice")
def test_a_volume_sync_covers_the_indexes_of_rolled_segments():
    fs = PowerLossFileSystem()
    logs = logs_with_unsynced_changes(fs)
    logs[0].on_rolled = lambda _: None  # as if a thread were to flush it later
    logs[0].roll()
    assert flush_all(logs) == {}
    path = logs[0].segments.first.time_index.path
    for seed in range(10):
        assert fs.crash(random.Random(seed)).read_bytes(path) == fs.read_bytes(path) != b""


class LossyFileSystem(FileSystem):
    """A volume whose syncs succeed, although the writes to ``lost`` have failed."""

    lost = None
    synced = False

    def shared_volume(self, paths):
        return paths[0]

    def sync_volume(self, path):
        self.synced = True

    def confirm_synced(self, file):
        if self.lost is not None and "/a-1/" in file.path and file.path.endswith(self.lost):
            raise OSError(errno.EIO, "I/O error")

    def sync_dir(self, path):
        if self.lost == "journal" and self.synced and os.path.basename(path).startswith("a-"):
            raise OSError(errno.EIO, "I/O error")


@pytest.mark.usefixtures("few_logs_suffice")
@pytest.mark.parametrize("lost", [None, ".log", "journal"])
@pytest.mark.parametrize("moment", ["shutdown", "recovery"])
def test_a_write_error_behind_a_volume_sync_fails_the_directory(tmp_path, moment, lost):
    partitions = [TopicPartition("a", index) for index in range(CLOSE_THREADS * len(NAMES))]
    disks = Disks(tmp_path, 2, **{"num.recovery.threads.per.data.dir": "1"})
    disks.fs = fs = LossyFileSystem()
    homes = []

    def write(manager):
        for partition in (*partitions, *(each._replace(topic="b") for each in partitions)):
            append(manager.get_or_create(partition, topic_config()), "value")
        homes.append(os.path.dirname(need(manager, partitions[1]).directory))
        fs.lost = lost

    def check(manager):
        (home,) = (each for each in manager.directories if each.path in homes)
        assert (home.offline is None) == (lost is None)

    disks.run(step(write), stop=moment == "shutdown")
    if moment == "shutdown":
        assert Path(homes[0], ".kafka_cleanshutdown").exists() == (lost is None)
    else:
        disks.run(step(check))
    assert fs.synced


@pytest.mark.usefixtures("few_logs_suffice")
def test_a_lost_write_to_a_transaction_index_fails_only_its_log(tmp_path):
    fs = LossyFileSystem()
    logs = [PartitionDir(f"{tmp_path}/a-{index}", fs).open() for index in range(len(NAMES))]
    for log in logs:
        append(log, "value")
        log.segments.last.txn_index.append(
            CompletedTxn(1, 0, 0, aborted=True, last_stable_offset=1)
        )
        log.finish_active_segment()
    fs.lost = ".txnindex"
    assert list(flush_all(logs)) == [logs[1]]


@pytest.mark.usefixtures("few_logs_suffice")
def test_a_full_disk_leaves_the_log_online_and_spares_the_others():
    fs = PowerLossFileSystem()
    logs = logs_with_unsynced_changes(fs)
    write = fs.write_temporary

    def write_unless_first(path, data):
        if path == logs[0].leader_epochs.path:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(path, data)

    fs.write_temporary = write_unless_first
    assert list(flush_all(logs)) == logs[:1]
    assert [(log.offline, log.recovery_point) for log in logs] == [(None, 1), (None, 2), (None, 2)]


@pytest.mark.skipif(not platform.HAS_PROC, reason="counts descriptors in /proc")
@pytest.mark.usefixtures("few_logs_suffice")
def test_no_file_stays_open_during_the_volume_sync(tmp_path):
    fs, counts = LossyFileSystem(), []
    fs.sync_volume = lambda path: counts.append(len([*Path("/proc/self/fd").iterdir()]))
    gc.collect()
    fs.sync_volume("")
    logs = [PartitionDir(f"{tmp_path}{name}-0", fs).open() for name in NAMES]
    for log in logs:
        append(log, "full")
        log.roll()
        append(log, "active")
        log.finish_active_segment()
    assert flush_all(logs) == {}
    assert max(counts[1:]) <= counts[0]


class CountingFileSystem(FileSystem):
    syncs = 0

    def fdatasync(self, file):
        self.syncs += 1
        super().fdatasync(file)

    def sync_dir(self, path):
        self.syncs += 1
        super().sync_dir(path)


def test_shutdown_and_recovery_do_not_sync_each_partition(tmp_path, monkeypatch):
    monkeypatch.setattr(platform, "can_sync_volume", lambda path: True)
    monkeypatch.setattr(platform, "sync_volume", lambda path: None)
    partitions = [TopicPartition("a", index) for index in range(4 * VOLUME_SYNC_MIN)]
    disks = Disks(tmp_path)
    disks.fs = fs = CountingFileSystem()

    def write(manager):
        for partition in partitions:
            append(manager.get_or_create(partition, topic_config()), "value")

    def check(manager):
        assert all(directory.was_clean for directory in manager.directories)
        assert [log.recovery_point for log in manager] == [2] * len(partitions)

    disks.run(step(write), stop=False)
    disks.run(step(write))
    disks.run(step(check))
    assert fs.syncs < len(partitions)


def test_the_real_volume_can_be_synced_unless_a_directory_is_elsewhere(tmp_path):
    fs = FileSystem()
    if fs.shared_volume([str(tmp_path)]) is None:
        pytest.skip("this system cannot sync a whole volume")
    fs.sync_volume(str(tmp_path))
    (tmp_path / "link").symlink_to("/proc")
    assert fs.shared_volume([str(tmp_path), str(tmp_path / "link")]) is None
