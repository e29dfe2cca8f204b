"""The rules for which topic configs a copy gets."""

from collections.abc import Iterable
from typing import Final

from kavka.client.admin.configs import Setting
from kavka.client.copy.model import TopicState
from kavka.config.option import ConfigError
from kavka.config.topic import validate
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.messages.k30012_append_schemas import TOPIC_CONFIGS as SCHEMAS_CONFIGS

ENCRYPTION: Final = "encryption.enable"

# These decide which records a topic accepts and keeps, so even their default values are copied.
_ALWAYS: Final = frozenset(
    {
        "cleanup.policy",
        "delete.retention.ms",
        "max.message.bytes",
        "message.timestamp.type",
        "min.compaction.lag.ms",
        "retention.bytes",
        "retention.ms",
    }
)
_PROTECTIVE: Final = (ENCRYPTION, "min.insync.replicas")
_RESTORE_MARGIN_MS: Final = 3_600_000  # restored records must stay at least this long
# A tombstone's time starts only when its segment has been closed and compacted. This factor lets
# a daily run be two hours late, if tombstones last a day.
_TOMBSTONE_MARGIN: Final = 1.1


def portable(settings: Iterable[Setting]) -> dict[str, str]:
    """Return the configs that belong to a copy of a topic with these settings."""
    return {s.name: s.value for s in settings if s.value is not None and _is_portable(s)}


def _is_portable(setting: Setting) -> bool:
    if setting.name.endswith(".throttled.replicas"):  # these name the source's brokers
        return False
    if setting.name == ENCRYPTION:  # a copy never turns the target's encryption off
        return setting.value == "true"
    if (setting.name, setting.value) == ("min.insync.replicas", "1"):
        return setting.source == "DYNAMIC_TOPIC_CONFIG"  # Kafka 4 sets it for the cluster unasked
    return setting.name in _ALWAYS or setting.source != "DEFAULT_CONFIG"


def is_compacted(topic: TopicState) -> bool:
    """Return whether compaction may have removed some of a topic's records."""
    return "compact" in topic.configs.get("cleanup.policy", "")


def outlasts_tombstones(topic: TopicState, pause_ms: int) -> bool:
    """Return whether a compacted topic may get and remove a tombstone in a pause between runs."""
    return pause_ms > int(topic.configs["delete.retention.ms"]) * _TOMBSTONE_MARGIN


def has_expired(topic: TopicState, timestamp: int, now_ms: int) -> bool:
    """Return whether a topic's retention time has passed for a record."""
    return _exceeds(topic, "retention.ms", now_ms - timestamp)


def retention_ms(topic: TopicState) -> int | None:
    """Return a topic's retention time, or None if its records do not expire."""
    is_limited = _exceeds(topic, "retention.ms", 2**63 - 1)
    return int(topic.configs["retention.ms"]) if is_limited else None


def _exceeds(topic: TopicState, limit: str, value: int) -> bool:
    deletes = "delete" in topic.configs.get("cleanup.policy", "")
    return deletes and 0 <= int(topic.configs.get(limit, -1)) < value


def for_cluster(
    name: str, topic: TopicState, now_ms: int, *, lifts: bool, target_options: str = ""
) -> tuple[dict[str, str], list[str]]:
    """Return the configs for a topic's copy on Kavka, and notes on those that are not kept.

    With ``lifts``, retention is turned off if it would delete restored records. The command that
    turns it on again ends with ``target_options``.
    """
    if name == SCHEMAS_TOPIC:
        return _for_schemas(topic), []
    configs, notes = {}, []
    for key, value in topic.configs.items():
        try:
            validate({key: value})
            configs[key] = value
        except ConfigError:
            notes.append(f"{name}: {key}={value}, which Kavka does not support.")
    lifted = []
    oldest = topic.oldest_timestamp
    if oldest is not None and has_expired(topic, oldest, now_ms + _RESTORE_MARGIN_MS):
        lifted.append("retention.ms")
    if _exceeds(topic, "retention.bytes", topic.largest_partition_bytes):
        lifted.append("retention.bytes")
    if lifted and not lifts:
        notes.append(
            f"{name}: records beyond its {' and '.join(lifted)}, which the target may delete at "
            "once. To keep them, restore without --exact."
        )
        return configs, notes
    if lifted:
        original = ",".join(f"{key}={topic.configs[key]}" for key in lifted)
        notes.append(
            f"{name}: its retention, which would delete restored records. To turn it on again: "
            f"kavka configs --alter --entity-type topics --entity-name {name} "
            f"--add-config {original} {target_options}"
        )
    return configs | dict.fromkeys(lifted, "-1"), notes


def _for_schemas(topic: TopicState) -> dict[str, str]:
    """Return the registry's own configs, and those that protect the source's schemas."""
    protection = {key: topic.configs[key] for key in _PROTECTIVE if key in topic.configs}
    limits = (each.get("max.message.bytes", "0") for each in (SCHEMAS_CONFIGS, topic.configs))
    return protection | SCHEMAS_CONFIGS | {"max.message.bytes": max(limits, key=int)}


def split_for_topic_in_use(topic: TopicState) -> tuple[dict[str, str], dict[str, str]]:
    """Return the configs that a copy gets even while it is in use, and those that it does not.

    It gets only encryption, without which the records still to come would be stored in the clear.
    """
    withheld = dict(topic.configs)
    applied = {ENCRYPTION: withheld.pop(ENCRYPTION)} if ENCRYPTION in withheld else {}
    return applied, withheld


def changed(wanted: TopicState, existing: TopicState) -> dict[str, str]:
    """Return the configs of ``wanted`` that ``existing`` lacks."""
    return {k: v for k, v in wanted.configs.items() if existing.configs.get(k) != v}
