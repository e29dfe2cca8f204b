"""An in-memory file system, for brokers that must leave no files behind.

It implements only the :class:`~kavka.storage.fs.FileSystem` interface. It uses no real files or
descriptors, and its contents disappear when the process exits.
"""

import errno
import os
import posixpath
import threading
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NoReturn

from kavka.storage.fs import Buffer, DiskSpace, File, FileStat, FileSystem

if TYPE_CHECKING:
    from socket import socket


_SEND_MAX: Final = 1 << 18  # maximum bytes copied per send call


class _Node:
    """The contents and metadata of a file."""

    __slots__ = ("data", "holder", "mtime_ms", "named")

    def __init__(self) -> None:
        self.data = bytearray()
        self.named = True  # counts as used space; False once unlinked
        self.mtime_ms = _now_ms()
        self.holder: MemoryFile | None = None  # holds the file's lock

    def copy(self) -> "_Node":
        made = _Node()
        made.data, made.mtime_ms = bytearray(self.data), self.mtime_ms
        return made


class MemoryFile(File):
    """An open file. It has no descriptor."""

    __slots__ = ("node",)

    def __init__(self, path: str, node: _Node) -> None:
        super().__init__(-1, path)
        self.node: _Node | None = node

    def send_to(self, sock: "socket", position: int, count: int) -> int:
        assert self.node is not None
        return sock.send(self.node.data[position : position + min(count, _SEND_MAX)])

    def close(self) -> None:
        node, self.node = self.node, None
        if node is not None and node.holder is self:
            node.holder = None


