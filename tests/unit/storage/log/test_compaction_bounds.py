"""The file of a log's compaction bounds."""

import random

from kavka.storage.log.compaction_bounds import Bounds, StoredBounds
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
