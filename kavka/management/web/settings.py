"""The settings pages of topics, brokers and groups, which all use the same editable table."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from starlette.responses import Response

from kavka.client.admin.brokers import describe_cluster
from kavka.client.admin.configs import ConfigResource, Setting
from kavka.client.admin.dead_letters import dead_letter_warning
from kavka.config.group import GROUP_OPTIONS
from kavka.config.option import ListOf, OneOf, Option
from kavka.config.options import option_of
from kavka.config.topic import TOPIC_OPTIONS
from kavka.management.api.brokers import (
    BrokerConfigChanges,
    ConfigChanges,
    alter,
    alter_settings,
    find_broker,
    settings_of,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.problems import Problem
from kavka.management.web import formats
from kavka.management.web.edits import editable, merge
from kavka.management.web.forms import DURATIONS, SIZES, Units, parse_amount, split_amount
from kavka.management.web.page import form_error, page, redirect
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import tr

CLEANUP_POLICIES: Final = ("delete", "compact", "compact,delete")

_TOPIC_DESCRIPTIONS: Final = {
    "cleanup.policy": tr("Whether old segments are deleted, compacted, or both."),
    "compression.type": tr(
        'Compression codec for stored batches. The value "producer" keeps the codec that the '
        "producer used."
    ),
    "delete.retention.ms": tr("How long a compacted topic keeps tombstones."),
    "encryption.enable": tr("Whether new records are encrypted at rest."),
    "file.delete.delay.ms": tr(
        "How long a deleted segment file stays on disk for reads in progress."
    ),
    "flush.messages": tr(
        "Number of records between flushes to disk; 1 flushes before every acknowledgement."
    ),
    "flush.ms": tr("Maximum time before a record is flushed to disk."),
    "index.interval.bytes": tr("Number of bytes of log data between two offset index entries."),
    "max.message.bytes": tr("Maximum size of a record batch."),
    "min.cleanable.dirty.ratio": tr(
        "Compaction starts when this fraction of the log is uncompacted."
    ),
    "min.insync.replicas": tr(
        "Minimum number of in-sync replicas, including the leader, for a write with acks=all."
    ),
    "preallocate": tr("Whether disk space is allocated when a segment is created."),
    "retention.bytes": tr(
        "Partition size above which the oldest segments are deleted; -1 for no limit."
    ),
    "retention.ms": tr("How long records are retained; -1 for no limit."),
    "segment.bytes": tr("Size at which a new segment is rolled."),
    "segment.index.bytes": tr(
        "Maximum size of an index file. A new segment is rolled when the index is full."
    ),
    "segment.jitter.ms": tr("Maximum random jitter subtracted from segment.ms."),
    "segment.ms": tr("Age at which a new segment is rolled."),
    "unclean.leader.election.enable": tr(
        "Whether an out-of-sync replica can become leader as a last resort, which can lose records."
    ),
}
_GROUP_DESCRIPTIONS: Final = {
    "share.auto.offset.reset": tr(
        "Where a share group starts in a new partition: latest, earliest or by_duration:PT1H."
    ),
    "share.record.lock.duration.ms": tr(
        "How long a consumer has to acknowledge a message before it is delivered again."
    ),
    "share.delivery.count.limit": tr(
        "Number of delivery attempts after which a message is archived (no longer delivered)."
    ),
    "share.partition.max.record.locks": tr("Maximum number of in-flight messages per partition."),
    "share.isolation.level": tr("Set to read_committed to skip aborted transactions."),
    "share.renew.acknowledge.enable": tr("Whether consumers can renew the lock of a message."),
    "errors.deadletterqueue.topic.name": tr(
        "Topic that gets a dead letter for each message that is rejected or runs out of attempts."
    ),
    "errors.deadletterqueue.copy.record.enable": tr(
        "Whether a dead letter has the key and value of its message."
    ),
    **{
        f"{protocol}.{name}": text
        for protocol in ("share", "consumer")
        for name, text in (
            ("session.timeout.ms", tr("Time without a heartbeat after which a member is removed.")),
            ("heartbeat.interval.ms", tr("Interval between a member's heartbeats.")),
            (
                "assignment.interval.ms",
                tr("Minimum interval between two computations of the partition assignment."),
            ),
        )
    },
}
_SOURCES: Final = {
    "DYNAMIC_TOPIC_CONFIG": tr("this topic"),
    "DYNAMIC_GROUP_CONFIG": tr("this group"),
    "DYNAMIC_BROKER_CONFIG": tr("broker override"),
    "DYNAMIC_DEFAULT_BROKER_CONFIG": tr("cluster default"),
    "STATIC_BROKER_CONFIG": tr("broker configuration"),
    "DEFAULT_CONFIG": tr("default"),
}
_UNITS: Final = {"ms": DURATIONS, "bytes": SIZES}
"""The units to offer for a setting, by the last word of the setting's name."""
_NO_LIMIT: Final = ("retention.ms", "retention.bytes")
"""Suffixes of the settings in which -1 disables a limit."""
_LONG_MAX: Final = str(2**63 - 1)


