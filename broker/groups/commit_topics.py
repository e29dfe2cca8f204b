"""The check that an offset commit's topics have outlasted the time for which it waited."""

from collections.abc import Mapping

from kavka.broker.groups.offset_manager import PartitionErrors
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication.metadata import TopicMetadata


def without_deleted(
    topics: Mapping[str, TopicMetadata],
    known_topics: Mapping[str, TopicMetadata],
    offsets: list[tuple[TopicPartition, CommittedOffset]],
    results: PartitionErrors,
) -> list[tuple[TopicPartition, CommittedOffset]]:
    """Return the offsets whose topics are still those in ``known_topics``, and fail the others.

    A topic can be deleted while a commit waits, and its successor would inherit the offset.
    """
    if topics is known_topics:
        return offsets
    valid = []
    for partition, value in offsets:
        before = known_topics.get(partition.topic)
        now = topics.get(partition.topic)
        if before is not None and now is not None and before.topic_id == now.topic_id:
            valid.append((partition, value))
        else:
            results[partition] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return valid
