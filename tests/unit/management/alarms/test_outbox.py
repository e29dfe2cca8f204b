"""Merging the notifications of two consoles."""

from functools import partial

from kavka.management.alarms import outbox
from kavka.management.alarms.evaluation import Alarm


def test_a_late_clearing_is_followed_by_the_alarm_that_is_raised_again() -> None:
    alarm = partial(Alarm, rule="r", key=(), name="n", figure="f", level="major", value=1)
    earlier = alarm(state="cleared", since_ms=1, raised_ms=1, cleared_ms=2, due={"mail": 0})
    current = alarm(state="raised", since_ms=3, raised_ms=3)
    unsent = outbox.unsent(outbox.merge([current], [earlier]))
    assert [each.alarm.state for each in unsent] == ["cleared", "raised"]
