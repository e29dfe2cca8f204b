"""Kafka 4.3's defaults where Kavka's differ, and the setting that selects them."""

from collections.abc import Mapping
from typing import Final

from kavka.config.option import INT_MAX, Value

SETTING: Final = "kafka.defaults"

DEFAULTS: Final[Mapping[str, Value]] = {
    "default.replication.factor": 1,
    "group.consumer.assignment.interval.ms": 1000,
    "log.retention.hours": 168,
    "max.connections.per.ip": INT_MAX,
    "message.max.bytes": 1048588,
    "min.insync.replicas": 1,
    "num.partitions": 1,
}
"""The defaults that ``kafka.defaults=true`` selects.

The broker's addresses and directory keep Kavka's defaults, so that the switch neither exposes a
broker nor loses its data. So do the settings whose default in Kafka is Kerberos or a Java class.
"""


def are_selected(settings: Mapping[str, str]) -> bool:
    """Return whether ``settings`` select Kafka's defaults. The value may still be invalid."""
    return settings.get(SETTING, "").strip().lower() == "true"