class _Kind(NamedTuple):
    """The parts of a settings page that depend on the type of resource."""

    resource: ConfigResource
    path: str
    template: str
    own_source: str  # the source of a value that is set on the resource itself
    option_of: Callable[[str], Option | None]
    descriptions: Mapping[str, str]  # translated; other settings show the broker's documentation


_TOPIC: Final = _Kind(
    ConfigResource.TOPIC,
    "/topics",
    "topic_settings",
    "DYNAMIC_TOPIC_CONFIG",
    TOPIC_OPTIONS.get,
    _TOPIC_DESCRIPTIONS,
)
_GROUP: Final = _Kind(
    ConfigResource.GROUP,
    "/consumers",
    "consumer_settings",
    "DYNAMIC_GROUP_CONFIG",
    GROUP_OPTIONS.get,
    _GROUP_DESCRIPTIONS,
)
_BROKER: Final = _Kind(
    ConfigResource.BROKER, "/brokers", "broker_settings", "DYNAMIC_BROKER_CONFIG", option_of, {}
)


class Editor(NamedTuple):
    """The kind of form input that edits a setting's value.

    Settings whose ``Editor`` values are equal share one dialog on the page.
    """

    choices: tuple[str, ...] = ()
    units: tuple[str, ...] = ()
    secret: bool = False


class SettingRow(NamedTuple):
    """A row of the settings table."""

    setting: Setting
    readable: str  # the value in a larger unit; empty if there is none
    source: str
    is_own: bool
    description: str
    editor: Editor | None  # None if the setting is read-only
    inputs: dict[str, str]  # the initial values of the editor's fields


@get("/topics/{topic}/settings")
async def topic_settings(call: Call, topic: str) -> Response:
    """Show a topic's settings."""
    return await _render(call, _TOPIC, topic)


@post("/topics/{topic}/settings")
async def change_topic(call: Call, topic: str) -> Response:
    """Change or reset one setting of a topic."""
    return await _change(call, _TOPIC, topic)


@get("/consumers/{group}/settings")
async def group_settings(call: Call, group: str) -> Response:
    """Show a group's settings."""
    return await _render(call, _GROUP, group)


@post("/consumers/{group}/settings")
async def change_group(call: Call, group: str) -> Response:
    """Change or reset one setting of a group."""
    return await _change(call, _GROUP, group)


@get("/brokers/{broker}/settings")
async def broker_settings(call: Call, broker: int) -> Response:
    """Show a broker's settings."""
    find_broker(await describe_cluster(call.cluster), broker)
    try:
        return await _render(call, _BROKER, str(broker))
    except KafkaError as error:
        if error.code is not ErrorCode.BROKER_NOT_AVAILABLE:
            raise
        return page(call, _BROKER.template, name=broker, rows=[], editors=[], error=str(error))


@post("/brokers/{broker}/settings")
async def change_broker(call: Call, broker: int) -> Response:
    """Change or reset one setting of a broker."""
    return await _change(call, _BROKER, str(broker))


