"""Resource usage of a process, from the kernel: CPU time and memory."""

import contextlib
import mmap
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

_SCHEDULER_CLOCK = 2  # CPUCLOCK_SCHED: the process's run time, in nanoseconds


def process_tree(pid: int) -> list[int]:
    """Return a process and its live descendants, such as the broker's compaction process."""
    found = [pid]
    for one in found:
        with contextlib.suppress(OSError):
            for children in Path(f"/proc/{one}/task").glob("*/children"):
                found += map(int, children.read_text().split())
    return found


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of all of a process's threads, including ended ones."""
    return time.clock_gettime((~pid << 3) | _SCHEDULER_CLOCK)


def sleep_count(pid: int) -> int:
    """Return how often a process's main thread has given up its core to wait."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])


@contextlib.contextmanager
def pinned_apart(pids: Iterable[int]) -> Iterator[None]:
    """Pin the given processes to one core and this process to another, if there are two.

    Migration between cores would penalize the process with the larger working set.
    """
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        yield
        return
    pids = list(pids)
    _pin(pids, cores[:1])
    os.sched_setaffinity(0, cores[1:2])
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)
        _pin(pids, cores)


def _pin(pids: Iterable[int], cores: list[int]) -> None:
    for pid in pids:
        for thread in Path(f"/proc/{pid}").glob("task/*"):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)


def resident_mb(pid: int) -> float:
    """Return the resident memory of a process in MB."""
    return _status_mb(pid, "VmRSS")


def private_mb(pid: int) -> float:
    """Return the resident memory of a process in MB, without mapped files."""
    return _status_mb(pid, "RssAnon")


def _status_mb(pid: int, name: str) -> float:
    match = re.search(rf"{name}:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert match
    return int(match[1]) / 1024


def warm_memory(megabytes: int) -> None:
    """Touch memory once, so that the first measurement does not pay for it.

    In a virtual machine, the first access to a page costs 16 times as much as a later one.
    """
    with mmap.mmap(-1, megabytes << 20, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | 0x8000):
        pass  # 0x8000: MAP_POPULATE


def until(condition: Callable[[], object], timeout: float = 60.0, interval: float = 0.0005) -> None:
    """Poll until ``condition()`` is true, or raise TimeoutError.

    The default interval is short compared with the startup times that this measures.
    """
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(interval)
