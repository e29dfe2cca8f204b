"""The notes of a compacted log reveal vanished segments, and never mark a healthy log."""

from pathlib import Path

import pytest

from tests.support.logs import PartitionDir
from tests.unit.storage.cleaner_support import put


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
