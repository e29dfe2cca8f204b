"""Alarm rules: threshold conditions on metrics, and the built-in rules.

Built-in rules can be edited and disabled like custom ones, and restored to their defaults.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Annotated, Final, Literal, get_args

import msgspec

from kavka.client.diagnostics.health import CAPACITY_ADVICE, SATURATED_PERCENT, SATURATION_ADVICE
from kavka.management.alarms.facts import ALARM_METRICS, DEFAULT_ALARMS, FLAGS
from kavka.management.metrics.names import DIMENSIONS
from kavka.runtime.texts import tr

Level = Literal["critical", "major", "minor", "info"]
Statistic = Literal["raw", "average", "maximum", "minimum", "sum"]
Comparison = Literal[">", ">=", "<", "<=", "="]

PERIOD_MINUTES_MAX: Final = 60
_WITHOUT_SPACES: Final = ("broker", "topic", "partition")
_Short = Annotated[str, msgspec.Meta(max_length=100)]
_Text = Annotated[str, msgspec.Meta(max_length=1_000)]

_COMPARISONS: Final[Mapping[str, Callable[[float, float], bool]]] = {
    ">": lambda value, limit: value > limit,
    ">=": lambda value, limit: value >= limit,
    "<": lambda value, limit: value < limit,
    "<=": lambda value, limit: value <= limit,
    "=": lambda value, limit: value == limit,
}


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """Alarm rule: a threshold condition on the metric named in ``figure``.

    ``where`` selects the metric's series with glob patterns, such as ``{"topic": "order*"}``. Every
    ``period`` minutes, the ``statistic`` of those minutes is compared with the threshold. The
    statistic ``raw`` is the latest value. The alarm is raised when the condition holds ``periods``
    times in a row. ``near_limit`` marks a rule whose alarm means that the cluster is close to its
    performance limit.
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
    near_limit: bool = False
    enabled: bool = True

    def validation_error(self) -> tuple[str, str] | None:
        """Return the invalid field and an error message, or None if the rule is valid."""
        if self.figure not in ALARM_METRICS:
            return "figure", tr("Unknown metric %(name)s", name=repr(self.figure))
        known = DIMENSIONS[ALARM_METRICS[self.figure].dimension]
        for name in self.where:
            if name not in known:
                choices = ", ".join(known) or tr("none")
                return "where", tr(
                    "Metric %(metric)s has no dimension %(name)s (dimensions: %(dimensions)s)",
                    metric=self.figure,
                    name=repr(name),
                    dimensions=choices,
                )
        if not math.isfinite(self.threshold):
            return "threshold", tr("The threshold must be a number")
        return None

    def matches(self, key: Sequence[str]) -> bool:
        """Return whether a series key matches the ``where`` patterns."""
        names = DIMENSIONS[ALARM_METRICS[self.figure].dimension]
        return all(
            fnmatchcase(part, self._pattern(name)) for name, part in zip(names, key, strict=True)
        )

    def covers(self, figure: str, key: Sequence[str]) -> bool:
        """Return whether the rule applies to a series of any metric."""
        return figure == self.figure and self.matches(key)

    def _pattern(self, dimension: str) -> str:
        pattern = self.where.get(dimension, "*")
        return pattern.strip() if dimension in _WITHOUT_SPACES else pattern

    def aggregate(self, minutes: Sequence[float]) -> float:
        """Apply the rule's statistic to one or more per-minute values."""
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

    def is_breached(self, value: float) -> bool:
        """Return whether ``value`` meets the alarm condition."""
        return _COMPARISONS[self.comparison](value, self.threshold)


_LIMIT_METRICS: Final = (
    "broker_disk_usage", "volume_usage", "broker_cpu_core_load",
    "broker_memory_usage", "broker_heap_usage", "bandwidth_usage",
)  # fmt: skip


