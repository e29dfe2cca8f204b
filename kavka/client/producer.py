"""Idempotent producer.

With a producer id and sequence numbers (KIP-98), a batch is safely retried after a lost response.
Without a producer id, a lost response is reported as an error and the batch is not retried.
"""

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from kavka.client.connection import DEFAULT_TIMEOUT, ClusterClient, ResponseLost
from kavka.client.errors import error_for_code, raise_on_error
from kavka.client.internal_topics import Action, require_allowed
from kavka.client.partitioner import Partitioner
from kavka.client.routing import PRODUCE_RETRIES, RetryPolicy, cache_leaders, send_to_leaders
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.protocol.messages.k22_init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from kavka.protocol.records.batch import (
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    NO_TIMESTAMP,
    advance_sequence,
    assemble_batch,
)
from kavka.protocol.records.compression import compress
from kavka.protocol.records.record import Header, Record, encode_record, put_varint, wrap_int64
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

ACKS_ALL: Final = -1
TOO_LARGE_ERRORS: Final = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE)
_PRODUCE_TIMEOUT_MS: Final = 20_000
_UPLOAD_SECONDS_MIN: Final = DEFAULT_TIMEOUT + 1  # a stalled request times out before that
_CREATION_SECONDS: Final = 10.0
_PAUSE: Final = 0.1
_ZSTD: Final = 4
_ZSTD_SINCE: Final = 7  # first Produce version that allows zstd


class ProducerRecord(NamedTuple):
    """Record to produce."""

    value: bytes | None
    key: bytes | None = None
    headers: tuple[Header, ...] = ()
    timestamp: int | None = None  # None: the current time


@lru_cache(maxsize=8_192)
def _varint(value: int) -> bytes:
    out = bytearray()
    put_varint(out, value)
    return bytes(out)


def encode_batch(
    messages: Sequence[ProducerRecord],
    *,
    now: int,
    codec: int = 0,
    level: int | None = None,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
) -> bytes:
    """Return the batch that ``build_batch`` would, but faster.

    The lengths and deltas of a batch repeat, so their encodings are looked up.
    """
    times = [now if each.timestamp is None else each.timestamp for each in messages]
    first, varint = times[0], _varint
    payload = bytearray()
    for index, (value, key, headers, _) in enumerate(messages):
        delta = times[index] - first
        if headers or value is None or delta.bit_length() > 63:
            encode_record(payload, Record(index, 0, key, value, headers), index, wrap_int64(delta))
            continue
        keyed = b"\1" if key is None else varint(len(key)) + key
        body = b"".join(
            (b"\0", varint(delta), varint(index), keyed, varint(len(value)), value, b"\0")
        )
        payload += varint(len(body))
        payload += body
    return assemble_batch(
        compress(codec, payload, level) if codec else payload,
        base_offset=0,
        attributes=codec,
        last_offset_delta=len(messages) - 1,
        first_timestamp=first,
        max_timestamp=max(max(times), NO_TIMESTAMP),
        records_count=len(messages),
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
    )


async def _until_overdue(
    sending: Awaitable[ProduceResponse], is_overdue: Callable[[], bool]
) -> ProduceResponse:
    """Return the response, or raise ResponseLost if a long upload becomes overdue."""
    task = asyncio.ensure_future(sending)
    try:
        await asyncio.wait([task], timeout=_UPLOAD_SECONDS_MIN)
        while not task.done():
            if is_overdue():
                raise ResponseLost(tr("The request timed out."))
            await asyncio.wait([task], timeout=_PAUSE)
        return task.result()
    finally:
        task.cancel()


