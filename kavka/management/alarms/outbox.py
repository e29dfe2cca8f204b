"""The notifications that are still to be sent, without I/O.

They are kept in the alarms themselves, so an alarm and its notifications are stored in one write.
``Alarm.due`` lists the channels that have not been told of the alarm's current state. In a cleared
alarm, ``Alarm.raise_due`` lists those that have not even been told that it was raised.
``Alarm.notified_ms`` has the channels that know of the alarm. Each evaluation compares it with the
channels that should know, so an alarm also reaches a channel that is added or opens later.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from kavka.management.alarms.channels import Channel
from kavka.management.alarms.evaluation import OPEN_MAX, PAST_MAX, Alarm
from kavka.runtime.standing_problems import DETAILS_MAX, Kind

RETRY_HOURS: Final = 24
"""The time after an alarm has cleared during which its notifications are still sent."""
_HOUR_MS: Final = 3_600_000
_RETRY_MS: Final = RETRY_HOURS * _HOUR_MS
_RESOLUTION_MS: Final = 8 * 24 * _HOUR_MS  # a channel may be active on only one day of the week
_OUTDATED: Final = 0  # in place of the time of a notification that lacks a subject
# One alarm covers several incidents of these kinds, so a further subject is news.
_WITH_SUBJECTS: Final = (
    Kind.CHANNEL_FAILING,
    Kind.GROUP_OVERTAKEN,
    Kind.HANGING_TRANSACTION,
    Kind.RECORDS_LOST,
    Kind.SCRAPE_REJECTED,
    Kind.TOKEN_EXPIRING,
)

Outcome = Literal["sent", "failed", "dropped"]


class Unsent(NamedTuple):
    """One notification for one channel. ``alarm`` is the alarm as it was at the event."""

    alarm: Alarm
    channel: str
    attempts: int

    @property
    def id(self) -> tuple[object, ...]:
        """The notification's identity, which stays the same when its alarm clears."""
        alarm = self.alarm
        return alarm.series, alarm.raised_ms, alarm.state, self.channel

    @property
    def is_reminder(self) -> bool:
        """Whether the channel has had this open alarm before."""
        return self.alarm.state == "raised" and self.channel in (self.alarm.notified_ms or ())


def unsent(alarms: Iterable[Alarm]) -> list[Unsent]:
    """Return the unsent notifications of ``alarms``, in the order of their events."""
    found = []
    for alarm in sorted(alarms, key=lambda each: each.raised_ms or 0):
        if alarm.raise_due:
            value = alarm.value if alarm.raised_value is None else alarm.raised_value
            raised = replace(alarm, state="raised", value=value, cleared_ms=None)
            found += [Unsent(raised, name, count) for name, count in alarm.raise_due.items()]
        found += [Unsent(alarm, name, count) for name, count in alarm.due.items()]
    return found


def enqueue_open(
    alarm: Alarm,
    channels: Mapping[str, Channel],
    probes: Mapping[str, bool],
    now: datetime,
    now_ms: int,
) -> Alarm:
    """Add a notification for each channel that should know of an open alarm, or be reminded.

    ``now`` is the local time, for the channels' hours. ``now_ms`` is the time of the evaluation.
    ``probes`` says for each failing channel whether it has nothing else to send. It then gets the
    alarm about its own failure, whatever its level, so that its recovery is noticed.
    """
    if alarm.state != "raised":
        return alarm
    notified = _notified(alarm, channels)
    subjects = _subjects(alarm)
    if alarm.subjects and subjects != alarm.subjects:
        notified = dict.fromkeys(notified, _OUTDATED)
    due = dict(alarm.due)
    for name, channel in channels.items():
        if alarm.figure == Kind.CHANNEL_FAILING and name in probes:
            is_due = probes[name] and channel.should_notify("raised", channel.level, now)
        else:
            is_wanted = channel.should_notify("raised", alarm.level, now)
            is_due = is_wanted and _is_outdated(alarm, channel, notified.get(name), now_ms)
        if is_due:
            due.setdefault(name, 0)
    return replace(alarm, due=due, notified_ms=notified, subjects=subjects)


