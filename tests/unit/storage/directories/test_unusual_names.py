"""The logs of topics whose name begins with a dot, or is too long for a suffix."""

import asyncio
import os
import shutil

import pytest

from kavka.protocol.records.control import ControlType
from kavka.protocol.topics import TopicPartition
from kavka.storage.checkpoints import HIGH_WATERMARKS, RECOVERY_POINTS
from kavka.storage.fs import FileSystem
from kavka.storage.inspect.check import check_directory
from kavka.storage.log.queries import aborted_transactions
from kavka.storage.names import replaced_directory
from tests.support.logs import append, read_values
from tests.unit.storage.inspect_support import NOW, end_transaction
from tests.unit.storage.manager_support import Disks, need, step
from tests.unit.storage.scan_support import put, scan

DOT = TopicPartition(".orders", 0)
LONG, SIMILAR = TopicPartition("t" * 249, 0), TopicPartition("t" * 248 + "u", 0)
TOPIC_ID = bytes(range(16))


def write(disks, partition, *values):
    def work(manager):
        log = manager.get_or_create(partition, disks.topic(), TOPIC_ID)
        for each in values:
            append(log, each, timestamp=NOW)

    disks.run(step(work))


def read(disks, partition, topic_ids=None):
    async def main():
        manager = disks.manager()
        await manager.start(disks.topic, topic_ids)
        try:
            return list(read_values(need(manager, partition)).values())
        finally:
            await manager.stop()

    return asyncio.run(main())


def forget(disks):
    """Drop the checkpoints, as a start did that overlooked the directory's only log."""
    for name in (RECOVERY_POINTS, HIGH_WATERMARKS):
        disks.file(name).write_text("0\n0\n")


def test_a_tools_hidden_folders_are_no_partitions(tmp_path, caplog):
    put(tmp_path / ".Trash-1000/files/notes.txt")
    (tmp_path / ".Trash-0").mkdir()
    (tmp_path / ".snapshot").mkdir()
    (tmp_path / ".link-1").symlink_to(tmp_path / "gone")
    assert scan(tmp_path) == ([], [], {})
    assert not caplog.records
    findings = []
    check_directory(FileSystem(), str(tmp_path), findings.append)
    assert not [each for each in findings if each.file.startswith(".")]


def test_an_empty_log_is_known_by_its_topic_or_its_checkpoint(tmp_path):
    (tmp_path / str(DOT)).mkdir()
    assert scan(tmp_path, [DOT.topic])[0] == [DOT]
    (tmp_path / RECOVERY_POINTS).write_text(f"0\n1\n{DOT.topic} 0 0\n")
    assert scan(tmp_path)[0] == [DOT]


def test_the_check_finds_damage_behind_a_leading_dot(tmp_path):
    disks = Disks(tmp_path)
    write(disks, DOT, "intact")
    segment = disks.file(f"{DOT}/{0:020}.log")
    segment.write_bytes(segment.read_bytes().replace(b"intact", b"broken"))
    findings = []
    check_directory(FileSystem(), disks.paths[0], findings.append)
    assert any(each.file == f"{DOT}/{segment.name}" for each in findings)


@pytest.mark.parametrize("topic_ids", [{DOT.topic: TOPIC_ID}, {}])
@pytest.mark.parametrize(
    ("values", "checkpointed", "served"),
    [
        ([["old"], ["new"]], 1, ["new"]),
        ([["old"], ["new"]], 0, ["old"]),  # a later start has returned to the first log
        ([["old"], ["new"]], None, ["new"]),  # after a kill
        ([["new"], ["old"]], None, ["new"]),
        ([["old"], []], 1, ["old"]),
        ([[], ["old"], ["new"]], 0, ["new"]),
    ],
)
def test_of_several_logs_the_last_used_is_served_and_the_others_are_kept(
    tmp_path, values, checkpointed, served, topic_ids
):
    disks = Disks(tmp_path, len(values))
    for number, written in enumerate(values):
        alone = Disks(tmp_path / "alone")
        write(alone, DOT, *written)
        if number != checkpointed:
            forget(alone)
        if written == ["old"]:
            os.utime(alone.file(f"{DOT}/{0:020}.log"), (1, 1))
        shutil.move(alone.paths[0], disks.paths[number])
    assert read(disks, DOT, topic_ids) == served
    assert read(disks, DOT, topic_ids) == served
    kept = b"".join(each.read_bytes() for each in tmp_path.glob("*/*-stray/*.log"))
    assert all(each[0].encode() in kept for each in values if each not in ([], served))


def test_a_log_that_a_clean_shutdown_overlooked_keeps_its_aborts(tmp_path):
    disks = Disks(tmp_path)
    write(disks, DOT, "indexed")

    def abort(manager):
        log = need(manager, DOT)
        producer = {"producer_id": 7, "producer_epoch": 1, "base_sequence": 0}
        append(log, "aborted", timestamp=NOW, transactional=True, **producer)
        end_transaction(log, ControlType.ABORT, 7, epoch=0)
        shutil.copytree(log.directory, tmp_path / "killed")
        os.truncate(tmp_path / f"killed/{0:020}.log", log.size)  # padding would reveal the kill

    def verify(manager):
        log = need(manager, DOT)
        assert aborted_transactions(log, 0, log.read(0, 1000, log.log_end_offset))

    disks.run(step(abort))
    shutil.rmtree(disks.file(str(DOT)))
    (tmp_path / "killed").rename(disks.file(str(DOT)))
    forget(disks)
    disks.run(step(verify))


def test_a_log_with_the_longest_name_can_be_rebuilt(tmp_path):
    disks = Disks(tmp_path)
    write(disks, LONG, "one")

    async def rebuild(manager):
        before = need(manager, LONG)
        await manager.mover.rebuild(before, lambda _: asyncio.sleep(0), lambda _: None)
        assert need(manager, LONG) is not before

    disks.run(rebuild)
    assert read(disks, LONG) == ["one"]


@pytest.mark.parametrize("is_checkpointed", [True, False])
@pytest.mark.parametrize("partition", [LONG, SIMILAR])
def test_a_crash_in_its_rebuild_gives_a_log_its_whole_name_back(
    tmp_path, partition, is_checkpointed
):
    disks = Disks(tmp_path)
    for each in (LONG, SIMILAR):
        write(disks, each, each.topic[-1])
    disks.file(str(partition)).rename(disks.file(replaced_directory(partition)))
    topic_ids = {}
    if not is_checkpointed:
        forget(disks)
        topic_ids = {LONG.topic: TOPIC_ID, SIMILAR.topic: TOPIC_ID}
    assert read(disks, partition, topic_ids) == [partition.topic[-1]]
