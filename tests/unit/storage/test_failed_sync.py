"""The start after a failed sync, on a simulated disk whose failed pages stay readable."""

import asyncio
import errno
import random
import threading
from contextlib import suppress

import pytest

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.storage.directories import meta
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.fs import PAGE_SIZE
from kavka.storage.log.bulk_flush import VOLUME_SYNC_MIN
from kavka.storage.log.truncated_files import ranges_from
from kavka.storage.manager import LogManager
from tests.support.broker_process import until
from tests.support.logs import append, new_manager, read_values, topic_config
from tests.support.power_loss_fs import PowerLossFileSystem

TP = TopicPartition("t", 0)
SEGMENT = f"/data/t-0/{0:020}.log"
OLD, NEW = "o" * 10_000, "n" * 20_000


class InlinePool:
    """A thread pool that runs each job at once."""

    def __init__(self, name, limit):
        pass

    def submit(self, job):
        job()

    def wait(self):
        pass

    def stop(self):
        pass


class Machine:
    """Successive runs of a log manager with one synced topic."""

    def __init__(self, partitions=1, boot=b"1", **settings):
        self.fs = PowerLossFileSystem()
        self.boot = boot
        self.partitions = [TopicPartition("t", index) for index in range(partitions)]
        self.topic = topic_config(flush_messages=1, retention_ms=-1, **settings)
        self.config = BrokerConfig(
            {
                "log.dirs": "/data",
                "log.cleaner.enable": "false",
                "num.recovery.threads.per.data.dir": "1",
            }
        )

    def run(self, work=lambda manager: None, *, stop=False):
        """Start a manager, call ``work`` and return its result. Then stop or kill the manager."""

        async def main():
            manager = new_manager(self.config, self.fs, workers=InlinePool, boot=self.boot)
            manager.directories.open()
            manager.directories.claim(1, "cluster")
            await manager.start(lambda _: self.topic)
            self.offline = manager.directories[0].offline
            self.loss = manager.directories.loss(TP)
            await manager.directories.clear_data_loss()
            result = work(manager)
            if asyncio.iscoroutine(result):
                result = await result
            if stop:
                await manager.stop()
            self.fs.dead = True
            return result

        try:
            return asyncio.run(main())
        finally:
            self.fs.restart()
            self.fs.write_back_error = 0

    def append(self, manager, value):
        logs = [manager.get_or_create(each, self.topic) for each in self.partitions]
        for log in logs:
            log.on_flush_due = None
            append(log, value)
        return logs

    def write(self, manager):
        """Store :data:`OLD` in each log."""
        for log in self.append(manager, OLD):
            log.flush()

    def fail(self, code=errno.ENOSPC, value=NEW, *, stop=False):
        """Let the write-back of ``value`` fail in each log, and one flush report that."""

        def work(manager):
            self.write(manager)
            logs = self.append(manager, value)
            self.fs.fail_write_back(code)
            self.fs.write_back_error = code
            with pytest.raises(KafkaError):
                logs[0].flush()

        self.run(work, stop=stop)

    def values(self, manager):
        assert self.offline is None
        return [[*read_values(manager.get(each)).values()] for each in self.partitions]

    def lose_power(self):
        self.fs = self.fs.crash(random.Random(1))

    def segment_writes(self):
        """Start a manager, and return the byte ranges that it writes to the first segment."""
        self.fs.trace = []
        self.run()
        lines = [line.split() for line in self.fs.trace if f"pwrite {SEGMENT} " in line]
        spans = [map(int, words[-1].split("+")) for words in lines]
        return [range(start, start + size) for start, size in spans]


def assert_recovers(machine, expected):
    """Assert that the next start finds ``expected`` in each log, and that it is then durable."""
    everywhere = [expected] * len(machine.partitions)
    assert machine.run(machine.values) == everywhere
    machine.lose_power()
    assert machine.run(machine.values) == everywhere


@pytest.mark.parametrize("boot", [b"1", b""])
@pytest.mark.parametrize("stop", [False, True])
@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_the_records_that_a_start_finds_after_a_failed_sync_are_durable(code, stop, boot):
    machine = Machine(boot=boot)
    machine.fail(code, stop=stop)
    assert_recovers(machine, [OLD, NEW])


@pytest.mark.parametrize("partitions", [2, VOLUME_SYNC_MIN])
def test_old_errors_of_other_logs_and_the_volume_do_not_fail_the_first_start(partitions):
    machine = Machine(partitions)
    machine.fail()
    assert_recovers(machine, [OLD, NEW])


def test_a_failed_sync_of_the_volume_at_shutdown_is_stored():
    machine = Machine(VOLUME_SYNC_MIN * 4)

    def work(manager):
        machine.append(manager, NEW)
        machine.fs.write_back_error = errno.ENOSPC

    machine.run(work, stop=True)
    assert_recovers(machine, [NEW])


