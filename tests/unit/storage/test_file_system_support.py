"""Locks, preallocation and memory-mapped writes on file systems that differ from ext4."""

import errno
import fcntl
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kavka.management.metrics.history import History
from kavka.replication.store.tree import Tree
from kavka.runtime import platform
from kavka.storage.directories.meta import LOCK, DirectoryLock, LogDirectoryError
from kavka.storage.fs import FileSystem
from kavka.storage.log.segment_file import SegmentFile
from kavka.storage.open_files import OpenFiles
from tests.support.logs import FaultyFileSystem, PartitionDir, append, read_values

FS = FileSystem()


def failing(number):
    def fail(*arguments):
        raise OSError(number, os.strerror(number))

    return fail


def flock_as_on_nfs(fd, operation):
    """Lock the whole byte range on behalf of the open file, as flock(2) describes for NFS."""
    kind = fcntl.F_UNLCK if operation == fcntl.LOCK_UN else fcntl.F_WRLCK
    fcntl.fcntl(fd, fcntl.F_OFD_SETLK, kind.to_bytes(2, sys.byteorder) + bytes(62))


@pytest.fixture(params=["local", "nfs", "no OFD locks"])
def locking(request, monkeypatch):
    if request.param == "nfs":
        monkeypatch.setattr(fcntl, "flock", flock_as_on_nfs)
    elif request.param == "no OFD locks":
        monkeypatch.setattr(fcntl, "fcntl", failing(errno.EINVAL))


def jvm_can_lock(directory):
    """Try the POSIX lock of ``FileChannel.tryLock`` in a process."""
    code = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    done = subprocess.run([sys.executable, "-Sc", code, directory / LOCK], capture_output=True)
    assert done.returncode == 0 or b"BlockingIOError" in done.stderr
    return done.returncode == 0


def test_the_lock_excludes_this_process_and_others(tmp_path, locking):
    lock = DirectoryLock(FS, str(tmp_path))
    assert not jvm_can_lock(tmp_path)
    with pytest.raises(LogDirectoryError, match=f"process {os.getpid()}"):
        DirectoryLock(FS, str(tmp_path))
    lock.release()
    assert jvm_can_lock(tmp_path)
    DirectoryLock(FS, str(tmp_path)).release()


def test_a_rejected_broker_in_the_same_process_does_not_release_the_lock(tmp_path):
    lock = DirectoryLock(FS, str(tmp_path))
    with pytest.raises(LogDirectoryError):
        DirectoryLock(FS, str(tmp_path))
    assert not jvm_can_lock(tmp_path)
    lock.release()


def test_kafkas_lock_excludes_kavka(tmp_path):
    with (tmp_path / LOCK).open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        with pytest.raises(LogDirectoryError, match="another broker is using"):
            DirectoryLock(FS, str(tmp_path))


def test_a_lock_that_forbids_reading_is_reported_as_a_lock(tmp_path, monkeypatch):
    lock = DirectoryLock(FS, str(tmp_path))
    monkeypatch.setattr(os, "pread", failing(errno.EACCES))  # as on SMB
    with pytest.raises(LogDirectoryError, match="another broker is using"):
        DirectoryLock(FS, str(tmp_path))
    lock.release()


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.EINVAL])
def test_appends_work_without_fallocate(tmp_path, monkeypatch, number):
    monkeypatch.setattr(os, "posix_fallocate", failing(number))
    log = PartitionDir(str(tmp_path), FS).open()
    values = [str(each) * (5000 if each % 50 == 0 else 300) for each in range(300)]
    for value in values:
        append(log, value.encode())
    assert list(read_values(log).values()) == values


@pytest.mark.parametrize("kind", ["ext4", "tmpfs", "btrfs", "xfs", "zfs", "overlay", "nfs4", ""])
def test_segments_are_mapped_only_where_overwrites_need_no_space(tmp_path, monkeypatch, kind):
    monkeypatch.setattr(platform, "file_system_type", lambda fd: kind)
    log = PartitionDir(str(tmp_path), FS).open()
    for number in range(100):
        append(log, b"%d" % number)
    assert (str(tmp_path) in Path("/proc/self/maps").read_text()) == (kind in ("ext4", "tmpfs"))
    assert list(read_values(log).values()) == [str(number) for number in range(100)]


def test_the_file_system_type_comes_from_the_mount_table():
    file = FS.open("/proc/self/mountinfo")
    assert platform.file_system_type(file.fileno()) == "proc"


def test_the_metrics_history_of_kavka_0_1_opens_without_shared_memory(tmp_path):
    path = tmp_path / "figures.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as old:
        old.executescript("PRAGMA journal_mode = WAL; CREATE TABLE kept (value)")
    with closing(History(str(path))), closing(sqlite3.connect(path)) as other:
        assert not list(tmp_path.glob("*-shm"))
        assert other.execute("SELECT * FROM kept").fetchall() == []


def test_a_metrics_history_that_cannot_be_written_is_not_deleted(tmp_path, caplog):
    path = tmp_path / "figures.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as old:
        old.execute("CREATE TABLE kept (value)")
    before = path.read_bytes()
    (tmp_path / "figures.db-journal").symlink_to(tmp_path / "missing" / "journal")
    with closing(History(str(path))) as history:
        history.add(60, {})
    assert path.read_bytes() == before
    assert "in memory only" in caplog.text


def test_a_failed_append_that_could_not_be_cut_off_does_not_return(tmp_path, monkeypatch):
    """On a full Btrfs volume, shortening a file can fail too."""
    fs = FaultyFileSystem()
    segment = SegmentFile(fs, str(tmp_path), 0, OpenFiles())
    segment.exists = False
    segment.write([b"kept"], 0, 4)
    fs.short_write = 6
    with monkeypatch.context() as patch, pytest.raises(OSError, match="No space"):
        patch.setattr(os, "ftruncate", failing(errno.ENOSPC))
        segment.write([b"onetwothree"], 4, 15)
    segment.write([b"new"], 4, 7)
    assert Path(segment.path).read_bytes().rstrip(b"\0") == b"keptnew"


def test_the_metadata_store_excludes_other_processes_under_any_name(tmp_path):
    path = tmp_path / "a b?c#%41é.db"
    code = (
        "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM node')"
    )

    def read_in_a_process():
        return subprocess.run([sys.executable, "-Sc", code, path], capture_output=True).stderr

    with closing(Tree(str(path))):
        assert b"database is locked" in read_in_a_process()
    assert read_in_a_process() == b""
