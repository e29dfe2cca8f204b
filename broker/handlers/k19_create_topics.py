"""CreateTopics (19): create topics. Served by the controller (KIP-4).

As in Kafka 2.4 and later, a partition count or replication factor of -1 selects the broker's
default in every version (KIP-464). The response is sent when every partition has a leader. If
``timeout_ms`` expires first, the error is REQUEST_TIMED_OUT but the topic is still created.

Versions:

* v1: Adds ``validate_only`` and error messages.
* v2: The response has ``throttle_time_ms``.
* v3: The broker sends the response before it throttles the client (KIP-219).
* v4: Has the same fields as v3.
* v5: Uses the flexible encoding. The response has the partition count, replication factor and
  configs of each topic (KIP-525).
* v6: Can return THROTTLING_QUOTA_EXCEEDED (KIP-599).
* v7: The response has topic ids (KIP-516).
"""

from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit_in_steps
from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    denied_among,
    would_allow,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.replication.controller.operations import CreatedTopic, NewTopic
from kavka.runtime.time_slicing import iterate_in_slices

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_CONFIGS_SINCE: Final = 5
_THROTTLING_ERROR_SINCE: Final = 6


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: CreateTopicsRequest
) -> CreateTopicsResponse:
    occurrences = Counter(topic.name for topic in body.topics)
    denied = _denied(broker, request, occurrences)
    results: dict[str, CreatableTopicResult] = {}
    new_topics: dict[str, NewTopic] = {}
    for topic in body.topics:
        if occurrences[topic.name] > 1:
            results[topic.name] = CreatableTopicResult(
                name=topic.name,
                error_code=ErrorCode.INVALID_REQUEST,
                error_message="Duplicate topic name.",
            )
            continue
        if topic.name in denied:
            results[topic.name] = CreatableTopicResult(
                name=topic.name,
                error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED,
                error_message="Authorization failed.",
            )
            continue
        new_topics[topic.name] = _new_topic(topic)
    permit = None
    if broker.quotas is not None:
        strict = request.version >= _THROTTLING_ERROR_SINCE
        permit = broker.quotas.mutations(request, strict=strict)
    created = await broker.controller.create_topics(
        list(new_topics.values()),
        timeout_ms=body.timeout_ms,
        validate_only=body.validate_only,
        permit=permit,
    )
    async for outcome in iterate_in_slices(created, 1):
        results[outcome.name] = _result(broker, request, outcome)
    topics = [results[name] for name in occurrences]
    if not body.validate_only:
        outcomes = ((f"Topic:{topic.name}", topic.error_code) for topic in topics)
        auditing = audit_in_steps(request, "CreateTopics", outcomes)
        await broker.scheduler.complete(auditing)
    return CreateTopicsResponse(topics=topics)


def _denied(broker: "Broker", request: "Request", names: Iterable[str]) -> frozenset[str]:
    """Return the topics in ``names`` that the client is not authorized to create."""
    create = Operation.CREATE
    if would_allow(broker, request, create, Resource.CLUSTER, CLUSTER_NAME):
        return frozenset()
    return denied_among(broker, request, create, Resource.TOPIC, names)


def _new_topic(topic: CreatableTopic) -> NewTopic:
    assignment = {each.partition_index: each.broker_ids for each in topic.assignments}
    if len(assignment) < len(topic.assignments):
        assignment = {}  # duplicate partition: rejected like a gap, after the other checks
    return NewTopic(
        topic.name,
        topic.num_partitions,
        topic.replication_factor,
        assignment if topic.assignments else None,
        {config.name: config.value for config in topic.configs},
    )


def _result(broker: "Broker", request: "Request", outcome: CreatedTopic) -> CreatableTopicResult:
    error = outcome.error
    if error is not None:
        return CreatableTopicResult(
            name=outcome.name,
            error_code=error.code,
            error_message=error.message,
            topic_id=outcome.topic_id,
        )
    name = outcome.name
    describe_configs = Operation.DESCRIBE_CONFIGS
    if not would_allow(broker, request, describe_configs, Resource.TOPIC, name):
        return CreatableTopicResult(
            name=name,
            topic_id=outcome.topic_id,
            topic_config_error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            configs=None,
        )
    result = CreatableTopicResult(
        name=name,
        topic_id=outcome.topic_id,
        num_partitions=outcome.partitions,
        replication_factor=outcome.replication_factor,
    )
    if request.version >= _CONFIGS_SINCE:
        result.configs = [
            CreatableTopicConfigs(
                name=entry.name,
                value=entry.value,
                read_only=entry.read_only,
                config_source=entry.source,
                is_sensitive=entry.sensitive,
            )
            for entry in broker.config_describer.topic_entries(
                outcome.configs, outcome.replication_factor
            )
        ]
    return result


def error_response(code: ErrorCode, body: CreateTopicsRequest) -> CreateTopicsResponse:
    return CreateTopicsResponse(
        topics=[CreatableTopicResult(name=topic.name, error_code=code) for topic in body.topics]
    )