def _is_outdated(alarm: Alarm, channel: Channel, notified_ms: int | None, now_ms: int) -> bool:
    """Return whether a channel lacks an open alarm's news, or needs a reminder."""
    if notified_ms is None or notified_ms == _OUTDATED:
        return True
    interval_ms = channel.remind_hours * _HOUR_MS
    return alarm.acknowledged_by is None and 0 < interval_ms <= now_ms - notified_ms


def _subjects(alarm: Alarm) -> list[str]:
    """Return the alarm's latest subjects, with those of its cause: ``subject: detail; …``."""
    if alarm.figure not in _WITH_SUBJECTS or not alarm.cause:
        return alarm.subjects
    named = dict.fromkeys(clause.partition(": ")[0] for clause in alarm.cause.split("; "))
    if named.keys() <= set(alarm.subjects):
        return alarm.subjects
    earlier = [each for each in alarm.subjects if each not in named]
    return [*earlier, *named][-DETAILS_MAX:]


def forget_channel(alarm: Alarm, name: str) -> Alarm:
    """Return an alarm that is sent to a channel again, if it is open."""
    if alarm.state != "raised" or alarm.notified_ms is None:
        return alarm
    others = {other: ms for other, ms in alarm.notified_ms.items() if other != name}
    return replace(alarm, notified_ms=others)


def enqueue_cleared(
    alarm: Alarm, before: Alarm, channels: Mapping[str, Channel], now: datetime
) -> Alarm:
    """Add the notifications to an alarm that has just cleared. ``before`` is the raised alarm.

    A channel that knows of the alarm gets its end even if that must wait for the channel's hours.
    """
    notified = _notified(before, channels)
    raise_due = {name: count for name, count in before.due.items() if name not in notified}

    def is_due(name: str, channel: Channel) -> bool:
        if name in notified or name in raise_due:
            return channel.enabled and channel.on_clear
        is_about_channels = alarm.figure == Kind.CHANNEL_FAILING
        return channel.should_notify("cleared", alarm.level, now) and not is_about_channels

    return replace(
        alarm,
        due={name: 0 for name, channel in channels.items() if is_due(name, channel)},
        raise_due=raise_due,
        subjects=[],
        raised_value=before.value if raise_due else None,
        notified_ms=notified,
    )


def _notified(alarm: Alarm, channels: Mapping[str, Channel]) -> dict[str, int]:
    """Return when each of the ``channels`` last heard of a raised alarm."""
    if alarm.notified_ms is not None:
        return {name: ms for name, ms in alarm.notified_ms.items() if name in channels}
    # An older console has notified the channels that were active when it raised the alarm.
    raised_ms = alarm.raised_ms or 0
    then = datetime.fromtimestamp(raised_ms / 1000).astimezone()
    return {
        name: raised_ms
        for name, channel in channels.items()
        if name not in alarm.due and channel.should_notify("raised", alarm.level, then)
    }


def record_attempt(alarm: Alarm, attempt: Unsent, outcome: Outcome, now_ms: int) -> Alarm:
    """Remove a notification from ``alarm``, or count a failed attempt to send it."""
    if (alarm.series, alarm.raised_ms) != (attempt.alarm.series, attempt.alarm.raised_ms):
        return alarm
    if outcome == "sent" and alarm.notified_ms is not None:
        has_further_subject = not set(alarm.subjects).issubset(attempt.alarm.subjects)
        sent_ms = _OUTDATED if has_further_subject else now_ms
        alarm = replace(alarm, notified_ms={**alarm.notified_ms, attempt.channel: sent_ms})

    def updated(due: Mapping[str, int]) -> dict[str, int]:
        if outcome != "failed":
            return {name: count for name, count in due.items() if name != attempt.channel}
        return {name: count + (name == attempt.channel) for name, count in due.items()}

    if alarm.state == attempt.alarm.state:
        return replace(alarm, due=updated(alarm.due))
    return replace(alarm, raise_due=updated(alarm.raise_due))


