"""The log cleaner inside a log manager: the events it reacts to, and the files it writes."""

import errno
from collections import Counter
from pathlib import Path

import pytest

from kavka.config.topic import TopicConfig, resolve
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.storage import checkpoints
from kavka.storage.compaction.cleaner import LogCleaner
from kavka.storage.fs import File, FileSystem
from kavka.storage.log.compaction_bounds import Bounds
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate
from kavka.storage.manager import LogManager
from tests.support.broker_process import until
from tests.unit.storage.cleaner_support import contents, put
from tests.unit.storage.manager_support import Disks, disk_done, flushed, need

A, B, C = TopicPartition("a", 0), TopicPartition("b", 0), TopicPartition("c", 0)
FAR_AHEAD = 4_000_000_000_000  # ms since the epoch


class OwnFileSystem(FileSystem):
    """A subclass, which makes the cleaner use a thread instead of a process."""


class Compacting(Disks):
    """Log managers with compacted topics and a short cleaner backoff."""

    def __init__(self, root: Path, count: int = 1, **settings: str) -> None:
        super().__init__(
            root, count, **{"log.cleaner.backoff.ms": "5", "log.cleanup.policy": "compact"}
        )
        self.config.set_dynamic_broker(settings)
        self.fs = OwnFileSystem()

    def topic(self, name: str = "") -> TopicConfig:
        overrides = {"segment.bytes": "1000", "min.cleanable.dirty.ratio": "0.0"}
        return resolve(overrides, self.config)


@pytest.fixture
def disks(tmp_path: Path) -> Compacting:
    return Compacting(tmp_path)


def make(manager: LogManager, disks: Compacting, topic_partition: TopicPartition) -> Log:
    return manager.get_or_create(topic_partition, disks.topic(topic_partition.topic))


def fill(log: Log, rounds: int = 20) -> None:
    for number in range(5 * rounds):
        put(log, (b"key-%d" % (number % 5), b"%d" % number * 30))
    log.roll()


def is_clean(manager: LogManager, topic_partition: TopicPartition) -> bool:
    return manager.cleaned_to(topic_partition) == need(manager, topic_partition).log_end_offset


@pytest.mark.parametrize("fs", [FileSystem, OwnFileSystem])
def test_logs_are_cleaned_and_the_checkpoint_survives_a_restart(
    disks: Compacting, fs: type[FileSystem]
) -> None:
    disks.fs = fs()

    async def work(manager: LogManager) -> None:
        for each in (A, B):
            fill(make(manager, disks, each))
        await until(lambda: is_clean(manager, A) and is_clean(manager, B))
        await disk_done(manager)
        assert disks.file("cleaner-offset-checkpoint").read_text() == "0\n2\na 0 100\nb 0 100\n"
        cleaner = manager.cleaner
        assert cleaner is not None
        await until(lambda: cleaner.dirtiest == 0.0)

    async def again(manager: LogManager) -> None:
        assert (manager.cleaned_to(A), manager.cleaned_to(B)) == (100, 100)
        assert [*contents(need(manager, A))] == [*range(95, 100)]

    disks.run(work)
    disks.run(again)


def test_a_pass_visits_only_a_few_of_many_logs(tmp_path: Path, monkeypatch) -> None:
    disks = Compacting(tmp_path, **{"log.cleaner.backoff.ms": "3600000"})
    partitions = [TopicPartition("table", index) for index in range(100)]
    visits: Counter[str] = Counter()

    def count_calls(name: str) -> None:
        method = getattr(LogCleaner, name)
        monkeypatch.setattr(LogCleaner, name, lambda *all: visits.update([name]) or method(*all))

    async def work(manager: LogManager) -> None:
        for each in partitions:
            fill(make(manager, disks, each), rounds=1)
        count_calls("dirty_range")
        count_calls("_check_retention")
        manager.cleaner.wake()
        await until(lambda: all(is_clean(manager, each) for each in partitions))

    monkeypatch.setattr("kavka.storage.compaction.cleaner._ROUND_SECONDS", 3600)
    disks.run(work)
    assert 0 < visits["dirty_range"] < 30 * len(partitions)
    assert 0 < visits["_check_retention"] < 30


def test_slow_passes_do_not_delay_the_retention_check(tmp_path: Path, monkeypatch) -> None:
    disks = Compacting(tmp_path, **{"log.cleaner.backoff.ms": "3600000"})
    disks.clock = ManualClock()
    events: list[str] = []

    async def slow_pass(cleaner: LogCleaner, *arguments) -> bool:
        events.append("pass")
        disks.clock.advance(60)
        return await clean(cleaner, *arguments)

    async def check_retention(cleaner: LogCleaner) -> None:
        events.append("retention")

    async def work(manager: LogManager) -> None:
        logs = [make(manager, disks, TopicPartition("table", index)) for index in range(60)]
        for each in logs[:3]:
            fill(each, rounds=1)
        manager.cleaner.wake()
        await until(lambda: events.count("pass") == 3)

    clean = LogCleaner._clean
    monkeypatch.setattr(LogCleaner, "_clean", slow_pass)
    monkeypatch.setattr(LogCleaner, "_check_retention", check_retention)
    disks.run(work)
    assert "pass pass" not in " ".join(events)