def _rule(
    name: str, metric: str, comparison: Comparison, threshold: float, level: Level, advice: str,
    *, periods: int = 3, enabled: bool = True, statistic: Statistic = "raw", period: int = 1,
) -> Rule:  # fmt: skip
    description = "" if metric in FLAGS else ALARM_METRICS[metric].meaning
    return Rule(
        name=name, figure=metric, comparison=comparison, threshold=threshold, level=level,
        description=description, advice=advice, periods=periods, enabled=enabled,
        statistic=statistic, period=period, near_limit=metric in _LIMIT_METRICS,
    )  # fmt: skip


BUILT_IN_RULES: Final[Mapping[str, Rule]] = {
    "disk-usage": _rule(
        tr("Disk usage"),
        "broker_disk_usage",
        ">",
        85,
        "critical",
        tr(
            "Expand the disk, reduce the retention of large topics, or reassign partitions to "
            "other brokers. If capacity.budget.bytes is the limit, raise it instead of "
            "adding space."
        ),
    ),
    "volume-usage": _rule(
        tr("Volume usage"),
        "volume_usage",
        ">",
        85,
        "critical",
        tr(
            "Expand the disk, reduce the retention of large topics, or reassign partitions to "
            "other brokers."
        ),
    ),
    "cpu-core-load": _rule(
        tr("CPU load per core"),
        "broker_cpu_core_load",
        ">",
        1.5,
        "major",
        tr(
            "Above 1, processes wait for a CPU. Check for other processes on the host, add brokers "
            "or cores, or rebalance the partitions."
        ),
    ),
    "memory-usage": _rule(
        tr("Memory usage"),
        "broker_memory_usage",
        ">",
        85,
        "critical",
        tr("Check for other processes on the host, or add memory."),
    ),
    "heap-usage": _rule(
        tr("Broker memory"),
        "broker_heap_usage",
        ">",
        85,
        "critical",
        tr("Add memory to the host, or close unused connections."),
    ),
    "bandwidth-usage": _rule(
        tr("Bandwidth usage"),
        "bandwidth_usage",
        ">",
        70,
        "minor",
        tr(
            "Clients are throttled when bandwidth usage reaches 100%. Choose a larger flavour, or "
            "balance the partition leaders."
        ),
    ),
    "broker-down": _rule(
        tr("Broker down"),
        "broker_alive",
        "<",
        1,
        "critical",
        tr("Check the broker's log for the cause, then restart it."),
        periods=1,
    ),
    "zookeeper-unreachable": _rule(
        tr("ZooKeeper unreachable"),
        "zookeeper_disconnected_brokers",
        ">",
        0,
        "critical",
        tr(
            "Check that a majority of the ZooKeeper servers is running and reachable from the "
            "brokers. Until then, leaders are not elected, and topics and settings cannot be "
            "changed."
        ),
        periods=1,
    ),
    "no-controller": _rule(
        tr("No controller"),
        "active_controllers",
        "<",
        1,
        "critical",
        tr(
            "Another broker takes over when the controller's ZooKeeper session ends. If none "
            "does, check ZooKeeper and the brokers' logs."
        ),
        periods=1,
    ),
    "capacity-threshold": _rule(
        tr("Producers blocked at the capacity threshold"),
        "producers_blocked",
        ">",
        0,
        "critical",
        CAPACITY_ADVICE,
        periods=1,
    ),
    "under-min-isr": _rule(
        tr("Partitions under min ISR"),
        "under_min_isr_partitions",
        ">",
        0,
        "critical",
        tr("Producers with acks=all are rejected until the missing replicas are back."),
        periods=1,
    ),
    "offline-partitions": _rule(
        tr("Offline partitions"),
        "offline_partitions",
        ">",
        0,
        "critical",
        tr(
            "These partitions cannot be read or written. Restart the brokers that host their "
            "replicas."
        ),
        periods=1,
    ),
    "records-truncated": _rule(
        tr("Committed records truncated"),
        "truncated_partitions",
        ">",
        0,
        "critical",
        tr(
            "The leader lacked these records, so the broker set them aside. Recover them with "
            "kavka export-truncated if you need them, then delete their directory."
        ),
        periods=1,
    ),
    "no-complete-replica": _rule(
        tr("No complete replica"),
        "partitions_without_complete_replica",
        ">",
        0,
        "critical",
        tr(
            "The last replica eligible to lead has lost records. Start the brokers of all "
            "replicas. If the partition stays offline, restore the disk that lost the records, or "
            "run kavka elect --election-type unclean to elect the replica with the longest log."
        ),
        periods=1,
    ),
    "under-replicated-partitions": _rule(
        tr("Under-replicated partitions"),
        "under_replicated_partitions",
        ">",
        0,
        "major",
        tr("A broker is down or cannot keep up with replication. Check its disk and network."),
    ),
    "in-sync-set-shrinks": _rule(
        tr("ISR shrinking"),
        "in_sync_set_shrinks",
        ">",
        0,
        "minor",
        tr("If this persists, check the disks and network of the lagging brokers."),
        periods=1,
    ),
    "failed-log-directories": _rule(
        tr("Log directory failed"),
        "failed_log_directories",
        ">",
        0,
        "critical",
        tr("Mount, repair or replace the disk, and restart the broker."),
        periods=1,
    ),
    "certificate-expiry": _rule(
        tr("Certificate expiring"),
        "certificate_days_left",
        "<",
        30,
        "major",
        tr("Replace the certificate. Clients reject expired certificates."),
        periods=1,
    ),
    "capacity-policy": _rule(
        tr("Records deleted to free disk space"),
        "segments_deleted_early",
        ">",
        0,
        "major",
        tr("The audit log lists the deleted records. Expand the disk or reduce retention."),
        periods=1,
    ),
    "group-backlog": _rule(
        tr("High consumer lag"),
        "consumer_messages_remained",
        ">",
        100_000,
        "major",
        tr(
            "Check that the consumers are running, then add consumers (at most one per partition, "
            "except in a share group). Before you enable this rule, set a threshold that suits "
            "your groups."
        ),
        enabled=False,
        statistic="average",
        period=5,
    ),
    "broker-saturated": _rule(
        tr("Broker saturated"), "saturation", ">", SATURATED_PERCENT, "major", SATURATION_ADVICE
    ),
    **{
        name.replace("_", "-"): _rule(
            each.name, name, ">", 0, each.level, each.advice, periods=each.minutes
        )
        for name, each in DEFAULT_ALARMS.items()
    },
}
"""Built-in rules by ID."""

