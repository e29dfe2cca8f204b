"""A log is overcompacted if a truncation removes a marker on which compaction has relied."""

from itertools import islice

import pytest

from kavka.storage.log.truncation import prepare_truncation, truncate_diverged
from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import Cleaning, end_transaction, put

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
