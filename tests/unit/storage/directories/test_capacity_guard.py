"""The capacity guard, with real logs on a disk whose usage the test controls."""

import asyncio
import errno
import logging
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import TopicConfig, resolve
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.storage.directories.capacity_guard import CapacityGuard
from kavka.storage.fs import DiskSpace, File, FileSystem
from kavka.storage.log.log import Log
from tests.support.broker_process import until
from tests.support.logs import append, new_manager, read_values

MIB = 1 << 20
TOTAL = 100 * MIB


class SmallDisks(FileSystem):
    """Volumes of :data:`TOTAL` bytes, used by the test's files plus simulated other files."""

    def __init__(self) -> None:
        self.others: dict[str, int] = {}  # bytes, by path suffix
        self.measured = 0
        self.sick = False

    def disk_space(self, path: str) -> DiskSpace:
        if not Path(path).name.startswith("disk"):
            return DiskSpace(TOTAL, TOTAL)  # a segment's check before preallocating
        self.measured += 1
        if self.sick:
            raise OSError(errno.EIO, "sick")
        used = sum(size for end, size in self.others.items() if path.endswith(end))
        for file in Path(path).rglob("*"):
            if file.suffix in (".log", ".deleted") and ".log" in file.name:
                used += file.stat().st_size
        return DiskSpace(TOTAL, TOTAL - used)


class World:
    """A log manager, its capacity guard and the disks."""

    def __init__(self, root: Path, count: int, **settings: str) -> None:
        self.fs = SmallDisks()
        self.clock = ManualClock()
        self.paths = [str(root / f"disk{number}") for number in range(count)]
        self.config = BrokerConfig(
            {
                "log.dirs": ",".join(self.paths),
                "log.cleaner.enable": "false",
                **{name.replace("_", "."): value for name, value in settings.items()},
            }
        )
        self.logs = new_manager(self.config, self.fs, self.clock)
        self.guard = CapacityGuard(self.config, self.logs, self.fs)

    def in_files(self, disk: str) -> int:
        """Return the size of the log files, including preallocated space."""
        directory = next(path for path in self.paths if path.endswith(disk))
        return sum(file.stat().st_size for file in Path(directory).rglob("*.log"))

    def topic(self, **overrides: str) -> TopicConfig:
        return resolve({k.replace("_", "."): v for k, v in overrides.items()}, self.config)

    def log(self, name: str, partition: int = 0, **overrides: str) -> Log:
        return self.logs.get_or_create(TopicPartition(name, partition), self.topic(**overrides))

    def append(self, log: Log, size: int = 1000, timestamp: int = 1_000) -> None:
        """Append as the replica manager does for a producer."""
        if self.guard.credit <= 0:
            self.guard.admit(log)
        info = append(log, b"x" * size, timestamp=timestamp)
        log.advance_high_watermark(log.log_end_offset)
        self.guard.credit -= info.size

    def rejection(self, log: Log) -> str | None:
        try:
            self.append(log)
        except KafkaError as error:
            assert error.code is ErrorCode.POLICY_VIOLATION
            return error.message
        return None

    def set(self, **settings: str) -> None:
        self.config.set_dynamic_default({k.replace("_", "."): v for k, v in settings.items()})


def run(
    root: Path, test: Callable[[World], Awaitable[None]], count: int = 1, **settings: str
) -> None:
    async def main() -> None:
        world = World(root, count, **settings)
        world.logs.directories.open()
        world.logs.directories.claim(1, "cluster")
        await world.logs.start(lambda _: world.topic())
        try:
            await world.guard.start()
            await test(world)
        finally:
            await world.guard.stop()
            await world.logs.stop()

    asyncio.run(main())


# -- produce_reject ---------------------------------------------------------------------------


@pytest.mark.parametrize("threshold", ["95", "100"])
def test_deleted_files_skip_their_delay_only_while_space_is_short(tmp_path, threshold) -> None:
    async def test(world: World) -> None:
        for percent, waiting in ((10, 1), (70, 0), (10, 1)):
            world.fs.others["disk0"] = percent * MIB
            await world.guard.check()
            world.logs.delete(world.log("orders").topic_partition)
            await world.logs.directories.disk_of(world.paths[0]).deletions.run(lambda: None)
            assert len(list(tmp_path.glob("disk0/*-delete"))) == waiting

    run(tmp_path, test, capacity_threshold_percent=threshold)


