"""ListOffsets (2): look up the earliest offset, the latest offset or an offset by timestamp.

Versions:

* v0: Returns segment base offsets. Clients up to Kafka 0.10.0 use this version.
* v1: Returns one offset and its timestamp (KIP-79).
* v2: Adds the isolation level and ``throttle_time_ms``.
* v4: Adds leader epochs (KIP-320).
* v5: Can return OFFSET_NOT_AVAILABLE.
* v6: Uses the flexible encoding (KIP-482).
* v7: Timestamp -3 finds the record with the largest timestamp (KIP-734).
* v8: Timestamp -4 finds the earliest local offset (KIP-405).
* v9: Timestamp -5 finds the latest tiered offset (KIP-1005); Kavka never has one.
* v10: Adds a timeout for reads from tiered storage (KIP-1075).
* v11: Timestamp -6 finds the earliest offset that awaits upload (KIP-1023); Kavka never has one.

A search by timestamp runs in time slices and may need a thread (``storage/log/time_search.py``).
"""

from collections import Counter
from typing import TYPE_CHECKING, Final

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, denied_among
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    EARLIEST,
    EARLIEST_LOCAL,
    EARLIEST_PENDING_UPLOAD,
    LATEST,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from kavka.replication.partitions.partition import (
    CONSUMER_REPLICA_ID,
    DEBUGGING_REPLICA_ID,
    Partition,
)
from kavka.storage.log.log import Log
from kavka.storage.log.queries import legacy_offsets_before
from kavka.storage.log.time_search import (
    Job,
    Search,
    TimestampedOffset,
    first_at_timestamp,
    largest_timestamp,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


FIRST_WITH_NOT_AVAILABLE: Final = 5

# The first version that supports each special timestamp.
SINCE: Final = {
    LATEST: 0,
    EARLIEST: 0,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}


def handle(
    broker: "Broker", request: "Request", body: ListOffsetsRequest
) -> SlicedWork[ListOffsetsResponse | Pending]:
    if body.replica_id >= 0:
        broker.waiting_fetches.complete_previous(request.connection)
    response = ListOffsetsResponse()
    work = _fill(broker, request, body, response)
    job = yield from _until_job(work)
    return (
        response
        if job is None
        else respond_in_task(broker, _finish_in_threads(broker, work, job, response))
    )


def _until_job(work: Search[None]) -> SlicedWork[Job | None]:
    """Run the offset search ``work`` until it finishes or reaches a blocking operation.

    Returns the blocking operation, which the caller must run in a thread, or None if the search has
    finished.
    """
    for job in work:
        if job is not None:
            return job
        yield
    return None


async def _finish_in_threads(
    broker: "Broker", work: Search[None], job: Job | None, response: ListOffsetsResponse
) -> ListOffsetsResponse:
    while job is not None:
        await broker.conversions.run(job)
        job = await broker.scheduler.complete(_until_job(work))
    return response


def _fill(
    broker: "Broker", request: "Request", body: ListOffsetsRequest, response: ListOffsetsResponse
) -> Search[None]:
    """Add the result of each requested partition to ``response``."""
    version = request.version
    occurrences = Counter((t.name, p.partition_index) for t in body.topics for p in t.partitions)
    denied = denied_among(
        broker, request, Operation.DESCRIBE, Resource.TOPIC, (topic.name for topic in body.topics)
    )
    for topic in body.topics:
        result = ListOffsetsTopicResponse(name=topic.name)
        for requested in topic.partitions:
            index, timestamp = requested.partition_index, requested.timestamp
            try:
                if topic.name in denied:
                    raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
                count = occurrences.pop((topic.name, index), 0)
                if not count:  # a duplicate gets one result
                    continue
                if count > 1:
                    raise KafkaError(ErrorCode.INVALID_REQUEST)
                if timestamp < 0 and 0 < version < SINCE.get(timestamp, version + 1):
                    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
                partition = broker.replicas.partition(topic.name, index)
                if body.replica_id == DEBUGGING_REPLICA_ID:
                    partition.require_epoch(requested.current_leader_epoch)
                else:
                    partition.require_leader(requested.current_leader_epoch)
                if version == 0:
                    partition_result = _segment_offsets(partition, body.replica_id, requested)
                else:
                    partition_result = yield from _offset(partition, body, timestamp, version)
            except KafkaError as error:
                partition_result = ListOffsetsPartitionResponse(error_code=error.code)
            partition_result.partition_index = index
            result.partitions.append(partition_result)
            yield None
        if result.partitions:
            response.topics.append(result)


def _segment_offsets(
    partition: Partition, replica_id: int, requested: ListOffsetsPartition
) -> ListOffsetsPartitionResponse:
    offsets = legacy_offsets_before(partition.log, requested.timestamp, requested.max_num_offsets)
    if replica_id < 0 and offsets and offsets[0] > partition.high_watermark:
        # Consumers get the high watermark instead of offsets that are not replicated yet.
        high = partition.high_watermark
        offsets = [high, *(offset for offset in offsets if offset < high)]
        offsets = offsets[: requested.max_num_offsets]
    return ListOffsetsPartitionResponse(old_style_offsets=offsets)


def _offset(
    partition: Partition, body: ListOffsetsRequest, timestamp: int, version: int
) -> Search[ListOffsetsPartitionResponse]:
    log = partition.log
    bound, caught_up = log.log_end_offset, True
    if body.replica_id == CONSUMER_REPLICA_ID:
        bound = partition.fetch_bound(body.replica_id, body.isolation_level)
        caught_up = partition.is_settled
    if timestamp == LATEST:
        if not caught_up:
            raise _not_available(version)
        return ListOffsetsPartitionResponse(offset=bound, leader_epoch=partition.leader_epoch)
    if timestamp in (EARLIEST, EARLIEST_LOCAL):
        earliest = log.leader_epochs.earliest
        epoch = -1
        if earliest is not None and earliest.start_offset <= log.log_start_offset:
            epoch = earliest.epoch
        return ListOffsetsPartitionResponse(offset=log.log_start_offset, leader_epoch=epoch)
    if timestamp in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
        return ListOffsetsPartitionResponse()
    found = yield from _search(partition, timestamp)
    if found is None or found.offset >= bound:
        if not caught_up:
            raise _not_available(version)
        return ListOffsetsPartitionResponse()
    return ListOffsetsPartitionResponse(
        timestamp=found.timestamp, offset=found.offset, leader_epoch=found.leader_epoch
    )


def _search(partition: Partition, timestamp: int) -> Search[TimestampedOffset | None]:
    """Search a partition's log for the offset that belongs to ``timestamp``.

    Raises NOT_LEADER_OR_FOLLOWER if the log may have been truncated during the search.
    """
    log, epoch = partition.log, partition.leader_epoch
    try:
        if timestamp == MAX_TIMESTAMP:
            found = yield from largest_timestamp(log)
        else:
            found = yield from first_at_timestamp(log, timestamp)
    except KafkaError:
        _require_unchanged(partition, log, epoch)
        raise
    _require_unchanged(partition, log, epoch)
    return found


def _require_unchanged(partition: Partition, log: Log, epoch: int) -> None:
    if partition.deleted or partition.log is not log or partition.leader_epoch != epoch:
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)


def _not_available(version: int) -> KafkaError:
    """Return the error for a new leader whose high watermark has not caught up yet (KIP-207).

    Without this error, the new leader could return a lower offset than the previous leader did.
    """
    if version >= FIRST_WITH_NOT_AVAILABLE:
        return KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE)
    return KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)
