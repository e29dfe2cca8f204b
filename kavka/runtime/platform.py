"""Optional operating-system facilities, each detected once and paired with a fallback.

No other module may use these facilities directly; ``tests/unit/runtime/test_portability.py``
enforces that. Where possible, a facility is detected by its presence rather than by the operating
system, because Python builds for the same system differ too: conda-forge's Linux builds have
neither ``os.RWF_NOWAIT`` nor ``os.pidfd_open``.
"""

import contextlib
import errno
import mmap
import os
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import cache, lru_cache, partial
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias
from weakref import WeakSet

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

Buffer: TypeAlias = bytes | bytearray | memoryview


def _optional_module(name: str) -> ModuleType | None:
    try:
        return import_module(name)
    except ImportError:
        return None


_fcntl: Final = _optional_module("fcntl")
_resource: Final = _optional_module("resource")

LINUX: Final[bool] = sys.platform == "linux"
MACOS: Final[bool] = sys.platform == "darwin"
WINDOWS: Final[bool] = sys.platform == "win32"

HAS_PROC: Final = LINUX and os.access("/proc/self", os.F_OK)
"""Whether Linux's /proc file system is available."""


# -- clocks -------------------------------------------------------------------------------------


def uptime(fallback: Callable[[], float]) -> float:
    """Return seconds on a monotonic clock that keeps running while the machine is suspended."""
    # On macOS, CLOCK_MONOTONIC counts sleep, but time.monotonic does not use that clock.
    clock_id = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    if clock_id is not None:
        with contextlib.suppress(OSError):
            return time.clock_gettime(clock_id)
    return fallback()


# -- sockets ------------------------------------------------------------------------------------

MSG_MORE: Final[int] = getattr(socket, "MSG_MORE", 0)
"""The ``send`` flag that tells the kernel that more data follows and may share the packet.

The value is 0 on systems that have no such flag.
"""

IOV_MAX: Final = 1024
"""The maximum number of buffers in one vectored I/O call, on both Linux and macOS."""

_HAS_SENDMSG: Final = hasattr(socket.socket, "sendmsg")
_COPY_BYTES: Final = 256 * 1024  # per fallback call, so that a full socket wastes little copying

# macOS calls the idle time TCP_KEEPALIVE.
_KEEPALIVE_OPTIONS: Final[tuple[int | None, ...]] = (
    getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None),
    getattr(socket, "TCP_KEEPINTVL", None),
    getattr(socket, "TCP_KEEPCNT", None),
)


def limit_unsent(sock: socket.socket, size: int) -> None:
    """Make the kernel queue only about ``size`` unsent bytes for ``sock``, if it can.

    Otherwise it may queue megabytes, and the sender sees a slow reader's progress only rarely.
    """
    option = getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, option, size)