def test_an_eviction_after_any_read_leaves_no_record_that_is_only_cached(monkeypatch):
    outcomes = set()
    for reads in range(1, 30):
        machine = Machine()
        machine.fail()
        evict_after(machine.fs, reads, monkeypatch)
        [found] = machine.run(machine.values)
        assert found in ([OLD], [OLD, NEW])
        machine.lose_power()
        assert machine.run(machine.values) == [found]
        outcomes.add("cached" if NEW in found else "evicted")
    assert outcomes == {"cached", "evicted"}


def evict_after(fs, reads, monkeypatch):
    counter = iter(range(1, 1 << 20))

    def pread(file, size, offset):
        data = PowerLossFileSystem.pread(fs, file, size, offset)
        if next(counter) == reads:
            fs.evict()
        return data

    monkeypatch.setattr(fs, "pread", pread)


def test_zeros_are_rewritten_in_a_record_but_not_in_preallocated_space():
    machine = Machine(preallocate=True, segment_bytes=8 << 20)
    machine.fail(value="\0" * 900_000)
    written = machine.segment_writes()
    size = machine.fs.stat(SEGMENT).size
    assert 900_000 < size == sum(map(len, written)) == max(each.stop for each in written)


def test_only_the_bytes_after_the_savepoint_are_rewritten_and_only_once():
    machine = Machine()
    machine.run(machine.write, stop=True)
    flushed = machine.fs.stat(SEGMENT).size
    machine.fail()
    assert machine.segment_writes()[0].start == flushed // PAGE_SIZE * PAGE_SIZE
    assert not machine.segment_writes()
    assert_recovers(machine, [OLD, OLD, NEW])


def test_a_bad_sector_is_not_overwritten_and_does_not_stop_the_start(monkeypatch):
    machine = Machine()
    machine.fail()
    fs = machine.fs

    def pread(file, size, offset):
        if file.path == SEGMENT and offset < 2 * PAGE_SIZE and offset + size > PAGE_SIZE:
            raise OSError(errno.EIO, "bad sector")
        return PowerLossFileSystem.pread(fs, file, size, offset)

    monkeypatch.setattr(fs, "pread", pread)
    written = {page for each in machine.segment_writes() for page in each[::PAGE_SIZE]}
    assert machine.offline is None
    assert {0, 2 * PAGE_SIZE, 7 * PAGE_SIZE} <= written and PAGE_SIZE not in written


@pytest.mark.parametrize("boot", [b"1", b""])
@pytest.mark.parametrize("is_full", [False, True])
def test_a_kill_or_a_refused_write_causes_no_rewrite(boot, is_full):
    machine = Machine(boot=boot)

    def work(manager):
        machine.write(manager)
        if is_full:
            manager.directories.failed(manager.directories[0], OSError(errno.ENOSPC, "refused"))

    machine.run(work, stop=is_full)
    assert not machine.segment_writes()
    assert machine.loss is (DataLoss.NONE if boot else DataLoss.UNACKNOWLEDGED)


def test_a_start_on_a_full_disk_stores_no_failure(monkeypatch):
    machine = Machine(2)
    machine.run(machine.write)
    fs = machine.fs

    def pwrite(file, data, offset):
        if "/t-0/" in file.path and file.path.endswith(".tmp"):
            raise OSError(errno.ENOSPC, "refused")
        PowerLossFileSystem.pwrite(fs, file, data, offset)

    fs.unlink("/data/t-0/leader-epoch-checkpoint")  # so that the flush after loading writes it
    with monkeypatch.context() as patch:
        patch.setattr(fs, "pwrite", pwrite)
        machine.run(stop=True)
    assert machine.offline
    assert not machine.segment_writes()
    assert machine.loss is DataLoss.NONE


def test_a_failed_sync_is_stored_on_a_full_disk_whose_directory_is_already_offline():
    machine = Machine()

    def work(manager):
        [log] = machine.append(manager, NEW)
        job = log.begin_flush()
        machine.fs.capacity = 0
        manager.directories.failed(manager.directories[0], OSError(errno.ENOSPC, "refused"))
        machine.fs.write_back_error = errno.ENOSPC
        job.run()
        with pytest.raises(KafkaError):
            log.finish_flush(job)

    machine.run(work)
    machine.fs.capacity = 1 << 40
    assert_recovers(machine, [NEW])


def test_a_failed_sync_of_a_deleted_log_leaves_its_directory_online():
    machine = Machine()

    def work(manager):
        [log] = machine.append(manager, NEW)
        job = log.begin_flush()
        machine.fs.write_back_error = errno.EIO
        job.run()
        manager.delete(TP)
        with pytest.raises(KafkaError):
            log.finish_flush(job)
        return manager.directories[0].offline

    assert machine.run(work) is None


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_start_whose_own_sync_fails_stores_that(is_interrupted, monkeypatch):
    machine = Machine()
    machine.run(lambda manager: machine.append(manager, NEW))
    machine.fs.fail_write_back(errno.ENOSPC)  # while no broker runs
    with monkeypatch.context() as patch, suppress(asyncio.CancelledError):
        if is_interrupted:
            patch.setattr("kavka.storage.manager.LogDirectories.failed", interrupt)
        machine.run()
        assert machine.offline
    assert_recovers(machine, [NEW])


