"""OffsetFetch (9): fetch a group's committed offsets.

Versions:

* v0: Reads the offsets from the metadata store.
* v1: Reads the offsets from ``__consumer_offsets``.
* v2: A null topic list requests all topics. The response has a top-level error code.
* v3: The response has ``throttle_time_ms``.
* v4: The broker sends the response before it throttles the client (KIP-219).
* v5: The response has the leader epoch of each offset.
* v6: Uses the flexible encoding (KIP-482).
* v7: Adds ``require_stable`` (KIP-447).
* v8: Can fetch the offsets of several groups.
* v9: Adds the member id and epoch, for groups that use the consumer protocol (KIP-848).
* v10: Identifies topics by id instead of by name.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from kavka.broker.groups.offset_manager import FetchedOffset
from kavka.broker.groups.offsets import zookeeper
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    Operation,
    Resource,
    denied_among,
    is_allowed,
    would_allow,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k09_offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_NO_OFFSET = CommittedOffset(offset=-1)  # returned for a partition without a committed offset
_FIRST_WITH_ERROR_CODE = 2
_FIRST_WITH_GROUPS = 8
_FIRST_WITH_MEMBERS = 9
_FIRST_WITH_TOPIC_IDS = 10


def handle(
    broker: "Broker", request: "Request", body: OffsetFetchRequest
) -> SlicedWork[OffsetFetchResponse | Pending]:
    if request.version >= _FIRST_WITH_GROUPS:
        response = OffsetFetchResponse()
        for group in _distinct(body.groups):
            response.groups.append((yield from _group(broker, request, group, body.require_stable)))
            yield
        return response
    requested = _requested_partitions(body.topics)
    offsets: list[FetchedOffset] = []
    error = ErrorCode.GROUP_AUTHORIZATION_FAILED
    if _may_describe(broker, request, body.group_id):
        if request.version == 0:
            denied = _denied(broker, request, requested)
            return respond_in_task(broker, _read_store(broker, body, denied))
        error, offsets = _fetch(broker, request, body.group_id, requested, body.require_stable)
    if error is not ErrorCode.NONE and request.version < _FIRST_WITH_ERROR_CODE:
        # These versions have no top-level error code, so set it on every partition.
        offsets = [FetchedOffset(partition, None, error) for partition in requested or ()]
    return OffsetFetchResponse(error_code=error, topics=(yield from _topics(offsets)))


def _may_describe(broker: "Broker", request: "Request", group_id: str) -> bool:
    return is_allowed(broker, request, Operation.DESCRIBE, Resource.GROUP, group_id)


def _denied(
    broker: "Broker", request: "Request", requested: list[TopicPartition] | None
) -> frozenset[str]:
    topics = (partition.topic for partition in requested or ())
    return denied_among(broker, request, Operation.DESCRIBE, Resource.TOPIC, topics)


def _fetch(
    broker: "Broker",
    request: "Request",
    group_id: str,
    requested: list[TopicPartition] | None,
    require_stable: bool,
) -> tuple[ErrorCode, list[FetchedOffset]]:
    """Return the group-level error and the group's offsets, filtered by topic authorization."""
    if broker.authorizer is None:
        return broker.groups.offsets.fetch(group_id, requested, require_stable)
    denied = _denied(broker, request, requested)
    authorized = (
        None if requested is None else [each for each in requested if each.topic not in denied]
    )
    error, offsets = broker.groups.offsets.fetch(group_id, authorized, require_stable)
    if error is not ErrorCode.NONE:
        return error, offsets
    if requested is None:
        describe, topic = Operation.DESCRIBE, Resource.TOPIC
        return error, [
            each
            for each in offsets
            if would_allow(broker, request, describe, topic, each.partition.topic)
        ]
    unauthorized = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    offsets.extend(
        FetchedOffset(each, None, unauthorized) for each in requested if each.topic in denied
    )
    return error, offsets


def _distinct(groups: list[OffsetFetchRequestGroup]) -> Iterable[OffsetFetchRequestGroup]:
    """Yield the groups, skipping repeated requests for all offsets of the same group.

    This keeps a small request from causing a huge response.
    """
    seen: set[str] = set()
    for group in groups:
        if group.topics is None:
            if group.group_id in seen:
                continue
            seen.add(group.group_id)
        yield group


def _requested_partitions(
    topics: "Iterable[OffsetFetchRequestTopic | OffsetFetchRequestTopics] | None",
) -> list[TopicPartition] | None:
    if topics is None:
        return None
    return [
        TopicPartition(topic.name, index) for topic in topics for index in topic.partition_indexes
    ]


