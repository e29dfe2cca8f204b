"""A stored log end that lies where compaction has since removed the batches."""

from kavka.protocol.records.batch import Record, build_batch
from tests.support.logs import PartitionDir, append


def test_the_intact_batch_after_the_gap_is_not_taken_for_a_shifted_one(tmp_path):
    home = PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",))
    log = home.open()
    for offset in (0, 5):  # without the gap, the second batch would end at offset 2
        batch = build_batch([Record(offset, 1, b"key", b"value")], base_offset=offset)
        log.append_as_follower(memoryview(batch))
    log.roll()
    append(log, "value")
    log.abandon()
    log = home.open(clean=False, recovery_point=2)
    assert not log.is_damaged
    assert log.log_end_offset == 7
