"""Alarms and their rules in words and units, for pages, the API and notifications."""

from collections.abc import Mapping
from typing import Final

from kavka.management.alarms.evaluation import Alarm
from kavka.management.alarms.facts import ALARM_METRICS, DEFAULT_ALARMS, FLAGS
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule
from kavka.management.metrics.names import (
    BYTE,
    BYTES_PER_SECOND,
    DIMENSIONS,
    MILLISECONDS,
    PER_SECOND,
    PERCENT,
    TITLES,
)
from kavka.runtime.texts import byte_size, enumeration, join, tr

_TITLES: Final = {
    **TITLES,
    "partition_messages": tr("Messages"),
    "produced_messages": tr("Log end offset"),
    "messages_consumed": tr("Committed offset"),
    "messages_remained": tr("Consumer lag"),
    "zookeeper_disconnected_brokers": tr("Brokers without ZooKeeper"),
    "active_controllers": tr("Active controllers"),
    "offline_partitions": tr("Offline partitions"),
    "under_min_isr_partitions": tr("Partitions under min ISR"),
    "partitions_without_complete_replica": tr("Partitions without a complete replica"),
    "under_replicated_partitions": tr("Under-replicated partitions"),
    "in_sync_set_shrinks": tr("Partitions whose ISR shrank"),
    "failed_log_directories": tr("Offline log directories"),
    "truncated_partitions": tr("Partitions with truncated committed records"),
    "producers_blocked": tr("Producers blocked"),
    "segments_deleted_early": tr("Segments deleted early"),
    "volume_usage": tr("Volume usage"),
    "bandwidth_usage": tr("Bandwidth usage"),
    "certificate_days_left": tr("Certificate validity"),
    "saturation": tr("Saturation"),
    "failed_logins": tr("Failed logins"),
    "denied_operations": tr("Denied operations"),
    "rejected_writes": tr("Rejected writes"),
    **{name: each.name for name, each in DEFAULT_ALARMS.items()},
}
_SUFFIXES: Final = {PERCENT: " %", MILLISECONDS: " ms", PER_SECOND: "/s"}
_DECIMALS_MAX: Final = 6


def title_of(metric: str) -> str:
    """Return a metric's name in words. A newer console may have stored an unknown metric."""
    return _TITLES.get(metric, metric)


def series_of(alarm: Alarm) -> dict[str, str]:
    """Return the alarm's dimension values, such as ``{"broker": "1"}``."""
    metric = ALARM_METRICS.get(alarm.figure)
    names = () if metric is None else DIMENSIONS[metric.dimension]
    return dict(zip(names, alarm.key, strict=False))


def subject_of(series: Mapping[str, str]) -> str:
    """Name a series, such as ``group billing, topic orders``. The cluster's name is empty."""
    return enumeration(_label(*each) for each in series.items()) if series else ""


def _label(dimension: str, name: str) -> str:
    match dimension:
        case "broker":
            return tr("broker %(name)s", name=name)
        case "topic":
            return tr("topic %(name)s", name=name)
        case "partition":
            return tr("partition %(name)s", name=name)
    return tr("group %(name)s", name=name)


def name_of(alarm: Alarm, rule: Rule | None) -> str:
    """Return an alarm's name. The stored name is plain, but a built-in rule's is translatable."""
    return rule.name if rule is not None and rule.name == alarm.name else alarm.name


def summary_of(alarm: Alarm, rule: Rule | None) -> str:
    """Describe an alarm: ``Disk usage (broker 1): 91 %, above the threshold of 85 %``."""
    text = name_of(alarm, rule)
    if subject := subject_of(series_of(alarm)):
        text = tr("%(name)s (%(series)s)", name=text, series=subject)
    if value := value_of(alarm, rule):
        text = tr("%(name)s: %(reading)s", name=text, reading=_in_context(value, alarm, rule))
    if alarm.state == "cleared":
        text = tr("Cleared: %(alarm)s", alarm=text)
    reason = _ending_of(alarm, rule) if alarm.state == "cleared" else alarm.cause
    return join((text, reason)) if reason else text


def _ending_of(alarm: Alarm, rule: Rule | None) -> str:
    """Explain why an alarm cleared although its value did not recover, or return nothing."""
    if alarm.missing and "group" in series_of(alarm):
        return tr("the group has not caught up: its offsets expired or were deleted")
    if alarm.missing:
        return tr("the metric is no longer reported")
    if rule is None or not rule.enabled:
        return tr("the rule is disabled or deleted")
    if not rule.covers(alarm.figure, alarm.key):
        return tr("the rule was changed and no longer applies")
    return ""


