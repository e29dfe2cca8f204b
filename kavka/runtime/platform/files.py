"""Optional calls for files and volumes: vectored I/O, syncs, the page cache and locks."""

import contextlib
import errno
import mmap
import os
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from typing import Final
from weakref import WeakSet

from kavka.runtime.platform.sockets import send_file
from kavka.runtime.platform.system import (
    HAS_PROC,
    LINUX,
    UNSUPPORTED,
    Buffer,
    libc_function,
    optional_module,
)

_fcntl: Final = optional_module("fcntl")

HAS_POSIX_FILES: Final = _fcntl is not None and hasattr(os, "pread")
"""Whether a broker can keep its data on disk.

False on Windows, which cannot rename or delete a file while it is open.
"""

_HAS_PREADV: Final = hasattr(os, "preadv") and hasattr(os, "pwritev")
_RWF_NOWAIT: Final[int] = getattr(os, "RWF_NOWAIT", 0) if _HAS_PREADV else 0
_F_FULLFSYNC: Final[int | None] = getattr(_fcntl, "F_FULLFSYNC", None)
_F_OFD_SETLK: Final = 37  # on Linux; a Python built against an old C library lacks the name
_PROBE_BUFFERS: Final = (bytearray(1),)  # the content is never used
_SYNCFS_TYPES: Final = frozenset({"btrfs", "ext4", "tmpfs", "xfs"})
_SYNC_FILE_RANGE_WAIT_BEFORE: Final = 1
_MADV_POPULATE_WRITE: Final = 23  # since Linux 5.14
_BTRFS_MAGIC: Final = 0x9123683E
_STATFS_WORDS: Final = 64  # more than ``struct statfs`` has
_PROT_NONE: Final = 0
_MAP_FAILED: Final = -1


def _read_first_buffer(fd: int, buffers: Sequence[memoryview], offset: int, /) -> int:
    data = os.pread(fd, len(buffers[0]), offset)
    buffers[0][: len(data)] = data
    return len(data)


def _write_joined(fd: int, buffers: Sequence[Buffer], offset: int, /) -> int:
    return os.pwrite(fd, b"".join(buffers), offset)


read_buffers: Final[Callable[[int, Sequence[memoryview], int], int]] = (
    os.preadv if _HAS_PREADV else _read_first_buffer
)
"""A function that reads from a file into several buffers: ``os.preadv``, or a substitute.

Call it as ``read_buffers(fd, buffers, offset)``. It may read fewer bytes than the buffers hold.
"""

write_buffers: Final[Callable[[int, Sequence[Buffer], int], int]] = (
    os.pwritev if _HAS_PREADV else _write_joined
)
"""A function that writes several buffers to a file: ``os.pwritev``, or a substitute.

Call it as ``write_buffers(fd, buffers, offset)``. It may write only part of the data.
"""


def allocate(fd: int, offset: int, length: int) -> None:
    """Preallocate disk blocks for a range of a file, extending the file if necessary.

    Does nothing if the operating system or file system does not support preallocation.
    """
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(fd, offset, length)
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise


def sync_data(fd: int) -> None:
    """Wait until a file's data and size are on the device."""
    if _F_FULLFSYNC is None and hasattr(os, "fdatasync"):
        os.fdatasync(fd)
    else:
        _sync(fd)


def raise_write_error(fd: int) -> None:
    """Raise the error of a file's failed write-back, if any. Syncs only if it has no other way."""
    if (call := libc_function("sync_file_range")) is not None:
        import ctypes

        # The kernel reports errors for the whole file, whatever the range.
        if call(fd, ctypes.c_int64(0), ctypes.c_int64(1), _SYNC_FILE_RANGE_WAIT_BEFORE) == 0:
            return
        if (code := ctypes.get_errno()) not in UNSUPPORTED | {errno.EPERM}:
            raise OSError(code, os.strerror(code))
    sync_data(fd)


def is_on_btrfs(path: str) -> bool:
    """Return whether a file is on Btrfs, whose device numbers the mount table does not list."""
    if (statfs := libc_function("statfs")) is None:
        return False
    import ctypes

    found = (ctypes.c_ulong * _STATFS_WORDS)()
    return statfs(os.fsencode(path), found) == 0 and found[0] == _BTRFS_MAGIC


def mark_dirty(fd: int) -> None:
    """Make Linux write a whole file again. Raises OSError, for example on a full volume.

    No byte is stored, so this cannot undo what another program writes meanwhile.
    """
    with contextlib.suppress(ValueError), mmap.mmap(fd, 0) as pages:  # the file is empty
        pages.madvise(_MADV_POPULATE_WRITE)


class FilePin:
    """A memory mapping that is never accessed. It ends when the last reference is dropped."""

    __slots__ = ("__weakref__", "_unmap")

    def __init__(self, unmap: Callable[[], object]) -> None:
        self._unmap = unmap

    def __del__(self) -> None:
        self._unmap()


_PINS_MAX: Final = 32_768  # half of the mappings that Linux allows a process by default
_pins: Final[WeakSet[FilePin]] = WeakSet()