def enable_keepalive(sock: socket.socket, idle: int, interval: int, count: int) -> None:
    """Turn on TCP keepalive for ``sock``. ``idle`` and ``interval`` are in seconds.

    If the system does not support setting one of the three values, the system's default applies.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in zip(_KEEPALIVE_OPTIONS, (idle, interval, count), strict=True):
        if option is not None:
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, option, value)


def allow_rebind(sock: socket.socket) -> None:
    """Let ``sock`` bind a port that still has connections in TIME_WAIT, by setting SO_REUSEADDR.

    Does nothing on Windows. Windows allows such a bind by default, and its SO_REUSEADDR would let
    two servers listen on the same port.
    """
    if not WINDOWS:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def send_buffers(sock: socket.socket, buffers: Sequence[Buffer], flags: int = 0) -> int:
    """Send up to IOV_MAX buffers in one call; return the bytes sent, which may be fewer."""
    if _HAS_SENDMSG:
        return sock.sendmsg(buffers, (), flags)
    joined = bytearray()
    for buffer in buffers:
        joined += memoryview(buffer)[: _COPY_BYTES - len(joined)]
    return sock.send(joined, flags)


def wait_for_sockets(
    readers: Sequence[socket.socket], writers: Sequence[socket.socket], timeout: float
) -> tuple[list[socket.socket], list[socket.socket]]:
    """Return the readable and the writable sockets, without opening a descriptor. *Blocks.*"""
    if not hasattr(select, "poll"):  # Windows, whose select() accepts any descriptor number
        return select.select(readers, writers, [], timeout)[:2]
    poll = select.poll()
    for each in readers:
        poll.register(each, select.POLLIN)
    for each in writers:
        poll.register(each, select.POLLOUT)
    ready = {descriptor for descriptor, _ in poll.poll(timeout * 1000)}
    return (
        [each for each in readers if each.fileno() in ready],
        [each for each in writers if each.fileno() in ready],
    )


def _copy_to_socket(socket_fd: int, file_fd: int, offset: int, count: int, /) -> int:
    return os.write(socket_fd, os.pread(file_fd, min(count, _COPY_BYTES), offset))


# Only Linux's sendfile is used. That of macOS takes a count of 0 as "the whole file", accepts only
# sockets, and reports a partial write as an error, after which Python may send those bytes again.
_HAS_SENDFILE: Final = LINUX and hasattr(os, "sendfile")


def send_file(socket_fd: int, file_fd: int, offset: int, count: int) -> int:
    """Send part of a file to a socket, like Linux's ``os.sendfile``, but from any file system."""
    if _HAS_SENDFILE:
        try:
            return os.sendfile(socket_fd, file_fd, offset, count)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
    return _copy_to_socket(socket_fd, file_fd, offset, count)


# -- files --------------------------------------------------------------------------------------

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
_UNSUPPORTED: Final = frozenset(
    {errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOTTY}
)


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
            if error.errno not in _UNSUPPORTED:
                raise


def sync_data(fd: int) -> None:
    """Wait until a file's data and size are on the device."""
    if _F_FULLFSYNC is None and hasattr(os, "fdatasync"):
        os.fdatasync(fd)
    else:
        _sync(fd)


def raise_write_error(fd: int) -> None:
    """Raise the error of a file's failed write-back, if any. Syncs only if it has no other way."""
    if (call := _libc_function("sync_file_range")) is not None:
        import ctypes

        # The kernel reports errors for the whole file, whatever the range.
        if call(fd, ctypes.c_int64(0), ctypes.c_int64(1), _SYNC_FILE_RANGE_WAIT_BEFORE) == 0:
            return
        if (code := ctypes.get_errno()) not in _UNSUPPORTED | {errno.EPERM}:
            raise OSError(code, os.strerror(code))
    sync_data(fd)


def is_on_btrfs(path: str) -> bool:
    """Return whether a file is on Btrfs, whose device numbers the mount table does not list."""
    if (statfs := _libc_function("statfs")) is None:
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
    map_file = _libc_function("mmap")  # Python's mmap would duplicate the descriptor
    unmap = _libc_function("munmap")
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
        if error.errno not in _UNSUPPORTED | {errno.EBADF}:  # some file systems need no sync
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
            return _libc_function("syncfs")
    return None


@cache
def _libc_function(name: str) -> Callable[..., int] | None:
    """Return a function of Linux's C library that Python does not wrap, or None."""
    try:
        import ctypes

        return ctypes.CDLL(None, use_errno=True)[name] if LINUX else None
    except (ImportError, AttributeError, OSError):
        return None


