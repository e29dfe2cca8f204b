"""The log cleaner's rules: tombstones, transactions, producers, merging, memory and failures."""

import errno
import logging
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import legacy
from kavka.protocol.records.batch import Record, iter_batches
from kavka.storage.compaction.job import WorkerDied
from kavka.storage.compaction.workers import ThreadWorker
from kavka.storage.log.deletion import delete_old_segments, set_old_snapshots_aside
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate
from tests.support.logs import (
    DAY_MS,
    FaultyFileSystem,
    PartitionDir,
    offset_for_timestamp,
)
from tests.unit.storage.cleaner_support import (
    Cleaning,
    contents,
    end_transaction,
    headers,
    keyed_batch,
    put,
    raw,
)

Make = Callable[..., Cleaning]
SEGMENT = 1_000  # bytes


@pytest.fixture
def make(tmp_path: Path) -> Make:
    def make(fs: FaultyFileSystem | None = None, **settings: Any) -> Cleaning:
        settings = {"segment_bytes": SEGMENT, "cleanup_policy": ("compact",), **settings}
        broker = {name: settings.pop(name) for name in [*settings] if name.startswith("log_")}
        return Cleaning(PartitionDir(str(tmp_path / "orders-0"), fs, **settings), **broker)

    return make


def pair(key: str, value: str | None) -> tuple[bytes, bytes | None]:
    return key.encode(), None if value is None else value.encode()


def bases(log: Log) -> list[int]:
    return [segment.base_offset for segment in log.segments]


def age(cleaning: Cleaning, base_offset: int, mtime_ms: int) -> None:
    """Set a segment's modification time."""
    cleaning.partition_dir.fs.set_mtime(
        cleaning.partition_dir.path(f"{base_offset:020}.log"), mtime_ms
    )


# -- keys -----------------------------------------------------------------------------------


def test_the_latest_record_of_each_key_stays_at_its_offset(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "1"), pair("b", "1"), pair("a", "2"))
    put(log, pair("c", "1"), pair("b", "2"))
    log.roll()
    put(log, pair("c", "2"))
    assert cleaning.clean()
    # The active segment is neither cleaned nor mapped, so "c" at offset 3 is retained.
    assert contents(log) == {
        2: pair("a", "2"),
        3: pair("c", "1"),
        4: pair("b", "2"),
        5: pair("c", "2"),
    }
    assert cleaning.logs.checkpoint == 5
    assert not cleaning.clean()
    log.roll()
    assert cleaning.clean()
    assert sorted(contents(log)) == [2, 4, 5]


def test_records_without_a_key_are_dropped_with_a_warning(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    cleaning = make()
    put(cleaning.log, (None, b"x"), pair("a", "1"), (b"", b"empty key"))
    cleaning.log.roll()
    put(cleaning.log, (None, b"active"))
    assert cleaning.clean()
    assert contents(cleaning.log) == {
        1: pair("a", "1"),
        2: (b"", b"empty key"),
        3: (None, b"active"),
    }
    assert "records that have no key partition=orders-0 records=1" in caplog.text


def test_a_partly_retained_batch_keeps_its_offset_range(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "1"), pair("b", "1"), pair("c", "1"), timestamp=[50, 70, 60], epoch=4)
    put(log, pair("b", "2"), pair("c", "2"), codec=1, timestamp=99, epoch=4)
    put(log, pair("c", "3"), epoch=5)
    log.roll()
    assert cleaning.clean()
    first, second, third = headers(raw(log))
    assert (first.base_offset, first.last_offset, first.records_count) == (0, 2, 1)
    assert (first.max_timestamp, first.leader_epoch) == (50, 4)
    assert (second.base_offset, second.last_offset, second.records_count) == (3, 4, 1)
    assert (second.codec, second.max_timestamp) == (1, 99)
    assert (third.base_offset, third.leader_epoch) == (5, 5)
    # Reads by offset, timestamp and epoch work as before.
    assert [h.base_offset for h in headers(log.read(3, 1000, 9).view())] == [3, 5]
    assert [h.base_offset for h in headers(log.read(1, 1000, 9).view())] == [0, 3, 5]
    found = offset_for_timestamp(log, 51)
    assert found is not None
    assert (found.offset, found.timestamp) == (3, 99)
    assert log.end_offset_for_epoch(4).end_offset == 5


