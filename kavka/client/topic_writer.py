"""A producer for one topic that keeps running through outages and changes to the topic."""

import asyncio
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Final, NamedTuple

from kavka.client.admin.topics import describe_topic
from kavka.client.batching import cut_batches, cut_evenly, record_size
from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient
from kavka.client.internal_topics import Action, require_allowed
from kavka.client.partitioner import STICKY_BYTES, Partitioner
from kavka.client.producer import TOO_LARGE_ERRORS, Producer, ProducerRecord, partitions_to_write
from kavka.client.properties import ProducerProperties
from kavka.client.routing import NO_RETRIES
from kavka.client.transient import is_transient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import HEADER_SIZE
from kavka.protocol.topics import TopicPartition
from kavka.runtime.backoff import backoff
from kavka.wire_client import BrokerUnavailable

_GROWN_BATCH_BYTES: Final = 900_000  # below the default max.message.bytes, as sizes are estimates
_BATCH_FILL: Final = 0.9  # shares of partitions vary, and a second batch takes a second round trip
_METADATA_SECONDS: Final = 5.0
_UNROUTED: Final = -1  # in place of a partition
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
        *,
        parallel: bool = False,
    ) -> None:
        """With ``parallel``, one write sends its records without a key to several partitions."""
        self._parallel = parallel
        self._was_spread = False  # whether the latest write went to several partitions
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
        self._batch_bytes = properties.batch_bytes
        if properties.grows_batches:
            self._batch_bytes = _GROWN_BATCH_BYTES
        self._accepted_bytes = 0  # of the records in the largest written batch, as compressed
        self.has_split = False
        """Whether a batch has been too large."""

    @property
    def has_found_topic(self) -> bool:
        """Whether the topic's metadata has ever been read."""
        return self._partitioner is not None

    @property
    def request_capacity(self) -> int:
        """The bytes of records that fit into one batch for each partition of a write."""
        if self._partitioner is None or not self._spreads:
            return self._batch_bytes
        spread = int(_BATCH_FILL * self._batch_bytes * self._partitioner.available_count)
        return max(spread, self._batch_bytes)

    @property
    def writes_per_cycle(self) -> int:
        """The number of writes after which each partition has had its turn."""
        if self._partitioner is None or self._partition is not None or self._spreads:
            return 1
        return self._partitioner.available_count

    @property
    def _spreads(self) -> bool:
        return self._partition is None and (self._parallel or self._was_spread)

    @property
    def throttled_until(self) -> float:
        """The event loop's time until which a quota delays further requests."""
        return self._producer.throttled_until

    async def find_topic(self) -> list[int]:
        """Return the topic's partitions, without waiting through an outage. Raises KafkaError."""
        indexes, _ = await asyncio.gather(
            partitions_to_write(self._cluster, self._topic), self._producer.prefetch_id()
        )
        leaders = self._cluster.leaders
        self._adopt(indexes, [i for i in indexes if TopicPartition(self._topic, i) in leaders])
        return indexes

    def stop_retrying(self, seconds: float) -> None:
        """End all retries and long uploads after this time."""
        self._closes_at = self._now() + seconds

    async def write(self, records: Sequence[ProducerRecord]) -> AsyncIterator[list[Written]]:
        """Write records in order, and yield the outcomes of each round of requests."""
        deadline = self._now() + self._properties.delivery_timeout
        sizes = list(map(record_size, records))
        queues = {_UNROUTED: [list(range(len(records)))]}  # the unsent batches of each partition
        routed_to: Sequence[int] | None = None  # the topic's partitions at that time
        may_route = True
        rebuilds = count(1)
        while queues:
            try:
                if may_route:
                    partitioner = await self._current_partitioner()
                    # Routing again can put a record behind later ones, so it needs a reason.
                    if routed_to != partitioner.partitions:
                        queues = self._route(partitioner, records, sizes, _unsent(queues))
                        routed_to = partitioner.partitions
                heads = {
                    TopicPartition(self._topic, partition): [records[i] for i in queue[0]]
                    for partition, queue in queues.items()
                }
                results = await self._deliver(heads, deadline)
            except (KafkaError, BrokerUnavailable) as error:
                yield [Written(_unsent(queues), _UNROUTED, error)]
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
            may_route = stale is not None
            if stale is not None:
                self._refresh_at = -math.inf
                if not await self._back_off(stale, next(rebuilds), deadline):
                    yield [Written(_unsent(queues), _UNROUTED, stale)]
                    return

    def _route(
        self,
        partitioner: Partitioner,
        records: Sequence[ProducerRecord],
        sizes: Sequence[int],
        indexes: Sequence[int],
    ) -> dict[int, list[list[int]]]:
        """Return the batches of each partition that gets some of the records at ``indexes``."""
        properties = self._properties
        if self._partition is not None:
            return {self._partition: cut_batches(indexes, sizes, self._batch_bytes)}
        routed: defaultdict[int, list[int]] = defaultdict(list)
        for run in self._sticky_runs(indexes, sizes, partitioner.available_count):
            partitioner.next_batch()
            for index in run:
                if properties.round_robin:
                    routed[partitioner.next_in_turn()].append(index)
                else:
                    key = None if properties.ignore_keys else records[index].key
                    routed[partitioner.partition_of(key)].append(index)
        self._was_spread = len(routed) > 1
        return {
            partition: cut_batches(of_partition, sizes, self._batch_bytes)
            for partition, of_partition in routed.items()
        }

    def _sticky_runs(
        self, indexes: Sequence[int], sizes: Sequence[int], partition_count: int
    ) -> list[Sequence[int]]:
        """Divide records into runs, each of which has its own sticky partition.

        With only one run, the caller can stop at a failure before any later record is written. So
        even a parallel write has one run if a record may be too large for the topic.
        """
        may_be_rejected = self.has_split or max(sizes) > self._accepted_bytes
        if may_be_rejected or not self._parallel:
            return [indexes]
        run_bytes = min(STICKY_BYTES, max(self._batch_bytes, 1))
        return cut_evenly(indexes, sizes, run_bytes, partition_count)

    async def _current_partitioner(self) -> Partitioner:
        """Return the partitioner, after refreshing its metadata if that is due."""
        properties = self._properties
        if self._now() >= self._refresh_at:
            seconds = properties.delivery_timeout if self.has_found_topic else properties.max_block
            await self._retrying(self._refresh, self._now() + seconds)
        assert self._partitioner is not None
        return self._partitioner

    async def _refresh(self) -> None:
        await require_allowed(self._cluster, [self._topic], Action.PRODUCE)
        partitions = (await describe_topic(self._cluster, self._topic, create=True)).partitions
        available = [each.index for each in partitions if each.leader is not None]
        self._adopt([each.index for each in partitions], available)

    def _adopt(self, partitions: Sequence[int], available: Sequence[int]) -> None:
        self._partitioner = self._partitioner or Partitioner(partitions, self._properties.key_hash)
        self._partitioner.update(partitions, available)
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
                if isinstance(result, int):
                    record_bytes = len(batches[tp]) - HEADER_SIZE
                    self._accepted_bytes = max(self._accepted_bytes, record_bytes)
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

    async def _retrying[T](self, call: Callable[[], Awaitable[T]], deadline: float) -> T:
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
