"""Flushes keep the device's queue short, so that appends do not wait for ext4's journal."""

import errno
import os
from functools import partial
from itertools import pairwise
from threading import Thread
from types import SimpleNamespace

import pytest

from kavka.runtime import platform
from kavka.storage.log.flush import Flusher
from tests.support.broker_process import wait_for
from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import put

MIB = 1 << 20


@pytest.fixture
def log(tmp_path, monkeypatch):
    monkeypatch.setattr(platform, "file_system_type", lambda _: "ext4")
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    put(log, (b"key", bytes(2 * MIB)))
    return log


def flush_in_background(log, meanwhile=lambda flusher: None) -> None:
    calls = []
    loop = SimpleNamespace(call_soon=lambda *call: calls.append(partial(*call)))
    loop.call_soon_threadsafe = loop.call_soon
    flusher = Flusher(loop, lambda _: SimpleNamespace(submit=calls.append))
    flusher.request_in_background(log)
    calls.pop()()
    meanwhile(flusher)
    for call in calls:
        call()
    assert not flusher._background


@pytest.mark.parametrize("reason", ["producer", "shutdown", "xfs"])
def test_steps_are_left_out(log, monkeypatch, reason: str) -> None:
    monkeypatch.delattr(platform, "write_back")
    events = {
        "producer": lambda flusher: flusher.request(log),
        "shutdown": lambda flusher: flusher.when_idle(list),
        "xfs": lambda _: monkeypatch.setattr(platform, "file_system_type", lambda _: "xfs"),
    }
    flush_in_background(log, events[reason])
    assert log.recovery_point == 1


def test_a_thread_that_waits_for_the_job_ends_the_steps(log, monkeypatch) -> None:
    job = log.begin_flush()
    waiter = Thread(target=job.run)

    def only_step(*_) -> None:
        waiter.start()  # raises the second time
        wait_for("the waiter", lambda: job._is_awaited)

    monkeypatch.setattr(platform, "write_back", only_step)
    job.write_in_steps(lambda: True)
    waiter.join()
    log.finish_flush(job)
    assert log.recovery_point == 1


def test_a_rolled_segment_is_written_in_steps_from_its_last_flush(log, monkeypatch) -> None:
    steps = []
    monkeypatch.setattr(platform, "write_back", lambda _, at, size: steps.append((at, at + size)))
    log.flush()
    assert not steps  # a producer may be waiting for an ordinary flush
    put(log, (b"key", bytes(2 * MIB)))
    log.roll()
    flush_in_background(log)
    assert (steps[0][0], len(steps) > 3, steps[-1][1] >= log.size) == (2 * MIB, True, True)
    assert all(one[1] == following[0] for one, following in pairwise(steps))


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_a_failed_step_counts_as_a_failed_sync(log, monkeypatch, code: int) -> None:
    """The kernel reports a lost write only once, so the sync itself would succeed."""

    def fail(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(platform, "write_back", fail)
    log.roll()
    flush_in_background(log)
    assert log.offline and log.recovery_point == 0


@pytest.mark.skipif(not platform.LINUX, reason="needs sync_file_range")
def test_the_kernel_gets_the_call_and_its_errors_are_raised(log, monkeypatch) -> None:
    monkeypatch.setattr(platform, "_UNSUPPORTED", frozenset())  # wrong flags must raise too
    platform.write_back(log.files.active.file().fileno(), 0, MIB)
    with pytest.raises(OSError, match="Bad file descriptor"):
        platform.write_back(-1, 0, MIB)


def test_a_roll_truncates_no_new_file(log, monkeypatch) -> None:
    sizes, truncate = [], os.ftruncate
    monkeypatch.setattr(os, "ftruncate", lambda fd, size: (sizes.append(size), truncate(fd, size)))
    log.roll()
    assert sizes and 0 not in sizes


def test_a_longer_temporary_file_is_still_truncated(log, tmp_path) -> None:
    (tmp_path / "file.tmp").write_bytes(b"left by a crash")
    log.fs.atomic_write(str(tmp_path / "file"), b"new")
    assert (tmp_path / "file").read_bytes() == b"new"