def _group(
    broker: "Broker", request: "Request", group: OffsetFetchRequestGroup, require_stable: bool
) -> SlicedWork[OffsetFetchResponseGroup]:
    group_id = group.group_id
    if not _may_describe(broker, request, group_id):
        unauthorized = ErrorCode.GROUP_AUTHORIZATION_FAILED
        return OffsetFetchResponseGroup(group_id=group_id, error_code=unauthorized)
    if request.version >= _FIRST_WITH_MEMBERS:
        stale = broker.groups.offsets.may_fetch(group_id, group.member_id, group.member_epoch)
        if stale is not ErrorCode.NONE:
            return OffsetFetchResponseGroup(group_id=group_id, error_code=stale)
    if request.version >= _FIRST_WITH_TOPIC_IDS:
        return (yield from _group_by_id(broker, request, group, require_stable))
    error, offsets = _fetch(
        broker, request, group_id, _requested_partitions(group.topics), require_stable
    )
    result = OffsetFetchResponseGroup(group_id=group.group_id, error_code=error)
    topics: dict[str, OffsetFetchResponseTopics] = {}
    for partition, value, code in offsets:
        topic = topics.get(partition.topic)
        if topic is None:
            topic = topics[partition.topic] = OffsetFetchResponseTopics(name=partition.topic)
            result.topics.append(topic)
        topic.partitions.append(_partition_result(partition.partition, value, code))
        yield
    return result


def _group_by_id(
    broker: "Broker", request: "Request", group: OffsetFetchRequestGroup, require_stable: bool
) -> SlicedWork[OffsetFetchResponseGroup]:
    """Fetch a group's offsets for a request that identifies topics by id.

    Unlike in Kafka, an offset with another id usually counts. The coordinator removes the offsets
    of deleted topics, so this topic got a new id when its metadata was rebuilt.
    """
    metadata = broker.metadata
    known_topics = metadata.topics  # a snapshot, since the metadata may change between time slices
    for each in group.topics or ():
        each.name = metadata.topic_name(each.topic_id) or ""
    known = None if group.topics is None else [each for each in group.topics if each.name]
    error, offsets = _fetch(
        broker, request, group.group_id, _requested_partitions(known), require_stable
    )
    if error is not ErrorCode.NONE:
        return OffsetFetchResponseGroup(group_id=group.group_id, error_code=error)
    results: defaultdict[bytes, list[OffsetFetchResponsePartitions]] = defaultdict(list)
    for (name, index), value, code in offsets:
        topic_id = known_topics[name].topic_id if name in known_topics else ZERO_UUID
        outdated = value is not None and value.needs_same_id and value.topic_id != topic_id
        if topic_id != ZERO_UUID and not (outdated and known is None):
            results[topic_id].append(_partition_result(index, None if outdated else value, code))
        yield
    for each in group.topics or ():
        if not each.name:
            for index in each.partition_indexes:
                unknown = _partition_result(index, None, ErrorCode.UNKNOWN_TOPIC_ID)
                results[each.topic_id].append(unknown)
                yield
    topics = [
        OffsetFetchResponseTopics(topic_id=topic_id, partitions=partitions)
        for topic_id, partitions in results.items()
    ]
    return OffsetFetchResponseGroup(group_id=group.group_id, topics=topics)


def _partition_result(
    index: int, value: CommittedOffset | None, code: ErrorCode
) -> OffsetFetchResponsePartitions:
    value = value or _NO_OFFSET
    return OffsetFetchResponsePartitions(
        partition_index=index,
        committed_offset=value.offset,
        committed_leader_epoch=value.leader_epoch,
        metadata=value.metadata,
        error_code=code,
    )


def _topics(offsets: Iterable[FetchedOffset]) -> SlicedWork[list[OffsetFetchResponseTopic]]:
    topics: dict[str, OffsetFetchResponseTopic] = {}
    for partition, value, code in offsets:
        topic = topics.get(partition.topic)
        if topic is None:
            topic = topics[partition.topic] = OffsetFetchResponseTopic(name=partition.topic)
        value = value or _NO_OFFSET
        topic.partitions.append(
            OffsetFetchResponsePartition(
                partition_index=partition.partition,
                committed_offset=value.offset,
                committed_leader_epoch=value.leader_epoch,
                metadata=value.metadata,
                error_code=code,
            )
        )
        yield
    return list(topics.values())


async def _read_store(
    broker: "Broker", body: OffsetFetchRequest, denied: frozenset[str]
) -> OffsetFetchResponse:
    offsets = []
    for partition in dict.fromkeys(_requested_partitions(body.topics) or ()):
        value: CommittedOffset | None = None
        code = ErrorCode.NONE
        if partition.topic in denied:
            offsets.append(FetchedOffset(partition, None, ErrorCode.TOPIC_AUTHORIZATION_FAILED))
            continue
        try:
            if broker.metadata.has_partition(*partition):
                offset = await zookeeper.read(broker.store, body.group_id, partition)
                value = None if offset is None else CommittedOffset(offset)
            if value is None:
                # v0 clients interpret this error as "no committed offset".
                code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        except KafkaError as error:
            code = error.code
        offsets.append(FetchedOffset(partition, value, code))
    return OffsetFetchResponse(topics=await broker.scheduler.complete(_topics(offsets)))
