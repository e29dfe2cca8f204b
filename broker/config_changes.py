"""Config changes in AlterConfigs and IncrementalAlterConfigs requests, and how they are applied."""

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from kavka.config import topic
from kavka.config.options import BROKER_OPTIONS, ConfigType, Option, base_name
from kavka.protocol.errors import ErrorCode, KafkaError


class ConfigResourceType(IntEnum):
    """The type of a config resource (Kafka's ``ConfigResource.Type``)."""

    UNKNOWN = 0
    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


class AlterConfigOp(IntEnum):
    """The operation of an incremental config change (KIP-339)."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigChange(NamedTuple):
    """One incremental config change. ``operation`` is the client's code, which may be invalid."""

    name: str
    operation: int
    value: str | None


def collect_overrides(configs: Iterable[tuple[str, str | None]]) -> dict[str, str]:
    """Return a request's config names and values as a dict.

    Raises INVALID_REQUEST if a value is null or a name occurs twice.
    """
    overrides: dict[str, str] = {}
    for name, value in configs:
        if value is None:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Null value not supported for : {name}")
        if name in overrides:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Error due to duplicate config keys : {name}"
            )
        overrides[name] = value
    return overrides


def apply(change: ConfigChange, overrides: dict[str, str], kind: ConfigResourceType) -> None:
    """Apply one change to ``overrides`` in place. Raises KafkaError if the change is invalid."""
    if change.operation == AlterConfigOp.DELETE:
        overrides.pop(change.name, None)
        return
    if change.operation not in tuple(AlterConfigOp):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Unknown operation {change.operation} for config key: {change.name}",
        )
    if change.value is None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Null value not supported for : {change.name}")
    if change.operation == AlterConfigOp.SET:
        overrides[change.name] = change.value
        return
    option = _option(kind, change.name)
    if option is None and kind is ConfigResourceType.TOPIC:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown topic config name: {change.name}")
    if option is None and kind is ConfigResourceType.GROUP:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown group config name: {change.name}")
    if option is None or option.type is not ConfigType.LIST:
        verb = "append" if change.operation == AlterConfigOp.APPEND else "subtract"
        raise KafkaError(
            ErrorCode.INVALID_CONFIG,
            f"Config value {verb} is not allowed for config key: {change.name}",
        )
    before = _members(overrides.get(change.name, option.default_text or ""))
    named = _members(change.value)
    if change.operation == AlterConfigOp.APPEND:
        after = [*before, *(member for member in named if member not in before)]
    else:
        after = [member for member in before if member not in named]
    overrides[change.name] = ",".join(after)


def _option(kind: ConfigResourceType, name: str) -> Option | None:
    if kind is ConfigResourceType.TOPIC:
        return topic.TOPIC_OPTIONS.get(name)
    if kind is ConfigResourceType.GROUP:
        from kavka.config import group  # rarely needed

        return group.GROUP_OPTIONS.get(name)
    return BROKER_OPTIONS.get(base_name(name) or name)


def _members(text: str) -> list[str]:
    return [member.strip() for member in text.split(",") if member.strip()]


def is_this_broker(name: str, node_id: int, alternative: str = "") -> bool:
    """Return True if ``name`` is this broker's id, and False if ``name`` is empty.

    Raises INVALID_REQUEST for any other name. ``alternative`` is a part of that message.
    """
    if not name:
        return False
    try:
        broker_id = int(name)
    except ValueError:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Broker id must be an integer, but it is: {name}"
        ) from None
    if broker_id != node_id:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Unexpected broker id, expected {node_id} {alternative}but received {name}",
        )
    return True


def require_this_broker(name: str, node_id: int) -> None:
    """Raise INVALID_REQUEST unless ``name`` is this broker's id."""
    if not is_this_broker(name, node_id):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Broker id must not be empty")
