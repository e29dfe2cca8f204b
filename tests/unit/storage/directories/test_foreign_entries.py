"""Telling partitions from the user's files and folders in a log directory."""

import shutil
from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.checkpoints import RECOVERY_POINTS
from kavka.storage.directories.capacity_report import _removable
from kavka.storage.fs import FileSystem
from tests.support.logs import append, read_values
from tests.unit.storage.manager_support import A0, Disks, disk_done, need, step
from tests.unit.storage.scan_support import put, scan

BASE = f"{42:020}"
UNIQUE = "0123456789abcdef" * 2
OWN = [
    *(f"{BASE}.{each}" for each in ("log", "index", "timeindex", "txnindex", "snapshot", "kafka")),
    *(f"{BASE}.log.{each}" for each in ("deleted", "cleaned", "swap")),
    *(f"{BASE}.{each}" for each in ("gap", "absent", "txncrc")),
    f"{BASE}-0000000001.checkpoint",
    "leader-epoch-checkpoint",
    "leader-epoch-checkpoint.tmp",
    "partition.metadata",
    "remote_log_snapshot",
    "compaction-bounds",
    "damaged-offsets",
    "segment-checkpoint-1",
    "first-segment-7.deleted",
    "uncleaned-from-7.deleted",
    "truncated-1700000000000-committed-3-9",
    "truncated-1700000000000-uncommitted-3-9.partial",
    ".kavka_moved",
]


@pytest.mark.parametrize("name", OWN)
def test_one_file_of_a_broker_makes_a_partition(tmp_path, name):
    put(tmp_path / "a-0" / name)
    put(tmp_path / "a-0/notes.txt")
    assert scan(tmp_path)[0] == [A0]


def test_an_empty_directory_a_mount_point_and_a_dangling_link_are_partitions(tmp_path):
    (tmp_path / "a-0").mkdir()
    (tmp_path / "a-1/lost+found").mkdir(parents=True)
    (tmp_path / "a-2").symlink_to(tmp_path / "not-mounted")
    assert [str(each) for each in scan(tmp_path)[0]] == ["a-0", "a-1", "a-2"]


@pytest.mark.parametrize(
    ("offset", "topics", "is_partition"),
    [(None, ["a"], False), (0, [], False), (0, ["a"], True), (5, [], True)],
)
def test_the_checkpoints_reveal_a_partition_without_files(tmp_path, offset, topics, is_partition):
    put(tmp_path / "a-0/notes.txt")
    if offset is not None:
        (tmp_path / RECOVERY_POINTS).write_text(f"0\n1\na 0 {offset}\n")
    assert scan(tmp_path, topics)[0] == [A0] * is_partition


def test_retired_partitions_are_known_by_their_names_alone(tmp_path):
    paths = [tmp_path / f"a-0.{UNIQUE}-{kind}" for kind in ("delete", "future", "stray")]
    for each in paths:
        put(each / "notes.txt")
    assert scan(tmp_path) == ([], [str(paths[0]), str(paths[1])], {str(paths[2]): A0})


def test_a_copy_with_a_padded_number_is_not_loaded_as_the_partition(tmp_path):
    put(tmp_path / "a-0" / f"{BASE}.log")
    shutil.copytree(tmp_path / "a-0", tmp_path / "a-00")
    assert scan(tmp_path)[0] == [A0]


def test_a_partition_avoids_the_directory_in_which_its_name_is_taken(tmp_path):
    disks = Disks(tmp_path, 2)
    put(disks.file("a-0/notes.txt"))

    def create_and_move(manager):
        append(manager.get_or_create(A0, disks.topic()), "one")
        with pytest.raises(KafkaError, match="disk0/a-0 is not a partition"):
            manager.mover.move(A0, disks.paths[0])

    def read(manager):
        assert read_values(need(manager, A0)) == {0: "one"}

    disks.run(step(create_and_move))
    disks.run(step(read))
    assert [each.name for each in disks.file("a-0").iterdir()] == ["notes.txt"]


def test_a_folder_that_appears_later_is_not_taken_over(tmp_path):
    disks = Disks(tmp_path)

    def create(manager):
        put(disks.file("a-0/draft.tmp"))
        with pytest.raises(KafkaError, match="disk0/a-0 is not a partition") as caught:
            manager.get_or_create(A0, disks.topic())
        assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
        assert manager.directories[0].offline is None
        disks.file("a-0").rename(tmp_path / "elsewhere")
        manager.get_or_create(A0, disks.topic())

    disks.run(step(create))


def test_a_start_removes_the_links_of_deleted_partitions(tmp_path):
    disks = Disks(tmp_path, **{"log.segment.delete.delay.ms": "0"})
    disks.run()
    put(tmp_path / "volume" / f"{BASE}.log")
    disks.file(f"a-0.{UNIQUE}-delete").symlink_to(tmp_path / "volume")
    disks.file(f"a-1.{UNIQUE}-delete").symlink_to(tmp_path / "gone")
    disks.run(disk_done)
    assert [*Path(disks.paths[0]).glob("a-*"), *(tmp_path / "volume").iterdir()] == []


def test_only_deleted_partitions_count_as_space_that_will_be_freed(tmp_path):
    for name in ("to-delete", "logs-to-delete/app.log", f"a-0.{UNIQUE}-delete/{BASE}.log"):
        put(tmp_path / name)
    assert _removable(FileSystem(), str(tmp_path)) == (tmp_path / "to-delete").stat().st_size
