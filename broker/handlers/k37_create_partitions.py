"""CreatePartitions (37): add partitions to topics. Served by the controller (KIP-195).

The response is sent when every new partition has a leader, or with REQUEST_TIMED_OUT after
``timeout_ms``.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
* v3: Can return THROTTLING_QUOTA_EXCEEDED (KIP-599).
"""

from collections import Counter
from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit_each
from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security.authorization import Operation, Resource, denied_among
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k37_create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopicResult,
)
from kavka.replication.controller.operations import NewPartitions

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_THROTTLING_ERROR_SINCE: Final = 3


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: CreatePartitionsRequest
) -> CreatePartitionsResponse:
    occurrences = Counter(topic.name for topic in body.topics)
    denied = denied_among(broker, request, Operation.ALTER, Resource.TOPIC, occurrences)
    new_partitions = [
        NewPartitions(
            topic.name,
            topic.count,
            None
            if topic.assignments is None
            else [assignment.broker_ids for assignment in topic.assignments],
        )
        for topic in body.topics
        if occurrences[topic.name] == 1 and topic.name not in denied
    ]
    permit = None
    if broker.quotas is not None:
        strict = request.version >= _THROTTLING_ERROR_SINCE
        permit = broker.quotas.mutations(request, strict=strict)
    outcomes = await broker.controller.create_partitions(
        new_partitions,
        timeout_ms=body.timeout_ms,
        validate_only=body.validate_only,
        permit=permit,
    )
    results: list[CreatePartitionsTopicResult] = []
    for name, count in occurrences.items():
        result = CreatePartitionsTopicResult(name=name)
        if count > 1:
            result.error_code = ErrorCode.INVALID_REQUEST
            result.error_message = "Duplicate topic name."
        elif name in denied:
            result.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            result.error_message = "The topic authorization is failed."
        else:
            error = outcomes[name]
            if error is not None:
                result.error_code, result.error_message = error.code, error.message
        results.append(result)
    if not body.validate_only:
        audit_entries = ((f"Topic:{result.name}", result.error_code) for result in results)
        audit_each(request, "CreatePartitions", audit_entries)
    return CreatePartitionsResponse(results=results)


def error_response(code: ErrorCode, body: CreatePartitionsRequest) -> CreatePartitionsResponse:
    return CreatePartitionsResponse(
        results=[
            CreatePartitionsTopicResult(name=topic.name, error_code=code) for topic in body.topics
        ]
    )