def test_indexes_are_rebuilt_for_the_new_segment(make: Make) -> None:
    cleaning = make(segment_bytes=100_000, index_interval_bytes=500)
    log = cleaning.log
    for number in range(300):
        put(log, pair(f"k{number % 120}", f"{number}".ljust(50)), timestamp=10_000 + number)
    log.roll()
    assert cleaning.clean()
    assert sorted(contents(log)) == [*range(180, 300)]
    segment = log.segments.first
    assert len(segment.offset_index) > 15
    positions = {batch.last_offset: batch.position for batch in segment.batches()}
    assert all(positions[offset] == at for offset, at in segment.offset_index.entries())
    times = [*segment.time_index.entries()]
    assert times == sorted(times)
    assert segment.max_timestamp == 10_299
    for number in (180, 200, 299):
        assert headers(log.read(number, 1, 300).view())[0].base_offset == number
        found = offset_for_timestamp(log, 10_000 + number)
        assert found is not None
        assert found.offset == number
    found = offset_for_timestamp(log, 10_005)
    assert found is not None
    assert found.offset == 180


# -- tombstones -----------------------------------------------------------------------------


def test_tombstones_of_old_formats_expire_by_file_times(make: Make) -> None:
    """They have no delete horizon, so their age is measured against the last clean segment."""
    cleaning = make(delete_retention_ms=1_000, segment_bytes=90)
    cleaning.log.close()
    for offset, entry in enumerate([pair("a", "1" * 40), pair("a", None), pair("b", "1" * 40)]):
        data = legacy.build_message_set([Record(offset, 5, *entry)], 1)
        Path(cleaning.partition_dir.path(f"{offset:020}.log")).write_bytes(data)
    cleaning = Cleaning(cleaning.partition_dir)
    log = cleaning.log

    def tombstone_stays(last_clean_mtime: int) -> bool:
        age(cleaning, log.segments[-2].base_offset, last_clean_mtime)
        put(log, pair("c", "1" * 15))
        log.roll()
        assert cleaning.clean()
        return any(batch.last_offset == 1 for batch in log.segments.floor(1).batches())

    log.roll()
    age(cleaning, 1, 2_000)
    assert tombstone_stays(9_000)  # nothing was clean before
    assert tombstone_stays(2_999)
    age(cleaning, 0, 2_000)
    assert not tombstone_stays(3_000)


def test_a_merged_segment_gets_the_mtime_of_its_last_source(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "1"))
    log.roll()
    put(log, pair("a", None))
    log.roll()
    age(cleaning, 0, 5_000)
    age(cleaning, 1, 7_000)
    assert cleaning.clean()
    assert bases(log) == [0, 2]
    assert log.segments.first.mtime_ms == 7_000


# -- transactions -----------------------------------------------------------------------------


def transaction(log: Log, producer_id: int, sequence: int, *pairs: Any) -> None:
    put(
        log,
        *pairs,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=sequence,
        transactional=True,
    )


def test_aborted_records_are_removed_and_supersede_nothing(make: Make) -> None:
    cleaning = make(delete_retention_ms=0)
    log = cleaning.log
    put(log, pair("a", "1"))
    transaction(log, 7, 0, pair("a", "aborted"), pair("b", "aborted"))
    end_transaction(log, 7, commit=False)
    transaction(log, 7, 2, pair("b", "committed"))
    end_transaction(log, 7, commit=True)
    log.roll()
    log.producers.remove_expired(2**60)
    assert cleaning.clean()
    assert contents(log) == {0: pair("a", "1"), 4: pair("b", "committed")}
    # Both markers are retained in this pass, because both transactions still had records.
    assert [h.base_offset for h in headers(raw(log)) if h.is_control] == [3, 5]
    [aborted] = log.segments.first.txn_index.entries()
    assert (aborted.producer_id, aborted.first_offset, aborted.last_offset) == (7, 1, 3)
    assert cleaning.partition_dir.files(".txnindex") == ["00000000000000000000.txnindex"]

    def markers_after_cleaning(*pairs: Any) -> list[int]:
        put(log, *pairs)
        log.roll()
        assert cleaning.clean()
        return [h.base_offset for h in headers(raw(log)) if h.is_control]

    # The next pass finds no aborted records, and sets the abort marker's delete horizon.
    assert markers_after_cleaning(pair("c", "1")) == [3, 5]
    assert [*log.segments.first.txn_index.entries()] == []
    # The committed record is now superseded, and its marker also needs two more passes.
    assert markers_after_cleaning(pair("b", "later")) == [5]
    assert markers_after_cleaning(pair("d", "1")) == [5]
    assert markers_after_cleaning(pair("e", "1")) == []


