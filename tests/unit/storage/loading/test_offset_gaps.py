"""Log recovery of a topic that is no longer compacted, and has an offset gap between segments."""

import os

import pytest

from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.checkpoints import LOG_START_OFFSETS, RECOVERY_POINTS, write_offsets
from kavka.storage.log.truncation import truncate, truncate_diverged
from tests.support.logs import PartitionDir, append, batch, read_values
from tests.unit.storage.judges import by_check, by_salvage


@pytest.fixture
def directory(tmp_path):
    return PartitionDir(str(tmp_path / "orders-0"), segment_bytes=100)  # one batch per segment


@pytest.fixture
def log(directory):
    """A follower's log with a segment each for the offsets 0, 5 and 6."""
    log = directory.open()
    for offset in (0, 5, 6):
        log.append_as_follower(batch(str(offset), base_offset=offset)[1])
    assert [each.base_offset for each in log.segments] == [0, 5, 6]
    return log


def after_crash(directory, log):
    log.abandon()
    recovered = directory.open(clean=False, recovery_point=log.recovery_point)
    values = read_values(recovered)
    recovered.abandon()
    return values


def test_a_gap_that_a_follower_copied_is_no_loss(directory, log):
    for _ in range(2):
        assert after_crash(directory, log) == {0: "0", 5: "5", 6: "6"}


def test_a_truncation_into_a_gap_is_no_loss(directory, log):
    truncate(log, 3)
    append(log, "new")
    log.recovery_point = 0  # the checkpoint lags
    assert after_crash(directory, log) == {0: "0", 3: "new"}
    assert directory.files(".gap") == [f"{3:020}.gap"]


@pytest.mark.parametrize("first_segment", [(2,), (0, 2)], ids=["at its start", "inside"])
@pytest.mark.parametrize("start", [0, 2])
def test_a_trace_of_compaction_counts_below_the_start_offset_too(tmp_path, first_segment, start):
    """Kafka's copy of a once compacted log has neither gap markers nor a cleaner checkpoint."""
    directory = PartitionDir(str(tmp_path / "orders-0"))
    log = directory.open()
    for offset in first_segment:
        log.append_as_follower(batch("old", base_offset=offset, leader_epoch=0)[1])
    log.roll(log.clock.wall_ms(), 5)
    log.append_as_follower(batch("new", base_offset=5, leader_epoch=0)[1])
    log.close()
    (marker,) = directory.files(".gap")
    directory.fs.unlink(directory.path(marker))
    write_offsets(directory.fs, str(tmp_path / LOG_START_OFFSETS), {log.topic_partition: start})
    write_offsets(directory.fs, str(tmp_path / RECOVERY_POINTS), {log.topic_partition: 6})
    for judge in (by_check, by_salvage):
        assert not judge(directory.fs, str(tmp_path)).offsets
    assert not directory.open(recovery_point=6, log_start_offset=start).is_damaged


@pytest.mark.parametrize("has_other_gaps", [True, False])
def test_a_flushed_gap_needs_a_marker_or_other_gaps(directory, log, has_other_gaps):
    last = build_batch([Record(7, 0, None, b"7")], base_offset=7, last_offset=7 + has_other_gaps)
    log.append_as_follower(memoryview(last))
    log.close()
    for name in directory.files(".gap"):
        directory.fs.unlink(directory.path(name))
    damage = directory.open(recovery_point=log.log_end_offset).segments.first.damage
    assert [each[2:4] for each in damage] == [(1, 4)] * (not has_other_gaps)


def test_a_power_loss_leaves_no_hole_in_a_compacted_log(tmp_path):
    directory = PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",))
    log = directory.open()
    append(log, "0")
    log.flush()
    size = log.size
    append(log, "1")
    log.roll()
    append(log, "2")
    os.truncate(log.segments.first.path, size)
    assert after_crash(directory, log) == {0: "0"}


