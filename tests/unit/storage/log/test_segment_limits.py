"""Rolling in proportion to retention and capacity. Segments have their default settings."""

import asyncio
import errno
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import wraps
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC, TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.storage import memory_fs
from kavka.storage.directories.capacity_guard import CapacityGuard
from kavka.storage.encryption.keys import NO_KEYS
from kavka.storage.fs import File, FileSystem
from kavka.storage.log import segment_limits
from kavka.storage.log.log import Log
from kavka.storage.memory_fs import MemoryFileSystem
from kavka.storage.open_files import ROLLED_OPEN_MAX
from tests.support.broker_process import until
from tests.support.logs import TP, append, batch, new_manager, read_values, records
from tests.unit.storage.cleaner_support import Cleaning, put, raw

MB = 1_000_000
MINUTE = 60_000
HOUR = 60 * MINUTE
CHECK_INTERVAL = 5 * MINUTE


class Volume(MemoryFileSystem):
    """A volume that counts as a real one, with a number of inodes that the test sets."""

    is_persistent = True
    inode_counts = (0, 0)
    rejects_segments = False
    rejected = 0

    def inodes(self, path: str) -> tuple[int, int]:
        return self.inode_counts

    def open(self, path: str, **flags: bool) -> File:
        if self.rejects_segments and flags.get("create") and path.endswith(".log"):
            self.rejected += 1
            raise OSError(errno.EDQUOT, "Disk quota exceeded")
        return super().open(path, **flags)


def dotted(settings: dict[str, object]) -> dict[str, str]:
    return {name.replace("_", "."): str(value) for name, value in settings.items()}


class Storage:
    """A log manager with its capacity guard."""

    def __init__(self, fs: MemoryFileSystem, settings: dict[str, object]) -> None:
        self.fs = fs
        self.clock = ManualClock()
        self.config = BrokerConfig({"log.dirs": "/data", **dotted(settings)})
        self.logs = new_manager(self.config, fs, self.clock)
        self.guard = CapacityGuard(self.config, self.logs, fs)

    def log(self, topic: str = "orders", partition: int = 0, **configs: object) -> Log:
        config = resolve(dotted(configs), self.config)
        return self.logs.get_or_create(TopicPartition(topic, partition), config)

    def write(self, log: Log, size: int = 10, *, age: int = 0) -> None:
        append(log, b"x" * size, timestamp=self.clock.wall_ms() - age)
        log.advance_high_watermark(log.log_end_offset)

    def wait(self, ms: int) -> None:
        self.clock.advance(ms / 1000)

    async def set(self, **settings: object) -> None:
        self.config.set_dynamic_default(dotted(settings))
        await self.guard.check()


@asynccontextmanager
async def running(fs: MemoryFileSystem | None = None, **settings: object) -> AsyncIterator[Storage]:
    storage = Storage(fs or Volume(100_000 * MB), settings)
    storage.logs.directories.open()
    storage.logs.directories.claim(1, "cluster")
    await storage.logs.start(lambda _: resolve({}, storage.config))
    try:
        await storage.guard.start()
        yield storage
    finally:
        await storage.guard.stop()
        await storage.logs.stop()


def in_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    return wraps(test)(lambda **arguments: asyncio.run(test(**arguments)))


