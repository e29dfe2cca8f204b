"""Group commit, the thread pool and the limit on open files."""

import errno
import os
import random
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.thread_pool import ThreadPool
from kavka.storage.fs import File, FileSystem
from kavka.storage.log.deletion import delete_oldest
from kavka.storage.log.flush import Flusher, FlushJob
from kavka.storage.log.truncation import truncate
from kavka.storage.open_files import OpenFiles
from tests.support.logs import FaultyFileSystem, PartitionDir, append, read_values
from tests.support.power_loss_fs import PowerLossFileSystem


class ManualLoop:
    """An event loop that runs callbacks on request."""

    def __init__(self) -> None:
        self.ready: list[Callable[[], object]] = []
        self.later: list[Callable[[], object]] = []

    def call_soon(self, callback: Callable[..., object], *args: object) -> None:
        self.ready.append(lambda: callback(*args))

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Callable[..., object], *args: object) -> None:
        self.later.append(lambda: callback(*args))

    def time_passes(self) -> None:
        self.ready += self.later
        self.later = []
        self.turn()

    def turn(self) -> None:
        ready, self.ready = self.ready, []
        for callback in ready:
            callback()


class ManualWorkers(ThreadPool):
    """A thread pool that runs jobs on request, in the calling thread."""

    def __init__(self) -> None:
        super().__init__("test", 0)
        self.jobs: list[Callable[[], None]] = []

    def submit(self, job: Callable[[], None]) -> None:
        self.jobs.append(job)

    def work(self) -> None:
        jobs, self.jobs = self.jobs, []
        for job in jobs:
            job()


class Counted:
    """A fake log that counts its records and its syncs."""

    def __init__(self, writer: str = "producer") -> None:
        self.writer = writer
        self.end = 0
        self.flushed = 0
        self.begun = 0
        self.directory = "t-0"
        self.offline: str | None = None
        self.is_full = False

    def begin_flush(self) -> FlushJob:
        if self.offline:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR)
        self.begun += 1
        return FlushJob(FileSystem(), self.end, 0)

    def finish_flush(self, job: FlushJob) -> None:
        if self.offline or self.is_full:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR)
        self.flushed = job.offset


def test_one_sync_covers_all_earlier_appends() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    notified: list[tuple[str, int]] = []

    def produce(name: str) -> None:
        log.end += 1
        flusher.request(log, lambda: notified.append((name, log.flushed)))

    produce("a")
    produce("b")
    assert not workers.jobs, "the rest of the loop turn may bring more"
    loop.turn()
    assert (log.begun, len(workers.jobs)) == (1, 1)
    produce("c")
    produce("d")
    loop.turn()
    assert log.begun == 1, "one at a time"
    workers.work()
    assert not notified
    loop.turn()
    assert notified == [("a", 2), ("b", 2)]
    assert log.begun == 2, "what came meanwhile is next"
    workers.work()
    loop.turn()
    assert notified[2:] == [("c", 4), ("d", 4)]
    loop.turn()
    assert not workers.jobs and not loop.ready


def test_logs_do_not_wait_for_each_other() -> None:
    loop, workers = ManualLoop(), ManualWorkers()
    flusher = Flusher(loop, lambda _: workers)
    flusher.request(Counted())
    flusher.request(Counted())
    loop.turn()
    assert len(workers.jobs) == 2


def jobs_until_flushed(loop: ManualLoop, workers: ManualWorkers, log: Counted) -> int:
    """Run one job in each iteration, and return how many it takes until ``log`` is flushed."""
    jobs = 0
    while log.flushed < log.end:
        loop.time_passes()
        if workers.jobs:
            workers.jobs.pop(0)()
            jobs += 1
    return jobs


