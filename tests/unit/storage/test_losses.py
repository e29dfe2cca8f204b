"""Small damage and harmless events that look like it, on a log manager with real files."""

import asyncio
import functools
import logging
import os

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.fs import DiskSpace
from kavka.storage.log import verification
from kavka.storage.log.log import Log
from tests.support.logs import TP, batch, new_manager
from tests.unit.storage.cleaner_support import end_transaction, put
from tests.unit.storage.damage_matrix import START, Cell
from tests.unit.storage.manager_support import crash, disk_done


@pytest.fixture
def cell(tmp_path):
    cell = Cell(tmp_path, 1)
    logging.getLogger("kavka").addHandler(cell)
    yield cell
    logging.getLogger("kavka").removeHandler(cell)


def filled(test):
    """Run an async test with a log of several segments, which has aborted transactions."""

    async def main(cell, **arguments):
        await cell.start()
        await cell.fill(30)
        cell.written = cell.consume()
        await test(cell, **arguments)
        await cell.manager.stop()

    return functools.wraps(test)(lambda **arguments: asyncio.run(main(**arguments)))


def files(cell, pattern):
    return sorted((cell.root / "a").rglob(pattern))


def overwrite(path, position, data):
    with open(path, "r+b") as file:
        file.seek(position)
        file.write(data)


def is_damaged(log: Log):
    return any(each.damage for each in log.segments)


@pytest.mark.parametrize("boot", [b"first", b"rebooted"])
@filled
async def test_the_gaps_of_a_formerly_compacted_log_survive_a_crash(cell, boot):
    cell.log.roll()
    cell.log.increment_log_start_offset(cell.log.log_end_offset)
    await cell.manager.maintenance.check_retention()
    for _ in range(3):
        put(cell.log, (b"key", b"v" * 15_000), timestamp=cell.clock.wall_ms())
    cell.log.roll()
    cell.compact()
    await disk_done(cell.manager)
    cell.policy, cell.boot, before = "delete", boot, (cell.log.size, cell.log.log_end_offset)
    await crash(cell.manager)
    await cell.start()
    assert (cell.log.size, cell.log.log_end_offset) == before
    assert not cell.said


@filled
async def test_a_read_of_a_zeroed_block_changes_nothing(cell):
    segment = cell.log.segments[1]
    size = segment.size
    overwrite(segment.path, 4096, bytes(4096))
    for _ in range(2):  # the damage is still known after a restart
        got = cell.consume()
        assert cell.log.segments[1].size == size
        [found] = cell.log.segments[1].damage
        assert got == {each for each in cell.written if not found[2] <= each <= found[3]}
        with pytest.raises(KafkaError) as caught:
            cell.log.read(found.last_offset, 1000, cell.log.log_end_offset)
        assert caught.value.code is ErrorCode.CORRUPT_MESSAGE
        await cell.manager.stop()
        await cell.start()
        assert cell.log.segments[1].damage == (found,)


@filled
async def test_a_wrong_length_ends_neither_a_read_nor_an_encryption(cell):
    segment = cell.log.segments[1]
    overwrite(segment.path, [*segment.batches()][5].position + 8, b"\1")
    before = cell.on_disk()
    await cell.encrypt()
    assert cell.on_disk() == before
    assert any("Skipped" in line for line in cell.said)
    assert len(cell.written - cell.consume()) <= 3


@pytest.mark.parametrize("wrong", [112, 912])
@filled
async def test_a_wrong_start_offset_deletes_nothing(cell, wrong):
    cell.log.increment_log_start_offset(START)
    await cell.manager.stop()
    before = cell.on_disk()
    [path] = files(cell, "log-start-offset-checkpoint")
    path.write_text(path.read_text().replace(str(START), str(wrong)))
    for _ in range(2):
        await cell.start()
        await cell.manager.maintenance.check_retention()
        await cell.manager.stop()
    assert cell.on_disk() == before
    assert f"offset={wrong}" in cell.said[0]
    path.unlink()
    await cell.start()
    assert cell.consume() == cell.written


@pytest.mark.parametrize(
    "pattern", ["*.txnindex", "*index", "*.txncrc", "*checkpoint", "*.snapshot"]
)
@filled
async def test_derived_files_may_be_deleted_by_hand(cell, pattern):
    await cell.manager.stop()
    for path in files(cell, pattern):
        path.unlink()
    await cell.start()
    assert cell.consume() == cell.written
    assert not is_damaged(cell.log)


@filled
async def test_compaction_refuses_a_transaction_index_that_was_lost_before_an_upgrade(cell):
    await cell.manager.stop()
    for path in files(cell, "*.txn*"):
        path.unlink()
    await cell.start()
    cell.compact()
    assert cell.written <= cell.on_disk()


@pytest.mark.parametrize("is_running", [False, True])
@filled
async def test_old_segments_may_be_deleted_by_hand(cell, is_running):
    start = cell.log.segments[2].base_offset
    await cell.manager.stop()
    if is_running:
        await cell.start()
    for path in files(cell, "*.log")[:2]:
        path.unlink()
    if not is_running:
        await cell.start()
    assert cell.consume() == {each for each in cell.written if each >= start}
    await asyncio.sleep(0)
    assert (cell.log.log_start_offset, cell.log.deleted_before) == (start, 0)
    assert f"first_offset=0 last_offset={start - 1}" in cell.said[-1]
    assert not is_damaged(cell.log)