class Producer:
    """Writes record batches, with at most one in flight per partition."""

    def __init__(
        self,
        cluster: ClusterClient,
        *,
        codec: int = 0,
        acks: int = ACKS_ALL,
        level: int | None = None,
        idempotent: bool = True,
    ) -> None:
        self._idempotent = idempotent and acks == ACKS_ALL
        self._cluster = cluster
        self._codec = codec
        self._level = level
        self._acks = acks or 1  # acks=0 is sent as 1, so that every request has a response
        self._id = NO_PRODUCER_ID, NO_PRODUCER_EPOCH
        self._id_requested = False
        self._sequences: defaultdict[TopicPartition, int] = defaultdict(int)
        self.throttled_until = -math.inf
        """The event loop's time until which a quota delays further requests."""

    async def write(
        self, messages: Mapping[TopicPartition, Sequence[ProducerRecord]]
    ) -> dict[TopicPartition, int | KafkaError]:
        """Write one batch to each partition, and return each batch's base offset or error.

        Raises KafkaError, and writes nothing, if one of the topics is internal.
        """
        await require_allowed(self._cluster, (tp.topic for tp in messages), Action.PRODUCE)
        results = await self.send(await self.prepare(messages), PRODUCE_RETRIES)
        self.complete(messages, results)
        return results

    async def prefetch_id(self) -> None:
        """Try once to get the producer id, which otherwise delays the first batch."""
        if self._idempotent:
            with suppress(KafkaError, BrokerUnavailable):
                self._id = await self._request_id()
                self._id_requested = True

    async def prepare(
        self, messages: Mapping[TopicPartition, Sequence[ProducerRecord]]
    ) -> dict[TopicPartition, bytes]:
        """Encode the next batch of each partition."""
        if not self._id_requested:
            self._id = await self._new_id()
            self._id_requested = True

        def encode() -> dict[TopicPartition, bytes]:
            return {tp: self._batch(tp, records) for tp, records in messages.items()}

        # Only compression releases the GIL for long enough to be worth a thread.
        return await asyncio.to_thread(encode) if self._codec else encode()

    async def send(
        self,
        batches: Mapping[TopicPartition, bytes],
        retry_policy: RetryPolicy,
        is_overdue: Callable[[], bool] | None = None,
    ) -> dict[TopicPartition, int | KafkaError]:
        """Send prepared batches. They can be sent again until :meth:`complete` is called.

        A request that outlasts its timeout on a narrow link is given up once ``is_overdue()``.
        """

        async def send(
            node: int, tps: list[TopicPartition]
        ) -> Mapping[TopicPartition, int | KafkaError]:
            return await self._send(node, {tp: batches[tp] for tp in tps}, is_overdue)

        return await send_to_leaders(self._cluster, batches, send, retry_policy)

    def complete(
        self,
        messages: Mapping[TopicPartition, Sequence[ProducerRecord]],
        results: Mapping[TopicPartition, int | KafkaError],
    ) -> None:
        """Advance the sequence numbers by the final results of the prepared batches."""
        for tp, result in results.items():
            if isinstance(result, KafkaError):
                if result.code in TOO_LARGE_ERRORS:
                    continue
                # The broker's sequence state is now unknown, so get a new producer id.
                self._id_requested = False
                self._sequences.clear()
                break
            count = len(messages[tp])
            self._sequences[tp] = advance_sequence(self._sequences[tp], count)

    def _batch(self, tp: TopicPartition, messages: Sequence[ProducerRecord]) -> bytes:
        producer_id, epoch = self._id
        return encode_batch(
            messages,
            now=time.time_ns() // 1_000_000,
            codec=self._codec,
            level=self._level,
            producer_id=producer_id,
            producer_epoch=epoch,
            base_sequence=NO_SEQUENCE if producer_id < 0 else self._sequences[tp],
        )

    async def _new_id(self) -> tuple[int, int]:
        if not self._idempotent:
            return NO_PRODUCER_ID, NO_PRODUCER_EPOCH
        try:
            return await self._cluster.with_retries(self._request_id)
        except KafkaError as error:
            if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
                raise
            return NO_PRODUCER_ID, NO_PRODUCER_EPOCH

    async def _request_id(self) -> tuple[int, int]:
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=60_000)
        response = await self._cluster.send(request, InitProducerIdResponse)
        raise_on_error(response.error_code)
        return response.producer_id, response.producer_epoch

    async def _send(
        self,
        node: int,
        batches: Mapping[TopicPartition, bytes],
        is_overdue: Callable[[], bool] | None,
    ) -> Mapping[TopicPartition, int | KafkaError]:
        topics: defaultdict[str, list[PartitionProduceData]] = defaultdict(list)
        for tp, batch in batches.items():
            topics[tp.topic].append(PartitionProduceData(index=tp.partition, records=batch))
        request = ProduceRequest(
            transactional_id=None,
            acks=self._acks,
            timeout_ms=_PRODUCE_TIMEOUT_MS,
            topic_data=[TopicProduceData(name=t, partition_data=p) for t, p in topics.items()],
        )
        min_version = _ZSTD_SINCE if self._codec == _ZSTD else 3
        sending = self._cluster.send(request, ProduceResponse, node, min_version=min_version)
        try:
            response = await (_until_overdue(sending, is_overdue) if is_overdue else sending)
        except ResponseLost as error:
            if self._id[0] >= 0:
                raise
            lost = KafkaError(
                ErrorCode.REQUEST_TIMED_OUT,
                tr("The record may or may not have been written: %(error)s", error=error),
            )
            return dict.fromkeys(batches, lost)
        resumes_at = asyncio.get_running_loop().time() + response.throttle_time_ms / 1000
        self.throttled_until = max(self.throttled_until, resumes_at)
        return {
            TopicPartition(topic.name, each.index): each.base_offset
            if each.error_code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER)
            else error_for_code(each.error_code, each.error_message)
            for topic in response.responses
            for each in topic.partition_responses
        }


async def partitions_to_write(cluster: ClusterClient, topic: str) -> list[int]:
    """Return the partition indexes of a topic, allowing the brokers to auto-create it.

    Raises KafkaError.
    """
    await require_allowed(cluster, [topic], Action.PRODUCE)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + min(_CREATION_SECONDS, cluster.timeout)
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=True
    )
    retriable = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.LEADER_NOT_AVAILABLE)
    while True:
        response = await cluster.with_retries(lambda: cluster.send(request, MetadataResponse))
        found = response.topics[0]
        if found.error_code == ErrorCode.NONE and found.partitions:
            cache_leaders(cluster, response)
            return sorted(each.partition_index for each in found.partitions)
        if found.error_code not in retriable or loop.time() > deadline:
            break
        await asyncio.sleep(_PAUSE)
    if found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        raise KafkaError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            tr(
                "Topic %(topic)s does not exist, and automatic topic creation is disabled",
                topic=topic,
            ),
        )
    raise error_for_code(found.error_code)


async def produce_one(
    cluster: ClusterClient,
    topic: str,
    message: ProducerRecord,
    *,
    partition: int | None = None,
    codec: int = 0,
) -> tuple[int, int]:
    """Write one record and return its partition and offset. Raises KafkaError."""
    if partition is None:
        partition = Partitioner(await partitions_to_write(cluster, topic)).partition_of(message.key)
    tp = TopicPartition(topic, partition)
    result = (await Producer(cluster, codec=codec).write({tp: [message]}))[tp]
    if isinstance(result, KafkaError):
        raise result
    return partition, result
