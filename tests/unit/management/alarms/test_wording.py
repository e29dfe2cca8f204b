"""Alarms are described in words and units."""

import msgspec
import pytest

from kavka.management.alarms.evaluation import Alarm
from kavka.management.alarms.facts import ALARM_METRICS
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule, with_built_in_texts
from kavka.management.alarms.wording import condition_of, summary_of
from kavka.management.metrics.names import DIMENSIONS
from kavka.management.web.languages import catalogue
from kavka.runtime.texts import translate


def alarm_of(name: str, rule: Rule, value: float, state: str = "raised") -> Alarm:
    key = tuple("1" for _ in DIMENSIONS[ALARM_METRICS[rule.figure].dimension])
    return Alarm(
        rule=name, key=key, name=rule.name, figure=rule.figure, level=rule.level,
        state=state, value=value, since_ms=0,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("cpu-core-load", 26.015, "CPU load per core (broker 1): 26, above the threshold of 1.5"),
        ("disk-usage", 91.4, "Disk usage (broker 1): 91 %, above the threshold of 85 %"),
        ("disk-usage", 85.042, "Disk usage (broker 1): 85.04 %, above the threshold of 85 %"),
        ("broker-down", 0, "Broker down (broker 1)"),
        ("offline-partitions", 1200, "Offline partitions: 1,200"),
        ("zookeeper-unreachable", 1, "ZooKeeper unreachable: 1 broker"),
        (
            "certificate-expiry",
            12.3,
            "Certificate expiring (broker 1): 12 days, below the threshold of 30 days",
        ),
        (
            "group-backlog",
            1_234_567.8,
            "High consumer lag (group 1): 1,234,568 messages (average of 5 min), above the "
            "threshold of 100,000 messages",
        ),
    ],
)
def test_built_in_alarms(name: str, value: float, text: str) -> None:
    assert summary_of(alarm_of(name, BUILT_IN_RULES[name], value), BUILT_IN_RULES[name]) == text


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("disk-usage", 70.2, "Cleared: Disk usage (broker 1): back at 70 %"),
        ("disk-usage", 99, "Cleared: Disk usage (broker 1)"),  # the series went away
        ("offline-partitions", 0, "Cleared: Offline partitions"),
    ],
)
def test_cleared_alarms(name: str, value: float, text: str) -> None:
    rule = BUILT_IN_RULES[name]
    assert summary_of(alarm_of(name, rule, value, "cleared"), rule) == text


def test_a_custom_rule_names_its_metric_in_words() -> None:
    rule = Rule(name="Busy", figure="topic_bytes_in_rate", comparison=">=", threshold=1 << 20)
    assert summary_of(alarm_of("r", rule, 3 << 19), rule) == (
        "Busy (topic 1): Bytes in at 1.5 MiB/s, above the threshold of 1.0 MiB/s"
    )
    for metric in ALARM_METRICS:
        rule = msgspec.structs.replace(rule, figure=metric)
        assert "_" not in summary_of(alarm_of("r", rule, 1e7), rule) + condition_of(rule)


def test_every_part_is_translated() -> None:
    rule = BUILT_IN_RULES["disk-usage"]
    text = translate(summary_of(alarm_of("disk-usage", rule, 91), rule), catalogue("zh"))
    assert "Disk" not in text and "threshold" not in text and "91 %" in text


def test_an_edited_cpu_rule_loses_the_advice_that_contradicted_it() -> None:
    rule = BUILT_IN_RULES["cpu-core-load"]
    advice = "A load of 0 to 2 is normal. Add brokers or cores, or rebalance the partitions."
    stored = msgspec.structs.replace(rule, advice=advice, periods=5)
    assert with_built_in_texts("cpu-core-load", stored).advice == rule.advice != advice


@pytest.mark.parametrize(
    ("name", "former_advice"),
    [
        ("capacity-threshold", "Delete topics or records, shorten retention, or add disk space."),
        (
            "disk-usage",
            "Expand the disk, reduce the retention of large topics, or reassign partitions to "
            "other brokers.",
        ),
    ],
)
def test_advice_about_space_covers_a_full_budget(name: str, former_advice: str) -> None:
    stored = msgspec.structs.replace(BUILT_IN_RULES[name], advice=former_advice)
    assert "capacity.budget.bytes" in with_built_in_texts(name, stored).advice


def test_an_edited_rule_for_overtaken_groups_says_only_what_is_known() -> None:
    rule = BUILT_IN_RULES["group-overtaken"]
    stored = msgspec.structs.replace(
        rule,
        name="Records deleted before a group read them",
        description="Records deleted before a group read them: 1 if so, otherwise 0",
        advice="Add consumers, or lengthen the topic's retention.",
    )
    assert with_built_in_texts("group-overtaken", stored) == rule
