"""A log is overcompacted if a truncation removes a marker on which compaction has relied."""

from itertools import islice

import pytest

from kavka.storage.log.index import CorruptIndex
from kavka.storage.log.truncation import prepare_truncation, truncate_diverged
from kavka.storage.log.txn_index import TransactionIndex
from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import Cleaning, contents, end_transaction, put

PRODUCER = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0, "transactional": True}


@pytest.mark.parametrize("removes_marker", [True, False])
@pytest.mark.parametrize("abandoned_steps", [0, 1, 100])
def test_the_replay_for_an_abandoned_truncation_does_not_decide(
    tmp_path, abandoned_steps, removes_marker
):
    cleaning = Cleaning(PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",)))
    log = cleaning.log
    put(log, (b"key", b"old"))
    put(log, (b"key", b"new"), **PRODUCER)
    log.roll()
    earlier = put(log, (b"other", b"1")).first_offset
    put(log, (b"other", b"2"))
    marker = log.log_end_offset
    end_transaction(log, PRODUCER["producer_id"], commit=True)
    after_marker = put(log, (b"other", b"3")).first_offset
    assert cleaning.clean()

    list(islice(prepare_truncation(log, earlier), abandoned_steps))
    truncate_diverged(log, marker if removes_marker else after_marker)
    assert log.is_overcompacted == removes_marker


@pytest.mark.parametrize("removes_marker", [True, False])
def test_an_abort_marker_matters_although_its_records_and_snapshots_are_gone(
    tmp_path, removes_marker
):
    cleaning = Cleaning(PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",)))
    log = cleaning.log
    put(log, (b"key", b"old"))
    put(log, (b"key", b"aborted"), **PRODUCER)
    put(log, (b"other", b"1"))
    log.roll()
    put(log, (b"other", b"2"))
    marker = log.log_end_offset
    end_transaction(log, PRODUCER["producer_id"], commit=False)
    after_marker = put(log, (b"other", b"3")).first_offset
    log.producers.remove_expired(2**60)
    assert cleaning.clean()
    for offset in log.producers.snapshots.offsets():  # as after further rolls
        log.producers.snapshots.delete(offset)

    truncate_diverged(log, marker if removes_marker else after_marker)
    assert log.is_overcompacted == removes_marker


@pytest.mark.parametrize("has_snapshots", [True, False])
@pytest.mark.parametrize("value", [b"aborted", None])
def test_an_abort_marker_matters_after_a_crash_has_rebuilt_its_index(
    tmp_path, value, has_snapshots
):
    directory = PartitionDir(
        str(tmp_path / "orders-0"), cleanup_policy=("compact",), delete_retention_ms=0
    )
    cleaning = Cleaning(directory)
    log = cleaning.log
    put(log, (b"key", b"old"))
    put(log, (b"key", value), **PRODUCER)
    put(log, (b"other", b"1"))
    log.roll()
    marker = log.log_end_offset
    end_transaction(log, PRODUCER["producer_id"], commit=False)
    for _ in range(2):  # the second pass removes expired tombstones
        cleaning.logs.checkpoint = None
        assert cleaning.clean()
    log.flush()
    if not has_snapshots:
        for offset in log.producers.snapshots.offsets():
            log.producers.snapshots.delete(offset)

    log = directory.open(clean=False, recovery_point=marker)
    truncate_diverged(log, marker)
    assert log.is_overcompacted


def test_aborted_records_go_when_superseded_or_when_compaction_reaches_their_marker(tmp_path):
    cleaning = Cleaning(PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",)))
    log = cleaning.log
    put(log, (b"key", b"old"))
    put(log, (b"key", b"aborted"), (b"other", b"aborted"), **PRODUCER)
    put(log, (b"other", b"new"))
    log.roll()
    end_transaction(log, PRODUCER["producer_id"], commit=False)
    assert cleaning.clean()
    assert contents(log) == {0: (b"key", b"old"), 1: (b"key", b"aborted"), 3: (b"other", b"new")}

    log.roll()
    assert cleaning.clean()
    assert contents(log) == {0: (b"key", b"old"), 3: (b"other", b"new")}


@pytest.mark.parametrize("is_index_corrupt", [False, True])
def test_an_abort_beyond_compaction_matters_only_if_its_index_cannot_be_read(
    tmp_path, monkeypatch, is_index_corrupt
):
    def fail(*_):
        raise CorruptIndex

    cleaning = Cleaning(PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",)))
    log = cleaning.log
    put(log, (b"key", b"old"))
    put(log, (b"key", b"new"))
    log.roll()
    put(log, (b"key", b"aborted"), **PRODUCER)
    marker = log.log_end_offset
    end_transaction(log, PRODUCER["producer_id"], commit=False)
    assert cleaning.clean()
    if is_index_corrupt:
        monkeypatch.setattr(TransactionIndex, "collect", fail)

    truncate_diverged(log, marker)
    assert log.is_overcompacted == is_index_corrupt