def test_a_disabled_cleaner_changes_nothing(tmp_path: Path) -> None:
    disks = Compacting(tmp_path)
    disks.config = type(disks.config)({**disks.config.static, "log.cleaner.enable": "false"})

    async def work(manager: LogManager) -> None:
        assert manager.cleaner is None
        fill(log := make(manager, disks, A))
        log.increment_log_start_offset(50)
        await manager.maintenance.check_retention()
        assert log.segments.first.base_offset > 40, "deletion goes on"

    disks.run(work)
    assert not disks.file("cleaner-offset-checkpoint").exists()


def test_compact_and_delete_are_both_done_by_the_cleaner(tmp_path: Path) -> None:
    disks = Compacting(tmp_path)
    disks.config.set_dynamic_default({"log.cleanup.policy": "compact,delete"})
    # Empty segments take their age from their file times, which are recent.
    disks.clock = ManualClock(wall_ms=FAR_AHEAD)

    async def work(manager: LogManager) -> None:
        log = make(manager, disks, A)
        assert log.config.cleanup_policy == {"compact", "delete"}
        fill(log)
        put(log, (b"active", b"x"), timestamp=disks.clock.wall_ms())
        await manager.maintenance.check_retention()
        await until(lambda: log.log_start_offset == 100)
        assert len(log.segments) == 1
        assert [*contents(log)] == [100]

    disks.run(work)


def test_an_uncleanable_partition_does_not_block_others(
    disks: Compacting, caplog: pytest.LogCaptureFixture
) -> None:
    async def work(manager: LogManager) -> None:
        cleaner = manager.cleaner
        assert cleaner is not None
        log = make(manager, disks, A)
        for number in range(100):
            put(log, (b"key", b"%d" % number * 30))
        path = log.segments[1].path
        with open(path, "r+b") as file:
            file.seek(100)
            file.write(b"?" * 20)
        log.roll()
        fill(make(manager, disks, B))
        await until(lambda: log.is_damaged and is_clean(manager, B))
        assert not is_clean(manager, A)
        await flushed(manager)
        manager.delete(A)
        assert A not in cleaner.uncleanable
        fill(make(manager, disks, A))
        await until(lambda: is_clean(manager, A))

    disks.run(work)
    [logged, found] = [each for each in caplog.records if each.levelname == "ERROR"]
    assert "Found damaged records" in found.getMessage()
    assert "Partition marked uncleanable" in logged.getMessage()
    assert "partition=a-0" in logged.getMessage()


# -- changes during a pass -------------------------------------------------------------------

CRAWLING = {"log.cleaner.io.max.bytes.per.second": "100"}


async def crawling(manager: LogManager, disks: Compacting) -> Log:
    """Return a log that is being cleaned very slowly."""
    cleaner = manager.cleaner
    assert cleaner is not None
    fill(log := make(manager, disks, A))
    await until(lambda: A in cleaner._running)
    return log


@pytest.mark.parametrize("fs", [FileSystem, OwnFileSystem])
def test_settings_take_effect_at_once(tmp_path: Path, fs: type[FileSystem]) -> None:
    disks = Compacting(tmp_path, **CRAWLING)
    disks.fs = fs()

    async def work(manager: LogManager) -> None:
        await crawling(manager, disks)
        assert not is_clean(manager, A)
        disks.config.set_dynamic_broker({"log.cleaner.threads": "2"})
        await until(lambda: is_clean(manager, A))
        assert manager.cleaner is not None
        assert sorted(manager.cleaner._tasks) == [0, 1]
        disks.config.set_dynamic_broker({})
        tasks = manager.cleaner._tasks
        await until(lambda: sorted(tasks) == [0])

    disks.run(work)


def test_two_threads_clean_two_logs_at_a_time(tmp_path: Path) -> None:
    disks = Compacting(tmp_path, **CRAWLING, **{"log.cleaner.threads": "2"})

    async def work(manager: LogManager) -> None:
        cleaner = manager.cleaner
        assert cleaner is not None
        for each in (A, B, C):
            fill(make(manager, disks, each))
        await until(lambda: len(cleaner._running) == 2)
        assert len({each.job.name for each in cleaner._running.values()}) == 2

    disks.run(work)


@pytest.mark.parametrize("fs", [FileSystem, OwnFileSystem])
def test_shutdown_does_not_wait_for_a_pass(tmp_path: Path, fs: type[FileSystem]) -> None:
    disks = Compacting(tmp_path, **CRAWLING)
    disks.fs = fs()

    async def work(manager: LogManager) -> None:
        await crawling(manager, disks)

    disks.run(work)
    assert not [*disks.file("a-0").glob("*.cleaned"), *disks.file("a-0").glob("*.swap")]
    disks.config.set_dynamic_broker({})

    async def again(manager: LogManager) -> None:
        await until(lambda: is_clean(manager, A))
        assert [*contents(need(manager, A))] == [*range(95, 100)]

    disks.run(again)


