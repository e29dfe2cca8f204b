"""``/alarms``, ``/alarm-rules`` and ``/channels``: alarms, rules and notification channels."""

from collections.abc import Collection, Iterable
from typing import Final
from urllib.parse import urlsplit

import msgspec

from kavka.client.admin.roles import cluster_operations, infer_role
from kavka.management.alarms import heartbeat
from kavka.management.alarms.causes import METRICS_WITH_NAMES
from kavka.management.alarms.channels import Channel
from kavka.management.alarms.evaluation import Alarm
from kavka.management.alarms.evaluation import State as AlarmState
from kavka.management.alarms.monitor import id_of
from kavka.management.alarms.rules import BUILT_IN_RULES, Level, Rule, urgency
from kavka.management.alarms.sending import DeliveryError
from kavka.management.alarms.state import AlarmSnapshot, ChannelResult, HeartbeatResult
from kavka.management.alarms.wording import series_of, summary_of
from kavka.management.http import auditing
from kavka.management.http.permissions import has_role, require_role
from kavka.management.http.routes import Call, delete, get, post, put
from kavka.management.http.visibility import EVERYTHING, Visibility, visibility
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode
from kavka.runtime.standing_problems import Kind
from kavka.runtime.texts import tr

_ID_MAX: Final = 100
_CAUSE_WITH_SETTINGS: Final = "setting_not_applied"


class AlarmInfo(msgspec.Struct):
    """Alarm. ``series`` identifies the affected resource. Times are Unix timestamps in ms.

    ``unsent`` lists the IDs of the channels that are still to be notified.
    """

    id: str
    rule: str
    name: str
    level: Level
    state: AlarmState
    text: str
    figure: str
    series: dict[str, str]
    value: float
    since_ms: int
    raised_ms: int | None
    cleared_ms: int | None
    acknowledged_by: str | None
    description: str
    advice: str
    near_limit: bool
    unsent: list[str]


class AlarmList(msgspec.Struct):
    """Open and cleared alarms. Raised alarms come before pending ones, the most severe first.

    ``broker`` is the broker whose console evaluates the rules, and ``checked_ms`` is the time of
    the last evaluation. Both are null until the rules have been evaluated once.
    """

    open: list[AlarmInfo]
    past: list[AlarmInfo]
    broker: int | None
    checked_ms: int | None


@get("/alarms")
async def alarms(call: Call) -> AlarmList:
    """List open and recently cleared alarms."""
    await require_role(call, "viewer")
    rules = await call.app.alarms.rules()
    snapshot = await visible_snapshot(call)

    def info(alarm: Alarm) -> AlarmInfo:
        rule = rules.get(alarm.rule)
        return AlarmInfo(
            id=id_of(alarm),
            rule=alarm.rule,
            name=alarm.name,
            level=alarm.level,
            state=alarm.state,
            text=summary_of(alarm, rule),
            figure=alarm.figure,
            series=series_of(alarm),
            value=alarm.value,
            since_ms=alarm.since_ms,
            raised_ms=alarm.raised_ms,
            cleared_ms=alarm.cleared_ms,
            acknowledged_by=alarm.acknowledged_by,
            description="" if rule is None else rule.description,
            advice="" if rule is None else rule.advice,
            near_limit=rule is not None and rule.near_limit,
            unsent=sorted({*alarm.due, *alarm.raise_due}),
        )

    evaluated = snapshot.minute > 0
    return AlarmList(
        [info(each) for each in by_urgency(snapshot.open)],
        [info(each) for each in snapshot.past],
        snapshot.broker if evaluated else None,
        snapshot.checked_ms if evaluated else None,
    )


async def visible_snapshot(call: Call) -> AlarmSnapshot:
    """Return the alarms, without those and the causes that concern what the user may not see."""
    snapshot = await call.app.alarms.snapshot()
    if not snapshot.open and not snapshot.past:
        return snapshot
    allowed = EVERYTHING if await has_role(call, "admin") else await visibility(call)
    hidden = await _hidden_causes(call, allowed, {each.figure for each in snapshot.alarms})

    def visible(listed: Iterable[Alarm]) -> list[Alarm]:
        return [
            msgspec.structs.replace(each, cause="") if each.figure in hidden else each
            for each in listed
            # An alarm can outlast its topic or group, which nobody can describe then.
            if allowed.is_complete or allowed.allows_labels(each.figure, series_of(each))
        ]

    return msgspec.structs.replace(
        snapshot, open=visible(snapshot.open), past=visible(snapshot.past)
    )


