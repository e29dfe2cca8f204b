"""Each case of what a restore gives and what pruning forgets."""

import pytest

from kavka.client.copy.manifest import Generation, Group, Snapshot, Topic
from kavka.client.copy.timeline import (
    GenerationFate,
    OffsetsFate,
    RestoredOffsets,
    RestorePoint,
    generation_fates,
    is_pruned,
    offsets_fate,
    restore_point,
    restored_offsets,
)

COMPLETE = {1: 100, 2: 200, 3: 300}
PRUNED = {2: 200, 3: 300}
CLOCK_SET_BACK = {1: 200, 2: 100, 3: 300}


@pytest.mark.parametrize(
    ("case", "snapshot", "times", "named", "until_ms"),
    [
        (RestorePoint.NAMED, 1, COMPLETE, 1, 250),
        (RestorePoint.LATEST, 3, PRUNED, None, None),
        (RestorePoint.BEFORE_TIME, 2, PRUNED, None, 200),
        (RestorePoint.BEFORE_TIME, 2, CLOCK_SET_BACK, None, 250),
        (RestorePoint.PRUNED, 3, PRUNED, None, 199),
        (RestorePoint.BEFORE_FIRST_RUN, 3, COMPLETE, None, 0),
    ],
)
def test_restore_point(case, snapshot, times, named, until_ms):
    assert restore_point(times, named, until_ms) == (case, snapshot)
    assert is_pruned(times, until_ms) is (case is RestorePoint.PRUNED)


@pytest.mark.parametrize(
    ("case", "point", "has_topic", "deleted", "exact"),
    [
        (RestoredOffsets.WITHOUT_TOPIC, RestorePoint.PRUNED, False, True, True),
        (RestoredOffsets.UNKNOWN, RestorePoint.PRUNED, True, True, True),
        (RestoredOffsets.DELETED, RestorePoint.LATEST, True, True, True),
        (RestoredOffsets.RESTORED, RestorePoint.LATEST, True, True, False),
        (RestoredOffsets.RESTORED, RestorePoint.NAMED, True, False, True),
    ],
)
def test_restored_offsets(case, point, has_topic, deleted, exact):
    found = restored_offsets(
        point, is_topic_restored=has_topic, were_deleted=deleted, is_exact=exact
    )
    assert found is case


@pytest.mark.parametrize(
    ("case", "listed_generation", "state", "last_copied"),
    [
        (GenerationFate.LIVE, 1, "live", 4),
        (GenerationFate.LIVE, 1, "excluded", 4),
        (GenerationFate.COPIED_SINCE, 1, "deleted", 5),
        (GenerationFate.GONE, 1, "deleted", 4),
        (GenerationFate.GONE, 2, "live", 4),
    ],
)
def test_pruning_of_a_generation(case, listed_generation, state, last_copied):
    oldest = Snapshot(5, topics={"orders": Topic(listed_generation, 4, 0, None, 1, {}, [], state)})
    generations = {1: Generation("orders", origin=0, snapshot=last_copied)}
    assert generation_fates(generations, oldest) == {1: case}


@pytest.mark.parametrize(
    ("case", "kept_topics", "deleted"),
    [
        (OffsetsFate.WITHOUT_TOPIC, [], {}),
        (OffsetsFate.DELETED, ["orders"], {"orders": 5}),
        (OffsetsFate.KEPT, ["orders"], {"orders": 6}),
        (OffsetsFate.KEPT, ["orders"], {}),
    ],
)
def test_pruning_of_offsets(case, kept_topics, deleted):
    group = Group(is_share=False, deleted=deleted)
    assert offsets_fate(group, "orders", kept_topics, Snapshot(5)) is case
