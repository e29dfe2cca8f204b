"""Per-group configs: their definitions, validation and effective values (Kafka's ``GroupConfig``).

The default of a numeric config ``share.X`` is the broker setting ``group.share.X``, and its bounds
are ``group.share.min.X`` and ``group.share.max.X``. The same holds for ``consumer.X``.
"""

import contextlib
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.config.limits import GROUP_CONFIG_VALUE_CHARACTERS_MAX
from kavka.config.option import (
    AT_LEAST_0,
    AT_LEAST_1,
    INT_MAX,
    ConfigError,
    ConfigType,
    Dynamic,
    Importance,
    OneOf,
    Option,
    Pattern,
    Range,
    UnknownOptionError,
    Validator,
    Value,
    table,
)
from kavka.config.options import BROKER_OPTIONS, bound_names
from kavka.runtime.times import parse_iso_duration

# The durations of java.time.Duration, without negative parts.
_BY_DURATION: Final = (
    r"by_duration:(?i:\+?P(?=.)(?:([0-9]{1,14})D)?"
    r"(?:T(?=.)(?:([0-9]{1,15})H)?(?:([0-9]{1,17})M)?(?:([0-9]{1,18})(?:[.,]([0-9]{0,9}))?S)?)?)"
)
OFFSET_RESETS: Final = Pattern(
    f"earliest|latest|{_BY_DURATION}",
    "earliest, latest or by_duration:PnDTnHnMn.nS",
    "Invalid value `{value}` for configuration {name}. The value must be either 'earliest', "
    "'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'.",
)
DEAD_LETTER_TOPIC: Final = "errors.deadletterqueue.topic.name"
_TOPIC_NAME_CHARACTERS_MAX: Final = 249
_DEAD_LETTER_TOPICS: Final = Pattern(
    r"(?!__|\.\.?$)[a-zA-Z0-9._-]*",
    "a topic name that does not start with __",
    "DLQ topic name must not start with '__', and must be a valid topic name",
)
_PROTOCOLS: Final = ("consumer", "share", "streams")

# Kafka's default bounds. Kavka has no broker settings for streams groups.
_STREAMS_BOUNDS: Final = {
    "streams.session.timeout.ms": (45_000, 60_000),
    "streams.heartbeat.interval.ms": (5_000, 15_000),
    "streams.assignment.interval.ms": (0, 15_000),
    "streams.num.standby.replicas": (0, 2),
    "streams.initial.rebalance.delay.ms": (0, INT_MAX),
}


def _option(
    name: str, kind: ConfigType, default: Value, valid: Validator | None, doc: str
) -> Option:
    return Option(name, kind, default, valid, Importance.MEDIUM, Dynamic.CLUSTER_WIDE, doc)


def _inherited(key: str, valid: Range) -> Option:
    broker = BROKER_OPTIONS[key]
    option = _option(key.removeprefix("group."), ConfigType.INT, broker.default, valid, broker.doc)
    return option._replace(broker_key=key)


def _streams(
    name: str, default: Value, valid: Range | None, kind: ConfigType = ConfigType.INT
) -> Option:
    doc = "A config of streams groups (KIP-1071), which Kavka does not support."
    return _option(name, kind, default, valid, doc)._replace(effective=False)


GROUP_OPTIONS: Final[Mapping[str, Option]] = table(
    (
        _inherited("group.consumer.session.timeout.ms", AT_LEAST_1),
        _inherited("group.consumer.heartbeat.interval.ms", AT_LEAST_1),
        _inherited("group.consumer.assignment.interval.ms", AT_LEAST_0),
        _inherited("group.share.session.timeout.ms", AT_LEAST_1),
        _inherited("group.share.heartbeat.interval.ms", AT_LEAST_1),
        _inherited("group.share.assignment.interval.ms", AT_LEAST_0),
        _inherited("group.share.record.lock.duration.ms", Range(1000)),
        _inherited("group.share.delivery.count.limit", Range(2)),
        _inherited("group.share.partition.max.record.locks", Range(100)),
        _option(
            name="share.auto.offset.reset",
            kind=ConfigType.STRING,
            default="latest",
            valid=OFFSET_RESETS,
            doc="Where a share group starts in a partition that it has not consumed before.",
        ),
        _option(
            name="share.isolation.level",
            kind=ConfigType.STRING,
            default="read_uncommitted",
            valid=OneOf("read_committed", "read_uncommitted"),
            doc="With read_committed, a share group skips the records of aborted transactions "
            "and waits for open ones.",
        ),
        _option(
            name="share.renew.acknowledge.enable",
            kind=ConfigType.BOOLEAN,
            default=True,
            valid=None,
            doc="Whether share consumers can renew the lock of a record (KIP-1222).",
        ),
        _option(
            name=DEAD_LETTER_TOPIC,
            kind=ConfigType.STRING,
            default="",
            valid=_DEAD_LETTER_TOPICS,
            doc="Topic that gets a dead letter for each record that a share group rejects or that "
            "reaches the delivery limit (KIP-1191). If empty, the group has no dead letters.",
        ),
        _option(
            name="errors.deadletterqueue.copy.record.enable",
            kind=ConfigType.BOOLEAN,
            default=False,
            valid=None,
            doc="Whether a dead letter has the record's key and value, besides the headers that "
            "identify the record.",
        ),
        _streams("streams.session.timeout.ms", 45_000, AT_LEAST_1),
        _streams("streams.heartbeat.interval.ms", 5_000, AT_LEAST_1),
        _streams("streams.assignment.interval.ms", 1_000, AT_LEAST_0),
        _streams("streams.num.standby.replicas", 0, AT_LEAST_0),
        _streams("streams.initial.rebalance.delay.ms", 3_000, AT_LEAST_0),
        _streams("streams.assignor.name", "sticky", None, ConfigType.STRING),
        _streams("streams.rack.aware.assignment.tags", (), None, ConfigType.LIST),
    )
)