# Misleading texts that are stored with a built-in rule if an earlier release edited it.
_FORMER_FLAG_ENDING: Final = ", otherwise 0"
_FORMER_TEXTS: Final = (
    "Records deleted before a group read them",
    "Add consumers, or lengthen the topic's retention.",
    "A load of 0 to 2 is normal. Add brokers or cores, or rebalance the partitions.",
    "Delete topics or records, shorten retention, or add disk space.",
    "Expand the disk, reduce the retention of large topics, or reassign partitions to "
    "other brokers.",
)


def with_built_in_texts(name: str, rule: Rule) -> Rule:
    """Return the stored ``rule``, with translatable texts if it is an edited built-in rule.

    Storing a rule turns its name, description and advice into plain English strings. Each of these
    that still equals the text of the built-in rule ``name`` is replaced by that translatable text.
    """
    built_in = BUILT_IN_RULES.get(name, rule)
    texts = {field: getattr(built_in, field) for field in ("name", "description", "advice")}
    same = {
        field: text
        for field, text in texts.items()
        if getattr(rule, field) in (text, *_FORMER_TEXTS)
    }
    if rule.description.endswith(_FORMER_FLAG_ENDING):
        same["description"] = built_in.description
    return msgspec.structs.replace(rule, **same)


def urgency(level: Level) -> int:
    """Return a sort key that puts critical alarms first."""
    return get_args(Level).index(level)
