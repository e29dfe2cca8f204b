"""The configs that Kavka accepts and Kafka 4.4 rejects, and the setting that rejects them too.

Test brokers have the setting, so that an application does not pass its tests and fail on Kafka.
"""

from collections.abc import Mapping
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.config.option import AT_LEAST_0, AT_LEAST_1, ConfigError, Option, Range
from kavka.config.options import BROKER_OPTIONS
from kavka.config.topic import TOPIC_OPTIONS

SETTING: Final = "kafka.strict"
HINT: Final = f"Kafka 4 rejects this too; to accept it, set {SETTING}=false"

_SEGMENT_BYTES: Final = Range(1 << 20)
_TOPIC_RANGES: Final = {
    "flush.messages": AT_LEAST_1,
    "segment.bytes": _SEGMENT_BYTES,
    "segment.index.bytes": Range(4),
}
_REMOVED_FROM_TOPICS: Final = (
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
)
_BROKER_RANGES: Final = {
    "log.cleaner.delete.retention.ms": AT_LEAST_0,
    "log.cleaner.max.compaction.lag.ms": AT_LEAST_1,
    "log.cleaner.min.cleanable.ratio": Range(0, 1),
    "log.cleaner.min.compaction.lag.ms": AT_LEAST_0,
    "log.segment.bytes": _SEGMENT_BYTES,
    "max.connection.creation.rate": AT_LEAST_1,
    "max.connections": AT_LEAST_1,
}
_READ_ONLY: Final = ("advertised.listeners", "auto.create.topics.enable")


def applies(config: BrokerConfig) -> bool:
    """Return whether a broker rejects what Kafka 4 does. One that imitates an older Kafka won't."""
    return config.get_bool(SETTING) and config.get_str("compatibility") == "latest"


def check_topic(config: BrokerConfig, overrides: Mapping[str, str | None]) -> None:
    """Raise ConfigError if a strict broker rejects a topic's otherwise valid overrides."""
    if not applies(config):
        return
    for name in _REMOVED_FROM_TOPICS:
        if name in overrides:
            raise ConfigError(name, f"Unknown topic config name: {name} ({HINT})")
    _check_ranges(overrides, TOPIC_OPTIONS, _TOPIC_RANGES)


def check_broker(config: BrokerConfig, overrides: Mapping[str, str]) -> None:
    """Raise ConfigError if a strict broker rejects otherwise valid dynamic settings."""
    if not applies(config):
        return
    for name in _READ_ONLY:
        if name in overrides:
            raise ConfigError(name, f"Cannot update these configs dynamically: [{name}] ({HINT})")
    intervals = {
        f"{prefix}.assignment.interval.ms": Range(
            config.get_int(f"{prefix}.min.assignment.interval.ms"),
            config.get_int(f"{prefix}.max.assignment.interval.ms"),
        )
        for prefix in ("group.consumer", "group.share")
    }
    _check_ranges(overrides, BROKER_OPTIONS, _BROKER_RANGES | intervals)


def _check_ranges(
    overrides: Mapping[str, str | None], options: Mapping[str, Option], ranges: Mapping[str, Range]
) -> None:
    for name, allowed in ranges.items():
        if (text := overrides.get(name)) is None:
            continue
        try:
            allowed.check(name, options[name].parse(text))
        except ConfigError as error:
            raise ConfigError(name, f"{error.message} ({HINT})") from None
