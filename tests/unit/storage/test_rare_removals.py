"""Retention, recovery and compaction remove the right bytes in rare circumstances too."""

import asyncio
import errno
import shutil
from pathlib import Path

import pytest

from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.loading import losses
from kavka.storage.log.truncation import truncate, truncate_fully
from kavka.storage.maintenance.retention import expire
from kavka.storage.names import REPLACED_SUFFIX
from tests.support.logs import DAY_MS, PartitionDir, append, read_values
from tests.unit.storage.cleaner_support import Cleaning, OneLog, contents, put, raw
from tests.unit.storage.manager_support import A0, Disks, need, step
from tests.unit.storage.recovery_support import change, fill


@pytest.mark.parametrize("ends_young", [True, False])
def test_retention_reads_all_batches_that_a_time_index_lacks(tmp_path, ends_young):
    home = PartitionDir(str(tmp_path), retention_ms=DAY_MS, segment_ms=2**62)
    log = home.open()
    for _ in range(300):
        append(log, "old")
    append(log, "last", timestamp=home.clock.wall_ms() if ends_young else 1_000)
    first = log.segments.first
    log.roll()
    append(log, "active", timestamp=home.clock.wall_ms())
    log.close()
    index = Path(first.path).with_suffix(".timeindex")
    index.write_bytes(index.read_bytes()[:12])  # its first entry

    log = home.open(recovery_point=302)
    log.advance_high_watermark(302)
    asyncio.run(expire(OneLog(log, home.fs), log, home.clock, lambda _: True))
    assert list(read_values(log)) == list(range(0 if ends_young else 301, 302))


@pytest.mark.parametrize("is_copy_in_place", [False, True])
def test_a_crash_between_the_renames_of_a_rebuild_leaves_one_whole_log(tmp_path, is_copy_in_place):
    disks = Disks(tmp_path)
    live, aside = disks.file("a-0"), disks.file("a-0" + REPLACED_SUFFIX)
    written, found = {}, {}
    write = step(lambda logs: written.update(fill(logs.get_or_create(A0, disks.topic()), 3)))
    disks.run(write)
    if is_copy_in_place:
        original = shutil.copytree(live, tmp_path / "original")
        disks.run(write)  # to tell the copy from the original
        original.rename(aside)
    else:
        live.rename(aside)

    disks.run(step(lambda logs: found.update(read_values(need(logs, A0)))))
    assert found == written
    assert not aside.exists()


def test_recovery_cuts_unused_space_off_a_rolled_segment(tmp_path):
    home = PartitionDir(str(tmp_path))
    log = home.open()
    written = fill(log, 3)
    log.roll()
    written |= fill(log, 3)
    first = Path(log.segments.first.path)
    log.close()
    batches = first.read_bytes()
    first.write_bytes(batches + batches[:30] + bytes(4096))  # left by a failed write

    log = home.open(clean=False)
    assert read_values(log) == written
    assert not log.is_damaged
    assert first.read_bytes() == batches


def tear_last_batch(log):
    path = log.segments.last.path
    log.close()
    change(path, -10, b"torn")
    return Path(path)


def fail_to_set_aside(monkeypatch, code):
    def fail(*_, **__):
        raise OSError(code, "cannot set the tail aside")

    monkeypatch.setattr(losses, "write_tail", fail)


def test_a_full_disk_does_not_keep_recovery_from_cutting_a_torn_batch(tmp_path, monkeypatch):
    home = PartitionDir(str(tmp_path))
    log = home.open()
    written = fill(log, 3)
    fill(log, 1)
    tear_last_batch(log)
    fail_to_set_aside(monkeypatch, errno.ENOSPC)
    log = home.open(clean=False)
    assert not log.is_damaged
    assert read_values(log) == written


def test_recovery_cuts_nothing_on_a_failing_disk(tmp_path, monkeypatch):
    home = PartitionDir(str(tmp_path))
    log = home.open()
    fill(log, 4)
    segment = tear_last_batch(log)
    before = segment.read_bytes()
    fail_to_set_aside(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match="cannot set the tail aside"):
        home.open(clean=False)
    assert segment.read_bytes().rstrip(b"\0") == before.rstrip(b"\0")


