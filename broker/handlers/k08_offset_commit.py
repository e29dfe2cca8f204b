"""OffsetCommit (8): commit a group's offsets.

Versions:

* v0: Offsets are stored in the metadata store.
* v1: Offsets are stored in ``__consumer_offsets``. Adds the generation, member id and timestamps.
* v2: Replaces the timestamps with a retention time.
* v3: The response has ``throttle_time_ms``.
* v4: The broker sends the response before it throttles the client (KIP-219).
* v5: Removes the retention time (KIP-211).
* v6: Adds the leader epoch (KIP-320).
* v7: Adds the group instance id of static members (KIP-345).
* v8: Uses the flexible encoding (KIP-482).
* v9: Can return the errors of the consumer protocol (KIP-848).
* v10: Identifies topics by id instead of by name.

The topic id is stored in a record header. Only v10 also stores it in the value, so Kafka 2.3 can
read the commits of older versions.

A commit of up to 1,000 partitions is atomic, even across a crash. Larger commits are written in
chunks of that size so that they do not block the event loop.
"""

from typing import TYPE_CHECKING

from kavka.broker.groups.commit_topics import without_deleted
from kavka.broker.groups.offset_manager import CommitParams, PartitionErrors
from kavka.broker.groups.offsets import zookeeper
from kavka.broker.groups.offsets.committed import NO_EXPIRY, CommittedOffset
from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, denied_among, is_allowed
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_FIRST_WITH_EPOCHS = 9
_FIRST_WITH_TOPIC_IDS = 10
_DEFAULT = -1  # the current time as a timestamp, or the broker's default retention
_NEVER = 2**63 - 1  # the latest expire timestamp that a record can hold
_OFFSETS_PER_CHUNK = 1_000  # about 10 ms of work


def handle(
    broker: "Broker", request: "Request", body: OffsetCommitRequest
) -> SlicedWork[OffsetCommitResponse | Pending]:
    if not is_allowed(broker, request, Operation.READ, Resource.GROUP, body.group_id):
        code = ErrorCode.GROUP_AUTHORIZATION_FAILED
        return _response(body, {partition: code for partition, _, _ in _partitions(body)})
    by_id = request.version >= _FIRST_WITH_TOPIC_IDS
    if by_id:
        for topic in body.topics:
            topic.name = broker.metadata.topic_name(topic.topic_id) or ""
    names = (topic.name for topic in body.topics if topic.name or not by_id)
    denied = denied_among(broker, request, Operation.READ, Resource.TOPIC, names)
    results: PartitionErrors = {}
    if request.version == 0:
        return respond_in_task(broker, _commit_to_store(broker, body, denied))
    now_ms = broker.clock.wall_ms()
    expiry = NO_EXPIRY
    if body.retention_time_ms != _DEFAULT:
        expiry = min(now_ms + body.retention_time_ms, _NEVER)
    known_topics = broker.metadata.topics  # a snapshot, because changes replace it
    offsets = []
    for partition, topic_id, requested in _partitions(body):
        if by_id and not partition.topic:
            results[partition] = ErrorCode.UNKNOWN_TOPIC_ID
        elif partition.topic in denied:
            results[partition] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        elif broker.metadata.has_partition(*partition):
            offsets.append((partition, _value(requested, topic_id, now_ms, expiry)))
        else:
            results[partition] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        yield
    if not offsets:
        return _response(body, results)
    pending = Pending()
    chunks = [
        offsets[at : at + _OFFSETS_PER_CHUNK] for at in range(0, len(offsets), _OFFSETS_PER_CHUNK)
    ]
    outstanding = len(chunks)

    def committed(outcome: PartitionErrors) -> None:
        nonlocal outstanding
        results.update(outcome)
        outstanding -= 1
        if not outstanding:
            pending.complete(_response(body, results))

    for chunk in chunks:
        valid = without_deleted(broker.metadata.topics, known_topics, chunk, results)
        broker.groups.offsets.commit(
            CommitParams(
                body.group_id,
                body.member_id,
                body.group_instance_id,
                body.generation_id_or_member_epoch,
                valid,
                knows_epochs=request.version >= _FIRST_WITH_EPOCHS,
            ),
            committed,
        )
        yield
    return pending


def _partitions(
    body: OffsetCommitRequest,
) -> list[tuple[TopicPartition, bytes, OffsetCommitRequestPartition]]:
    """Return each partition of the request with its topic id, which is zero before v10."""
    return [
        (TopicPartition(topic.name, requested.partition_index), topic.topic_id, requested)
        for topic in body.topics
        for requested in topic.partitions
    ]


def _value(
    requested: OffsetCommitRequestPartition, topic_id: bytes, now_ms: int, expiry: int
) -> CommittedOffset:
    return CommittedOffset(
        requested.committed_offset,
        requested.committed_leader_epoch,
        requested.committed_metadata or "",
        now_ms if requested.commit_timestamp == _DEFAULT else requested.commit_timestamp,
        expiry,
        topic_id,
    )


def _response(body: OffsetCommitRequest, results: PartitionErrors) -> OffsetCommitResponse:
    return OffsetCommitResponse(
        topics=[
            OffsetCommitResponseTopic(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=[
                    OffsetCommitResponsePartition(
                        partition_index=requested.partition_index,
                        error_code=results[TopicPartition(topic.name, requested.partition_index)],
                    )
                    for requested in topic.partitions
                ],
            )
            for topic in body.topics
        ]
    )


async def _commit_to_store(
    broker: "Broker", body: OffsetCommitRequest, denied: frozenset[str]
) -> OffsetCommitResponse:
    results: PartitionErrors = {}
    # Store writes are slow, so write only the last offset of a partition that is listed twice.
    last = {partition: requested for partition, _, requested in _partitions(body)}
    for partition, requested in last.items():
        if partition.topic in denied:
            results[partition] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            continue
        if not broker.metadata.has_partition(*partition):
            results[partition] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            continue
        metadata = requested.committed_metadata or ""
        if len(metadata) > broker.groups.registry.settings.max_offset_metadata_size:
            results[partition] = ErrorCode.OFFSET_METADATA_TOO_LARGE
            continue
        try:
            await zookeeper.write(
                broker.store, body.group_id, partition, requested.committed_offset
            )
            results[partition] = ErrorCode.NONE
        except KafkaError as error:
            results[partition] = error.code
    return _response(body, results)
