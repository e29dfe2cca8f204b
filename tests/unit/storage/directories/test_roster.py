"""Telling an unmounted disk from a new one, and from the changes that resemble it."""

import asyncio
import errno
import os
import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.directories.roster import ROSTER, accepted_directories
from kavka.storage.fs import FileSystem
from tests.support.logs import new_manager


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def offline(log_dirs, fs=None, **settings):
    """Start and stop on ``log_dirs``, and return the names of the offline ones."""
    config = BrokerConfig({"log.dirs": log_dirs, **settings})
    manager = new_manager(config, fs)

    async def main():
        manager.directories.open()
        try:
            if not any(Path().glob("*/metadata.db")):
                Path(config.log_dirs[0], "metadata.db").touch()
            manager.directories.claim(1, "cluster")
            await manager.start(lambda _: resolve({}, config))
            await manager.directories.clear_data_loss()
        finally:
            await manager.stop()

    asyncio.run(main())
    return [Path(each.path).name for each in manager.directories if each.offline]


def unmount(name):
    Path("away").mkdir(exist_ok=True)
    Path(name).rename(f"away/{name}")
    Path(name).mkdir()


def mount(name):
    Path(name).rmdir()  # fails if anything was written to the mount point
    Path("away", name).rename(name)


class Crash(BaseException):
    pass


class FailingRosters(FileSystem):
    """A file system on which the writes of the roster fail, after the first ``successes``."""

    def __init__(self, error, successes=0):
        super().__init__()
        self.error = error
        self.successes = successes

    def commit(self, file, path, **options):
        if path.endswith(ROSTER):
            if not self.successes:
                raise self.error
            self.successes -= 1
        super().commit(file, path, **options)


def test_a_directory_stays_offline_until_its_disk_is_back():
    offline("a,b,c")
    unmount("b")
    assert offline("a,b,c") == ["b"]
    assert offline("c,b,a") == ["b"]
    mount("b")
    assert offline("a,b,c") == []


def test_a_directory_below_the_mount_point_is_not_created():
    offline("a,b/data")
    unmount("b")
    assert offline("a,b/data") == ["data"]
    mount("b")


def test_a_directory_that_is_added_while_another_is_missing_is_listed():
    offline("a,b")
    unmount("b")
    assert offline("a,b,c") == ["b"]
    unmount("c")
    assert offline("a,b,c") == ["b", "c"]


def test_a_disk_at_the_wrong_mount_point_does_not_hide_the_missing_one():
    offline("a,b,c")
    shutil.rmtree("c")
    Path("b").rename("c")
    assert offline("a,b,c") == ["b"]


@pytest.mark.parametrize("has_second_file", [False, True])
def test_a_start_is_refused_without_the_directory_of_the_metadata(has_second_file):
    offline("a,b")
    if has_second_file:
        Path("b/metadata.db").touch()
    unmount("a")
    with pytest.raises(LogDirectoryError, match=r"metadata.db is missing, .*/a was in use"):
        offline("a,b")
    mount("a")


def test_a_copy_of_meta_properties_accepts_a_new_disk(caplog):
    offline("a,b")
    unmount("b")
    offline("a,b")
    assert f"copy {Path.cwd()}/a/meta.properties into this directory" in caplog.text
    shutil.copy("a/meta.properties", "b")
    assert offline("a,b") == []


def test_a_broker_of_a_cluster_uses_an_empty_directory():
    cluster = {"zookeeper.connect": "127.0.0.1:1"}  # nothing here connects
    offline("a,b", **cluster)
    unmount("b")
    assert offline("a,b", **cluster) == []


def test_directories_may_be_added_reordered_and_removed():
    for log_dirs in ("a", "b,a", "a,c,b", "c,a", "a"):
        assert offline(log_dirs) == []
    shutil.rmtree("b")
    shutil.rmtree("c")
    assert offline("a,b,c") == []


def test_a_new_directory_may_take_the_path_of_a_moved_one():
    offline("a,b")
    Path("b").rename("c")
    Path("a").rename("b")
    assert offline("a,b,c") == []
    unmount("c")
    assert offline("a,b,c") == ["c"]


def test_a_copy_runs_elsewhere_without_its_original():
    offline("a,b")
    for name in "ab":
        shutil.copytree(name, f"restored-{name}")
        shutil.rmtree(name)
    assert offline("restored-a,restored-b") == []


def test_a_broker_that_was_reset_with_a_wildcard_starts_anew():
    offline("a,b")
    for each in Path("a").glob("[!.]*"):
        each.unlink()
    shutil.rmtree("b")
    assert offline("a,b") == []


def test_a_directory_that_only_lacks_meta_properties_is_used():
    offline("a,b")
    Path("b/meta.properties").unlink()
    assert offline("a,b") == []


@pytest.mark.parametrize("content", [None, b"", b"\xff\xfe", bytes(100)])
def test_a_missing_or_damaged_roster_is_written_again(content):
    offline("a,b")
    for each in Path().glob(f"*/{ROSTER}"):
        each.unlink()
        if content is not None:
            each.write_bytes(content)
    assert offline("a,b") == []
    unmount("b")
    assert offline("a,b") == ["b"]


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EROFS, errno.EIO, errno.EACCES])
def test_a_roster_that_cannot_be_written_fails_no_start(code):
    assert offline("a,b", FailingRosters(OSError(code, os.strerror(code)))) == []


@pytest.mark.parametrize("successes", range(3))
@pytest.mark.parametrize("after", ["a,b,c", "a,b"])
def test_a_crash_between_the_writes_takes_no_directory_offline(after, successes):
    offline("a,b,removed")
    with suppress(Crash):
        offline(after, FailingRosters(Crash(), successes))
    assert offline(after) == []
    unmount("b")
    assert offline(after) == ["b"]


@pytest.mark.parametrize("successes", range(4))
def test_a_crash_between_the_writes_accepts_no_added_directory(successes):
    offline("a,b")
    with pytest.raises(Crash):
        offline("a,b,c,d", FailingRosters(Crash(), successes))
    assert not accepted_directories(FileSystem(), ["a", "b", "c", "d"])


def test_an_ordinary_start_writes_no_roster():
    refusing = FailingRosters(Crash())
    offline("a", refusing)
    offline("a,b")
    offline("b,a", refusing)
