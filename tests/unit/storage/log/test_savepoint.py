"""Savepoints: what they save, when they are taken, and when they must not be trusted."""

import asyncio
import logging
import os
import random
import threading
import tracemalloc
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from kavka.storage.directories import loading
from kavka.storage.fs import FileSystem
from kavka.storage.log.index import OffsetIndex, TimeIndex
from kavka.storage.log.savepoint import SAVEPOINT_FILES
from kavka.storage.log.truncation import prepare_truncation, truncate, truncate_fully
from kavka.storage.producers.entry import ProducerEntry
from kavka.storage.producers.table import ProducerTable
from tests.support.logs import FaultyFileSystem, PartitionDir, append, check_indexes, read_values
from tests.support.power_loss_fs import Killed, PowerLossFileSystem
from tests.unit.storage.cleaner_support import end_transaction
from tests.unit.storage.manager_support import A0, Disks
from tests.unit.storage.recovery_support import CountingFileSystem, change, fill


@pytest.fixture
def home(tmp_path):
    return PartitionDir(str(tmp_path / "orders-0"), CountingFileSystem())


def savepoint(log):
    log.savepoints.request()
    log.flush()


def killed(home, log, **offsets):
    log.abandon()
    return home.open(clean=False, **offsets)


def send(log, sequence, **fields):
    return append(log, "v", producer_id=7, producer_epoch=0, base_sequence=sequence, **fields)


def test_recovery_starts_at_the_savepoint_after_a_power_loss():
    home = PartitionDir("/orders-0", PowerLossFileSystem(), segment_bytes=60_000)
    values = fill(log := home.open(), 100, 1_000)
    savepoint(log)
    fill(log, 3, 1_000)
    for seed in range(10):
        after = PartitionDir("/orders-0", home.fs.crash(random.Random(seed), ordered=False))
        loaded = after.load(clean=False)
        assert loaded.recovery.bytes < 4_000
        assert read_values(loaded.log, bound=100) == values
        check_indexes(loaded.log)


def test_a_truncation_that_a_power_loss_tears_leaves_no_damage():
    home = PartitionDir("/orders-0", PowerLossFileSystem())
    fill(log := home.open(), 20, 1_000)
    savepoint(log)
    truncate(log, 5)
    for seed in range(60):
        log = PartitionDir("/orders-0", home.fs.crash(random.Random(seed))).open(clean=False)
        assert [*read_values(log)] == [*range(log.log_end_offset)]


def test_a_power_loss_at_any_step_of_a_truncation_leaves_no_damage():
    finished, calls = False, 0
    while not finished:
        calls += 1
        home = PartitionDir("/orders-0", PowerLossFileSystem())
        fill(log := home.open(), 20, 1_000)
        savepoint(log)
        home.fs.kill_at = home.fs.calls + calls
        with suppress(Killed):
            finished = truncate(log, 5)
        for seed in range(10):
            log = PartitionDir("/orders-0", home.fs.crash(random.Random(seed))).open(clean=False)
            assert log.log_end_offset >= 5
            assert [*read_values(log)] == [*range(log.log_end_offset)]


def test_a_kill_after_a_clean_start_reads_only_the_tail(home):
    fill(log := home.open(), 500, 1_000)
    log.close()
    log = home.open()
    home.fs.read.clear()
    assert killed(home, log).log_end_offset == 500
    assert sum(home.fs.read.values()) < 20_000


@pytest.mark.parametrize("event", ["kill", "stop", "truncation"])
def test_the_last_five_batches_stay_duplicates(home, event):
    log = home.open()
    for sequence in range(8):
        send(log, sequence, timestamp=home.clock.wall_ms())
    savepoint(log)
    if event == "truncation":
        send(log, 8)
        truncate(log, 8)
    elif event == "stop":
        log.close()
        log = home.open()
    else:
        log = killed(home, killed(home, log))
    assert [send(log, each).first_offset for each in range(3, 9)] == [*range(3, 9)]
    assert log.log_end_offset == 9


def test_the_last_five_batches_stay_duplicates_after_a_move(tmp_path):
    disks = Disks(tmp_path, 2)

    async def move(manager):
        log = manager.get_or_create(A0, disks.topic())
        for sequence in range(8):
            send(log, sequence, timestamp=disks.clock.wall_ms())
        manager.mover.move(A0, disks.paths[1])
        await asyncio.gather(*(each.task for each in manager.mover))
        assert manager.get(A0) is not log
        assert send(manager.get(A0), 3).first_offset == 3

    disks.run(move)


def test_a_transaction_stays_unstable_until_its_marker_is_replicated(home, monkeypatch):
    send(log := home.open(), 0, transactional=True)
    with monkeypatch.context() as patch:
        patch.setattr(type(log), "advance_high_watermark", lambda *_: None)
        end_transaction(log, 7, commit=False)
    savepoint(log)
    log = killed(home, log)
    log.restore_high_watermark(1)
    assert log.last_stable_offset == 0


