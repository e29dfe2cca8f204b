"""The input of the alarm rules: the regular metrics, and health metrics such as ISR shrinks."""

import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.diagnostics.health import (
    CONDITIONS,
    DefaultAlarm,
    assess_conditions,
)
from kavka.client.diagnostics.health_checks import Facts, Reported, current_reports
from kavka.management.metrics.health import facts_of
from kavka.management.metrics.names import (
    BROKER,
    COUNT,
    DIMENSIONS,
    INSTANCE,
    METRICS,
    OWN_METRICS,
    PERCENT,
    Metric,
)
from kavka.management.metrics.values import (
    add_known,
    lower_bounds,
    unreported_partitions,
    volume_usage,
)
from kavka.protocol.messages.k30000_describe_statistics import BrokerStatistics
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.admin.statistics import Reading
    from kavka.management.metrics.values import Key, Values

HEALTH_METRICS: Final[Mapping[str, Metric]] = {
    row[0]: Metric(*row)
    for row in (
        (
            "zookeeper_disconnected_brokers",
            INSTANCE,
            COUNT,
            tr("Running brokers that cannot reach ZooKeeper"),
        ),
        (
            "active_controllers",
            INSTANCE,
            COUNT,
            tr("1 if the cluster has a controller that responds, otherwise 0"),
        ),
        ("offline_partitions", INSTANCE, COUNT, tr("Partitions without a leader that responds")),
        (
            "under_min_isr_partitions",
            INSTANCE,
            COUNT,
            tr("Partitions with fewer in-sync replicas than min.insync.replicas"),
        ),
        (
            "partitions_without_complete_replica",
            INSTANCE,
            COUNT,
            tr("Offline partitions with no replica known to have all committed records"),
        ),
        (
            "under_replicated_partitions",
            INSTANCE,
            COUNT,
            tr("Partitions with out-of-sync replicas"),
        ),
        (
            "in_sync_set_shrinks",
            INSTANCE,
            COUNT,
            tr("Partitions whose ISR shrank in the last minute"),
        ),
        ("failed_log_directories", BROKER, COUNT, tr("Offline log directories")),
        ("truncated_partitions", BROKER, COUNT, tr("Partitions with truncated committed records")),
        (
            "producers_blocked",
            BROKER,
            COUNT,
            tr("1 if the broker rejects records at the capacity threshold, otherwise 0"),
        ),
        (
            "segments_deleted_early",
            BROKER,
            COUNT,
            tr("Segments deleted by capacity.policy=time_base in the last minute"),
        ),
        (
            "volume_usage",
            BROKER,
            PERCENT,
            tr("Usage of the fullest volume, on brokers with a capacity budget"),
        ),
        (
            "bandwidth_usage",
            BROKER,
            PERCENT,
            tr("Usage of the broker's bandwidth limit, inbound or outbound, whichever is higher"),
        ),
        ("certificate_days_left", BROKER, "d", tr("Days until the first certificate expires")),
        ("saturation", BROKER, PERCENT, tr("Share of the time in which requests had to queue")),
        (
            "failed_logins",
            BROKER,
            COUNT,
            tr("Failed SASL authentications and TLS handshakes in the last minute"),
        ),
        ("denied_operations", BROKER, COUNT, tr("Unauthorized operations in the last minute")),
        ("rejected_writes", BROKER, COUNT, tr("Failed Produce requests in the last minute")),
    )
}

DEFAULT_ALARMS: Final = {
    name: each.alarm for name, each in CONDITIONS.items() if isinstance(each.alarm, DefaultAlarm)
}
"""The health conditions that no threshold rule covers. Each gets a metric and a rule of its own."""
FLAGS: Final = ("broker_alive", "active_controllers", "producers_blocked", *DEFAULT_ALARMS)
"""The metrics that are either 0 or 1."""
_CONDITION_METRICS: Final = {
    name: Metric(
        name,
        BROKER if isinstance(CONDITIONS[name].assess, Reported) else INSTANCE,
        COUNT,
        tr("%(condition)s: 1 if so, otherwise 0", condition=alarm.name),
    )
    for name, alarm in DEFAULT_ALARMS.items()
}

ALARM_METRICS: Final[Mapping[str, Metric]] = {
    **METRICS,
    **HEALTH_METRICS,
    **_CONDITION_METRICS,
    **OWN_METRICS,
}
"""All metrics that an alarm rule can use."""

_CLIENT_RATES: Final = ("broker_bytes_in_rate", "broker_bytes_out_rate")
_PRODUCE: Final = 0  # the API key
_MS_PER_DAY: Final = 86_400_000
_MS: Final = 1000


class Gaps(NamedTuple):
    """A description of the metric values that are missing for one minute because of an outage.

    ``is_unknown(metric_name, series_key)`` is called for a series that has no value. It returns
    True if the outage may explain the missing value, and False if the series no longer exists.
    ``lower_bounds`` holds the sums that are incomplete because some partitions, groups or brokers
    were unavailable.
    """

    is_unknown: "Callable[[str, Key], bool]"
    lower_bounds: "Values"


