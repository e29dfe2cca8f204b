"""Segment preallocation, which must not fill a small disk with empty space."""

import errno
import random
from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.fs import DiskSpace, File, FileSystem
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_file import FILL_STEP, FIRST_RESERVE, KEPT_FREE, WRITES_AHEAD
from tests.support.logs import PartitionDir, append, read_values

TOTAL = 256 << 20


class Volume(FileSystem):
    """A file system that counts allocated bytes."""

    def __init__(self, free: int = TOTAL) -> None:
        self.free = free
        self.calls = 0

    def allocate(self, file: File, offset: int, length: int) -> None:
        super().allocate(file, offset, length)
        self.free -= length
        self.calls += 1

    def disk_space(self, path: str) -> DiskSpace:
        return DiskSpace(TOTAL, self.free)


def test_an_eighth_of_the_file_or_a_few_writes_are_preallocated(tmp_path: Path) -> None:
    fs = Volume()
    log = PartitionDir(str(tmp_path), fs).open()
    for _ in range(400):
        append(log, b"x" * 30_000)  # too large for a memory-mapped append
        ahead = max(FIRST_RESERVE, log.size // 8, WRITES_AHEAD * 31_000)
        assert log.allocated - log.size <= ahead + 4096
        assert log.allocated == TOTAL - fs.free
    assert fs.calls < 40


def test_one_large_write_preallocates_no_multiple_of_its_size(tmp_path: Path) -> None:
    """A new replica gets its records in such writes, and a quiet one would keep the space."""
    log = PartitionDir(str(tmp_path), Volume()).open()
    append(log, b"x" * 1_000_000)
    assert log.allocated < 1.2 * log.size


def test_records_cannot_use_the_last_mebibyte(tmp_path: Path) -> None:
    fs = Volume(KEPT_FREE + 10_000)
    log = PartitionDir(str(tmp_path), fs).open()
    append(log, b"x" * 5000)
    with pytest.raises(KafkaError) as failed:
        append(log, b"y" * 5000)
    assert failed.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert "No space left" in failed.value.message
    assert log.offline is None and fs.free >= KEPT_FREE
    fs.free = TOTAL
    append(log, b"z")
    assert list(read_values(log).values()) == ["x" * 5000, "z"]


class CountedMappings(FileSystem):
    """A file system that counts mappings, and notes how far the ``.log`` file has been written."""

    mappings = written = 0

    def map(self, file, length, *, offset=0, write=False):
        self.mappings += 1
        return super().map(file, length, offset=offset, write=write)

    def pwritev(self, file, buffers, offset):
        self.written = max(self.written, offset + sum(map(len, buffers)))
        super().pwritev(file, buffers, offset)


def test_a_slow_partition_gets_little_padding_and_few_mappings(tmp_path: Path) -> None:
    fs = CountedMappings()
    log = PartitionDir(str(tmp_path), fs).open()
    values = []
    while log.size < 6 << 20:
        if log.size > 4 << 20 > log.size - 4_100:
            if not log.files.active.mapped:
                pytest.skip("appends are not memory-mapped on this file system")
            fs.mappings = 0  # from here on, each preallocation covers a whole window
        values.append(f"{len(values):04000}")
        append(log, values[-1].encode())
        if len(values) % 200 == 0:
            log.savepoints.request()
            log.flush()
        # A mapped write to a block that was never written could raise SIGBUS on a full disk.
        assert len(values) < 20 or 0 <= fs.written - log.size < FILL_STEP
    assert fs.mappings <= (2 << 20) // FILL_STEP // 2
    assert list(read_values(log).values()) == values


def test_small_appends_work_where_nothing_can_be_preallocated(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(FileSystem, "allocate", lambda *_: None)
    log = PartitionDir(str(tmp_path)).open()
    values = [f"{number:04000}" for number in range(300)]
    for value in values:
        append(log, value.encode())
    assert list(read_values(log).values()) == values


@pytest.mark.parametrize("failing", ["account", "_add_index_entries"])
def test_an_append_that_fails_after_its_write_leaves_no_trace(
    tmp_path: Path, monkeypatch, failing: str
) -> None:
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    log, values, failures = PartitionDir(str(tmp_path)).open(), [], 0
    rng = random.Random(1)
    for number in range(3_000):
        with monkeypatch.context() as patched:
            if rng.random() < 0.5:
                patched.setattr(Segment, failing, fail)
            value = f"{number:0{rng.choice([300, 3_000])}}"
            try:
                append(log, value.encode())
                values.append(value)
            except KafkaError:
                failures += 1
    assert failures and list(read_values(log).values()) == values
