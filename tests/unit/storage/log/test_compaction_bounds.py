"""A log's compaction bounds: their file, and the effects of a truncation."""

import random

import pytest

from kavka.storage.log.compaction_bounds import Bounds, StoredBounds
from kavka.storage.log.truncation import truncate, truncate_diverged
from tests.support.logs import PartitionDir, append, topic_config
from tests.support.power_loss_fs import PowerLossFileSystem


def test_overcompaction_survives_a_power_loss_during_the_truncation():
    fs = PowerLossFileSystem()
    fs.mkdir("/t-0")
    fs.sync_dir("/")
    bounds = StoredBounds(fs, "/t-0")
    bounds.raise_to(Bounds(clean_to=30))
    bounds.note_overcompacted(15)
    bounds.truncate_to(15)
    for seed in range(20):
        loaded = StoredBounds(fs.crash(random.Random(seed)), "/t-0")
        loaded.load(15, 0, is_compacted=True)
        assert loaded.value.overcompacted_to == 15


def compacted_log(path):
    """Return a log with the offsets 0 to 5, which compaction has not reached yet."""
    log = PartitionDir(str(path), cleanup_policy=("compact",)).open()
    for value in "abcdef":
        append(log, value)
    return log


@pytest.mark.parametrize(("offset", "is_overcompacted"), [(3, True), (4, False)])
@pytest.mark.parametrize("evidence", ["an unfinished pass", "inherited bounds"])
def test_a_truncation_below_the_reach_of_compaction_overcompacts(
    tmp_path, evidence, offset, is_overcompacted
):
    log = compacted_log(tmp_path)
    if evidence == "an unfinished pass":
        log.files.allow_gaps_before(4)
    else:
        log.bounds.raise_to(Bounds(clean_to=4))
    truncate_diverged(log, offset)
    assert log.is_overcompacted == is_overcompacted


def test_the_bounds_do_not_cover_records_that_follow_a_truncation(tmp_path):
    log = compacted_log(tmp_path)
    log.bounds.raise_to(Bounds(purged_to=5, clean_to=5))
    truncate(log, 3)
    assert log.bounds.value == Bounds(purged_to=3, clean_to=3)


def test_gaps_do_not_make_a_log_overcompacted_that_was_never_compacted(tmp_path):
    home = PartitionDir(str(tmp_path))
    log = home.open()
    append(log, "a")
    append(log, "b")
    log.skip_to(10)
    append(log, "c")
    log.close()
    log = home.open(clean=False)
    truncate_diverged(log, 1)
    assert not log.is_overcompacted


@pytest.mark.parametrize("is_compacted_at_first", [True, False])
def test_a_log_that_awaits_its_first_compaction_is_complete_after_a_restart(
    tmp_path, is_compacted_at_first
):
    policy = "compact" if is_compacted_at_first else "delete"
    log = PartitionDir(str(tmp_path), cleanup_policy=(policy,)).open()
    append(log, "a")
    log.update_config(topic_config(cleanup_policy=("compact",)))
    loaded = StoredBounds(log.fs, log.directory)
    loaded.load(log.log_end_offset, 0, is_compacted=True)
    assert loaded.value.complete_from == 0
