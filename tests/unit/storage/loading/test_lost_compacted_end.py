"""A compacted segment's lost end, which must not pass for a gap that compaction has left."""

import os
from pathlib import Path

import pytest

from kavka.storage.loading.recovery import LogRecovery
from kavka.storage.log.damage import DAMAGE_FILE
from kavka.storage.log.segment_reader import MISSING_END
from tests.support.logs import PartitionDir, append
from tests.unit.storage.recovery_support import change

COUNT = 4


def filled(tmp_path, gap=0):
    """Return a closed log with a rolled segment, that segment's path, and a batch's size."""
    home = PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",))
    log = home.open()
    for _ in range(COUNT):
        append(log, "v" * 5_000)
    size = log.size // COUNT
    if gap:
        log.skip_to(COUNT + gap)
    else:
        log.roll()
    append(log, "v")
    log.close()
    for name in home.files():  # these would show that no cleaner has run, and what was flushed
        if name.startswith(("uncleaned-from", "segment-checkpoint")):
            Path(home.path(name)).unlink()
    return home, log.segments.first.path, size


def crash_in_recovery(home, monkeypatch):
    def crash(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(LogRecovery, "_settle_end", crash)
        home.open(recovery_point=COUNT + 1)


@pytest.mark.parametrize("follows_damage", [False, True])
@pytest.mark.parametrize("is_cut", [False, True], ids=["zeroed", "cut"])
def test_the_loss_is_known_after_a_crash_in_recovery(tmp_path, monkeypatch, is_cut, follows_damage):
    home, path, size = filled(tmp_path)
    if follows_damage:
        change(path, size + 100, b"!")
    if is_cut:
        os.truncate(path, 2 * size)
    else:
        change(path, 2 * size, bytes(2 * size))
    Path(path).with_suffix(".timeindex").unlink()  # so the start recovers the segment
    crash_in_recovery(home, monkeypatch)
    (found,) = home.open(recovery_point=COUNT + 1).segments.first.damage
    assert (found.last_offset, found.reason) == (COUNT - 1, MISSING_END)


def test_a_cut_leaves_the_outcome_of_transactions_known(tmp_path):
    home, path, size = filled(tmp_path)
    os.truncate(path, 2 * size + 100)
    (found,) = home.open(recovery_point=COUNT + 1).segments.first.damage
    assert (found.reason, found.unreplayed_from) == (MISSING_END, -1)


@pytest.mark.parametrize("gap", [0, 1])
def test_preallocated_zeros_are_no_loss(tmp_path, monkeypatch, gap):
    home, path, _ = filled(tmp_path, gap)
    os.truncate(path, 1 << 20)
    Path(path).with_suffix(".index").unlink()
    crash_in_recovery(home, monkeypatch)
    assert not home.files(DAMAGE_FILE)
    assert not home.open(recovery_point=COUNT + 1).is_damaged


def test_preallocated_zeros_are_not_set_aside_with_a_torn_batch(tmp_path):
    home, path, size = filled(tmp_path)
    os.truncate(path, 2 * size + 100)
    os.truncate(path, 1 << 20)
    assert home.open(clean=False, recovery_point=1).log_end_offset == 2
    kept = Path(home.directory).glob("truncated*/*")
    assert 0 < sum(each.stat().st_size for each in kept) < 2 * size


def test_a_swap_whose_end_is_zeroed_does_not_replace_its_source(tmp_path):
    home, path, size = filled(tmp_path)
    intact = Path(path).read_bytes()
    Path(f"{path}.swap").write_bytes(intact[:size] + bytes(size))
    assert not home.open(recovery_point=COUNT + 1).is_damaged
    assert Path(path).read_bytes() == intact


def test_such_a_swap_is_damaged_if_its_source_is_gone(tmp_path):
    home, path, size = filled(tmp_path)
    change(path, size, bytes(3 * size))
    for suffix in ".index", ".timeindex":
        Path(path).with_suffix(suffix).unlink()
    Path(path).rename(f"{path}.swap")
    (found,) = home.open(recovery_point=COUNT + 1).segments.first.damage
    assert (found.base_offset, found.last_offset) == (1, COUNT - 1)