def trim(past: Iterable[Alarm], now_ms: int) -> tuple[list[Alarm], list[Unsent]]:
    """Return the cleared alarms to keep, newest first, and the notifications that are given up.

    An alarm with unsent notifications outlasts the others. There is room for all open alarms to
    clear at once.
    """
    kept: list[Alarm] = []
    given_up: list[Unsent] = []
    waiting = 0
    for index, alarm in enumerate(sorted(past, key=lambda each: -(each.cleared_ms or 0))):
        age_ms = now_ms - (alarm.cleared_ms or 0)
        if waiting >= OPEN_MAX or age_ms >= _RESOLUTION_MS:
            rest = replace(alarm, due={}, raise_due={}, notified_ms=None)
        elif age_ms >= _RETRY_MS:  # a channel that knows of the alarm still needs its end
            due = {name: n for name, n in alarm.due.items() if name in (alarm.notified_ms or ())}
            rest = replace(alarm, due=due, raise_due={})
        else:
            rest = alarm
        remaining = rest.due.keys() | rest.raise_due.keys()
        given_up += (each for each in unsent([alarm]) if each.channel not in remaining)
        waiting += bool(remaining)
        if remaining or index < PAST_MAX:
            kept.append(rest)
    return kept, given_up


def merge(stored: Iterable[Alarm], unsaved: Iterable[Alarm]) -> list[Alarm]:
    """Combine the alarms that two consoles evaluated separately, open and cleared ones alike.

    If both know an alarm, the ``stored`` version is kept, without the notifications that the other
    console has sent. An alarm that only ``unsaved`` has is added, with its unsent notifications.
    """
    by_series: dict[object, list[Alarm]] = {}
    for alarm in sorted(stored, key=lambda each: each.raised_ms or each.since_ms):
        by_series.setdefault(alarm.series, []).append(alarm)
    for own in unsaved:
        if own.state == "pending":
            continue
        known = by_series.setdefault(own.series, [])
        same = next((index for index, each in enumerate(known) if _overlap(each, own)), None)
        if same is not None:
            known[same] = _without_sent(known[same], own)
        elif own.state == "raised":
            known[:] = [*(each for each in known if each.state == "cleared"), own]
        else:
            # A late "cleared" must not be the last word about a series that is raised again.
            late = dict.fromkeys(own.due, 0)
            known[:] = [replace(a, due=late | a.due) if a.state == "raised" else a for a in known]
            known.append(own)
    return [alarm for alarms in by_series.values() for alarm in alarms]


def _overlap(first: Alarm, second: Alarm) -> bool:
    """Return whether two alarms were in the raised state at the same time."""
    if first.raised_ms is None or second.raised_ms is None:
        return False
    start = max(first.raised_ms, second.raised_ms)
    return all(each.cleared_ms is None or start <= each.cleared_ms for each in (first, second))


def _without_sent(stored: Alarm, own: Alarm) -> Alarm:
    def common(due: Mapping[str, int], own_due: Mapping[str, int]) -> dict[str, int]:
        return {name: count for name, count in due.items() if name in own_due}

    if stored.notified_ms is not None:
        times = [*stored.notified_ms.items(), *(own.notified_ms or {}).items()]
        stored = replace(stored, notified_ms=dict(sorted(times)))  # keeps each channel's latest
    own_raise_due = own.due if own.state == "raised" else own.raise_due
    if stored.state == "raised":
        return replace(stored, due=common(stored.due, own_raise_due))
    due = stored.due if own.state == "raised" else common(stored.due, own.due)
    return replace(stored, due=due, raise_due=common(stored.raise_due, own_raise_due))
