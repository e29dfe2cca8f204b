"""Fetches record batches from partition leaders."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched, split_batches
from kavka.client.errors import error_or_none, raise_on_error
from kavka.client.routing import DEFAULT_RETRIES, NO_RETRIES, RetryPolicy, send_to_leaders
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k23_offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from kavka.protocol.records.record import INT64_MAX
from kavka.protocol.topics import TopicPartition

# Default limit per partition; an oversized first batch is still returned.
PARTITION_FETCH_BYTES: Final = 1 << 20
FETCH_BYTES: Final = 16 << 20  # the limit per broker
_BATCH_VARIATION: Final = 1.02  # a producer's full batches have almost the same size

FetchResults = dict[TopicPartition, Fetched | KafkaError]


def room_for_batch(batch_bytes: int) -> int:
    """Return the fetch size that holds one batch of about ``batch_bytes``."""
    return int(batch_bytes * _BATCH_VARIATION)


def whole_batches(limit: int, batch_bytes: int) -> int:
    """Return a fetch size of up to ``limit`` that ends just after a batch of about ``batch_bytes``.

    A broker cuts its response at the fetch size, and the next fetch repeats the batch that was cut.
    """
    room = room_for_batch(batch_bytes)
    return limit - limit % room if 0 < room <= limit else limit


async def fetch(
    cluster: ClusterClient,
    positions: Mapping[TopicPartition, int],
    *,
    wait_ms: int = 0,
    committed: bool = False,
    keep_aborted: bool = False,
    stops: Mapping[TopicPartition, int] | None = None,
    partition_bytes: int | Mapping[TopicPartition, int] = PARTITION_FETCH_BYTES,
    broker_bytes: int = FETCH_BYTES,
    retry_policy: RetryPolicy = DEFAULT_RETRIES,
) -> FetchResults:
    """Fetch batches, starting at each partition's position, without decoding their records.

    ``wait_ms`` is how long a broker may wait for data. ``committed`` selects ``read_committed``
    isolation, which omits aborted transactions unless ``keep_aborted`` is set. Records at or after
    a partition's offset in ``stops`` are omitted.
    """

    def split(response: FetchResponse) -> FetchResults:
        results: FetchResults = {}
        for topic in response.responses:
            for data in topic.partitions:
                tp = TopicPartition(topic.topic, data.partition_index)
                stop = INT64_MAX if stops is None else stops[tp]
                try:
                    raise_on_error(data.error_code)
                    results[tp] = split_batches(
                        data, positions[tp], stop, committed=committed, keep_aborted=keep_aborted
                    )
                except KafkaError as error:
                    results[tp] = error
        return results

    async def send(node: int, tps: list[TopicPartition]) -> FetchResults:
        topics: defaultdict[str, list[FetchPartition]] = defaultdict(list)
        for tp in tps:
            size = partition_bytes if isinstance(partition_bytes, int) else partition_bytes[tp]
            partition = FetchPartition(
                partition=tp.partition, fetch_offset=positions[tp], partition_max_bytes=size
            )
            topics[tp.topic].append(partition)
        request = FetchRequest(
            max_wait_ms=wait_ms,
            min_bytes=1,
            max_bytes=broker_bytes,
            isolation_level=int(committed),
            topics=[FetchTopic(topic=t, partitions=p) for t, p in topics.items()],
        )
        response = await cluster.send(
            request, FetchResponse, node, timeout=cluster.timeout + wait_ms / 1000
        )
        raise_on_error(response.error_code)
        return await asyncio.to_thread(split, response)  # it may hold 200,000 small batches

    return await send_to_leaders(cluster, positions, send, retry_policy)


async def epoch_end_offsets(
    cluster: ClusterClient, epochs: Mapping[TopicPartition, int]
) -> dict[TopicPartition, int | KafkaError]:
    """Return the offset at which a leader epoch ends in each partition, or -1 if it is unknown."""

    async def send(node: int, tps: list[TopicPartition]) -> dict[TopicPartition, int | KafkaError]:
        topics: defaultdict[str, list[OffsetForLeaderPartition]] = defaultdict(list)
        for tp in tps:
            partition = OffsetForLeaderPartition(partition=tp.partition, leader_epoch=epochs[tp])
            topics[tp.topic].append(partition)
        request = OffsetForLeaderEpochRequest(
            replica_id=-1,
            topics=[OffsetForLeaderTopic(topic=t, partitions=p) for t, p in topics.items()],
        )
        response = await cluster.send(request, OffsetForLeaderEpochResponse, node, min_version=3)
        return {
            TopicPartition(topic.topic, each.partition): error_or_none(each.error_code)
            or each.end_offset
            for topic in response.topics
            for each in topic.partitions
        }

    return await send_to_leaders(cluster, epochs, send, NO_RETRIES)


def discard(fetching: "asyncio.Task[Any]") -> None:
    """Cancel a fetch that was started ahead. If it has failed, nobody needs to know."""
    if not fetching.cancel() and not fetching.cancelled():
        fetching.exception()
