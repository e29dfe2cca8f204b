"""A fetched batch that starts before the follower's log end resets only a log without records."""

import pytest

from kavka.replication.fetching.followed_partitions import _accept_overlap
from tests.support.logs import PartitionDir, append, batch, read_values


@pytest.mark.parametrize(("leader_start", "kept"), [(1, {0: "a", 1: "b"}), (2, {})])
def test_records_stay_unless_the_leader_has_deleted_them_all(tmp_path, leader_start, kept):
    log = PartitionDir(str(tmp_path)).open()
    append(log, "a", "b")
    _, fetched = batch("b", "c", base_offset=1)
    assert _accept_overlap(log, fetched, leader_start)
    assert read_values(log) == kept
