"""Small damage and harmless events that look like it, on a log manager with real files."""

import asyncio
import functools
import logging
import os
import shutil

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.fs import DiskSpace
from kavka.storage.inspect.check import check_directory
from kavka.storage.loading.witnesses import is_half_deleted
from kavka.storage.log import verification
from kavka.storage.log.deletion import delete_oldest, old_segments
from kavka.storage.log.log import Log
from kavka.storage.log.truncated_files import ranges_from
from kavka.storage.log.truncation import truncate, truncate_fully
from tests.support.cli import run
from tests.support.logs import DAY_MS, TP, batch, new_manager
from tests.support.scale import scaled
from tests.unit.storage.cleaner_support import end_transaction, put
from tests.unit.storage.damage_matrix import START, Cell
from tests.unit.storage.judges import by_check
from tests.unit.storage.manager_support import crash, disk_done, flushed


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


@pytest.mark.parametrize("index", [(1, 0), (1, 5), (1, -1), (-1, -2), (-1, -1)], ids=str)
@filled
async def test_all_name_the_same_offsets_for_a_flipped_header_bit(cell, index):
    segment = cell.log.segments[index[0]]
    found = [*segment.batches()][index[1]]
    header = segment.pread(61, found.position)
    await cell.manager.stop()
    for bit in (4 * 8, 7 * 8, *cell.rng.sample(range(61 * 8), scaled(61 * 8, default=8))):
        at = bit // 8
        overwrite(segment.path, found.position + at, bytes([header[at] ^ 1 << bit % 8]))
        lost = await cell.judge()
        # A leader epoch counts as damage only between two neighbours that contradict it.
        is_harmless = 12 <= at < 16 and index[1] in (0, -1)
        assert lost == (set() if is_harmless else {*range(found[2], found[3] + 1)}), bit
        overwrite(segment.path, found.position, header)
    await cell.start()


@pytest.mark.parametrize("is_running", [False, True])
@filled
async def test_a_checkpoint_or_the_log_end_contradicts_a_wrong_last_offset(cell, is_running):
    segment, end = cell.log.segments.last, cell.log.log_end_offset
    last = [*segment.batches()][-1]
    await cell.checkpoint("replication-offset-checkpoint")
    overwrite(segment.path, last.position + 4, b"\1")
    if is_running:
        await cell.verify()
    else:
        await crash(cell.manager)
        await cell.start()
    assert cell.log.log_end_offset == end
    assert any(f"first_offset={last.base_offset} last_offset={end - 1}" in x for x in cell.said)


@pytest.mark.parametrize("is_emptied", [False, True])
@filled
async def test_a_segment_that_vanished_with_all_its_files_is_damage(cell, is_emptied):
    lost = range(cell.log.segments[1].base_offset, cell.log.segments[2].base_offset)
    await cell.manager.stop()
    for path in files(cell, f"{lost.start:020}.*"):
        path.write_bytes(b"") if is_emptied else path.unlink()
    assert await cell.judge() == {*lost}
    await cell.start()
    assert is_damaged(cell.log)


@filled
async def test_snapshots_that_a_power_loss_emptied_are_no_problem(cell):
    await cell.manager.stop()
    for path in files(cell, "*.snapshot"):
        path.write_bytes(b"")
    assert check_directory(cell.fs, cell.paths[0], print).problems == 0
    await cell.start()


@filled
async def test_a_kill_tears_nothing_below_the_high_watermark(cell):
    end, segment = cell.log.log_end_offset, cell.log.segments.last
    found = [*segment.batches()][-3]
    await cell.checkpoint("replication-offset-checkpoint")
    await crash(cell.manager)
    overwrite(segment.path, found.position + 65, b"!")
    await cell.start()
    assert [each[:4] for each in cell.log.segments.last.damage] == [found[:4]]
    assert cell.log.log_end_offset == end and end - 1 in cell.consume()


@pytest.mark.parametrize(
    ("policy", "pattern", "moment"),
    [
        *(("compact", pattern, moment) for pattern in ("log", "*") for moment in ("stop", "kill")),
        ("compact", "log", "running"),
        ("compact", "log", "power-loss"),
        ("compact,delete", "log", "stop"),
        ("compact,delete", "*", "running"),
    ],
)
@filled
async def test_the_oldest_segment_of_a_compacted_log_is_damage(cell, policy, pattern, moment):
    cell.policy, after = policy, cell.log.segments[1].base_offset
    cell.log.update_config(cell.topic())
    if moment != "running":
        await (cell.manager.stop() if moment == "stop" else crash(cell.manager))
    if moment == "power-loss":
        cell.boot = b"rebooted"
    for path in files(cell, f"{0:020}.{pattern}"):
        path.unlink()
    await (cell.verify() if moment == "running" else cell.start())
    for _ in range(2):
        await asyncio.sleep(0)
        assert cell.log.log_start_offset == 0
        assert [each[2:4] for each in cell.log.segments.first.damage] == [(0, after - 1)]
        await cell.manager.stop()
        await cell.start()
    await cell.manager.stop()
    assert by_check(cell.fs, cell.paths[0]).offsets == {*range(after)}
    run("salvage", cell.paths[0], "--execute")
    await cell.start()
    assert cell.consume() == {each for each in cell.written if each >= after}
    assert not is_damaged(cell.log)