def alarm_values(
    before: "Reading | None", now: "Reading", metrics: "Values", facts: Facts | None = None
) -> "tuple[Values, Gaps]":
    """Return the values of all metrics that alarm rules can use, and the gaps in those values.

    ``now`` holds the current broker statistics, and ``metrics`` the regular metrics computed from
    them. This function adds the health metrics. ``before`` holds the previous minute's statistics,
    which are needed to detect changes such as ISR shrinks. ``facts`` default to those of ``now``.
    """
    result: Values = {name: {} for name in HEALTH_METRICS}
    bounds = lower_bounds(now)
    facts = facts or facts_of(now)
    checks = assess_conditions(facts)
    for name, check in (
        ("zookeeper_disconnected_brokers", checks["zookeeper_unreachable"]),
        ("offline_partitions", checks["offline_partitions"]),
        ("partitions_without_complete_replica", checks["no_complete_replica"]),
        ("under_min_isr_partitions", checks["under_min_isr"]),
        ("under_replicated_partitions", checks["under_replicated"]),
    ):
        if check.count is not None:
            (bounds if check.partial else result)[name] = {(): check.count}
    if (missing := checks["no_controller"].count) is not None:
        result["active_controllers"][()] = 1 - missing

    def by_broker(condition: str) -> "dict[Key, float]":
        affected = checks[condition].brokers
        return {(str(node),): float(node in affected) for node in current_reports(facts.reports)}

    result["producers_blocked"] = by_broker("capacity_threshold")
    for name, metric in _CONDITION_METRICS.items():
        if metric.dimension == BROKER:
            result[name] = by_broker(name)
        elif checks[name].state != "unknown":
            result[name] = {(): float(checks[name].is_problem)}
    if before is not None:
        result["in_sync_set_shrinks"][()] = len(shrunk_isrs(before, now))
    for node in now.brokers:
        add_known(result, (str(node),), _broker_metrics(before, now, node, metrics))
    return {**metrics, **result}, _gaps(now, bounds)


def as_baseline(now: "Reading", before: "Reading | None") -> "Reading":
    """Return ``now`` with the earlier report of each broker that has sent none.

    The next comparison then includes what such a broker has counted meanwhile.
    """
    brokers = dict(now.brokers)
    for node, broker in now.brokers.items():
        earlier = None if before is None else before.brokers.get(node)
        if earlier is None:
            continue
        if broker is None:  # its partitions may have other leaders by now
            brokers[node] = earlier._replace(partitions={})
        elif broker.report is None:
            brokers[node] = broker._replace(report=earlier.report)
    return now._replace(brokers=brokers)


def _gaps(now: "Reading", bounds: "Values") -> Gaps:
    silent = {
        str(node) for node, each in now.brokers.items() if each is None or each.report is None
    }
    topics = {topic for topic, _ in unreported_partitions(now)}
    has_all_groups = now.has_all_groups

    def is_unknown(name: str, key: "Key") -> bool:
        labels = dict(zip(DIMENSIONS[ALARM_METRICS[name].dimension], key, strict=False))
        return (
            not labels  # the cluster itself always exists
            or labels.get("broker") in silent
            or labels.get("topic") in topics
            or ("group" in labels and not has_all_groups)
        )

    return Gaps(is_unknown, bounds)


def shrunk_isrs(before: "Reading", now: "Reading") -> dict[str, set[int]]:
    """Return the brokers that have left an ISR between two readings, by partition name."""
    partitions = {
        (topic.name, each.index): each for topic in now.topics.values() for each in topic.partitions
    }
    shrunk = {}
    for topic in before.topics.values():
        for earlier in topic.partitions:
            later = partitions.get((topic.name, earlier.index))
            if later is None or later.replicas != earlier.replicas:
                continue  # a replica that a reassignment removed is no ISR shrink
            if left := set(earlier.isr).difference(later.isr):
                shrunk[f"{topic.name}-{earlier.index}"] = left
    return shrunk


def _broker_metrics(
    before: "Reading | None", now: "Reading", node: int, metrics: "Values"
) -> dict[str, float | None]:
    broker = now.brokers[node]
    if broker is None:
        return {}
    result = {"volume_usage": volume_usage(broker.machine) if broker.machine.budget > 0 else None}
    earlier = None if before is None else before.brokers.get(node)
    if earlier is not None:
        result.update(_new_failures(earlier.counted, broker.counted))
    report = broker.report
    if report is None:
        return result
    result["saturation"] = report.saturation
    result["failed_log_directories"] = report.failed_directories
    result["truncated_partitions"] = report.truncated_partitions
    if report.certificate_expires_ms >= 0:
        left = report.certificate_expires_ms - time.time() * _MS
        result["certificate_days_left"] = left / _MS_PER_DAY
    key = (str(node),)
    rates = [metrics[name][key] for name in _CLIENT_RATES if key in metrics.get(name, ())]
    if rates and report.bandwidth > 0:
        result["bandwidth_usage"] = 100 * max(rates) / report.bandwidth
    if earlier is not None and earlier.report is not None:
        deleted = report.deleted_segments - earlier.report.deleted_segments
        # The counter decreases only if the broker restarted from 0.
        result["segments_deleted_early"] = report.deleted_segments if deleted < 0 else deleted
    return result


def _new_failures(earlier: BrokerStatistics, later: BrokerStatistics) -> dict[str, int]:
    """Count the failures of clients between two readings of a broker, by metric."""
    has_restarted = earlier.started_ms != later.started_ms
    known = {} if has_restarted else _failures(earlier)
    # A sum decreases when a listener is removed.
    return {name: max(count - known.get(name, 0), 0) for name, count in _failures(later).items()}


def _failures(counted: BrokerStatistics) -> dict[str, int]:
    totals = {
        "failed_logins": sum(each.failed_logins for each in counted.listeners),
        "rejected_writes": sum(each.errors for each in counted.apis if each.key == _PRODUCE),
    }
    if counted.denials >= 0:
        totals["denied_operations"] = counted.denials
    return totals
