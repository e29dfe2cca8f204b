"""The standing problems that the state of a component shows. Each health request looks for them."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from kavka.config import topic as topic_settings
from kavka.config.option import ConfigError
from kavka.protocol.topics import (
    GROUP_METADATA_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
)
from kavka.replication.controller.override_store import Unreadable
from kavka.runtime.standing_problems import Kind

if TYPE_CHECKING:
    from kavka.broker.context import Broker


def inspect(broker: "Broker") -> None:
    """Set or clear each of these problems."""
    for kind, find in _INSPECTIONS.items():
        broker.problems.set(kind, find(broker))


def _failed_coordinators(broker: "Broker") -> Iterator[str]:
    for topic, coordinator in (
        (GROUP_METADATA_TOPIC, broker.groups_on_demand),
        (TRANSACTION_STATE_TOPIC, broker.transactions_on_demand),
        (SHARE_GROUP_STATE_TOPIC, broker.share_state_on_demand),
    ):
        for index in coordinator.failed_partitions():
            yield f"{topic}-{index} could not be loaded"


def _failing_writes(broker: "Broker") -> Iterator[str]:
    """Name the failing leaders, except on a full or offline disk, which has its own alarm."""
    now = broker.clock.monotonic()
    for each in broker.replicas:
        series = each.failed_writes
        if series is None or not series.is_lasting:
            continue
        has_own_alarm = each.log.health.offline is not None or broker.capacity.is_full_for(each.log)
        if each.is_leader and not has_own_alarm and series.is_ongoing(each.log.log_end_offset, now):
            yield f"{each.topic_partition}: {series.error}"


def _group_limit(broker: "Broker") -> Iterator[str]:
    groups = broker.groups_on_demand.if_created
    if groups is not None and groups.registry.is_full:
        yield f"the broker has reached group.max.count={groups.registry.settings.max_count}"


def _stopped_cleanups(broker: "Broker") -> Iterator[str]:
    if broker.logs.cleaner is not None:
        damaged = {each.topic_partition for each in broker.logs.damaged()}  # reported as damage
        for partition, reason in broker.logs.cleaner.uncleanable.items():
            if partition not in damaged:
                yield f"{partition} is not compacted: {reason}"
    without_policy = {
        each.topic_partition.topic for each in broker.logs if not each.config.cleanup_policy
    }
    for topic in sorted(without_policy):
        overrides = broker.override_store.topic_overrides(topic)
        if isinstance(overrides, Unreadable):
            yield f"the configs of topic {topic} are ignored: their znode is invalid"
        try:
            topic_settings.resolve(overrides, broker.config)
        except ConfigError as error:
            yield f"the configs of topic {topic} are ignored: {error.message}"


def _invalid_metadata(broker: "Broker") -> Iterator[str]:
    for topic in broker.controller.invalid_topics():
        yield f"the znode of topic {topic} is invalid"
    for path in sorted(broker.override_store.unreadable):
        yield f"the znode {path} is invalid"
    for entity, quota in sorted(broker.quota_manager.invalid):
        yield f"the quota {quota} of {entity} is invalid"


_INSPECTIONS: Final[Mapping[Kind, Callable[["Broker"], Iterable[str]]]] = {
    Kind.ENCRYPTION_KEY_MISSING: lambda broker: broker.logs.key_manager.audit.problems,
    Kind.CONNECTIONS_EXHAUSTED: lambda broker: broker.network.exhausted_listeners(),
    Kind.LISTENER_FAILED: lambda broker: broker.network.failed_listeners(),
    Kind.COORDINATOR_FAILED: _failed_coordinators,
    Kind.GROUP_LIMIT_REACHED: _group_limit,
    Kind.CLEANUP_STOPPED: _stopped_cleanups,
    Kind.CREDENTIAL_INVALID: lambda broker: broker.authentication.invalid_credentials(),
    Kind.METADATA_INVALID: _invalid_metadata,
    Kind.WRITES_FAILING: _failing_writes,
}