@pytest.mark.parametrize("cause", ["retention", "hand", "an old release"])
@filled
async def test_old_segments_that_went_before_compaction_began_are_no_damage(cell, cause):
    start = cell.log.segments[1].base_offset
    if cause == "retention":
        cell.manager.remove_segments(delete_oldest(cell.log, 1, "test"))
        await asyncio.sleep(0)
        await flushed(cell.manager)
    elif cause == "an old release":  # whose leader epochs could miss a deletion
        for path in files(cell, f"{0:020}.*"):
            path.unlink()
    else:
        await cell.manager.stop()
        files(cell, "*.log")[0].unlink()
        await cell.start()
    if cause != "an old release":
        cell.policy = "compact"
        cell.log.update_config(cell.topic())
    await crash(cell.manager)
    cell.policy = "compact"
    await cell.start()
    assert (cell.log.log_start_offset, is_damaged(cell.log)) == (start, False)


@filled
async def test_the_gaps_of_a_compacted_log_need_no_checkpoint(cell):
    cell.log.roll()
    cell.log.increment_log_start_offset(cell.log.log_end_offset)
    await cell.manager.maintenance.check_retention()
    for key in (b"kept", b"key", None, b"key", None):
        put(
            cell.log, (key, b"v" * 7_000), timestamp=cell.clock.wall_ms()
        ) if key else cell.log.roll()
    cell.compact()
    await cell.manager.stop()
    for path in files(cell, "*-offset-checkpoint"):
        path.unlink()
    cell.policy = "delete"
    assert await cell.judge() == set()
    await cell.start()
    assert cell.log.segments[0].read_end() < cell.log.segments[1].base_offset


@filled
async def test_a_deletion_of_records_outlasts_the_loss_of_the_oldest_segment(cell):
    await cell.manager.stop()
    files(cell, "*.log")[0].unlink()
    await cell.start()
    cell.log.increment_log_start_offset(start := cell.log.log_start_offset)
    await cell.manager.stop()
    await cell.start()
    assert cell.log.deleted_before == start > 0


@filled
async def test_salvage_leaves_a_lost_oldest_segment_to_the_broker(cell):
    cell.policy = "compact,delete"
    await cell.manager.stop()
    files(cell, "*.log")[0].unlink()
    overwrite(files(cell, "*.log")[1], 100, b"!")
    assert "lacks offsets 0 to" in run("salvage", cell.paths[0], "--execute").stdout
    await cell.start()
    assert cell.log.segments.first.damage[0].base_offset == 0


@filled
async def test_a_lost_oldest_segment_does_not_stop_retention(cell):
    cell.policy = "compact,delete"
    await cell.manager.stop()
    cell.clock.advance(100 * DAY_MS / 1000)
    for path in files(cell, "*.log"):
        os.utime(path, (1, 1))
    files(cell, "*.log")[0].unlink()
    await cell.start()
    assert len(old_segments(cell.log, cell.clock.wall_ms())) == len(cell.log.segments)


@filled
async def test_the_last_snapshot_stands_in_for_deleted_checkpoints(cell):
    segment = cell.log.segments.last
    last = [*segment.batches()][-1]
    await cell.manager.stop()
    for path in (*files(cell, "*-offset-checkpoint"), *files(cell, "segment-checkpoint-*")):
        path.unlink()
    overwrite(segment.path, last.position + 65, b"!")
    assert await cell.judge() == {*range(last.base_offset, last.last_offset + 1)}
    await cell.start()


@pytest.mark.parametrize("is_compacted_lately", [False, True])
@filled
async def test_deleted_files_explain_only_their_own_indexes(cell, is_compacted_lately):
    cell.policy = "compact,delete"
    lost = range(cell.log.segments[1].base_offset)
    await cell.manager.stop()
    for path in files(cell, f"{0:020}.*index") if is_compacted_lately else ():
        shutil.copy(path, f"{path}.deleted")
    (path := files(cell, "*.log")[0]).rename(f"{path}.deleted")
    await cell.start()
    assert [each[2:4] for each in cell.log.segments.first.damage] == [
        (0, lost[-1])
    ] * is_compacted_lately