def interrupt(*_):
    raise asyncio.CancelledError


def test_a_start_on_a_disk_that_still_fails_keeps_the_failure():
    machine = Machine()
    machine.fail()
    machine.fs.write_back_error = errno.ENOSPC
    machine.run(stop=True)
    assert machine.offline
    assert_recovers(machine, [OLD, NEW])


@pytest.mark.parametrize("has_failed_before", [False, True])
def test_a_start_that_cannot_read_advises_a_remount_after_a_failed_sync(
    has_failed_before, monkeypatch
):
    def unreadable(*_):
        raise OSError(errno.EIO, "Input/output error")

    machine = Machine()
    if has_failed_before:
        machine.fail()
    else:
        machine.run(machine.write)
    monkeypatch.setattr(LogManager, "_load", unreadable)
    machine.run()
    assert "Input/output error" in machine.offline
    assert ("remount" in machine.offline) == has_failed_before


@pytest.mark.parametrize("evidence", ["deleted boot id", "bus error", "mark of 0.11.0"])
def test_other_evidence_of_an_io_error_causes_a_rewrite(evidence):
    machine = Machine()
    machine.fail()
    meta.write_boot_id(machine.fs, "/data", b"lost" if "mark" in evidence else machine.boot)
    if evidence == "deleted boot id":
        machine.fs.unlink(f"/data/{meta.BOOT}")
    if evidence == "bus error":
        machine.fs.atomic_write(f"/data/{meta.FATAL_SIGNAL}", b"Fatal Python error: Bus error")
    assert_recovers(machine, [OLD, NEW])


def fail_linkable_segments(machine, manager):
    """Return a log and its ranges. The write-back of its closed segment has failed unnoticed."""
    [log] = machine.append(manager, NEW)
    log.on_rolled = None
    log.roll()
    append(log, OLD)
    log.complete_segments()
    ranges = [each._replace(may_link=True) for each in ranges_from(log, 0)]
    log.segments.first.file().inode.fail_write_back(errno.ENOSPC)
    log.segments.first.close_file()
    return log, ranges


def test_a_failed_sync_of_a_segment_that_is_set_aside_fails_its_log():
    machine = Machine()

    async def work(manager):
        log, ranges = fail_linkable_segments(machine, manager)
        with pytest.raises(OSError, match="No space"):
            await manager.truncated.keep(log, ranges, 1)
        return log.offline

    assert machine.run(work)
    assert_recovers(machine, [NEW, OLD])


def test_a_shutdown_does_not_drop_the_failed_sync_of_a_segment_that_is_set_aside(monkeypatch):
    machine = Machine()
    is_syncing, may_end, has_ended = threading.Event(), threading.Event(), threading.Event()

    def fdatasync(file):
        is_syncing.set()
        may_end.wait()
        try:
            PowerLossFileSystem.fdatasync(machine.fs, file)
        finally:
            has_ended.set()

    async def work(manager):
        log, ranges = fail_linkable_segments(machine, manager)
        with monkeypatch.context() as patch:
            patch.setattr(machine.fs, "fdatasync", fdatasync)
            repair = asyncio.create_task(manager.truncated.keep(log, ranges, 1))
            try:
                await until(is_syncing.is_set)
                repair.cancel()
                await asyncio.wait([repair])
            finally:
                may_end.set()
            await until(has_ended.is_set)

    machine.run(work, stop=True)
    assert_recovers(machine, [NEW, OLD])


def test_storing_the_boot_id_does_not_erase_a_concurrent_failure(monkeypatch):
    machine = Machine()

    def work(manager):
        [log] = machine.append(manager, NEW)

        def write_boot_id(*arguments, write=meta.write_boot_id):
            machine.fs.fail_write_back(errno.ENOSPC)
            with pytest.raises(KafkaError):
                log.flush()
            write(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(meta, "write_boot_id", write_boot_id)
            machine.boot = b"2"
            manager.directories[0].store_boot_id(machine.boot)

    machine.run(work)
    assert_recovers(machine, [NEW])


def test_a_rebuilt_index_whose_sync_fails_is_not_trusted(monkeypatch):
    machine = Machine()
    machine.run(lambda manager: [machine.write(manager) for _ in range(5)], stop=True)
    fs, index = machine.fs, SEGMENT.replace(".log", ".index")
    intact = fs.read_bytes(index)
    fs.unlink(index)

    def fdatasync(file):
        fs.write_back_error = errno.ENOSPC if file.path == index else 0
        PowerLossFileSystem.fdatasync(fs, file)

    with monkeypatch.context() as patch:
        patch.setattr(fs, "fdatasync", fdatasync)
        machine.run()
    assert machine.offline
    machine.run(stop=True)
    machine.lose_power()
    assert machine.fs.read_bytes(index) == intact != b""
