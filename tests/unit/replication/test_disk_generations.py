"""The rules that compare a log directory with ZooKeeper, also for what 1.0.0 has stored."""

from types import SimpleNamespace

import pytest

from kavka.replication import znodes
from kavka.replication.stale_disks.change_counts import NO_COUNTS, is_known, with_counts
from kavka.replication.stale_disks.disk_history import has_latest_generation
from kavka.replication.znodes import DirectoryRecord
from kavka.storage.directories import meta
from kavka.storage.fs import FileSystem

A, B, C = range(meta.LOWEST_GENERATION, meta.LOWEST_GENERATION + 3)


def directory(change_count, counted_in):
    return SimpleNamespace(change_count=change_count, counted_in=counted_in)


@pytest.mark.parametrize(
    ("history", "generations", "is_latest"),
    [
        ({"/data": B}, (B,), True),
        ({"/data": B}, (A, B), True),
        ({"/data": B}, (C, A), False),
        ({"/old": A, "/more": B}, (A,), True),
        ({"/data": 0, "/more": B}, (), False),
        ({"/data": 7}, (7,), True),
        ({"/data": 7}, (A, 7), True),
        ({"/old": 7}, (7,), True),
        ({"/data": 5, "/more": 7}, (5,), True),
        ({"/data": 7, "/more": 5}, (5,), False),
        ({"/data": A, "/more": 7}, (7,), False),
    ],
)
def test_a_history_vouches_only_for_its_generations(history, generations, is_latest):
    records = {path: DirectoryRecord(each) for path, each in history.items()}
    assert has_latest_generation(records, "/data", generations) == is_latest


def test_a_count_is_compared_within_its_generation():
    stored = with_counts(with_counts(NO_COUNTS, "c", {A: 5}), "c", {B: 50})
    assert is_known(directory(5, A), stored) and is_known(directory(0, 0), stored)
    assert not is_known(directory(6, A), stored) and not is_known(directory(1, C), stored)


def test_only_the_latest_generations_are_kept():
    stored = NO_COUNTS
    for count in range(1, 601):
        stored = with_counts(stored, "c", {C + 1000 - count: count})
    stored = with_counts(stored, "c", {A: 3})  # by a rejoin
    assert sorted(stored.by_generation.values()) == [3, *range(102, 601)]
    assert stored.latest == 600
    assert znodes.decode_change_count("", znodes.encode_change_count(stored)) == stored


def test_the_count_of_the_last_release_ends_where_the_upgrade_began(tmp_path):
    (tmp_path / meta.CHANGE_COUNT).write_bytes(b"9 1 c")
    assert meta.read_change_count(FileSystem(), str(tmp_path), meta.Meta(1, "c")) == (9, 0)
    stored = znodes.decode_change_count("", b'{"version":1,"cluster_id":"c","count":9}')
    stored = with_counts(stored, "c", {A: 50})
    assert is_known(directory(9, 0), stored) and not is_known(directory(10, 0), stored)


def test_the_generations_of_a_directory_fit_into_one_sector(tmp_path):
    generations = tuple(range(A, A + 100))
    meta.write_generations(FileSystem(), str(tmp_path), generations, "m" * 100)
    assert meta.read_generations(FileSystem(), str(tmp_path)) == (generations[:16], "m" * 100)
    assert (tmp_path / meta.GENERATION).stat().st_size <= 512
