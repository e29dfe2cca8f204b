"""DescribeTopicPartitions (75): describe topics in pages, with eligible leader replicas (KIP-966).

v0 only. Topics are sorted by name, and a page starts at the client's cursor. A topic that the
client may not describe gets TOPIC_AUTHORIZATION_FAILED if it was requested by name, and is omitted
from a request for all topics.
"""

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from kavka.broker.handlers.metadata_cache import offline_replicas, reachable_brokers
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    Operation,
    Resource,
    authorized_operations,
    denied_among,
    would_allow,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k75_describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
)
from kavka.protocol.topics import INTERNAL_TOPICS, NO_LEADER, topic_name_problem

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.replication.metadata import PartitionState

PARTITIONS_MAX: Final = 2_000  # per response; Kafka's max.request.partition.size.limit


def handle(
    broker: "Broker", request: "Request", body: DescribeTopicPartitionsRequest
) -> SlicedWork[DescribeTopicPartitionsResponse]:
    names = _names_from_cursor(broker, body)
    denied: frozenset[str] = frozenset()
    if body.topics:
        denied = denied_among(broker, request, Operation.DESCRIBE, Resource.TOPIC, names)
        names = [name for name in names if name not in denied]
    response = yield from _page(broker, request, body, names)
    response.topics.extend(
        _failed(name, ErrorCode.TOPIC_AUTHORIZATION_FAILED) for name in sorted(denied)
    )
    return response


def _names_from_cursor(broker: "Broker", body: DescribeTopicPartitionsRequest) -> list[str]:
    """Return the sorted names of the topics still to describe. Raises INVALID_REQUEST."""
    requested = {topic.name for topic in body.topics}
    names = sorted(requested or broker.metadata.topics)
    cursor = body.cursor
    if cursor is None:
        return names
    if requested and cursor.topic_name not in requested:
        _reject(f"the cursor's topic {cursor.topic_name} is not among the requested topics")
    if cursor.partition_index < 0:
        _reject(f"the cursor's partition index {cursor.partition_index} is negative")
    return names[bisect_left(names, cursor.topic_name) :]


def _page(
    broker: "Broker", request: "Request", body: DescribeTopicPartitionsRequest, names: list[str]
) -> SlicedWork[DescribeTopicPartitionsResponse]:
    """Describe the first of ``names`` that the client may see, until the page is full."""
    topics = broker.metadata.topics
    cursor = body.cursor
    lists_all = not body.topics
    response = DescribeTopicPartitionsResponse()
    reachable = reachable_brokers(broker.metadata, request.listener)
    remaining = max(min(PARTITIONS_MAX, body.response_partition_limit), 1)
    for name in names:
        yield
        if lists_all and not would_allow(broker, request, Operation.DESCRIBE, Resource.TOPIC, name):
            continue
        if not remaining:
            response.next_cursor = Cursor(topic_name=name)
            break
        topic = topics.get(name)
        operations = authorized_operations(broker, request, Resource.TOPIC, name)
        if topic is None:
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if topic_name_problem(name) is not None:
                code = ErrorCode.INVALID_TOPIC_EXCEPTION
            response.topics.append(_failed(name, code))
            response.topics[-1].topic_authorized_operations = operations
            continue
        first = 0
        if cursor is not None and name == cursor.topic_name:
            first = cursor.partition_index
        result = DescribeTopicPartitionsResponseTopic(
            name=name,
            topic_id=topic.topic_id,
            is_internal=name in INTERNAL_TOPICS,
            topic_authorized_operations=operations,
        )
        response.topics.append(result)
        indexes = sorted(index for index in topic.partitions if index >= first)
        for index in indexes[:remaining]:
            result.partitions.append(_partition(index, topic.partitions[index], reachable))
            yield
        if len(indexes) > remaining:
            response.next_cursor = Cursor(topic_name=name, partition_index=indexes[remaining])
            break
        remaining -= len(indexes)
    return response


def _partition(
    index: int, state: "PartitionState", reachable: set[int]
) -> DescribeTopicPartitionsResponsePartition:
    """Describe a partition. Unlike in Metadata, a missing leader is not an error."""
    return DescribeTopicPartitionsResponsePartition(
        partition_index=index,
        leader_id=state.leader if state.leader in reachable else NO_LEADER,
        leader_epoch=state.leader_epoch,
        replica_nodes=list(state.replicas),
        isr_nodes=list(state.isr),
        eligible_leader_replicas=list(state.eligible),
        last_known_elr=[],  # the last ISR member stays in the ISR even while it is offline
        offline_replicas=offline_replicas(state, reachable),
    )


def _failed(name: str, code: ErrorCode) -> DescribeTopicPartitionsResponseTopic:
    return DescribeTopicPartitionsResponseTopic(
        error_code=code, name=name, is_internal=name in INTERNAL_TOPICS
    )


def _reject(reason: str) -> None:
    raise KafkaError(ErrorCode.INVALID_REQUEST, reason)


def error_response(
    code: ErrorCode, body: DescribeTopicPartitionsRequest
) -> DescribeTopicPartitionsResponse:
    return DescribeTopicPartitionsResponse(
        topics=[_failed(topic.name, code) for topic in body.topics]
    )
