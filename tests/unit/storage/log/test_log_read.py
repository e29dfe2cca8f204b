"""Byte limits of a log, also across segments with the gaps that compaction leaves."""

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from tests.support.logs import PartitionDir, append, batch, records

SIZE = len(batch("v")[1])


@pytest.fixture
def log(tmp_path) -> Log:
    """Segments with the offsets [0, 1], none, [20] and [30, 31, 32]."""
    log = PartitionDir(str(tmp_path)).open()
    for base_offset, offsets in ((0, (0, 1)), (10, ()), (15, (20,)), (30, (30, 31, 32))):
        log.roll(base_offset=base_offset)
        if not log.files.active.exists:
            log.files.active.create()
        for offset in offsets:
            log.append_as_follower(batch("v", base_offset=offset)[1])
    assert [segment.size // SIZE for segment in log.segments] == [2, 0, 1, 3]
    return log


@pytest.mark.parametrize(
    ("offset", "bound", "offsets", "in_older_segment"),
    [
        (1, 33, [1], True),
        (2, 33, [20], True),
        (12, 33, [20], True),
        (21, 33, [30, 31, 32], False),
        (21, 32, [30, 31], False),
        (2, 30, [20], True),
        # An open transaction holds the last stable offset in an older segment.
        (0, 1, [0], False),
        (2, 21, [20], False),
        (2, 20, [], False),
        (21, 30, [], False),
    ],
)
def test_a_read_skips_gaps_and_reports_what_is_available(
    log: Log, offset: int, bound: int, offsets: list[int], in_older_segment: bool
) -> None:
    assert [each.offset for each in records(log.read(offset, 1 << 20, bound).view())] == offsets
    left_out = log.read(offset, SIZE - 1, bound, min_one=False)
    assert left_out.empty
    assert left_out.available == len(offsets) * SIZE
    assert left_out.in_older_segment == in_older_segment


def test_a_read_does_not_search_segments_past_its_bound(log: Log, monkeypatch) -> None:
    searched, find_position = set(), Segment.find_position

    def recorded(segment: Segment, offset: int) -> int:
        searched.add(segment.base_offset)
        return find_position(segment, offset)

    monkeypatch.setattr(Segment, "find_position", recorded)
    assert log.read(2, 1 << 20, 5).empty
    assert searched == {0}


@pytest.mark.parametrize("clean", [True, False])
def test_a_large_batch_is_not_cut_after_a_restart(tmp_path, clean: bool) -> None:
    partition_dir = PartitionDir(str(tmp_path))
    log = partition_dir.open()
    for value in ("v", "v" * 10_000, "v"):
        append(log, value)
    assert log.read(1, 1000, 3, min_one=False).empty
    log.close()
    log = partition_dir.open(clean=clean, recovery_point=3)
    append(log, "v")
    assert log.read(1, 1000, 4, min_one=False).empty
    assert log.read(1, 1000, 4).size > 10_000


def test_the_segment_size_is_checked_before_the_sequence(tmp_path) -> None:
    log = PartitionDir(str(tmp_path), segment_bytes=1 << 20).open()
    append(log, "v", producer_id=1, producer_epoch=0, base_sequence=0)
    with pytest.raises(KafkaError) as raised:
        append(log, bytes(1 << 20), producer_id=1, producer_epoch=0, base_sequence=5)
    assert raised.value.code is ErrorCode.RECORD_LIST_TOO_LARGE
