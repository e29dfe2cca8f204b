"""The requests with which a follower examines its leader's log, and their responses."""

from collections.abc import Iterable
from typing import Final

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k23_offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from kavka.protocol.records.batch import MAGIC_OFFSET
from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching.fetch_state import PartitionFetchState

# The versions for inter.broker.protocol.version=2.3, so that a Kafka 2.3 leader understands them.
FETCH_VERSION: Final = 11
EPOCHS_VERSION: Final = 3
OFFSETS_VERSION: Final = 5


EpochResults = dict[TopicPartition, EpochEndOffset]
OffsetResults = dict[TopicPartition, ListOffsetsPartitionResponse]


def epochs_request(
    node_id: int, states: Iterable[PartitionFetchState]
) -> OffsetForLeaderEpochRequest:
    """Build the OffsetForLeaderEpoch request for these partitions.

    For each partition, it asks where the local log's latest epoch ends in the leader's log.
    """
    topics: dict[str, OffsetForLeaderTopic] = {}
    for state in states:
        tp = state.topic_partition
        topics.setdefault(tp.topic, OffsetForLeaderTopic(topic=tp.topic)).partitions.append(
            OffsetForLeaderPartition(
                partition=tp.partition,
                current_leader_epoch=state.leader_epoch,
                leader_epoch=state.partition.log.leader_epochs.latest_epoch,
            )
        )
    return OffsetForLeaderEpochRequest(replica_id=node_id, topics=list(topics.values()))


def read_epochs(body: memoryview) -> EpochResults:
    """Decode an OffsetForLeaderEpoch response, by partition. Raises MalformedFrame."""
    response = codec.decode(OffsetForLeaderEpochResponse, body, EPOCHS_VERSION)
    return {
        TopicPartition(topic.topic, result.partition): result
        for topic in response.topics
        for result in topic.partitions
    }


def offsets_request(
    node_id: int, states: Iterable[PartitionFetchState], timestamp: int
) -> ListOffsetsRequest:
    """Build a request for the leader's log start (``EARLIEST``) or end (``LATEST``) offsets."""
    topics: dict[str, ListOffsetsTopic] = {}
    for state in states:
        tp = state.topic_partition
        topics.setdefault(tp.topic, ListOffsetsTopic(name=tp.topic)).partitions.append(
            ListOffsetsPartition(
                partition_index=tp.partition,
                current_leader_epoch=state.leader_epoch,
                timestamp=timestamp,
            )
        )
    return ListOffsetsRequest(replica_id=node_id, topics=list(topics.values()))


def read_offsets(body: memoryview) -> OffsetResults:
    """Decode a ListOffsets response, by partition. Raises MalformedFrame."""
    response = codec.decode(ListOffsetsResponse, body, OFFSETS_VERSION)
    return {
        TopicPartition(topic.name, result.partition_index): result
        for topic in response.topics
        for result in topic.partitions
    }


def deletions_request(node_id: int, states: Iterable[PartitionFetchState]) -> FetchRequest:
    """Build a Fetch below every log's start, whose errors reveal the leader's lost segments."""
    topics: dict[str, FetchTopic] = {}
    for state in states:
        tp = state.topic_partition
        topics.setdefault(tp.topic, FetchTopic(topic=tp.topic)).partitions.append(
            FetchPartition(
                partition=tp.partition,
                current_leader_epoch=state.leader_epoch,
                fetch_offset=-1,
                partition_max_bytes=1,
            )
        )
    return FetchRequest(replica_id=node_id, topics=list(topics.values()))


def read_deletions(body: memoryview) -> dict[TopicPartition, int]:
    """Return the offsets below which the leader has deleted on purpose. Raises MalformedFrame.

    An offset is -1 unless the leader's log starts later than that.
    """
    return {
        TopicPartition(topic.topic, data.partition_index): data.log_start_offset
        for topic in codec.decode(FetchResponse, body, FETCH_VERSION).responses
        for data in topic.partitions
        if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    }


def batch_request(node_id: int, state: PartitionFetchState, offset: int) -> FetchRequest:
    """Build a request for the leader's first batch at or past ``offset``."""
    topic, index = state.topic_partition
    partition = FetchPartition(
        partition=index,
        current_leader_epoch=state.leader_epoch,
        fetch_offset=offset,
        log_start_offset=state.partition.log.log_start_offset,
        partition_max_bytes=1,
    )
    return FetchRequest(
        replica_id=node_id, topics=[FetchTopic(topic=topic, partitions=[partition])]
    )


def read_base_offset(body: memoryview) -> int | None:
    """Return where the leader's records resume, or None if unknown. Raises MalformedFrame."""
    for topic in codec.decode(FetchResponse, body, FETCH_VERSION).responses:
        for data in topic.partitions:
            if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                return data.log_start_offset
            if data.records is not None and len(data.records) > MAGIC_OFFSET:
                return int.from_bytes(data.records[:8], "big", signed=True)  # in any format
    return None
