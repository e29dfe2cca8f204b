"""Retention: the pure rules as tables, and their effect on a real log."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from kavka.protocol.errors import KafkaError
from kavka.storage.log.deletion import delete_old_segments
from kavka.storage.log.retention import LogBounds, RetentionRules, deletable
from tests.support.logs import PartitionDir, append, read_values, topic_config

NOW = 100_000


class FakeSegment(NamedTuple):
    base_offset: int
    size: int
    largest_timestamp: int


# Three closed segments and the active one; offsets 0, 10, 20, 30 up to 40.
SEGMENTS = (
    FakeSegment(0, 100, 10_000),
    FakeSegment(10, 200, 20_000),
    FakeSegment(20, 300, 30_000),
    FakeSegment(30, 400, 40_000),
)


def count(
    segments: Sequence[FakeSegment] = SEGMENTS,
    *,
    ms: int = -1,
    size: int = -1,
    start: int = 0,
    high_watermark: int = 40,
    deletes: bool = True,
) -> int:
    bounds = LogBounds(start, high_watermark, 40)
    return len(deletable(segments, RetentionRules(deletes, ms, size), bounds, NOW))


@pytest.mark.parametrize(
    ("ms", "gone"),
    [(-1, 0), (90_000, 0), (89_999, 1), (70_000, 2), (69_999, 3), (60_000, 3), (59_999, 4), (0, 4)],
)
def test_segments_expire_by_time(ms: int, gone: int) -> None:
    assert count(ms=ms) == gone


@pytest.mark.parametrize(
    ("size", "gone"),
    [(-1, 0), (1_001, 0), (1_000, 0), (901, 0), (900, 1), (700, 2), (401, 2), (400, 3), (0, 4)],
)
def test_segments_expire_by_size(size: int, gone: int) -> None:
    """A segment is deleted if the remaining log is still at least retention.bytes."""
    assert count(size=size) == gone


@pytest.mark.parametrize(("start", "gone"), [(0, 0), (9, 0), (10, 1), (29, 2), (30, 3), (40, 3)])
def test_segments_below_the_log_start_offset_expire(start: int, gone: int) -> None:
    """The active segment is kept, even if the log start offset is past its records."""
    assert count(start=start) == gone
    assert count(start=start, deletes=False) == gone, "compacted topics too"


def test_time_and_size_add_up() -> None:
    assert count(ms=89_999, size=700) == 2
    assert count(ms=70_000, size=900) == 2
    assert count(ms=89_999, size=900, start=30) == 3


def test_compacted_topics_ignore_time_and_size_retention() -> None:
    assert count(ms=0, size=0, deletes=False) == 0


@pytest.mark.parametrize(("high_watermark", "gone"), [(9, 0), (10, 1), (39, 3), (40, 4)])
def test_nothing_at_or_past_the_high_watermark_is_deleted(high_watermark: int, gone: int) -> None:
    assert count(ms=0, high_watermark=high_watermark) == gone
    assert count(size=0, high_watermark=high_watermark) == gone


def test_a_future_timestamp_retains_all_later_segments() -> None:
    future = FakeSegment(10, 200, NOW + 5_000)
    assert count((SEGMENTS[0], future, *SEGMENTS[2:]), ms=0) == 1


def test_an_empty_active_segment_stays() -> None:
    empty = FakeSegment(30, 0, 40_000)
    assert count((*SEGMENTS[:3], empty), ms=0, size=0) == 3
    assert count((empty,), ms=0, size=0) == 0


# -- on a log -------------------------------------------------------------------------------


@pytest.fixture
def partition_dir(tmp_path: Path) -> PartitionDir:
    return PartitionDir(str(tmp_path / "orders-0"), segment_bytes=1_000, retention_ms=10_000)


def fill(partition_dir: PartitionDir) -> tuple:  # type: ignore[type-arg]
    log = partition_dir.open()
    for number in range(20):
        append(log, "x" * 150, timestamp=partition_dir.clock.wall_ms() + number * 100)
    assert [segment.base_offset for segment in log.segments] == [0, 4, 8, 12, 16]
    return log, read_values(log)


def test_deleting_old_segments_advances_the_log_start_offset(partition_dir: PartitionDir) -> None:
    log, values = fill(partition_dir)
    size = log.size
    log.advance_high_watermark(20)
    partition_dir.clock.advance(10.3)
    assert not delete_old_segments(log, partition_dir.clock.wall_ms()), (
        "the first has its last at 300 ms"
    )
    partition_dir.clock.advance(0.4)
    deletions = delete_old_segments(log, partition_dir.clock.wall_ms())
    assert [(one.base_offset, one.next_offset) for one in deletions] == [(0, 4)]
    assert (log.log_start_offset, log.size) == (4, size - deletions[0].size)
    assert read_values(log) == {offset: values[offset] for offset in range(4, 20)}


def test_files_of_a_deleted_segment_are_renamed_until_removed(partition_dir: PartitionDir) -> None:
    log, _ = fill(partition_dir)
    log.advance_high_watermark(20)
    part = log.read(0, 1 << 20, 20)
    before = bytes(part.view())
    partition_dir.clock.advance(10.5)
    (deletion,) = delete_old_segments(log, partition_dir.clock.wall_ms())
    assert deletion.delay_ms == 60_000
    assert partition_dir.files(".deleted") == [
        "00000000000000000000.index.deleted",
        "00000000000000000000.log.deleted",
        "00000000000000000000.timeindex.deleted",
    ]
    deletion.run(partition_dir.fs)
    assert not partition_dir.files(".deleted")
    assert bytes(part.view()) == before, "who was reading it goes on"
    deletion.run(partition_dir.fs)


def test_only_a_segment_of_the_log_is_reported_as_missing(partition_dir: PartitionDir) -> None:
    """A repair keeps its segment while it waits for another replica."""
    log, _ = fill(partition_dir)
    log.advance_high_watermark(20)
    reported = []
    log.on_damage = reported.append
    deleted, kept = log.segments[:2]
    partition_dir.clock.advance(10.5)
    (deletion,) = delete_old_segments(log, partition_dir.clock.wall_ms())
    deletion.run(partition_dir.fs)
    with pytest.raises(KafkaError):
        deleted.file()
    assert not reported

    kept.close_file()
    Path(kept.path).unlink()
    with pytest.raises(KafkaError):
        kept.file()
    assert reported == [log]


def test_an_expired_active_segment_is_rolled_and_deleted(partition_dir: PartitionDir) -> None:
    log, _ = fill(partition_dir)
    log.advance_high_watermark(20)
    partition_dir.clock.advance(60)
    assert len(delete_old_segments(log, partition_dir.clock.wall_ms())) == 5
    assert (log.log_start_offset, log.log_end_offset, log.size) == (20, 20, 0)
    assert not delete_old_segments(log, partition_dir.clock.wall_ms())
    assert append(log, "next").first_offset == 20


def test_deletions_survive_a_restart(partition_dir: PartitionDir) -> None:
    log, values = fill(partition_dir)
    log.advance_high_watermark(20)
    partition_dir.clock.advance(10.5)
    delete_old_segments(log, partition_dir.clock.wall_ms())
    log.abandon()
    again = partition_dir.open(clean=False)
    assert again.log_start_offset == 4
    assert read_values(again) == {offset: values[offset] for offset in range(4, 20)}


def test_lower_retention_applies_at_the_next_check(partition_dir: PartitionDir) -> None:
    log, _ = fill(partition_dir)
    log.advance_high_watermark(20)
    partition_dir.clock.advance(5)
    assert not delete_old_segments(log, partition_dir.clock.wall_ms())
    log.update_config(topic_config(segment_bytes=1_000, retention_ms=4_000))
    assert delete_old_segments(log, partition_dir.clock.wall_ms())


def test_records_without_timestamps_expire_by_file_time(partition_dir: PartitionDir) -> None:
    log = partition_dir.open()
    append(log, "x", timestamp=-1)
    log.advance_high_watermark(1)
    written = partition_dir.fs.stat(log.segments.last.path)
    assert written is not None
    assert not delete_old_segments(log, written.mtime_ms + 10_000)
    assert delete_old_segments(log, written.mtime_ms + 10_001)


def test_snapshots_of_deleted_segments_are_removed(partition_dir: PartitionDir) -> None:
    log, _ = fill(partition_dir)
    log.flush()
    log.advance_high_watermark(20)
    assert partition_dir.files(".snapshot")[0] == "00000000000000000004.snapshot"
    partition_dir.clock.advance(11.2)
    delete_old_segments(log, partition_dir.clock.wall_ms())
    assert log.log_start_offset == 12
    assert partition_dir.files(".snapshot") == [
        "00000000000000000012.snapshot",
        "00000000000000000016.snapshot",
    ]
