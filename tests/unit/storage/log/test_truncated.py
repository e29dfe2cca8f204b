"""Setting truncated batches aside: crashes, full disks, limits, moves and the way back."""

import asyncio
import errno
import itertools
import random
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from kavka.cli.commands.log_tools import export_truncated
from kavka.cli.records.export_reader import read_export
from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.protocol.records.batch import HEADER_SIZE, iter_batches, read_header
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import TopicPartition
from kavka.runtime import clock_jumps
from kavka.storage.directories.capacity_guard import CapacityGuard
from kavka.storage.directories.key_use import keys_in_use
from kavka.storage.fs import DiskSpace, FileSystem
from kavka.storage.log.append import AppendOrigin
from kavka.storage.log.log import Log
from kavka.storage.log.truncated_files import FileRange, Tail, files_of, load_tails, write_tail
from kavka.storage.log.truncation import truncate
from kavka.storage.maintenance import truncated
from tests import encryption
from tests.support.broker_process import until
from tests.support.logs import DAY_MS, PartitionDir, append, new_manager, read_values
from tests.support.power_loss_fs import Killed, PowerLossFileSystem

VALUES = [b"secret %0993d" % number for number in range(20)]
TRANSACTION = {"producer_id": 7, "producer_epoch": 0, "transactional": True}


class Disk(FileSystem):
    free = 1 << 40

    def disk_space(self, path: str) -> DiskSpace:
        return DiskSpace(1 << 40, self.free)


class Broker:
    def __init__(self, root: Path, settings: dict[str, str]) -> None:
        self.root, self.fs = root, Disk()
        given = {name.replace("_", "."): value for name, value in settings.items()}
        fixed = {"log.dirs": f"{root}/a,{root}/b", "log.segment.bytes": "5000"}
        self.config = BrokerConfig(fixed | given | {"log.cleaner.enable": "false"})
        self.logs = new_manager(self.config, self.fs)

    def fill(self, high_watermark: int) -> None:
        self.log = self.logs.get_or_create(TopicPartition("t", 0), resolve({}, self.config))
        for first in range(0, len(VALUES), 2):
            append(self.log, *VALUES[first : first + 2])
        self.log.advance_high_watermark(high_watermark)

    def truncate(self, offset: int, is_wanted=lambda: True) -> asyncio.Future:
        done = asyncio.get_running_loop().create_future()
        self.logs.truncated.truncate(self.log, offset, is_wanted, done.set_result)
        return done

    def tails(self) -> list[str]:
        return sorted(path.name.split("-", 2)[2] for path in self.root.glob("*/t-0/truncated-*"))


