"""Tombstones and markers expire by the delete horizon that their first cleaning sets (KIP-534)."""

import pytest

from kavka.protocol.records.batch import LOG_APPEND_TIME, Record, build_batch, read_header
from kavka.storage.compaction import rewrite
from kavka.storage.encryption.keys import Key
from tests.support.logs import (
    PartitionDir,
    max_timestamp_offset,
    offset_for_timestamp,
    records,
    topic_config,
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

RETENTION = 30_000  # ms


def new_cleaning(tmp_path, name="orders-0", **settings):
    settings = {"cleanup_policy": ("compact",), "delete_retention_ms": RETENTION, **settings}
    return Cleaning(PartitionDir(str(tmp_path / name), **settings))


def clean_after(partition_dir, ms):
    """Move the clock, make the log dirty and clean it, with file times that are far apart."""
    partition_dir.partition_dir.clock.advance(ms / 1000)
    partition_dir.log.roll()
    put(partition_dir.log, (b"other", b"x"))
    partition_dir.log.roll()
    for number, segment in enumerate(partition_dir.log.segments[:-1]):
        partition_dir.partition_dir.fs.set_mtime(segment.path, 1_000 + number * 10 * RETENTION)
    assert partition_dir.clean()


def markers(log):
    return [header for header in headers(raw(log)) if header.is_control]


def test_a_tombstone_stays_for_the_retention_after_its_first_cleaning(tmp_path):
    cleaning = new_cleaning(tmp_path)
    put(cleaning.log, (b"a", b"1"))
    put(cleaning.log, (b"a", None))
    clean_after(cleaning, 10 * RETENTION)
    cleaned_at = cleaning.partition_dir.clock.wall_ms()
    assert 0 not in contents(cleaning.log)
    for ms in (1_000, RETENTION - 2_000):
        clean_after(cleaning, ms)
        assert contents(cleaning.log)[1] == (b"a", None)
        assert headers(raw(cleaning.log))[0].delete_horizon == cleaned_at + RETENTION
    clean_after(cleaning, 1_000)
    assert 1 not in contents(cleaning.log)


def test_the_horizon_survives_a_restart_and_reaches_a_follower(tmp_path):
    cleaning = new_cleaning(tmp_path)
    put(cleaning.log, (b"a", None), (b"b", b"1"))
    clean_after(cleaning, 0)
    follower = new_cleaning(tmp_path, "orders-1")
    follower.log.append_as_follower(memoryview(raw(cleaning.log)))
    cleaning.log.close()
    restarted = Cleaning(cleaning.partition_dir, cleaning.partition_dir.open(clean=False))
    for each in (restarted, follower):
        clean_after(each, RETENTION - 1_000)
        assert contents(each.log)[0] == (b"a", None)
        clean_after(each, 1_000)
        assert min(contents(each.log)) == 1


def test_a_tombstone_that_was_cleaned_without_a_horizon_gets_the_full_retention(tmp_path):
    cleaning = new_cleaning(tmp_path)
    put(cleaning.log, (b"a", None))
    cleaning.log.roll()
    put(cleaning.log, (b"b", b"1"))
    cleaning.logs.checkpoint = 2  # as earlier releases left it
    clean_after(cleaning, 10 * RETENTION)
    assert contents(cleaning.log)[0] == (b"a", None)
    clean_after(cleaning, RETENTION)
    assert 0 not in contents(cleaning.log)


@pytest.mark.parametrize("codec", range(5))
@pytest.mark.parametrize("timestamp_type", [0, LOG_APPEND_TIME])
def test_setting_the_horizon_changes_no_record(tmp_path, codec, timestamp_type):
    cleaning = new_cleaning(tmp_path)
    written = [
        Record(0, 5_000, b"a", b"v" * 200, (("h", b"1"),)),
        Record(1, -1, b"b", None),
        Record(2, 2**62, b"c", b""),
        Record(3, 7_000, b"d", b"v" * 53),  # its length needs a second byte afterwards
    ]
    data = bytearray(
        build_batch(written, base_offset=0, codec=codec, timestamp_type=timestamp_type)
    )
    cleaning.log.append_as_leader([(read_header(data), memoryview(data))], 0)
    cleaning.log.advance_high_watermark(4)
    cleaning.log.roll()

    def seen():
        log = cleaning.log
        return [*records(raw(log))], offset_for_timestamp(log, 6_000), max_timestamp_offset(log)

    before = seen()
    assert cleaning.clean()
    [header] = headers(raw(cleaning.log))
    assert header.delete_horizon == cleaning.partition_dir.clock.wall_ms() + RETENTION
    assert (header.codec, header.max_timestamp) == (codec, 2**62)
    assert seen() == before


def test_an_encrypted_tombstone_expires_by_its_horizon(tmp_path):
    settings = {"cleanup_policy": ("compact",), "delete_retention_ms": RETENTION}
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), encryption_enable=True, **settings)
    partition_dir.keys.add((Key(b"k" * 32),))
    cleaning = Cleaning(partition_dir)
    put(cleaning.log, (b"a", None))
    for ms in (0, RETENTION - 1_000):
        clean_after(cleaning, ms)
        assert cleaning.log.segments.first.key_id
        assert next(iter(records(raw(cleaning.log)))) == Record(0, 1_000, b"a", None)
    clean_after(cleaning, 1_000)
    assert 0 not in contents(cleaning.log)


def test_a_batch_without_tombstones_is_copied_unchanged(tmp_path):
    cleaning = new_cleaning(tmp_path)
    put(cleaning.log, (b"a", b"1"), (b"b", b""))
    cleaning.log.roll()
    before = raw(cleaning.log)
    assert cleaning.clean()
    assert raw(cleaning.log) == before


