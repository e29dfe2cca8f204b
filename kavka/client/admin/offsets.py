"""Partition offsets: ListOffsets by time or position, and DeleteRecords."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code
from kavka.client.internal_topics import Action, require_allowed
from kavka.client.routing import DEFAULT_RETRIES, RetryPolicy, send_to_leaders
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

# Minimum ListOffsets version for each special timestamp.
_SINCE: Final = {MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9}
_REQUEST_TIMEOUT_MS: Final = 20_000


class Offset(NamedTuple):
    """ListOffsets result. ``offset`` is -1 if all records are older than the requested time."""

    offset: int
    timestamp: int  # of the record, in Unix ms; -1 for EARLIEST and LATEST
    leader_epoch: int


async def list_offsets(
    cluster: ClusterClient,
    timestamps: Mapping[TopicPartition, int],
    *,
    committed: bool = False,
    unreplicated: bool = False,
    retry_policy: RetryPolicy = DEFAULT_RETRIES,
) -> dict[TopicPartition, Offset | KafkaError]:
    """Return each partition's first offset at or after a Unix timestamp in ms.

    The timestamp may be a special value such as EARLIEST or LATEST. ``committed`` selects
    ``read_committed`` isolation, in which the log ends at the last stable offset (LSO). With
    ``unreplicated``, it includes the leader's records beyond the high watermark.
    """

    async def send(
        node: int, tps: list[TopicPartition]
    ) -> Mapping[TopicPartition, Offset | KafkaError]:
        topics: defaultdict[str, list[ListOffsetsPartition]] = defaultdict(list)
        for tp in tps:
            partition = ListOffsetsPartition(partition_index=tp.partition, timestamp=timestamps[tp])
            topics[tp.topic].append(partition)
        request = ListOffsetsRequest(
            replica_id=node if unreplicated else -1,  # only a replica is shown the log end
            isolation_level=int(committed),
            topics=[ListOffsetsTopic(name=t, partitions=p) for t, p in topics.items()],
            timeout_ms=_REQUEST_TIMEOUT_MS,
        )
        min_version = max(_SINCE.get(timestamps[tp], 1) for tp in tps)
        response = await cluster.send(request, ListOffsetsResponse, node, min_version=min_version)
        return {
            TopicPartition(topic.name, each.partition_index): error_for_code(each.error_code)
            if each.error_code
            else Offset(each.offset, each.timestamp, each.leader_epoch)
            for topic in response.topics
            for each in topic.partitions
        }

    return await send_to_leaders(cluster, timestamps, send, retry_policy)


async def end_offsets(
    cluster: ClusterClient, partitions: Iterable[TopicPartition]
) -> dict[TopicPartition, Offset | KafkaError]:
    """Return the high watermark of each partition."""
    return await list_offsets(cluster, dict.fromkeys(partitions, LATEST))


async def delete_records(
    cluster: ClusterClient, before: Mapping[TopicPartition, int]
) -> dict[TopicPartition, int | KafkaError]:
    """Delete each partition's records before an offset, and return the new log start offsets.

    An offset of -1 deletes all records. Raises KafkaError, and deletes nothing, if one of the
    topics is internal.
    """
    await require_allowed(cluster, (tp.topic for tp in before), Action.DELETE)

    async def send(
        node: int, tps: list[TopicPartition]
    ) -> Mapping[TopicPartition, int | KafkaError]:
        topics: defaultdict[str, list[DeleteRecordsPartition]] = defaultdict(list)
        for tp in tps:
            partition = DeleteRecordsPartition(partition_index=tp.partition, offset=before[tp])
            topics[tp.topic].append(partition)
        request = DeleteRecordsRequest(
            topics=[DeleteRecordsTopic(name=t, partitions=p) for t, p in topics.items()],
            timeout_ms=_REQUEST_TIMEOUT_MS,
        )
        response = await cluster.send(request, DeleteRecordsResponse, node)
        return {
            TopicPartition(topic.name, each.partition_index): _deletion_error(each.error_code)
            if each.error_code
            else each.low_watermark
            for topic in response.topics
            for each in topic.partitions
        }

    return await send_to_leaders(cluster, before, send)


def _deletion_error(code: int) -> KafkaError:
    if code != ErrorCode.REQUEST_TIMED_OUT:
        return error_for_code(code)
    message = tr(
        "The leader has deleted the records, but a follower has not confirmed it. They can "
        "reappear if that follower becomes the leader first."
    )
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, message)
