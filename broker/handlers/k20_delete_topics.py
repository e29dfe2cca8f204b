"""DeleteTopics (20): delete topics. Served by the controller (KIP-4).

The response is sent when the deletion is complete; offline brokers delete their replicas later. If
``timeout_ms`` expires first, the error is REQUEST_TIMED_OUT but the deletion continues.

Versions:

* v1: The response has ``throttle_time_ms``.
* v2: The broker sends the response before it throttles the client (KIP-219).
* v3: Can return TOPIC_DELETION_DISABLED.
* v4: Uses the flexible encoding (KIP-482).
* v5: Adds error messages, and can return THROTTLING_QUOTA_EXCEEDED (KIP-599).
* v6: Topics can be identified by topic id (KIP-516).
"""

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit_in_steps
from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    is_allowed,
    would_allow,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k20_delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from kavka.protocol.schema import ZERO_UUID

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_DISABLED_SINCE: Final = 3
_THROTTLING_ERROR_SINCE: Final = 5


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: DeleteTopicsRequest
) -> DeleteTopicsResponse:
    if not broker.config.get_bool("delete.topic.enable"):
        known = request.version >= _DISABLED_SINCE
        code = ErrorCode.TOPIC_DELETION_DISABLED if known else ErrorCode.INVALID_REQUEST
        return error_response(code, body)
    results: list[DeletableTopicResult] = []
    by_name: dict[str, DeletableTopicResult] = {}
    may_delete_all = would_allow(broker, request, Operation.DELETE, Resource.CLUSTER, CLUSTER_NAME)
    duplicates: set[str] = set()
    occurrences = Counter((topic.name, topic.topic_id) for topic in _topics(body))
    for (given_name, topic_id), count in occurrences.items():
        result = DeletableTopicResult(name=given_name, topic_id=topic_id)
        try:
            name = _name(broker, given_name, topic_id, count)
        except KafkaError as error:
            result.error_code, result.error_message = error.code, error.message
        else:
            if name in by_name:
                duplicates.add(name)
                continue
            if may_delete_all or is_allowed(
                broker, request, Operation.DELETE, Resource.TOPIC, name
            ):
                by_name[name] = result
                result.name = name
                result.topic_id = broker.metadata.topic_id(name) or ZERO_UUID
            else:
                _deny(broker, request, result, name)
        results.append(result)
    for name in duplicates:
        duplicate = by_name.pop(name)
        duplicate.error_code = ErrorCode.INVALID_REQUEST
        duplicate.error_message = "The topic is given both by name and by id."
    permitted = list(by_name)
    if broker.quotas is not None:
        permitted = _permitted(broker, request, by_name)
    outcomes = await broker.controller.delete_topics(permitted, timeout_ms=body.timeout_ms)
    for name, outcome in outcomes.items():
        if outcome is not None:
            by_name[name].error_code = outcome.code
            by_name[name].error_message = outcome.message
    auditing = audit_in_steps(
        request,
        "DeleteTopics",
        (
            (f"Topic:{result.name or result.topic_id.hex()}", result.error_code)
            for result in results
        ),
    )
    await broker.scheduler.complete(auditing)
    return DeleteTopicsResponse(responses=results)


def _permitted(
    broker: "Broker", request: "Request", results: Mapping[str, DeletableTopicResult]
) -> list[str]:
    """Return the topics that the controller mutation quota allows to be deleted (KIP-599).

    For each other topic, the quota error is set in ``results``.
    """
    assert broker.quotas is not None
    strict = request.version >= _THROTTLING_ERROR_SINCE
    permit = broker.quotas.mutations(request, strict=strict)
    permitted: list[str] = []
    for name, result in results.items():
        topic = broker.metadata.topics.get(name)
        try:
            if permit is not None and topic is not None:
                permit(len(topic.partitions))
        except KafkaError as error:
            result.error_code, result.error_message = error.code, error.message
        else:
            permitted.append(name)
    return permitted


def _deny(broker: "Broker", request: "Request", result: DeletableTopicResult, name: str) -> None:
    """Set the error for a topic that the client is not authorized to delete.

    The topic's name and existence are revealed only if the client may describe it.
    """
    result.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if would_allow(broker, request, Operation.DESCRIBE, Resource.TOPIC, name):
        result.name = name
        if name not in broker.metadata.topics:
            result.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _topics(body: DeleteTopicsRequest) -> list[DeleteTopicState]:
    """Return the topics to delete. Versions before 6 list only names."""
    return body.topics or [DeleteTopicState(name=name) for name in body.topic_names]


def _name(broker: "Broker", name: str | None, topic_id: bytes, count: int) -> str:
    """Return the name of a topic that the request identifies by name or by topic id.

    ``count`` is how often the request lists the topic. Raises KafkaError for a duplicate, an
    unknown id, or an entry that does not have exactly one of name and id.
    """
    if name is None and topic_id == ZERO_UUID:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Neither topic name nor id were specified.")
    if name is not None and topic_id != ZERO_UUID:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, "Topic name and topic ID can not both be specified."
        )
    if count > 1:
        field = "id" if name is None else "name"
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Duplicate topic {field}.")
    if name is None:
        name = broker.metadata.topic_name(topic_id)
    if name is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "This server does not host this topic ID.")
    return name


def error_response(code: ErrorCode, body: DeleteTopicsRequest) -> DeleteTopicsResponse:
    return DeleteTopicsResponse(
        responses=[
            DeletableTopicResult(name=topic.name, topic_id=topic.topic_id, error_code=code)
            for topic in _topics(body)
        ]
    )
