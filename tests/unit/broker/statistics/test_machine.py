"""Host metrics read from Linux's ``/proc`` and cgroup files, inside and outside a container."""

import os
from pathlib import Path

import pytest

from kavka.broker.statistics.machine import describe_machine
from kavka.storage.fs import FileSystem

PROC = {
    "loadavg": "1.50 0.70 0.30 2/345 6789\n",
    "stat": "cpu  100 0 50 800 40 5 5 0 7 0\ncpu0 100 0 50 800 40 5 5 0 7 0\n",
    "meminfo": "MemTotal:  8000 kB\nMemFree: 1 kB\nMemAvailable:  6000 kB\n",
    "self/statm": "900 250 100 1 0 300 0\n",
    f"self/task/{os.getpid()}/stat": "1 (py )x) S 0 1 1 0 -1 4 9 0 0 0 150 50 0 0 20 0 1\n",
    "self/fd/0": "",
    "self/fd/1": "",
    "self/io": "rchar: 1\nread_bytes: 4096\nwrite_bytes: 8192\n",
}


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def machine(root: Path, group: str, limits: dict[str, str]) -> None:
    write(root / "proc", {**PROC, "self/cgroup": group})
    write(root / "sys/fs/cgroup", limits)


def test_host_values_are_used_without_cgroup_limits(tmp_path: Path) -> None:
    machine(tmp_path, "0::/\n", {})
    found = describe_machine(FileSystem(), [], tmp_path)
    assert found.load == 1.5
    assert found.cores >= 1
    assert found.cpu_us * 1000 == found.cpu_total_us * 160  # idle and iowait are not busy time
    assert (found.memory_used, found.memory_total) == (2000 * 1024, 8000 * 1024)
    assert found.resident == 250 * 4096
    assert found.loop_us == 2_000_000
    assert (found.open_files, found.disk_read, found.disk_written) == (2, 4096, 8192)


@pytest.mark.parametrize(
    ("group", "limits"),
    [
        (
            "0::/pod\n",
            {
                "pod/cpu.max": "50000 100000\n",
                "pod/memory.max": "4096000\n",
                "pod/memory.current": "3000000\n",
                "pod/memory.stat": "anon 5\ninactive_file 1000000\n",
            },
        ),
        (
            "4:memory:/docker/1\n3:cpu,cpuacct:/docker/1\n",
            {  # the container sees its own cgroup as the root
                "cpu/cpu.cfs_quota_us": "50000\n",
                "cpu/cpu.cfs_period_us": "100000\n",
                "memory/memory.limit_in_bytes": "4096000\n",
                "memory/memory.usage_in_bytes": "3000000\n",
                "memory/memory.stat": "cache 5\ntotal_inactive_file 1000000\n",
            },
        ),
        (
            "0::/pod/broker\n",
            {
                "pod/broker/cpu.max": "max 100000\n",
                "pod/broker/memory.max": "max\n",
                "pod/cpu.max": "50000 100000\n",
                "pod/memory.max": "4096000\n",
                "pod/memory.current": "3000000\n",
                "pod/memory.stat": "inactive_file 1000000\n",
            },
        ),
    ],
    ids=["cgroup v2", "cgroup v1", "parent"],
)
def test_cgroup_limits_take_precedence(tmp_path: Path, group: str, limits: dict[str, str]) -> None:
    machine(tmp_path, group, limits)
    found = describe_machine(FileSystem(), [], tmp_path)
    assert found.cores == 0.5
    assert (found.memory_used, found.memory_total) == (2_000_000, 4_096_000)


def test_unavailable_metrics_stay_unset(tmp_path: Path) -> None:
    found = describe_machine(FileSystem(), [str(tmp_path / "gone")], tmp_path)
    assert (found.load, found.cpu_us, found.memory_used, found.resident) == (-1, -1, -1, -1)
    assert (found.disks[0].total, found.disks[0].reads) == (-1, -1)
