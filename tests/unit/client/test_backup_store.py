"""The resources that a backup holds for its unsynced files, and who may read it."""

from pathlib import Path

import psutil
import pytest

from kavka.client.copy.manifest import Manifest
from kavka.client.copy.store import Store, locked
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.runtime import platform

pytestmark = pytest.mark.skipif(not platform.HAS_PROC, reason="finds the pins in /proc")

PARTITIONS = 20


def write_twice(store):
    for index in range(PARTITIONS):
        segments = []
        for offset in range(2):
            batch = build_batch([Record(offset, 0, None, b"x")], base_offset=offset)
            store.write(TopicPartition("t", index), segments, bytearray(batch), 1 << 20)


def pins(store):
    return Path("/proc/self/maps").read_text().count(f"{store.directory}/")


def test_each_file_is_pinned_without_a_descriptor_until_it_is_synced(tmp_path):
    store = Store(tmp_path, Manifest("cluster"))
    write_twice(store)
    assert pins(store) == PARTITIONS
    assert not [each for each in psutil.Process().open_files() if str(tmp_path) in each.path]
    store.save()
    assert not pins(store)


def test_files_beyond_the_limit_of_pins_are_still_saved(tmp_path, monkeypatch):
    monkeypatch.setattr(platform.files, "_PINS_MAX", 5)
    store = Store(tmp_path, Manifest("cluster"))
    write_twice(store)
    assert pins(store) <= 5
    store.save()
    assert (tmp_path / "manifest.json").exists()


@pytest.mark.parametrize(
    ("directory", "manifest", "after"),
    [(0o755, 0o644, 0o750), (0o750, 0o640, 0o750), (0o755, 0o600, 0o755), (0o1777, 0o644, 0o1777)],
)
def test_a_writer_closes_a_backup_that_others_can_read(tmp_path, directory, manifest, after):
    Store(tmp_path, Manifest("cluster")).save()
    (tmp_path / "manifest.json").chmod(manifest)
    tmp_path.chmod(directory)
    with locked(tmp_path):
        assert tmp_path.stat().st_mode & 0o7777 == after
