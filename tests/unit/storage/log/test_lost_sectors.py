"""Zeroed sectors that end inside a batch's offset, which its CRC does not cover."""

import pytest

from tests.support.logs import PartitionDir, append
from tests.unit.storage.recovery_support import change


def damaged(tmp_path, zeroed: int, following: int) -> tuple[PartitionDir, int]:
    """Zero a log up to the first ``zeroed`` bytes of a batch, and return that batch's offset."""
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    while log.log_end_offset < 256 or (log.size + zeroed) % 512:
        append(log, "v")
    offset, end = log.log_end_offset, log.size + zeroed
    for _ in range(1 + following):
        append(log, "v")
    log.abandon()
    change(log.segments.last.path, 0, bytes(end))
    return home, offset


@pytest.mark.parametrize("following", [0, 3])
def test_unflushed_sectors_are_a_tear(tmp_path, following):
    home, _ = damaged(tmp_path, 9, following)
    log = home.open(clean=False)
    assert (log.log_end_offset, log.is_damaged) == (0, False)


@pytest.mark.parametrize(("zeroed", "is_intact"), [(6, True), (7, False), (9, False)])
def test_a_flushed_batch_is_not_served_at_a_wrong_offset(tmp_path, zeroed, is_intact):
    home, offset = damaged(tmp_path, zeroed, 3)
    (found,) = home.open(clean=False, recovery_point=offset + 4).segments.first.damage
    assert (found.base_offset, found.last_offset) == (0, offset - is_intact)