@pytest.mark.parametrize("iterations", [0, 2, 20], ids=["due", "starting", "submitted"])
@pytest.mark.parametrize("is_shared", [False, True], ids=["own log", "shared log"])
def test_a_flush_does_not_wait_for_the_backlog_of_another_writer(
    iterations: int, is_shared: bool
) -> None:
    loop, workers = ManualLoop(), ManualWorkers()
    flusher = Flusher(loop, lambda _: workers)
    wide = [Counted("job") for _ in range(400)]
    for each in wide:
        each.end = 1
        flusher.request(each)
    for _ in range(iterations):
        loop.turn()
    own = wide[-1] if is_shared else Counted()
    own.writer, own.end = "ledger", own.end + 1
    flusher.request(own)
    if is_shared:  # the job's next write must not take the turn away
        own.writer = "job"
        flusher.request(own)
        own.writer = "ledger"
    assert jobs_until_flushed(loop, workers, own) <= 10
    for _ in range(20):
        workers.work()
        loop.time_passes()
    assert all(each.flushed for each in wide)


def begin_flushes(count: int) -> tuple[ManualLoop, ManualWorkers, list[int]]:
    """Begin to flush ``count`` logs. The list receives the number of each that is reported."""
    loop, workers = ManualLoop(), ManualWorkers()
    flusher = Flusher(loop, lambda _: workers)
    reported: list[int] = []
    for number in range(count):
        flusher.request(Counted(), reported.append, number)
    loop.turn()
    return loop, workers, reported


def test_flushes_that_begin_together_are_reported_together() -> None:
    loop, workers, reported = begin_flushes(12)
    for job in workers.jobs:
        assert not reported
        job()
        loop.turn()
    assert reported == [*range(12)]
    loop.time_passes()
    assert len(reported) == 12


def test_a_hung_flush_delays_the_others_only_briefly() -> None:
    loop, workers, reported = begin_flushes(3)
    for number in (0, 1):  # the third never ends
        workers.jobs[number]()
        loop.turn()
        loop.time_passes()
        assert number in reported
    assert 2 not in reported


def test_a_failing_callback_does_not_stop_the_flushes_of_other_logs() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    log.end = 1
    flusher.request(Counted(), [].pop)
    flusher.request(log)
    loop.turn()
    workers.work()
    with pytest.raises(IndexError):
        loop.turn()
    loop.turn()
    assert log.flushed == 1


def test_a_flush_waits_until_a_thread_can_start(monkeypatch) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    loop, workers, log = ManualLoop(), ThreadPool("test", 2), Counted()
    log.end = 1
    Flusher(loop, lambda _: workers).request(log)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        loop.turn()
    loop.time_passes()
    workers.stop()
    loop.turn()
    assert log.flushed == 1


def test_callbacks_run_when_the_flush_fails() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    notified: list[str] = []
    flusher.request(log, lambda: notified.append("first"))
    loop.turn()
    flusher.request(log, lambda: notified.append("second"))
    log.offline = "broken"
    workers.work()
    loop.turn()
    assert notified == ["first", "second"]


def test_a_retry_on_a_full_disk_runs_once_after_a_backoff() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    log.end, log.is_full = 1, True
    notified: list[int] = []

    def until_flushed() -> None:
        notified.append(log.flushed)
        if not log.flushed:
            flusher.request(log, until_flushed)

    flusher.request(log, until_flushed)
    loop.turn()
    for attempt in (1, 2):
        flusher.request(log, until_flushed)  # like a producer that retries
        workers.work()
        loop.turn()
        assert (log.begun, workers.jobs, loop.ready) == (attempt, [], [])
        loop.time_passes()
    log.is_full = False
    workers.work()
    loop.turn()
    assert notified == [0, 0, 1]
    assert not workers.jobs and not loop.ready


def test_a_callback_may_request_the_next_flush() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    flusher.request(log, lambda: flusher.request(log))
    for _ in range(4):
        loop.turn()
        workers.work()
    assert log.begun == 2


def test_shutdown_does_not_wait_for_free_space() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    log.is_full = True
    idle: list[int] = []

    def again() -> None:
        flusher.request(log, again)

    again()
    flusher.when_idle(lambda: idle.append(log.begun))
    loop.turn()
    workers.work()
    loop.turn()
    loop.time_passes()
    assert idle == [1]


