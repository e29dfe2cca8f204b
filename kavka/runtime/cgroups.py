"""The limits of this process's cgroups (v1 or v2). Reading them raises OSError without /proc."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from kavka.runtime import paths

_GROUPS: Final = Path("/sys/fs/cgroup")


def cpu_limits(root: Path = Path("/")) -> Iterable[float]:
    """Yield the cores that each cgroup with a CPU limit allows."""
    for group in _own_groups(root, "cpu"):
        try:
            if paths.exists(group / "cpu.max"):
                quota, period = (group / "cpu.max").read_text().split()
            else:
                quota = (group / "cpu.cfs_quota_us").read_text()
                period = (group / "cpu.cfs_period_us").read_text()
            if quota != "max" and int(quota) > 0:
                yield int(quota) / int(period)
        except OSError, ValueError:
            continue


def memory_limits(root: Path = Path("/")) -> Iterable[tuple[int, int]]:
    """Yield the used and allowed bytes of each cgroup with a memory limit."""
    for group in _own_groups(root, "memory"):
        for used, limit, cached in (
            ("memory.current", "memory.max", "inactive_file"),
            ("memory.usage_in_bytes", "memory.limit_in_bytes", "total_inactive_file"),
        ):
            try:
                text = (group / limit).read_text().strip()
                if text == "max":
                    continue
                statistics = dict(
                    line.split() for line in (group / "memory.stat").read_text().splitlines()
                )
                yield int((group / used).read_text()) - int(statistics[cached]), int(text)
            except OSError, ValueError, KeyError:
                continue


def _own_groups(root: Path, controller: str) -> Iterable[Path]:
    """Yield the directories in which the files of this process's cgroup and its parents may be.

    Inside a container, the files are in the root of the cgroup hierarchy.
    """
    groups = root / _GROUPS.relative_to("/")
    for line in (root / "proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        base = groups / controller if controllers else groups
        own = Path(path.lstrip("/"))
        for each in (own, *own.parents):
            yield base / each
