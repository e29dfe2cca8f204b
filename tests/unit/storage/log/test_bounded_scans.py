"""Work on the event loop runs in steps whose length does not depend on the size of the log."""

import asyncio
import random

import pytest

from kavka.storage.fs import FileSystem
from kavka.storage.log import time_search, truncation
from kavka.storage.log.deletion import delete_old_segments, delete_oldest
from kavka.storage.log.queries import aborted_transactions
from kavka.storage.log.segment import Segment
from kavka.storage.maintenance.retention import expire
from tests.support.logs import PartitionDir, max_timestamp_offset, offset_for_timestamp
from tests.support.scale import scaled
from tests.unit.storage.cleaner_support import Cleaning, OneLog, end_transaction, put

PAIR = (b"key", b"value")


class CountingFileSystem(FileSystem):
    """A file system that counts the bytes read from ``.log`` files."""

    read = 0

    def pread(self, file, size, offset):
        data = super().pread(file, size, offset)
        if file.path.endswith(".log"):
            self.read += len(data)
        return data


@pytest.fixture
def new_partition_dir(tmp_path):
    return lambda **settings: PartitionDir(
        str(tmp_path / "orders-0"), CountingFileSystem(), **settings
    )


def run(work, after_step):
    """Run a search or other work in steps, and return its result."""
    try:
        while True:
            if job := next(work):
                job()
            after_step()
    except StopIteration as finished:
        return finished.value


def run_bounded(work, fs):
    """Run ``work``, and assert that no step reads more than a few buffers."""

    def check():
        assert fs.read < 40_000
        fs.read = 0

    fs.read = 0
    result = run(work, check)
    check()
    return result


def transactional(log, producer_id, *pairs):
    entry = log.producers.get(producer_id)
    sequence = entry.last_sequence + 1 if entry else 0
    fields = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": sequence}
    put(
        log,
        *pairs,
        transactional=True,
        timestamp=log.clock.wall_ms() + log.log_end_offset,
        **fields,
    )


# -- searches by time -----------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(scaled(12)))
def test_searches_agree_with_a_full_scan(new_partition_dir, seed):
    rng = random.Random(seed)
    log = new_partition_dir(
        segment_bytes=rng.choice((400, 100_000)), index_interval_bytes=100
    ).open()
    times = []
    for _ in range(30):
        added = [rng.randint(-1, 60) for _ in range(rng.randint(1, 4))]
        put(log, *[PAIR] * len(added), timestamp=added, codec=rng.choice((0, 1)))
        times += added
    for start in range(len(times) + 1):
        log.increment_log_start_offset(start)
        left = [(time, offset, 0) for offset, time in enumerate(times) if time >= 0]
        left = [each for each in left if each[1] >= start]
        assert max_timestamp_offset(log) == max(left, key=lambda each: each[0], default=None)
        target = rng.randint(0, 61)
        first = next((each for each in left if each[0] >= target), None)
        assert offset_for_timestamp(log, target) == first


def test_searches_that_the_time_index_cannot_help_run_in_short_steps(new_partition_dir):
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    put(log, PAIR, timestamp=9_000)
    for _ in range(3_000):
        put(log, PAIR, timestamp=1_000)
    put(log, PAIR, timestamp=2_000)
    log.increment_log_start_offset(1)
    assert run_bounded(time_search.largest_timestamp(log), partition_dir.fs) == (2_000, 3_001, 0)
    assert run_bounded(time_search.first_at_timestamp(log, 1_500), partition_dir.fs) == (
        2_000,
        3_001,
        0,
    )


@pytest.mark.parametrize("change", ["compaction", "deletion"])
@pytest.mark.parametrize("at", range(1, 6))
def test_a_search_continues_when_its_segment_is_removed(new_partition_dir, change, at):
    cleaning = Cleaning(new_partition_dir(cleanup_policy=("compact",)))
    log = cleaning.log
    put(log, PAIR, timestamp=9_000)
    for _ in range(400):
        put(log, PAIR, timestamp=1_000)
    log.roll()
    put(log, (b"other", b"x"), timestamp=2_000, codec=1)
    log.increment_log_start_offset(1)
    steps = []

    def disturb():
        steps.append(None)
        if len(steps) == at and change == "compaction":
            assert cleaning.clean()
        elif len(steps) == at:
            cleaning.logs.remove_segments(delete_oldest(log, 1, "test"))

    assert run(time_search.largest_timestamp(log), disturb) == (2_000, 401, 0)
    assert len(steps) >= at
    assert log.offline is None


def test_the_timestamp_of_an_emptied_batch_is_not_the_largest(new_partition_dir):
    cleaning = Cleaning(new_partition_dir(cleanup_policy=("compact",)))
    put(cleaning.log, PAIR, timestamp=9_000, producer_id=7, producer_epoch=0, base_sequence=0)
    put(cleaning.log, (b"other", b"x"), timestamp=1_000)
    put(cleaning.log, PAIR, timestamp=2_000)
    cleaning.log.roll()
    assert cleaning.clean()
    assert max_timestamp_offset(cleaning.log) == (2_000, 2, 0)