def test_one_live_record_does_not_keep_all_later_markers_of_its_producer(make: Make) -> None:
    cleaning = make(delete_retention_ms=0)
    log = cleaning.log
    for sequence, key in enumerate(["live", "a", "a", "a"]):
        transaction(log, 7, sequence, pair(key, "1"))
        end_transaction(log, 7, commit=True)
    for _ in range(3):  # for the records, the delete horizons and the markers
        put(log, pair("b", "1"))
        log.roll()
        assert cleaning.clean()
    assert [h.base_offset for h in headers(raw(log)) if h.is_control] == [1, 7]


def test_markers_stay_as_long_as_tombstones(make: Make) -> None:
    cleaning = make(delete_retention_ms=DAY_MS)
    log = cleaning.log
    end_transaction(log, 7, commit=False)
    log.producers.remove_expired(2**60)
    put(log, pair("a", "1"))
    log.roll()
    for _ in range(3):
        put(log, pair("a", "1"))
        log.roll()
        assert cleaning.clean()
        assert headers(raw(log))[0].is_control


def test_nothing_from_an_open_transaction_on_is_cleaned(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "1"))
    put(log, pair("a", "2"))
    log.roll()
    transaction(log, 7, 0, pair("b", "1"))
    put(log, pair("a", "3"))
    log.roll()
    put(log, pair("a", "4"))
    log.roll()
    assert cleaning.clean()
    assert cleaning.logs.checkpoint == 2
    assert sorted(contents(log)) == [1, 2, 3, 4]
    end_transaction(log, 7, commit=True)
    log.roll()
    assert cleaning.clean()
    assert sorted(contents(log)) == [2, 4]


def test_an_abort_marker_in_a_later_segment_is_honored(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "1"))
    transaction(log, 7, 0, pair("a", "aborted"))
    log.roll()
    transaction(log, 8, 0, pair("c", "open"))
    end_transaction(log, 7, commit=False)  # in the active segment's index, in memory
    assert log.last_stable_offset == 2
    assert cleaning.clean()
    assert contents(log) == {0: pair("a", "1"), 1: pair("a", "aborted"), 2: pair("c", "open")}


# -- producers --------------------------------------------------------------------------------


def reload(cleaning: Cleaning) -> Log:
    """Reload the log from its records alone, as after a crash."""
    for name in cleaning.partition_dir.files(".snapshot"):
        Path(cleaning.partition_dir.path(name)).unlink()
    return cleaning.partition_dir.open(clean=False)


def test_the_last_batch_of_an_active_producer_is_kept_empty(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    for sequence in (0, 1):
        put(log, pair("a", "1"), producer_id=7, producer_epoch=2, base_sequence=sequence)
    put(log, pair("a", "2"))
    log.roll()
    assert cleaning.clean()
    assert contents(log) == {2: pair("a", "2")}
    empty, _ = headers(raw(log))
    assert (empty.base_offset, empty.records_count, empty.base_sequence) == (1, 0, 1)
    again = reload(cleaning)
    entry = again.producers.get(7)
    assert entry is not None
    assert (entry.epoch, entry.last_sequence, entry.last_offset) == (2, 1, 1)
    duplicate = again.append_as_leader(
        [keyed_batch(pair("a", "1"), producer_id=7, producer_epoch=2, base_sequence=1)], 0
    )
    assert (duplicate.duplicate, duplicate.first_offset) == (True, 1)


def test_nothing_is_kept_for_a_producer_that_has_expired(make: Make) -> None:
    cleaning = make()
    put(cleaning.log, pair("a", "1"), producer_id=7, producer_epoch=2, base_sequence=0)
    put(cleaning.log, pair("a", "2"))
    cleaning.log.roll()
    cleaning.log.producers.remove_expired(2**60)
    assert cleaning.clean()
    assert [h.base_offset for h in headers(raw(cleaning.log))] == [1]


def test_an_emptied_batch_is_removed_once_the_producer_writes_again(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "1"), producer_id=7, producer_epoch=2, base_sequence=0)
    put(log, pair("a", "2"))
    log.roll()
    assert cleaning.clean()
    put(log, pair("b", "1"), producer_id=7, producer_epoch=2, base_sequence=1)
    log.roll()
    assert cleaning.clean()
    assert [h.base_offset for h in headers(raw(log))] == [1, 2]