@asynccontextmanager
async def running(root: Path, high_watermark: int = 20, **settings: str):
    broker = Broker(root, settings)
    broker.logs.directories.open()
    broker.logs.directories.claim(1, "cluster")
    await broker.logs.start(lambda _: resolve({}, broker.config))
    try:
        broker.fill(high_watermark)
        async with asyncio.timeout(60):
            yield broker
    finally:
        await broker.logs.stop()


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch) -> None:
    monkeypatch.setattr(truncated, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(truncated, "_RETRY_S", 0.01)


def export(root: Path, *options: str) -> list[bytes] | str:
    """Return the values that an import would produce, or else the error message."""
    output, paths = root / "lost.tar", map(str, root.glob("*/t-0/truncated-*"))
    result = CliRunner().invoke(export_truncated, [*paths, "--output", str(output), *options])
    if result.exit_code:
        assert not output.exists()
        return result.output
    with output.open("rb") as file:
        return [each.record.value for each in read_export(file)]


def test_encrypted_records_stay_encrypted_and_can_be_imported(tmp_path) -> None:
    async def main() -> None:
        keys = {"log_encryption_enable": "true", "log_encryption_key_location": encryption.ONE}
        async with running(tmp_path, 12, **keys) as broker:
            await broker.truncate(15)  # inside a batch
            await broker.truncate(0)
            assert broker.tails() == ["committed-0-13", "uncommitted-14-19"]

    asyncio.run(main())
    assert not any(b"secret" in path.read_bytes() for path in tmp_path.rglob("*.log"))
    [use] = keys_in_use(FileSystem(), f"{tmp_path}/a")
    assert use.key_id in export(tmp_path)
    assert export(tmp_path, "--encryption-keys", encryption.ONE) == VALUES


def test_deleted_records_do_not_come_back(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            broker.log.start_at(7)
            await broker.truncate(0)

    asyncio.run(main())
    assert export(tmp_path) == VALUES[7:]


@pytest.mark.parametrize(
    ("damage", "end"),
    [
        pytest.param({(14, 23): (1 << 25).to_bytes(4)}, 18, id="earlier delta"),
        pytest.param({(14, 0): (18).to_bytes(8)}, 18, id="earlier base offset"),
        pytest.param({(18, 0): bytes(8)}, 18, id="lower base offset"),
        pytest.param({(18, 0): (1 << 25).to_bytes(8)}, 18, id="higher base offset"),
        pytest.param({(16, 100): b"?", (18, 100): b"?"}, 16, id="values on both sides"),
    ],
)
def test_a_truncation_beside_damage_keeps_or_sets_aside_every_batch(tmp_path, damage, end) -> None:
    async def main() -> None:
        without_index = {"log_segment_bytes": "100000", "log_index_interval_bytes": "100000"}
        async with running(tmp_path, **without_index) as broker:
            segment = broker.log.segments.last
            with open(segment.path, "r+b") as file:
                for (offset, byte), data in damage.items():
                    file.seek(segment.find_position(offset) + byte)
                    file.write(data)
            kept_bytes = segment.find_position(end)
            await broker.truncate(18)
            assert (broker.log.log_end_offset, segment.size) == (end, kept_bytes)
            assert broker.tails() == [f"committed-{end}-19"]

    asyncio.run(main())


def end_transaction(log: Log, *, commit: bool) -> None:
    marker = EndTxnMarker(ControlType.COMMIT if commit else ControlType.ABORT, 0)
    built = build_end_txn_marker(marker, producer_id=7, producer_epoch=0, timestamp=1)
    data = memoryview(bytearray(built))
    log.append_as_leader([(read_header(data), data)], 0, AppendOrigin.COORDINATOR)


def test_each_transaction_is_exported_with_its_outcome(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            for sequence, outcome in enumerate(outcomes):
                append(broker.log, outcome, base_sequence=sequence, **TRANSACTION)
                if outcome != "open":
                    end_transaction(broker.log, commit=outcome == "committed")
            await broker.truncate(21)  # between a transaction and its marker
            await broker.truncate(20)

    outcomes = ["aborted", "committed", "aborted", "open"]
    asyncio.run(main())
    export(tmp_path)
    with (tmp_path / "lost.tar").open("rb") as file:
        assert [each.transaction for each in read_export(file)] == outcomes


@pytest.mark.parametrize("is_marker", [False, True], ids=["record", "marker"])
def test_an_export_leaves_out_damage_that_the_broker_has_not_noticed(tmp_path, is_marker) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            for sequence, value in enumerate(["aborted", "committed"]):
                append(broker.log, value, base_sequence=sequence, **TRANSACTION)
                end_transaction(broker.log, commit=value == "committed")
            await broker.truncate(18)

    asyncio.run(main())
    [*_, segment] = sorted(tmp_path.glob("*/t-0/truncated-*/*.log"))
    data = bytearray(segment.read_bytes())
    starts = {read_header(data, at).base_offset: at for at, *_ in iter_batches(data)}
    data[starts[21 if is_marker else 20] + HEADER_SIZE] ^= 1
    segment.write_bytes(data)
    output = tmp_path / "lost.tar"
    arguments = [str(segment.parent), "--output", str(output)]
    result = CliRunner().invoke(export_truncated, arguments, standalone_mode=False)
    assert result.return_value == 1 and "left out 1 batches with a wrong checksum" in result.output
    with output.open("rb") as file:
        assert [each.record.value for each in read_export(file)] == [*VALUES[18:], b"committed"]


def test_the_marker_of_a_later_history_commits_no_exported_record(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            append(broker.log, "never committed", base_sequence=0, **TRANSACTION)
            await broker.truncate(20)
            append(broker.log, "committed", base_sequence=0, **TRANSACTION)
            end_transaction(broker.log, commit=True)
            await broker.truncate(21)

    asyncio.run(main())
    assert "export them separately" in export(tmp_path)


def test_a_truncation_after_a_clock_jump_expires_no_producer(tmp_path, monkeypatch) -> None:
    directory = PartitionDir(str(tmp_path))
    log, now_ms = directory.open(), directory.clock.wall_ms()
    producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0, "timestamp": now_ms}
    append(log, "once", **producer)
    log.roll()  # writes a producer snapshot
    append(log, "truncated")
    directory.clock.advance(2 * DAY_MS / 1000)
    monkeypatch.setattr(clock_jumps, "jump_ms", lambda _: 2 * DAY_MS)
    truncate(log, 1)
    append(log, "once", **producer)
    assert log.log_end_offset == 1
    log.close()


def test_without_room_the_log_stays_whole_and_the_alarm_is_raised(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            broker.fs.free = 0
            done = broker.truncate(2)
            await until(broker.logs.truncated.alarms)
            assert broker.log.log_end_offset == 20
            broker.fs.free = Disk.free
            assert await done is None
            assert (broker.log.log_end_offset, len(broker.logs.truncated.alarms())) == (2, 1)

    asyncio.run(main())
    assert export(tmp_path) == VALUES[2:]


def test_a_replica_that_is_elected_during_the_copy_keeps_its_log(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            answers = [False, False, True]
            done = broker.truncate(2, answers.pop)
            await until(lambda: not answers or done.done())
            assert (broker.log.log_end_offset, broker.tails(), done.done()) == (20, [], False)

    asyncio.run(main())


def test_the_size_limit_removes_the_oldest_uncommitted_tails(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path, 8, log_truncated_retention_bytes="5000") as broker:
            for offset in (18, 16, 14, 8, 0):
                await broker.truncate(offset)
            kept = ["committed-0-7", "uncommitted-14-15", "uncommitted-16-17"]
            await until(lambda: broker.tails() == kept)

    asyncio.run(main())


def test_tails_count_toward_the_budget_and_uncommitted_ones_make_room(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path, 10, capacity_budget_bytes="10000") as broker:
            await broker.truncate(10)
            await broker.truncate(0)
            guard = CapacityGuard(broker.config, broker.logs, broker.fs)
            await guard.start()
            await guard.stop()
            assert broker.tails() == ["committed-0-9"]
            assert guard.rejection_reasons()

    asyncio.run(main())


def test_tails_move_to_another_log_directory_with_their_log(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path) as broker:
            await broker.truncate(2)
            broker.logs.mover.move(broker.log.topic_partition, f"{tmp_path}/b")
            await until(lambda: broker.log.offline)
            [(_, path)] = broker.logs.truncated.alarms()
            assert path.startswith(f"{tmp_path}/b/t-0/")

    asyncio.run(main())
    assert export(tmp_path) == VALUES[2:]


@pytest.mark.parametrize("fault", ["power", "space"])
def test_a_tail_is_whole_or_absent_after_a_fault_at_any_step(fault: str) -> None:
    tail = Tail(1, True, 1, 2, 9)
    ranges = [FileRange("/p/a", 3, 3, 1, False), FileRange("/p/b", 0, 6, 2, True)]
    for step in itertools.count(1):
        fs, is_written = PowerLossFileSystem(lambda: 0), False
        fs.mkdir("/p")
        fs.sync_dir("/")
        for each in ranges:
            fs.atomic_write(each.path, b"abcdef", sync=False)
        if fault == "power":
            fs.kill_at = fs.calls + step
        else:
            fs.failures[fs.calls + step] = errno.ENOSPC
        with suppress(Killed, OSError):
            write_tail(fs, f"/p/{tail.name}", ranges, lambda: False)
            is_written = True
        for seed in range(20):
            after = fs.crash(random.Random(seed), ordered=False)
            if load_tails(after, "/p") or is_written:
                files = files_of(after, f"/p/{tail.name}")
                assert [after.read_bytes(each.path) for each in files] == [b"def", b"abcdef"]
            assert not any(name.endswith(".partial") for name in after.listdir("/p"))
        if is_written:
            return


def test_whole_segments_are_copied_where_hard_links_fail(tmp_path, monkeypatch) -> None:
    def link(*_):
        raise OSError(errno.EPERM, "no hard links")

    async def main() -> None:
        async with running(tmp_path) as broker:
            monkeypatch.setattr("os.link", link)
            assert await broker.truncate(2) is None
            monkeypatch.undo()

    asyncio.run(main())
    assert export(tmp_path) == VALUES[2:]


def test_a_disk_that_fails_to_set_records_aside_keeps_them(tmp_path, monkeypatch) -> None:
    def fail(*_):
        raise OSError(errno.EIO, "the disk has failed")

    async def main() -> str:
        async with running(tmp_path) as broker:
            monkeypatch.setattr(truncated, "write_tail", fail)
            assert await broker.truncate(2) is not None
            assert broker.log.offline is not None
            return broker.log.directory

    reopened = PartitionDir(asyncio.run(main())).open(clean=False)
    assert [each.encode() for each in read_values(reopened).values()] == VALUES


def test_a_truncation_that_is_cancelled_before_it_begins_cuts_nothing(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path, 0, **{truncated.RETENTION_BYTES: "0"}) as broker:
            is_wanted = True
            broker.truncate(2, lambda: is_wanted)
            is_wanted = False
            await broker.truncate(18)
            assert list(read_values(broker.log)) == list(range(18))

    asyncio.run(main())


def test_a_copy_of_the_tails_reports_a_full_disk_and_follows_deletions(tmp_path) -> None:
    async def main() -> None:
        async with running(tmp_path, 0) as broker:
            await broker.truncate(2)
            tails, target, mirrored = broker.logs.truncated, tmp_path / "copy", set()
            target.mkdir()
            broker.fs.free = 0
            with pytest.raises(OSError, match="No space"):
                await tails.mirror(broker.log, str(target), mirrored)
            del broker.fs.free
            await tails.mirror(broker.log, str(target), mirrored)
            copied = b"".join(path.read_bytes() for path in target.rglob("*.log"))
            assert all(value in copied for value in VALUES[2:])
            assert await tails.free([broker.log], 1 << 30)
            await tails.mirror(broker.log, str(target), mirrored)
            assert not list(target.iterdir())

    asyncio.run(main())