@pytest.mark.parametrize("fs", [FileSystem, OwnFileSystem])
def test_a_partition_can_be_deleted_while_it_is_cleaned(
    tmp_path: Path, fs: type[FileSystem]
) -> None:
    disks = Compacting(tmp_path, **CRAWLING)
    disks.fs = fs()

    async def work(manager: LogManager) -> None:
        cleaner = manager.cleaner
        assert cleaner is not None
        await crawling(manager, disks)
        await flushed(manager)
        manager.delete(A)
        disks.config.set_dynamic_broker({})
        fill(make(manager, disks, A), rounds=10)
        await until(lambda: is_clean(manager, A))
        assert [*contents(need(manager, A))] == [*range(45, 50)]
        assert cleaner.uncleanable == {}

    disks.run(work)


@pytest.mark.parametrize("ends_early", [False, True])
def test_a_moved_log_keeps_its_cleaner_checkpoint(tmp_path: Path, ends_early: bool) -> None:
    disks = Compacting(tmp_path, 2)

    async def work(manager: LogManager) -> None:
        log = make(manager, disks, A)
        fill(log)
        if ends_early:
            put(log, (None, b"a record that compaction takes away"), last_offset=1)
            log.roll()
        end = log.log_end_offset
        await until(lambda: is_clean(manager, A))
        before = contents(log)
        assert len(before) == 5
        assert manager.cleaner is not None
        await manager.cleaner.stop()
        to = next(each for each in manager.directories if each is not manager.directory_of(A))
        manager.mover.move(A, to.path)
        await until(lambda: manager.directory_of(A) is to)
        await disk_done(manager)
        moved = need(manager, A)
        assert moved is not log
        assert contents(moved) == before
        assert (moved.log_end_offset, manager.cleaned_to(A)) == (end, end)
        noted = checkpoints.read_offsets(FileSystem(), f"{to.path}/cleaner-offset-checkpoint")
        assert noted == {A: end}

    disks.run(work)


def test_a_truncation_lowers_the_checkpoint(disks: Compacting) -> None:
    async def work(manager: LogManager) -> None:
        log = make(manager, disks, A)
        fill(log)
        await until(lambda: is_clean(manager, A))
        assert manager.cleaner is not None
        await manager.cleaner.stop()
        truncate(log, 98)
        await disk_done(manager)
        path = str(disks.file("cleaner-offset-checkpoint"))
        noted = checkpoints.read_offsets(FileSystem(), path)
        assert noted == {A: log.segments.last.base_offset}
        assert noted[A] <= 95

    disks.run(work)


def test_a_log_is_not_compacted_during_a_move(tmp_path: Path) -> None:
    disks = Compacting(tmp_path, 2)

    async def work(manager: LogManager) -> None:
        log = make(manager, disks, A)
        fill(log)
        to = next(each for each in manager.directories if each is not manager.directory_of(A))
        manager.mover.move(A, to.path)
        assert manager.cleaner.dirty_range(log) is None
        await until(lambda: manager.directory_of(A) is to)
        need(manager, A).roll()
        await until(lambda: is_clean(manager, A))
        bounds = need(manager, A).bounds.value
        manager.mover.move(A, next(each for each in manager.directories if each is not to).path)
        await until(lambda: manager.directory_of(A) is not to)
        moved = need(manager, A)
        assert moved.bounds.value == bounds == Bounds(clean_to=100)
        assert Path(moved.directory, "compaction-bounds").read_text() == "0 100 0 0\n"

    disks.run(work)


class CrampedDisk(FileSystem):
    """A disk without room to compact topic ``a``, on which each attempt takes a second."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.is_full = True

    def open(self, path: str, **flags: bool) -> File:
        is_new_segment = flags.get("create") and path.endswith(".cleaned")
        if self.is_full and is_new_segment and Path(path).parent.name.startswith("a-"):
            self.clock.advance(1)
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().open(path, **flags)


@pytest.mark.parametrize("count", [1, 5])
def test_logs_without_room_are_skipped_for_a_while(disks: Compacting, count: int) -> None:
    fs = disks.fs = CrampedDisk(disks.clock)
    cramped = [TopicPartition("a", index) for index in range(count)]

    async def work(manager: LogManager) -> None:
        for each in (*cramped, B):
            fill(make(manager, disks, each))
        await until(lambda: is_clean(manager, B))
        assert not any(is_clean(manager, each) for each in cramped)
        fs.is_full = False
        disks.clock.advance(1)
        await until(lambda: all(is_clean(manager, each) for each in cramped))

    disks.run(work)
