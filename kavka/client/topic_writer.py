"""A producer for one topic that keeps running through outages and changes to the topic."""

import asyncio
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Final, NamedTuple, TypeVar

from kavka.client.admin.topics import describe_topic
from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient
from kavka.client.internal_topics import Action, require_allowed
from kavka.client.partitioner import Partitioner
from kavka.client.producer import TOO_LARGE_ERRORS, Producer, ProducerRecord
from kavka.client.properties import ProducerProperties
from kavka.client.routing import NO_RETRIES
from kavka.client.transient import is_transient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.backoff import backoff
from kavka.wire_client import BrokerUnavailable

T = TypeVar("T")

_METADATA_SECONDS: Final = 5.0
# The broker has lost the producer's state or the partition, so the records need a new batch.
_REBUILD_ERRORS: Final = (
    ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
    ErrorCode.UNKNOWN_PRODUCER_ID,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)


class Written(NamedTuple):
    """The outcome of one batch."""

    indexes: Sequence[int]  # of its records in the caller's list
    partition: int
    result: int | Exception  # the base offset, or why the batch was given up


class TopicWriter:
    """Writer that partitions records, splits large batches and retries, like ``KafkaProducer``."""

    def __init__(
        self,
        cluster: ClusterClient,
        topic: str,
        properties: ProducerProperties,
        on_retry: Callable[[Exception], None],
        partition: int | None = None,
    ) -> None:
        self._partition = partition  # of all records, whatever their keys
        self._cluster = cluster
        self._topic = topic
        self._properties = properties
        self._on_retry = on_retry
        self._producer = Producer(
            cluster,
            codec=properties.codec,
            acks=properties.acks,
            level=properties.level,
            idempotent=properties.idempotent,
        )
        self._now = asyncio.get_running_loop().time
        self._partitioner: Partitioner | None = None
        self._refresh_at = -math.inf
        self._closes_at = math.inf
        self.has_split = False
        """Whether a batch has been too large."""

    @property
    def has_found_topic(self) -> bool:
        """Whether the topic's metadata has ever been read."""
        return self._partitioner is not None

    def stop_retrying(self, seconds: float) -> None:
        """End all retries and long uploads after this time."""
        self._closes_at = self._now() + seconds

    async def write(self, records: Sequence[ProducerRecord]) -> AsyncIterator[list[Written]]:
        """Write records in order, and yield the outcomes of each round of requests."""
        deadline = self._now() + self._properties.delivery_timeout
        unrouted: Sequence[int] = range(len(records))
        queues: dict[int, list[list[int]]] = {}  # the unsent batches of each partition
        rebuilds = count(1)
        while unrouted or queues:
            try:
                if unrouted:
                    queues, unrouted = await self._route(records, unrouted), ()
                heads = {
                    TopicPartition(self._topic, partition): [records[i] for i in queue[0]]
                    for partition, queue in queues.items()
                }
                results = await self._deliver(heads, deadline)
            except (KafkaError, BrokerUnavailable) as error:
                yield [Written(unrouted or _unsent(queues), -1, error)]
                return
            outcomes, stale = [], None
            for (_, partition), result in results.items():
                queue = queues[partition]
                code = result.code if isinstance(result, KafkaError) else None
                if code in TOO_LARGE_ERRORS and (half := len(queue[0]) // 2):
                    queue[:1] = queue[0][:half], queue[0][half:]
                    self.has_split = True
                elif isinstance(result, KafkaError) and code in _REBUILD_ERRORS:
                    stale = result
                else:
                    outcomes.append(Written(queue.pop(0), partition, result))
            yield outcomes
            queues = {partition: queue for partition, queue in queues.items() if queue}
            if stale is not None:
                unrouted, queues, self._refresh_at = _unsent(queues), {}, -math.inf
                if not await self._back_off(stale, next(rebuilds), deadline):
                    yield [Written(unrouted, -1, stale)]
                    return

    async def _route(
        self, records: Sequence[ProducerRecord], indexes: Sequence[int]
    ) -> dict[int, list[list[int]]]:
        """Return one batch for each partition that gets some of the records at ``indexes``."""
        properties = self._properties
        if self._now() >= self._refresh_at:
            seconds = properties.delivery_timeout if self.has_found_topic else properties.max_block
            await self._retrying(self._refresh, self._now() + seconds)
        if self._partition is not None:
            return {self._partition: [[*indexes]]}
        partitioner = self._partitioner
        assert partitioner is not None
        partitioner.next_batch()
        batches: defaultdict[int, list[int]] = defaultdict(list)
        for index in indexes:
            if properties.round_robin:
                batches[partitioner.next_in_turn()].append(index)
            else:
                key = None if properties.ignore_keys else records[index].key
                batches[partitioner.partition_of(key)].append(index)
        return {partition: [batch] for partition, batch in batches.items()}

    async def _refresh(self) -> None:
        await require_allowed(self._cluster, [self._topic], Action.PRODUCE)
        partitions = (await describe_topic(self._cluster, self._topic, create=True)).partitions
        indexes = [each.index for each in partitions]
        self._partitioner = self._partitioner or Partitioner(indexes)
        self._partitioner.update(indexes, [p.index for p in partitions if p.leader is not None])
        self._refresh_at = self._now() + min(self._properties.metadata_max_age, _METADATA_SECONDS)

    async def _deliver(
        self, records: Mapping[TopicPartition, Sequence[ProducerRecord]], deadline: float
    ) -> dict[TopicPartition, int | KafkaError]:
        """Send one batch to each partition. A retry has the same bytes, so it is deduplicated."""
        batches = await self._retrying(lambda: self._producer.prepare(records), deadline)
        results: dict[TopicPartition, int | KafkaError] = {}
        limit = self._properties.max_request_bytes
        for tp in [tp for tp, batch in batches.items() if len(batch) > limit]:
            message = f"The message is {len(batches.pop(tp))} bytes, but max.request.size={limit}"
            results[tp] = KafkaError(ErrorCode.MESSAGE_TOO_LARGE, message)
        retries = dict.fromkeys(batches, self._properties.retries)
        for attempt in count(1):
            try:
                results |= await self._producer.send(
                    batches, NO_RETRIES, lambda: self._time_left(deadline) < 0
                )
            except KafkaError as error:
                results |= dict.fromkeys(batches, error)
            except BrokerUnavailable as error:
                lost = KafkaError(ErrorCode.NETWORK_EXCEPTION, f"Cannot reach any broker ({error})")
                results |= dict.fromkeys(batches, lost)
            failure = None
            for tp in list(batches):
                result = results[tp]
                if isinstance(result, KafkaError) and await self._can_resend(tp, result):
                    # Waiting for a leader or a connection does not use up a retry.
                    retries[tp] -= result.code not in (*RETRIABLE_ERRORS, *_REBUILD_ERRORS)
                    if retries[tp] >= 0:
                        failure = result
                        continue
                del batches[tp]
            if failure is None or not await self._back_off(failure, attempt, deadline):
                break
        self._producer.complete(records, results)
        return results

    async def _can_resend(self, tp: TopicPartition, error: KafkaError) -> bool:
        if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            # A broker that has just started may not know the topic yet, and a new batch could
            # duplicate this one. Give it up only if the topic was recreated with fewer partitions.
            with suppress(KafkaError, BrokerUnavailable):
                topic = await describe_topic(self._cluster, self._topic, create=True)
                return tp.partition < len(topic.partitions)
        return is_transient(error)

    async def _retrying(self, call: Callable[[], Awaitable[T]], deadline: float) -> T:
        attempts = count(1)
        while True:
            try:
                return await call()
            except (KafkaError, BrokerUnavailable) as error:
                if not (
                    is_transient(error) and await self._back_off(error, next(attempts), deadline)
                ):
                    raise

    def _time_left(self, deadline: float) -> float:
        return min(deadline, self._closes_at) - self._now()

    async def _back_off(self, error: Exception, attempt: int, deadline: float) -> bool:
        """Wait before a retry, or return False if no time is left for one."""
        delay = backoff(attempt, 0.1, 1.0)
        if delay > self._time_left(deadline):
            return False
        if attempt > 2:  # a new topic or a leader change needs no warning
            self._on_retry(error)
        self._cluster.invalidate_metadata()
        await asyncio.sleep(delay)
        return True


def _unsent(queues: Mapping[int, list[list[int]]]) -> list[int]:
    return sorted(index for queue in queues.values() for batch in queue for index in batch)
