"""The log manager: directories, startup, shutdown, checkpoints, deletion and disk failures."""

import asyncio
import logging
import threading
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.fs import FileSystem
from kavka.storage.log.deletion import set_old_snapshots_aside
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate
from kavka.storage.manager import LogManager
from tests.support.logs import (
    FaultyFileSystem,
    append,
    new_manager,
    read_values,
    topic_config,
)
from tests.unit.storage.manager_support import (
    A0,
    A1,
    B0,
    Disks,
    crash,
    disk_done,
    flushed,
    need,
    step,
)

TOPIC_ID = bytes(range(16))


@pytest.fixture
def disks(tmp_path: Path) -> Disks:
    return Disks(tmp_path)


# -- directory ownership --------------------------------------------------------------------


def test_two_brokers_never_share_a_directory(disks: Disks) -> None:
    first = disks.manager()
    with pytest.raises(LogDirectoryError, match=r"another broker.*disk0.*log\.dirs"):
        disks.manager()
    asyncio.run(first.stop())
    asyncio.run(disks.manager().stop())


def test_other_locks_are_released_when_one_directory_is_locked(tmp_path: Path) -> None:
    both, second = Disks(tmp_path, 2), Disks(tmp_path, 2)
    second.config = BrokerConfig({"log.dirs": second.paths[1]})
    holder = second.manager()
    with pytest.raises(LogDirectoryError, match="disk1"):
        both.manager()
    asyncio.run(holder.stop())
    asyncio.run(both.manager().stop())