def test_the_longest_retention_keeps_tombstones_forever(tmp_path):
    cleaning = new_cleaning(tmp_path, delete_retention_ms=2**63 - 1)
    put(cleaning.log, (b"a", None))
    for _ in range(3):
        clean_after(cleaning, 10 * RETENTION)
    assert next(iter(records(raw(cleaning.log)))) == Record(0, 1_000, b"a", None)


def test_a_tombstone_beyond_a_full_key_map_gets_no_horizon(tmp_path):
    """The value that it deletes is still there, so its retention has not begun."""
    partition_dir = PartitionDir(
        str(tmp_path / "orders-0"), cleanup_policy=("compact",), delete_retention_ms=0
    )
    cleaning = Cleaning(
        partition_dir, log_cleaner_io_buffer_load_factor="0.01"
    )  # two keys in each pass
    put(cleaning.log, (b"a", b"1"))
    put(cleaning.log, (b"b", b"1"), (b"c", b"1"), (b"a", None))
    cleaning.log.roll()
    while 0 in contents(cleaning.log):
        assert headers(raw(cleaning.log))[-1].delete_horizon is None
        assert cleaning.clean()
    assert contents(cleaning.log)[3] == (b"a", None)


def test_horizons_do_not_grow_a_segment_beyond_what_an_index_can_address(tmp_path, monkeypatch):
    cleaning = new_cleaning(tmp_path)
    for number in range(10):
        put(cleaning.log, (b"%d" % number, None))
    cleaning.log.roll()
    limit = cleaning.log.size + 12
    monkeypatch.setattr(rewrite, "_SEGMENT_BYTES_MAX", limit)
    assert cleaning.clean()
    assert len(contents(cleaning.log)) == 10
    assert limit - 12 < cleaning.log.size <= limit


def test_encryption_does_not_grow_a_segment_beyond_what_an_index_can_address(tmp_path, monkeypatch):
    cleaning = new_cleaning(tmp_path)
    for number in range(10):
        put(cleaning.log, (b"%d" % number, b"value"))
    cleaning.log.roll()
    cleaning.partition_dir.keys.add((Key(b"k" * 32),))
    cleaning.log.update_config(topic_config(cleanup_policy=("compact",), encryption_enable=True))
    limit = cleaning.log.size + 12
    monkeypatch.setattr(rewrite, "_SEGMENT_BYTES_MAX", limit)
    assert cleaning.clean()
    assert len(contents(cleaning.log)) == 10
    assert cleaning.log.size <= limit


@pytest.mark.parametrize("commit", [True, False])
def test_a_marker_stays_for_the_retention_after_its_records_are_gone(tmp_path, commit):
    cleaning = new_cleaning(tmp_path)
    producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
    put(cleaning.log, (b"a", b"1"), transactional=True, **producer)
    end_transaction(cleaning.log, 7, commit=commit)
    put(cleaning.log, (b"a", b"2"))
    cleaning.log.producers.remove_expired(2**60)
    clean_after(cleaning, 0)  # removes the record
    assert [marker.delete_horizon for marker in markers(cleaning.log)] == [None]
    clean_after(cleaning, 10 * RETENTION)
    horizon = cleaning.partition_dir.clock.wall_ms() + RETENTION
    clean_after(cleaning, RETENTION - 1_000)
    [marker] = markers(cleaning.log)
    assert (marker.delete_horizon, marker.max_timestamp) == (horizon, 1_000)
    clean_after(cleaning, 1_000)
    assert markers(cleaning.log) == []


def test_the_last_batch_of_a_cleaning_stays_so_that_consumers_reach_the_next_segment(tmp_path):
    cleaning = new_cleaning(tmp_path, delete_retention_ms=0)
    put(cleaning.log, (b"a", b"1"))
    put(cleaning.log, (b"b", None), delete_horizon=5)  # as a follower receives it
    cleaning.log.roll()
    put(cleaning.log, (b"c", b"1"))
    assert cleaning.clean()
    assert [header.records_count for header in headers(raw(cleaning.log))] == [1, 0, 1]
    clean_after(cleaning, 0)
    assert [header.base_offset for header in headers(raw(cleaning.log))] == [0, 2, 3]


@pytest.mark.parametrize("last", [(b"a", None), (None, b"no key")])
def test_the_last_record_stays_until_another_follows(tmp_path, last):
    cleaning = new_cleaning(tmp_path, max_compaction_lag_ms=1)
    put(cleaning.log, (b"a", b"1"), (b"b", b"1"))
    put(cleaning.log, (b"a", None), (b"b", None), last, delete_horizon=5)
    cleaning.log.roll()
    assert cleaning.clean()
    assert contents(cleaning.log) == {4: last}
    assert cleaning.log.bounds.value.purged_to == 4, "a follower at offset 4 has missed nothing"
    assert not cleaning.clean(), "no further pass is due"
    clean_after(cleaning, 0)
    assert [*contents(cleaning.log)] == [5]


@pytest.mark.parametrize("later", ["unreplicated", "uncommitted"])
def test_a_record_that_consumers_cannot_read_yet_does_not_free_the_last_tombstone(tmp_path, later):
    cleaning = new_cleaning(tmp_path)
    put(cleaning.log, (b"a", None), delete_horizon=5)
    cleaning.log.roll()
    if later == "unreplicated":
        cleaning.log.append_as_leader([keyed_batch((b"b", b"1"))], 0)
    else:
        producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
        put(cleaning.log, (b"b", b"1"), transactional=True, **producer)
    assert cleaning.clean()
    assert contents(cleaning.log)[0] == (b"a", None)