def test_a_producer_known_by_a_marker_only_stays_fenced(make: Make) -> None:
    cleaning = make(delete_retention_ms=0)
    log = cleaning.log
    end_transaction(log, 7, commit=False, epoch=5)
    put(log, pair("a", "1"))
    log.roll()
    put(log, pair("a", "2"))
    log.roll()
    assert cleaning.clean()  # sets the delete horizon
    put(log, pair("a", "3"))
    log.roll()
    assert cleaning.clean()
    assert [h.is_control for h in headers(raw(log))] == [True, False]
    again = reload(cleaning)
    late = keyed_batch(pair("a", "x"), producer_id=7, producer_epoch=4, base_sequence=0)
    with pytest.raises(KafkaError) as caught:
        again.append_as_leader([late], 0)
    assert caught.value.code == ErrorCode.INVALID_PRODUCER_EPOCH


# -- segments ---------------------------------------------------------------------------------


def fill(log: Log, keys: int, rounds: int) -> None:
    for number in range(keys * rounds):
        put(log, pair(f"key-{number % keys}", f"{number}".ljust(100)))


def test_segments_are_merged_up_to_segment_bytes(make: Make) -> None:
    cleaning = make()
    fill(cleaning.log, 10, 12)
    before = bases(cleaning.log)
    assert len(before) > 15
    assert cleaning.clean()
    assert bases(cleaning.log) == before  # by their sizes before cleaning, no two could be merged
    cleaning.log.roll()
    assert cleaning.clean()
    after = bases(cleaning.log)
    assert after[0] == 0
    assert len(after) <= 4  # at most two for the ten records, one dirty, one active
    assert all(segment.size <= SEGMENT for segment in cleaning.log.segments)
    assert cleaning.log.size == sum(segment.size for segment in cleaning.log.segments)
    assert len(cleaning.partition_dir.files(".log")) == len(after)
    assert len(contents(cleaning.log)) == 10


def test_a_cleaned_log_reloads_unchanged(make: Make) -> None:
    cleaning = make()
    fill(cleaning.log, 10, 12)
    cleaning.log.roll()
    assert cleaning.clean()
    expected, bounds = contents(cleaning.log), bases(cleaning.log)
    cleaning.log.close()
    for clean in (True, False):
        again = cleaning.partition_dir.open(clean=clean)
        assert contents(again) == expected
        assert bases(again) == bounds
        assert again.log_end_offset == 120


def test_a_log_whose_first_segments_are_empty_is_read_from_its_start(make: Make) -> None:
    cleaning = make()
    fill(cleaning.log, 5, 20)
    cleaning.log.roll()
    assert cleaning.clean()
    assert cleaning.log.segments.first.size == 0
    assert headers(cleaning.log.read(0, 100, 100).view())[0].base_offset == 95
    assert cleaning.log.log_start_offset == 0


def test_obsolete_snapshots_are_removed(make: Make) -> None:
    cleaning = make()
    fill(cleaning.log, 5, 20)
    cleaning.log.roll()
    cleaning.log.flush()
    assert len(cleaning.partition_dir.files(".snapshot")) > 10
    assert cleaning.clean()
    assert len(cleaning.partition_dir.files(".snapshot")) <= 2


def roll_often(cleaning: Cleaning, rolls: int) -> None:
    """Write segments of one batch each, whose sequence number is its offset."""
    log = cleaning.log
    for _ in range(rolls):
        put(log, (b"k", b"v"), timestamp=log.clock.wall_ms(), **sequence(log.log_end_offset))
        log.roll()
    log.flush()


def sequence(number: int) -> dict[str, int]:
    return {"producer_id": 7, "producer_epoch": 0, "base_sequence": number}


def snapshots(cleaning: Cleaning) -> list[int]:
    return cleaning.log.producers.snapshots.offsets()


def test_merged_segments_do_not_collect_snapshots(make: Make, monkeypatch) -> None:
    monkeypatch.setattr("kavka.storage.log.deletion._SNAPSHOT_RENAMES_MAX", 3, raising=False)
    cleaning = make(segment_bytes=1 << 20)
    for rolls in (10, 1, 1, 2):
        roll_often(cleaning, rolls)
        assert cleaning.clean()
        end = cleaning.log.log_end_offset
        assert [each.base_offset for each in cleaning.log.segments] == [0, end]
        assert snapshots(cleaning) == [end - 1, end]
    assert cleaning.partition_dir.files(".snapshot.deleted") == []


