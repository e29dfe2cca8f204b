"""The alarm state machine (ok → pending → raised → cleared), without I/O.

An alarm is cleared only by a known value, because its series no longer exists, or because its rule
no longer covers the series. While an outage leaves a value *unknown*, the alarm keeps its state. A
value that is *missing* without an outage for ``_MISSING_MAX`` periods shows that the series no
longer exists.
"""

from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec

from kavka.management.alarms.facts import Gaps
from kavka.management.alarms.rules import Level, Rule

if TYPE_CHECKING:
    from kavka.management.metrics.values import Key, Values

State = Literal["pending", "raised", "cleared"]

OPEN_MAX: Final = 300
_RESERVED_PER_LEVEL: Final = 25  # so that a flood of minor alarms cannot hide a critical one
PAST_MAX: Final = 100
_MISSING_MAX: Final = 10  # periods without a value after which a series is considered deleted
_EXCUSED_MS_MAX: Final = 30 * 60_000  # ends the grace of a broker that is restarted over and over
_MINUTE: Final = 60


class Alarm(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of one alarm rule for one metric series, such as the disk usage of broker 1.

    Times are Unix timestamps in ms.
    """

    rule: str
    key: tuple[str, ...]
    name: str
    figure: str
    level: Level
    state: State = "pending"
    value: float
    periods: int = 0  # consecutive periods in which the condition held
    missing: int = 0  # consecutive periods without a value
    since_ms: int
    raised_ms: int | None = None
    cleared_ms: int | None = None
    acknowledged_by: str | None = None
    acknowledged_ms: int | None = None
    due: dict[str, int] = {}  # failed delivery attempts for each channel still to be notified
    # A cleared alarm keeps the ``due`` and ``value`` that it had while raised, for late delivery.
    raise_due: dict[str, int] = {}
    raised_value: float | None = None
    cause: str = ""  # as the broker reported it
    # When each channel was last notified that the alarm is raised. Releases up to 0.9.0 store None.
    notified_ms: dict[str, int] | None = None
    subjects: list[str] = []  # the groups, tokens and so on that its causes have named

    @property
    def series(self) -> tuple[str, tuple[str, ...]]:
        """The alarm's identity: the ID of its rule and the key of its metric series.

        At most one open alarm exists for each such pair.
        """
        return self.rule, self.key


class Evaluation(msgspec.Struct, frozen=True):
    """Result of evaluating the alarm rules once.

    ``open`` lists the alarms that are now pending or raised. ``changed`` lists the alarms that were
    just raised or cleared.
    """

    open: list[Alarm]
    changed: list[Alarm]


_NO_GAPS: Final = Gaps(lambda name, key: False, {})


class _Minute(NamedTuple):
    start: int
    values: "Mapping[Key, float]"
    lower_bounds: "Mapping[Key, float]"
    is_unknown: "Callable[[str, Key], bool]"


class MetricWindow:
    """Sliding window of recent per-minute metric values.

    For each metric, the window covers the longest period of any alarm rule on that metric.
    """

    def __init__(self) -> None:
        self._values: dict[str, deque[_Minute]] = {}

    def add(
        self, minute: int, values: "Values", rules: Iterable[Rule], gaps: Gaps = _NO_GAPS
    ) -> None:
        """Add one minute's values, keeping only the metrics that ``rules`` refer to.

        ``minute`` is the start of that minute in Unix seconds.
        """
        longest: dict[str, int] = {}
        for rule in rules:
            longest[rule.figure] = max(longest.get(rule.figure, 0), rule.period)
        self._values = {
            name: deque(self._values.get(name, ()), length) for name, length in longest.items()
        }
        for name, minutes in self._values.items():
            bounds = gaps.lower_bounds.get(name, {})
            minutes.append(_Minute(minute, values.get(name, {}), bounds, gaps.is_unknown))

    def statistics(self, rule: Rule, minute: int) -> "dict[Key, float]":
        """Compute the rule's statistic, such as the average, for each series that the rule matches.

        The statistic covers the last ``rule.period`` minutes, up to and including ``minute``.
        """
        samples: dict[Key, list[float]] = {}
        for each in self._period(rule, minute):
            for key, value in (*each.values.items(), *each.lower_bounds.items()):
                if rule.matches(key):
                    samples.setdefault(key, []).append(value)
        return {key: rule.aggregate(each) for key, each in samples.items()}

    def is_uncertain(self, rule: Rule, key: "Key", minute: int) -> bool:
        """Return whether a series had incomplete data in any minute of the rule's period.

        The data is incomplete if an outage left the series without a value, or with only a lower
        bound.
        """
        return any(
            key in each.lower_bounds
            or (key not in each.values and each.is_unknown(rule.figure, key))
            for each in self._period(rule, minute)
        )

    def _period(self, rule: Rule, minute: int) -> list[_Minute]:
        first = minute - (rule.period - 1) * _MINUTE
        return [each for each in self._values.get(rule.figure, ()) if first <= each.start <= minute]


class _Moment(NamedTuple):
    """The time of an evaluation."""

    minute: int  # its start, in Unix seconds
    now_ms: int
    is_early: bool  # the minute has not ended
    excused: "Container[tuple[str, Key]]"


def evaluate(
    rules: Mapping[str, Rule],
    open_: Sequence[Alarm],
    window: MetricWindow,
    minute: int,
    *,
    early_ms: int | None = None,
    cause_of: "Callable[[str, Key], str]" = lambda metric, key: "",
    excused: "Container[tuple[str, Key]]" = (),
) -> Evaluation:
    """Evaluate the rules for one minute and return the new state of the alarms.

    Pass the current time as ``early_ms`` to run an extra evaluation before the minute has ended. An
    extra evaluation does not count as a period. It therefore covers only the rules that raise an
    alarm as soon as their threshold is crossed. Alarms on the ``excused`` metrics and series stay
    pending.
    """
    now_ms = (minute + _MINUTE) * 1000 if early_ms is None else early_ms
    moment = _Moment(minute, now_ms, is_early=early_ms is not None, excused=excused)
    enabled = {name: rule for name, rule in rules.items() if rule.enabled}
    after: list[Alarm] = []
    changed: list[Alarm] = []
    watched: list[Alarm] = []
    for alarm in open_:
        if alarm.rule in enabled and enabled[alarm.rule].covers(alarm.figure, alarm.key):
            watched.append(alarm)
        elif alarm.state == "raised":
            changed.append(_cleared(alarm, now_ms))
    for name, rule in enabled.items():
        previous = {alarm.key: alarm for alarm in watched if alarm.rule == name}
        if not _is_due(rule, moment):
            after += previous.values()
            continue
        for key, alarm in _evaluate_rule(name, rule, previous, window, moment):
            if alarm.state != "cleared":
                cause = cause_of(rule.figure, key) or alarm.cause  # its broker may be down
                alarm = msgspec.structs.replace(alarm, cause=cause)
                after.append(alarm)
            if _is_news(alarm, previous.get(key)):
                changed.append(alarm)
    return _limited(after, changed)


def _is_due(rule: Rule, moment: _Moment) -> bool:
    if moment.is_early:
        return rule.period == 1 and rule.periods == 1
    minutes_ended = moment.minute // _MINUTE + 1
    return minutes_ended % rule.period == 0


def _evaluate_rule(
    name: str, rule: Rule, previous: "Mapping[Key, Alarm]", window: MetricWindow, moment: _Moment
) -> "Iterator[tuple[Key, Alarm]]":
    """Yield each series of a rule that now has a pending, raised or just cleared alarm."""
    values = window.statistics(rule, moment.minute)
    for key in sorted(previous.keys() | values.keys()):
        value = values.get(key)
        alarm = previous.get(key)
        may_still_arrive = value is None and moment.is_early
        is_incomplete = window.is_uncertain(rule, key, moment.minute)
        is_undecided = may_still_arrive or (is_incomplete and not _proves_breach(rule, value))
        if not is_undecided:
            alarm = _transition(name, rule, key, value, alarm, moment)
        if alarm is not None:
            yield key, alarm


def _is_news(alarm: Alarm, old: Alarm | None) -> bool:
    """Return whether an alarm has just been raised or cleared."""
    has_changed = old is None or old.state != alarm.state
    return has_changed and alarm.state != "pending"


def _limited(open_: list[Alarm], changed: list[Alarm]) -> Evaluation:
    """Return the result without the open alarms that there is no room for."""
    kept = within_limit(open_)
    kept_series = {alarm.series for alarm in kept}
    events = [each for each in changed if each.state == "cleared" or each.series in kept_series]
    return Evaluation(kept, events)


def within_limit(alarms: Iterable[Alarm]) -> list[Alarm]:
    """Return the open alarms that there is room for, raised ones and older ones first."""
    kept: list[Alarm] = []
    by_level: Counter[str] = Counter()
    for alarm in sorted(alarms, key=lambda each: (each.state != "raised", each.since_ms)):
        if len(kept) < OPEN_MAX or by_level[alarm.level] < _RESERVED_PER_LEVEL:
            kept.append(alarm)
            by_level[alarm.level] += 1
    return kept


def _proves_breach(rule: Rule, lower_bound: float | None) -> bool:
    """Return whether the alarm condition must hold for a value of at least ``lower_bound``."""
    return (
        lower_bound is not None and rule.comparison in (">", ">=") and rule.is_breached(lower_bound)
    )


def _transition(
    name: str, rule: Rule, key: "Key", value: float | None, old: Alarm | None, moment: _Moment
) -> Alarm | None:
    now_ms = moment.now_ms
    if value is None:
        assert old is not None
        if old.missing + 1 < _MISSING_MAX:
            return msgspec.structs.replace(old, missing=old.missing + 1)
        return _cleared(old, now_ms) if old.state == "raised" else None
    if not rule.is_breached(value):
        if old is None or old.state == "pending":
            return None
        return _cleared(msgspec.structs.replace(old, value=value, missing=0), now_ms)
    if old is None:
        old = Alarm(
            rule=name, key=tuple(key), name=rule.name, figure=rule.figure, level=rule.level,
            value=value, since_ms=now_ms,
        )  # fmt: skip
    alarm = msgspec.structs.replace(old, value=value, periods=old.periods + 1, missing=0)
    is_excused = (rule.figure, key) in moment.excused and now_ms - alarm.since_ms < _EXCUSED_MS_MAX
    if alarm.state == "pending" and alarm.periods >= rule.periods and not is_excused:
        return msgspec.structs.replace(alarm, state="raised", raised_ms=now_ms, notified_ms={})
    return alarm


def _cleared(alarm: Alarm, now_ms: int) -> Alarm:
    return msgspec.structs.replace(alarm, state="cleared", cleared_ms=now_ms, due={})
