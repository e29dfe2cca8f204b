"""Many segments need few descriptors, and a lack of descriptors is no failed disk."""

import asyncio
import errno
import gc
import os
import resource
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from weakref import WeakSet

import pytest

from kavka.protocol.errors import KafkaError
from kavka.runtime import platform
from kavka.storage.fs import FileSystem
from kavka.storage.log import bulk_flush
from kavka.storage.log.truncation import truncate
from kavka.storage.open_files import OpenFiles
from tests.support.broker_process import until
from tests.support.logs import DAY_MS, PartitionDir, append, read_values, topic_config
from tests.unit.storage.cleaner_support import contents, end_transaction, put
from tests.unit.storage.manager_support import A0, A1, Disks

CACHED = 4  # open segments
SEGMENTS = 100
FILES_PER_SEGMENT = 3


class ScarceFileSystem(FileSystem):
    """Real files without real syncs. The calls named in ``denied`` find no free descriptor."""

    def __init__(self):
        self.synced = []
        self.lost = None  # the path whose sync fails
        self.denied = set()
        self.denials = 0

    def _take_descriptor(self, call):
        if call in self.denied:
            self.denials += 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    def open(self, path, **flags):
        self._take_descriptor("open")
        return super().open(path, **flags)

    def fdatasync(self, file):
        if file.path == self.lost:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self.synced.append(file.path)

    def sync_dir(self, path):
        self._take_descriptor("sync_dir")
        if any(Path(path).glob("*.log.deleted")):
            self._take_descriptor("sync_dir after a swap")

    def shared_volume(self, paths):
        return paths[0]

    def sync_volume(self, path):
        self._take_descriptor("sync_volume")

    def read_uncached(self, path, size, offset):
        self._take_descriptor("read_uncached")
        return super().read_uncached(path, size, offset)


class CountingFileSystem(ScarceFileSystem):
    """A file system that counts open files."""

    def __init__(self):
        super().__init__()
        self.files = WeakSet()
        self.most_open = 0
        self._lock = Lock()

    def open(self, path, **flags):
        file = super().open(path, **flags)
        with self._lock:
            self.files.add(file)
            self.most_open = max(self.most_open, sum(each.fileno() >= 0 for each in self.files))
        return file


@pytest.fixture
def home(tmp_path):
    home = PartitionDir(str(tmp_path / "orders-0"), CountingFileSystem())
    home.open_files = OpenFiles(CACHED)
    return home


@pytest.fixture
def disks(tmp_path):
    disks = Disks(tmp_path, **{"log.cleaner.backoff.ms": "5"})
    disks.fs = ScarceFileSystem()
    return disks


def backfill(log, segments=SEGMENTS):
    """Append records whose timestamps roll a segment each, and leave them unflushed."""
    log.on_rolled = lambda _: None
    for number in range(segments):
        append(log, str(number), timestamp=1 + 8 * DAY_MS * number)
    assert len(log.segments) == segments
    return log


@contextmanager
def no_free_descriptors():
    gc.collect()  # or garbage could free some later
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_a_flush_syncs_every_file_but_opens_one_segment_at_a_time(home):
    log = backfill(home.open())
    log.flush()
    assert home.fs.most_open <= CACHED + FILES_PER_SEGMENT
    assert log.recovery_point == SEGMENTS
    assert {*map(home.path, home.files((".log", "index")))} <= {*home.fs.synced}


@pytest.mark.parametrize("volume_sync_min", [1, 2])
def test_recovery_opens_one_segment_at_a_time(home, monkeypatch, volume_sync_min):
    monkeypatch.setattr(bulk_flush, "VOLUME_SYNC_MIN", volume_sync_min)
    backfill(home.open()).abandon()
    log = home.open(clean=False)
    assert len(read_values(log)) == log.recovery_point == SEGMENTS
    assert home.fs.most_open <= CACHED + FILES_PER_SEGMENT


def test_queued_flushes_hold_no_files(home):
    jobs = []
    for _ in range(5 * CACHED):
        home.directory += "0"
        jobs.append(backfill(home.open(), 1).begin_flush())
    assert home.fs.most_open <= CACHED + FILES_PER_SEGMENT


def test_a_move_opens_few_of_its_small_segments_at_a_time(tmp_path):
    disks = Disks(tmp_path, 2)
    disks.fs = CountingFileSystem()

    async def work(manager):
        manager.open_files.limit = CACHED
        backfill(manager.get_or_create(A0, topic_config()))
        manager.mover.move(A0, disks.paths[1])
        await until(lambda: manager.directory_of(A0).path == disks.paths[1])
        assert len(read_values(manager.get(A0))) == SEGMENTS
        assert disks.fs.most_open < SEGMENTS / 2

    disks.run(work)


def test_a_long_flush_lets_another_log_use_its_thread(disks):
    new_pool = disks.workers
    disks.workers = lambda name, _: new_pool(name, 1)

    async def work(manager):
        long = backfill(manager.get_or_create(A0, topic_config()))
        short = backfill(manager.get_or_create(A1, topic_config()), 1)
        await asyncio.gather(manager.flush(long), manager.flush(short))
        assert long.recovery_point == SEGMENTS
        order = disks.fs.synced
        assert order.index(short.segments.last.path) < order.index(long.segments.last.path)

    disks.run(work)


