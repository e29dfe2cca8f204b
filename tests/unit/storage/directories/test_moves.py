"""Log directory moves during appends, truncation, deletion and reads."""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.storage.directories.moves import CHUNK
from kavka.storage.fs import FileSystem
from kavka.storage.log.append import AppendInfo
from kavka.storage.log.deletion import delete_old_segments
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.log.truncation import truncate
from tests import encryption
from tests.support.broker_process import until
from tests.support.logs import append, new_manager, read_values
from tests.unit.storage.cleaner_support import end_transaction

TP = TopicPartition("orders", 0)


class Disks(FileSystem):
    """A file system that fails renames of paths containing ``stuck``, and tracks ``unsynced``
    ones.
    """

    def __init__(self) -> None:
        self.stuck = ""
        self.unsynced: set[str] = set()

    def rename(self, source: str, target: str) -> None:
        if self.stuck and self.stuck in target:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        super().rename(source, target)
        if Path(target).is_dir():  # ignore the checkpoint files that a thread renames
            self.unsynced.add(os.path.dirname(target))

    def sync_dir(self, path: str) -> None:
        super().sync_dir(path)
        self.unsynced.discard(path)


class World:
    """A manager with two directories, and a partition in the first."""

    def __init__(self, root: Path, **settings: str) -> None:
        self.fs = Disks()
        self.paths = [str(root / f"disk{number}") for number in range(2)]
        self.config = BrokerConfig({"log.dirs": ",".join(self.paths), **settings})
        self.clock = ManualClock()
        self.manager = new_manager(self.config, self.fs, self.clock)
        self.moved: list[tuple[Log, Log]] = []
        self.manager.mover.on_moved = lambda old, new: self.moved.append((old, new))

    def log(self, **overrides: str) -> Log:
        settings = {name.replace("_", "."): value for name, value in overrides.items()}
        return self.manager.get_or_create(TP, resolve(settings, self.config), bytes(range(16)))

    def now(self) -> Log:
        found = self.manager.get(TP)
        assert found is not None
        return found

    def move(self, disk: int) -> None:
        self.manager.mover.move(TP, self.paths[disk])

    def home(self) -> int:
        home = self.manager.directory_of(TP)
        assert home is not None
        return self.paths.index(home.path)

    def names(self, disk: int) -> list[str]:
        return [path.name for path in Path(self.paths[disk]).glob("orders*")]


def fill(log: Log, count: int, size: int = 1000, **fields: object) -> None:
    for _ in range(count):
        append(log, f"{log.log_end_offset:06d}" + "x" * size, **fields)  # type: ignore[arg-type]
    log.advance_high_watermark(log.log_end_offset)


async def settled(world: World) -> None:
    await until(lambda: not list(world.manager.mover))


def run(root: Path, test: Callable[[World], Awaitable[None]], **settings: str) -> None:
    async def main() -> None:
        world = World(root, **{name.replace("_", "."): value for name, value in settings.items()})
        world.manager.directories.open()
        world.manager.directories.claim(1, "cluster")
        await world.manager.start(lambda _: resolve({}, world.config))
        try:
            await test(world)
        finally:
            await world.manager.stop()

    asyncio.run(main())