@pytest.mark.parametrize("index", [1, -1])
@pytest.mark.parametrize("is_killed", [False, True])
@filled
async def test_a_missing_segment_is_logged_and_its_offsets_stay_used(cell, index, is_killed):
    end, first = cell.log.log_end_offset, cell.log.segments[index].base_offset
    await cell.checkpoint("replication-offset-checkpoint")
    await (crash(cell.manager) if is_killed else cell.manager.stop())
    files(cell, "*.log")[index].unlink()
    await cell.start()
    assert put(cell.log, (b"key", None)).first_offset == end
    assert f"first_offset={first}" in cell.said[0]


@filled
async def test_a_wrong_high_watermark_stops_no_consumer(cell):
    await cell.manager.stop()
    files(cell, "replication-offset-checkpoint")[0].write_text("0\n1\norders 0 900\n")
    await cell.start()
    assert cell.consume() == cell.written
    assert not is_damaged(cell.log)


@filled
async def test_a_torn_batch_that_holds_a_batch_is_an_ordinary_torn_tail(cell):
    cell.log.roll()
    end = cell.log.log_end_offset
    put(cell.log, (b"key", bytes(batch("forged", base_offset=end + 1)[1]) + b"x" * 9_000))
    await crash(cell.manager)
    os.truncate(cell.log.segments.last.path, 8_000)
    await cell.start()
    assert cell.log.log_end_offset == end
    assert not is_damaged(cell.log) and not cell.manager.truncated.alarms()


@pytest.mark.parametrize("is_full", [False, True])
@filled
async def test_what_follows_a_tear_is_set_aside_or_else_left_in_place(cell, is_full):
    await cell.checkpoint("replication-offset-checkpoint")
    await crash(cell.manager)
    overwrite(cell.log.segments[1].path, 4096, bytes(4096))
    before, cell.boot = cell.on_disk(), b"rebooted"
    if is_full:
        cell.fs.disk_space = lambda path: DiskSpace(1 << 30, 0)
    await cell.start()
    assert cell.on_disk() == before
    assert (is_damaged(cell.log), len(cell.manager.truncated.alarms())) == (is_full, not is_full)


@filled
async def test_a_time_index_that_lost_entries_expires_nothing(cell):
    await cell.manager.stop()
    os.truncate(files(cell, "*.timeindex")[0], 12)
    await cell.start()
    await cell.manager.maintenance.check_retention()
    assert cell.consume() == cell.written


@filled
async def test_a_file_that_is_closed_with_unflushed_records_is_flushed(cell):
    cell.log.segments[0].release()
    cell.write()
    cell.manager.open_files.limit = 1
    cell.log.segments[0].file()
    assert cell.log.unflushed and not cell.log.files.active.is_open
    await cell.manager.maintenance.flush_closed()
    assert not cell.log.unflushed


@pytest.mark.parametrize("is_marker", [False, True])
@filled
async def test_a_cut_last_batch_stops_consumers_only_if_it_may_be_a_marker(cell, is_marker):
    if is_marker:
        cell.write(
            aborts=True, producer_id=8, producer_epoch=0, base_sequence=0, transactional=True
        )
        end_transaction(cell.log, 8, commit=False)
    await cell.manager.stop()
    os.truncate(cell.log.segments.last.path, cell.log.segments.last.size - 10)
    await cell.start()
    end_transaction(cell.log, 8, commit=True)
    assert cell.consume() <= cell.written
    assert is_damaged(cell.log) is is_marker


@pytest.mark.parametrize("chunk", [100, 2_000, 1 << 20])
@filled
async def test_a_slice_is_verified_in_chunks(cell, chunk, monkeypatch):
    monkeypatch.setattr(verification, "_CHUNK", chunk)
    log = cell.log
    part, found = log.read(0, 12_000, log.log_end_offset), [*log.segments[0].batches(0, 12_000)][-1]
    assert verification.screen_slice(log, part)[1:3] == (found.last_offset + 1, [])
    overwrite(log.segments[0].path, found.position + 65, b"!")
    verification.confirm(log, verification.screen_slice(log, part).suspects)
    assert [each[:4] for each in log.segments[0].damage] == [found[:4]]


@pytest.mark.parametrize(("index", "loss"), [(-1, DataLoss.UNACKNOWLEDGED), (-2, DataLoss.TAIL)])
@filled
async def test_a_replica_that_cut_intact_batches_is_not_eligible(cell, index, loss):
    segment = cell.log.segments.last
    position = [*segment.batches()][index].position
    await crash(cell.manager)
    overwrite(segment.path, position + 65, b"!")
    cell.manager = new_manager(cell.config, cell.fs, cell.clock, boot=cell.boot)
    cell.manager.directories.open()
    await cell.manager.start(cell.topic)
    assert cell.manager.directories.loss(TP) is loss
