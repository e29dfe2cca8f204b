"""Limits, priorities and CPU clocks of this process, and the watching of others."""

import contextlib
import errno
import mmap
import os
import signal
import sys
import time
from collections.abc import Callable
from typing import Any, Final

from kavka.runtime.platform.system import MACOS, WINDOWS, libc_function, optional_module

_resource: Final = optional_module("resource")

_MACOS_OPEN_MAX: Final = 10_240
_EXIT_POLL_SECONDS: Final = 0.1


def open_file_limit() -> int | None:
    """Return how many descriptors this process may have open; None if there is no limit."""
    if _resource is None:
        return None
    soft: int = _resource.getrlimit(_resource.RLIMIT_NOFILE)[0]
    return None if soft == _resource.RLIM_INFINITY else soft


def raise_open_file_limit(at_most: int | None = None) -> None:
    """Raise the limit on open file descriptors as far as the system allows, or to ``at_most``.

    The usual defaults, 1,024 on Linux and 256 on macOS, are too low for a broker.
    """
    if _resource is None or (soft := open_file_limit()) is None:
        return
    hard = _resource.getrlimit(_resource.RLIMIT_NOFILE)[1]
    wanted = hard if at_most is None else min(hard, at_most)
    # macOS reports an unlimited hard limit, but some versions reject a soft limit above OPEN_MAX.
    for limit in (wanted, _MACOS_OPEN_MAX):
        if limit > soft:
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
    except OSError, subprocess.SubprocessError:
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
    if prctl := libc_function("prctl"):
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
        except psutil.NoSuchProcess, psutil.AccessDenied:
            return False


def tcp_connections(process: Any) -> list[Any]:
    """Return the TCP sockets of a ``psutil.Process``. psutil 6.0 renamed the method for that."""
    method = getattr(process, "net_connections", None) or process.connections
    return list(method("tcp"))
