"""The in-memory file system behaves like the real one."""

import errno
from collections.abc import Callable
from pathlib import Path

import pytest

from kavka.storage.fs import FileSystem
from kavka.storage.memory_fs import MemoryFileSystem

MIB = 1 << 20


@pytest.fixture(params=["memory", "machine"])
def fs_and_root(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[FileSystem, str]:
    """A file system and an empty directory on it."""
    if request.param == "machine":
        return FileSystem(), str(tmp_path)
    disk = MemoryFileSystem(MIB)
    disk.mkdir("/a/b", parents=True)
    return disk, "/a/b"


def number(call: Callable[[], object]) -> int | None:
    with pytest.raises(OSError) as raised:
        call()
    return raised.value.errno


def test_file_operations_match_the_real_file_system(fs_and_root: tuple[FileSystem, str]) -> None:
    fs, top = fs_and_root
    path = f"{top}/x"
    assert number(lambda: fs.open(path)) == errno.ENOENT
    file = fs.open(path, write=True, create=True)
    assert number(lambda: fs.open(path, create=True, exclusive=True)) == errno.EEXIST
    fs.pwritev(file, [b"one", memoryview(b"two")], 2)
    assert fs.pread(file, 100, 0) == b"\0\0onetwo"
    fs.truncate(file, 4)
    fs.allocate(file, 0, 6)
    assert (fs.file_size(file), fs.pread(file, 3, 3)) == (6, b"n\0\0")
    view = bytearray(10)
    assert fs.pread_into(file, memoryview(view), 2) == 4
    assert fs.try_lock(file)
    other = fs.open(path, write=True)
    assert not fs.try_lock(other)
    file.close()
    assert fs.try_lock(other)
    fs.unlink(path)
    assert fs.pread(other, 4, 0) == b"\0\0on", "who has it open still reads it"
    assert number(lambda: fs.unlink(path)) == errno.ENOENT
    fs.unlink(path, missing_ok=True)


def test_directory_operations_match_the_real_file_system(
    fs_and_root: tuple[FileSystem, str],
) -> None:
    fs, top = fs_and_root
    fs.mkdir(f"{top}/d")
    fs.mkdir(f"{top}/d")
    fs.mkdir(f"{top}/d/e/f", parents=True)
    fs.atomic_write(f"{top}/d/e/x", b"1")
    fs.atomic_write(f"{top}/y", b"2")
    assert number(lambda: fs.rmdir(f"{top}/d")) == errno.ENOTEMPTY
    fs.rename(f"{top}/d", f"{top}/g")
    assert fs.listdir(top) == ["g", "y"]
    assert fs.read_bytes(f"{top}/g/e/x") == b"1"
    fs.rename(f"{top}/y", f"{top}/g/e/x")
    assert fs.read_bytes(f"{top}/g/e/x") == b"2"
    found = fs.stat(f"{top}/g/e/x")
    assert found is not None
    assert (found.size, found.is_dir) == (1, False)
    assert not fs.exists(f"{top}/d/e/x")
    fs.remove_tree(f"{top}/g")
    assert fs.listdir(top) == []
    assert number(lambda: fs.listdir(f"{top}/g")) == errno.ENOENT


def test_capacity_is_enforced_and_freed_space_is_reusable() -> None:
    fs = MemoryFileSystem(MIB)
    file = fs.open("/x", write=True, create=True)
    fs.allocate(file, 0, MIB - 1)
    assert number(lambda: fs.pwrite(file, b"ab", MIB - 1)) == errno.ENOSPC
    assert fs.disk_space("/") == (MIB, 1)
    fs.unlink("/x")
    fs.truncate(file, 0)  # an unlinked file no longer counts
    assert fs.disk_space("/").free == MIB


def test_operations_on_the_page_cache_need_no_descriptor(
    fs_and_root: tuple[FileSystem, str],
) -> None:
    fs, top = fs_and_root
    file = fs.write_temporary(f"{top}/x", b"one")
    fs.fdatasync(file)
    fs.confirm_synced(file)
    fs.prefetch(file, 3, 0)
    fs.warm_up(file, 3, 0)
    fs.pin(file)
    assert fs.is_cached(file, 0)
    assert fs.written_end(file, 0, 3) == 3
    file.close()
