"""The choice of logs that get a savepoint, and the volume sync that they share."""

import asyncio
import errno
import random
from unittest.mock import Mock

import pytest

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime import platform
from kavka.storage.log.flush import sync_together
from kavka.storage.log.savepoint import BATCH_COST
from tests.support.logs import PartitionDir, check_indexes, read_values
from tests.support.power_loss_fs import PowerLossFileSystem
from tests.unit.storage.manager_support import Disks, flushed
from tests.unit.storage.recovery_support import fill


@pytest.mark.parametrize(
    ("broker_limit", "log_limit", "expected", "synced_logs"),
    [(1_000, 600, [-1, -1, -1], 0), (1_000, 400, [-1, 500, -1], 1), (700, 600, [300, 500, -1], 0)],
)
def test_limits(tmp_path, broker_limit, log_limit, expected, synced_logs):
    disks = Disks(tmp_path)
    disks.fs.shared_volume, disks.fs.sync_volume = Mock(return_value=str(tmp_path)), Mock()

    async def write(manager):
        logs = [manager.get_or_create(TopicPartition("a", n), disks.topic()) for n in range(3)]
        await flushed(manager)
        for log, count in zip(logs, (300, 500, 10), strict=True):
            fill(log, count)
        disks.fs.fdatasync = sync = Mock()
        scheduler = manager.maintenance.savepoints
        scheduler.broker_limit = broker_limit * BATCH_COST
        scheduler.log_limit = log_limit * BATCH_COST
        scheduler.check()
        await asyncio.gather(*scheduler.rounds.values())
        await flushed(manager)
        assert [each.savepoints.newest for each in logs] == expected
        assert disks.fs.sync_volume.called == (broker_limit < 800)
        assert sum(call.args[0].path.endswith(".log") for call in sync.mock_calls) == synced_logs

    disks.run(write)


@pytest.fixture
def log():
    log = PartitionDir("/orders-0", PowerLossFileSystem()).open()
    fill(log, 20, 1_000)
    log.savepoints.request()
    return log


def finish_together(log, job):
    job.run(is_volume_synced=sync_together(log.fs, "/", [job]) is None)
    log.finish_flush(job)


@pytest.mark.parametrize("fails", [False, True])
def test_records_and_epochs_survive_a_power_loss_even_if_the_volume_sync_fails(log, fails):
    if fails:
        log.fs.sync_volume = Mock(side_effect=OSError(errno.EIO, "another program's file"))
    finish_together(log, log.begin_flush())
    assert log.recovery_point == 20
    for seed in range(10):
        fs = log.fs.crash(random.Random(seed), ordered=False)
        assert fs.read_bytes(log.leader_epochs.path) == log.leader_epochs.encode()
        loaded = PartitionDir("/orders-0", fs).open(clean=False, recovery_point=20)
        assert read_values(loaded, bound=20) == read_values(log, bound=20)
        check_indexes(loaded)


def test_a_rolled_segment_is_completed_before_the_volume_sync(log):
    log.roll()
    fill(log, 1, 1_000)
    log.fs.fdatasync = Mock()
    finish_together(log, log.begin_flush())
    assert log.recovery_point == 21 and not log.fs.fdatasync.called
    for seed in range(10):
        fs = log.fs.crash(random.Random(seed), ordered=False)
        for path in log.segments.first.paths()[:3]:
            assert fs.read_bytes(path) == log.fs.read_bytes(path)


def test_an_overtaken_job_does_not_bring_back_older_epochs(log):
    job = log.begin_flush()
    log.leader_epochs.assign(9, log.log_end_offset)
    log.flush()
    finish_together(log, job)
    assert log.fs.read_bytes(log.leader_epochs.path) == log.leader_epochs.encode()


def test_a_lost_write_that_the_volume_did_not_report_fails_the_log(log):
    log.leader_epochs.dirty = False
    log.fs.confirm_synced = Mock(side_effect=OSError(errno.ENOSPC, "a thin volume"))
    with pytest.raises(KafkaError):
        finish_together(log, log.begin_flush())
    assert log.offline and (log.recovery_point, log.savepoints.newest) == (0, -1)


def test_epochs_with_a_lost_write_are_not_renamed(log):
    log.fs.confirm_synced = Mock(side_effect=OSError(errno.EIO, "lost"))
    with pytest.raises(KafkaError):
        finish_together(log, log.begin_flush())
    assert not log.fs.exists(log.leader_epochs.path)


def test_a_truncation_cancels_an_unwritten_savepoint_without_a_sync(log):
    job, log.fs.trace = log.begin_flush(), []
    log.savepoints.truncate_to(19)
    assert not log.fs.trace
    finish_together(log, job)
    assert not job.savepoint.is_written


def test_a_change_during_a_flush_needs_another(log):
    job = log.begin_flush()
    log.unsynced.mark_changed(20)
    finish_together(log, job)
    assert log.unsynced.needs_flush_before_append


@pytest.mark.skipif(not platform.LINUX, reason="needs sync_file_range")
def test_the_kernel_is_asked_for_errors_without_a_sync(tmp_path, monkeypatch):
    monkeypatch.delattr(platform, "sync_data")
    with (tmp_path / "file").open("w") as file:
        platform.raise_write_error(file.fileno())
    with pytest.raises(OSError, match="Bad file descriptor"):
        platform.raise_write_error(-1)
