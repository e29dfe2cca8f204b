"""The retention that topics inherit from brokers, and the records that a lower one deletes."""

import math
import time
from collections import Counter
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.client.admin.brokers import describe_cluster
from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    Setting,
    alter_configs,
    describe_configs,
)
from kavka.client.admin.topics import Topic, list_topics
from kavka.client.connection import ClusterClient
from kavka.client.errors import unwrap
from kavka.client.purge import records_before
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.client.admin.statistics import Reading

UNLIMITED: Final = -1

_TIME: Final = "log.retention.ms"
_MS_PER_UNIT: Final = {_TIME: 1, "log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}
"""The broker settings for the retention time, in order of precedence."""
_INHERITED_FROM: Final = {"retention.ms": _TIME, "retention.bytes": "log.retention.bytes"}
_ALL_BROKERS: Final = ""
_OF_BROKER: Final = "DYNAMIC_BROKER_CONFIG"
_OF_TOPIC: Final = "DYNAMIC_TOPIC_CONFIG"


class BrokerRetention(msgspec.Struct, frozen=True):
    """The retention time of one broker. It is -1 if unlimited, and null if the broker is down."""

    broker: int
    retention_ms: int | None
    is_override: bool = False


class Loss(msgspec.Struct, frozen=True):
    """The number of a topic's records that are too old. It is null if they cannot be counted."""

    topic: str
    records: int | None


def magnitude(limit: int) -> float:
    """Return a retention limit as a number by which unlimited is the highest."""
    return math.inf if limit < 0 else limit


def retention_ms(settings: Mapping[str, str | None]) -> int:
    """Return the retention time that a broker's settings give."""
    values = ((settings.get(name), unit) for name, unit in _MS_PER_UNIT.items())
    return max(next(int(value) * unit for value, unit in values if value), UNLIMITED)


async def describe_retention(cluster: ClusterClient) -> list[BrokerRetention]:
    """Return each broker's retention time. Raises KafkaError."""
    brokers = (await describe_cluster(cluster)).brokers
    alive = [str(each.id) for each in brokers if each.alive]
    found = await describe_configs(cluster, ConfigResource.BROKER, alive, only=list(_MS_PER_UNIT))

    def of_broker(broker: int) -> BrokerRetention:
        settings = found.get(str(broker))
        if isinstance(settings, KafkaError) and settings.code is not ErrorCode.BROKER_NOT_AVAILABLE:
            raise settings
        if not isinstance(settings, list):
            return BrokerRetention(broker, None)
        value = retention_ms({each.name: each.value for each in settings})
        return BrokerRetention(broker, value, any(each.source == _OF_BROKER for each in settings))

    return [of_broker(each.id) for each in brokers]


async def set_retention(
    cluster: ClusterClient, ms: int, brokers: Collection[BrokerRetention], *, dry_run: bool = False
) -> None:
    """Set the cluster's retention time, and remove the overrides of ``brokers``.

    Raises KafkaError.
    """
    # The cluster's value comes first, or a broker could fall back to a lower one for a moment.
    changes = {_ALL_BROKERS: Change(_TIME, str(ms))}
    removal = Change(_TIME, None, Operation.DELETE)
    changes |= {str(each.broker): removal for each in brokers if each.is_override}
    for name, change in changes.items():
        done = await alter_configs(
            cluster, ConfigResource.BROKER, {name: [change]}, dry_run=dry_run
        )
        unwrap(done, name)


def shortens(ms: int, brokers: Collection[BrokerRetention]) -> bool:
    """Return whether ``ms`` is lower than the retention time of any broker that is up."""
    present = (each.retention_ms for each in brokers if each.retention_ms is not None)
    return any(magnitude(ms) < magnitude(each) for each in present)


async def find_losses(cluster: ClusterClient, ms: int) -> list[Loss]:
    """Return the topics that inherit their retention time and have records older than ``ms``."""
    topics = await list_topics(cluster)
    described = await describe_configs(
        cluster,
        ConfigResource.TOPIC,
        (each.name for each in topics),
        only=["retention.ms", "cleanup.policy"],
    )
    uncountable: set[str] = set()
    tps = []
    for topic in topics:
        settings = described[topic.name]
        if isinstance(settings, KafkaError):
            was_deleted = settings.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if not was_deleted:
                uncountable.add(topic.name)
        elif _expires_by_default(settings):
            if all(each.leader is not None for each in topic.partitions):
                tps += [TopicPartition(topic.name, each.index) for each in topic.partitions]
            else:
                uncountable.add(topic.name)
    cutoff = max(int(time.time() * 1000) - ms, 0)
    counts: Counter[str] = Counter()
    for tp, old in (await records_before(cluster, tps, cutoff)).items():
        if isinstance(old, KafkaError):
            uncountable.add(tp.topic)
        elif old:
            counts[tp.topic] += len(old)
    names = sorted(uncountable.union(counts))
    return [Loss(name, None if name in uncountable else counts[name]) for name in names]


def _expires_by_default(settings: list[Setting]) -> bool:
    by_name = {each.name: each for each in settings}
    deletes = "delete" in (by_name["cleanup.policy"].value or "")
    return deletes and by_name["retention.ms"].source != _OF_TOPIC


def uneven_retention(reading: "Reading") -> dict[str, dict[int, int]]:
    """Return each broker's value of the retention limits that differ, by the topic config."""
    reports = {node: each.report for node, each in reading.brokers.items() if each and each.report}
    found = {}
    for name, inherited_from in _INHERITED_FROM.items():
        values = {
            node: max(int(rule.value), UNLIMITED)
            for node, report in reports.items()
            for rule in report.rules
            if rule.name == inherited_from
        }
        if len(set(values.values())) > 1:
            found[name] = values
    return found


def inherited_limits(
    topic: Topic, setting: Setting, uneven: Mapping[str, Mapping[int, int]]
) -> set[int]:
    """Return the values that a topic's replicas inherit for one of the ``uneven`` limits."""
    if setting.name not in uneven or setting.source == _OF_TOPIC:
        return set()
    values = uneven[setting.name]
    return {values[node] for each in topic.partitions for node in each.replicas if node in values}