# -- retention --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("retention", "checks_per_record", "lag"),
    [
        (HOUR, 1, 0),
        (HOUR, 11, 0),
        (HOUR, 1, -HOUR // 2),
        (72 * HOUR, 3, 0),
        (72 * HOUR, 3, 70 * HOUR),
    ],
)
@in_loop
async def test_records_stay_at_most_a_tenth_longer(retention, checks_per_record, lag) -> None:
    async with running() as storage:
        log = storage.log(retention_ms=retention)
        timestamps = []
        for check in range(3 * retention // CHECK_INTERVAL):
            if check % checks_per_record == 0:
                storage.write(log, age=lag)
                timestamps.append(storage.clock.wall_ms() - lag)
            storage.wait(CHECK_INTERVAL)
            await storage.logs.maintenance.check_retention()
            now, start = storage.clock.wall_ms(), log.log_start_offset
            assert now - timestamps[start] <= 1.1 * retention
            assert start == 0 or now - timestamps[start - 1] > retention
            assert len(log.segments) <= 14


@in_loop
async def test_retention_bytes_is_kept_within_a_tenth() -> None:
    async with running() as storage:
        log = storage.log(retention_bytes=10 * MB)
        for _ in range(300):
            storage.write(log, MB // 10)
            await storage.logs.maintenance.check_retention()
            assert log.size <= 11 * MB
        assert log.size >= 10 * MB


@in_loop
async def test_a_burst_far_beyond_retention_bytes_makes_few_segments() -> None:
    async with running() as storage:
        log = storage.log(retention_bytes=MB)
        for _ in range(1000):
            storage.write(log, 30_000)
        assert 20 < len(log.segments) < 100


@in_loop
async def test_a_shorter_retention_applies_to_the_active_segment() -> None:
    async with running() as storage:
        log = storage.log()
        for _ in range(3):
            storage.write(log)
        log.update_config(resolve({"retention.ms": str(HOUR)}, storage.config))
        storage.wait(10 * MINUTE)
        storage.write(log)
        assert len(log.segments) == 2


@pytest.mark.parametrize("order", ["ascending", "shuffled", "future"])
@in_loop
async def test_a_replay_does_not_roll_at_each_batch(order) -> None:
    ages = list(range(100 * HOUR, 0, -10 * MINUTE))
    if order == "shuffled":
        random.Random(1).shuffle(ages)
    if order == "future":
        ages = [-age for age in reversed(ages)]
    async with running() as storage:
        log = storage.log(retention_ms=HOUR)
        for age in ages:
            storage.write(log, age=age)
        assert 1 < len(log.segments) <= 14


@pytest.mark.parametrize("has_timestamps", [True, False])
@in_loop
async def test_a_follower_rolls_too(has_timestamps) -> None:
    async with running() as storage:
        log = storage.log()
        for hour in range(72):
            timestamp = storage.clock.wall_ms() if has_timestamps else -1
            _, data = batch("x", timestamp=timestamp, base_offset=hour, leader_epoch=0)
            log.append_as_follower(data)
            storage.wait(HOUR)
        assert 9 <= len(log.segments) <= 13


@in_loop
async def test_a_new_replica_gets_the_segments_of_its_leader() -> None:
    async with running() as leader, running() as follower:
        source, copy = leader.log(), follower.log()
        for age in range(70 * HOUR, 0, -10 * MINUTE):
            leader.write(source, age=age)
        while copy.log_end_offset < source.log_end_offset:
            fetched = source.read(copy.log_end_offset, MB, source.log_end_offset)
            copy.append_as_follower(memoryview(fetched.view()))
        assert [each.size for each in copy.segments] == [each.size for each in source.segments]


@pytest.mark.parametrize(
    ("topic", "configs", "fs", "segments"),
    [
        ("orders", {"segment_ms": 604_800_000}, Volume, 3),
        ("orders", {"segment_ms": 604_800_001}, Volume, 1),
        ("orders", {"segment_bytes": 1000 * MB}, Volume, 1),
        ("orders", {"cleanup_policy": "compact"}, Volume, 1),
        ("orders", {"cleanup_policy": "compact,delete", "segment_ms": 604_800_001}, Volume, 1),
        ("orders", {"preallocate": "true"}, Volume, 1),
        (SHARE_GROUP_STATE_TOPIC, {}, Volume, 1),
        ("orders", {}, MemoryFileSystem, 1),
    ],
)
@in_loop
async def test_some_logs_are_left_alone(topic, configs, fs, segments) -> None:
    async with running(fs(10 * MB)) as storage:
        log = storage.log(topic, retention_bytes=MB, **configs)
        for _ in range(3):
            storage.write(log, MB // 2)
            storage.wait(24 * HOUR)
        assert len(log.segments) == segments


@in_loop
async def test_a_windowed_topic_does_not_roll_for_its_retention() -> None:
    async with running() as storage:
        log = storage.log(cleanup_policy="compact,delete", retention_bytes=MB)
        for _ in range(3):
            storage.write(log, MB // 2)
            storage.wait(24 * HOUR)
        assert len(log.segments) == 1


HOURLY_ROLLS = {"capacity_budget_bytes": 10 * MB, "log_cleaner_enable": "false"}
"""Settings under which the capacity limit rolls each hour of a table, which cleans itself."""


class Table:
    """A ``compact,delete`` log that is compacted whenever it is due."""

    def __init__(self, storage: Storage, **configs: object) -> None:
        self.storage = storage
        self.log = storage.log(TP.topic, TP.partition, cleanup_policy="compact,delete", **configs)
        files = storage.logs.open_files
        place = SimpleNamespace(fs=storage.fs, clock=storage.clock, open_files=files, keys=NO_KEYS)
        self._cleaning = Cleaning(place, self.log)
        self.most_segments = 0
        self.oldest_age = 0

    async def run(self, hours: int, *, has_rare_keys: bool = True, age: int = 0) -> None:
        """Update one key with 300 KB each hour, and write another key that is never updated."""
        for _ in range(hours):
            now = self.storage.clock.wall_ms()
            if has_rare_keys:
                put(self.log, (b"rare-%d" % now, b"value"), timestamp=now - age)
            put(self.log, (b"busy", bytes(300_000)), timestamp=now - age)
            self._cleaning.clean(due=True)
            await self.storage.logs.maintenance.check_retention()
            oldest = next(records(raw(self.log)))
            self.oldest_age = max(self.oldest_age, now - oldest.timestamp)
            self.most_segments = max(self.most_segments, len(self.log.segments))
            self.storage.wait(HOUR)


@in_loop
async def test_merges_delay_the_expiry_of_a_key_by_a_tenth_at_most() -> None:
    async with running(**HOURLY_ROLLS) as storage:
        table = Table(storage)
        await table.run(10 * 24)
        assert 70 * HOUR < table.oldest_age <= 72 * HOUR * 1.1
        assert table.most_segments <= 15


@in_loop
async def test_emptied_segments_do_not_pile_up(monkeypatch) -> None:
    async with running(**HOURLY_ROLLS) as storage:
        monkeypatch.setattr(memory_fs, "_now_ms", storage.clock.wall_ms)  # they age by their files
        table = Table(storage, retention_ms=9 * HOUR)  # no two hours may be merged
        await table.run(48, has_rare_keys=False)
        assert table.most_segments <= 6


@in_loop
async def test_merging_is_free_behind_a_record_from_the_future() -> None:
    async with running(**HOURLY_ROLLS) as storage:
        table = Table(storage)
        await table.run(1, age=-100 * HOUR)
        await table.run(99)
        assert table.most_segments <= 5
        await table.run(100)
        assert next(records(raw(table.log))).timestamp >= storage.clock.wall_ms() - 72 * HOUR * 1.1


@in_loop
async def test_merging_is_free_without_a_retention_time() -> None:
    async with running(**HOURLY_ROLLS) as storage:
        table = Table(storage, retention_ms=-1)
        await table.run(48)
        assert table.most_segments <= 5


# -- capacity ---------------------------------------------------------------------------------


@pytest.mark.parametrize("is_compacted", [False, True])
@in_loop
async def test_time_base_takes_from_a_windowed_topic_and_its_neighbour_alike(is_compacted) -> None:
    async with running(capacity_budget_bytes=50 * MB) as storage:
        windows, orders = storage.log("windows", cleanup_policy="compact,delete"), storage.log()
        for number in range(480):
            put(windows, (b"%d" % number, bytes(50_000)), timestamp=storage.clock.wall_ms())
            storage.write(orders, 50_000)
            storage.wait(1000)
        if is_compacted:
            storage.logs.cleaner.wake()
            await until(lambda: storage.logs.cleaned_to(windows.topic_partition))
        await storage.set(capacity_budget_bytes=50 * MB, capacity_policy="time_base")
        assert 0 < windows.log_start_offset < 480 / 5
        assert 0 < orders.log_start_offset < 480 / 5


@pytest.mark.parametrize("is_skewed", [False, True])
@in_loop
async def test_a_late_switch_to_time_base_deletes_within_the_oldest_fifth(is_skewed) -> None:
    async with running() as storage:
        logs = [storage.log(partition=number) for number in range(10)]
        weights = [1 / (number + 1) ** 2 if is_skewed else 1 for number in range(10)]
        order = logs * 2 + random.Random(1).choices(logs, weights, k=940)
        offsets = []
        for number, log in enumerate(order):
            if number % 100 == 20:  # first when each log has cached the limit of a large volume
                await storage.set(capacity_budget_bytes=50 * MB)
            offsets.append(log.log_end_offset)
            storage.write(log, 50_000)
            storage.wait(1000)
        await storage.set(capacity_budget_bytes=50 * MB, capacity_policy="time_base")
        gone = [at for at, log in enumerate(order) if offsets[at] < log.log_start_offset]
        assert len(gone) >= len(order) / 10
        assert max(gone) < len(order) / 5


@pytest.mark.parametrize(
    ("configs", "budget", "expected"),
    [
        ({"segment_ms": 604_800_001}, 30 * MB, range(95, 101)),  # two logs go, only a tenth
        ({"segment_ms": 604_800_001}, 300 * MB, [0]),  # they are the oldest tenth by then
        ({"segment_bytes": 120_000}, 30 * MB, [0]),
        ({"cleanup_policy": "compact"}, 30 * MB, [0]),
    ],
)
@in_loop
async def test_the_forecast_finds_segments_that_are_too_large(configs, budget, expected) -> None:
    async with running(capacity_budget_bytes=budget) as storage:
        for log in 30 * [storage.log(partition=number, **configs) for number in range(20)]:
            storage.write(log, 50_000)
            storage.wait(1000)
        await storage.guard.check()
        assert await storage.guard.excessive_reach() in expected


@in_loop
async def test_a_move_between_directories_keeps_segments_small() -> None:
    async with running(log_dirs="/one,/two") as storage:
        log = storage.log()
        for _ in range(5):
            storage.wait(10 * HOUR)
            storage.write(log)
        storage.logs.mover.move(log.topic_partition, "/two")
        await until(lambda: storage.log() is not log)
        assert len(storage.log().segments) == 5


@pytest.mark.parametrize(
    ("size", "inodes", "rolls"),
    [
        (2 * MB, (0, 0), 0),
        (100 * MB, (1000, 400), 0),
        (100 * MB, (1000, 508), 2),
        (100 * MB, (10_000_000, 500_000), 4),
    ],
)
@in_loop
async def test_a_volume_keeps_its_last_bytes_and_inodes(size, inodes, rolls) -> None:
    volume = Volume(size)
    volume.inode_counts = inodes
    async with running(volume) as storage:
        log = storage.log()
        for _ in range(5):
            storage.write(log)
            storage.wait(10 * HOUR)
        assert len(log.segments) == 1 + rolls
        volume.capacity = 100 * MB
        volume.inode_counts = (1000, 900)
        await storage.guard.check()
        storage.write(log)
        assert len(log.segments) == 2 + rolls


def test_a_volume_that_cannot_count_its_free_inodes_has_no_limit(monkeypatch) -> None:
    as_on_cephfs = SimpleNamespace(f_files=5000, f_favail=-1)
    monkeypatch.setattr("os.statvfs", lambda _: as_on_cephfs, raising=False)
    assert segment_limits.affordable_rolls(100 * MB, *FileSystem().inodes("/data")) > 0


@in_loop
async def test_a_failed_roll_fails_no_append_and_is_retried_later() -> None:
    async with running() as storage:
        log = storage.log()
        storage.write(log)
        storage.wait(10 * HOUR)
        storage.fs.rejects_segments = True
        for _ in range(5):
            storage.write(log)
            assert not log.unsynced.needs_flush_before_append
            storage.wait(2000)
        assert storage.fs.rejected == 1
        storage.fs.rejects_segments = False
        storage.wait(MINUTE)
        storage.write(log)
        assert len(log.segments) == 2
        assert len(read_values(log)) == 7


@in_loop
async def test_a_roll_that_takes_the_log_offline_fails_its_append(monkeypatch) -> None:
    async with running() as storage:
        log = storage.log()
        storage.write(log)
        storage.wait(10 * HOUR)
        with monkeypatch.context() as patch, pytest.raises(KafkaError):
            patch.setattr(storage.fs, "stat", Mock(side_effect=OSError(errno.EIO, "I/O error")))
            storage.write(log)
        assert log.offline and log.log_end_offset == 1


@in_loop
async def test_a_roll_that_lacks_descriptors_fails_no_append(monkeypatch) -> None:
    fail = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
    async with running() as storage:
        log = storage.log()
        storage.write(log)
        storage.wait(10 * HOUR)
        storage.fs.rejects_segments = True
        with monkeypatch.context() as patch:
            patch.setattr(storage.fs, "require_spare_descriptors", fail)
            patch.setattr(storage.fs, "sync_dir", fail)
            storage.write(log)
        assert (len(log.segments), len(read_values(log))) == (1, 2)


# -- costs ------------------------------------------------------------------------------------


@in_loop
async def test_equal_partitions_roll_at_different_times() -> None:
    async with running() as storage:
        logs = [storage.log(partition=number) for number in range(50)]
        rolled = 0
        for _ in range(45):
            for log in logs:
                storage.write(log)
            before = rolled
            rolled = sum(len(log.segments) - 1 for log in logs)
            assert rolled - before <= 12
            storage.wait(10 * MINUTE)
        assert rolled == 50


@pytest.mark.parametrize(("written", "expected"), [(3, range(9, 14)), (10, range(3, 5))])
@in_loop
async def test_many_written_partitions_get_fewer_segments(written, expected, monkeypatch) -> None:
    monkeypatch.setattr(segment_limits, "_SEGMENTS_PER_DIRECTORY", 30)
    async with running() as storage:
        logs = [storage.log(partition=number) for number in range(30)]
        for log in logs[20:]:
            storage.write(log)
            storage.logs.delete(log.topic_partition)
        for _ in range(72):
            for log in logs[:written]:
                storage.write(log)
            storage.wait(HOUR)
        assert len(logs[0].segments) in expected


@in_loop
async def test_producer_snapshots_take_much_less_space_than_the_records() -> None:
    async with running() as storage:
        log = storage.log(retention_bytes=MB)
        now = storage.clock.wall_ms()
        for number in range(3000):
            append(log, "x", timestamp=now, producer_id=number, producer_epoch=0, base_sequence=0)
        for _ in range(200):
            storage.write(log, 10_000)
        snapshots = log.producers.snapshots
        stored = sum(storage.fs.stat(snapshots.path(each)).size for each in snapshots.offsets())
        assert 0 < stored <= log.size / 4


@in_loop
async def test_few_rolled_segments_stay_open() -> None:
    async with running() as storage:
        log = storage.log()
        for _ in range(2 * ROLLED_OPEN_MAX):
            storage.write(log)
            storage.wait(10 * HOUR)
        assert all(each.is_open for each in log.segments), "an unsynced file was closed"
        await storage.logs.flush(log)
        assert sum(each.is_open for each in log.segments) == ROLLED_OPEN_MAX + 1
        being_sent = log.segments.first.file()
        assert len(read_values(log)) == 2 * ROLLED_OPEN_MAX
        assert sum(each.is_open for each in log.segments) == ROLLED_OPEN_MAX + 1
        assert not log.segments.first.is_open
        assert log.segments.first.file() is being_sent
