"""A fetched batch that starts before the follower's log end resets only a log without records."""

import pytest

from kavka.protocol.records.batch import HEADER_SIZE
from kavka.replication.fetching.followed_partitions import _accept_overlap
from tests.support.logs import PartitionDir, append, batch, read_values


@pytest.mark.parametrize(("leader_start", "kept"), [(1, {0: "a", 1: "b"}), (2, {})])
def test_records_stay_unless_the_leader_has_deleted_them_all(tmp_path, leader_start, kept):
    log = PartitionDir(str(tmp_path)).open()
    append(log, "a", "b")
    _, fetched = batch("b", "c", base_offset=1)
    assert _accept_overlap(log, fetched, leader_start)
    assert read_values(log) == kept


def test_a_batch_that_is_cut_off_inside_its_header_resets_no_log(tmp_path):
    """A Kafka leader cuts the records off at the fetch size."""
    log = PartitionDir(str(tmp_path)).open()
    append(log, "a", "b")
    _, fetched = batch("b", "c", base_offset=1)
    assert not _accept_overlap(log, fetched[: HEADER_SIZE - 1], 2)
    assert read_values(log) == {0: "a", 1: "b"}