def test_shutdown_waits_for_running_flushes() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    idle: list[int] = []
    flusher.when_idle(lambda: idle.append(1))
    assert idle == [1]
    flusher.request(log)
    flusher.when_idle(lambda: idle.append(2))
    loop.turn()
    flusher.request(log)
    workers.work()
    loop.turn()
    assert idle == [1]
    workers.work()
    loop.turn()
    assert idle == [1, 2]


def test_shutdown_waits_for_the_flushes_of_other_logs() -> None:
    loop, workers, first, second = ManualLoop(), ManualWorkers(), Counted(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    idle: list[int] = []
    second.end = 1
    flusher.request(first)
    loop.turn()
    flusher.when_idle(lambda: idle.append(second.flushed))
    workers.work()
    flusher.request(second)  # it is still queued when the first one is reported
    loop.turn()
    workers.work()
    loop.turn()
    assert idle == [1]


def test_a_flush_syncs_segments_indexes_epochs_and_directories(tmp_path: Path) -> None:
    class Recording(FileSystem):
        def __init__(self) -> None:
            self.synced: list[str] = []

        def fdatasync(self, file: File) -> None:
            self.synced.append(Path(file.path).name)

        def sync_dir(self, path: str) -> None:
            self.synced.append(Path(path).name)

    fs = Recording()
    log = PartitionDir(str(tmp_path / "orders-0"), fs).open()
    append(log, "a")
    log.roll()
    append(log, "b")
    fs.synced.clear()
    log.flush()
    files, names = fs.synced[:4], fs.synced[4:]
    assert sorted(files) == [
        "00000000000000000000.index",
        "00000000000000000000.log",
        "00000000000000000000.timeindex",
        "00000000000000000001.log",
    ]
    assert names == [
        "leader-epoch-checkpoint.tmp",
        "orders-0",
        tmp_path.name,
    ]
    assert log.recovery_point == 2
    fs.synced.clear()
    log.flush()
    assert fs.synced == []
    append(log, "c")
    log.flush()
    assert fs.synced == ["00000000000000000001.log"]


def test_a_flush_does_not_cover_records_that_are_appended_while_it_runs() -> None:
    fs = PowerLossFileSystem()
    log = PartitionDir("/orders-0", fs).open()
    append(log, "before")
    job = log.begin_flush()
    job.run()
    append(log, "during")
    log.finish_flush(job)
    assert log.recovery_point == 1
    log.flush()
    for seed in range(10):
        after = PartitionDir("/orders-0", fs.crash(random.Random(seed))).open(clean=False)
        assert read_values(after) == {0: "before", 1: "during"}


def test_a_blocking_flush_reports_the_failure_of_the_running_one(tmp_path: Path) -> None:
    fs = FaultyFileSystem()
    log = PartitionDir(str(tmp_path / "orders-0"), fs).open()
    append(log, "a")
    job = log.begin_flush()
    fs.broken = {"fdatasync"}
    job.run()
    fs.broken = set()  # the next sync would succeed, although the record is lost
    with pytest.raises(KafkaError):
        log.flush()
    assert log.offline and log.recovery_point == 0


def test_the_indexes_of_a_rolled_segment_are_durable_after_its_flush() -> None:
    fs = PowerLossFileSystem()
    log = PartitionDir("/orders-0", fs, index_interval_bytes=1).open()
    log.on_rolled = lambda _: None  # as if a thread were to flush it later
    for value in "abc":
        append(log, value)
    log.roll()
    log.flush()
    rolled = log.segments.first
    for seed in range(10):
        after = fs.crash(random.Random(seed))
        for path in (rolled.offset_index.path, rolled.time_index.path):
            assert after.read_bytes(path) == fs.read_bytes(path) != b""


def test_the_first_record_of_a_log_that_was_flushed_while_empty_is_durable() -> None:
    fs = PowerLossFileSystem()
    log = PartitionDir("/orders-0", fs).open()
    log.leader_epochs.assign(0, 0)
    log.savepoints.request()  # makes the flush sync the directory
    log.flush()
    append(log, "first")
    log.flush()
    for seed in range(10):
        after = PartitionDir("/orders-0", fs.crash(random.Random(seed))).open(clean=False)
        assert read_values(after) == {0: "first"}


def test_the_retry_of_a_flush_that_met_a_shortage_syncs_a_new_segments_name() -> None:
    def fail(path: str) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    fs = PowerLossFileSystem()
    log = PartitionDir("/orders-0", fs).open()
    log.on_rolled = lambda _: None  # as if a thread were to flush it later
    append(log, "old")
    log.flush()
    log.roll()
    append(log, "new")
    job = log.begin_flush()
    fs.sync_dir = fail
    job.run()
    del fs.sync_dir
    assert job.is_transient
    with suppress(KafkaError):
        log.finish_flush(job)
    log.flush()
    assert log.recovery_point == 2
    for seed in range(20):
        crashed = fs.crash(random.Random(seed), ordered=False)
        assert read_values(PartitionDir("/orders-0", crashed).open(clean=False)) == {
            0: "old",
            1: "new",
        }


@pytest.mark.parametrize("segments", [1, 40])
def test_a_truncation_is_synced_only_after_its_checkpoints(segments: int) -> None:
    def fail() -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    fs = PowerLossFileSystem()
    log = PartitionDir("/orders-0", fs).open()
    for _ in range(segments):
        log.roll()
        append(log, "a")
    append(log, "b")
    truncate(log, segments)
    log.unsynced.wait_for_checkpoints = fail
    job = log.begin_flush()
    fs.trace = []
    assert job.run_turn()
    assert job.error is not None
    assert not [call for call in fs.trace if "sync" in call]


# -- thread pool ----------------------------------------------------------------------------


def test_one_thread_runs_jobs_in_order() -> None:
    workers = ThreadPool("test", 1)
    done: list[int] = []
    for number in range(100):
        workers.submit(lambda number=number: done.append(number))  # type: ignore[misc]
    workers.stop()
    assert done == [*range(100)]


def test_threads_run_concurrently() -> None:
    workers = ThreadPool("test", 2)
    first, second = threading.Event(), threading.Event()
    met: list[bool] = []

    def one() -> None:
        first.set()
        met.append(second.wait(10))

    def other() -> None:
        second.set()
        met.append(first.wait(10))

    workers.submit(one)
    workers.submit(other)
    workers.stop()
    assert met == [True, True]


def test_a_failing_job_does_not_end_its_thread(caplog) -> None:  # type: ignore[no-untyped-def]
    workers = ThreadPool("test", 1)
    done: list[int] = []
    workers.submit(lambda: 1 // 0)  # type: ignore[arg-type, return-value]
    workers.submit(lambda: done.append(1))
    workers.stop()
    assert done == [1]
    assert "ZeroDivisionError" in caplog.text


# -- open files -----------------------------------------------------------------------------


def test_open_files_are_bounded_and_reopened(tmp_path: Path) -> None:
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), segment_bytes=300)
    partition_dir.open_files = OpenFiles(3)
    log = partition_dir.open()
    for number in range(20):
        append(log, f"{number}".ljust(200, "."))
    for _ in range(2):
        assert len(read_values(log)) == 20
        assert sum(segment.is_open for segment in log.segments) <= 3
    for number in range(20, 400):
        append(log, f"{number}")
        if number % 7 == 0:
            log.segments.last.close_file()
    assert len(read_values(log)) == 400


