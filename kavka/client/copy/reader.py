"""The reads of a cluster's partitions, which share Fetch requests.

Only the first batch of a response may exceed its size limits. Sharing therefore bounds memory too,
however large the batches are. A read for which a response had no room goes into the next request.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient
from kavka.client.consumer.batches import Fetched, split_batches
from kavka.client.copy.concurrency import ReadBudget, settle
from kavka.client.copy.identity import confirm
from kavka.client.errors import raise_on_error
from kavka.client.routing import send_to_leaders
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from kavka.protocol.topics import TopicPartition

_REQUESTS_MAX: Final = 4  # in flight; they divide the budget
_PARTITIONS_MAX: Final = 1_000  # in one request
_WAIT_MS: Final = 500  # reads from tiered storage need some time
_SIZE_GROWTH: Final = 8
_THROTTLED_BYTES_MIN: Final = 64 << 10
_READ_COMMITTED: Final = 1


@dataclass(eq=False)
class _Read:
    tp: TopicPartition
    topic_id: str | None
    start: int
    stop: int
    size: int
    result: asyncio.Future[Fetched]


class ClusterReader:
    """A queue of reads, with at most one for each partition."""

    def __init__(self, client: ClusterClient, budget: ReadBudget) -> None:
        self._client = client
        self._budget = budget
        self._queue: list[_Read] = []
        self._dispatching: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[None]] = set()
        # The last response predicts the next one.
        self._response_bytes = budget.limit
        self._partitions_per_request = _PARTITIONS_MAX
        self._quota_bytes = budget.limit  # the response size that the source's quota lets through
        self._served = 0  # responses with records

    @property
    def _request_bytes(self) -> int:
        return min(self._budget.limit // _REQUESTS_MAX, self._quota_bytes)

    async def read(
        self, tp: TopicPartition, topic_id: str | None, start: int, stop: int, size: int
    ) -> Fetched:
        """Do what ``Side.read`` does. Raises KafkaError if the topic has another id by now."""
        read = _Read(tp, topic_id, start, stop, size, asyncio.get_running_loop().create_future())
        self._queue.append(read)
        self._wake()
        return await read.result

    def _wake(self) -> None:
        if self._dispatching is None or self._dispatching.done():
            self._dispatching = asyncio.create_task(self._dispatch())

    async def _dispatch(self) -> None:
        while self._queue:
            size = max(self._budget.limit // _REQUESTS_MAX, self._response_bytes)
            await self._budget.wait_for(size)
            task = asyncio.create_task(self._serve(self._take(), size))
            self._requests.add(task)
            task.add_done_callback(self._requests.discard)
            await asyncio.sleep(0)  # lets the task take its memory

    def _take(self) -> list[_Read]:
        """Remove the oldest read from the queue, and others that seem to have the same leader."""
        leaders = self._client.leaders
        leader = leaders.get(self._queue[0].tp)
        fitting = (each for each in self._queue if leaders.get(each.tp) == leader)
        taken = dict.fromkeys(islice(fitting, self._partitions_per_request))
        self._queue = [each for each in self._queue if each not in taken]
        return list(taken)

    async def _serve(self, reads: list[_Read], size: int) -> None:
        served_before = self._served
        with self._budget.holding(size):
            try:
                await self._client.with_retries(partial(self._attempt, reads))
            except Exception as error:
                was_empty = (
                    isinstance(error, KafkaError) and error.code is ErrorCode.OFFSET_NOT_AVAILABLE
                )
                others_took_quota = was_empty and self._served > served_before
                if not others_took_quota:
                    self._fail(reads, error)
        self._queue[:0] = _unfinished(reads)
        self._wake()

    def _fail(self, reads: list[_Read], error: Exception) -> None:
        self._partitions_per_request = _PARTITIONS_MAX  # the rest may as well fail together
        for read in reads:
            settle(read.result, error)

    async def _attempt(self, reads: list[_Read]) -> None:
        """Fetch from one leader. Raises a retriable error unless that finishes a read."""
        reads = _unfinished(reads)
        leaders = await send_to_leaders(self._client, [each.tp for each in reads], _name_leader)
        outcomes: dict[_Read, Fetched | KafkaError] = {}
        by_leader = defaultdict(list)
        for read in reads:
            leader = leaders[read.tp]
            if isinstance(leader, KafkaError):
                outcomes[read] = leader
            else:
                by_leader[leader].append(read)
        if by_leader:
            node = next(iter(by_leader))
            outcomes |= await self._fetch(node, by_leader[node])
        retriable = []
        for read, outcome in outcomes.items():
            if isinstance(outcome, KafkaError) and outcome.code in RETRIABLE_ERRORS:
                retriable.append(outcome)
            else:
                settle(read.result, outcome)
        if retriable and len(retriable) == len(outcomes):
            raise retriable[0]

    async def _fetch(self, node: int, reads: list[_Read]) -> dict[_Read, Fetched | KafkaError]:
        client = self._client
        timeout = client.timeout + _WAIT_MS / 1000
        # A broker handles the two requests in order, so the confirmation needs no round trip.
        response, errors = await asyncio.gather(
            client.send(self._request(reads), FetchResponse, node, timeout=timeout),
            confirm(client, node, {each.tp: each.topic_id for each in reads}),
        )
        raise_on_error(response.error_code)
        found = {
            TopicPartition(topic.topic, data.partition_index): data
            for topic in response.responses
            for data in topic.partitions
        }
        outcomes = {each: errors[each.tp] or _outcome(each, found.get(each.tp)) for each in reads}
        sizes = [len(each.data) for each in outcomes.values() if isinstance(each, Fetched)]
        if sizes:
            self._served += 1
            self._adapt(reads, sizes)
            self._quota_bytes = self._request_bytes + _THROTTLED_BYTES_MIN
        elif response.throttle_time_ms:  # the pause grows with the response that was withheld
            self._quota_bytes = max(self._request_bytes // 2, _THROTTLED_BYTES_MIN)
        return outcomes

    def _request(self, reads: list[_Read]) -> FetchRequest:
        topics = defaultdict(list)
        for each in reads:
            topics[each.tp.topic].append(
                FetchPartition(
                    partition=each.tp.partition,
                    fetch_offset=each.start,
                    partition_max_bytes=each.size,
                )
            )
        return FetchRequest(
            max_wait_ms=_WAIT_MS,
            min_bytes=1,
            max_bytes=self._request_bytes,
            isolation_level=_READ_COMMITTED,
            topics=[FetchTopic(topic=name, partitions=each) for name, each in topics.items()],
        )

    def _adapt(self, reads: list[_Read], sizes: list[int]) -> None:
        """Shape the next requests, given the sizes of the reads that a response has served."""
        self._response_bytes = sum(sizes)
        was_full = self._response_bytes >= self._request_bytes // 2
        if was_full:  # reads that will not fit are better left to concurrent requests
            self._partitions_per_request = min(2 * len(sizes), _PARTITIONS_MAX)
            return
        self._partitions_per_request = _PARTITIONS_MAX
        for read in reads:  # those that got nothing have a batch above their size
            read.size = min(read.size * _SIZE_GROWTH, self._request_bytes)


async def _name_leader(node: int, tps: list[TopicPartition]) -> dict[TopicPartition, int]:
    return dict.fromkeys(tps, node)


def _unfinished(reads: list[_Read]) -> list[_Read]:
    return [each for each in reads if not each.result.done()]


def _outcome(read: _Read, data: PartitionData | None) -> Fetched | KafkaError:
    if data is not None:  # a throttled response is empty
        try:
            raise_on_error(data.error_code)
            fetched = split_batches(data, read.start, read.stop, committed=True)
        except KafkaError as error:
            return error
        if fetched.next_offset > read.start:
            return fetched
    return KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, f"offset {read.start} cannot be read")
