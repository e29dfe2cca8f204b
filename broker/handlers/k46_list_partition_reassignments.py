"""ListPartitionReassignments (46): list the reassignments in progress (KIP-455). v0 only.

Served by the controller. Partitions that are not being reassigned are omitted, even if the request
names them.
"""

from typing import TYPE_CHECKING

from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k46_list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: ListPartitionReassignmentsRequest
) -> ListPartitionReassignmentsResponse:
    require_cluster(broker, request, Operation.DESCRIBE)
    requested = None
    if body.topics is not None:
        requested = [
            TopicPartition(topic.name, index)
            for topic in body.topics
            for index in topic.partition_indexes
        ]
    topics: dict[str, OngoingTopicReassignment] = {}
    controller = broker.controller
    if broker.store_monitor is None or await broker.store_monitor.probe():
        reassignments = await controller.list_reassignments(requested, timeout_ms=body.timeout_ms)
    else:  # the controller's event queue may be waiting for ZooKeeper
        reassignments = controller.cached_reassignments(requested)
    for reassignment in reassignments:
        name, index = reassignment.partition
        topic = topics.get(name)
        if topic is None:
            topic = topics[name] = OngoingTopicReassignment(name=name, partitions=[])
        topic.partitions.append(
            OngoingPartitionReassignment(
                partition_index=index,
                replicas=list(reassignment.replicas),
                adding_replicas=list(reassignment.adding),
                removing_replicas=list(reassignment.removing),
            )
        )
    return ListPartitionReassignmentsResponse(topics=list(topics.values()))


def error_response(
    code: ErrorCode, body: ListPartitionReassignmentsRequest
) -> ListPartitionReassignmentsResponse:
    return ListPartitionReassignmentsResponse(error_code=code)