def pin_file(fd: int) -> FilePin | None:
    """Keep a file's inode in memory without a descriptor, or return None if that is impossible.

    Linux stores the error of a failed write-back in the inode, and reports it to the next sync,
    even through a new descriptor. But it may drop an inode that is neither open nor mapped.
    """
    map_file = libc_function("mmap")  # Python's mmap would duplicate the descriptor
    unmap = libc_function("munmap")
    if map_file is None or unmap is None or sys.maxsize < 2**32:  # the size of off_t varies there
        return None
    if len(_pins) >= _PINS_MAX:
        return None
    import ctypes

    map_file.restype = ctypes.c_ssize_t  # type: ignore[attr-defined]
    length = ctypes.c_size_t(1)
    address = map_file(None, length, _PROT_NONE, mmap.MAP_PRIVATE, fd, ctypes.c_int64(0))
    if address == _MAP_FAILED:
        return None
    pin = FilePin(partial(unmap, ctypes.c_void_p(address), length))
    _pins.add(pin)
    return pin


def sync_directory(path: str) -> None:
    """Sync a directory's entries to disk, if the platform supports that."""
    try:
        fd = os.open(path, os.O_RDONLY | getattr(os, "O_DIRECTORY", 0))
    except PermissionError:
        return  # on Windows, or if this user may write the directory but not read it
    try:
        _sync(fd)
    except OSError as error:
        if error.errno not in UNSUPPORTED | {errno.EBADF}:  # some file systems need no sync
            raise
    finally:
        os.close(fd)


def can_sync_volume(path: str) -> bool:
    """Return whether :func:`sync_volume` is as reliable as syncing each file under ``path``.

    Linux reports write errors to ``syncfs`` only since 5.8, and network and FUSE file systems may
    not pass the call on.
    """
    if not HAS_PROC or _syncfs() is None:
        return False
    fd = os.open(path, os.O_RDONLY)
    try:
        return file_system_type(fd) in _SYNCFS_TYPES
    finally:
        os.close(fd)


def sync_volume(path: str) -> None:
    """Wait until all files and directories of the volume that holds ``path`` are on the device."""
    import ctypes

    syncfs = _syncfs()
    assert syncfs is not None
    fd = os.open(path, os.O_RDONLY)
    try:
        if syncfs(fd) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), path)
    finally:
        os.close(fd)


@lru_cache(maxsize=1)
def _syncfs() -> Callable[[int], int] | None:
    """Return ``syncfs``, or None if it is unusable."""
    with contextlib.suppress(AttributeError, ValueError):
        major, minor = os.uname().release.split(".")[:2]
        if (int(major), int(minor)) >= (5, 8):
            return libc_function("syncfs")
    return None