def _sync(fd: int) -> None:
    # On macOS, fsync leaves the data in the drive's cache. Network file systems offer only fsync.
    if _fcntl is not None and _F_FULLFSYNC is not None:
        try:
            _fcntl.fcntl(fd, _F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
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

    A Kavka 0.1 broker may hold only a ``flock``, which an OFD lock does not detect. This function
    therefore tries a ``flock`` first. It releases the ``flock`` before taking the OFD lock, because
    the two locks would conflict on NFS and SMB.
    """
    try:
        if not lock_file(fd):
            return False
        if not LINUX:
            return True  # on macOS and the BSDs, a flock conflicts with POSIX locks as well
        assert _fcntl is not None
        _fcntl.flock(fd, _fcntl.LOCK_UN)
        try:
            # A struct flock for the whole file: all fields after l_type are zero.
            _fcntl.fcntl(fd, _F_OFD_SETLK, struct.pack("h62x", _fcntl.F_WRLCK))
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            # Some sandboxed kernels lack such locks. These two exclude the same brokers.
            _fcntl.flock(fd, _fcntl.LOCK_EX | _fcntl.LOCK_NB)
            _fcntl.lockf(fd, _fcntl.LOCK_EX | _fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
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


# -- event loops and signals --------------------------------------------------------------------

STOP_SIGNALS: Final = tuple(
    signal.Signals[name] for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name)
)
"""The signals that request a clean shutdown. SIGBREAK is the one that Windows programs can send."""

# Windows has neither, but must import the code of instances to report that it cannot run them.
SIGHUP: Final[signal.Signals] = getattr(signal, "SIGHUP", signal.SIGTERM)
SIGUSR1: Final[signal.Signals] = getattr(signal, "SIGUSR1", signal.SIGTERM)

_SIGNAL_POLL_SECONDS: Final = 0.2


def new_event_loop() -> "AbstractEventLoop":
    """Create a uvloop event loop, or a selector event loop if uvloop is not available.

    The default event loop on Windows cannot be used, because it lacks ``add_reader``.
    """
    import asyncio  # slow to import, and file tools need none

    uvloop = _optional_module("uvloop")
    loop: AbstractEventLoop = uvloop.new_event_loop() if uvloop else asyncio.SelectorEventLoop()
    return loop


def add_signal_handler(
    loop: "AbstractEventLoop", number: int, callback: Callable[..., object], *args: object
) -> None:
    """Run ``callback`` on ``loop`` whenever the signal ``number`` arrives.

    This also works on Windows, whose event loops do not support signal handlers.
    """

    def handler(*_: object) -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(callback, *args)

    def poll() -> None:
        # A signal does not interrupt select() on Windows, and handlers run only between bytecodes.
        if signal.getsignal(number) is handler:
            loop.call_later(_SIGNAL_POLL_SECONDS, poll)

    try:
        loop.add_signal_handler(number, callback, *args)
    except NotImplementedError:
        signal.signal(number, handler)
        poll()


def remove_signal_handler(loop: "AbstractEventLoop", number: int) -> None:
    """Undo :func:`add_signal_handler`: the signal has its default effect again."""
    try:
        loop.remove_signal_handler(number)
    except NotImplementedError:
        default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        signal.signal(number, default)
    if number == signal.SIGTERM:
        exit_on_sigterm()


def server_stop_signals() -> tuple[signal.Signals, ...]:
    """Return :data:`STOP_SIGNALS`, and SIGHUP if that would otherwise kill this process.

    It would not under ``nohup``, or in a container's first process.
    """
    is_default = hasattr(signal, "SIGHUP") and signal.getsignal(SIGHUP) is signal.SIG_DFL
    return (*STOP_SIGNALS, SIGHUP) if is_default and os.getpid() != 1 else STOP_SIGNALS


def stop_signal_for(pid: int, default: signal.Signals = signal.SIGTERM) -> signal.Signals:
    """Return the signal with which a supervisor stops the process ``pid``.

    At a reboot, a broker also gets SIGTERM from the system, and a second one forces its exit.
    SIGHUP never does, but it kills a process without a handler, such as an older release's broker.
    Only Linux shows a process's handlers. Other systems get ``default``.
    """
    with contextlib.suppress(OSError), open(f"/proc/{pid}/status", "rb") as status:
        for line in status:
            if line.startswith(b"SigCgt:"):
                handled = int(line.split()[1], 16)  # a bit for each signal, from signal 1
                return SIGHUP if handled & (1 << (SIGHUP - 1)) else signal.SIGTERM
    return default


def ignore_terminal_signals() -> None:
    """Ignore Ctrl-C and a closed terminal in a helper, whose broker gets them too and stops it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if hasattr(signal, "SIGHUP"):
        signal.signal(SIGHUP, signal.SIG_IGN)


def end_by_signal(number: int) -> NoReturn:
    """End this process at once, as if it had no handler for the signal ``number``."""
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)  # in case the signal is blocked