@pytest.mark.parametrize(
    ("others", "is_explained"),
    [
        (["10.log.swap"], True),
        (["10.log", "30.log", "30.log.swap"], False),
        (["10.log", "10.log.swap"], False),
        (["00.log.swap", "10.log"], False),
    ],
)
def test_a_swap_explains_only_the_indexes_of_a_segment_that_it_may_replace(others, is_explained):
    names = {
        "0" * 18 + each for each in ("20.index", "20.index.deleted", "20.log.deleted", *others)
    }
    assert is_half_deleted(20, names) is is_explained


async def lose_second_segment(cell):
    cell.policy = "compact,delete"
    await cell.manager.stop()
    files(cell, "*.log")[1].unlink()
    await cell.start()
    assert is_damaged(cell.log)


@filled
async def test_a_segment_before_a_missing_one_can_vanish_too(cell):
    await lose_second_segment(cell)
    cell.log.segments.first.release()
    files(cell, "*.log")[0].unlink()
    with pytest.raises(KafkaError):
        cell.log.segments.first.file()
    assert all(cell.fs.exists(each.path) for each in ranges_from(cell.log, -1))  # for a rebuild


@pytest.mark.parametrize("cause", ["retention", "truncation", "restart"])
@filled
async def test_the_indexes_of_a_missing_segment_go_with_its_offsets(cell, cause):
    base = cell.log.segments[1].base_offset
    await lose_second_segment(cell)
    if cause == "retention":
        cell.manager.remove_segments(delete_oldest(cell.log, 1, "test"))
    else:
        truncate(cell.log, base - 3) if cause == "truncation" else truncate_fully(cell.log, base)
        while cell.log.log_end_offset <= base:
            cell.log.roll()  # the last of these segments would adopt the indexes
            put(cell.log, (b"key", b"value"))
        assert not cell.log.segments.last.txn_index.reaches(0)
    await cell.manager.stop()
    assert check_directory(cell.fs, cell.paths[0], print).problems == 0
    await cell.start()


@filled
async def test_damage_that_retention_has_deleted_does_not_return(cell):
    cell.policy = "compact,delete"
    cell.log.update_config(cell.topic())
    overwrite(cell.log.segments.first.path, 100, b"!")
    await cell.verify()
    cell.log.on_flush_due = None  # the kill comes first
    delete_oldest(cell.log, 1, "test")
    await crash(cell.manager)
    await cell.start()
    assert not is_damaged(cell.log)


async def purge_with_stale_epochs(cell):
    """Empty the log by retention, compact it from then on, and put the old leader epochs back."""
    await cell.manager.flush(cell.log)
    [path] = files(cell, "leader-epoch-checkpoint")
    stale = path.read_bytes()
    cell.manager.remove_segments(delete_oldest(cell.log, len(cell.log.segments), "test"))
    await cell.manager.stop()
    path.write_bytes(stale)
    cell.policy = "compact"
    await cell.start()
    await cell.fill(20)
    await cell.manager.stop()
    return [each.base_offset for each in cell.log.segments]


@pytest.mark.parametrize("is_upgraded", [False, True])
@filled
async def test_stale_leader_epochs_prove_no_loss(cell, is_upgraded):
    first, *_ = await purge_with_stale_epochs(cell)
    if is_upgraded:  # 0.7.0 leaves only the compaction bounds
        for path in (*files(cell, "*.deleted"), *files(cell, "*.absent")):
            path.unlink()
    for _ in range(2):
        await cell.start()
        assert (cell.log.log_start_offset, is_damaged(cell.log)) == (first, False)
        await cell.manager.stop()
    assert is_upgraded or not cell.said
    await cell.start()


@filled
async def test_stale_leader_epochs_do_not_widen_a_real_loss(cell):
    first, second, *_ = await purge_with_stale_epochs(cell)
    for path in files(cell, f"{first:020}.*"):
        path.unlink()
    await cell.start()
    assert [each[2:4] for each in cell.log.segments.first.damage] == [(first, second - 1)]


@filled
async def test_a_deletion_that_the_leader_epochs_missed_is_no_damage(cell):
    cell.policy = "compact"
    cell.log.update_config(cell.topic())
    cell.log.on_flush_due = None  # the kill comes first
    delete_oldest(cell.log, 1, "test")
    await crash(cell.manager)
    await cell.start()
    assert not is_damaged(cell.log)
