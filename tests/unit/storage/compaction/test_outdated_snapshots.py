"""A snapshot or savepoint can list a transaction that compaction has removed with its marker."""

from pathlib import Path

import pytest

from kavka.storage.log.deletion import delete_oldest
from kavka.storage.log.queries import aborted_transactions
from kavka.storage.log.truncation import prepare_truncation, truncate
from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import Cleaning, end_transaction, headers, put, raw

PRODUCER = 7
LARGE = b"x" * 600  # two segments with such a value are never merged


@pytest.fixture
def cleaning(tmp_path):
    """A compacted log whose first segment ends during the transaction that begins at offset 1."""
    settings = {"cleanup_policy": ("compact",), "delete_retention_ms": 0, "segment_bytes": 1300}
    cleaning = Cleaning(PartitionDir(str(tmp_path / "orders-0"), **settings))
    put(cleaning.log, (b"a", LARGE))
    write_in_transaction(cleaning.log)
    put(cleaning.log, (b"b", b"1"))
    cleaning.log.roll()
    put(cleaning.log, (b"c", LARGE))
    return cleaning


def write_in_transaction(log, sequence=0):
    producer = {"producer_id": PRODUCER, "producer_epoch": 0, "base_sequence": sequence}
    return put(log, (b"key", b"1"), transactional=True, **producer).first_offset


def remove_transaction(cleaning, *, commit=True):
    """End the transaction, and compact the log until the marker is gone."""
    log = cleaning.log
    end_transaction(log, PRODUCER, commit=commit)
    log.producers.remove_expired(2**60)
    for _ in range(4):
        put(log, (b"key", b"2"))
        log.roll()
        assert cleaning.clean()
    assert not any(each.is_control for each in headers(raw(log)))
    log.flush()


def after_kill(cleaning):
    log = cleaning.partition_dir.open(clean=False, recovery_point=cleaning.log.recovery_point)
    log.advance_high_watermark(log.log_end_offset)
    return log


@pytest.mark.parametrize("commit", [True, False])
def test_a_kill_does_not_reopen_the_transaction(cleaning, commit):
    remove_transaction(cleaning, commit=commit)
    log = after_kill(cleaning)
    assert log.last_stable_offset == log.log_end_offset
    assert log.producers.get(PRODUCER) is None
    assert not log.is_damaged


def test_a_transaction_whose_records_retention_has_deleted_is_not_reopened(cleaning):
    delete_oldest(cleaning.log, 1, "retention")
    remove_transaction(cleaning)
    log = after_kill(cleaning)
    assert log.last_stable_offset == log.log_end_offset


@pytest.mark.parametrize("has_records_left", [True, False])
def test_a_start_ends_an_open_transaction_only_if_all_its_records_are_deleted(
    tmp_path, has_records_left
):
    directory = PartitionDir(str(tmp_path / "uncompacted-0"))
    log = directory.open()
    write_in_transaction(log)
    log.roll()
    put(log, (b"a", b"1"))
    if has_records_left:
        write_in_transaction(log, sequence=1)
    delete_oldest(log, 1, "retention")
    assert log.last_stable_offset == log.log_start_offset  # as in Kafka
    log.close()
    log = directory.open()
    log.advance_high_watermark(log.log_end_offset)
    assert (log.last_stable_offset < log.log_end_offset) == has_records_left

    later = write_in_transaction(log, sequence=1 + has_records_left)
    end_transaction(log, PRODUCER, commit=False)
    (aborted,) = aborted_transactions(log, later, log.read(later, 1000, log.log_end_offset))
    assert aborted.first_offset <= later


def test_it_is_not_reopened_after_a_change_of_the_policy(cleaning):
    remove_transaction(cleaning)
    cleaning.partition_dir = PartitionDir(cleaning.log.directory)
    log = after_kill(cleaning)
    assert log.last_stable_offset == log.log_end_offset


def test_the_producers_next_transaction_keeps_its_own_start(cleaning):
    remove_transaction(cleaning)
    first = write_in_transaction(cleaning.log, sequence=1)
    end_transaction(cleaning.log, PRODUCER, commit=False)
    log = after_kill(cleaning)
    (aborted,) = aborted_transactions(log, first, log.read(first, 1000, log.log_end_offset))
    assert aborted.first_offset == first


@pytest.mark.parametrize("is_prepared", [True, False])
def test_a_truncation_does_not_reopen_it(cleaning, is_prepared):
    remove_transaction(cleaning)
    log = cleaning.log
    first = write_in_transaction(log, sequence=1)
    last = put(log, (b"d", b"1")).first_offset
    snapshots = log.producers.snapshots
    for offset in snapshots.offsets():  # a power loss may take any of them
        if offset > log.segments[1].base_offset:
            snapshots.delete(offset)
    if is_prepared:
        list(prepare_truncation(log, last))
    truncate(log, last)
    assert [*log.producers.open_transactions()] == [(first, PRODUCER)]


def test_a_restart_ends_a_transaction_that_an_earlier_release_has_reopened(cleaning):
    log, snapshots = cleaning.log, cleaning.log.producers.snapshots
    outdated = Path(snapshots.path(log.segments[1].base_offset)).read_bytes()
    remove_transaction(cleaning)
    log.close()
    snapshots.write(log.log_end_offset, outdated)
    assert not cleaning.partition_dir.open().producers.open_transactions()


def test_an_open_transaction_stays_open(cleaning):
    cleaning.log.flush()
    assert after_kill(cleaning).last_stable_offset == 1


def test_no_damage_to_its_batch_header_ends_an_open_transaction(cleaning):
    before, batch, *_ = headers(raw(cleaning.log))
    cleaning.log.close()
    directory, segment = Path(cleaning.log.directory), Path(cleaning.log.segments.first.path)
    intact = {each: each.read_bytes() for each in directory.iterdir()}
    for position in range(before.size, before.size + batch.size):
        damaged = bytearray(intact[segment])
        damaged[position] ^= 1
        for each in directory.iterdir():
            each.unlink()
        for each, data in (intact | {segment: damaged}).items():
            each.write_bytes(data)
        producers = cleaning.partition_dir.open().producers
        assert producers.is_in_transaction(PRODUCER, 0), position
