"""The notes of a compacted log reveal vanished segments, and never mark a healthy log."""

from pathlib import Path

import pytest

from kavka.storage.log.truncation import truncate, truncate_fully
from tests.support.logs import PartitionDir, batch, topic_config
from tests.unit.storage.cleaner_support import Cleaning, put


@pytest.fixture
def home(tmp_path):
    return PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",))


def fill(log, keys):
    """Write a segment with one record for each key."""
    for key in keys:
        put(log, (key.encode(), b"value"))
        log.roll()
    return log


def remove(home, pattern):
    for path in Path(home.directory).glob(pattern):
        path.unlink()


def remove_segment(home, base_offset):
    remove(home, f"{base_offset:020}.*")


def start_kafka(home):
    remove(home, "*.deleted")


def damaged_offsets(home):
    log = home.open()
    log.close()
    return [(each.base_offset, each.last_offset) for one in log.segments for each in one.damage]


def test_kafka_may_delete_the_first_segment(home):
    fill(home.open(), "abc").close()
    start_kafka(home)
    remove(home, "leader-epoch-checkpoint")  # as Kafka does for a topic in an old format
    remove_segment(home, 0)
    assert damaged_offsets(home) == []


def test_kafka_may_compact_without_a_checkpoint(home):
    fill(home.open(), "abbcd").close()
    start_kafka(home)
    remove_segment(home, 1)
    for _ in range(2):
        assert damaged_offsets(home) == []
    remove_segment(home, 3)
    assert damaged_offsets(home) == [(3, 3)]


@pytest.mark.parametrize("history", ["new", "cleaned", "truncated", "emptied"])
def test_a_segment_that_compaction_has_not_reached_is_missed(home, history):
    log = fill(home.open(), "aaaa")
    if history != "new":
        assert Cleaning(home, log).clean()
    if history == "truncated":
        truncate(log, 0)
    elif history == "emptied":
        truncate_fully(log, 0)
    lost = fill(log, "bcd").log_end_offset - 2
    log.close()
    remove_segment(home, lost)
    remove(home, "*.snapshot")
    for _ in range(2):
        assert damaged_offsets(home) == [(lost, lost)]


def test_the_cleaner_needs_no_checkpoint_to_explain_its_gaps(home):
    home.config = topic_config(cleanup_policy=("compact",), segment_bytes=100)
    log = fill(home.open(), "abbc")
    assert Cleaning(home, log).clean()
    assert not log.segments[1].size
    log.close()
    assert damaged_offsets(home) == []


def test_a_copy_tells_the_gaps_of_its_leader_from_a_loss(home):
    log = home.open()
    for offsets in ([0], [5, 7], [8], [9]):
        log.roll(base_offset=offsets[0])
        for offset in offsets:
            log.append_as_follower(batch("value", base_offset=offset)[1])
    log.close()
    assert damaged_offsets(home) == []
    remove_segment(home, 8)
    assert damaged_offsets(home) == [(8, 8)]