async def _hidden_causes(call: Call, allowed: Visibility, metrics: set[str]) -> set[str]:
    """Return those of the alarms' metrics whose causes the user may not read."""
    hidden: set[str] = set()
    if not allowed.is_complete:
        hidden |= metrics.intersection(METRICS_WITH_NAMES)
    standing = metrics.intersection(Kind)
    if standing and not await has_role(call, "admin"):
        hidden |= standing
    if _CAUSE_WITH_SETTINGS in metrics:
        operations = await cluster_operations(call.cluster)
        is_admin = infer_role(operations) == "admin"
        if not is_admin and "DESCRIBE_CONFIGS" not in operations:
            hidden.add(_CAUSE_WITH_SETTINGS)
    return hidden


def by_urgency(open_: Iterable[Alarm]) -> list[Alarm]:
    """Sort open alarms: raised before pending, then by level, then the oldest first."""
    return sorted(open_, key=lambda a: (a.state != "raised", urgency(a.level), a.since_ms))


@post("/alarms/{alarm}:acknowledge")
async def acknowledge(call: Call, alarm: str) -> None:
    """Acknowledge an alarm."""
    await acknowledge_all(call, {alarm})


async def acknowledge_all(call: Call, ids: Collection[str]) -> None:
    """Acknowledge several alarms. Raises Problem if none of them is raised."""
    await require_role(call, "operator")
    names = {id_of(each): each.name for each in (await visible_snapshot(call)).open}
    found = await call.app.alarms.acknowledge(names.keys() & ids, call.user.name)
    if not found:
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, tr("No active alarm has this ID"))
    for alarm in sorted(found):
        auditing.log("AcknowledgeAlarm", f"Alarm:{alarm}", name=names[alarm])


# -- rules ----------------------------------------------------------------------------------


class NewRule(Rule, frozen=True, forbid_unknown_fields=True, kw_only=True):
    __doc__ = Rule.__doc__


class AlarmRules(msgspec.Struct):
    """Alarm rules by ID. ``shipped`` lists the IDs of the built-in rules that are unmodified."""

    rules: dict[str, Rule]
    shipped: list[str]


@get("/alarm-rules")
async def rules(call: Call) -> AlarmRules:
    """List the alarm rules."""
    await require_role(call, "viewer")
    by_id = await call.app.alarms.rules()
    return AlarmRules(
        by_id, [name for name, rule in by_id.items() if BUILT_IN_RULES.get(name) == rule]
    )


@put("/alarm-rules/{rule}")
async def save_rule(call: Call, rule: str, body: NewRule, *, dry_run: bool = False) -> None:
    """Create or update an alarm rule."""
    await require_role(call, "admin")
    _check(rule, body.validation_error())
    if dry_run:
        return
    stored = await call.app.alarms.rule_store.get(rule)
    change = auditing.change_of(stored or BUILT_IN_RULES.get(rule), body)
    await call.app.alarms.rule_store.put(rule, body)
    auditing.log("SaveAlarmRule", f"AlarmRule:{rule}", name=body.name, **change)


@delete("/alarm-rules/{rule}")
async def delete_rule(call: Call, rule: str, *, dry_run: bool = False) -> None:
    """Delete a custom rule, or restore a built-in rule to its defaults.

    To silence a built-in rule, disable it.
    """
    await require_role(call, "admin")
    stored = await call.app.alarms.rule_store.get(rule)
    if stored is None:
        built_in = rule in BUILT_IN_RULES
        message = (
            tr("Built-in rules cannot be deleted. Disable the rule instead")
            if built_in
            else tr("Rule not found")
        )
        raise Problem(409 if built_in else 404, ErrorCode.RESOURCE_NOT_FOUND.name, message)
    if dry_run:
        return
    await call.app.alarms.rule_store.remove(rule)
    auditing.log("DeleteAlarmRule", f"AlarmRule:{rule}", name=stored.name)


# -- channels -------------------------------------------------------------------------------


class NewChannel(Channel, frozen=True, forbid_unknown_fields=True, kw_only=True):
    __doc__ = Channel.__doc__


class Channels(msgspec.Struct, omit_defaults=True):
    """Notification channels by ID, without their secrets, and the results of those in use."""

    channels: dict[str, Channel]
    last_results: dict[str, ChannelResult] = {}


@get("/channels")
async def channels(call: Call) -> Channels:
    """List the notification channels."""
    await require_role(call, "admin")
    by_id = await call.app.alarms.channels.all()
    shown = {name: each.without_secrets() for name, each in sorted(by_id.items())}
    snapshot = await call.app.alarms.snapshot()
    return Channels(shown, snapshot.with_results_of(by_id).results)