@pytest.mark.parametrize("is_leader", [False, True])
def test_the_batch_after_a_truncation_into_a_gap_keeps_its_offset(tmp_path, is_leader):
    directory = PartitionDir(str(tmp_path / "orders-0"))
    log = directory.open()
    for offset in (0, 5):
        log.append_as_follower(batch(str(offset), base_offset=offset)[1])
    truncate(log, 2 if is_leader else 3)
    log.flush()
    offset = 2 if is_leader else 4
    log.append_as_follower(batch("new", base_offset=offset)[1])
    assert after_crash(directory, log) == {0: "0", offset: "new"}


@pytest.mark.parametrize("end", [1, 2, 5])
@pytest.mark.parametrize("skipped", [None, 0, 1, 2], ids="next batch: {}".format)
def test_a_truncation_ends_at_the_last_batch_and_suggests_no_loss(tmp_path, end, skipped):
    directory = PartitionDir(str(tmp_path / "orders-0"))
    log = directory.open()
    for offset in (0, 5):
        log.append_as_follower(batch(str(offset), base_offset=offset)[1])
    truncate_diverged(log, end)
    log.flush()
    assert (log.log_end_offset, len(log.segments)) == (1, 1)
    if skipped is not None:
        log.append_as_follower(batch("new", base_offset=end + skipped)[1])
    log.abandon()
    recovered = directory.open(clean=False, recovery_point=log.recovery_point)
    assert recovered.log_end_offset == log.log_end_offset
    assert recovered.lost_tail is None and not recovered.is_damaged


@pytest.mark.parametrize(("offset", "end"), [(0, 0), (3, 1), (5, 1), (6, 6), (9, 7), (10, 7)])
def test_a_truncation_finds_the_last_batch_in_any_segment(log, offset, end):
    log.skip_to(8)
    log.append_as_follower(batch("9", "10", base_offset=9)[1])
    truncate_diverged(log, offset)
    assert log.log_end_offset == end


def test_a_truncation_into_the_gap_of_the_log_start_offset_revives_nothing(log):
    log.advance_high_watermark(7)
    log.increment_log_start_offset(3)
    truncate_diverged(log, 4)
    assert log.log_start_offset == log.log_end_offset == 1


def test_a_truncation_does_not_take_missing_records_for_a_gap(directory, log):
    log.close()
    os.truncate(log.segments[1].path, 0)
    damaged = directory.open(recovery_point=7)
    truncate_diverged(damaged, 6)
    assert damaged.log_end_offset == 6 and damaged.is_damaged


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_log_that_0_9_0_left_ending_in_a_gap_opens_whole(directory, log, is_clean):
    truncate(log, 3)
    log.roll()
    log.close()
    opened = directory.open(clean=is_clean, recovery_point=3)
    assert opened.log_end_offset == 3
    assert opened.lost_tail is None and not opened.is_damaged


def test_a_loss_after_a_gap_is_still_found(directory, log):
    os.truncate(log.segments[1].path, 0)
    assert after_crash(directory, log) == {0: "0"}
    assert directory.files(".log") == [f"{0:020}.log", f"{5:020}.log"]


def test_a_loss_just_before_a_gap_is_still_found(directory, log):
    os.truncate(log.segments[0].path, 0)
    assert after_crash(directory, log) == {}


def test_a_gap_that_was_filled_loses_its_marker(directory, log):
    truncate(log, 1)
    append(log, *"1234")
    append(log, "5")
    os.truncate(log.segments[1].path, 0)
    assert after_crash(directory, log) == {0: "0"}


def test_an_empty_segment_between_gaps_is_no_loss(directory, log):
    truncate(log, 5)
    log.append_as_follower(batch("removed", base_offset=12)[1])
    truncate(log, 12)
    log.roll()
    append(log, "12")
    log.recovery_point = 0  # the checkpoint lags
    assert after_crash(directory, log) == {0: "0", 12: "12"}


def test_an_offset_that_moved_into_an_uncompacted_gap_is_found(directory, log):
    with open(log.segments.first.path, "r+b") as file:
        file.write((2).to_bytes(8, "big"))
    log.abandon()
    recovered = directory.open(clean=False, recovery_point=1)
    assert any("beyond the end" in each.reason for each in recovered.segments.first.damage)
