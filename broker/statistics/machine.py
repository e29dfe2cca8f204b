"""Host metrics: load, CPU, memory and disks. Reading them blocks, so do it in a thread.

A container sees the whole host's ``/proc`` but is limited by its cgroup (v1 or v2), so cgroup
limits take precedence. On systems without ``/proc``, psutil supplies most values.
"""

import contextlib
import mmap
import os
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

from kavka.broker.statistics.counters import collections
from kavka.protocol.messages.k30005_describe_machine import DescribeMachineResponse, Disk
from kavka.runtime import cgroups, platform
from kavka.storage.fs import FileSystem

_MICROSECONDS: Final = 1_000_000
_PER_MILLISECOND: Final = 1_000
_IDLE: Final = slice(3, 5)  # idle and iowait in /proc/stat
_GUEST: Final = 8  # guest times start here; the earlier fields already include them
_KIB: Final = 1024
_PROCESSOR_TIMES: Final = slice(11, 13)  # utime and stime in a thread's stat file


def describe_machine(
    fs: FileSystem, paths: Iterable[str], root: Path = Path("/")
) -> DescribeMachineResponse:
    """Return the metrics of the host and of the disks that hold ``paths``.

    A metric that is unavailable has the value -1.
    """
    response = DescribeMachineResponse(host_cores=os.cpu_count() or -1)
    if platform.HAS_PROC:
        for read in (_load, _cpu, _memory, _resident, _loop, _files):
            _try(partial(read, response, root))
    else:
        _try(partial(_from_psutil, response))
    response.collections = collections.count
    response.collection_us = int(collections.seconds * _MICROSECONDS)
    response.disks = [_disk(fs, path, root) for path in paths]
    return response


def _try(read: Callable[[], None]) -> None:
    """Call ``read``, a function that fills in some metrics from a system file.

    If the file is missing or malformed, the error is ignored and those metrics stay unset.
    """
    try:
        read()
    except OSError, ValueError, IndexError:
        return


def _from_psutil(response: DescribeMachineResponse) -> None:
    """Fill in the metrics that psutil provides on every operating system.

    The event loop's CPU time and the disk traffic are not available in this way, so they keep the
    value -1.
    """
    import psutil

    response.cores = float(platform.usable_cores())
    times = psutil.cpu_times()
    response.cpu_total_us = int(sum(times) * _MICROSECONDS)
    response.cpu_us = response.cpu_total_us - int(times.idle * _MICROSECONDS)
    memory = psutil.virtual_memory()
    response.memory_total, response.memory_used = memory.total, memory.total - memory.available
    response.load = psutil.getloadavg()[0]
    with contextlib.suppress(psutil.Error):
        process = psutil.Process()
        response.resident = process.memory_info().rss
        response.threads = process.num_threads()
        if not platform.WINDOWS:
            response.open_files = process.num_fds()


def _load(response: DescribeMachineResponse, root: Path) -> None:
    cores = float(platform.usable_cores())
    response.cores = min([cores, *cgroups.cpu_limits(root)])
    response.load = float((root / "proc/loadavg").read_text().split()[0])


def _cpu(response: DescribeMachineResponse, root: Path) -> None:
    line = (root / "proc/stat").read_text().partition("\n")[0]
    times = [int(each) for each in line.split()[1:]][:_GUEST]
    tick = _MICROSECONDS // os.sysconf("SC_CLK_TCK")
    response.cpu_total_us = sum(times) * tick
    response.cpu_us = response.cpu_total_us - sum(times[_IDLE]) * tick


def _memory(response: DescribeMachineResponse, root: Path) -> None:
    lines = (root / "proc/meminfo").read_text().splitlines()
    sizes = {
        name: int(value.split()[0]) * _KIB for name, _, value in (x.partition(":") for x in lines)
    }
    response.memory_total = sizes["MemTotal"]
    response.memory_used = sizes["MemTotal"] - sizes["MemAvailable"]
    for used, limit in cgroups.memory_limits(root):
        if limit < response.memory_total:
            response.memory_used, response.memory_total = used, limit


def _resident(response: DescribeMachineResponse, root: Path) -> None:
    pages = int((root / "proc/self/statm").read_text().split()[1])
    response.resident = pages * mmap.PAGESIZE


def _loop(response: DescribeMachineResponse, root: Path) -> None:
    """Read the CPU time of the event loop's thread.

    In ``kavka serve`` this is the main thread, whose thread id equals the process id.
    """
    line = (root / f"proc/self/task/{os.getpid()}/stat").read_text()
    user, system = line.rpartition(")")[2].split()[_PROCESSOR_TIMES]
    response.loop_us = (int(user) + int(system)) * (_MICROSECONDS // os.sysconf("SC_CLK_TCK"))


def _files(response: DescribeMachineResponse, root: Path) -> None:
    response.threads = len(list((root / "proc/self/task").iterdir()))
    response.open_files = len(list((root / "proc/self/fd").iterdir()))
    counted = dict(line.split(": ") for line in (root / "proc/self/io").read_text().splitlines())
    response.disk_read, response.disk_written = (
        int(counted["read_bytes"]),
        int(counted["write_bytes"]),
    )


# -- disks ----------------------------------------------------------------------------------


def _disk(fs: FileSystem, path: str, root: Path) -> Disk:
    disk = Disk(path=path)

    def space() -> None:
        disk.total, disk.free = fs.disk_space(path)

    def device() -> None:
        number = Path(path).stat().st_dev
        name = f"{os.major(number)}:{os.minor(number)}"
        fields = (root / "sys/dev/block" / name / "stat").read_text().split()
        disk.reads, disk.read_us = int(fields[0]), int(fields[3]) * _PER_MILLISECOND
        disk.writes, disk.write_us = int(fields[4]), int(fields[7]) * _PER_MILLISECOND

    _try(space)
    if platform.HAS_PROC:
        _try(device)
    return disk
