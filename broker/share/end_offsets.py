"""High watermarks for share group lag, from this broker's replicas or from the other leaders."""

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.topics import TopicPartition
from kavka.replication.partitions.partition import CONSUMER_REPLICA_ID

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager

_LIST_OFFSETS_VERSION: Final = 5
_TIMEOUT_SECONDS: Final = 5.0  # so that one unresponsive leader does not fail the whole request


class EndOffsetReader:
    """Reader of high watermarks. ``peers`` is None on a standalone broker."""

    def __init__(
        self,
        node_id: int,
        metadata: "MetadataCache",
        replicas: "ReplicaManager",
        peers: "Peers | None",
    ) -> None:
        self._node_id = node_id
        self._metadata = metadata
        self._replicas = replicas
        self._client: InterBrokerClient | None = None
        if peers is not None:
            self._client = InterBrokerClient(peers, metadata)
            peers.on_close(self._client.close)

    async def read(
        self, partitions: Collection[TopicPartition]
    ) -> dict[TopicPartition, int | KafkaError]:
        """Return each partition's high watermark, or the reason why it is not available."""
        results: dict[TopicPartition, int | KafkaError] = dict.fromkeys(
            partitions, KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)
        )
        remote: dict[int, dict[str, list[ListOffsetsPartition]]] = {}
        for partition in partitions:
            state = self._metadata.partition(*partition)
            if state is not None and state.leader == self._node_id:
                results[partition] = self._local(partition)
            elif state is not None and self._metadata.is_alive(state.leader):
                remote.setdefault(state.leader, {}).setdefault(partition.topic, []).append(
                    ListOffsetsPartition(partition_index=partition.partition, timestamp=LATEST)
                )
        for response in await asyncio.gather(*(self._remote(*each) for each in remote.items())):
            for topic in () if response is None else response.topics:
                for found in topic.partitions:
                    results[TopicPartition(topic.name, found.partition_index)] = (
                        KafkaError(ErrorCode(found.error_code))
                        if found.error_code
                        else found.offset
                    )
        return results

    def _local(self, partition: TopicPartition) -> int | KafkaError:
        try:
            replica = self._replicas.partition(*partition)
            replica.require_leader(-1)
        except KafkaError as error:
            return error
        if not replica.is_settled:
            return KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE)
        return replica.high_watermark

    async def _remote(
        self, leader: int, topics: dict[str, list[ListOffsetsPartition]]
    ) -> ListOffsetsResponse | None:
        if self._client is None:
            return None
        request = ListOffsetsRequest(
            replica_id=CONSUMER_REPLICA_ID,
            topics=[ListOffsetsTopic(name=name, partitions=each) for name, each in topics.items()],
        )
        try:
            async with asyncio.timeout(_TIMEOUT_SECONDS):
                return await self._client.send(
                    leader, request, ListOffsetsResponse, _LIST_OFFSETS_VERSION, negotiate=True
                )
        except TimeoutError:
            return None
