"""Guards that keep the API, the console and the CLI from breaking an internal topic.

As in Kafka, the brokers do not reject most operations that would harm an internal topic, such as
adding partitions. Every client function that changes a topic therefore calls these guards first.
The guards allow reads, reassignments and harmless config changes.

``_schemas`` counts as internal while a broker runs the built-in schema registry. Metadata responses
do not say so, because clients such as MirrorMaker would then skip the topic.
"""

import asyncio
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Final

from kavka.client.connection import ClusterClient
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k32_describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.topics import INTERNAL_TOPICS, SHARE_GROUP_STATE_TOPIC
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_BROKER_RESOURCE: Final = 4
_SCHEMAS_REASON: Final = tr(
    "the schema registry keeps its schemas there, and records cannot be decoded without them"
)
_MINIMUMS: Final = {
    # A group's assignment is one record, which must fit into a batch and a segment.
    "max.message.bytes": 1_000_000,
    "segment.bytes": 1_000_000,
    "internal.segment.bytes": 1_000_000,
    # Tombstones and transaction markers must be retained while a coordinator loads a partition.
    "delete.retention.ms": 3_600_000,
}


class Action(Enum):
    """An operation that is never allowed on an internal topic.

    Each member's value is the explanation that the user sees.
    """

    ADD_PARTITIONS = tr("its partition count determines where offsets and transactions are stored")
    DELETE = tr("deleting it or its records would lose committed offsets or transactions")
    PRODUCE = tr("producing to it directly would corrupt committed offsets or transactions")


async def internal_topic_errors(
    cluster: ClusterClient, topics: Iterable[str], action: Action
) -> dict[str, KafkaError]:
    """Return an error for each internal topic among ``topics``."""
    # Produce uses the error code that a broker would return.
    code = (
        ErrorCode.INVALID_TOPIC_EXCEPTION if action is Action.PRODUCE else ErrorCode.INVALID_REQUEST
    )
    return {
        name: _error(name, _SCHEMAS_REASON if name == SCHEMAS_TOPIC else action.value, code)
        for name in dict.fromkeys(topics)
        if await _is_internal(cluster, name)
    }


async def require_allowed(cluster: ClusterClient, topics: Iterable[str], action: Action) -> None:
    """Raise KafkaError if one of ``topics`` is internal."""
    for error in (await internal_topic_errors(cluster, topics, action)).values():
        raise error


async def internal_config_error(
    cluster: ClusterClient, topic: str, settings: Mapping[str, str | None]
) -> KafkaError | None:
    """Return an error if ``settings`` would break an internal topic, and otherwise None.

    In ``settings``, the value None represents a change that is not a plain SET, such as deleting
    the topic's override.
    """
    for name, value in settings.items():
        reason = _violation(topic, name, None if value is None else value.strip())
        if reason is not None and await _is_internal(cluster, topic):
            if topic == SCHEMAS_TOPIC:
                reason = tr("this value of %(name)s could lose or reject schemas", name=name)
            return _error(topic, reason, ErrorCode.INVALID_REQUEST)
    return None


async def _is_internal(cluster: ClusterClient, topic: str) -> bool:
    if topic != SCHEMAS_TOPIC:
        return topic in INTERNAL_TOPICS
    if cluster.has_registry:
        return True
    answers = await asyncio.gather(*(_runs_registry(cluster, n) for n in await cluster.brokers()))
    # If no broker tells us, a refusal does less harm than a deletion.
    return True in answers or False not in answers


async def _runs_registry(cluster: ClusterClient, broker: int) -> bool | None:
    """Return whether a broker runs the schema registry, or None if it is down or does not say."""
    resource = DescribeConfigsResource(
        resource_type=_BROKER_RESOURCE,
        resource_name=str(broker),
        configuration_keys=[SCHEMA_REGISTRY_SETTING],
    )
    request = DescribeConfigsRequest(resources=[resource])
    try:
        [result] = (await cluster.send(request, DescribeConfigsResponse, broker)).results
    except BrokerUnavailable, KafkaError:
        return None
    return None if result.error_code else any(each.value for each in result.configs)


def _violation(topic: str, name: str, value: str | None) -> str | None:
    if name == "cleanup.policy" and topic == SHARE_GROUP_STATE_TOPIC:
        if value != "delete":
            return tr(
                "cleanup.policy must be set to delete, because compaction would remove state that "
                "is still needed"
            )
    elif name == "cleanup.policy" and value != "compact":
        return tr(
            "cleanup.policy must be set to compact, because retention would delete state that is "
            "still needed"
        )
    if value is None:
        return None
    if name in ("retention.ms", "retention.bytes") and _number(value) != -1:
        return tr(
            "%(name)s does not apply, because the coordinators decide when this topic's records "
            "expire",
            name=name,
        )
    if name == "unclean.leader.election.enable" and value.lower() == "true":
        return tr("an unclean leader election would lose committed offsets or transactions")
    number = _number(value)
    if name in _MINIMUMS and number is not None and number < _MINIMUMS[name]:
        return tr(
            "%(name)s must be at least %(minimum)s for the coordinators to work",
            name=name,
            minimum=_MINIMUMS[name],
        )
    return None


def _number(text: str) -> int | None:
    try:
        return int(text)
    except ValueError:
        return None  # the broker reports it


def _error(topic: str, reason: str, code: ErrorCode) -> KafkaError:
    return KafkaError(
        code, tr("%(topic)s is an internal topic: %(reason)s", topic=topic, reason=reason)
    )
