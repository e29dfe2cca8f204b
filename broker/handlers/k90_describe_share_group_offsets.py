"""DescribeShareGroupOffsets (90): the start offsets and lag of share groups (KIP-932).

Versions:

* v1: Returns the lag (KIP-1226).

A null topic list means all partitions that the group has state for. A partition without state,
including one that does not exist, has start offset -1 and no error.
"""

import asyncio
from typing import TYPE_CHECKING

from kavka.broker.groups.share_lag import ShareOffset
from kavka.broker.security.authorization import (
    Operation,
    Resource,
    denied_among,
    is_allowed,
    would_allow,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k90_describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    RequestGroup,
    ResponseGroup,
    ResponsePartition,
    ResponseTopic,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.runtime.time_slicing import iterate_timed

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: DescribeShareGroupOffsetsRequest
) -> DescribeShareGroupOffsetsResponse:
    response = DescribeShareGroupOffsetsResponse()
    # A repeated group gets one result, so that a small request cannot cause a huge response.
    for group in {group.group_id: group for group in body.groups}.values():
        result = ResponseGroup(group_id=group.group_id)
        try:
            result.topics = await _describe(broker, request, group)
        except KafkaError as error:
            result.error_code, result.error_message = error.code, error.message
        response.groups.append(result)
        await asyncio.sleep(0)
    return response


async def _describe(
    broker: "Broker", request: "Request", group: RequestGroup
) -> list[ResponseTopic]:
    if not is_allowed(broker, request, Operation.DESCRIBE, Resource.GROUP, group.group_id):
        raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    reader = broker.groups.shares.offsets
    requested: dict[str, list[int]] = {}
    if group.topics is None:
        for name, indexes in reader.initialized(group.group_id).items():
            if would_allow(broker, request, Operation.DESCRIBE, Resource.TOPIC, name):
                requested[name] = indexes
    for topic in group.topics or ():
        requested.setdefault(topic.topic_name, []).extend(topic.partitions)
    denied = denied_among(broker, request, Operation.DESCRIBE, Resource.TOPIC, requested)
    offsets = await reader.read(
        group.group_id, {name: indexes for name, indexes in requested.items() if name not in denied}
    )
    topics = []
    async for name, indexes in iterate_timed(requested.items(), broker.clock.monotonic):
        topic_id, absent = broker.metadata.topic_id(name) or ZERO_UUID, ShareOffset()
        if name in denied:
            topic_id = ZERO_UUID
            absent = ShareOffset(error=KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED))
        partitions = [
            _partition(index, offsets.get(TopicPartition(name, index), absent)) for index in indexes
        ]
        topics.append(ResponseTopic(topic_name=name, topic_id=topic_id, partitions=partitions))
    return topics


def _partition(index: int, offset: ShareOffset) -> ResponsePartition:
    result = ResponsePartition(
        partition_index=index,
        start_offset=offset.start_offset,
        leader_epoch=offset.leader_epoch,
        lag=offset.lag,
    )
    if offset.error is not None:
        result.error_code, result.error_message = offset.error.code, offset.error.message
    return result