def test_a_truncation_across_the_last_roll_keeps_the_producers_sequence(make: Make) -> None:
    cleaning = make(segment_bytes=1 << 20)
    roll_often(cleaning, 10)
    assert cleaning.clean()
    truncate(cleaning.log, 9)  # no batch of the producer is left, so only a snapshot knows it
    with pytest.raises(KafkaError) as raised:
        put(cleaning.log, (b"k", b"v"), **sequence(10))
    assert raised.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_segments_that_are_not_flushed_keep_their_snapshots(make: Make) -> None:
    cleaning = make()
    roll_often(cleaning, 6)
    cleaning.log.recovery_point = 2
    set_old_snapshots_aside(cleaning.log)
    assert snapshots(cleaning) == [2, 3, 4, 5, 6]


def test_keys_that_exceed_the_offset_map_are_cleaned_in_several_passes(make: Make) -> None:
    # The smallest allowed buffer holds about 43,000 keys.
    cleaning = make(
        segment_bytes=200_000,
        log_cleaner_dedupe_buffer_size=str((1 << 20) + 1),
        log_cleaner_io_buffer_load_factor="0.01",
    )
    log = cleaning.log
    expected = {}
    for number in range(120):
        pairs = [pair(f"key-{(number * 17 + i) % 1500}", f"{number}-{i}") for i in range(20)]
        first = put(log, *pairs).first_offset
        for i, (key, value) in enumerate(pairs):
            expected.pop(key, None)
            expected[key] = (first + i, value)
    log.roll()
    passes, checkpoints = 0, []
    while cleaning.clean():
        passes += 1
        checkpoints.append(cleaning.logs.checkpoint)
    assert passes >= 4
    assert checkpoints == sorted(set(checkpoints))
    assert checkpoints[-1] == log.log_end_offset
    assert checkpoints[0] != log.segments[1].base_offset, "a pass may end within a segment"
    assert contents(log) == {offset: (key, value) for key, (offset, value) in expected.items()}


