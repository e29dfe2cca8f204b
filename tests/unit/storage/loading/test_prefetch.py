"""A start with a cold page cache: prefetching, and the threads that load the logs."""

import asyncio
import os
import threading
from pathlib import Path

import pytest

from kavka.runtime import platform
from kavka.storage.directories.loading import DiscoveredLog, load_all
from kavka.storage.fs import File, FileSystem
from tests.support.logs import TP, PartitionDir, append, read_values

VALUES = [letter * 100_000 for letter in "abcdefghijkl"]


@pytest.fixture
def home(tmp_path: Path) -> PartitionDir:
    home = PartitionDir(str(tmp_path / "orders-0"), segment_bytes=350_000)
    log = home.open()
    for value in VALUES:
        append(log, value)
    log.close()
    return home


@pytest.fixture
def prefetched(monkeypatch) -> dict[str, set[int]]:
    """Return the positions that are prefetched, by path."""
    positions: dict[str, set[int]] = {}
    prefetch = FileSystem.prefetch

    def record(fs: FileSystem, file: File, size: int, offset: int) -> None:
        positions.setdefault(file.path, set()).update(range(offset, offset + size))
        prefetch(fs, file, size, offset)

    monkeypatch.setattr(FileSystem, "prefetch", record)
    return positions


def set_cached(monkeypatch, is_cached: bool) -> None:
    monkeypatch.setattr(platform, "is_cached", lambda *_, **__: is_cached)


def test_a_cold_start_reads_only_segment_bytes_that_it_has_requested(home, prefetched, monkeypatch):
    pread, waited = FileSystem.pread, []

    def record(fs: FileSystem, file: File, size: int, offset: int) -> bytes:
        is_of_segment = file.path.endswith((".log", "index"))
        if is_of_segment and offset not in prefetched.get(file.path, ()):
            waited.append((file.path, offset))
        return pread(fs, file, size, offset)

    set_cached(monkeypatch, False)
    monkeypatch.setattr(FileSystem, "pread", record)
    assert len(home.open().segments) == 4
    assert not waited


def test_a_warm_start_prefetches_nothing(home, prefetched, monkeypatch):
    set_cached(monkeypatch, True)
    assert home.open().log_end_offset == len(VALUES)
    assert not prefetched


@pytest.mark.parametrize("index", [None, b"", b"\x01", b"\0\0\0\1\xff\xff\xff\xff", b"\xff" * 8])
def test_a_bad_index_does_not_fail_a_cold_start(home, monkeypatch, index):
    path = Path(home.path(home.files(".index")[1]))
    if index is None:
        path.unlink()
    else:
        path.write_bytes(index)
    set_cached(monkeypatch, False)
    assert read_values(home.open()) == dict(enumerate(VALUES))


def test_the_number_of_cores_does_not_limit_the_threads(home):
    count = (os.cpu_count() or 1) + 5
    loaded, everyone = home.load(), threading.Barrier(count)

    def load(_: DiscoveredLog):
        everyone.wait(20)
        return loaded

    found = [DiscoveredLog(None, TP, home.config)] * count
    assert len(asyncio.run(load_all(found, load, count))) == count
