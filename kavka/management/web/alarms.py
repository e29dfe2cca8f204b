"""Pages for alarms, alarm rules and notification channels."""

import glob
import json
import re
import secrets
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

import msgspec
from starlette.responses import Response

from kavka.client.admin.groups import list_groups
from kavka.management.alarms.channels import LEVELS, Channel, Log, Mail, Webhook
from kavka.management.alarms.evaluation import Alarm
from kavka.management.alarms.facts import ALARM_METRICS
from kavka.management.alarms.monitor import id_of
from kavka.management.alarms.rules import Rule
from kavka.management.alarms.wording import (
    condition_of,
    name_of,
    series_of,
    subject_of,
    title_of,
    value_of,
)
from kavka.management.api.alarms import (
    HeartbeatInfo,
    NewChannel,
    NewHeartbeat,
    NewRule,
    acknowledge_all,
    alarms,
    by_urgency,
    channels,
    delete_channel,
    delete_heartbeat,
    delete_rule,
    rules,
    save_channel,
    save_heartbeat,
    save_rule,
    show_heartbeat,
    try_channel,
    visible_snapshot,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.web.edits import conflict, deleted, editable, input_text, merge, outdated
from kavka.management.web.forms import ungrouped
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.runtime.texts import plain, tr

STATISTICS: Final = ("raw", "average", "maximum", "minimum", "sum")
COMPARISONS: Final = (">", ">=", "<", "<=", "=")
LABELS: Final = ("broker", "topic", "partition", "group")
_STORED: Final = "********"  # placeholder that the form shows for a secret URL or header value
_NUMBERS: Final = ("threshold", "period", "periods")
_TEXTS: Final = ("name", "figure", "statistic", "comparison", "level", "description", "advice")
_RULE_SWITCHES: Final = ("enabled", "near_limit")
_CHANNEL_SWITCHES: Final = ("on_raise", "on_clear", "enabled")
_BLANK_TARGET: Final = {
    "kind": "", "url": "", "format": "kavka", "routing_key": "", "headers": "", "server": "",
    "security": "starttls", "user": "", "password": "", "sender": "", "recipients": "",
}  # fmt: skip
"""The fields of a channel's target, with the values that they have if the target lacks them."""


class AlarmLine(NamedTuple):
    """One series of an alarm row, such as ``broker 1`` with the value ``91 %``."""

    alarm: Alarm
    id: str
    subject: str
    value: str


class AlarmRow(NamedTuple):
    """The alarms of one rule, which the page shows together. ``rule`` is None if it was deleted."""

    name: str
    rule: Rule | None
    lines: list[AlarmLine]


@get("/alarms")
async def show_alarms(call: Call) -> Response:
    """Show the open and recently cleared alarms."""
    found = await alarms(call)
    by_id, snapshot = await call.app.alarms.rules(), await visible_snapshot(call)
    return page(
        call,
        "alarms",
        found=found,
        active=_rows(by_urgency(snapshot.open), by_id),
        cleared=_rows(snapshot.past, by_id),
        condition_of=condition_of,
    )


def _rows(listed: Iterable[Alarm], by_id: Mapping[str, Rule]) -> list[AlarmRow]:
    """Group alarms by their rule and, if they are cleared, by the time at which they were."""
    rows: dict[tuple[str, int | None], AlarmRow] = {}
    for each in listed:
        rule = by_id.get(each.rule)
        row = rows.setdefault((each.rule, each.cleared_ms), AlarmRow(name_of(each, rule), rule, []))
        subject = subject_of(series_of(each))
        row.lines.append(AlarmLine(each, id_of(each), subject, value_of(each, rule)))
    return list(rows.values())


@post("/alarms")
async def acknowledge_alarm(call: Call) -> Response:
    """Acknowledge the alarms of a row, whose IDs are separated by spaces."""
    fields = await call.form()
    await acknowledge_all(call, set(fields.get("alarm", "").split()))
    return redirect("/alarms", "changed")


# -- rules ----------------------------------------------------------------------------------


@get("/alarms/rules")
async def list_rules(call: Call) -> Response:
    """List the alarm rules."""
    return page(call, "alarm_rules", found=await rules(call), condition_of=condition_of)


@get("/alarms/rule")
async def show_rule(call: Call) -> Response:
    """Show the form for an alarm rule.

    For a new rule, the query string can prefill the form. The links on the metric charts use this.
    """
    name = call.query.get("id", "")
    if name:
        rule = (await rules(call)).rules.get(name)
        if rule is None:
            raise Problem(404, "RESOURCE_NOT_FOUND", tr("Rule not found"))
        values = editable(_rule_inputs(rule))
    else:
        metric = call.query.get("figure", "broker_disk_usage")
        title = title_of(metric) if metric in ALARM_METRICS else ""
        values = {"figure": metric, "name": title, "enabled": "true"}
        values |= {each: glob.escape(call.query[each]) for each in LABELS if call.query.get(each)}
    return _rule_form(call, name, values)


def _rule_inputs(rule: Rule) -> dict[str, str]:
    values = msgspec.to_builtins(rule, enc_hook=plain)
    inputs = {name: input_text(values[name]) for name in (*_TEXTS, *_NUMBERS, *_RULE_SWITCHES)}
    return inputs | {name: rule.where.get(name, "") for name in LABELS}


def _rule_form(call: Call, name: str, values: dict[str, Any], error: str = "") -> Response:
    return page(
        call, "alarm_rule", id=name, values=values, error=error, watched=ALARM_METRICS, of=LABELS,
        statistics=STATISTICS, comparisons=COMPARISONS, levels=LEVELS,
    )  # fmt: skip


@post("/alarms/rule")
async def change_rule(call: Call) -> Response:
    """Save or delete a rule."""
    fields = await call.form()
    name = fields.get("id", "")
    try:
        if fields.get("do") == "delete":
            effect = tr(
                "A custom rule will be deleted. A built-in rule will be reset to its defaults."
            )
            if confirmation := await confirmation_page(
                call, tr("Delete"), [fields.get("name", name)], effect
            ):
                return confirmation
            await delete_rule(call, name)
            return redirect("/alarms/rules", "deleted")
        note = await _save_rule(call, name, fields)
    except Exception as failure:
        return _rule_form(call, name, dict(fields), form_error(failure))
    return redirect("/alarms/rules", note)


async def _save_rule(call: Call, name: str, fields: dict[str, str]) -> str:
    """Create a rule, or save the user's changes to the rule ``name``. Return the note to show."""
    changed = set(fields)
    if name:
        current = (await rules(call)).rules.get(name)
        if current is None:
            raise deleted()
        fields, changed = merge(fields, _rule_inputs(current), ("figure", "threshold"))
        if not changed:
            return "unchanged"
    typed = {each: await _filter(call, each, fields[each]) for each in changed.intersection(LABELS)}
    await save_rule(call, name or secrets.token_hex(4), _parse_rule(fields | typed))
    return "changed"


async def _filter(call: Call, dimension: str, text: str) -> str:
    """Return a typed filter without the spaces around it, unless they match an existing group."""
    if dimension == "group" and text != text.strip():
        groups = await list_groups(call.cluster, errors={})
        if any(fnmatchcase(each.name, text) for each in groups):
            return text
    return text.strip()


def _parse_rule(fields: dict[str, str]) -> NewRule:
    values: dict[str, Any] = {each: fields[each].strip() for each in _TEXTS if each in fields}
    for each in _NUMBERS:
        text = ungrouped(fields.get(each, "").strip())
        try:
            values[each] = float(text) if each == "threshold" else int(text)
        except ValueError:
            raise Problem(
                400, "INVALID_REQUEST", tr("%(value)s is not a number", value=repr(text)), each
            ) from None
    values["where"] = {each: fields[each] for each in LABELS if fields.get(each)}
    values |= {each: bool(fields.get(each)) for each in _RULE_SWITCHES}
    return msgspec.convert(values, NewRule)


# -- channels -------------------------------------------------------------------------------


@get("/alarms/channels")
async def list_channels(call: Call) -> Response:
    """List the notification channels."""
    return await _render_channels(call, call.query.get("id", ""))


async def _render_channels(
    call: Call, name: str, fields: dict[str, Any] | None = None, error: str = ""
) -> Response:
    listed = await channels(call)
    by_id = listed.channels
    if fields is None:
        fields = {"on_raise": True, "on_clear": True, "enabled": True}
        if name and name not in by_id:
            raise Problem(404, "RESOURCE_NOT_FOUND", tr("Channel not found"))
        if name:
            fields = editable(_channel_inputs(by_id[name]))
    heartbeat = await show_heartbeat(call)
    return page(
        call, "channels", channels=by_id, id=name, values=fields, error=error, levels=LEVELS,
        place=_destination, results=listed.last_results, heartbeat=heartbeat,
        heartbeat_shown=json.dumps(_heartbeat_inputs(heartbeat)),
    )  # fmt: skip


def _heartbeat_inputs(heartbeat: HeartbeatInfo) -> dict[str, str]:
    return {"host": heartbeat.host or ""}  # the rest of the URL is a secret


async def _require_same_heartbeat(call: Call) -> None:
    """Raise Problem if the heartbeat goes to a host that the submitted page did not show."""
    current = await show_heartbeat(call)
    if current.host and outdated(await call.form(), _heartbeat_inputs(current)):
        raise conflict()


def _destination(channel: Channel) -> str:
    """Return a channel's destination for display. It is empty for a command channel."""
    match channel.target:
        case Webhook(url, format):
            return url or {"slack": "Slack", "teams": "Microsoft Teams"}.get(format, _STORED)
        case Mail():
            return ", ".join(channel.target.recipients)
        case Log():
            return "log"
    return ""


def _channel_inputs(channel: Channel) -> dict[str, str]:
    values: dict[str, Any] = msgspec.to_builtins(channel)
    target: dict[str, Any] = values.pop("target")
    target["recipients"] = ", ".join(target.get("recipients", ()))
    target["headers"] = "\n".join(f"{name}: {_STORED}" for name in target.get("headers", ()))
    if target["kind"] == "webhook":
        target["url"] = target["url"] or _STORED
    values["days"] = ", ".join(map(str, values["days"]))
    return _BLANK_TARGET | {name: input_text(value) for name, value in (values | target).items()}


@post("/alarms/channels")
async def change_channels(call: Call) -> Response:
    """Save, test or delete a channel."""
    fields = await call.form()
    name = fields.get("id", "")
    try:
        match fields.get("do"):
            case "delete":
                effect = tr("This channel will no longer receive alarm notifications.")
                if confirmation := await confirmation_page(
                    call, tr("Delete"), [fields.get("name", name)], effect
                ):
                    return confirmation
                await delete_channel(call, name)
                return redirect("/alarms/channels", "deleted")
            case "heartbeat":
                await _require_same_heartbeat(call)
                await save_heartbeat(
                    call,
                    msgspec.convert({"url": fields.get("heartbeat", "").strip()}, NewHeartbeat),
                )
                return redirect("/alarms/channels", "changed")
            case "stop-heartbeat":
                await _require_same_heartbeat(call)
                effect = tr("The service that receives the heartbeat will report an outage.")
                if confirmation := await confirmation_page(
                    call, tr("Delete"), [tr("Heartbeat")], effect
                ):
                    return confirmation
                await delete_heartbeat(call)
                return redirect("/alarms/channels", "deleted")
            case "test":
                await try_channel(call, name)
                return redirect("/alarms/channels", "sent")
        note = await _save_channel(call, name, fields)
    except Exception as failure:
        if fields.get("do", "save") != "save":
            return await _render_channels(call, "", error=form_error(failure))
        return await _render_channels(call, name, dict(fields), form_error(failure))
    return redirect("/alarms/channels", note)


async def _save_channel(call: Call, name: str, fields: dict[str, str]) -> str:
    """Create a channel, or save the user's changes to ``name``. Return the note to show."""
    if name:
        current = (await channels(call)).channels.get(name)
        if current is None:
            raise deleted()
        # A secret that was typed for one destination must not go to another.
        fields, changed = merge(fields, _channel_inputs(current), _BLANK_TARGET)
        if not changed:
            return "unchanged"
    await save_channel(call, name or secrets.token_hex(4), _parse_channel(fields))
    return "changed"


def _parse_channel(fields: dict[str, str]) -> NewChannel:
    inputs = {name: value.strip() for name, value in fields.items() if value.strip()}
    target: dict[str, Any] = {"kind": inputs.get("kind", "")}
    if target["kind"] == "webhook":
        target["url"] = None if inputs.get("url") == _STORED else inputs.get("url", "")
        target["headers"] = _parse_headers(inputs.get("headers", ""))
        target |= {name: inputs[name] for name in ("format", "routing_key") if name in inputs}
    elif target["kind"] == "mail":
        target |= {
            name: inputs[name]
            for name in ("server", "sender", "security", "user")
            if name in inputs
        }
        target["password"] = fields.get("password") or None
        target["recipients"] = re.findall(r"[^\s,;]+", inputs.get("recipients", ""))
    values = {
        "name": inputs.get("name", ""),
        "target": target,
        "level": inputs.get("level", "info"),
        "hours": inputs.get("hours", "").replace(" ", ""),
        "remind_hours": inputs.get("remind_hours", 0),
        "days": re.findall(r"[^\s,;]+", inputs.get("days", "")),
        **{each: bool(fields.get(each)) for each in _CHANNEL_SWITCHES},
    }
    return msgspec.convert(values, NewChannel, strict=False)


def _parse_headers(text: str) -> dict[str, str | None]:
    """Parse webhook headers from ``Name: value`` lines. Raises Problem.

    If the user left the placeholder for a secret value unchanged, that header's value is None,
    which means that the stored value is kept.
    """
    headers: dict[str, str | None] = {}
    for line in filter(str.strip, text.splitlines()):
        name, colon, value = map(str.strip, line.partition(":"))
        if not colon or name in headers:
            message = tr("Write each header once, on its own line, as Name: value")
            raise Problem(400, "INVALID_BODY", message, "target.headers")
        headers[name] = None if value == _STORED else value
    return headers
