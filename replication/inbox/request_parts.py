"""Splitting of large LeaderAndIsr and StopReplica requests, to keep the event loop responsive.

Creating or deleting a log takes a fraction of a millisecond, but a topic may have thousands of
partitions. Client requests are served between the parts.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeGuard

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.messages.k05_stop_replica import StopReplicaRequest, StopReplicaResponse
from kavka.replication.controller.channels import BrokerChannel, ControlRequest, ControlResponse

PARTITIONS_AT_ONCE: Final = 5  # about 2 ms of work

type _Large = LeaderAndIsrRequest | StopReplicaRequest


def is_large(request: ControlRequest) -> TypeGuard[_Large]:
    """Return whether a controller request has so many partitions that it should be split.

    UpdateMetadata is never split, because clients must not see half a topic.
    """
    return isinstance(request, LeaderAndIsrRequest | StopReplicaRequest) and (
        sum(len(topic.partition_states) for topic in request.topic_states) > PARTITIONS_AT_ONCE
    )


async def send_in_parts(
    channel: BrokerChannel,
    request: _Large,
    on_response: Callable[[ControlResponse], None],
) -> None:
    """Send a large request to ``channel`` as several small requests, in order.

    When all of them have a response, call ``on_response`` once with the merged response.
    """
    parts: list[_Large] = []
    responses: list[ControlResponse] = []
    all_sent = False

    def respond(response: ControlResponse) -> None:
        responses.append(response)
        respond_if_complete()

    def respond_if_complete() -> None:
        if all_sent and len(responses) == len(parts):
            on_response(_joined(parts, responses))

    for part in _parts_of(request):
        parts.append(part)
        channel.send(part, respond)
        await asyncio.sleep(0)
    all_sent = True
    respond_if_complete()


def _parts_of(request: _Large) -> Iterator[_Large]:
    """Yield copies of the request, each with a few partitions of one topic."""
    from copy import copy  # imported late: nothing else in the broker needs it

    for topic in request.topic_states:
        for start in range(0, max(len(topic.partition_states), 1), PARTITIONS_AT_ONCE):
            chunk: Any = copy(topic)
            chunk.partition_states = topic.partition_states[start : start + PARTITIONS_AT_ONCE]
            part = copy(request)
            part.topic_states = [chunk]
            yield part


def _joined(parts: Sequence[_Large], responses: Sequence[ControlResponse]) -> ControlResponse:
    """Merge the responses to the parts of a split request into one response.

    A top-level error in any part becomes the error of the whole request.
    """
    for response in responses:
        if response.error_code != ErrorCode.NONE:
            return response
    if isinstance(responses[0], StopReplicaResponse):
        stopped = [each for each in responses if isinstance(each, StopReplicaResponse)]
        return StopReplicaResponse(
            partition_errors=[error for each in stopped for error in each.partition_errors]
        )
    joined = LeaderAndIsrResponse()
    topic = None
    for part, response in zip(parts, responses, strict=True):
        assert isinstance(response, LeaderAndIsrResponse)
        joined.partition_errors += response.partition_errors
        if part.topic_states[0].topic_name == topic:
            joined.topics[-1].partition_errors += response.topics[0].partition_errors
        else:
            joined.topics += response.topics
        topic = part.topic_states[0].topic_name
    return joined