# -- aborted transactions -------------------------------------------------------------------


def test_a_read_from_a_compacted_gap_lists_only_the_aborts_near_it(new_partition_dir):
    cleaning = Cleaning(new_partition_dir(cleanup_policy=("compact",), segment_bytes=100))
    log = cleaning.log
    put(log, PAIR)
    put(log, PAIR)
    log.roll()
    assert cleaning.clean()
    assert not log.segments.first.size
    for _ in range(20):
        transactional(log, 7, PAIR)
        end_transaction(log, 7, commit=False)
    read = log.read(0, 1, log.last_stable_offset)
    assert aborted_transactions(log, 0, read) == []


# -- truncation -----------------------------------------------------------------------------


def test_a_prepared_truncation_replays_little_and_leaves_the_same_producers(tmp_path):
    results = []
    for prepared in (False, True):
        partition_dir = PartitionDir(str(tmp_path / f"orders-{prepared:d}"), CountingFileSystem())
        log, now = partition_dir.open(), partition_dir.clock.wall_ms()
        transactional(log, 1, PAIR)  # stays open
        transactional(log, 2, PAIR)
        end_transaction(log, 2, commit=False, timestamp=now)
        for number in range(2_000):
            transactional(log, 3 + number % 3, PAIR)
            if number % 7 == 0:
                end_transaction(log, 3 + number % 3, commit=True, timestamp=now)
        offset = log.log_end_offset - 10
        if prepared:
            run_bounded(truncation.prepare_truncation(log, offset), partition_dir.fs)
        partition_dir.fs.read = 0
        assert truncation.truncate(log, offset)
        assert (partition_dir.fs.read < 40_000) is prepared
        producers = {
            each.producer_id: (each.epoch, [one[:4] for one in each.batches], each.txn_first_offset)
            for each in log.producers.entries()
        }
        results.append((producers, log.last_stable_offset))
    assert results[0] == results[1]
    assert len(results[1][0]) == 5


# -- retention ------------------------------------------------------------------------------


def test_retention_examines_few_segments_in_each_step(new_partition_dir, monkeypatch):
    partition_dir = new_partition_dir(segment_bytes=100, retention_ms=1)
    log = partition_dir.open()
    for _ in range(60):
        put(log, PAIR)
    looked_at, original = [], Segment.largest_timestamp.fget
    counting = property(lambda segment: looked_at.append(segment) or original(segment))
    monkeypatch.setattr(Segment, "largest_timestamp", counting)

    class Owner(OneLog):
        def remove_segments(self, deletions):
            assert 0 < len(looked_at) <= 8
            looked_at.clear()

    asyncio.run(expire(Owner(log, partition_dir.fs), log, partition_dir.clock, lambda _: True))
    assert log.log_start_offset == 60


def test_a_deleted_future_timestamp_does_not_hold_back_expired_segments(new_partition_dir):
    partition_dir = new_partition_dir(segment_bytes=100, retention_ms=1_000)
    log, now = partition_dir.open(), partition_dir.clock.wall_ms()
    for timestamp in (now + 10**9, 1_000, 1_000, now):
        put(log, PAIR, timestamp=timestamp)
    log.increment_log_start_offset(1)
    assert len(delete_old_segments(log, now)) == 3


def test_stored_batches_without_a_max_timestamp_expire_by_their_first_timestamp(new_partition_dir):
    """Earlier releases stored the header of Sarama before 1.45.1 unchanged."""
    partition_dir = new_partition_dir(retention_ms=10_000)
    log, now = partition_dir.open(), partition_dir.clock.wall_ms()
    put(log, PAIR, timestamp=now - 60_000)
    put(log, PAIR, timestamp=now, max_timestamp=-1)
    assert delete_old_segments(log, now + 10_000) == []
    assert len(delete_old_segments(log, now + 10_001)) == 1


# -- timestamps that the time index does not cover ------------------------------------------


def test_a_segment_without_timestamps_is_not_scanned_after_a_restart(new_partition_dir):
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    for _ in range(2_000):
        put(log, PAIR, timestamp=-1)
    log.roll()
    log.close()
    log = partition_dir.open(recovery_point=2_000)
    log.advance_high_watermark(2_000)
    partition_dir.fs.read = 0
    assert delete_old_segments(log, log.segments.first.mtime_ms) == []
    assert partition_dir.fs.read < 40_000


@pytest.mark.parametrize("largest_at", [0, 1_900, 1_949, 1_960])
def test_a_truncation_finds_the_largest_timestamp_left_near_its_end(new_partition_dir, largest_at):
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    for offset in range(2_000):
        put(log, PAIR, timestamp={largest_at: 5_000, 1_950: 9_000}.get(offset, 1_000))
    partition_dir.fs.read = 0
    log.segments.last.truncate_to(1_950, 0)
    assert partition_dir.fs.read < 60_000
    assert log.segments.last.max_timestamp == (5_000 if largest_at < 1_950 else 1_000)
