"""The leader epochs that start in the offset gaps of a copy, through crashes and restarts."""

import pytest

from kavka.storage.checkpoints import EpochEntry, read_epochs
from tests.support.logs import PartitionDir, batch

EPOCHS = [EpochEntry(0, 0), EpochEntry(1, 2), EpochEntry(2, 4), EpochEntry(3, 8)]


@pytest.fixture(params=[100, 10_000], ids=["a segment per batch", "one segment"])
def directory(tmp_path, request):
    path = str(tmp_path / "orders-0")
    return PartitionDir(path, segment_bytes=request.param, cleanup_policy=("compact",))


@pytest.fixture
def log(directory):
    """A copy that has stored its source's epochs, and then appended the first batch."""
    log = directory.open()
    assert log.leader_epochs.expect(EPOCHS, 0)
    log.flush()
    copy(log, 0, epoch=0)
    return log


def copy(log, offset, epoch):
    log.append_as_follower(batch("value", base_offset=offset, leader_epoch=epoch)[1])


def assert_epochs_survive_a_crash(directory, log, expected):
    assert log.leader_epochs.entries() == expected
    log.abandon()
    recovered = directory.open(clean=False, recovery_point=0)
    assert recovered.leader_epochs.entries() == expected
    assert read_epochs(log.fs, log.leader_epochs.path) == expected


@pytest.mark.parametrize("is_flushed", [True, False])
def test_a_copy_adopts_the_epochs_that_it_has_passed(directory, log, is_flushed):
    copy(log, 6, epoch=2)
    if is_flushed:
        log.flush()
    assert_epochs_survive_a_crash(directory, log, EPOCHS[:3])


def test_one_flush_serves_the_whole_copy(directory, log):
    copy(log, 6, epoch=2)
    assert not log.leader_epochs.expect(EPOCHS[3:], log.log_end_offset)
    copy(log, 9, epoch=3)
    assert_epochs_survive_a_crash(directory, log, EPOCHS)


def test_a_gap_before_an_empty_segment_keeps_its_epochs(directory, log):
    log.skip_to(6)
    assert_epochs_survive_a_crash(directory, log, EPOCHS[:3])


def test_batches_overrule_expected_epochs(directory, log):
    copy(log, 2, epoch=0)
    copy(log, 6, epoch=1)
    assert_epochs_survive_a_crash(directory, log, [(0, 0), (1, 6)])


def test_epochs_out_of_order_are_ignored(directory, log):
    wrong = [(0, 1), (2, 3), (1, 4), (3, 2), (4, -1)]
    log.leader_epochs.expect(map(EpochEntry._make, wrong), 1)
    log.flush()
    copy(log, 6, epoch=5)
    assert_epochs_survive_a_crash(directory, log, [(0, 0), (2, 3), (5, 6)])


def test_the_comparison_with_a_new_leader_ends_the_expectation(log):
    log.leader_epochs.truncate_from_end(log.log_end_offset)
    copy(log, 6, epoch=5)
    assert log.leader_epochs.entries() == [(0, 0), (5, 6)]


def test_a_closed_log_has_no_epoch_beyond_its_end(log):
    log.close()
    assert read_epochs(log.fs, log.leader_epochs.path) == EPOCHS[:1]
