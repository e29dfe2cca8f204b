"""A producer that sends old timestamps, as a backfill does, is active and may have to retry."""

import pytest

from kavka.storage.log.truncation import prepare_truncation, truncate
from tests.support.logs import DAY_MS, PartitionDir, append, read_values


def backfill(log, sequence):
    timestamp = log.clock.wall_ms() - 30 * DAY_MS
    fields = {"producer_id": 1, "producer_epoch": 0, "base_sequence": sequence}
    append(log, str(sequence), timestamp=timestamp, **fields)


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_retry_after_a_restart_is_not_stored_again(tmp_path, is_clean):
    partition = PartitionDir(str(tmp_path))
    log = partition.open()
    backfill(log, 0)
    log.roll()
    log.flush()
    log.close()
    log = partition.open(clean=is_clean, recovery_point=1)
    backfill(log, 0)
    assert [*read_values(log).values()] == ["0"]


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_retry_after_a_truncation_is_not_stored_again(tmp_path, is_prepared):
    log = PartitionDir(str(tmp_path)).open()
    backfill(log, 0)
    log.roll()
    log.flush()
    append(log, "other", producer_id=2, producer_epoch=0, base_sequence=0)
    if is_prepared:
        for _ in prepare_truncation(log, 1):
            pass
    truncate(log, 1)
    backfill(log, 0)
    assert [*read_values(log).values()] == ["0"]
