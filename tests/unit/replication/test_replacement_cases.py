"""Each case of whether a replica is copied again, how much of it, and what follows."""

from random import Random
from types import SimpleNamespace

import pytest

from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.replication.fetching.deletions import Continuation, continuation, inherit_bounds
from kavka.replication.fetching.reconciliation import OutOfRange, out_of_range
from kavka.replication.repair.decisions import (
    AfterReplacement,
    Rebuild,
    after_replacement,
    rebuild_case,
)
from kavka.storage.log.compaction_bounds import Bounds, StoredBounds
from kavka.storage.log.truncation import truncate
from tests.support.logs import PartitionDir, append
from tests.support.power_loss_fs import PowerLossFileSystem

PURGED = Bounds(purged_to=11)
UNKNOWN = Bounds(unknown_to=11)


@pytest.mark.parametrize(
    ("case", "hides_deletion", "size", "own", "source", "was_absent"),
    [
        (Continuation.EMPTY_LOG, False, 0, Bounds(), PURGED, True),
        (Continuation.SAME_BOUNDS, False, 1, PURGED, PURGED, True),
        (Continuation.GAP_AFTER_ABSENCE, True, 1, Bounds(), UNKNOWN, True),
        (Continuation.GAP_AFTER_ABSENCE, True, 1, Bounds(), PURGED, True),
        (Continuation.PURGED_GAP, True, 1, Bounds(), PURGED, False),
        (Continuation.NO_SUSPECT_GAP, False, 1, Bounds(), UNKNOWN, False),
        (Continuation.NO_SUSPECT_GAP, False, 1, Bounds(), Bounds(purged_to=10), True),
        (Continuation.NO_SUSPECT_GAP, False, 1, Bounds(clean_to=11), PURGED, False),
    ],
)
def test_records_that_skip_offset_ten(case, hides_deletion, size, own, source, was_absent):
    log = SimpleNamespace(size=size, log_end_offset=10, bounds=SimpleNamespace(value=own))
    records = memoryview(build_batch([Record(11, 0, b"key", b"value")], base_offset=11))
    assert continuation(log, records, source, was_absent=was_absent) is case
    assert case.hides_deletion is hides_deletion


def test_a_gap_that_begins_after_the_last_removed_deletion_needs_no_copy():
    log = SimpleNamespace(size=1, log_end_offset=10, bounds=SimpleNamespace(value=Bounds()))
    batches = [build_batch([Record(at, 0, b"key", b"value")], base_offset=at) for at in (10, 12)]
    records = memoryview(b"".join(batches))
    assert not continuation(log, records, PURGED, was_absent=False).hides_deletion


@pytest.mark.parametrize("seed", range(5))
def test_a_log_that_was_emptied_keeps_its_new_sources_bounds_through_a_power_loss(seed):
    """Its old bounds would claim that it has deletions which the source has removed."""
    fs = PowerLossFileSystem(lambda: 1_000)
    fs.mkdir("/data")
    fs.sync_dir("/")
    log = PartitionDir("/data/orders-0", fs, cleanup_policy=("compact",)).open()
    append(log, "old")
    log.bounds.save()
    truncate(log, 0)
    log.flush()
    records = memoryview(build_batch([Record(11, 0, b"key", b"value")], base_offset=11))
    inherit_bounds(log, records, PURGED)
    bounds = StoredBounds(fs.crash(Random(seed)), log.directory)
    bounds.load(12, 0, is_compacted=True)
    assert bounds.value.complete_from >= PURGED.complete_from


@pytest.mark.parametrize(
    ("case", "ours", "deleted_before"),
    [
        (OutOfRange.AHEAD, range(31), 0),
        (OutOfRange.IN_RANGE, range(30), 0),
        (OutOfRange.IN_RANGE, range(20), 0),
        (OutOfRange.HAS_LOST_RECORDS, range(19), 0),
        (OutOfRange.BEHIND, range(19), 19),
        (OutOfRange.BEHIND, range(19, 19), 0),
        (OutOfRange.BEHIND, range(19), 20),
    ],
)
def test_offset_out_of_range(case, ours, deleted_before):
    assert out_of_range(ours, range(20, 30), deleted_before) is case


@pytest.mark.parametrize(
    ("case", "is_whole", "outdated", "compacted", "exact"),
    [
        (Rebuild.OUTDATED, True, True, False, True),
        (Rebuild.NEVER_COMPACTED, False, False, False, False),
        (Rebuild.EXACT_COPIES, False, False, True, True),
        (Rebuild.COMPACTED, True, False, True, False),
    ],
)
def test_rebuild(case, is_whole, outdated, compacted, exact):
    found = rebuild_case(is_outdated=outdated, was_compacted=compacted, has_exact_copies=exact)
    assert (found, found.is_whole) == (case, is_whole)


@pytest.mark.parametrize(
    ("case", "fetches", "is_follower", "peer_lacks", "lacks_markers"),
    [
        (AfterReplacement.NOT_A_FOLLOWER, False, False, True, False),
        (AfterReplacement.NEEDS_NEW_START, True, True, True, True),
        (AfterReplacement.LACKS_MARKERS, False, True, False, True),
        (AfterReplacement.MAY_FOLLOW, True, True, False, False),
    ],
)
def test_after_replacement(case, fetches, is_follower, peer_lacks, lacks_markers):
    found = after_replacement(
        is_follower=is_follower, peer_lacks_batches=peer_lacks, lacks_markers=lacks_markers
    )
    assert (found, found.fetches) == (case, fetches)
