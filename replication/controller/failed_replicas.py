"""Replicas whose broker rejected LeaderAndIsr, or StopReplica with KAFKA_STORAGE_ERROR.

The response does not say whether the cause will pass, as a full disk does, so the controller
repeats the request until it succeeds. If the log directory has really failed, the broker rejects
every retry and the replica stays offline.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.messages.k05_stop_replica import StopReplicaResponse
from kavka.protocol.topics import TopicPartition
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.log_ends import OPENED
from kavka.replication.controller.request_batch import RequestBatch
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")

_RETRY_S: Final = 2.0
_RETRY_S_PER_REPLICA: Final = 0.01  # a dead disk with thousands of them is retried less often
_DELETION_RETRY_S: Final = 10.0
_OFFLINE_DELETION_RETRY_S_MAX: Final = 300.0


class _DeletionRetry:
    """The timer of failed deletions. Its delay doubles up to ``longest`` while retries fail."""

    def __init__(self, controller: ActiveController, longest: float) -> None:
        self._controller = controller
        self._longest = longest
        self._is_scheduled = False
        self._delay = 0.0
        self._retried_at = -math.inf

    def schedule(self, resume: Callable[[], Awaitable[None]]) -> None:
        """Call ``resume`` as an event of the controller, unless a call is already scheduled."""
        if self._is_scheduled:
            return
        loop = asyncio.get_running_loop()

        async def retry() -> None:
            self._is_scheduled = False
            self._retried_at = loop.time()
            await resume()

        has_retry_failed = loop.time() - self._retried_at < self._delay
        self._delay = min(2 * self._delay, self._longest) if has_retry_failed else _DELETION_RETRY_S
        self._is_scheduled = True
        loop.call_later(self._delay, self._controller.enqueue, retry)


class FailedReplicas:
    """The tracker of rejected replicas, for one controller epoch.

    It keeps ``ControllerContext.failed`` up to date, and retries the failed requests.
    """

    def __init__(
        self,
        controller: ActiveController,
        leadership: LeaderElector,
        send: Callable[[RequestBatch], Awaitable[None]],
    ) -> None:
        self._controller = controller
        self._cluster = controller.cluster
        self._leadership = leadership
        self._send = send
        self._retrying: set[int] = set()  # brokers with a scheduled retry
        self._online_deletions = _DeletionRetry(controller, _DELETION_RETRY_S)
        # An offline replica's disk may only be slow, but it may also be dead.
        self._offline_deletions = _DeletionRetry(controller, _OFFLINE_DELETION_RETRY_S_MAX)

    async def update(
        self, broker_id: int, request: LeaderAndIsrRequest, response: LeaderAndIsrResponse
    ) -> None:
        """Mark a broker's replicas offline or online according to its LeaderAndIsr response.

        A replica that was rejected for any reason goes offline. It comes back online when a later
        response shows that the broker has opened the log.
        """
        known = self._cluster.failed
        failed: list[TopicPartition] = []
        recovered: list[TopicPartition] = []
        for name, topic_id, index, code in _outcomes(request, response):
            if not known and code in OPENED:
                continue
            tp = TopicPartition(name, index)
            partition = self._cluster.find(tp)
            if partition is None or self._cluster.topics[name].topic_id != topic_id:
                continue
            if code in OPENED:
                if (broker_id, tp) in known:
                    recovered.append(tp)
            elif broker_id in partition.replicas:
                self._schedule_retry(broker_id)
                if (broker_id, tp) not in known:
                    failed.append(tp)
        if failed:
            await self._take_offline(broker_id, failed)
        if recovered:
            await self._bring_online(broker_id, recovered)

    async def _take_offline(self, broker_id: int, partitions: Sequence[TopicPartition]) -> None:
        logger.error(
            "Replicas are offline because their broker rejected them, see its log broker=%d "
            "partitions=%s",
            broker_id,
            ", ".join(map(str, partitions)),
        )
        self._cluster.failed.update((broker_id, tp) for tp in partitions)
        in_use = self._in_use(partitions)
        batch = self._controller.batch()
        await self._leadership.elect_missing_leaders(in_use, batch)
        await self._leadership.remove_from_isr(dict.fromkeys(in_use, broker_id), batch)
        batch.add_metadata(partitions)
        await self._send(batch)

    async def _bring_online(self, broker_id: int, partitions: Sequence[TopicPartition]) -> None:
        logger.warning(
            "Replicas came back online broker=%d partitions=%s",
            broker_id,
            ", ".join(map(str, partitions)),
        )
        self._cluster.failed.difference_update((broker_id, tp) for tp in partitions)
        batch = self._controller.batch()
        if broker_id not in self._cluster.shutting_down:
            # The request that the broker accepted may be older than its removal from the ISR.
            for tp in self._in_use(partitions):
                if broker_id in self._cluster.get(tp).replicas:
                    batch.add_leader_and_isr([broker_id], tp)
        await self._leadership.elect_missing_leaders(self._in_use(partitions), batch)
        batch.add_metadata(partitions)
        await self._send(batch)

    def _schedule_retry(self, broker_id: int) -> None:
        """Schedule resending LeaderAndIsr for the replicas that a broker failed to open.

        The next retry is scheduled only after the broker has responded to the previous request, so
        retries never pile up.
        """
        if broker_id not in self._retrying:
            delay = _RETRY_S + _RETRY_S_PER_REPLICA * len(self._cluster.failed)
            asyncio.get_running_loop().call_later(
                delay, self._controller.enqueue, lambda: self._retry(broker_id)
            )
            self._retrying.add(broker_id)

    async def _retry(self, broker_id: int) -> None:
        self._retrying.discard(broker_id)
        cluster = self._cluster
        if broker_id in cluster.shutting_down:
            return  # the broker has stopped its replicas
        batch = self._controller.batch()
        for tp in self._in_use(sorted(tp for broker, tp in cluster.failed if broker == broker_id)):
            if broker_id in cluster.get(tp).replicas:
                batch.add_leader_and_isr([broker_id], tp)
        await self._send(batch)

    def retry_deletion(
        self, broker_id: int, response: StopReplicaResponse, resume: Callable[[], Awaitable[None]]
    ) -> None:
        """Schedule a call of ``resume`` if StopReplica failed with a storage error."""
        for each in response.partition_errors:
            if each.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
                replica = broker_id, TopicPartition(each.topic_name, each.partition_index)
                is_offline = replica in self._cluster.failed
                retry = self._offline_deletions if is_offline else self._online_deletions
                retry.schedule(resume)

    def _in_use(self, partitions: Iterable[TopicPartition]) -> list[TopicPartition]:
        return [tp for tp in partitions if tp.topic not in self._cluster.deleting]


def _outcomes(
    request: LeaderAndIsrRequest, response: LeaderAndIsrResponse
) -> Iterator[tuple[str, bytes, int, int]]:
    """Yield the topic name, topic id, partition index and error code of each requested replica."""
    if response.error_code != ErrorCode.NONE:
        for requested in request.topic_states:
            name, topic_id = requested.topic_name, requested.topic_id
            for state in requested.partition_states:
                yield name, topic_id, state.partition_index, response.error_code
        return
    names = {topic.topic_id: topic.topic_name for topic in request.topic_states}
    for topic in response.topics:
        for error in topic.partition_errors:
            yield names[topic.topic_id], topic.topic_id, error.partition_index, error.error_code