def test_all_records_arrive_while_more_are_written(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log(segment_bytes="100000")
        fill(log, 3000)
        world.move(1)
        assert world.home() == 0
        [move] = world.manager.mover
        assert move.lag == 3000
        assert any(name.endswith("-future") for name in world.names(1))
        while world.home() == 0:
            fill(world.now(), 5)
            await asyncio.sleep(0)
        new = world.now()
        assert world.moved == [(log, new)]
        assert (new.log_start_offset, new.high_watermark) == (0, new.log_end_offset)
        assert new.recovery_point == new.log_end_offset, "all of it was synced"
        assert new.topic_id == bytes(range(16))
        fill(new, 10)
        values = read_values(new)
        assert list(values) == list(range(new.log_end_offset))
        assert all(int(value[:6]) == offset for offset, value in values.items())
        assert world.names(1) == ["orders-0"]
        assert [name.endswith("-delete") for name in world.names(0)] == [True]
        assert new.leader_epochs.latest_epoch == 0

    run(tmp_path, test)

    async def again(world: World) -> None:
        assert world.home() == 1
        assert len(read_values(world.now())) == world.now().log_end_offset > 3000

    run(tmp_path, again)


def test_the_start_offset_and_producer_state_are_moved_too(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log(segment_bytes="20000")
        now_ms = world.clock.wall_ms()

        def produce(log: Log, sequence: int) -> AppendInfo:
            return append(
                log,
                "x" * 1000,
                timestamp=now_ms,
                producer_id=7,
                producer_epoch=1,
                base_sequence=sequence,
            )

        for sequence in range(50):
            produce(log, sequence)
        log.advance_high_watermark(50)
        log.increment_log_start_offset(25)
        world.manager.remove_segments(delete_old_segments(log, 2_000))
        world.move(1)
        await settled(world)
        new = world.now()
        assert new is not log
        assert new.log_start_offset == 25
        again = produce(new, 49)
        assert again.duplicate and again.first_offset == 49
        assert min(read_values(new)) == 25

    run(tmp_path, test)


def test_moved_records_are_reencrypted(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        fill(world.log(), 500)
        log = world.log(encryption_enable="true")
        fill(log, 500)
        keys = [segment.key_id for segment in log.segments]
        assert keys[0] == b"" != keys[1]
        for disk in (1, 0):
            world.move(disk)
            await settled(world)
            new = world.now()
            assert world.home() == disk
            assert {segment.key_id for segment in new.segments if segment.size} == {keys[1]}
            assert list(read_values(new)) == list(range(1000))

    run(tmp_path, test, log_encryption_key_location=encryption.ONE)


def test_a_partition_can_be_moved_back(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        fill(world.log(), 100)
        for disk in (1, 0, 1):
            world.move(disk)
            await settled(world)
            assert world.home() == disk
            fill(world.now(), 1)
        assert list(read_values(world.now())) == list(range(103))

    run(tmp_path, test)


def test_a_power_loss_cannot_restore_the_old_directory(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        fill(world.log(), 10)
        world.manager.mover.on_moved = lambda old, new: unsynced.update(world.fs.unsynced)
        world.move(1)
        await settled(world)

    unsynced: set[str] = set()
    run(tmp_path, test)
    assert not unsynced.intersection({str(tmp_path / "disk0"), str(tmp_path / "disk1")})


def test_empty_partitions_and_those_emptied_during_the_move_are_moved(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log(segment_bytes="20000")
        world.move(1)
        await settled(world)
        fill(world.now(), 2000)
        world.move(0)
        await asyncio.sleep(0)
        log = world.now()
        log.increment_log_start_offset(2000)
        log.roll()
        world.manager.remove_segments(delete_old_segments(log, 2_000))
        await settled(world)
        assert world.home() == 0
        new = world.now()
        assert (new.log_start_offset, new.log_end_offset) == (2000, 2000)
        fill(new, 1)
        assert list(read_values(new)) == [2000]

    run(tmp_path, test)


async def move_while_deleting(world: World, *, copies_first: bool) -> Log:
    """Move a log whose first segment, with a whole transaction, is deleted meanwhile."""
    log = world.log()
    append(log, "x", producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
    fill(log, 3, size=CHUNK // 2)
    end_transaction(log, 7, commit=True)
    log.roll()
    fill(log, 10)
    world.move(1)
    (move,) = world.manager.mover
    while copies_first and not move.future.size:
        await asyncio.sleep(0)
    assert move.future.log_end_offset < 4  # the marker
    log.increment_log_start_offset(5)
    world.manager.remove_segments(delete_old_segments(log, 2_000))
    await settled(world)
    assert world.home() == 1
    assert list(read_values(world.now())) == list(range(5, 15))
    return world.now()


def test_a_deletion_that_overtakes_the_copy_leaves_no_transaction_open(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        new = await move_while_deleting(world, copies_first=True)
        assert new.last_stable_offset == new.log_end_offset

    run(tmp_path, test)


@pytest.mark.parametrize("copies_first", [False, True])
def test_a_deletion_that_overtakes_the_copy_does_not_hide_a_missing_segment(
    tmp_path: Path, copies_first: bool
) -> None:
    async def test(world: World) -> None:
        new = await move_while_deleting(world, copies_first=copies_first)
        vanishing = new.roll()
        fill(new, 1)
        new.roll()
        new.close()
        for path in Path(new.directory).glob(f"{vanishing.base_offset:020}.*"):
            path.unlink()
        assert world.manager.load_copy(new, new.directory, 5).is_damaged

    run(tmp_path, test)


def test_a_move_to_the_current_directory_cancels_the_running_move(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log()
        fill(log, 3000)
        world.move(1)
        world.move(1)  # repeating the request has no effect
        assert len(list(world.manager.mover)) == 1
        world.move(0)
        await until(lambda: not world.names(1))
        assert world.now() is log and log.offline is None
        world.move(0)
        assert not list(world.manager.mover)

    run(tmp_path, test)


def test_deleting_the_partition_removes_its_future_log(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        fill(world.log(), 3000)
        world.move(1)
        world.manager.delete(TP)
        await until(lambda: not world.names(1))
        assert world.manager.get(TP) is None

    run(tmp_path, test)


def test_a_failed_rename_leaves_the_partition_in_place(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log()
        fill(log, 100)
        append(log, "y")
        world.fs.stuck = "-delete"
        world.move(1)
        await settled(world)
        assert world.now() is log and log.offline is None
        world.fs.stuck = ""
        await until(lambda: not world.names(1))
        fill(log, 1)
        assert len(read_values(log)) == 102

    run(tmp_path, test)


def test_an_unfinished_future_log_is_removed_at_startup(tmp_path: Path) -> None:
    future = tmp_path / "disk1" / f"orders-0.{'a' * 32}-future"

    async def first(world: World) -> None:
        fill(world.log(), 10)

    async def second(world: World) -> None:
        await until(lambda: not future.exists())
        assert world.home() == 0 and len(read_values(world.now())) == 10

    run(tmp_path, first)
    future.mkdir()
    (future / "00000000000000000000.log").write_bytes(b"x")
    run(tmp_path, second, log_segment_delete_delay_ms="0")


def test_invalid_moves_are_rejected(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        world.log()

        def code(topic_partition: TopicPartition, path: str) -> ErrorCode:
            with pytest.raises(KafkaError) as rejected:
                world.manager.mover.move(topic_partition, path)
            return rejected.value.code

        assert code(TP, "/elsewhere") is ErrorCode.LOG_DIR_NOT_FOUND
        coming = TopicPartition("coming", 0)
        for path in reversed(world.paths):
            assert code(coming, path) is ErrorCode.REPLICA_NOT_AVAILABLE
        world.manager.get_or_create(coming, resolve({}, world.config))
        first, second = world.manager.directories
        assert world.manager.directory_of(coming) is first, "as was wished for it"
        world.manager.directories.failed(second, OSError(errno.EIO, "broken"))
        assert code(TP, world.paths[1]) is ErrorCode.KAFKA_STORAGE_ERROR

    run(tmp_path, test)


def test_a_disk_failure_during_the_move_leaves_the_partition_in_place(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log()
        fill(log, 3000)
        world.move(1)
        world.manager.directories.failed(world.manager.directories[1], OSError(errno.EIO, "broken"))
        await settled(world)
        assert world.now() is log and log.offline is None
        fill(log, 1)

    run(tmp_path, test)


def test_records_truncated_during_the_move_are_not_copied(tmp_path: Path) -> None:
    """A follower's leader can change during a move, which replaces the follower's last records."""

    async def test(world: World) -> None:
        log = world.log(segment_bytes="200000")
        fill(log, 3000)
        world.move(1)
        [move] = world.manager.mover
        await until(lambda: move.future.log_end_offset > 500)
        copied = move.future.log_end_offset
        log.high_watermark = 0
        truncate(log, 400)
        while log.log_end_offset < copied + 200:
            append(log, f"{log.log_end_offset:06d}" + "y" * 1000)
        log.advance_high_watermark(log.log_end_offset)
        await settled(world)
        new = world.now()
        assert new is not log
        values = read_values(new)
        assert list(values) == list(range(new.log_end_offset))
        assert {value[-1:] for offset, value in values.items() if offset >= 400} == {"y"}

    run(tmp_path, test)


def test_a_log_that_is_truncated_into_a_gap_during_the_move_keeps_its_end(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        log = world.log(segment_bytes="200000")
        fill(log, 100)
        log.skip_to(200)
        fill(log, 3000)
        world.move(1)
        [move] = world.manager.mover
        await until(lambda: move.future.log_end_offset > 500)
        truncate(log, 150)
        await settled(world)
        assert world.home() == 1
        assert world.now().log_end_offset == 150

    run(tmp_path, test)


@pytest.mark.parametrize("index", [0, -1], ids=["first segment", "last segment"])
@pytest.mark.parametrize(
    ("at", "damage"),
    [(0, bytes(4096)), (5, b"\1"), (7, b"\0"), (9, b"\x10"), (100, b"?")],
    ids=["zeros", "higher offset", "lower offset", "length", "value"],
)
def test_a_damaged_log_is_not_moved(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, index: int, at: int, damage: bytes
) -> None:
    async def test(world: World) -> None:
        log = world.log(segment_bytes="100000")
        fill(log, 250)
        segment: Segment = log.segments[index]
        path = Path(segment.file().path)
        with path.open("r+b") as file:
            file.seek(segment.find_position(segment.base_offset + 10) + at)
            file.write(damage)
        before = path.read_bytes()[: segment.size]
        world.move(1)
        await settled(world)
        assert world.now() is log
        assert path.read_bytes().startswith(before)
        assert str(path) in caplog.text

    run(tmp_path, test)


def test_an_encrypted_segment_is_moved_in_several_chunks(tmp_path: Path) -> None:
    async def test(world: World) -> None:
        fill(world.log(encryption_enable="true"), 100, size=30_000)
        world.move(1)
        await settled(world)
        assert world.home() == 1
        assert list(read_values(world.now())) == list(range(100))

    run(tmp_path, test, log_encryption_key_location=encryption.ONE)


@pytest.mark.parametrize("batches", [1, 4], ids=["copied in the final step", "copied in chunks"])
def test_moves_share_the_rate(tmp_path: Path, batches: int) -> None:
    async def test(world: World) -> None:
        world.config.set_dynamic_broker({"replica.alter.log.dirs.io.max.bytes.per.second": "1"})
        manager = world.manager
        logs = [
            manager.get_or_create(
                TopicPartition("t", n), resolve({}, world.config), bytes(range(16))
            )
            for n in range(4)
        ]
        for log in logs:
            fill(log, batches, 100_000)
        repaired = logs.pop()
        truncate(repaired, 1)
        for log in logs:
            other = next(path for path in world.paths if not log.directory.startswith(path))
            manager.mover.move(log.topic_partition, other)
        first, second, third = manager.mover
        await until(lambda: not first.lag)
        async with asyncio.timeout(10):  # a repair does not queue
            await manager.mover.rebuild(repaired, lambda _: asyncio.sleep(0), lambda _: None)
        assert second.lag == third.lag == batches

        manager.mover.cancel(second.topic_partition)
        manager.mover.cancel(first.topic_partition)
        await until(lambda: not third.lag)

    run(tmp_path, test)


@pytest.mark.parametrize("is_rebuild", [False, True])
def test_a_copy_that_cannot_be_created_leaves_no_directory(tmp_path, monkeypatch, is_rebuild):
    def fill_disk(of, path, offset):
        Path(path).mkdir()
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async def test(world: World) -> None:
        log = world.log()
        monkeypatch.setattr(world.manager, "load_copy", fill_disk)
        if is_rebuild:
            with pytest.raises(OSError, match="No space"):
                await world.manager.mover.rebuild(log, None, None)
        else:
            with pytest.raises(KafkaError, match="No space"):
                world.move(1)
        await until(lambda: world.names(0) + world.names(1) == ["orders-0"])

    run(tmp_path, test)