async def _render(call: Call, kind: _Kind, name: str, error: str = "") -> Response:
    rows = [_row(kind, each) for each in (await settings_of(call, kind.resource, name)).settings]
    rows.sort(
        key=lambda row: (
            not row.is_own,
            row.setting.source == "DEFAULT_CONFIG",
            row.setting.name not in kind.descriptions,
            row.setting.name,
        )
    )
    editors = list(dict.fromkeys(row.editor for row in rows if row.editor is not None))
    warning = await dead_letter_warning(call.cluster, name) if kind is _GROUP else None
    return page(
        call,
        kind.template,
        name=name,
        rows=rows,
        editors=editors,
        error=error,
        dead_letter_warning=warning,
    )


def _row(kind: _Kind, setting: Setting) -> SettingRow:
    description = kind.descriptions.get(setting.name) or setting.documentation or ""
    units = _units_of(setting.name)
    editor = Editor(_choices(kind, setting), tuple(units or ()), setting.sensitive)
    return SettingRow(
        setting,
        _readable(setting),
        _SOURCES.get(setting.source, setting.source),
        setting.source == kind.own_source,
        description,
        None if setting.read_only else editor,
        {"setting": setting.name, **editable(_inputs(setting))},
    )


def _inputs(setting: Setting) -> dict[str, str]:
    value, units = setting.value or "", _units_of(setting.name)
    if units is None:
        return {"value": value}
    unit = next(iter(units))
    if value.removeprefix("-").isdecimal():
        value, unit = split_amount(int(value), units)
    return {"value": value, "unit": unit}


def _units_of(name: str) -> Units | None:
    return _UNITS.get(name.rpartition(".")[2])


def _readable(setting: Setting) -> str:
    if setting.value == _LONG_MAX or (setting.value == "-1" and setting.name.endswith(_NO_LIMIT)):
        return tr("unlimited")
    return formats.setting_hint(setting.value, setting.name)


def _choices(kind: _Kind, setting: Setting) -> tuple[str, ...]:
    """Return the values to offer in a drop-down list, or nothing if any text can be entered."""
    option = kind.option_of(setting.name)
    choices: tuple[str, ...] = ()
    if setting.name.endswith("cleanup.policy"):
        choices = CLEANUP_POLICIES
    elif setting.type == "BOOLEAN":
        choices = ("true", "false")
    elif option and isinstance(option.valid, OneOf) and not isinstance(option.valid, ListOf):
        choices = option.valid.words
    # Also offer the current value, which may be spelled differently, such as "delete,compact".
    return choices and tuple(dict.fromkeys((*choices, setting.value or choices[0])))


async def _change(call: Call, kind: _Kind, name: str) -> Response:
    fields = await call.form()
    path = f"{kind.path}/{segment(name)}/settings"
    try:
        setting = fields.get("setting", "")
        if not setting:
            raise Problem(400, "INVALID_REQUEST", tr("Choose a setting"), "setting")
        is_reset = fields.get("do") == "reset"
        if not is_reset and await _is_unchanged(call, kind, name, fields):
            return redirect(path, "unchanged")
        configs = {setting: None if is_reset else _value(setting, fields)}
        if kind is _BROKER:
            await alter(call, int(name), BrokerConfigChanges(configs, "allow_loss" in fields))
        else:
            await alter_settings(call, kind.resource, name, ConfigChanges(configs))
    except Exception as failure:
        return await _render(call, kind, name, form_error(failure))
    return redirect(path, "changed")


async def _is_unchanged(call: Call, kind: _Kind, name: str, fields: Mapping[str, str]) -> bool:
    """Return whether the editor has nothing to save. Raises Problem for a conflict."""
    settings = (await settings_of(call, kind.resource, name)).settings
    current = next((each for each in settings if each.name == fields["setting"]), None)
    return current is not None and not merge(fields, _inputs(current), ("value", "unit")).changed


def _value(setting: str, fields: Mapping[str, str]) -> str:
    text, units = fields.get("value", ""), _units_of(setting)
    if units is None:
        return text
    return str(parse_amount(text.strip(), fields.get("unit", ""), units, "value"))
