"""A move stalls when its follower has come no closer for 15 minutes."""

from unittest import mock

import pytest

from kavka.replication.replicas.move_progress import MoveProgress


def moving_partition():
    """Return a partition that broker 1 leads, and to which broker 2 is being added."""
    partition = mock.Mock(replicas=[2, 1], adding=1, remotes={2: mock.Mock(log_end_offset=0)})
    partition.isr.members = [1]
    partition.log.log_end_offset = 1000
    return partition


@pytest.mark.parametrize(
    ("copied", "written", "stalled"),
    [
        pytest.param(lambda minute: 2 * minute, 1, [], id="slow"),
        pytest.param(lambda minute: minute, 2, range(15, 40), id="falling behind"),
        pytest.param(lambda minute: min(minute, 10), 0, range(25, 40), id="stopping"),
        pytest.param(lambda minute: max(minute, 20), 0, range(15, 21), id="resuming"),
    ],
)
def test_in_which_minutes_a_partition_that_waits_its_turn_has_stalled(copied, written, stalled):
    progress, active, waiting = MoveProgress(), moving_partition(), moving_partition()
    for minute in range(40):
        active.log.log_end_offset += written
        active.remotes[2].log_end_offset = copied(minute)
        progress.sample([active, waiting], minute * 60)
        assert progress.expected_replicas(waiting) == (2 if minute in stalled else 1), minute


def test_a_further_move_is_no_setback():
    progress, first, second = MoveProgress(), moving_partition(), moving_partition()
    progress.sample([first], 0)
    first.remotes[2].log_end_offset = 500
    progress.sample([first, second], 900)
    assert progress.expected_replicas(first) == 1
