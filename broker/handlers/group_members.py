"""Common handling of heartbeats (68, 76) and descriptions (69, 77) of consumer and share groups.

Both group types have the same assignments, epochs and permissions.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Protocol

from kavka.broker.groups.consumer.member import (
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    PartitionSet,
    by_topic,
)
from kavka.broker.groups.consumer.messages import HeartbeatOutcome
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    Operation,
    Resource,
    authorized_operations,
    denied_among,
    is_allowed,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k68_consumer_group_heartbeat as heartbeat
from kavka.protocol.messages import k69_consumer_group_describe as describe

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.protocol.messages.k76_share_group_heartbeat import ShareGroupHeartbeatResponse


class _DescribedGroup(Protocol):
    error_code: int
    error_message: str | None
    group_id: str
    authorized_operations: int


def heartbeat_denial(
    broker: "Broker", request: "Request", group_id: str, topics: Iterable[str] | None
) -> ErrorCode | None:
    """Return the error for a client that may not join the group or subscribe to the topics."""
    if not is_allowed(broker, request, Operation.READ, Resource.GROUP, group_id):
        return ErrorCode.GROUP_AUTHORIZATION_FAILED
    if denied_among(broker, request, Operation.DESCRIBE, Resource.TOPIC, topics or ()):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return None


def heartbeat_response[
    ResponseT: "heartbeat.ConsumerGroupHeartbeatResponse | ShareGroupHeartbeatResponse"
](
    response_class: type[ResponseT], outcome: HeartbeatOutcome, interval_ms: Callable[[int], int]
) -> ResponseT:
    """Return a heartbeat's response. ``interval_ms`` is called with the epoch of a member."""
    response, reply = response_class(), outcome.reply
    if reply is None:
        response.error_code, response.error_message = outcome.error, outcome.message
        return response
    response.member_id, response.member_epoch = reply.member_id, reply.epoch
    if reply.epoch not in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH):
        response.heartbeat_interval_ms = interval_ms(reply.epoch)
    if reply.assigned is not None:
        response.assignment = heartbeat.Assignment(
            topic_partitions=[
                heartbeat.TopicPartitions(topic_id=topic_id, partitions=partitions)
                for topic_id, partitions in by_topic(reply.assigned).items()
            ]
        )
    return response


def describe_each[GroupT: _DescribedGroup](
    broker: "Broker",
    request: "Request",
    group_ids: Iterable[str],
    group_class: type[GroupT],
    describe_one: "Callable[[Broker, Request, str], SlicedWork[GroupT]]",
    *,
    with_operations: bool,
) -> SlicedWork[list[GroupT]]:
    """Authorize and describe each group. A KafkaError from ``describe_one`` fails only its own."""
    groups = []
    for group_id in dict.fromkeys(group_ids):
        try:
            if not is_allowed(broker, request, Operation.DESCRIBE, Resource.GROUP, group_id):
                raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
            group = yield from describe_one(broker, request, group_id)
            if with_operations:
                group.authorized_operations = authorized_operations(
                    broker, request, Resource.GROUP, group_id
                )
        except KafkaError as error:
            group = group_class()
            group.group_id = group_id
            group.error_code, group.error_message = error.code, error.message
        groups.append(group)
        yield
    return groups


def require_visible_topics(broker: "Broker", request: "Request", topics: Iterable[str]) -> None:
    """Raise unless the client may describe ``topics``, whose names a group's members reveal."""
    if denied_among(broker, request, Operation.DESCRIBE, Resource.TOPIC, topics):
        raise KafkaError(
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            "The described group uses topics that the client is not authorized to describe.",
        )


def described_assignment(broker: "Broker", partitions: PartitionSet) -> describe.Assignment:
    """Return an assignment with topic names, leaving out deleted topics."""
    return describe.Assignment(
        topic_partitions=[
            describe.TopicPartitions(topic_id=topic_id, topic_name=name, partitions=indexes)
            for topic_id, indexes in by_topic(partitions).items()
            if (name := broker.metadata.topic_name(topic_id)) is not None
        ]
    )