def value_of(alarm: Alarm, rule: Rule | None) -> str:
    """Return an alarm's value with its unit, or an empty string if the value adds nothing."""
    if _is_built_in(alarm) and alarm.figure in FLAGS:
        return ""
    if alarm.state == "cleared":
        # The last value is outdated if its series or its rule went away.
        if rule is None or not rule.covers(alarm.figure, alarm.key):
            return ""
        is_outdated = rule.is_breached(alarm.value)
        if is_outdated or (_is_built_in(alarm) and not alarm.value):
            return ""
    return _amount(alarm.figure, alarm.value, 0 if rule is None else rule.threshold)


def _is_built_in(alarm: Alarm) -> bool:
    """Return whether an alarm has a built-in rule's name, which says what the metric is."""
    rule = BUILT_IN_RULES.get(alarm.rule)
    return rule is not None and (rule.name, rule.figure) == (alarm.name, alarm.figure)


def _in_context(value: str, alarm: Alarm, rule: Rule | None) -> str:
    """Add the metric, the statistic and the threshold to a value, where they are not obvious."""
    if rule is not None and rule.statistic != "raw" and rule.period > 1:
        value = tr("%(name)s (%(series)s)", name=value, series=_statistic(rule))
    if not _is_built_in(alarm) and alarm.name != title_of(alarm.figure):
        value = tr("%(metric)s at %(value)s", metric=title_of(alarm.figure), value=value)
    elif alarm.state == "cleared":
        value = tr("back at %(value)s", value=value)
    # The rule may have been edited since the alarm was raised.
    if rule is None or rule.figure != alarm.figure or not rule.is_breached(alarm.value):
        return value
    if rule.comparison == "=" or (rule.comparison, rule.threshold) == (">", 0):
        return value
    threshold = _amount(rule.figure, rule.threshold)
    if alarm.value == rule.threshold:
        return tr("%(value)s, which is the threshold", value=value)
    if alarm.value > rule.threshold:
        return tr("%(value)s, above the threshold of %(limit)s", value=value, limit=threshold)
    return tr("%(value)s, below the threshold of %(limit)s", value=value, limit=threshold)


def condition_of(rule: Rule) -> str:
    """Describe a rule's condition, such as ``Disk usage > 85 %``."""
    return tr(
        "%(metric)s %(comparison)s %(limit)s",
        metric=title_of(rule.figure),
        comparison={">=": "≥", "<=": "≤"}.get(rule.comparison, rule.comparison),
        limit=_amount(rule.figure, rule.threshold) if rule.threshold else 0,
    )


def _statistic(rule: Rule) -> str:
    names = {"average": tr("average"), "maximum": tr("maximum"), "minimum": tr("minimum")}
    name = names.get(rule.statistic, tr("sum"))
    return tr("%(statistic)s of %(count)s min", statistic=name, count=rule.period)


def _amount(metric: str, value: float, threshold: float | None = None) -> str:
    """Format a value with its unit.

    With ``threshold``, it is rounded, but not so much that it reaches or crosses the threshold.
    """
    unit = ALARM_METRICS[metric].unit if metric in ALARM_METRICS else ""
    if unit in (BYTE, BYTES_PER_SECOND):
        return byte_size(value) + ("/s" if unit == BYTES_PER_SECOND else "")
    decimals = _DECIMALS_MAX
    if threshold is not None:
        least = 0 if abs(value) >= 10 else 1 if abs(value) >= 1 else 2
        side = value - threshold
        enough = (n for n in range(least, decimals) if (round(value, n) - threshold) * side > 0)
        decimals = next(enough, decimals)
    number = f"{round(value, decimals):,.{_DECIMALS_MAX}f}".rstrip("0").removesuffix(".")
    return _with_noun(metric, number) or number + _SUFFIXES.get(unit, "")


def _with_noun(metric: str, number: str) -> str | None:
    """Add what is counted, for the metrics whose built-in rule does not name it."""
    one = number == "1"
    match metric:
        case "certificate_days_left":
            return tr("1 day") if one else tr("%(count)s days", count=number)
        case "zookeeper_disconnected_brokers":
            return tr("1 broker") if one else tr("%(count)s brokers", count=number)
        case "partitions_without_complete_replica" | "in_sync_set_shrinks" | "truncated_partitions":
            return tr("1 partition") if one else tr("%(count)s partitions", count=number)
        case "failed_log_directories":
            return tr("1 directory") if one else tr("%(count)s directories", count=number)
        case "segments_deleted_early":
            return tr("1 segment") if one else tr("%(count)s segments", count=number)
        case "consumer_messages_remained" | "topic_messages_remained" | "messages_remained":
            return tr("1 message") if one else tr("%(count)s messages", count=number)
    return None