def exit_on_sigterm() -> None:
    """Let SIGTERM end this process, until a handler is installed.

    The kernel drops the signals that a container's first process has no handler for, unless they
    are blocked. The image's scripts therefore block SIGTERM while Python starts.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def defer_sigterm() -> None:
    """Keep SIGTERM pending across an ``exec``, until :func:`exit_on_sigterm` is called."""
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


# -- processes ----------------------------------------------------------------------------------

_MACOS_OPEN_MAX: Final = 10_240
_EXIT_POLL_SECONDS: Final = 0.1


def open_file_limit() -> int | None:
    """Return how many descriptors this process may have open; None if there is no limit."""
    if _resource is None:
        return None
    soft: int = _resource.getrlimit(_resource.RLIMIT_NOFILE)[0]
    return None if soft == _resource.RLIM_INFINITY else soft


def raise_open_file_limit() -> None:
    """Raise the limit on open file descriptors as far as the system allows.

    The usual defaults, 1,024 on Linux and 256 on macOS, are too low for a broker.
    """
    if _resource is None or (soft := open_file_limit()) is None:
        return
    hard = _resource.getrlimit(_resource.RLIMIT_NOFILE)[1]
    # macOS reports an unlimited hard limit, but rejects a soft limit above OPEN_MAX.
    for limit in (hard, _MACOS_OPEN_MAX):
        if limit > soft or limit == _resource.RLIM_INFINITY:
            with contextlib.suppress(OSError, ValueError):
                _resource.setrlimit(_resource.RLIMIT_NOFILE, (limit, hard))
                return


def lower_priority(increment: int) -> None:
    """Add ``increment`` to this process's nice value, so that other processes get the CPU first.

    Does nothing on systems without nice values.
    """
    if hasattr(os, "nice"):
        os.nice(increment)


def table_memory(size: int) -> mmap.mmap:
    """Return ``size`` zero bytes for random access.

    Pages use no memory until they are touched, but a few scattered writes touch every huge page.
    """
    memory = mmap.mmap(-1, max(size, 1), access=mmap.ACCESS_COPY)
    if (advice := getattr(mmap, "MADV_HUGEPAGE", None)) is not None:
        with contextlib.suppress(OSError):  # the kernel has no huge pages
            memory.madvise(advice)  # far fewer page faults and TLB misses
    return memory


def usable_cores() -> int:
    """Return how many cores this process may run on."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def boot_session_id() -> bytes:
    """Return macOS's boot session id, which changes at each boot.

    Return empty bytes if the id cannot be read, or on other systems. On Linux, callers read the
    boot id from a file instead.
    """
    if not MACOS:
        return b""
    import subprocess

    command = ("sysctl", "-n", "kern.bootsessionuuid")
    search_path = os.pathsep.join((*os.get_exec_path(), "/usr/sbin"))
    try:
        return subprocess.check_output(command, env={"PATH": search_path}, timeout=10).strip()
    except (OSError, subprocess.SubprocessError):
        return b""


def context_switches() -> int:
    """Return the kernel's count of context switches since its boot, or 0 without ``/proc``."""
    with contextlib.suppress(OSError, ValueError), open("/proc/stat", "rb") as file:
        for line in file:
            name, _, count = line.partition(b" ")
            if name == b"ctxt":
                return int(count)
    return 0