@pytest.mark.parametrize("number", [0, SEGMENTS // 2, SEGMENTS - 1])
def test_a_write_error_in_any_segment_fails_the_directory(disks, number):
    async def work(manager):
        manager.open_files.limit = CACHED
        log = backfill(manager.get_or_create(A0, topic_config()))
        disks.fs.lost = log.segments[number].path
        await manager.flush(log)
        assert manager.directories[0].has_failed
        assert log.recovery_point == 0

    disks.run(work)


@pytest.mark.skipif(not platform.HAS_PROC, reason="finds the pins in /proc")
@pytest.mark.parametrize("ending", ["flush", "abandon"])
def test_a_closed_file_is_pinned_while_it_has_unsynced_writes(home, ending):
    def pinned():
        mappings = Path("/proc/self/maps").read_text()
        return [each for each in log.segments if each.path in mappings]

    log = backfill(home.open(), 3 * CACHED)
    assert pinned() == log.segments[:-CACHED]
    getattr(log, ending)()
    assert pinned() == []


def test_a_flush_that_outlives_its_log_reports_nothing_as_durable(home):
    log = backfill(home.open(), 2)
    job = log.begin_flush()
    log.abandon()
    job.run()
    log.finish_flush(job)
    assert log.recovery_point == 0


def test_a_vanished_directory_fails_the_flush_of_a_closed_file(home):
    log = backfill(home.open(), 1)
    log.flush()
    append(log, "unsynced")
    log.segments.last.close_file()
    home.fs.remove_tree(home.directory)
    with pytest.raises(KafkaError):
        log.flush()
    assert log.offline


@pytest.mark.parametrize("call", ["open", "sync_dir", "sync_volume"])
def test_a_flush_without_a_descriptor_can_be_repeated(home, monkeypatch, call):
    monkeypatch.setattr(bulk_flush, "VOLUME_SYNC_MIN", 1 if call == "sync_volume" else 2)
    log = backfill(home.open(), 2)
    home.fs.denied = {call}
    assert bulk_flush.flush_all([log])
    assert (log.offline, log.recovery_point) == (None, 0)
    home.fs.denied = set()
    log.flush()
    assert log.recovery_point == 2


def test_a_truncation_does_not_begin_without_descriptors(home):
    log = home.open()
    for value in "abc":
        append(log, value, producer_id=ord(value), producer_epoch=0, base_sequence=0)
    log.close()
    log = home.open()
    with pytest.raises(KafkaError), no_free_descriptors():
        truncate(log, 1)
    assert (log.offline, log.log_end_offset) == (None, 3)
    truncate(log, 1)
    assert read_values(log) == {0: "a"}


@pytest.mark.parametrize("rolls", [False, True])
def test_an_abort_marker_needs_no_descriptor(home, rolls):
    log = home.open()
    put(log, (b"a", b"1"), producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
    if rolls:
        log.roll()
    home.fs.denied = {"open"}
    end_transaction(log, 7, commit=False)
    assert log.segments.last.txn_index.reaches(0)


@pytest.mark.parametrize("call", ["open", "sync_dir after a swap"])
def test_compaction_resumes_when_descriptors_are_free(disks, call):
    config = topic_config(cleanup_policy=("compact",), min_compaction_lag_ms=1)

    async def write(manager):
        log = manager.get_or_create(A0, topic_config())
        put(log, (b"key", b"old"), (b"key", b"new"))
        log.roll()

    async def compact(manager):
        log = manager.get_or_create(A0, config)
        disks.fs.denied = {call}
        await until(lambda: disks.fs.denials)
        disks.fs.denied = set()
        await until(lambda: manager.cleaned_to(A0) == 2 or manager.cleaner.uncleanable)
        assert not manager.cleaner.uncleanable
        assert contents(log) == {1: (b"key", b"new")}

    disks.run(write)
    disks.run(compact)


def test_scrubbing_waits_for_a_descriptor_and_blames_no_sector(disks, caplog):
    async def work(manager):
        log = backfill(manager.get_or_create(A0, topic_config()), 1)
        (scrub,) = manager.scrubber.directories.values()
        disks.fs.denied = {"read_uncached"}
        scrub.request(log)
        await until(lambda: disks.fs.denials)
        disks.fs.denied = set()
        await until(lambda: scrub.verified_bytes == log.size)

    disks.run(work)
    assert "unreadable" not in caplog.text


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENOMEM])
def test_scrubbing_verifies_a_suspect_again_after_a_shortage(disks, monkeypatch, code):
    async def work(manager):
        log = backfill(manager.get_or_create(A0, topic_config()), 1)
        segment = log.segments.first
        with open(segment.path, "r+b") as file:
            file.seek(segment.size - 2)
            file.write(b"\xff\xff")
        verify, errors = type(segment).verify, [OSError(code, os.strerror(code))]

        def fail_once(*arguments):
            if errors:
                raise errors.pop()
            return verify(*arguments)

        monkeypatch.setattr(type(segment), "verify", fail_once)
        (scrub,) = manager.scrubber.directories.values()
        scrub.request(log)
        await until(lambda: log.is_damaged)
        assert not errors

    disks.run(work)