def test_truncation_starts_at_the_savepoint_below_the_high_watermark(home):
    fill(log := home.open(), 3_000)
    savepoint(log)
    log.advance_high_watermark(3_000)
    for _ in range(3):
        fill(log, 10)
        savepoint(log)
    home.fs.read.clear()
    list(prepare_truncation(log, 3_005))
    truncate(log, 3_005)
    assert home.fs.read[".log"] < 50_000
    check_indexes(log)


def test_a_truncation_verifies_large_batches_in_short_steps(home):
    log = home.open()
    for sequence in range(30):
        append(log, "v" * 200_000, producer_id=7, producer_epoch=0, base_sequence=sequence)
    for _ in prepare_truncation(log, 29):
        assert home.fs.read.pop(".log", 0) < 1_500_000
    truncate(log, 29)
    assert home.fs.read[".log"] < 100_000
    assert [send(log, each).first_offset for each in range(24, 30)] == [*range(24, 30)]


def test_a_prepared_truncation_opens_no_transaction_for_a_damaged_producer_id(home):
    send(log := home.open(), 0, transactional=True)
    end_transaction(log, 7, commit=True)
    fill(log, 2)
    change(log.segments.last.path, 50, b"\x08")  # the last byte of the producer id
    list(prepare_truncation(log, 3))
    truncate(log, 3)
    assert not log.producers.open_transactions()


@pytest.mark.parametrize("offset", [6, 8, 10])
def test_a_truncation_may_differ_from_the_prepared_one(home, offset):
    log = home.open()
    for sequence in range(12):
        send(log, sequence)
    list(prepare_truncation(log, 8))
    truncate(log, offset)
    assert log.producers.get(7).last_sequence == offset - 1
    fill(log, 10)
    truncate(log, 12)
    assert log.producers.get(7).last_sequence == offset - 1