def test_a_recreated_topic_does_not_wait_for_the_removal_of_its_old_files(tmp_path: Path) -> None:
    appended = threading.Event()
    was_append_first = []

    async def test(world: World) -> None:
        world.fs.remove_tree = lambda path: was_append_first.append(appended.wait(30))
        world.fs.others["disk0"] = 70 * MIB
        await world.guard.check()
        world.append(world.log("orders"))
        world.logs.delete(TopicPartition("orders", 0))
        world.append(world.log("orders"))
        appended.set()

    run(tmp_path, test)
    assert was_append_first == [True]


def test_producers_are_rejected_at_95_percent_and_not_at_94(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log("orders")
        world.append(log)
        used = world.in_files("disk0")
        world.fs.others["disk0"] = 94 * MIB - used
        await world.guard.check()
        assert world.rejection(log) is None
        world.fs.others["disk0"] = 95 * MIB - used
        await world.guard.check()
        message = world.rejection(log)
        assert message is not None
        assert world.paths[0] in message and "95.0 %" in message and "percent=95" in message
        assert world.guard.rejections == 1
        assert read_values(log), "consumers go on"

    run(tmp_path, test)


def test_internal_topics_are_never_rejected(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        world.fs.others["disk0"] = 99 * MIB
        await world.guard.check()
        assert world.rejection(world.log("orders"))
        assert world.rejection(world.log(GROUP_METADATA_TOPIC)) is None

    run(tmp_path, test)


def test_producing_resumes_two_percent_below_the_threshold(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log("orders")
        for others, rejection in ((96, True), (94, True), (92, False), (94, False), (95, True)):
            world.fs.others["disk0"] = others * MIB
            await world.guard.check()
            assert bool(world.rejection(log)) is rejection, others

    run(tmp_path, test)


def test_only_the_full_directory_rejects_producers(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        first, second = world.log("a"), world.log("b")
        assert world.logs.directory_of(first.topic_partition) is world.logs.directories[0]
        world.fs.others["disk0"] = 96 * MIB
        await world.guard.check()
        assert world.rejection(first)
        assert world.rejection(second) is None

    run(tmp_path, test, count=2)


def test_the_threshold_is_enforced_between_measurements(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log("orders")
        world.fs.others["disk0"] = 94 * MIB
        await world.guard.check()
        measured = world.fs.measured
        appended = 0
        while world.rejection(log) is None:
            appended += 1000
            assert appended < 2 * MIB, "no measurement, and no end"
        assert world.fs.measured == measured

    run(tmp_path, test)


def test_a_full_budget_advises_raising_it(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log("a")
        while (message := world.rejection(log)) is None:
            pass
        assert message.endswith("or raise the budget")

    run(tmp_path, test, capacity_budget_bytes=str(MIB))


def test_the_budget_covers_all_directories(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        logs = [world.log(name) for name in "ab"]
        assert len({world.logs.directory_of(log.topic_partition) for log in logs}) == 2
        appended = 0
        while world.rejection(logs[appended % 2]) is None:
            appended += 1
        size = sum(log.size for log in logs)
        assert 0.95 * MIB <= size < 1.05 * MIB
        message = world.rejection(logs[0])
        assert message and "budget" in message and str(MIB) in message
        world.logs.delete(logs[0].topic_partition)
        await world.guard.check()
        assert world.rejection(logs[1]) is None

    run(tmp_path, test, count=2, capacity_budget_bytes=str(MIB))


def test_a_threshold_of_100_rejects_no_producer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test(world: World) -> None:
        world.fs.others["disk0"] = TOTAL
        await world.guard.check()
        assert world.rejection(world.log("orders")) is None
        for _ in range(2):
            await world.guard.check()
        assert caplog.text.count("volume ran out of space") == 1
        world.fs.others["disk0"] = TOTAL // 2
        await world.guard.check()
        assert "has free space again" in caplog.text

    run(tmp_path, test, capacity_threshold_percent="100")


def test_delayed_deletions_run_at_once_when_space_is_short(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log, other = world.log("orders"), world.log("other")
        world.append(log)
        world.logs.delete(log.topic_partition)
        world.fs.others["disk0"] = 96 * MIB
        assert any("-delete" in path.name for path in Path(world.paths[0]).iterdir())
        await world.guard.check()
        assert world.rejection(other)
        await until(lambda: not any("-delete" in p.name for p in Path(world.paths[0]).iterdir()))

    run(tmp_path, test)


def test_a_disk_that_cannot_be_measured_imposes_no_limit(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test(world: World) -> None:
        world.fs.others["disk0"] = 99 * MIB
        await world.guard.check()
        world.fs.sick = True
        await world.guard.check()
        assert world.rejection(world.log("orders")) is None
        assert "Failed to measure the free space" in caplog.text

    run(tmp_path, test)


# -- time_base --------------------------------------------------------------------------------


def test_time_base_deletes_the_oldest_tenth_and_accepts_producers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test(world: World) -> None:
        old = world.log("old", segment_bytes="10000")
        new = world.log("new", segment_bytes="10000")
        for number in range(400):
            world.append(old, timestamp=1_000 + number)
            world.append(new, timestamp=9_000_000 + number)
        await asyncio.gather(world.logs.flush(old), world.logs.flush(new))
        before = old.size + new.size
        world.fs.others["disk0"] = 95 * MIB - world.in_files("disk0") + before // 20
        caplog.set_level(logging.WARNING)
        await world.guard.check()
        freed = before - old.size - new.size
        assert 0.1 * before <= freed <= 0.1 * before + 10_000
        assert new.log_start_offset == 0
        assert old.log_start_offset == old.segments.first.base_offset > 0
        assert world.rejection(new) is None
        line = next(line for line in caplog.messages if line.startswith("Records deleted"))
        assert "topic=old partition=0 first_offset=0 last_offset=" in line
        assert world.guard.deleted_bytes == freed
        assert min(read_values(old)) == old.log_start_offset
        names = [path.name for path in Path(old.directory).iterdir()]
        assert not any(name.endswith(".deleted") for name in names), "the space is there at once"

    run(tmp_path, test, capacity_policy="time_base")


def test_time_base_handles_many_single_segment_partitions(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        logs = [world.log("tiny", number) for number in range(200)]
        world.clock.advance(10)
        for number, log in enumerate(logs):
            world.append(log, timestamp=1_000 + number)
        data = sum(log.size for log in logs)
        world.set(capacity_policy="time_base", capacity_budget_bytes=str(data))
        await world.guard.check()
        emptied = [number for number, log in enumerate(logs) if not log.size]
        assert emptied == list(range(20))
        assert all(log.log_start_offset == 1 for log in logs[:20])
        assert world.rejection(logs[0]) is None

    run(tmp_path, test)


def test_time_base_keeps_compacted_and_internal_topics(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test(world: World) -> None:
        commits = world.log(GROUP_METADATA_TOPIC)
        table = world.log("table", cleanup_policy="compact")
        orders = world.log("orders")
        for log in (commits, table):
            world.append(log, size=10_000)
        world.append(orders, size=500)
        world.fs.others["disk0"] = 96 * MIB
        await world.guard.check()
        assert commits.size and table.size and orders.size, "it would not have helped"
        message = world.rejection(orders)
        assert message and "nothing left to delete" in message
        assert "rejecting producers" in caplog.text
        world.fs.others["disk0"] = 90 * MIB
        await world.guard.check()
        assert world.rejection(orders) is None

    run(tmp_path, test, capacity_policy="time_base")


def test_time_base_keeps_records_past_the_high_watermark(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log("orders", segment_bytes="2000")
        for _ in range(10):
            append(log, b"x" * 1000)
        log.advance_high_watermark(4)
        world.set(capacity_budget_bytes="100", capacity_policy="time_base")
        await world.guard.check()
        assert 0 < log.log_start_offset <= 4

    run(tmp_path, test)


@pytest.mark.parametrize(("budget", "is_rejecting"), [(104_000, False), (100_000, True)])
def test_time_base_deletes_a_busy_segment_once_it_is_committed(
    tmp_path: Path, budget: int, is_rejecting: bool
) -> None:
    async def test(world: World) -> None:
        log = world.log("orders")
        append(log, bytes(100_000))
        await world.guard.check()
        assert bool(world.guard.rejection_reasons()) == is_rejecting
        append(log, b"x")  # under load, the followers always lack the newest record
        log.advance_high_watermark(1)
        await world.guard.check()
        assert log.log_start_offset == 1 and world.rejection(log) is None

    run(tmp_path, test, capacity_policy="time_base", capacity_budget_bytes=str(budget))


# -- settings ---------------------------------------------------------------------------------


def test_the_policy_can_change_while_the_disk_is_full(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log("orders", segment_bytes="10000")
        for _ in range(500):
            world.append(log)
        world.fs.others["disk0"] = 95 * MIB - log.size // 2
        await world.guard.check()
        assert world.rejection(log)
        world.set(capacity_policy="time_base")
        assert world.rejection(log) is None, "at once"
        await until(lambda: log.log_start_offset > 0)
        world.fs.others["disk0"] = 95 * MIB
        await world.guard.check()
        world.set(capacity_policy="produce_reject")
        assert world.rejection(log)
        world.set(capacity_threshold_percent="99")
        assert world.rejection(log) is None

    run(tmp_path, test)


@pytest.mark.parametrize("percent", [94, 96])
def test_files_of_deleted_partitions_go_before_records_do(tmp_path: Path, percent: int) -> None:
    async def test(world: World) -> None:
        kept, moved = world.log("kept"), world.log("moved")
        for log in (kept, moved) * 10:
            world.append(log, MIB // 2)
        world.logs.delete(moved.topic_partition)
        world.fs.others["disk0"] = percent * MIB - world.in_files("disk0")
        await world.guard.check()
        await world.logs.directories.disk_of(world.paths[0]).deletions.run(lambda: None)
        assert not any(tmp_path.glob("disk0/*-delete")) and not world.guard.deleted_segments

    run(tmp_path, test, capacity_policy="time_base")


def test_time_base_frees_space_while_flushes_are_behind(tmp_path: Path) -> None:
    released = threading.Event()

    def hang(file: File) -> None:
        if file.path.endswith(".log"):
            released.wait()

    async def test(world: World) -> None:
        idle, busy = world.log("idle"), world.log("busy")
        world.append(idle, timestamp=1)
        for timestamp in range(2, 7):
            world.append(busy, 100_000, timestamp)
            busy.roll()
        await world.logs.flush(busy)
        oldest = Path(busy.segments.first.path)
        world.fs.fdatasync = hang
        try:
            world.append(busy, timestamp=7)
            busy.roll()
            world.fs.others["disk0"] = TOTAL * 95 // 100 - world.in_files("disk0") // 2
            checking = asyncio.create_task(world.guard.check())
            await until(lambda: not any(oldest.parent.glob(f"{oldest.name}*")))
            assert idle.log_start_offset == 0, "a power loss could take its new segment too"
            world.fs.others.clear()
        finally:
            released.set()
        await checking
        assert (idle.log_start_offset, busy.log_start_offset) == (1, 1)

    run(tmp_path, test, capacity_policy="time_base")


def test_time_base_deletes_from_several_logs_in_one_iteration(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        logs = [world.log("orders", index) for index in range(10)]
        for timestamp in range(1, 11):
            for log in logs:
                world.append(log, timestamp=timestamp)
                log.roll()
        await asyncio.gather(*map(world.logs.flush, logs))
        seen: list[int] = []

        def note_progress() -> None:
            world.fs.others.clear()
            seen.append(world.guard.deleted_segments)

        world.guard.on_deleted = lambda *_: asyncio.get_running_loop().call_soon(note_progress)
        world.fs.others["disk0"] = TOTAL * 95 // 100 - world.in_files("disk0") // 50
        await world.guard.check()
        assert seen[0] == 10

    run(tmp_path, test, capacity_policy="time_base")


@pytest.mark.parametrize(("size", "needs_deletion"), [(10_000, False), (200_000, True)])
def test_time_base_does_not_count_space_that_a_flush_frees(tmp_path, size, needs_deletion) -> None:
    async def test(world: World) -> None:
        log = world.log("orders")
        log.on_rolled = lambda _: None  # as if the flushes of its rolls were far behind
        for _ in range(100):
            world.append(log, size)
            log.roll()
        unused = world.in_files("disk0") - log.size
        # Either the flush alone is enough, or neither it nor a deletion alone would be.
        spare = unused // 2 if needs_deletion else unused + log.size // 2
        world.fs.others["disk0"] = TOTAL * 95 // 100 - spare
        await world.guard.check()
        assert not world.guard.rejection_reasons()
        assert bool(log.log_start_offset) == needs_deletion

    run(tmp_path, test, capacity_policy="time_base")