@put("/channels/{channel}")
async def save_channel(
    call: Call, channel: str, body: NewChannel, *, dry_run: bool = False
) -> None:
    """Create or update a notification channel.

    The request can omit an email channel's password, and give null for a webhook's URL, header
    values and routing key. The stored secrets are then kept, provided that the destination is
    unchanged: the mail server, user and security mode, or the webhook's URL.
    """
    await require_role(call, "admin")
    _check(channel, None)
    stored = await call.app.alarms.channels.get(channel)
    updated = body if stored is None else body.with_secrets_of(stored)
    _check(channel, updated.validation_error())
    if dry_run:
        return
    await call.app.alarms.channels.put(channel, updated)
    change = auditing.change_of(stored, updated)
    auditing.log("SaveChannel", f"Channel:{channel}", name=updated.name, **change)
    if stored is not None and stored.target != updated.target:
        await call.app.alarms.on_redirected(channel)


@delete("/channels/{channel}")
async def delete_channel(call: Call, channel: str, *, dry_run: bool = False) -> None:
    """Delete a channel."""
    await require_role(call, "admin")
    if dry_run:
        return
    stored = await call.app.alarms.channels.get(channel)
    await call.app.alarms.channels.remove(channel)
    auditing.log("DeleteChannel", f"Channel:{channel}", name=stored.name if stored else "")


@post("/channels/{channel}:test")
async def try_channel(call: Call, channel: str) -> None:
    """Send a test notification."""
    await require_role(call, "admin")
    stored = await call.app.alarms.channels.get(channel)
    if stored is None:
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, tr("Channel not found"))
    auditing.log("TestChannel", f"Channel:{channel}", name=stored.name)
    try:
        await call.app.alarms.test(stored)
    except DeliveryError as error:
        await call.app.alarms.notifier.record_result(channel, str(error), is_test=True)
        raise Problem(
            400, "NOT_SENT", tr("The notification could not be delivered: %(error)s", error=error)
        ) from None
    await call.app.alarms.notifier.record_result(channel, None)


# -- heartbeat ------------------------------------------------------------------------------


class NewHeartbeat(heartbeat.Heartbeat, frozen=True, forbid_unknown_fields=True):
    __doc__ = heartbeat.Heartbeat.__doc__


class HeartbeatInfo(msgspec.Struct, omit_defaults=True):
    """Host of the heartbeat URL, or null if there is no heartbeat, and its result if any."""

    host: str | None
    last_result: HeartbeatResult | None = None


@get("/heartbeat")
async def show_heartbeat(call: Call) -> HeartbeatInfo:
    """Get the host that receives the heartbeat."""
    await require_role(call, "admin")
    stored = await call.app.alarms.heartbeats.get(heartbeat.KEY)
    if stored is None:
        return HeartbeatInfo(None)
    snapshot = await call.app.alarms.snapshot()
    return HeartbeatInfo(urlsplit(stored.url).hostname, snapshot.heartbeat)


@put("/heartbeat")
async def save_heartbeat(call: Call, body: NewHeartbeat, *, dry_run: bool = False) -> None:
    """Set the URL that is called every minute while alarms work."""
    await require_role(call, "admin")
    _check(heartbeat.KEY, body.validation_error())
    if dry_run:
        return
    stored = await call.app.alarms.heartbeats.get(heartbeat.KEY)
    await call.app.alarms.heartbeats.put(heartbeat.KEY, body)
    auditing.log("SaveHeartbeat", f"Heartbeat:{urlsplit(body.url).hostname}")
    if stored is None or stored.url != body.url:
        await call.app.alarms.record_heartbeat(None)


@delete("/heartbeat")
async def delete_heartbeat(call: Call, *, dry_run: bool = False) -> None:
    """Stop the heartbeat."""
    host = (await show_heartbeat(call)).host
    if dry_run or host is None:
        return
    await call.app.alarms.heartbeats.remove(heartbeat.KEY)
    auditing.log("DeleteHeartbeat", f"Heartbeat:{host}")


def _check(name: str, problem: tuple[str, str] | None) -> None:
    if len(name) > _ID_MAX or not name.isprintable():
        raise Problem(
            400,
            "INVALID_REQUEST",
            tr("An ID must have at most %(limit)s printable characters", limit=_ID_MAX),
            "id",
        )
    if problem is not None:
        raise Problem(400, "INVALID_BODY", problem[1], problem[0])
