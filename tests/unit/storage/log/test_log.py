"""Appending, reading, rolling, truncating and deleting."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import Record
from kavka.protocol.records.legacy import build_message_set
from kavka.storage.log.append import AppendOrigin
from kavka.storage.log.deletion import delete_oldest
from kavka.storage.log.log import Log
from kavka.storage.log.queries import aborted_transactions, legacy_offsets_before
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_file import MAPPED_APPEND_LIMIT
from kavka.storage.log.truncation import prepare_truncation, skip_deleted, truncate, truncate_fully
from tests.support.logs import (
    FaultyFileSystem,
    PartitionDir,
    append,
    batch,
    max_timestamp_offset,
    offset_for_timestamp,
    read_values,
    records,
)


@pytest.fixture
def new_partition_dir(tmp_path: Path) -> Callable[..., PartitionDir]:
    def make(fs: FaultyFileSystem | None = None, **settings: object) -> PartitionDir:
        return PartitionDir(str(tmp_path / "orders-0"), fs, **settings)

    return make


def check_code(code: ErrorCode, call: Callable[[], object]) -> KafkaError:
    with pytest.raises(KafkaError) as caught:
        call()
    assert caught.value.code is code
    return caught.value


def busy_log(partition_dir: PartitionDir) -> Log:
    """Return a log with two records, whose next append may take the fast path."""
    log = partition_dir.open()
    append(log, "a")
    append(log, "b")
    return log


def test_a_new_log_is_empty(new_partition_dir: Callable[..., PartitionDir]) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    assert (log.log_start_offset, log.log_end_offset, log.size) == (0, 0, 0)
    assert log.read(0, 100, 0).empty
    log.close()
    assert partition_dir.files() == [], "files come with the first record"
    log = partition_dir.open()
    append(log, "a")
    log.close()
    assert partition_dir.files() == [
        "00000000000000000000.index",
        "00000000000000000000.log",
        "00000000000000000000.timeindex",
        "00000000000000000001.snapshot",
        "leader-epoch-checkpoint",
        "segment-checkpoint-0",
    ]


def test_records_get_consecutive_offsets_and_the_leaders_epoch(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    first = append(log, "a", "b", epoch=3)
    second = append(log, "c", epoch=4)
    assert (first.first_offset, first.last_offset, first.size) == (0, 1, 61 + 2 * 8)
    assert (second.first_offset, second.last_offset) == (2, 2)
    data = log.read(0, 1 << 20, log.log_end_offset).view()
    assert [record.offset for record in records(data)] == [0, 1, 2]
    assert data[12:16] == (3).to_bytes(4, "big")
    assert log.leader_epochs.entries() == [(3, 0), (4, 2)]
    assert log.end_offset_for_epoch(3) == (3, 2)


def test_several_batches_are_one_append(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir().open()
    info = log.append_as_leader([batch("a", "b"), batch("c")], 0)
    assert (info.first_offset, info.last_offset) == (0, 2)
    assert read_values(log) == {0: "a", 1: "b", 2: "c"}


def test_a_busy_log_stores_all_batches_of_an_append(new_partition_dir) -> None:
    log = busy_log(new_partition_dir())
    log.append_as_leader([batch("c"), batch("d")], 0)
    assert list(read_values(log).values()) == ["a", "b", "c", "d"]


def test_a_busy_log_notes_where_a_new_leader_epoch_begins(new_partition_dir) -> None:
    log = busy_log(new_partition_dir())
    append(log, "c", epoch=1)
    assert log.end_offset_for_epoch(0) == (0, 2)


def test_only_offset_and_epoch_of_a_batch_are_changed(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "before")
    header, view = batch("x" * 100, "y", codec=1)
    before = bytes(view)
    log.append_as_leader([(header, view)], 7)
    read = bytes(log.read(1, 1 << 20, 3).view())
    assert read[:8] == (1).to_bytes(8, "big")
    assert read[12:16] == (7).to_bytes(4, "big")
    assert read[8:12] + read[16:] == before[8:12] + before[16:]


@pytest.mark.parametrize("size", [1, 100, 4_000, 8_192, 8_193, 100_000])
@pytest.mark.parametrize("flush_messages", [1, 2**63 - 1])
def test_every_write_path_reads_back(
    new_partition_dir: Callable[..., PartitionDir], size: int, flush_messages: int
) -> None:
    log = new_partition_dir(flush_messages=flush_messages).open()
    values = [chr(97 + number % 26) * size for number in range(400 if size < 5_000 else 60)]
    for value in values:
        append(log, value)
    assert list(read_values(log).values()) == values
    windowed = log.segments.last._window is not None
    assert windowed == (flush_messages > 1 and size < MAPPED_APPEND_LIMIT)


def test_small_and_large_appends_alternate_in_one_file(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    values = [("s" if number % 3 else "L" * 9_000) + str(number) for number in range(300)]
    for value in values:
        append(log, value)
    assert list(read_values(log).values()) == values


def test_a_read_ends_at_its_bounds(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir().open()
    sizes = [append(log, "a", "b").size for _ in range(4)]  # offsets 0-1, 2-3, 4-5, 6-7
    assert log.read(0, 1 << 20, 8).size == sum(sizes)
    assert log.read(2, 1 << 20, 8).size == sum(sizes[1:])
    assert log.read(3, 1 << 20, 8).size == sum(sizes[1:]), "from the batch that has the offset"
    assert log.read(0, 1 << 20, 4).size == sum(sizes[:2]), "nothing at or past the bound"
    assert log.read(0, 1 << 20, 5).size == sum(sizes[:2]), "nor a batch that reaches over it"
    assert log.read(4, 1 << 20, 4).empty
    assert log.read(6, 1 << 20, 4).empty
    assert log.read(0, 10, 8, min_one=False).empty, "the first batch is never cut"
    assert log.read(0, 10, 8, min_one=True).size == sizes[0]
    assert log.read(0, 0, 8, min_one=False).empty
    assert log.read(0, sizes[0] + 5, 8).size == sizes[0] + 5, "the last batch may be cut"
    assert log.read(8, 100, 8).empty


def test_a_batch_that_exactly_fills_a_read_is_returned(new_partition_dir) -> None:
    log = new_partition_dir().open()
    size = append(log, "a").size
    append(log, "a larger batch")
    assert log.read(0, size, 2, min_one=False).size == size


def test_reads_outside_of_the_log_are_out_of_range(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", "b", "c")
    log.advance_high_watermark(3)
    log.increment_log_start_offset(1)
    check_code(ErrorCode.OFFSET_OUT_OF_RANGE, lambda: log.read(0, 100, 3))
    check_code(ErrorCode.OFFSET_OUT_OF_RANGE, lambda: log.read(4, 100, 3))
    assert not log.read(1, 100, 3).empty


def test_recent_records_are_not_served_once_they_are_deleted(new_partition_dir) -> None:
    log = busy_log(new_partition_dir())
    log.advance_high_watermark(2)
    log.increment_log_start_offset(1)
    assert log.read_recent(0, 1 << 20, 2) is None
    assert log.read_recent(1, 1 << 20, 2) == bytes(log.read(1, 1 << 20, 2).view())


def test_old_records_are_not_served_as_recent_ones_which_skip_verification(new_partition_dir):
    log = busy_log(new_partition_dir())
    log.age_records()
    assert log.read_recent(0, 1 << 20, 2) is not None
    log.age_records()
    assert log.read_recent(0, 1 << 20, 2) is None


def test_a_slice_outlives_its_segment(new_partition_dir: Callable[..., PartitionDir]) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "kept")
    part = log.read(0, 1 << 20, 1)
    fd = part.file.fileno()
    truncate_fully(log, 5)
    log.close()
    assert partition_dir.files(".log") == ["00000000000000000005.log"]
    assert [record.value for record in records(part.view())] == [b"kept"]
    del part
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)


def test_log_offsets_keep_their_order(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir().open()
    append(log, "a", "b")
    log.advance_high_watermark(1)
    assert log.high_watermark == 1
    log.advance_high_watermark(0)
    assert log.high_watermark == 1, "never back"
    log.advance_high_watermark(9)
    assert log.high_watermark == 2, "never past the end"
    assert log.last_stable_offset == 2


# -- rolling --------------------------------------------------------------------------------


def bases(log: Log) -> list[int]:
    return [segment.base_offset for segment in log.segments]


def test_a_segment_rolls_at_segment_bytes(new_partition_dir: Callable[..., PartitionDir]) -> None:
    size = append(new_partition_dir().open(), "x" * 100).size
    partition_dir = new_partition_dir(segment_bytes=2 * size)
    partition_dir.fs.remove_tree(partition_dir.directory)
    log = partition_dir.open()
    for _ in range(5):
        append(log, "x" * 100)
    assert bases(log) == [0, 2, 4]
    assert read_values(log).keys() == {0, 1, 2, 3, 4}
    assert [
        partition_dir.fs.stat(partition_dir.path(name)).size for name in partition_dir.files(".log")
    ][:2] == [  # type: ignore[union-attr]
        2 * size,
        2 * size,
    ], "cut to its data when it is rolled"


def test_an_append_larger_than_segment_bytes_is_rejected(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir(segment_bytes=100).open()
    check_code(ErrorCode.RECORD_LIST_TOO_LARGE, lambda: append(log, "x" * 100))
    assert log.log_end_offset == 0


def test_an_append_of_exactly_segment_bytes_is_accepted(new_partition_dir) -> None:
    log = new_partition_dir(segment_bytes=len(batch("v")[1])).open()
    assert append(log, "v").first_offset == 0


def test_a_transaction_marker_is_written_whatever_segment_bytes_is(new_partition_dir) -> None:
    log = new_partition_dir(segment_bytes=70).open()
    append(log, "a", transactional=True, producer_id=9, producer_epoch=0, base_sequence=0)
    log.append_as_leader([abort_marker(9)], 0, AppendOrigin.COORDINATOR)
    log.advance_high_watermark(2)
    assert log.last_stable_offset == 2


def test_a_segment_rolls_after_segment_ms_of_record_time(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir(segment_ms=1_000).open()
    append(log, "a", timestamp=10_000)
    append(log, "b", timestamp=11_000)
    assert bases(log) == [0]
    append(log, "c", timestamp=11_001)
    assert bases(log) == [0, 2]
    append(log, "d", timestamp=5_000)
    append(log, "e", timestamp=12_001)
    assert bases(log) == [0, 2], "counted from its own first batch"
    append(log, "f", timestamp=12_002)
    assert bases(log) == [0, 2, 5]


def test_without_timestamps_a_segment_rolls_after_segment_ms_of_wall_time(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir(segment_ms=1_000)
    log = partition_dir.open()
    append(log, "a", timestamp=-1)
    partition_dir.clock.advance(1.0)
    append(log, "b", timestamp=-1)
    assert bases(log) == [0]
    partition_dir.clock.advance(0.001)
    append(log, "c", timestamp=-1)
    assert bases(log) == [0, 2]


def test_jitter_shortens_segment_ms(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir(segment_ms=1_000, segment_jitter_ms=500).open()
    for number in range(60):
        append(log, "x", timestamp=number * 100)
    spans = {after - before for before, after in zip(bases(log), bases(log)[1:], strict=False)}
    # The first segment has no jitter. Later ones have between 0 and 500 ms.
    assert len(spans) > 1 and min(spans) >= 6 and max(spans) <= 11


def test_a_full_index_rolls(new_partition_dir: Callable[..., PartitionDir]) -> None:
    # 4 offset entries, 3 time entries
    log = new_partition_dir(index_interval_bytes=0, segment_index_bytes=36).open()
    for number in range(10):
        append(log, "x", timestamp=number)
    # First append has no entry; two time entries fill all but the reserved slot.
    assert bases(log) == [0, 3, 6, 9]


def test_offsets_too_far_from_the_base_roll(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir().open()
    append(log, "a")
    far = 2**31
    _, view = batch("far", base_offset=far)
    log.append_as_follower(view)
    assert bases(log) == [0, far]
    assert read_values(log) == {0: "a", far: "far"}


def test_a_config_change_applies_to_the_active_segment(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a" * 200)
    log.update_config(PartitionDir(partition_dir.directory, segment_bytes=300).config)
    append(log, "b" * 200)
    assert bases(log) == [0, 1]


def test_rolling_an_empty_segment_does_nothing(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    log.roll()
    assert bases(log) == [0]


def test_a_roll_calls_on_rolled(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir().open()
    notified: list[Log] = []
    log.on_rolled = notified.append
    append(log, "a")
    log.roll()
    assert notified == [log]


# -- indexes --------------------------------------------------------------------------------


def test_index_entries_follow_kafkas_rule(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir(index_interval_bytes=200).open()
    size = append(log, "x" * 50, timestamp=100).size
    for number in range(1, 10):
        append(log, "x" * 50, timestamp=100 + number)
    assert 100 < size < 200
    # An append gets an entry if it starts more than 200 bytes after the last entry.
    entries = [*log.segments.first.offset_index.entries()]
    assert entries == [(offset, offset * size) for offset in (2, 4, 6, 8)]
    times = [*log.segments.first.time_index.entries()]
    assert times == [(100 + offset, offset) for offset in (2, 4, 6, 8)]


def test_a_rolled_segment_has_a_last_time_entry(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", timestamp=7)
    append(log, "b", timestamp=5)
    log.roll()
    assert [*log.segments.first.time_index.entries()] == [(7, 0)]


# -- follower appends -----------------------------------------------------------------------


def test_a_follower_keeps_offsets_and_epochs(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    parts = [
        batch("a", "b", base_offset=10, leader_epoch=1)[1],
        batch("c", base_offset=14, leader_epoch=2)[1],
    ]
    whole = b"".join(parts)
    info = log.append_as_follower(memoryview(whole + whole[:30]))
    assert (info.first_offset, info.last_offset, info.size) == (10, 14, len(whole))
    assert log.log_end_offset == 15
    assert log.leader_epochs.entries() == [(1, 10), (2, 14)]
    assert read_values(log, 0) == {10: "a", 11: "b", 14: "c"}
    nothing = log.append_as_follower(memoryview(whole[:30]))
    assert (nothing.size, log.log_end_offset) == (0, 15)


def test_a_follower_stores_messages_of_an_old_format_unchanged(new_partition_dir) -> None:
    log = new_partition_dir().open()
    messages = build_message_set([Record(0, 1_000, b"key", b"value")], magic=1)
    log.append_as_follower(memoryview(messages))
    assert bytes(log.read(0, 1 << 20, 1).view()) == messages


def test_a_follower_rejects_corrupt_batches_and_decreasing_offsets(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", "b")
    _, view = batch("c", base_offset=2)
    view[-1] ^= 1
    check_code(ErrorCode.CORRUPT_MESSAGE, lambda: log.append_as_follower(view))
    _, view = batch("c", base_offset=1)
    check_code(ErrorCode.OFFSET_OUT_OF_RANGE, lambda: log.append_as_follower(view))
    assert read_values(log) == {0: "a", 1: "b"}


# -- producers ------------------------------------------------------------------------------


def test_a_duplicate_batch_returns_its_original_offsets(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    ids = {"producer_id": 9, "producer_epoch": 0}
    append(log, "other")
    first = append(log, "a", "b", base_sequence=0, **ids)
    again = append(log, "a", "b", base_sequence=0, **ids)
    assert again.duplicate and not first.duplicate
    assert (again.first_offset, again.last_offset, again.size) == (1, 2, 0)
    assert log.log_end_offset == 3
    check_code(
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        lambda: append(log, "c", base_sequence=7, **ids),
    )
    assert append(log, "c", base_sequence=2, **ids).first_offset == 3


@pytest.mark.parametrize("is_follower", [False, True])
def test_duplicates_of_the_producer_with_id_zero_are_detected(new_partition_dir, is_follower):
    log = new_partition_dir().open()
    ids = {"producer_id": 0, "producer_epoch": 0, "base_sequence": 0}
    if is_follower:
        log.append_as_follower(batch("a", leader_epoch=0, **ids)[1])
    else:
        append(log, "a", **ids)
    assert append(log, "a", **ids).duplicate
    append(log, "b", **ids | {"base_sequence": 1})
    assert append(log, "b", **ids | {"base_sequence": 1}).duplicate


@pytest.mark.parametrize(
    ("second", "code"),
    [
        ({"base_sequence": 3}, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ({"producer_id": 8}, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ({"producer_epoch": 0}, ErrorCode.INVALID_PRODUCER_EPOCH),
        ({"transactional": False}, ErrorCode.INVALID_TXN_STATE),
    ],
)
def test_a_batch_is_validated_although_it_follows_a_valid_one(new_partition_dir, second, code):
    log = new_partition_dir().open()
    fields = {"producer_id": 9, "producer_epoch": 1, "base_sequence": 0, "transactional": True}
    append(log, "a", **fields)
    append(log, "other", **fields | {"producer_id": 8})
    batches = [
        batch("b", **fields | {"base_sequence": 1}),
        batch("c", **fields | {"base_sequence": 2} | second),
    ]
    check_code(code, lambda: log.append_as_leader(batches, 0))
    assert log.log_end_offset == 2


def test_a_transaction_at_offset_zero_admits_no_plain_batch_of_its_producer(new_partition_dir):
    log = new_partition_dir().open()
    ids = {"producer_id": 9, "producer_epoch": 0}
    append(log, "a", base_sequence=0, transactional=True, **ids)
    check_code(ErrorCode.INVALID_TXN_STATE, lambda: append(log, "b", base_sequence=1, **ids))


@pytest.mark.parametrize("clean", [True, False])
def test_duplicates_are_detected_after_a_restart(
    new_partition_dir: Callable[..., PartitionDir], clean: bool
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    ids = {"producer_id": 9, "producer_epoch": 0, "timestamp": partition_dir.clock.wall_ms()}
    append(log, "a", "b", base_sequence=0, **ids)
    if clean:
        log.close()
    log = partition_dir.open(clean=clean)
    assert append(log, "a", "b", base_sequence=0, **ids).duplicate
    assert append(log, "c", base_sequence=2, **ids).first_offset == 2


def test_an_open_transaction_holds_back_the_last_stable_offset(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    ids = {"producer_id": 9, "producer_epoch": 0}
    append(log, "a")
    append(log, "b", base_sequence=0, transactional=True, **ids)
    append(log, "c")
    log.advance_high_watermark(3)
    assert (log.last_stable_offset, log.high_watermark) == (1, 3)
    log.append_as_leader([abort_marker(9)], 0, AppendOrigin.COORDINATOR)
    assert log.last_stable_offset == 1
    log.advance_high_watermark(4)
    assert log.last_stable_offset == 4
    part = log.read(0, 1 << 20, 4)
    assert [txn[:3] for txn in aborted_transactions(log, 0, part)] == [(9, 1, 3)]
    assert aborted_transactions(log, 0, log.read(0, 1, 4))


def abort_marker(producer_id: int):  # type: ignore[no-untyped-def]
    from kavka.protocol.records.batch import read_header
    from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker

    data = bytearray(
        build_end_txn_marker(
            EndTxnMarker(ControlType.ABORT, 0),
            producer_id=producer_id,
            producer_epoch=0,
            timestamp=0,
        )
    )
    return read_header(data), memoryview(data)


# -- truncation -----------------------------------------------------------------------------


def test_truncation_removes_whole_batches(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir(segment_bytes=400).open()
    for number in range(10):
        append(log, f"{number}" * 60, f"{number}" * 60)
    assert len(log.segments) > 3
    before = read_values(log)
    assert not truncate(log, 20)
    assert truncate(log, 9)
    assert log.log_end_offset == 8
    assert read_values(log) == {offset: before[offset] for offset in range(8)}
    info = append(log, "new")
    assert info.first_offset == 8
    assert read_values(log)[8] == "new"
    assert log.size == sum(segment.size for segment in log.segments)


def test_reads_after_a_truncation_find_the_new_batches(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    for value in "abcd":
        append(log, value)
    truncate(log, 1)
    append(log, "B" * 100, "C" * 100, "D" * 100)  # covers the old positions of offsets 2 and 3
    whole = bytes(log.read(1, 1 << 20, 4).view())
    for offset in (2, 3):
        assert log.read_recent(offset, 1 << 20, 4) in (None, whole)
        assert bytes(log.read(offset, 1 << 20, 4).view()) == whole


@pytest.mark.parametrize("by", ["stop", "start"])
def test_a_segment_that_was_emptied_has_no_old_entries_after_a_restart(
    new_partition_dir: Callable[..., PartitionDir], by: str
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    fields: dict[str, object] = {"producer_id": 9, "producer_epoch": 0, "base_sequence": 0}
    append(log, "a", "b", "c", transactional=True, **fields)
    log.append_as_leader([abort_marker(9)], 0, AppendOrigin.COORDINATOR)
    log.roll()  # writes the first segment's indexes
    if by == "start":  # as an older version left it
        left = {
            name: partition_dir.fs.read_bytes(partition_dir.path(name))
            for name in partition_dir.files("index")
        }
    truncate(log, 0)
    log.close()
    sizes = {
        name: Path(partition_dir.path(name)).stat().st_size for name in partition_dir.files("index")
    }
    assert not any(sizes.values()), sizes
    if by == "start":
        assert len(left) == 3
        for name, data in left.items():
            Path(partition_dir.path(name)).write_bytes(data)
    log = partition_dir.open()
    append(log, "A", "B", "C", **fields)
    log.advance_high_watermark(3)
    assert not aborted_transactions(log, 0, log.read(0, 1 << 20, 3))
    assert offset_for_timestamp(log, 0) == (1_000, 0, 0)


def test_truncation_lowers_the_other_offsets(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", epoch=1)
    append(log, "b", epoch=2)
    log.flush()
    log.advance_high_watermark(2)
    truncate(log, 1)
    assert (log.recovery_point, log.high_watermark) == (1, 1)
    assert log.leader_epochs.entries() == [(1, 0)]


def test_a_running_flush_does_not_cover_records_written_after_a_truncation(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    for _ in range(5):
        append(log, "a")
    job = log.begin_flush()
    job.run()
    truncate(log, 2)
    append(log, "b")
    append(log, "c")
    append(log, "d")
    assert log.recovery_point == 2  # the truncation was flushed before the append
    log.finish_flush(job)
    assert log.recovery_point == 2
    log.flush()
    assert log.recovery_point == 5


def test_a_full_truncation_restarts_the_log_at_any_offset(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a", producer_id=9, producer_epoch=0, base_sequence=0)
    truncate_fully(log, 100)
    assert (log.log_start_offset, log.log_end_offset, log.size) == (100, 100, 0)
    assert append(log, "b").first_offset == 100
    assert read_values(log) == {100: "b"}
    assert partition_dir.files(".log") == ["00000000000000000100.log"]
    assert log.producers.get(9) is None


def test_a_full_truncation_leaves_no_leader_epoch_and_no_old_file(new_partition_dir) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a", epoch=1)
    truncate_fully(log, 100)
    assert log.leader_epochs.entries() == []
    assert partition_dir.files(".deleted") == []


def log_without_its_first_segment(partition_dir: PartitionDir) -> Log:
    """Return an empty log that starts at offset 1, after a deleted batch of producer 9."""
    log = partition_dir.open()
    ids = {"producer_id": 9, "producer_epoch": 0, "base_sequence": 0}
    append(log, "a", timestamp=partition_dir.clock.wall_ms(), **ids)
    log.roll()
    log.advance_high_watermark(1)
    assert delete_oldest(log, 1, "old")
    return log


@pytest.mark.parametrize("offset", [1, 2])
def test_a_truncation_keeps_the_producers_of_deleted_segments(new_partition_dir, offset) -> None:
    log = log_without_its_first_segment(new_partition_dir())
    append(log, "b")
    append(log, "c")
    list(prepare_truncation(log, offset))
    truncate(log, offset)
    assert append(log, "a", producer_id=9, producer_epoch=0, base_sequence=0).duplicate


def test_a_copy_that_ends_at_its_originals_start_keeps_its_producers(new_partition_dir) -> None:
    log = log_without_its_first_segment(new_partition_dir())
    skip_deleted(log, 1)
    assert append(log, "a", producer_id=9, producer_epoch=0, base_sequence=0).duplicate
    skip_deleted(log, 2)
    assert (log.log_start_offset, len(log.producers)) == (2, 0)


def test_truncating_below_the_first_segment_truncates_fully(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    truncate_fully(log, 100)
    append(log, "a")
    truncate(log, 50)
    assert (log.log_start_offset, log.log_end_offset) == (50, 50)


def test_the_log_start_offset_can_advance_up_to_the_high_watermark(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", "b", "c")
    log.advance_high_watermark(2)
    assert log.increment_log_start_offset(2)
    assert not log.increment_log_start_offset(1)
    assert log.log_start_offset == 2
    check_code(ErrorCode.OFFSET_OUT_OF_RANGE, lambda: log.increment_log_start_offset(3))


def test_a_deletion_of_records_is_reported_to_the_logs_owner(new_partition_dir) -> None:
    log = busy_log(new_partition_dir())
    log.advance_high_watermark(2)
    events = []
    log.on_start_raised = lambda _: events.append("wake the waiting requests")
    log.on_records_deleted = lambda _: events.append("delete the segments")
    log.increment_log_start_offset(1)
    assert events == ["wake the waiting requests", "delete the segments"]


def test_flushed_records_stay_flushed_when_older_ones_are_deleted(new_partition_dir) -> None:
    log = busy_log(new_partition_dir())
    log.roll()
    append(log, "c")
    log.flush()
    log.advance_high_watermark(3)
    assert delete_oldest(log, 1, "old")
    assert log.recovery_point == 3


# -- queries --------------------------------------------------------------------------------


def test_offsets_are_found_by_time(new_partition_dir: Callable[..., PartitionDir]) -> None:
    log = new_partition_dir(segment_bytes=2_000, index_interval_bytes=100).open()
    times = [*range(1000, 1100)]
    for time in times:
        append(log, "x" * 50, "y", timestamp=[time, time + 500], epoch=time % 2 + time // 1050)
    assert len(log.segments) > 5
    all_times = [time for start in times for time in (start, start + 500)]
    for target in (0, 1000, 1001, 1050, 1099, 1100, 1499, 1500, 1598, 1599):
        first = next(i for i, time in enumerate(all_times) if time >= target)
        found = offset_for_timestamp(log, target)
        assert found is not None
        assert (found.timestamp, found.offset) == (all_times[first], first)
    assert offset_for_timestamp(log, 1600) is None
    assert max_timestamp_offset(log) == (1599, 199, log.leader_epochs.epoch_for_offset(199))


def test_timestamps_below_the_log_start_offset_are_ignored(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", "b", "c", timestamp=[900, 100, 200])
    log.advance_high_watermark(3)
    log.increment_log_start_offset(1)
    found = offset_for_timestamp(log, 0)
    assert found is not None and found.offset == 1
    found = max_timestamp_offset(log)
    assert found is not None and (found.timestamp, found.offset) == (200, 2)


def test_a_log_without_timestamps_has_no_max_timestamp(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    append(log, "a", timestamp=-1)
    assert max_timestamp_offset(log) is None
    assert offset_for_timestamp(log, 0) is None


def test_list_offsets_v0_uses_file_times(new_partition_dir: Callable[..., PartitionDir]) -> None:
    partition_dir = new_partition_dir(segment_bytes=200)
    log = partition_dir.open()
    for _ in range(3):
        append(log, "x" * 100)
    assert bases(log) == [0, 1, 2]
    for number, segment in enumerate(log.segments):
        partition_dir.fs.set_mtime(segment.path, 1000 + number)
    assert legacy_offsets_before(log, -1, 10) == [3, 2, 1, 0]
    assert legacy_offsets_before(log, -1, 2) == [3, 2]
    assert legacy_offsets_before(log, -2, 10) == [0]
    assert legacy_offsets_before(log, 1001, 10) == [1, 0]
    assert legacy_offsets_before(log, 999, 10) == []


# -- disk errors ----------------------------------------------------------------------------


@pytest.mark.parametrize("value", ["small", "large" * 5_000])
def test_appends_fail_on_a_full_disk_and_resume_later(
    new_partition_dir: Callable[..., PartitionDir], value: str
) -> None:
    fs = FaultyFileSystem()
    log = new_partition_dir(fs).open()
    kept = []
    for number in range(40):
        append(log, f"{number}")
        kept.append(f"{number}")
    fs.full = True
    rejected = 0
    for _ in range(3_000):
        try:
            append(log, value)
            kept.append(value)
        except KafkaError as error:
            assert error.code is ErrorCode.KAFKA_STORAGE_ERROR
            assert "No space left" in str(error)
            rejected += 1
            if rejected == 3:
                break
    assert rejected == 3
    assert not log.offline
    assert list(read_values(log).values()) == kept
    fs.full = False
    assert append(log, "after").first_offset == len(kept)
    assert list(read_values(log).values()) == [*kept, "after"]


def test_a_partial_write_on_a_full_disk_is_removed(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    fs = FaultyFileSystem()
    partition_dir = new_partition_dir(fs)
    log = partition_dir.open()
    append(log, "a")
    fs.short_write = 5_000
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, lambda: append(log, "b" * 20_000))
    append(log, "c")
    assert read_values(log) == {0: "a", 1: "c"}
    loaded = partition_dir.load(clean=False)
    assert read_values(loaded.log) == {0: "a", 1: "c"}
    assert loaded.recovery.cut_bytes == 0


def test_a_full_disk_at_roll_leaves_the_old_segment(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    fs = FaultyFileSystem()
    log = new_partition_dir(fs, segment_bytes=300).open()
    append(log, "a" * 150)
    fs.full = True
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, lambda: append(log, "b" * 150))
    assert (bases(log), log.log_end_offset, log.offline) == ([0], 1, None)
    fs.full = False
    append(log, "b" * 150)
    assert bases(log) == [0, 1]
    assert read_values(log) == {0: "a" * 150, 1: "b" * 150}


@pytest.mark.parametrize("call", ["pwrite", "allocate", "create", "rename", "pread"])
def test_a_broken_disk_takes_the_log_offline(
    new_partition_dir: Callable[..., PartitionDir], call: str
) -> None:
    fs = FaultyFileSystem()
    log = new_partition_dir(fs, segment_bytes=200_000).open()
    for _ in range(10):
        append(log, "a" * 15_000)
    notified: list[OSError] = []
    log.health.on_error = notified.append
    fs.broken = {call}
    does: dict[str, Callable[[], object]] = {
        "pwrite": lambda: append(log, "b"),
        "allocate": lambda: append(log, "b" * 49_000),
        "create": lambda: append(log, "b" * 60_000),
        "rename": lambda: truncate_fully(log, 0),
        "pread": lambda: log.read(0, 1, 1),
    }
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, does[call])
    assert log.offline
    assert [error.errno for error in notified] == [errno.EIO]
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, lambda: append(log, "c"))
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, lambda: log.read(0, 1, 1))
    assert len(notified) == 1


OPERATIONS: dict[str, Callable[[Log], object]] = {
    "append": lambda log: append(log, "c"),
    "follow": lambda log: log.append_as_follower(batch("c", base_offset=2, leader_epoch=0)[1]),
    "read": lambda log: log.read(0, 1 << 20, 2),
    "roll": Log.roll,
    "flush": Log.flush,
    "truncate": lambda log: truncate(log, 1),
    "truncate fully": lambda log: truncate_fully(log, 5),
}


@pytest.mark.parametrize("end", ["failed", "closed"])
@pytest.mark.parametrize("operation", OPERATIONS)
def test_an_offline_log_neither_serves_nor_changes_anything(new_partition_dir, operation, end):
    partition_dir = new_partition_dir()
    log = busy_log(partition_dir)
    if end == "failed":
        log.health.go_offline(OSError(errno.EIO, "I/O error"), "the disk has failed")
    else:
        log.close()
    names = partition_dir.files()
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, lambda: OPERATIONS[operation](log))
    assert log.read_recent(0, 1 << 20, 2) is None
    assert log.try_append_next(*batch("c"), 0) is None
    assert (log.log_end_offset, partition_dir.files()) == (2, names)


def test_a_failed_sync_takes_the_log_offline(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    fs = FaultyFileSystem()
    log = new_partition_dir(fs).open()
    append(log, "a")
    fs.broken = {"fdatasync"}
    check_code(ErrorCode.KAFKA_STORAGE_ERROR, log.flush)
    assert log.offline and log.recovery_point == 0


def test_a_failed_roll_leaves_no_segment_file(
    new_partition_dir: Callable[..., PartitionDir], monkeypatch: pytest.MonkeyPatch
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a")
    create = Segment.create

    def create_and_fail(segment: Segment) -> None:
        create(segment)
        raise OSError(errno.ENOSPC, "no space")

    with monkeypatch.context() as patch, pytest.raises(KafkaError):
        patch.setattr(Segment, "create", create_and_fail)
        log.roll()
    append(log, "b")
    log.close()
    assert partition_dir.files(".log") == ["00000000000000000000.log"]
    assert partition_dir.open().log_end_offset == 2


def test_the_active_segment_is_not_assumed_to_be_cached(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    class Cold(FaultyFileSystem):
        def is_cached(self, file: object, offset: int) -> bool:
            return False

    log = new_partition_dir(Cold()).open()
    append(log, bytes(100_000))
    assert len(log.segments) == 1
    assert not log.read(0, 1 << 20, log.log_end_offset).is_cached()


def test_a_slice_is_cached_once_it_is_warmed_up(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log = new_partition_dir().open()
    for _ in range(40):
        append(log, bytes(100_000))
    part = log.read(0, 3 << 20, log.log_end_offset)
    log.close()  # mapped pages cannot be evicted
    with open(part.file.path, "r+b") as file:
        os.fdatasync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if part.is_cached():
            pytest.skip("this file system keeps everything in memory")
        part.warm_up()
        assert part.is_cached()
        file.truncate(1000)
        part.warm_up()  # the slice ends at the end of the file


def test_recovery_restores_the_aborted_transactions(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a", transactional=True, producer_id=9, producer_epoch=0, base_sequence=0)
    log.append_as_leader([abort_marker(9)], 0, AppendOrigin.COORDINATOR)
    log.close()
    for name in partition_dir.files(".txnindex") + partition_dir.files(".snapshot"):
        Path(partition_dir.path(name)).unlink()
    log = partition_dir.open(clean=False)
    log.advance_high_watermark(2)
    assert len(aborted_transactions(log, 0, log.read(0, 1 << 20, 2))) == 1


def test_a_time_index_of_zeros_does_not_make_a_segment_old(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a", timestamp=5_000)
    log.roll()
    append(log, "b")
    log.close()
    Path(partition_dir.path(min(partition_dir.files(".timeindex")))).write_bytes(bytes(12))
    assert partition_dir.open().segments.first.max_timestamp == 5_000


def test_a_follower_rejects_a_batch_whose_magic_is_damaged(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    log, (_, data) = new_partition_dir().open(), batch("a")
    data[16] = 1  # the CRC does not cover the magic byte
    check_code(ErrorCode.CORRUPT_MESSAGE, lambda: log.append_as_follower(data))
    assert log.log_end_offset == 0


def test_a_new_log_that_restarts_at_a_later_offset_stores_its_topic_id(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.load(topic_id=b"1" * 16).log
    truncate_fully(log, 100)
    append(log, "a")
    log.close()
    assert partition_dir.open().topic_id == b"1" * 16


def test_an_assigned_topic_id_is_stored_with_the_first_record(
    new_partition_dir: Callable[..., PartitionDir],
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    log.assign_topic_id(b"1" * 16)
    append(log, "a")
    log.close()
    assert partition_dir.open().topic_id == b"1" * 16
