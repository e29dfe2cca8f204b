"""Compaction can remove an expired producer's last batch, and keep an earlier one.

A replay or a copy of the log then brings the producer back with an outdated sequence.
"""

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.log.truncation import truncate
from tests.support.logs import DAY_MS, PartitionDir
from tests.unit.storage.cleaner_support import Cleaning, put, raw

PRODUCER = 7


def send(log, key, sequence, *, age_ms=0, epoch=0, **fields):
    producer = {"producer_id": PRODUCER, "producer_epoch": epoch, "base_sequence": sequence}
    return put(log, (key, b"1"), timestamp=log.clock.wall_ms() - age_ms, **producer, **fields)


def compacted(tmp_path, *, age_ms=DAY_MS):
    """Return a cleaner whose log has kept sequence 0, and lost sequence 1 if that has expired."""
    cleaning = Cleaning(PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",)))
    log = cleaning.log
    send(log, b"kept", 0, age_ms=age_ms)
    send(log, b"replaced", 1, age_ms=age_ms)
    log.producers.remove_expired(log.clock.wall_ms())
    put(log, (b"replaced", b"2"))
    log.roll()
    put(log, (b"last", b"1"))
    assert cleaning.clean()
    log.flush()
    return cleaning


def lose_snapshots(log):
    for offset in log.producers.snapshots.offsets():
        log.producers.snapshots.delete(offset)


def after_power_loss(cleaning):
    lose_snapshots(cleaning.log)
    return cleaning.partition_dir.open(clean=False)


def after_truncation(cleaning):
    log = cleaning.log
    lose_snapshots(log)
    truncate(log, log.log_end_offset - 1)
    return log


def new_replica(cleaning):
    source = cleaning.log
    log = PartitionDir(f"{source.directory}-copy", cleanup_policy=("compact",)).open()
    log.bounds.begin_copy(source.bounds.value, sync=False)
    log.append_as_follower(memoryview(raw(source)))
    return log


def assert_out_of_order(log, sequence, **fields):
    with pytest.raises(KafkaError) as raised:
        send(log, b"next", sequence, **fields)
    assert raised.value.code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


@pytest.mark.parametrize("rebuild", [after_power_loss, after_truncation, new_replica])
def test_an_expired_producer_continues_its_sequence(tmp_path, rebuild):
    log = rebuild(compacted(tmp_path))
    assert log.producers.get(PRODUCER).last_sequence == 0
    assert not send(log, b"next", 2).duplicate
    assert send(log, b"next", 2).duplicate
    assert_out_of_order(log, 4)


def test_a_retry_of_the_remaining_batch_is_still_a_duplicate(tmp_path):
    log = after_power_loss(compacted(tmp_path))
    assert send(log, b"kept", 0).duplicate


def test_a_producer_that_has_not_expired_may_leave_no_gap(tmp_path):
    assert_out_of_order(after_power_loss(compacted(tmp_path, age_ms=0)), 3)


def test_old_timestamps_permit_no_gap_after_the_compacted_part(tmp_path):
    log = compacted(tmp_path).log
    send(log, b"backfilled", 2, age_ms=DAY_MS)
    assert_out_of_order(log, 4)


def test_old_timestamps_permit_no_gap_without_compaction(tmp_path):
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    send(log, b"backfilled", 0, age_ms=DAY_MS)
    put(log, (b"other", b"1"))
    log.roll()
    assert_out_of_order(log, 2)


def test_a_transaction_with_a_new_epoch_still_starts_at_sequence_0(tmp_path):
    assert_out_of_order(after_power_loss(compacted(tmp_path)), 1, epoch=1, transactional=True)
