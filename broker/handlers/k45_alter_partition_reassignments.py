"""AlterPartitionReassignments (45): start or cancel partition reassignments (KIP-455).

Served by the controller. The response does not wait for the reassignments to complete.

Versions:

* v0: Uses the flexible encoding (KIP-482).
* v1: The request can forbid changing the replication factor (KIP-860).
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit_each
from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k45_alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: AlterPartitionReassignmentsRequest
) -> AlterPartitionReassignmentsResponse:
    require_cluster(broker, request, Operation.ALTER)
    targets = {
        TopicPartition(topic.name, partition.partition_index): partition.replicas
        for topic in body.topics
        for partition in topic.partitions
    }
    outcomes = await broker.controller.alter_reassignments(
        targets, timeout_ms=body.timeout_ms, keep_factor=not body.allow_replication_factor_change
    )
    audit_entries = (
        (f"Topic:{tp.topic}-{tp.partition}", ErrorCode.NONE if error is None else error.code)
        for tp, error in outcomes.items()
    )
    audit_each(request, "AlterPartitionReassignments", audit_entries)
    topics: dict[str, ReassignableTopicResponse] = {}
    for tp, error in outcomes.items():
        topic = topics.get(tp.topic)
        if topic is None:
            topic = topics[tp.topic] = ReassignableTopicResponse(name=tp.topic, partitions=[])
        result = ReassignablePartitionResponse(partition_index=tp.partition)
        if error is not None:
            result.error_code, result.error_message = error.code, error.message
        topic.partitions.append(result)
    return AlterPartitionReassignmentsResponse(
        allow_replication_factor_change=body.allow_replication_factor_change,
        responses=list(topics.values()),
    )


def error_response(
    code: ErrorCode, body: AlterPartitionReassignmentsRequest
) -> AlterPartitionReassignmentsResponse:
    # Java's client reports the error only for the partitions that the response lists.
    topics = [
        ReassignableTopicResponse(
            name=topic.name,
            partitions=[
                ReassignablePartitionResponse(partition_index=each.partition_index, error_code=code)
                for each in topic.partitions
            ],
        )
        for topic in body.topics
    ]
    return AlterPartitionReassignmentsResponse(error_code=code, responses=topics)