class GroupConfig(NamedTuple):
    """The effective configs of one group. Each field is named like its config."""

    consumer_session_timeout_ms: int
    consumer_heartbeat_interval_ms: int
    consumer_assignment_interval_ms: int
    share_session_timeout_ms: int
    share_heartbeat_interval_ms: int
    share_assignment_interval_ms: int
    share_record_lock_duration_ms: int
    share_delivery_count_limit: int
    share_partition_max_record_locks: int
    share_auto_offset_reset: str
    share_isolation_level: str
    share_renew_acknowledge_enable: bool
    errors_deadletterqueue_topic_name: str
    errors_deadletterqueue_copy_record_enable: bool


def duration_ms(offset_reset: str) -> int:
    """Return the duration in a valid ``by_duration:`` value of ``share.auto.offset.reset``."""
    return parse_iso_duration(offset_reset.removeprefix("by_duration:"))


def validate(overrides: Mapping[str, str], config: BrokerConfig) -> None:
    """Validate the configs that are set on a group. Raises ConfigError, with Kafka's message."""
    for name, text in overrides.items():
        if name not in GROUP_OPTIONS:
            raise UnknownOptionError(name, f"Unknown group config name: {name}")
        is_topic = name == DEAD_LETTER_TOPIC
        limit = _TOPIC_NAME_CHARACTERS_MAX if is_topic else GROUP_CONFIG_VALUE_CHARACTERS_MAX
        if len(text) > limit:
            raise ConfigError(name, f"The value of {name} is longer than {limit} characters")
    parsed = _parse(overrides)
    for name, value in parsed.items():
        if type(value) is not int:
            continue
        low, high = _bounds(name, config)
        low_name, high_name = bound_names(f"group.{name}")
        if value < low:
            raise ConfigError(name, f"{name} must be greater than or equal to {low_name}")
        if value > high:
            raise ConfigError(name, f"{name} must be less than or equal to {high_name}")
    values = {**_defaults(config), **parsed}
    for session, heartbeat in map(_timing_names, _PROTOCOLS):
        if (session in parsed or heartbeat in parsed) and values[session] <= values[heartbeat]:
            raise ConfigError(session, f"{session} must be greater than {heartbeat}")


def usable_overrides(overrides: Mapping[str, str], config: BrokerConfig) -> dict[str, Value]:
    """Parse a group's stored config overrides, and return the overrides that this broker can use.

    Numbers are clamped to this broker's minimum and maximum, because those bounds may have changed
    since the overrides were stored. Invalid values and unknown names, which a later release could
    have stored, are left out. A session timeout and a heartbeat interval are both left out if,
    after clamping, the timeout is not longer than the interval.
    """
    parsed: dict[str, Any] = {}
    for name in GROUP_OPTIONS.keys() & overrides.keys():
        with contextlib.suppress(ConfigError):
            parsed[name] = GROUP_OPTIONS[name].parse(overrides[name])
    for name, value in parsed.items():
        if type(value) is int:
            low, high = _bounds(name, config)
            parsed[name] = min(max(value, low), high)
    values = {**_defaults(config), **parsed}
    for session, heartbeat in map(_timing_names, _PROTOCOLS):
        if values[session] <= values[heartbeat]:
            parsed.pop(session, None)
            parsed.pop(heartbeat, None)
    return parsed


def resolve(overrides: Mapping[str, str], config: BrokerConfig) -> GroupConfig:
    """Return the effective configs of a group with the given stored overrides."""
    values = {**_defaults(config), **usable_overrides(overrides, config)}
    return GroupConfig(*(values[field.replace("_", ".")] for field in GroupConfig._fields))


def _parse(overrides: Mapping[str, str]) -> dict[str, Any]:
    return {name: GROUP_OPTIONS[name].parse(text) for name, text in overrides.items()}


def _defaults(config: BrokerConfig) -> dict[str, Any]:
    return {
        name: option.default if option.broker_key is None else config.value(option.broker_key)
        for name, option in GROUP_OPTIONS.items()
    }


def _timing_names(protocol: str) -> tuple[str, str]:
    return f"{protocol}.session.timeout.ms", f"{protocol}.heartbeat.interval.ms"


def _bounds(name: str, config: BrokerConfig) -> tuple[int, int]:
    """Return the minimum and maximum that a group may set for the numeric config ``name``.

    If the broker's default for the config lies outside the configured range, the range is widened
    to include that default.
    """
    key = GROUP_OPTIONS[name].broker_key
    if key is None:
        return _STREAMS_BOUNDS[name]
    default, low, high = map(config.get_int, (key, *bound_names(key)))
    return min(low, default), max(high, default)
