"""Reads of a compacted log that a follower copied, which has one index entry per fetch."""

import pytest

from kavka.storage.integrity import batch_reader
from kavka.storage.log.verification import confirm, screen_slice
from tests.support.logs import PartitionDir, batch
from tests.unit.storage.recovery_support import change

COUNT = 3_000


@pytest.fixture
def log(tmp_path):
    """A log with the even offsets, in batches of equal size, from a single fetch."""
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    data = b"".join(batch("v", base_offset=2 * number)[1] for number in range(COUNT))
    log.append_as_follower(memoryview(data))
    log.roll()
    return log


@pytest.fixture
def checksums(monkeypatch):
    calls, real = [], batch_reader.crc32c
    monkeypatch.setattr(batch_reader, "crc32c", lambda *given: calls.append(1) or real(*given))
    return calls


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("extra", [0, 40])
def test_a_gap_verifies_only_its_neighbours(log, checksums, extra, is_damaged):
    segment, size = log.segments.first, log.size // COUNT
    if is_damaged:
        change(segment.path, 5 * size + 65, b"!")
        segment.verify(10)
        checksums.clear()
    part = log.read(5_001, 100 * size + extra, log.log_end_offset)
    confirm(log, screen_slice(log, part).suspects)
    assert (part.position, len(segment.damage)) == (2_501 * size, is_damaged)
    assert len(checksums) <= 6


@pytest.mark.parametrize("damaged", [[2_500], [2_501], [2_499, 2_500]])
def test_a_damaged_neighbour_is_no_gap(log, damaged):
    segment, size = log.segments.first, log.size // COUNT
    for number in damaged:
        change(segment.path, number * size + 65, b"!")
    segment.find_position(5_001)
    assert [each[:2] for each in segment.damage] == [(damaged[0] * size, len(damaged) * size)]