def test_recently_used_files_are_evicted_last() -> None:
    class Entry:
        def __init__(self) -> None:
            self.in_use = False
            self.is_open = True

        def close_file(self) -> None:
            self.is_open = False

    files = OpenFiles(3)
    busy, idle, other = Entry(), Entry(), Entry()
    for entry in (busy, idle, other):
        files.opened(entry)
    for _ in range(20):
        busy.in_use = True
        files.opened(Entry())
        assert busy.is_open
        assert len(files) == 3
    assert not idle.is_open and not other.is_open
    files.closed(busy)
    assert len(files) == 2


def test_a_file_evicted_on_a_full_disk_stays_intact(tmp_path: Path) -> None:
    fs = FaultyFileSystem()
    log = PartitionDir(str(tmp_path / "orders-0"), fs).open()
    for number in range(100):
        append(log, f"{number}")
    fs.full = True
    log.segments.last.close_file()
    append(log, "100")
    assert len(read_values(log)) == 101


def test_flushing_a_deleted_log_does_not_affect_a_new_log_with_its_name(tmp_path: Path) -> None:
    directory = tmp_path / "orders-0"
    partition_dir = PartitionDir(str(directory))
    log = partition_dir.open()
    append(log, "old", epoch=5)
    job = log.begin_flush()
    directory.rename(tmp_path / "orders-0.0123-delete")
    log.abandon()
    new = partition_dir.open()
    append(new, "new", epoch=2)
    new.flush()
    job.run()
    assert job.error is None
    assert (directory / "leader-epoch-checkpoint").read_text() == "0\n1\n2 0\n"


