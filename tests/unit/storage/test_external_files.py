"""Syncing of the files and directories that stored data relies on."""

import errno
import os
from pathlib import Path

import pytest

from kavka.runtime import platform
from kavka.runtime.atomic_file import make_directory
from kavka.storage.external_files import sync_external
from kavka.storage.fs import FileSystem
from kavka.storage.memory_fs import MemoryFileSystem


@pytest.fixture
def synced(monkeypatch):
    """The inodes that have been synced."""
    inodes = []
    monkeypatch.setattr(platform, "sync_data", lambda file: inodes.append(os.fstat(file).st_ino))
    monkeypatch.setattr(platform, "sync_directory", lambda path: inodes.append(inode(Path(path))))
    return inodes


def inode(path):
    return path.stat().st_ino


def test_a_link_is_synced_with_its_target(tmp_path, synced):
    link, target = tmp_path / "a/link", tmp_path / "b/keys"
    link.parent.mkdir()
    target.parent.mkdir()
    target.touch()
    link.symlink_to(target)
    sync_external(FileSystem(), str(link))
    assert {*map(inode, (target, target.parent, link.parent, tmp_path))} <= {*synced}


def test_a_pipe_is_not_opened(tmp_path, synced):
    os.mkfifo(tmp_path / "pipe")
    sync_external(FileSystem(), str(tmp_path / "pipe"))
    assert not synced


def test_a_broker_in_memory_syncs_nothing(synced):
    sync_external(MemoryFileSystem(1 << 20), __file__)
    assert not synced


@pytest.mark.parametrize("code", [errno.EINVAL, errno.EROFS, errno.EIO])
def test_a_file_that_cannot_be_synced_is_no_error(monkeypatch, caplog, code):
    def fail(_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(platform, "sync_data", fail)
    sync_external(FileSystem(), __file__)
    assert ("Cannot sync" in caplog.text) == (code == errno.EIO)


def test_each_new_directory_is_synced_once(tmp_path, synced):
    for _ in range(2):
        make_directory(tmp_path / "a/b", 0o700)
    assert synced == [inode(tmp_path), inode(tmp_path / "a")]
    assert (tmp_path / "a/b").stat().st_mode & 0o777 == 0o700