def test_the_error_names_a_directory_that_cannot_be_created(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    manager = new_manager(BrokerConfig({"log.dirs": str(tmp_path / "file" / "logs")}))
    with pytest.raises(LogDirectoryError, match=r"cannot use the log directory .*file/logs"):
        manager.directories.open()


def test_directories_store_their_broker_id_and_cluster_id(disks: Disks) -> None:
    asyncio.run(disks.manager().stop())
    text = disks.file("meta.properties").read_text()
    assert "broker.id=1\n" in text and "cluster.id=cluster\n" in text
    other = new_manager(BrokerConfig({"log.dirs": disks.paths[0], "broker.id": "7"}))
    with pytest.raises(LogDirectoryError, match=r"broker\.id=7 does not match"):
        other.directories.open()
    again = new_manager(disks.config)
    assert again.directories.open() == 1
    with pytest.raises(LogDirectoryError, match="belongs to cluster"):
        again.directories.claim(1, "another cluster")


# -- start and stop -------------------------------------------------------------------------


def fill(manager: LogManager) -> None:
    log = manager.get_or_create(A0, topic_config(), TOPIC_ID)
    for number in range(10):
        append(log, f"{number}")
    log.advance_high_watermark(8)
    log.increment_log_start_offset(3)
    manager.get_or_create(B0, topic_config())


def check(manager: LogManager) -> None:
    log = need(manager, A0)
    assert (log.log_start_offset, log.high_watermark, log.log_end_offset) == (3, 8, 10)
    assert read_values(log) == {number: f"{number}" for number in range(3, 10)}
    assert log.topic_id == TOPIC_ID
    assert {each.topic_partition for each in manager} == {A0, B0}


def test_a_clean_shutdown_preserves_all_state(
    disks: Disks, caplog: pytest.LogCaptureFixture
) -> None:
    disks.run(step(fill))
    assert disks.file(".kafka_cleanshutdown").exists()
    assert disks.file("recovery-point-offset-checkpoint").read_text() == "0\n2\na 0 10\nb 0 0\n"
    assert disks.file("log-start-offset-checkpoint").read_text() == "0\n1\na 0 3\n"
    assert disks.file("replication-offset-checkpoint").read_text() == "0\n2\na 0 8\nb 0 0\n"

    def running(manager: LogManager) -> None:
        assert not disks.file(".kafka_cleanshutdown").exists()
        check(manager)

    with caplog.at_level(logging.INFO, "kavka.storage"):
        disks.run(step(running))
    (line,) = [record.getMessage() for record in caplog.records]
    assert line.startswith("Logs loaded partitions=2 ")
    assert "segments_recovered=0" in line


def test_unflushed_records_are_recovered_after_a_crash(
    disks: Disks, caplog: pytest.LogCaptureFixture
) -> None:
    async def checkpointed(manager: LogManager) -> None:
        fill(manager)
        need(manager, A0).flush()
        append(need(manager, A0), "unflushed")
        for name in ("recovery-point", "log-start", "replication"):
            list(manager.directories.checkpoint_all(f"{name}-offset-checkpoint"))
        await disk_done(manager)

    disks.run(checkpointed, stop=False)
    assert disks.file("recovery-point-offset-checkpoint").read_text() == "0\n2\na 0 10\nb 0 0\n"

    def recovered(manager: LogManager) -> None:
        log = need(manager, A0)
        assert (log.log_start_offset, log.high_watermark, log.log_end_offset) == (3, 8, 11)
        assert log.recovery_point == 11

    with caplog.at_level(logging.INFO, "kavka.storage"):
        disks.run(step(recovered))
    (line,) = [record.getMessage() for record in caplog.records]
    assert "segments_recovered=1 bytes_recovered=77 bytes_cut=0" in line


def test_logs_are_loaded_by_several_threads(tmp_path: Path) -> None:
    disks = Disks(tmp_path, 2, **{"num.recovery.threads.per.data.dir": "3"})

    def many(manager: LogManager) -> None:
        for number in range(20):
            append(manager.get_or_create(TopicPartition("t", number), topic_config()), f"{number}")

    disks.run(step(many))

    def found(manager: LogManager) -> None:
        assert {each.topic_partition.partition: read_values(each)[0] for each in manager} == {
            number: f"{number}" for number in range(20)
        }

    disks.run(step(found))


def test_damaged_checkpoints_only_cost_time(disks: Disks, caplog: pytest.LogCaptureFixture) -> None:
    disks.run(step(fill))
    disks.file("recovery-point-offset-checkpoint").write_text("nonsense")
    disks.run(step(lambda manager: None))
    assert "recovery-point-offset-checkpoint" in caplog.text
    disks.run(step(check))


def test_a_partition_in_two_directories_fails_startup_and_changes_nothing(
    tmp_path: Path,
) -> None:
    disks = Disks(tmp_path, 2)
    disks.run(step(fill))
    before = disks.file("recovery-point-offset-checkpoint").read_text()
    home = 0 if disks.file("a-0").exists() else 1
    disks.file("a-0", 1 - home).mkdir()
    with pytest.raises(LogDirectoryError, match=r"a-0 is in two log directories"):
        disks.run()
    assert disks.file("recovery-point-offset-checkpoint").read_text() == before
    disks.file("a-0", 1 - home).rmdir()
    disks.run(step(check))


def test_unrelated_directories_are_ignored(disks: Disks, caplog: pytest.LogCaptureFixture) -> None:
    for name in ("lost+found", "mine", "a-b"):
        disks.file(name).mkdir(parents=True)
    disks.file("metadata.db").write_text("")
    disks.run(step(lambda manager: None))
    assert disks.file("mine").exists()
    assert caplog.text.count("Ignored a directory") == 2


# -- logs -----------------------------------------------------------------------------------


def test_new_partitions_go_to_the_directory_with_the_fewest(tmp_path: Path) -> None:
    disks = Disks(tmp_path, 3)

    def spread(manager: LogManager) -> None:
        for number in range(7):
            manager.get_or_create(TopicPartition("t", number), topic_config())
        assert [each.partition_count for each in manager.directories] == [3, 2, 2]
        assert [each.path for each in manager.directories] == disks.paths
        assert manager.directory_of(TopicPartition("t", 1)) is manager.directories[1]
        assert manager.directory_of(A0) is None
        first = manager.directories[0]
        assert first.total_bytes >= first.usable_bytes > 0

    disks.run(step(spread))


def test_the_log_of_an_earlier_topic_with_the_same_name_is_not_reused(disks: Disks) -> None:
    def other(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config(), TOPIC_ID)
        assert manager.get_or_create(A0, topic_config(segment_bytes=99), TOPIC_ID) is log
        assert log.config.segment_bytes == 99
        assert manager.get_or_create(A0, topic_config()) is log
        with pytest.raises(KafkaError) as caught:
            manager.get_or_create(A0, topic_config(), bytes(16 * [1]))
        assert caught.value.code is ErrorCode.INCONSISTENT_TOPIC_ID

    disks.run(step(other))


@pytest.mark.parametrize("left", [None, b"", b"\0" * 40])
def test_a_topic_id_lost_in_a_power_loss_is_rewritten(disks: Disks, left: bytes | None) -> None:
    path = disks.file("a-0") / "partition.metadata"

    def fill(manager: LogManager) -> None:
        append(manager.get_or_create(A0, topic_config(), TOPIC_ID), "a")

    disks.run(step(fill))
    whole = path.read_bytes()
    path.unlink()
    if left is not None:
        path.write_bytes(left)
    disks.run(step(fill))
    assert path.read_bytes() == whole


def test_a_deleted_partition_is_gone_at_once_and_its_files_later(disks: Disks) -> None:
    async def delete(manager: LogManager) -> None:
        fill(manager)
        log = need(manager, A0)
        part = log.read(3, 1 << 20, 10)
        list(manager.directories.checkpoint_all("recovery-point-offset-checkpoint"))
        assert manager.delete(A0)
        assert not manager.delete(A0)
        assert manager.get(A0) is None
        assert part.view().nbytes == part.size
        with pytest.raises(KafkaError):
            append(log, "late")
        await disk_done(manager)
        async with asyncio.timeout(30):
            while disks.file("recovery-point-offset-checkpoint").read_text() != "0\n1\nb 0 0\n":
                await asyncio.sleep(0.01)  # polling interval
        (left,) = disks.file(".").glob("a-0.*-delete")
        assert (left / "00000000000000000000.log").exists()
        again = manager.get_or_create(A0, topic_config())
        assert (again.log_start_offset, again.log_end_offset) == (0, 0)

    disks.run(delete)
    assert list(disks.file(".").glob("*-delete"))
    disks.config = BrokerConfig({"log.dirs": disks.paths[0], "log.segment.delete.delay.ms": "0"})
    disks.run(step(lambda manager: None))
    assert not list(disks.file(".").glob("*-delete"))


def test_a_topic_may_have_its_files_removed_at_once(disks: Disks) -> None:
    async def delete(manager: LogManager) -> None:
        append(manager.get_or_create(A0, topic_config(file_delete_delay_ms=0)), "x")
        manager.delete(A0)
        await disk_done(manager)
        assert not list(disks.file(".").glob("a-0*"))

    disks.run(delete)


# -- background work ------------------------------------------------------------------------


def test_a_roll_flushes_the_previous_segment(disks: Disks) -> None:
    async def roll(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        append(log, "a")
        log.roll()
        await flushed(manager)
        assert log.recovery_point == 1

    disks.run(roll)


def test_flush_ms_triggers_a_flush(disks: Disks) -> None:
    async def wait(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        append(log, "a")
        disks.clock.advance(5)
        manager.maintenance.check_flush()
        await flushed(manager)
        assert log.recovery_point == 0
        log.update_config(topic_config(flush_ms=6_000))
        manager.maintenance.check_flush()
        await flushed(manager)
        assert log.recovery_point == 0
        disks.clock.advance(1)
        manager.maintenance.check_flush()
        await flushed(manager)
        assert log.recovery_point == 1

    disks.run(wait)


class RecordingFileSystem(FileSystem):
    """A file system that records which threads sync directories."""

    def __init__(self) -> None:
        self.synced_by: list[threading.Thread] = []

    def sync_dir(self, path: str) -> None:
        self.synced_by.append(threading.current_thread())
        super().sync_dir(path)


@pytest.mark.parametrize("policy", ["delete", "compact,delete"])
def test_retention_syncs_only_in_threads(tmp_path: Path, policy: str) -> None:
    disks = Disks(tmp_path, **{"log.cleaner.backoff.ms": "20"})
    disks.fs = fs = RecordingFileSystem()

    async def expire(manager: LogManager) -> None:
        config = topic_config(retention_ms=1_000, cleanup_policy=tuple(policy.split(",")))
        log = manager.get_or_create(A0, config)
        append(log, "a", timestamp=disks.clock.wall_ms())
        log.advance_high_watermark(1)
        disks.clock.advance(2)
        fs.synced_by.clear()
        await manager.maintenance.check_retention()
        while log.log_start_offset == 0:  # the cleaner applies retention to compacted logs
            await asyncio.sleep(0.01)  # polling interval
        assert fs.synced_by
        assert threading.current_thread() not in fs.synced_by

    disks.run(expire)


def test_retention_finishes_despite_a_busy_producer(disks: Disks) -> None:
    async def produce(log: Log) -> None:
        while True:
            append(log, "a", timestamp=disks.clock.wall_ms())
            log.advance_high_watermark(log.log_end_offset)
            disks.clock.advance(1)
            await asyncio.sleep(0)

    async def expire(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config(retention_ms=0))
        producer = asyncio.create_task(produce(log))
        while log.log_end_offset < 5:
            await asyncio.sleep(0)
        try:
            await asyncio.wait_for(manager.maintenance.check_retention(), 10)
        finally:
            producer.cancel()
        assert log.log_start_offset >= 5

    disks.run(expire)


def test_a_deleted_log_does_not_touch_the_snapshots_of_its_successor(disks: Disks) -> None:
    def work(manager: LogManager) -> None:
        config = topic_config()
        deleted = manager.get_or_create(A0, config)
        for _ in range(3):
            append(deleted, "a")
            deleted.roll()
        manager.delete(A0)
        new = manager.get_or_create(A0, config)
        append(new, "a")
        new.roll()
        snapshots = list(disks.file("a-0").glob("*.snapshot"))
        assert snapshots
        with pytest.raises(KafkaError):
            set_old_snapshots_aside(deleted)
        assert list(disks.file("a-0").glob("*.snapshot")) == snapshots

    disks.run(step(work))


def test_retention_deletes_segments_and_their_files(disks: Disks) -> None:
    async def expire(manager: LogManager) -> None:
        config = topic_config(retention_ms=1_000, file_delete_delay_ms=0)
        logs = [manager.get_or_create(TopicPartition("t", n), config) for n in range(50)]
        for log in logs:
            append(log, "a", timestamp=disks.clock.wall_ms())
            log.advance_high_watermark(1)
        disks.clock.advance(1)
        await manager.maintenance.check_retention()
        assert {log.log_start_offset for log in logs} == {0}
        disks.clock.advance(1)
        await manager.maintenance.check_retention()
        assert {log.log_start_offset for log in logs} == {1}
        await disk_done(manager)
        assert not list(disks.file(".").glob("t-*/*.deleted"))
        assert len(list(disks.file(".").glob("t-*/*.log"))) == 50

    disks.run(expire)


def test_idle_producers_expire(disks: Disks) -> None:
    async def expire(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        now = disks.clock.wall_ms()
        append(log, "a", producer_id=5, producer_epoch=0, base_sequence=0, timestamp=now)
        await manager.maintenance.expire_producers()
        assert log.producers.get(5) is not None
        disks.clock.advance(7 * 86_400)
        await manager.maintenance.expire_producers()
        assert log.producers.get(5) is None

    disks.run(expire)


def test_producers_are_checked_at_the_configured_interval(tmp_path: Path) -> None:
    settings = {
        "producer.id.expiration.check.interval.ms": "10",
        "log.initial.task.delay.ms": "86400000",  # as in Kafka, it does not delay this check
    }
    disks = Disks(tmp_path, **settings)

    async def expire(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        for producer_id in (5, 6):  # the first check and a later one
            now = disks.clock.wall_ms()
            append(
                log, "a", producer_id=producer_id, producer_epoch=0, base_sequence=0, timestamp=now
            )
            assert log.producers.get(producer_id) is not None
            disks.clock.advance(86_400)
            async with asyncio.timeout(20):
                while log.producers.get(producer_id) is not None:
                    await asyncio.sleep(0.01)  # polling interval

    disks.run(expire)


def test_the_producer_expiration_time_can_change_at_runtime(disks: Disks) -> None:
    async def shorten(manager: LogManager) -> None:
        older = manager.get_or_create(A0, topic_config())
        disks.config.set_dynamic_default({"producer.id.expiration.ms": "5000"})
        logs = [older, manager.get_or_create(A1, topic_config())]
        now = disks.clock.wall_ms()
        for log in logs:
            append(log, "a", producer_id=5, producer_epoch=0, base_sequence=0, timestamp=now)
        for seconds, kept in ((4, True), (1, False)):
            disks.clock.advance(seconds)
            await manager.maintenance.expire_producers()
            assert [log.producers.get(5) is not None for log in logs] == [kept, kept]

    disks.run(shorten)


def test_a_restart_keeps_producers_for_a_dynamic_expiration_time(disks: Disks) -> None:
    async def produce(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        now = disks.clock.wall_ms()
        append(log, "a", producer_id=5, producer_epoch=0, base_sequence=0, timestamp=now)

    async def restart() -> None:
        manager = disks.manager()  # a broker reads its dynamic configs after it creates this
        disks.config.set_dynamic_default({"producer.id.expiration.ms": str(7 * 86_400_000)})
        await manager.start(disks.topic)
        try:
            assert manager.get(A0).producers.get(5) is not None
        finally:
            await manager.stop()

    disks.run(produce)
    disks.clock.advance(2 * 86_400)
    asyncio.run(restart())


def test_truncation_removes_files_off_the_loop_and_is_checkpointed(disks: Disks) -> None:
    async def cut(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        for _ in range(3):
            append(log, "a")
            log.roll()
        await flushed(manager)
        truncate(log, 1)
        await disk_done(manager)
        assert not list(disks.file("a-0").glob("*.deleted"))
        text = disks.file("recovery-point-offset-checkpoint").read_text()
        assert text == "0\n1\na 0 1\n"

    disks.run(cut)


# -- disks that fail ------------------------------------------------------------------------


class OneBroken(FaultyFileSystem):
    """A file system on which only the calls below one directory fail."""

    def __init__(self) -> None:
        super().__init__()
        self.below = ""

    def pwrite(self, file, data, offset) -> None:  # type: ignore[no-untyped-def]
        if self.below and file.path.startswith(self.below):
            super().pwrite(file, data, offset)
        else:
            FileSystem.pwrite(self, file, data, offset)


def test_a_broken_disk_takes_only_its_own_logs_offline(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    disks = Disks(tmp_path, 2)
    fs = disks.fs = OneBroken()

    async def fail(manager: LogManager) -> None:
        notified: list[LogDirectory] = []
        manager.directories.on_offline(notified.append)
        logs = [manager.get_or_create(TopicPartition("t", n), topic_config()) for n in range(4)]
        for log in logs:
            append(log, "a")
        fs.below, fs.broken = disks.paths[1], {"pwrite"}
        with pytest.raises(KafkaError):
            append(logs[1], "b")
        assert [bool(log.offline) for log in logs] == [False, True, False, True]
        for log in (logs[0], logs[2]):
            append(log, "b")
        assert [each.path for each in notified] == [disks.paths[1]]
        assert [bool(each.offline) for each in manager.directories] == [False, True]
        new = manager.get_or_create(A0, topic_config())
        assert new.directory.startswith(disks.paths[0])

    disks.run(fail)
    assert disks.file(".kafka_cleanshutdown", 0).exists()
    assert not disks.file(".kafka_cleanshutdown", 1).exists()
    offline = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert len(offline) == 1 and disks.paths[1] in offline[0].getMessage()
    fs.broken = set()

    def back(manager: LogManager) -> None:
        assert [need(manager, TopicPartition("t", n)).log_end_offset for n in range(4)] == [
            2, 1, 2, 1,
        ]  # fmt: skip

    disks.run(step(back))


def test_with_no_directory_left_nothing_can_be_created(disks: Disks) -> None:
    fs = disks.fs = FaultyFileSystem()

    async def fail(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        append(log, "a")
        fs.broken = {"fdatasync"}
        with pytest.raises(KafkaError):
            log.flush()
        with pytest.raises(KafkaError) as caught:
            manager.get_or_create(B0, topic_config())
        assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
        fs.broken = set()

    disks.run(fail)


def test_a_full_disk_takes_nothing_offline(disks: Disks) -> None:
    fs = disks.fs = FaultyFileSystem()

    async def fail(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        append(log, "a")
        fs.full = True
        list(manager.directories.checkpoint_all("recovery-point-offset-checkpoint"))
        await disk_done(manager)
        await asyncio.sleep(0)
        with pytest.raises(KafkaError):
            append(log, "b" * 100_000)
        assert not log.offline and not manager.directories[0].offline
        fs.full = False
        append(log, "b" * 100_000)

    disks.run(fail)
    assert disks.file(".kafka_cleanshutdown").exists()


def test_only_a_reboot_after_a_crash_counts_as_losing_unsynced_writes(tmp_path: Path) -> None:
    """A process kill or a clean shutdown loses nothing, nor does a topic that syncs every append.

    A loss is remembered across failed startups until it has been handled.
    """

    def start(
        boot: bytes, *, stop: bool, clear_loss: bool = True
    ) -> tuple[bool, set[TopicPartition]]:
        async def main() -> tuple[bool, set[TopicPartition]]:
            config = BrokerConfig({"log.dirs": str(tmp_path / "disk")})
            manager = new_manager(config, clock=ManualClock(), boot=boot)
            manager.directories.open()
            manager.directories.claim(1, "cluster")
            synced = resolve({"flush.messages": "1"}, config)
            await manager.start(lambda name: synced if name == "b" else resolve({}, config))
            directories = manager.directories
            whole = {
                tp
                for tp in (A0, B0)
                if directories.loss(tp) in (DataLoss.NONE, DataLoss.UNACKNOWLEDGED)
            }
            found = directories.lost_unsynced_writes, whole
            manager.get_or_create(A0, resolve({}, config), TOPIC_ID)
            manager.get_or_create(B0, synced, TOPIC_ID)
            if clear_loss:
                await manager.directories.clear_data_loss()
                assert not manager.directories.lost_unsynced_writes
            if stop:
                await manager.stop()
            else:
                await crash(manager)
            return found

        return asyncio.run(main())

    assert start(b"first", stop=False) == (False, set())
    assert start(b"first", stop=False) == (False, {A0, B0})
    assert start(b"second", stop=False, clear_loss=False) == (True, {B0})
    assert start(b"second", stop=True, clear_loss=False) == (True, {B0})
    assert start(b"second", stop=True) == (True, {B0})
    assert start(b"third", stop=False) == (False, {A0, B0})
    assert start(b"third", stop=False) == (False, {A0, B0})
    assert start(b"", stop=False, clear_loss=False) == (True, {B0}), (
        "not known: the worst is assumed"
    )