def test_the_io_buffer_bounds_how_much_of_a_new_segment_is_in_memory(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    buffer_size = 20_000
    cleaning = make(segment_bytes=1 << 20, log_cleaner_io_buffer_size=str(buffer_size))
    log, fs = cleaning.log, cleaning.partition_dir.fs
    for number in range(100):
        put(log, pair(f"key-{number}", "v" * 1_000))
    log.roll()
    sizes, pwrite = [], fs.pwrite

    def measured(file: Any, data: bytes, offset: int) -> None:
        sizes.append(len(data))
        pwrite(file, data, offset)

    monkeypatch.setattr(fs, "pwrite", measured)
    assert cleaning.clean()
    assert max(sizes) <= buffer_size < log.size <= sum(sizes)


def test_message_sets_of_old_formats_are_cleaned(make: Make, tmp_path: Path) -> None:
    cleaning = make()
    log = cleaning.log
    log.close()
    parts = [
        legacy.build_message_set([Record(0, 5, b"a", b"1")], 0),
        legacy.build_message_set([Record(i, 5, b"k%d" % (i % 2), b"v") for i in (1, 2, 3)], 1),
        legacy.build_message_set(
            [Record(i, 9, b"k%d" % (i % 3), b"w") for i in (4, 5, 6)], 1, codec=1
        ),
        bytes(keyed_batch(pair("k1", "new"))[1]),
    ]
    last = bytearray(parts[-1])
    last[:8] = (7).to_bytes(8, "big")
    Path(cleaning.partition_dir.path(f"{0:020}.log")).write_bytes(
        b"".join(parts[:-1]) + bytes(last)
    )
    cleaning = Cleaning(cleaning.partition_dir)
    log = cleaning.log
    log.advance_high_watermark(log.log_end_offset)
    assert log.log_end_offset == 8
    log.roll()
    assert cleaning.clean()
    data = log.read(0, 10_000, 8).view()
    found = []
    for position, size, magic in iter_batches(data):
        found += [
            (record.offset, record.key)
            for record in legacy.read_records(data, position, size, magic, 1 << 20)
        ]
    assert found == [(0, b"a"), (5, b"k2"), (6, b"k0"), (7, b"k1")]
    assert headers(data[-len(last) :])[0].base_offset == 7


# -- concurrent changes to the log -----------------------------------------------------------


def test_appends_and_rolls_continue_during_a_pass(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()

    def on_loop(step: Callable[[], Any]) -> Any:
        put(log, pair("during", "x" * 300))
        result = step()
        put(log, pair("during", "y" * 300))
        return result

    assert cleaning.clean(on_loop=on_loop)
    assert cleaning.logs.checkpoint == 100
    found = contents(log)
    assert [*found][:5] == [*range(95, 100)]
    assert [*found][5:] == [*range(100, log.log_end_offset)]


@pytest.mark.parametrize("at", range(10))
def test_a_truncation_aborts_the_pass(make: Make, at: int) -> None:
    cleaning = make()
    log = cleaning.log
    log.on_truncated = lambda truncated, deletions: (
        cleaning.logs.remove_segments(deletions),
        cleaning.cleaner.on_truncated(truncated),
    )[0]
    fill(log, 5, 20)
    log.roll()
    cleaning.logs.checkpoint = 7
    steps = 0

    def on_loop(step: Callable[[], Any]) -> Any:
        nonlocal steps
        steps += 1
        if steps == at + 1:
            truncate(log, 13)
            put(log, pair("new", "after the truncation"))
        return step()

    assert not cleaning.clean(on_loop=on_loop)
    assert steps > at
    assert cleaning.logs.checkpoint == 7
    assert cleaning.cleaner.uncleanable == {}
    assert cleaning.partition_dir.files(".cleaned") == cleaning.partition_dir.files(".swap") == []
    found = contents(log)
    assert max(found) == 13
    assert found[13] == pair("new", "after the truncation")
    log.close()
    assert contents(cleaning.partition_dir.open(clean=False)) == found
    assert not [name for name in cleaning.partition_dir.files(".deleted") if name[0].isdigit()]


@pytest.mark.parametrize("at", range(6))
def test_a_kill_after_a_truncation_restores_no_record_of_the_swap(
    make: Make, tmp_path: Path, at: int
) -> None:
    """The truncation cuts into the first of three segments that are being merged."""
    cleaning = make()
    log = cleaning.log
    for segment in range(3):
        put(log, pair(f"a{segment}", "1"))
        put(log, pair(f"b{segment}", "1"))
        log.roll()
    steps, killed = 0, []

    def on_loop(step: Callable[[], Any]) -> Any:
        nonlocal steps
        result = step()
        if steps == at:
            truncate(log, 1)
        if steps >= at:
            killed.append(shutil.copytree(log.directory, tmp_path / f"killed-{steps}"))
        steps += 1
        return result

    cleaning.clean(on_loop=on_loop)
    assert killed
    for directory in killed:
        recovered = PartitionDir(str(directory), cleanup_policy=("compact",)).open(clean=False)
        assert contents(recovered) == {0: pair("a0", "1")}
        assert recovered.log_end_offset == 1


def test_a_truncation_below_the_checkpoint_lowers_it(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    assert cleaning.clean()
    assert cleaning.logs.checkpoint == 100
    put(log, pair("more", "1"))
    truncate(log, 100)
    cleaning.cleaner.on_truncated(log)
    assert cleaning.logs.checkpoint == 100
    truncate(log, 97)
    cleaning.cleaner.on_truncated(log)
    assert cleaning.logs.checkpoint == log.segments.last.base_offset < 100


def test_a_truncation_above_the_swapped_range_keeps_the_swap(make: Make) -> None:
    cleaning = make()
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    put(log, pair("active", "1"))
    truncated = False

    def on_loop(step: Callable[[], Any]) -> Any:
        nonlocal truncated
        if not truncated and log.swap is not None:
            truncated = truncate(log, 100)
        return step()

    assert cleaning.clean(on_loop=on_loop)
    assert truncated
    assert sorted(contents(log)) == [*range(95, 100)]


@pytest.mark.parametrize("at", range(12))
def test_deleting_segments_aborts_the_pass(make: Make, at: int) -> None:
    cleaning = make(cleanup_policy=("compact", "delete"), retention_bytes=1)
    log = cleaning.log
    fill(log, 20, 6)
    log.roll()
    steps = 0

    def on_loop(step: Callable[[], Any]) -> Any:
        nonlocal steps
        steps += 1
        if steps == at + 1:
            for deletion in delete_old_segments(log, 1_000):
                deletion.run(cleaning.partition_dir.fs)
        return step()

    cleaning.clean(on_loop=on_loop)
    assert steps > at
    assert cleaning.cleaner.uncleanable == {}
    assert log.offline is None
    assert log.log_start_offset == bases(log)[0] > 0
    assert cleaning.partition_dir.files(".cleaned") == cleaning.partition_dir.files(".swap") == []
    assert cleaning.partition_dir.files(".log") == [f"{base:020}.log" for base in bases(log)]
    assert [*contents(log)] == [*range(log.log_start_offset, 120)]


@pytest.mark.parametrize("at", range(8))
def test_deleting_the_partition_aborts_the_pass(make: Make, at: int) -> None:
    cleaning = make()
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    steps = 0

    def on_loop(step: Callable[[], Any]) -> Any:
        nonlocal steps
        steps += 1
        if steps == at + 1:
            Path(log.directory).rename(log.directory + "-delete")
            log.abandon()
            cleaning.cleaner.on_deleted(log.topic_partition)
        return step()

    assert not cleaning.clean(on_loop=on_loop)
    assert steps > at
    assert cleaning.cleaner.uncleanable == {}
    assert not Path(log.directory).exists()


def test_an_aborted_pass_does_not_read_the_rest_of_the_log(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A shutdown and a deletion would wait for it."""
    cleaning = make()
    log, fs = cleaning.log, cleaning.partition_dir.fs
    fill(log, 5, 20)
    log.roll()
    paths, pread = set(), fs.pread

    def abort_and_read(file: Any, size: int, offset: int) -> bytes:
        cleaning.cleaner.on_deleted(log.topic_partition)
        paths.add(file.path)
        return pread(file, size, offset)

    monkeypatch.setattr(fs, "pread", abort_and_read)
    assert not cleaning.clean()
    assert paths == {log.segments.first.path}


def test_an_aborted_pass_stops_waiting_for_a_descriptor(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    cleaning = make()
    log, fs = cleaning.log, cleaning.partition_dir.fs
    fill(log, 5, 20)
    log.roll()
    sync_dir = fs.sync_dir
    shortages = [OSError(errno.EMFILE, "too many open files") for _ in range(3)]

    def abort_and_fail_in_a_swap(path: str) -> None:
        if log.swap is not None and shortages:
            cleaning.cleaner.on_deleted(log.topic_partition)
            raise shortages.pop()
        sync_dir(path)

    monkeypatch.setattr(fs, "sync_dir", abort_and_fail_in_a_swap)
    assert not cleaning.clean()
    assert len(shortages) == 2


# -- failures ---------------------------------------------------------------------------------


def test_a_damaged_batch_makes_the_partition_uncleanable(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    cleaning = make()
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    segment = log.segments[3]
    with open(segment.path, "r+b") as file:
        file.seek(segment.size - 5)
        file.write(b"#####")
    before = raw(log)
    assert not cleaning.clean()
    assert raw(log) == before
    assert cleaning.logs.checkpoint is None
    assert cleaning.partition_dir.files(".cleaned") == []
    [reason] = cleaning.cleaner.uncleanable.values()
    assert "checksum of the batch at offset" in reason
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
    assert not cleaning.clean(), "it is left alone from now on"


def test_an_offset_that_damage_has_raised_beyond_its_segment_supersedes_nothing(make: Make) -> None:
    """No checksum covers a batch's offset."""
    cleaning = make()
    log = cleaning.log
    put(log, pair("a", "oldest"))
    put(log, pair("a", "old"))
    log.roll()
    put(log, pair("a", "latest"), pair("b", "1"), pair("c", "1"))
    log.roll()
    _, old = log.segments.first.batches()
    with open(log.segments.first.path, "r+b") as file:
        file.seek(old.position)
        file.write((4).to_bytes(8, "big"))
    before = [Path(each.path).read_bytes() for each in log.segments[:-1]]
    assert not cleaning.clean()
    assert [Path(each.path).read_bytes() for each in log.segments[:-1]] == before
    [reason] = cleaning.cleaner.uncleanable.values()
    assert "offset 4 is out of order" in reason


def test_repeated_worker_crashes_make_the_partition_uncleanable(make: Make) -> None:
    """One crash may be an external kill, but a log that always crashes must not block others."""
    cleaning = make()
    log, cleaner = cleaning.log, cleaning.cleaner
    fill(log, 5, 20)
    log.roll()
    for attempt in range(3):
        assert cleaner.uncleanable == {}, attempt
        found = cleaner.dirty_range(log)
        assert found is not None
        begun = cleaner.begin(
            log, found, ThreadWorker(cleaning.partition_dir.fs, cleaning.partition_dir.clock)
        )
        assert begun is not None
        assert cleaner.dirty_range(log) is None, "it is being cleaned"
        assert not cleaner.end(begun, WorkerDied("killed by signal 11"))
    assert cleaner.uncleanable == {log.topic_partition: "killed by signal 11"}


@pytest.mark.parametrize("call", ["pwrite", "create"])
def test_a_full_disk_fails_only_the_current_pass(make: Make, call: str) -> None:
    fs = FaultyFileSystem()
    cleaning = make(fs)
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    if call == "create":
        fs.full = True
    else:
        fs.short_write = 10
    assert not cleaning.clean()
    assert cleaning.cleaner.uncleanable == {}
    assert [*contents(log)][-5:] == [*range(95, 100)]
    assert cleaning.partition_dir.files(".cleaned") == []
    fs.full = False
    assert cleaning.clean()
    assert [*contents(log)] == [*range(95, 100)]


@pytest.mark.parametrize("broken", ["rename", "fdatasync", "pread"])
def test_an_io_error_fails_the_pass(make: Make, broken: str) -> None:
    fs = FaultyFileSystem()
    cleaning = make(fs)
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    fs.broken = {broken}
    assert not cleaning.clean()
    if broken == "rename":  # fails on the event loop, in the middle of the swap
        assert log.offline is not None
    else:
        assert [*cleaning.cleaner.uncleanable] == [log.topic_partition]
    fs.broken = set()
    assert cleaning.partition_dir.files(".cleaned") == cleaning.partition_dir.files(".swap") == []
    assert len(contents(cleaning.partition_dir.open(clean=False))) == 100


def test_a_swap_does_not_go_on_after_a_failed_sync_of_its_directory(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second sync would succeed without having stored the renames."""
    cleaning = make()
    log, fs = cleaning.log, cleaning.partition_dir.fs
    fill(log, 5, 20)
    log.roll()
    before, sync_dir = contents(log), fs.sync_dir
    failures = [OSError(errno.EIO, "a failed disk")]

    def fail_once_in_a_swap(path: str) -> None:
        if log.swap is not None and failures:
            raise failures.pop()
        sync_dir(path)

    monkeypatch.setattr(fs, "sync_dir", fail_once_in_a_swap)
    assert not cleaning.clean()
    assert contents(cleaning.partition_dir.open(clean=False)) == before


def test_only_compacted_logs_that_are_due_are_cleaned(make: Make) -> None:
    cleaning = make(min_cleanable_dirty_ratio=0.5)
    log = cleaning.log
    fill(log, 5, 20)
    log.roll()
    assert cleaning.clean(due=True)
    put(log, pair("a", "1"))
    log.roll()
    assert not cleaning.clean(due=True)
    settings = PartitionDir(cleaning.partition_dir.directory, cleanup_policy=("delete",)).config
    log.update_config(settings)
    assert not cleaning.clean()


def test_a_compacted_log_rolls_before_its_records_are_overdue(make: Make) -> None:
    cleaning = make(max_compaction_lag_ms=100, segment_bytes=1 << 20)
    log = cleaning.log
    put(log, pair("a", "1"), timestamp=1_000)
    put(log, pair("a", "2"), timestamp=1_100)
    assert len(log.segments) == 1
    put(log, pair("a", "3"), timestamp=1_101)
    assert len(log.segments) == 2


def test_records_that_are_overdue_make_a_log_due(make: Make) -> None:
    cleaning = make(max_compaction_lag_ms=5_000, min_cleanable_dirty_ratio=1.0)
    log = cleaning.log
    now = cleaning.partition_dir.clock.wall_ms()
    put(log, pair("a", "1"), timestamp=now)
    put(log, pair("a", "2"), timestamp=now)
    log.roll()
    assert not cleaning.clean(due=True)
    cleaning.partition_dir.clock.advance(5)
    assert not cleaning.clean(due=True)
    cleaning.partition_dir.clock.advance(0.001)
    assert cleaning.clean(due=True)
    assert [*contents(log)] == [1]


def test_records_within_min_compaction_lag_are_not_cleaned(make: Make) -> None:
    cleaning = make(min_compaction_lag_ms=5_000)
    log = cleaning.log
    now = cleaning.partition_dir.clock.wall_ms()
    for value, timestamp in (("1", now - 5_000), ("2", now - 4_999), ("3", now - 6_000)):
        put(log, pair("a", "0"), pair("a", value), timestamp=timestamp)
        log.roll()
    assert cleaning.clean()
    assert [*contents(log)] == [1, 2, 3, 4, 5]
    cleaning.partition_dir.clock.advance(0.001)
    assert cleaning.clean()
    assert [*contents(log)] == [5]
