"""The resources that a deployment uses, and the check that they stop growing."""

from collections import Counter
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from statistics import mean

from tests.year.deployments import Deployment

Footprint = dict[tuple[str, str], int]
"""Amounts by unit and owner."""

_QUARTER = 3  # months
_TOLERANCES = {  # from one quarter to the next: a factor, and an amount for small values
    "files": (1.15, 3),
    "file kB": (1.15, 50),
    "memory kB": (1, 3_000),  # a console gathers about 4 MB of garbage before it collects
    "descriptors": (1.1, 3),
    "threads": (1, 3),
    "written kB": (1.1, 100),
    "lines": (1.02, 0),
}
_ACCUMULATING = {
    ("files", "ledger"),  # has no retention
    ("file kB", "ledger"),
    ("file kB", "text logs"),  # rotate at a size that this year does not reach
    ("file kB", "zookeeper"),  # likewise
}
"""The resources that must grow, but no faster from month to month."""


def measure(deployment: Deployment) -> Footprint:
    """Return what the deployment holds now."""
    found: Counter[tuple[str, str]] = Counter()
    for name, process in deployment.processes().items():
        if name != "zookeeper":  # Java gradually touches a heap of a fixed size
            found["memory kB", name] = process.memory_info().rss // 1000
        of_ledger = sum("/ledger-" in each.path for each in process.open_files())
        found["descriptors", name] = process.num_fds() - of_ledger
        found["threads", name] = process.num_threads()
    sizes: Counter[str] = Counter()
    for path in deployment.directory.rglob("*"):
        with suppress(FileNotFoundError):
            if path.is_file():
                sizes[_kind_of(path)] += path.stat().st_blocks * 512
                found["files", _kind_of(path)] += 1
    found.update({("file kB", kind): size // 1000 for kind, size in sizes.items()})
    found["lines", "/metrics"] = len(deployment.get("/metrics").text.splitlines())
    return dict(found)


def average(samples: list[Footprint]) -> Footprint:
    """Return the mean amounts. One sample depends on when retention and compaction last ran."""
    keys = set().union(*samples)
    return {key: round(mean(sample.get(key, 0) for sample in samples)) for key in keys}


def _kind_of(path: Path) -> str:
    topic, _, partition = path.parent.name.rpartition("-")
    if "zookeeper" in path.parts:
        return "zookeeper"
    if partition.isdigit() and topic != "broker":
        return topic
    if ".log" in path.suffixes:
        return "text logs"
    return f"{path.stem}.db" if path.suffix.startswith(".db") else "other"


def written(deployment: Deployment) -> Counter[tuple[str, str]]:
    """Return how much each process has passed to write calls since its start."""
    return Counter(
        {
            ("written kB", name): process.io_counters().write_chars // 1000
            for name, process in deployment.processes().items()
        }
    )


def still_growing(months: list[Footprint]) -> list[str]:
    """Describe each resource whose last quarter exceeds the quarter before.

    Both quarters must come after the longest retention, the 180 days of the metric history.
    """
    found = []
    for unit, owner in sorted(months[-1]):
        amounts = [month.get((unit, owner), 0) for month in months]
        if (unit, owner) in _ACCUMULATING:
            amounts = [after - before for before, after in pairwise(amounts)]
        before = mean(amounts[-2 * _QUARTER : -_QUARTER])
        after = mean(amounts[-_QUARTER:])
        factor, slack = _TOLERANCES[unit]
        if after > before * factor + slack:
            found.append(f"{unit} of {owner}: from {before:.0f} to {after:.0f}")
    return found


def table(months: list[Footprint]) -> str:
    """Return a line for each resource, with a column for each month."""
    return "\n".join(
        f"{' '.join(key):34}" + "".join(f"{month.get(key, 0):8}" for month in months)
        for key in sorted(set().union(*months))
    )