def test_two_tails_with_the_same_time_and_offsets_are_both_kept(tmp_path):
    home = PartitionDir(str(tmp_path))
    log = home.open()
    fill(log, 3)
    for value in ("a" * 100, "b" * 100):
        append(log, value)
        tear_last_batch(log)
        log = home.open(clean=False)
    kept = b"".join(path.read_bytes() for path in tmp_path.glob("truncated-*/*"))
    assert b"a" * 80 in kept and b"b" * 80 in kept


def compactable(path):
    """Return a cleaner and its log, which has three values of one key in a rolled segment."""
    cleaning = Cleaning(PartitionDir(str(path), cleanup_policy=("compact",)))
    for value in (b"1", b"2", b"3"):
        put(cleaning.log, (b"key", value))
    cleaning.log.roll()
    cleaning.log.flush()
    return cleaning


def test_a_wrong_offset_does_not_make_the_cleaner_remove_the_newest_value(tmp_path):
    cleaning = compactable(tmp_path)
    first = cleaning.log.segments.first
    change(first.path, first.find_position(2), bytes(8))
    before = Path(first.path).read_bytes()
    assert not cleaning.clean()
    assert Path(first.path).read_bytes() == before


def test_the_cleaner_keeps_control_records_of_unknown_types(tmp_path):
    cleaning = compactable(tmp_path)
    log = cleaning.log
    unknown = Record(3, 1_000, b"\0\0\0\x63", b"<unknown>")
    control = build_batch([unknown], base_offset=3, control=True, leader_epoch=0)
    log.append_as_follower(memoryview(control))
    for _ in range(3):
        put(log, (b"key", b"newer"))
        log.roll()
        assert cleaning.clean()
        cleaning.partition_dir.clock.advance(2 * DAY_MS / 1000)
    assert b"<unknown>" in raw(log)


def test_a_crash_does_not_complete_the_swap_of_a_log_that_was_emptied(tmp_path):
    cleaning = compactable(tmp_path / "live")
    log, crashed = cleaning.log, tmp_path / "crashed"

    def empty_once_the_swap_has_begun(work):
        result = work()
        if log.swap is not None and not crashed.exists():
            truncate_fully(log, 0)
            put(log, (b"other", b"new"))
            log.flush()
            shutil.copytree(log.directory, crashed)
        return result

    cleaning.clean(on_loop=empty_once_the_swap_has_begun)
    recovered = PartitionDir(str(crashed), cleanup_policy=("compact",)).open(clean=False)
    assert contents(recovered) == contents(log) == {0: (b"other", b"new")}


def test_a_crash_does_not_complete_the_swap_of_records_that_were_truncated(tmp_path):
    cleaning = compactable(tmp_path / "live")
    log, crashed = cleaning.log, tmp_path / "crashed"
    expected = {0: contents(log)[0], 1: (b"other", b"new")}

    def truncate_once_the_swap_has_begun(work):
        result = work()
        if log.swap is not None and not crashed.exists():
            truncate(log, 1)
            put(log, (b"other", b"new"))
            log.flush()
            shutil.copytree(log.directory, crashed)
        return result

    cleaning.clean(on_loop=truncate_once_the_swap_has_begun)
    recovered = PartitionDir(str(crashed), cleanup_policy=("compact",)).open(clean=False)
    assert contents(recovered) == contents(log) == expected


def test_the_swap_of_a_deleted_log_leaves_its_successors_segments_alone(tmp_path):
    cleaning = compactable(tmp_path / "live")
    log, first = cleaning.log, cleaning.log.segments.first
    deleted = tmp_path / "deleted"

    def recreate_once_the_swap_is_committed(work):
        result = work()
        if log.segments.first is not first and not deleted.exists():
            Path(log.directory).rename(deleted)
            log.abandon()
            compactable(log.directory).log.close()
        return result

    assert not cleaning.clean(on_loop=recreate_once_the_swap_is_committed)
    assert list(contents(cleaning.partition_dir.open())) == [0, 1, 2]


def test_the_only_copy_reuses_no_offset_after_losing_all_segments(tmp_path):
    disks = Disks(tmp_path)

    def write(logs):
        log = logs.get_or_create(A0, disks.topic())
        fill(log, 3)
        log.advance_high_watermark(3)

    def write_again(logs):
        log = need(logs, A0)
        losses.skip_lost_tail(log)
        append(log, "next")
        assert read_values(log) == {3: "next"}

    disks.run(step(write))
    for path in disks.file("a-0").glob("0*"):
        path.unlink()
    disks.run(step(write_again))