@pytest.mark.parametrize("is_written", [True, False])
def test_batches_that_are_appended_again_do_not_pass_for_durable(home, is_written):
    fill(log := home.open(), 10)
    log.savepoints.request()
    job = log.begin_flush()
    if is_written:
        job.run()
        log.finish_flush(job)
    else:
        job.savepoint.encode()
        job.savepoint.encode = lambda: None
    truncate(log, 5)
    fill(log, 5)
    change(log.segments.last.path, log.size * 7 // 10 - 5, b"torn")
    assert killed(home, log, recovery_point=5).log_end_offset == 6


def test_batches_that_are_copied_again_after_a_full_truncation_do_not_pass_for_durable(home):
    fill(log := home.open(), 10)
    savepoint(log)
    truncate_fully(log, 0)
    fill(log, 10)
    change(log.segments.last.path, log.size * 7 // 10 - 5, b"torn")
    assert killed(home, log).log_end_offset == 6


def test_a_truncation_that_damage_lowers_leaves_no_savepoint_past_the_end(home):
    fill(log := home.open(), 10)
    savepoint(log)
    size = log.size // 10
    fill(log, 2)
    change(log.segments.last.path, 9 * size, b"!" * 2 * size)
    log.segments.last.verify(9)
    truncate(log, 10)
    assert log.log_end_offset == 9
    assert not set(SAVEPOINT_FILES) & set(home.files())


def test_a_closed_logs_indexes_are_durable_although_its_savepoint_was_current():
    home = PartitionDir("/orders-0", PowerLossFileSystem())
    fill(log := home.open(), 3)
    savepoint(log)
    path = log.segments.last.time_index.path
    log.close()
    for seed in range(10):
        assert home.fs.crash(random.Random(seed)).read_bytes(path) == home.fs.read_bytes(path)


def test_a_savepoint_is_ignored_once_another_release_has_rewritten_the_log(home):
    send(log := home.open(), 0)
    savepoint(log)
    path = Path(home.path(SAVEPOINT_FILES[0]))
    stale = path.read_bytes()
    truncate(log, 0)
    append(log, "v", producer_id=8, producer_epoch=0, base_sequence=0)
    log.flush()
    path.write_bytes(stale)
    assert killed(home, log).producers.ids() == [8]
    assert not path.exists()


def test_the_savepoint_of_a_deleted_log_is_not_written_into_its_successors_directory(home):
    fill(log := home.open(), 3)
    log.savepoints.request()
    job = log.begin_flush()
    Path(home.directory).rename(f"{home.directory}-delete")
    log.abandon()
    fill(home.open(), 1)
    job.run()
    assert not set(SAVEPOINT_FILES) & set(home.files())


def test_known_damage_below_the_savepoint_is_found_again(home):
    fill(log := home.open(), 100)
    savepoint(log)
    change(log.segments.last.path, 300, b"!")
    log.segments.last.verify(1)
    log = killed(home, log)
    assert log.is_damaged and log.log_end_offset == 100


def test_a_lost_tail_below_the_savepoint_is_reported(home):
    fill(log := home.open(), 100)
    savepoint(log)
    log.abandon()
    os.truncate(log.segments.last.path, log.size // 2)
    assert home.open(clean=False, recovery_point=100).lost_tail.end_offset == 100


def test_a_full_disk_postpones_the_savepoint_but_not_the_flush(home):
    home.fs = FaultyFileSystem()
    fill(log := home.open(), 1)
    savepoint(log)
    for count in (1, 100):  # the savepoint file finds no room, and then the index
        home.fs.full = False
        fill(log, count)
        home.fs.full = True
        savepoint(log)
        assert not log.unflushed and log.savepoints.backlog and log.savepoints.newest == 1
    home.fs.full = False
    savepoint(log)
    assert log.savepoints.newest == 102


def test_indexes_with_only_their_tail_in_memory_answer_like_whole_ones(tmp_path):
    rng, fs, end = random.Random(1), FileSystem(), 0
    offsets, all_offsets = (OffsetIndex(fs, str(tmp_path / name), 0) for name in "ab")
    times, all_times = (TimeIndex(fs, str(tmp_path / name), 0) for name in "cd")
    for _ in range(100):
        for _ in range(rng.choice((1, 20, 700))):
            end += 2
            for one, other in ((offsets, times), (all_offsets, all_times)):
                one.append(end, end)
                other.maybe_append(end, end)
        rng.choice((offsets.shrink, offsets.release, times.shrink, times.release))()
        end = max(end - rng.choice((0, 5, 31, 32, 900)), 0)
        for each in (offsets, times, all_offsets, all_times):
            each.truncate_to(end + 1)
        assert (len(offsets), times.last_entry) == (len(all_offsets), all_times.last_entry)
        for key in (rng.randint(0, end), *range(max(end - 36, 0), end + 2)):
            assert offsets.lookup(key) == all_offsets.lookup(key)
            assert offsets.first_at_or_after(key) == all_offsets.first_at_or_after(key)
            assert times.lookup(key) == all_times.lookup(key)
    assert [*offsets.entries(), *times.entries()] == [*all_offsets.entries(), *all_times.entries()]


def test_an_append_to_a_large_index_does_not_load_it(tmp_path):
    index = OffsetIndex(FileSystem(), str(tmp_path / "index"), 0)
    for number in range(1, 50_000):
        index.append(number, number)
    index.release()
    tracemalloc.start()
    try:
        index.append(50_000, 50_000)
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()


def test_an_index_that_is_deleted_under_the_broker_gets_no_hole(home):
    fill(log := home.open(), 50, 5_000)
    savepoint(log)
    Path(log.segments.last.offset_index.path).unlink()
    fill(log, 5, 5_000)
    log.close()
    check_indexes(home.open())


def test_producer_expiry_pauses_within_one_log(tmp_path, monkeypatch):
    disks = Disks(tmp_path)

    async def expire(manager):
        producers = manager.get_or_create(A0, disks.topic()).producers
        producers.restore([ProducerEntry(n, 0, last_timestamp=0) for n in range(2_000)], 0)
        remove = ProducerTable.remove
        monkeypatch.setattr(
            ProducerTable, "remove", lambda *args: disks.clock.advance(1e-5) or remove(*args)
        )
        task, seen = asyncio.create_task(manager.maintenance.expire_producers()), set()
        while not task.done():
            await asyncio.sleep(0)
            seen.add(len(producers))
        assert len(seen) > 3 and not len(producers)

    disks.run(expire)


def test_a_long_start_logs_its_progress(home, monkeypatch, caplog):
    monkeypatch.setattr(loading, "PROGRESS_SECONDS", 0.01)
    caplog.set_level(logging.INFO, "kavka")
    reported = threading.Event()

    async def start():
        found = [loading.DiscoveredLog(None, A0, home.config)]
        task = asyncio.create_task(
            loading.load_all(found, lambda _: reported.wait(30) and home.load(), 1)
        )
        while "Loading logs loaded=0 partitions=1" not in caplog.text and not task.done():
            await asyncio.sleep(0.01)
        reported.set()
        assert (await task)[0].loaded

    asyncio.run(start())


def test_a_log_that_waits_for_its_disk_does_not_hold_up_the_other_threads(home):
    loaded, both = home.load(), threading.Barrier(2)
    found = [loading.DiscoveredLog(None, A0, home.config)] * 2
    assert len(asyncio.run(loading.load_all(found, lambda _: (both.wait(30), loaded)[1], 2))) == 2


def test_a_clean_start_repeats_no_read(home, monkeypatch):
    send(log := home.open(), 0)
    log.close()
    for name in ("listdir", "read_bytes"):
        monkeypatch.setattr(home.fs, name, Mock(wraps=getattr(home.fs, name)))
    home.open()
    paths = [each.args for each in home.fs.listdir.mock_calls + home.fs.read_bytes.mock_calls]
    assert len(paths) == len(set(paths)) > 0


def test_recovery_skips_trailing_holes_but_finds_the_batches_after_one(home):
    home.fs = FileSystem()
    fill(log := home.open(), 3)
    log.abandon()
    path, last = log.segments.last.path, log.size // 3 * 2
    data = Path(path).read_bytes()[last : log.size]
    os.truncate(path, last // 2)
    change(path, 1 << 20, data)
    os.truncate(path, 1 << 24)
    assert home.open(clean=False, recovery_point=3).log_end_offset == 3
