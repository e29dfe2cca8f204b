"""Specific crash scenarios that random schedules hit only once in thousands of runs."""

import errno
import random
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import pytest

from kavka.protocol.errors import KafkaError
from kavka.storage.fs import File
from kavka.storage.log.deletion import delete_oldest
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate, truncate_fully
from tests.support.logs import PartitionDir, append, read_values
from tests.support.power_loss_fs import Killed, PowerLossFileSystem


class PowerLossPartitionDir(PartitionDir):
    """A partition directory on a power-loss file system."""

    fs: PowerLossFileSystem

    def __init__(self, fs: PowerLossFileSystem | None = None) -> None:
        super().__init__("/orders-0", fs or PowerLossFileSystem())

    def after_power_losses(self, recovery_point: int = 0) -> Iterator[Log]:
        """Yield the possible logs after a power loss now, loaded with ``recovery_point``."""
        for seed in range(60):
            after = PowerLossPartitionDir(self.fs.crash(random.Random(seed)))
            yield after.open(clean=False, recovery_point=recovery_point)

    def die_at(self, call: int) -> None:
        """Kill the process at file system call number ``call``, counted from now."""
        self.fs.kill_at = self.fs.calls + call

    @contextmanager
    def no_new_segments(self, *, name_stays: bool) -> Iterator[None]:
        """Fail the creation of ``.log`` files with ENOSPC, before or after the entry exists."""

        def full(path: str, **how: bool) -> File:
            is_new = path.endswith(".log") and how.get("create", False)
            if is_new and not name_stays:
                raise OSError(errno.ENOSPC, path)
            file = PowerLossFileSystem.open(self.fs, path, **how)
            if is_new:
                raise OSError(errno.ENOSPC, path)
            return file

        with mock.patch.object(self.fs, "open", full):
            yield


@pytest.fixture
def partition_dir() -> PowerLossPartitionDir:
    return PowerLossPartitionDir()


@pytest.mark.parametrize("starts", [1, 2])
def test_a_log_recovered_as_empty_stays_empty(
    partition_dir: PowerLossPartitionDir, starts: int
) -> None:
    """A full truncation that was killed partway is not durable yet."""
    log = partition_dir.open()
    append(log, "old")
    partition_dir.fs.fdatasync(log.segments.last.file())  # as kernel writeback may do
    partition_dir.fs.sync_dir(partition_dir.directory)
    partition_dir.fs.sync_dir("/")
    partition_dir.die_at(2)
    with pytest.raises(Killed):
        truncate_fully(log, 0)
    partition_dir.fs.restart()
    if starts == 2:  # the first startup is killed right after removing the old segment
        partition_dir.die_at(4)
        with pytest.raises(Killed):
            partition_dir.open(clean=False)
        partition_dir.fs.restart()
        assert not partition_dir.files(".log.deleted")
    log = partition_dir.open(clean=False)
    assert log.log_end_offset == 0
    append(log, "new")
    for after in partition_dir.after_power_losses():
        assert "old" not in read_values(after).values()


def test_a_late_first_segment_gets_a_durable_directory_entry(
    partition_dir: PowerLossPartitionDir,
) -> None:
    log = partition_dir.open(clean=False)
    append(log, "a", epoch=-1)  # a leader epoch would sync the directory anyway
    log.flush()
    assert all(read_values(after) == {0: "a"} for after in partition_dir.after_power_losses())
    with partition_dir.no_new_segments(name_stays=False):
        truncate_fully(log, 0)
    log.flush()
    append(log, "b", epoch=-1)
    log.flush()
    assert all(read_values(after) == {0: "b"} for after in partition_dir.after_power_losses())


@pytest.mark.parametrize("call", [1, 2, 3, 4])
@pytest.mark.parametrize("what", ["truncation", "retention"])
def test_a_rename_that_fails_on_a_full_disk_leaves_the_log_unchanged(
    partition_dir: PowerLossPartitionDir, what: str, call: int
) -> None:
    log = partition_dir.open()
    for value in "abc":
        append(log, value)
        log.roll()
    log.flush()
    log.advance_high_watermark(3)

    def shorten() -> bool:
        if what == "truncation":
            return truncate(log, 1)
        return bool(delete_oldest(log, 3, "for a test"))

    partition_dir.fs.failures[partition_dir.fs.calls + call] = errno.ENOSPC
    with pytest.raises(KafkaError):
        shorten()
    assert log.offline is None
    for segment in log.segments:
        segment.close_file()
    assert read_values(log) == dict(enumerate("abc"))
    assert shorten()
    assert read_values(log) == ({0: "a"} if what == "truncation" else {})


def test_a_segment_from_a_failed_roll_does_not_reappear(
    partition_dir: PowerLossPartitionDir,
) -> None:
    log = partition_dir.open()
    append(log, "a")
    log.flush()
    with partition_dir.no_new_segments(name_stays=True), pytest.raises(KafkaError):
        log.roll()
    append(log, "b")
    partition_dir.fs.fdatasync(log.segments.last.file())
    for after in partition_dir.after_power_losses():
        assert after.log_end_offset == 2


def test_a_truncation_is_durable_before_the_next_segment_is(
    partition_dir: PowerLossPartitionDir,
) -> None:
    log = partition_dir.open()
    for value in "abcd":
        append(log, value)
    log.flush()
    truncate(log, 2)
    log.roll()
    partition_dir.fs.sync_dir(partition_dir.directory)  # as the kernel may do on its own
    for after in partition_dir.after_power_losses(recovery_point=4):
        assert after.log_end_offset == 2
        assert sum(1 for each in after.segments for _ in each.batches()) == 2


def test_a_partially_created_file_is_removed(partition_dir: PowerLossPartitionDir) -> None:
    log = partition_dir.open()
    with partition_dir.no_new_segments(name_stays=True), pytest.raises(KafkaError):
        append(log, "a")
    truncate_fully(log, 50)
    append(log, "b")
    log.flush()
    assert read_values(partition_dir.open(clean=False)) == {50: "b"}
