"""Deleting a partition whose files are open, as NFS and SMB handle it."""

import asyncio
import errno
import os
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.runtime.thread_pool import ThreadPool
from kavka.storage.directories.departures import rename_log
from kavka.storage.fs import FileSystem, is_transient
from kavka.storage.maintenance import removal
from tests.support.logs import PartitionDir, append, read_values


class Smb(FileSystem):
    """A file system that rejects renaming a directory that holds an open file."""

    def rename(self, source, target):
        for descriptor in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):
                if str(descriptor.readlink().parent) == source:
                    raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        super().rename(source, target)


class Nfs(FileSystem):
    """A file system that keeps an open, unlinked file under another name, so rmdir fails."""

    rejections = 2

    def rmdir(self, path):
        if self.rejections:
            self.rejections -= 1
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY))
        super().rmdir(path)


def test_a_partition_is_renamed_on_smb_once_its_readers_are_done(tmp_path):
    fs = Smb()
    log = PartitionDir(str(tmp_path / "t-0"), fs).open()
    append(log, b"a")
    response = log.read(0, 1000, 1)
    with pytest.raises(OSError) as rejected:
        rename_log(fs, log, str(tmp_path / "gone"))
    assert is_transient(rejected.value), "the log directory stays online"
    del response, rejected
    assert read_values(log) == {0: "a"}
    rename_log(fs, log, str(tmp_path / "gone"))
    assert list((tmp_path / "gone").glob("*.log"))


def test_a_directory_is_removed_on_nfs_once_its_readers_are_done(tmp_path, monkeypatch):
    monkeypatch.setattr(removal, "_RETRY_S", 0.01)
    directory = tmp_path / "gone"
    directory.mkdir()
    workers = ThreadPool("test", 1)

    async def scenario():
        removal.FileRemover(Nfs(), asyncio.get_running_loop(), lambda _: workers).remove_directory(
            directory, 0
        )
        async with asyncio.timeout(30):
            while directory.exists():
                await asyncio.sleep(0.01)

    asyncio.run(scenario())
    workers.stop()