def _sync(fd: int) -> None:
    # On macOS, fsync leaves the data in the drive's cache. Network file systems offer only fsync.
    if _fcntl is not None and _F_FULLFSYNC is not None:
        try:
            _fcntl.fcntl(fd, _F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
    os.fsync(fd)


def is_cached(fd: int, offset: int, *, if_unknown: bool = True) -> bool:
    """Return whether the byte at ``offset`` is in the page cache."""
    if not _RWF_NOWAIT:
        return if_unknown
    try:
        count = os.preadv(fd, _PROBE_BUFFERS, offset, _RWF_NOWAIT)
        # Linux 5.9 and 5.10 may return 0 instead of EAGAIN, as if the file ended here.
        return count > 0 or offset >= os.fstat(fd).st_size
    except BlockingIOError:
        return False
    except OSError:  # some file systems reject the flag
        return if_unknown


def prefetch(fd: int, offset: int, size: int) -> None:
    """Start to load ``size`` bytes at ``offset`` into the page cache, where the system can."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(fd, offset, size, os.POSIX_FADV_WILLNEED)


def load_into_cache(fd: int, offset: int, size: int) -> None:
    """Wait until ``size`` bytes at ``offset`` are in the page cache."""
    if hasattr(os, "posix_fadvise"):
        # Doubles the read-ahead: with a fast disk, the next read does not wait.
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_SEQUENTIAL)
    end = offset + size
    sink = os.open(os.devnull, os.O_WRONLY)
    try:
        while offset < end and (count := send_file(sink, fd, offset, end - offset)):
            offset += count
    finally:
        os.close(sink)


def written_end(fd: int, start: int, end: int) -> int:
    """Return where the holes and preallocated space before ``end`` begin, or else ``end``."""
    try:
        while start < end and hasattr(os, "SEEK_DATA"):
            start = max(os.lseek(fd, os.lseek(fd, start, os.SEEK_DATA), os.SEEK_HOLE), start + 1)
    except OSError as error:
        if error.errno == errno.ENXIO:
            return start
    return end


_DIRECT_BUFFER_MAX: Final = 2 << 20
_direct_buffer: dict[int, memoryview] = {}  # by process id, because a forked child shares the pages


def read_direct(path: str, size: int, offset: int) -> bytes | None:
    """Read a range with O_DIRECT, or return None if the system or the volume lacks that."""
    if not hasattr(os, "O_DIRECT") or not hasattr(os, "preadv"):
        return None
    skipped = offset % mmap.PAGESIZE
    length = (skipped + size + mmap.PAGESIZE - 1) & -mmap.PAGESIZE
    aligned = _direct_buffer.pop(os.getpid(), None)  # new pages would cost more than the read
    if aligned is None or len(aligned) < length:
        # A fork during a direct read into private memory can corrupt the result; see open(2).
        aligned = memoryview(mmap.mmap(-1, length, flags=mmap.MAP_SHARED))
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECT)
        try:
            count = os.preadv(fd, [aligned[:length]], offset - skipped)
            return bytes(aligned[skipped : min(count, skipped + size)])
        finally:
            os.close(fd)
            if length <= _DIRECT_BUFFER_MAX:
                _direct_buffer[os.getpid()] = aligned
    except OSError as error:
        if error.errno == errno.EINVAL:
            return None
        raise


def lock_file(fd: int, *, wait: bool = False) -> bool:
    """Take an exclusive ``flock``; return False if it is held elsewhere and ``wait`` is not set.

    The lock lasts until the last copy of the descriptor is closed, in any process.
    """
    if _fcntl is None:
        raise OSError(errno.ENOTSUP, "file locks need Linux or macOS")
    try:
        _fcntl.flock(fd, _fcntl.LOCK_EX | (0 if wait else _fcntl.LOCK_NB))
    except BlockingIOError:
        return False
    return True


def lock_against_brokers(fd: int) -> bool:
    """Lock a file against other Kavka and Kafka brokers; return False if it is already locked.

    On Linux this takes an open file description (OFD) lock. An OFD lock excludes both a Kafka
    broker, whose JVM uses a POSIX lock, and another Kavka broker, even in this process.
    """
    if not LINUX:
        return lock_file(fd)  # on macOS and the BSDs, a flock conflicts with POSIX locks as well
    assert _fcntl is not None
    try:
        try:
            # A struct flock for the whole file: all fields after l_type are zero.
            _fcntl.fcntl(fd, _F_OFD_SETLK, struct.pack("h62x", _fcntl.F_WRLCK))
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
            # Some sandboxed kernels lack such locks. These two exclude the same brokers.
            _fcntl.flock(fd, _fcntl.LOCK_EX | _fcntl.LOCK_NB)
            _fcntl.lockf(fd, _fcntl.LOCK_EX | _fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:
        return False
    return True


def disk_space(path: str) -> tuple[int, int]:
    """Return the size of the volume that holds ``path``, and the bytes that this user may use."""
    if hasattr(os, "statvfs"):
        found = os.statvfs(path)
        return found.f_frsize * found.f_blocks, found.f_frsize * found.f_bavail
    import shutil

    usage = shutil.disk_usage(path)
    return usage.total, usage.free


def inodes(path: str) -> tuple[int, int]:
    """Return a volume's total and available inodes, or zeros if it has no known limit."""
    if not hasattr(os, "statvfs"):
        return 0, 0
    try:
        found = os.statvfs(path)
    except OSError:
        return 0, 0
    if found.f_favail < 0:  # as on CephFS, whose total counts only the inodes in use
        return 0, 0
    return found.f_files, found.f_favail


def file_system_type(fd: int) -> str:
    """Return the type of the file system that holds a file, or "" if that is unknown."""
    return _mounted_type(os.fstat(fd).st_dev, os.fstatvfs(fd).f_fsid) if HAS_PROC else ""


@lru_cache(maxsize=64)
def _mounted_type(device: int, volume_id: int) -> str:
    """Return the file system type of a device, from the mount table.

    The result is cached. ``volume_id`` is not used for the lookup, but it keeps the cache from
    returning a stale result when another volume reuses the device number.
    """
    number = f"{os.major(device)}:{os.minor(device)}".encode()
    with open("/proc/self/mountinfo", "rb") as mounts:
        for line in mounts:
            fields = line.split(b" ")
            if fields[2] == number:
                return fields[fields.index(b"-", 6) + 1].decode(errors="replace")
    return ""


@contextlib.contextmanager
def secret_file(data: bytes) -> Iterator[str]:
    """Yield the path of a temporary file that holds ``data`` and that only this user can read.

    Where possible, the file exists only in memory.
    """
    path, in_memory = "", False
    if HAS_PROC and hasattr(os, "memfd_create"):
        with contextlib.suppress(OSError):  # a sandbox may forbid the call
            fd = os.memfd_create("kavka-secret")
            path, in_memory = f"/proc/self/fd/{fd}", True
    if not in_memory:
        import tempfile

        fd, path = tempfile.mkstemp()
    try:
        with open(fd, "wb", closefd=False) as file:
            file.write(data)
            file.seek(0)
        yield path
    finally:
        os.close(fd)
        if not in_memory:
            os.unlink(path)  # noqa: PTH108