def test_deletion_syncs_the_directory_only_if_no_remaining_segment_is_durable(
    tmp_path: Path,
) -> None:
    class Recording(FileSystem):
        synced = 0

        def sync_dir(self, path: str) -> None:
            self.synced += 1

    fs = Recording()
    log = PartitionDir(str(tmp_path / "orders-0"), fs).open()
    log.on_rolled = lambda _: None  # as if a thread were to flush it later
    for value in "abc":
        append(log, value)
        log.roll()
    append(log, "d")
    log.flush()
    log.advance_high_watermark(log.log_end_offset)
    log.roll()  # its directory entry is not durable
    fs.synced = 0
    delete_oldest(log, 3, "old")
    assert fs.synced == 0
    delete_oldest(log, 1, "old")
    assert fs.synced == 1


@pytest.mark.parametrize("before", ["flush", "nothing", "failed flush"])
def test_a_roll_syncs_the_log_root_only_if_the_logs_name_may_be_lost(
    tmp_path: Path, before: str
) -> None:
    class Recording(FileSystem):
        def sync_dir(self, path: str) -> None:
            synced.append(path)

    synced: list[str] = []
    log = PartitionDir(str(tmp_path / "orders-0"), Recording()).open()
    append(log, "a")
    if before == "flush":
        log.flush()
    elif before == "failed flush":
        job = log.begin_flush()
        job.fail(OSError(errno.EMFILE, "too many files"))
        with pytest.raises(KafkaError):
            log.finish_flush(job)
    log.on_rolled = lambda _: None  # as if a thread were to flush it later
    synced.clear()
    log.roll()
    append(log, "b")
    log.flush()
    assert synced == ([log.directory] if before == "flush" else [log.directory, str(tmp_path)])


def test_a_request_does_not_wait_for_a_deferred_flush() -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    assert flusher.defer(log) is not None and not workers.jobs
    log.end = 1
    flusher.request(log)
    assert flusher.defer(log) is None
    for _ in range(2):
        workers.work()
        loop.turn()
    flusher.resume(log)
    assert (log.begun, log.flushed, workers.jobs) == (2, 1, [])


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_deferred_flush_does_not_overlap_a_requested_one(has_begun: bool) -> None:
    loop, workers, log = ManualLoop(), ManualWorkers(), Counted()
    flusher = Flusher(loop, lambda _: workers)
    notified: list[int] = []
    log.end = 1
    flusher.request(log, lambda: notified.append(log.flushed))
    if has_begun:
        loop.turn()
    log.end = 2
    assert flusher.defer(log) is None
    loop.turn()
    assert log.begun == 1
    for _ in range(2):
        workers.work()
        loop.turn()
    assert notified == [1 if has_begun else 2]
    assert log.flushed == 2


def test_a_roll_truncates_no_new_file(tmp_path, monkeypatch) -> None:
    append(log := PartitionDir(str(tmp_path / "orders-0")).open(), "v")
    sizes, truncate = [], os.ftruncate
    monkeypatch.setattr(os, "ftruncate", lambda fd, size: (sizes.append(size), truncate(fd, size)))
    log.roll()
    assert sizes and 0 not in sizes


def test_a_longer_temporary_file_is_still_truncated(tmp_path) -> None:
    (tmp_path / "file.tmp").write_bytes(b"left by a crash")
    FileSystem().atomic_write(str(tmp_path / "file"), b"new")
    assert (tmp_path / "file").read_bytes() == b"new"