def own_thread_cpu_us() -> int:
    """Return the CPU time of the calling thread, in microseconds."""
    return time.thread_time_ns() // 1000


def thread_cpu_clock(thread: int) -> Callable[[], float]:
    """Return a function that reports the CPU seconds that a thread has used.

    On systems without per-thread clocks, the function reports the CPU seconds of the whole process.
    """
    if not hasattr(time, "pthread_getcpuclockid"):
        return time.process_time
    clock = time.pthread_getcpuclockid(thread)
    return lambda: time.clock_gettime(clock)


def adopt_orphans() -> None:
    """Become the parent of each descendant whose own parent ends. Only Linux can do that."""
    set_child_subreaper = 36
    if prctl := _libc_function("prctl"):
        prctl(set_child_subreaper, 1, 0, 0, 0)


def watch_parent() -> Callable[[], bool]:
    """Return a function that reports whether this process's parent is still running."""
    if not WINDOWS:
        parent_id = os.getppid()
        return lambda: os.getppid() == parent_id

    # Windows keeps reporting the id of a dead parent. It also puts launchers (kavka.exe, the
    # python.exe of a virtual environment) between the real parent and the interpreter.
    import psutil

    arguments = sys.argv[1:]
    ancestors: list[psutil.Process] = []
    with contextlib.suppress(psutil.Error):
        parent = psutil.Process().parent()
        while parent is not None:
            ancestors.append(parent)
            if not arguments or parent.cmdline()[-len(arguments) :] != arguments:
                break  # a launcher has the same arguments as this process
            parent = parent.parent()
    return lambda: bool(ancestors) and all(each.is_running() for each in ancestors)


class ProcessHandle:
    """A handle for one process, which stays safe to use if the process id is reused.

    The handle uses a pidfd where available. Otherwise it uses psutil, which recognizes the process
    by its start time; waiting for the process to exit then requires polling.
    """

    def __init__(self, pid: int) -> None:
        """Open a handle for ``pid``. Raises ProcessLookupError if there is no such process."""
        self._fd = -1
        if hasattr(os, "pidfd_open") and hasattr(signal, "pidfd_send_signal"):
            try:
                self._fd = os.pidfd_open(pid)
                return
            except OSError as error:
                if error.errno not in (errno.ENOSYS, errno.EPERM):  # old kernels and sandboxes
                    raise
        import psutil

        try:
            self._process = psutil.Process(pid)
        except psutil.NoSuchProcess:
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from None

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        with contextlib.suppress(ProcessLookupError):
            if self._fd >= 0:
                signal.pidfd_send_signal(self._fd, number)
            elif self._is_running():
                os.kill(self._process.pid, number)

    async def wait(self) -> None:
        """Wait until the process has exited.

        Several asyncio tasks may wait at once. If the process is a child of this process, this
        method does not reap it.
        """
        import asyncio

        if self._fd < 0:
            while self._is_running():
                await asyncio.sleep(_EXIT_POLL_SECONDS)
            return
        loop = asyncio.get_running_loop()
        exited = asyncio.Event()
        fd = os.dup(self._fd)  # a loop allows one reader for each descriptor
        loop.add_reader(fd, exited.set)
        try:
            await exited.wait()
        finally:
            loop.remove_reader(fd)
            os.close(fd)

    def _is_running(self) -> bool:
        import psutil

        process = self._process
        try:
            # Linux shows a zombie while other threads are still exiting, with the files open.
            return process.is_running() and (
                process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
            )
        except (psutil.NoSuchProcess, psutil.AccessDenied):
            return False


def tcp_connections(process: Any) -> list[Any]:
    """Return the TCP sockets of a ``psutil.Process``. psutil 6.0 renamed the method for that."""
    method = getattr(process, "net_connections", None) or process.connections
    return list(method("tcp"))
