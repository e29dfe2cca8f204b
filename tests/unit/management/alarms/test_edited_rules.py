"""An alarm follows the edits of its rule."""

import pytest
from msgspec.structs import replace

from kavka.management.alarms.evaluation import MetricWindow, evaluate
from kavka.management.alarms.rules import Rule
from kavka.management.alarms.wording import summary_of

LAG = "topic_messages_remained"
KEY = ("billing", "orders")
RULE = Rule(name="Late", figure=LAG, comparison=">", threshold=5, periods=1)


def after(*rules: Rule):
    """Evaluate one minute with each version of a rule, and return the last result."""
    window, open_ = MetricWindow(), []
    for minute, rule in enumerate(rules):
        window.add(minute * 60, {LAG: {KEY: 9}}, [rule])
        result = evaluate({"r": rule}, open_, window, minute * 60)
        open_ = result.open
    return result


@pytest.mark.parametrize(
    "edit",
    [
        {"where": {"group": "shipping"}},
        {"where": {"group": "shipping"}, "period": 60},
        {"figure": "broker_disk_usage", "threshold": 85},
    ],
)
def test_an_alarm_clears_once_its_rule_applies_to_something_else(edit):
    edited = replace(RULE, **edit)
    result = after(RULE, edited)
    assert result.open == []
    assert [summary_of(each, edited) for each in result.changed] == [
        "Cleared: Late (group billing, topic orders); the rule was changed and no longer applies"
    ]


def test_an_alarm_stays_while_its_edited_rule_still_applies():
    result = after(RULE, replace(RULE, where={"group": "bill*"}))
    assert ([each.state for each in result.open], result.changed) == (["raised"], [])


def test_spaces_around_a_stored_filter_count_only_for_groups():
    assert after(replace(RULE, where={"topic": "orders "})).open
    assert not after(replace(RULE, where={"group": "billing "})).open
