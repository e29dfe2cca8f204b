"""Start offsets and lag of share groups (KIP-1226)."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import NamedTuple

from kavka.broker.groups.consumer.member import by_topic
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.registry import GroupRegistry
from kavka.broker.share.state.model import UNKNOWN, Persister, SharePartitionKey, ShareState
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition

type EndOffsets = Callable[
    [Collection[TopicPartition]], Awaitable[Mapping[TopicPartition, int | KafkaError]]
]
"""Function that returns the high watermarks of partitions, wherever their leaders are."""


class ShareOffset(NamedTuple):
    """A group's progress in one partition."""

    start_offset: int = UNKNOWN
    leader_epoch: int = 0
    lag: int = UNKNOWN
    error: KafkaError | None = None


class ShareOffsets:
    """Reader of share groups' progress, from the share coordinator and the partition leaders."""

    def __init__(
        self,
        registry: GroupRegistry,
        topics: TopicSource,
        persister: Callable[[], Persister],
        end_offsets: EndOffsets,
    ) -> None:
        self._registry = registry
        self._topics = topics
        self._persister = persister
        self._end_offsets = end_offsets

    def initialized(self, group_id: str) -> dict[str, list[int]]:
        """Return the indexes of a group's initialized share partitions, by topic name.

        The result is empty for an unknown group. Raises KafkaError if this broker cannot serve the
        group.
        """
        error = self._registry.status(group_id, may_be_empty=True)
        if error is not ErrorCode.NONE:
            raise KafkaError(error)
        group = self._registry.find_share(group_id)
        if group is None:
            return {}
        return {
            name: indexes
            for topic_id, indexes in by_topic(group.data.partitions.initialized).items()
            if (name := self._topics.name_of(topic_id)) is not None
        }

    async def read(
        self, group_id: str, requested: Mapping[str, Collection[int]]
    ) -> dict[TopicPartition, ShareOffset]:
        """Return the group's start offset and lag for each of the requested partitions.

        A partition is omitted if it does not exist or its share state cannot be read.
        """
        keys = {
            SharePartitionKey(group_id, topic.topic_id, index): TopicPartition(name, index)
            for name, topic in self._topics.find(frozenset(requested)).items()
            for index in requested[name]
            if 0 <= index < topic.partitions
        }
        if not keys:
            return {}
        offsets: dict[TopicPartition, ShareOffset] = {}
        completed: dict[TopicPartition, int] = {}
        for key, state in (await self._persister().read_summaries(list(keys))).items():
            # Like Kafka, report state that cannot be read as absent.
            if isinstance(state, ShareState):
                offsets[keys[key]] = ShareOffset(state.start_offset, max(state.leader_epoch, 0))
                if UNKNOWN not in (state.start_offset, state.delivery_complete_count):
                    completed[keys[key]] = state.start_offset + state.delivery_complete_count
        for partition, end in (await self._end_offsets(completed.keys())).items():
            if isinstance(end, KafkaError):
                offsets[partition] = offsets[partition]._replace(error=end)
            else:
                offsets[partition] = offsets[partition]._replace(lag=end - completed[partition])
        return offsets
