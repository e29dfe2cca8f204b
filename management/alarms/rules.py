"""Rules: which value of which figure is worth an alarm. Those that come with Kavka can be changed
and switched off like others, and be had back."""

import math
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Annotated, Final, Literal

import msgspec

from kavka.management.alarms.facts import WATCHED
from kavka.management.figures.names import DIMENSIONS

Level = Literal["critical", "major", "minor", "info"]
Statistic = Literal["raw", "average", "maximum", "minimum", "sum"]
Comparison = Literal[">", ">=", "<", "<=", "="]

PERIOD_MINUTES_MAX: Final = 60
_Short = Annotated[str, msgspec.Meta(max_length=100)]
_Text = Annotated[str, msgspec.Meta(max_length=1_000)]

_COMPARED: Final[Mapping[str, Callable[[float, float], bool]]] = {
    ">": lambda value, limit: value > limit,
    ">=": lambda value, limit: value >= limit,
    "<": lambda value, limit: value < limit,
    "<=": lambda value, limit: value <= limit,
    "=": lambda value, limit: value == limit,
}


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """``where`` has patterns for what the figure belongs to: ``{"topic": "order*"}``.

    The ``statistic`` of the last ``period`` minutes is compared with the threshold; ``raw`` is the
    latest value. What holds for as many ``periods`` in a row raises an alarm.
    """

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=100)]
    figure: str
    comparison: Comparison
    threshold: float
    where: dict[str, _Short] = {}
    statistic: Statistic = "raw"
    period: Annotated[int, msgspec.Meta(ge=1, le=PERIOD_MINUTES_MAX)] = 1
    periods: Annotated[int, msgspec.Meta(ge=1, le=100)] = 3
    level: Level = "major"
    description: _Text = ""
    advice: _Text = ""
    enabled: bool = True

    def problem(self) -> tuple[str, str] | None:
        """The field that cannot be, and why."""
        if self.figure not in WATCHED:
            return "figure", f"There is no figure {self.figure!r}"
        known = DIMENSIONS[WATCHED[self.figure].dimension]
        for name in self.where:
            if name not in known:
                of = ", ".join(known) or "the instance as a whole"
                return "where", f"{self.figure} has no {name!r}: it is told for {of}"
        if not math.isfinite(self.threshold):
            return "threshold", "The threshold has to be a number"
        return None

    def covers(self, key: Sequence[str]) -> bool:
        """Whether it is about this series."""
        names = DIMENSIONS[WATCHED[self.figure].dimension]
        return all(
            fnmatchcase(part, self.where.get(name, "*"))
            for name, part in zip(names, key, strict=True)
        )

    def value(self, minutes: Sequence[float]) -> float:
        """The statistic of the values that there are, at least one."""
        match self.statistic:
            case "average":
                return sum(minutes) / len(minutes)
            case "maximum":
                return max(minutes)
            case "minimum":
                return min(minutes)
            case "sum":
                return sum(minutes)
        return minutes[-1]

    def holds(self, value: float) -> bool:
        """Whether a value is worth an alarm."""
        return _COMPARED[self.comparison](value, self.threshold)


def _rule(
    name: str, figure: str, comparison: Comparison, threshold: float, level: Level, advice: str,
    *, periods: int = 3, enabled: bool = True, statistic: Statistic = "raw", period: int = 1,
) -> Rule:  # fmt: skip
    return Rule(
        name=name, figure=figure, comparison=comparison, threshold=threshold, level=level,
        description=WATCHED[figure].meaning, advice=advice, periods=periods, enabled=enabled,
        statistic=statistic, period=period,
    )  # fmt: skip


SHIPPED: Final[Mapping[str, Rule]] = {
    "disk-usage": _rule(
        "Disk usage", "broker_disk_usage", ">", 85, "critical",
        "Enlarge the disk, shorten the retention of large topics, or move partitions away."),
    "volume-usage": _rule(
        "Volume usage", "volume_usage", ">", 85, "critical",
        "Enlarge the disk, shorten the retention of large topics, or move partitions away."),
    "cpu-core-load": _rule(
        "CPU core load", "broker_cpu_core_load", ">", 1.5, "major",
        "0 to 2 is normal. Add brokers or cores, or spread the partitions."),
    "memory-usage": _rule(
        "Memory usage", "broker_memory_usage", ">", 85, "critical",
        "See what else runs on the machine; give it more memory."),
    "heap-usage": _rule(
        "Memory of the broker", "broker_heap_usage", ">", 85, "critical",
        "Give the machine more memory, or close connections that nobody needs."),
    "bandwidth-usage": _rule(
        "Bandwidth usage", "bandwidth_usage", ">", 70, "minor",
        "At 100 clients have to wait. Take a larger flavour, or spread the leaders evenly."),
    "broker-down": _rule(
        "Broker down", "broker_alive", "<", 1, "critical",
        "Start it again; its log says why it ended.", periods=1),
    "offline-partitions": _rule(
        "Offline partitions", "offline_partitions", ">", 0, "critical",
        "Nobody can read or write them. Bring back the brokers that have their replicas.",
        periods=1),
    "no-complete-replica": _rule(
        "No complete replica", "partitions_without_complete_replica", ">", 0, "critical",
        "The last replica that could lead has lost records. Start all replicas. If that is not "
        "enough, restore its disk, or run kavka elect --election-type unclean to go on with the "
        "longest log.", periods=1),
    "under-replicated-partitions": _rule(
        "Under-replicated partitions", "under_replicated_partitions", ">", 0, "major",
        "A broker is down, or too slow to follow: see its disk and network."),
    "in-sync-set-shrinks": _rule(
        "Replicas fall behind", "in_sync_set_shrinks", ">", 0, "minor",
        "If it goes on, see the disk and the network of the brokers that fall behind.", periods=1),
    "failed-log-directories": _rule(
        "Log directory failed", "failed_log_directories", ">", 0, "critical",
        "Replace the disk, and start the broker again.", periods=1),
    "certificate-expiry": _rule(
        "Certificate expires", "certificate_days_left", "<", 30, "major",
        "Replace it: clients refuse one that has expired.", periods=1),
    "capacity-policy": _rule(
        "Records deleted for want of space", "segments_deleted_early", ">", 0, "major",
        "The audit log says which. Enlarge the disk, or keep records for a shorter time.",
        periods=1),
    "group-backlog": _rule(
        "Consumers are behind", "consumer_messages_remained", ">", 100_000, "major",
        "See whether the consumers run; add some, up to the number of partitions. Set a threshold "
        "that suits your groups, and switch this rule on.",
        enabled=False, statistic="average", period=5),
}  # fmt: skip
"""By id."""