class MemoryFileSystem(FileSystem):
    """An in-memory file system of at most ``capacity`` bytes. Paths must be absolute."""

    is_persistent = False

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._files: dict[str, _Node] = {}
        self._directories: dict[str, dict[str, None]] = {"/": {}}  # path → entry names
        self._used = 0
        self._lock = threading.RLock()  # guards paths and sizes across the broker's threads

    def copy_from(self, other: "MemoryFileSystem") -> None:
        """Replace the contents with a copy of ``other``. File locks are not copied."""
        with other._lock:
            self._directories = {path: dict(names) for path, names in other._directories.items()}
            self._files = {path: node.copy() for path, node in other._files.items()}
            self._used = other._used

    # -- open files -----------------------------------------------------------------------

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        path = _plain(path)
        with self._lock:
            node = self._files.get(path)
            if node is None:
                if path in self._directories:
                    _fail(errno.EISDIR, path)
                if not create:
                    _fail(errno.ENOENT, path)
                node = _Node()
                self._parent_entries(path)[posixpath.basename(path)] = None
                self._files[path] = node
            elif create and exclusive:
                _fail(errno.EEXIST, path)
            return MemoryFile(path, node)

    def pread(self, file: File, size: int, offset: int) -> bytes:
        return bytes(_node(file).data[offset : offset + size])

    def pread_into(self, file: File, view: memoryview, offset: int) -> int:
        data = self.pread(file, len(view), offset)
        view[: len(data)] = data
        return len(data)

    def pwrite(self, file: File, data: Buffer, offset: int) -> None:
        node, end = _node(file), offset + len(data)
        if end > len(node.data):
            self._resize(node, end, file.path)
        node.data[offset:end] = data
        node.mtime_ms = _now_ms()

    def pwritev(self, file: File, buffers: Sequence[Buffer], offset: int) -> None:
        self.pwrite(file, b"".join(buffers), offset)

    def allocate(self, file: File, offset: int, length: int) -> None:
        node = _node(file)
        if offset + length > len(node.data):
            self._resize(node, offset + length, file.path)

    def truncate(self, file: File, size: int) -> None:
        self._resize(_node(file), size, file.path)

    def fdatasync(self, file: File) -> None:
        """Do nothing; there is no device to sync to."""

    def confirm_synced(self, file: File) -> None:
        """Do nothing; no write can have been lost."""

    def file_size(self, file: File) -> int:
        return len(_node(file).data)

    def map(self, file: File, length: int, *, offset: int = 0, write: bool = False) -> memoryview:
        """Always raise ENODEV, which makes callers use pwrite instead of a memory mapping.

        Files are stored in bytearrays, and a bytearray cannot grow while a view of it exists.
        """
        _fail(errno.ENODEV, file.path)

    def is_cached(self, file: File, offset: int) -> bool:
        return True

    def warm_up(self, file: File, size: int, offset: int) -> None:
        """Do nothing; every file is in memory."""

    def prefetch(self, file: File, size: int, offset: int) -> None:
        """Do nothing; every file is in memory."""

    def try_lock(self, file: File) -> bool:
        assert isinstance(file, MemoryFile)
        node = _node(file)
        with self._lock:
            if node.holder is None:
                node.holder = file
            return node.holder is file

    def _resize(self, node: _Node, size: int, path: str) -> None:
        with self._lock:
            more = size - len(node.data)
            if node.named and more > self.capacity - self._used:
                _fail(errno.ENOSPC, path)
            if more > 0:
                node.data += bytes(more)
            else:
                del node.data[size:]
            if node.named:
                self._used += more

    def _forget(self, node: _Node) -> None:
        node.named = False
        self._used -= len(node.data)

    # -- paths and directories ------------------------------------------------------------

    def rename(self, source: str, target: str) -> None:
        source, target = _plain(source), _plain(target)
        with self._lock:
            if source in self._directories:
                if self._directories.get(target):
                    _fail(errno.ENOTEMPTY, target)
                _move(self._directories, source, target)
                _move(self._files, source, target)
            elif source in self._files:
                replaced = self._files.get(target)
                if replaced is not None and target != source:
                    self._forget(replaced)
                self._files[target] = self._files.pop(source)
            else:
                _fail(errno.ENOENT, source)
            del self._parent_entries(source)[posixpath.basename(source)]
            self._parent_entries(target)[posixpath.basename(target)] = None

    def try_link(self, source: str, target: str) -> bool:
        return False

    def unlink(self, path: str, *, missing_ok: bool = False) -> None:
        path = _plain(path)
        with self._lock:
            node = self._files.pop(path, None)
            if node is not None:
                self._forget(node)
                del self._parent_entries(path)[posixpath.basename(path)]
            elif not missing_ok:
                _fail(errno.ENOENT, path)

    def listdir(self, path: str) -> list[str]:
        path = _plain(path)
        with self._lock:
            names = self._directories.get(path)
            if names is None:
                _fail(errno.ENOENT, path)
            return sorted(names)

    def mkdir(self, path: str, *, parents: bool = False, private: bool = False) -> None:
        path = _plain(path)
        with self._lock:
            if path in self._directories:
                return
            if path in self._files:
                _fail(errno.EEXIST, path)
            if parents:
                self.mkdir(posixpath.dirname(path), parents=True)
            self._parent_entries(path)[posixpath.basename(path)] = None
            self._directories[path] = {}

    def rmdir(self, path: str) -> None:
        path = _plain(path)
        with self._lock:
            names = self._directories.get(path)
            if names is None:
                _fail(errno.ENOENT, path)
            if names:
                _fail(errno.ENOTEMPTY, path)
            del self._directories[path]
            del self._parent_entries(path)[posixpath.basename(path)]

    def is_link(self, path: str) -> bool:
        return False

    def stat(self, path: str) -> FileStat | None:
        path = _plain(path)
        with self._lock:
            node = self._files.get(path)
            if node is not None:
                return FileStat(len(node.data), node.mtime_ms, False)
            return FileStat(0, 0, True) if path in self._directories else None

    def set_mtime(self, path: str, mtime_ms: int) -> None:
        node = self._files.get(_plain(path))
        if node is None:
            _fail(errno.ENOENT, path)
        node.mtime_ms = mtime_ms

    def sync_dir(self, path: str) -> None:
        if _plain(path) not in self._directories:
            _fail(errno.ENOENT, path)

    def shared_volume(self, paths: Sequence[str]) -> str | None:
        return None

    def device(self, path: str) -> int:
        return id(self)

    def disk_space(self, path: str) -> DiskSpace:
        return DiskSpace(self.capacity, max(0, self.capacity - self._used))

    def _parent_entries(self, path: str) -> dict[str, None]:
        """Return the entries of the directory that contains ``path``."""
        names = self._directories.get(posixpath.dirname(path))
        if names is None:
            _fail(errno.ENOENT, path)
        return names


def _move[T](table: dict[str, T], source: str, target: str) -> None:
    inside = source + "/"
    for path in [path for path in table if path == source or path.startswith(inside)]:
        table[target + path[len(source) :]] = table.pop(path)


def _node(file: File) -> _Node:
    assert isinstance(file, MemoryFile)
    if file.node is None:
        _fail(errno.EBADF, file.path)
    return file.node


def _plain(path: str) -> str:
    """Return ``path`` in normalized POSIX form.

    On Windows, ``path`` may contain backslashes and a drive letter.
    """
    if os.sep != "/":
        path = os.path.splitdrive(path)[1].replace(os.sep, "/")
    return posixpath.normpath(path)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _fail(number: int, path: str) -> NoReturn:
    raise OSError(number, os.strerror(number), path)
