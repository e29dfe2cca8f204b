"""Flushes keep the device's queue short, so that appends do not wait for ext4's journal."""

import errno
import os
from itertools import pairwise

import pytest

from kavka.protocol.errors import KafkaError
from kavka.runtime import platform
from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import put

MIB = 1 << 20


@pytest.fixture
def log(tmp_path):
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    put(log, (b"key", bytes(2 * MIB)))
    return log


def test_a_rolled_segment_is_written_in_steps_from_its_last_flush(log, monkeypatch) -> None:
    steps = []
    monkeypatch.setattr(platform, "write_back", lambda _, at, size: steps.append((at, at + size)))
    log.flush()
    assert not steps  # a producer may be waiting for an ordinary flush
    put(log, (b"key", bytes(2 * MIB)))
    log.roll()
    log.flush()
    assert (steps[0][0], len(steps) > 3, steps[-1][1] >= log.size) == (2 * MIB, True, True)
    assert all(one[1] == following[0] for one, following in pairwise(steps))


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_a_failed_step_counts_as_a_failed_sync(log, monkeypatch, code: int) -> None:
    """The kernel reports a lost write only once, so the sync itself would succeed."""

    def fail(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(platform, "write_back", fail)
    log.roll()
    with pytest.raises(KafkaError):
        log.flush()
    assert log.offline and log.recovery_point == 0


@pytest.mark.skipif(not platform.LINUX, reason="needs sync_file_range")
def test_the_kernel_gets_the_call_and_its_errors_are_raised(log) -> None:
    platform.write_back(log.files.active.file().fileno(), 0, MIB)
    with pytest.raises(OSError, match="Bad file descriptor"):
        platform.write_back(-1, 0, MIB)


def test_a_roll_truncates_no_new_file(log, monkeypatch) -> None:
    sizes, truncate = [], os.ftruncate
    monkeypatch.setattr(os, "ftruncate", lambda fd, size: (sizes.append(size), truncate(fd, size)))
    log.roll()
    assert sizes and 0 not in sizes
