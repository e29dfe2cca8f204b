"""Topic deletion: first from the brokers' metadata, then from their disks, last from the store.

A topic is marked for deletion by the znode ``/admin/delete_topics/<topic>``. That znode is deleted
last, so that a new controller can resume the deletion. The deletion does not wait for brokers that
are down, so the topic name can be reused immediately. The replicas on such a broker are deleted
when the broker returns; see ``stale_replicas.py``.

A live broker without a replica may coordinate the topic's groups. The name therefore becomes free
only when every such broker has removed the topic from its metadata, or after a timeout.

Unlike in Kafka, a deletion does not wait for a reassignment to finish, because the reassignment
would only produce one more replica to delete.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from kavka.config import limits
from kavka.protocol.errors import ErrorCode, error_name
from kavka.protocol.messages.k05_stop_replica import StopReplicaRequest, StopReplicaResponse
from kavka.protocol.messages.k06_update_metadata import UpdateMetadataRequest
from kavka.protocol.topics import TopicPartition
from kavka.replication import deleted_epochs, deleted_topics, znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.context import Replica
from kavka.replication.controller.event_queue import Backlog
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.controller.stale_replicas import StaleReplicas
from kavka.replication.metadata import LEADER_DURING_DELETE
from kavka.replication.store.base import NoNode, StoreError
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.time_slicing import iterate_timed, map_in_batches

logger = get_logger("kavka.controller")

_METADATA_TIMEOUT_SECONDS: Final = 10.0  # the Java client waits for 30 s, and librdkafka for 60


class TopicDeletion:
    """The topic deletions of one controller epoch (Kafka's ``TopicDeletionManager``)."""

    def __init__(
        self,
        controller: ActiveController,
        stale: StaleReplicas,
        send: Callable[[RequestBatch], Awaitable[None]],
    ) -> None:
        self._stale = stale
        self._controller = controller
        self._send = send
        self._cluster = controller.cluster
        self._left: dict[str, set[Replica]] = {}  # replicas not known to be deleted, by topic
        # replicas with a StopReplica in flight, stale ones too
        self._in_flight: set[Replica] = set()
        # brokers whose metadata may still have the topic, by topic id
        self._unaware: dict[bytes, set[int]] = {}
        self._finishing = Backlog(controller.enqueue, self._finish_those_done)
        self._pruning: asyncio.Task[None] | None = None

    async def load(self) -> None:
        """Load the ids of the topics that earlier controllers have deleted. Raises StoreError."""
        self._cluster.deleted_ids = await deleted_topics.read_ids(self._controller.store)

    def blocked(self, topic: str) -> bool:
        """Return whether a deletion is waiting for a dead broker or disk, possibly forever."""
        return any(
            (broker, tp) in self._cluster.failed
            or (broker not in self._cluster.brokers and not self._stale.can_defer(broker))
            for broker, tp in self._left.get(topic, ())
        )

    def mark(self, topic: str) -> None:
        """Mark a topic for deletion.

        The next call to ``resume`` removes the topic from all brokers' metadata.
        """
        logger.info("Topic marked for deletion topic=%s", topic)
        self._cluster.deleting.add(topic)

    async def resume(self) -> None:
        """Advance every deletion as far as the live brokers allow."""
        batch = self._controller.batch()
        due = set(self._stale.on_live_brokers())
        clock = self._controller.clock.monotonic
        begun: dict[bytes, str] = {}
        async for topic in iterate_timed(sorted(self._cluster.deleting), clock):
            partitions = self._cluster.topics[topic].partitions
            if topic not in self._left:
                self._left[topic] = {
                    (replica, TopicPartition(topic, index))
                    for index, partition in partitions.items()
                    for replica in partition.replicas
                    # A partition that has never had a leader has no logs to wait for.
                    if partition.state is not None or replica in self._cluster.brokers
                }
                batch.add_metadata(TopicPartition(topic, index) for index in partitions)
                topic_id = self._cluster.topics[topic].topic_id
                self._unaware[topic_id] = self._cluster.brokers.keys() - self._cluster.isolated
                begun[topic_id] = topic
            if self._is_done(topic):
                self._finishing.add(topic)
            due.update(each for each in self._left[topic] if each[0] in self._cluster.brokers)
        if begun:
            loop = asyncio.get_running_loop()
            loop.call_later(_METADATA_TIMEOUT_SECONDS, self._metadata_timed_out, begun)
        await self._send(batch)
        brokers_of: dict[TopicPartition, list[int]] = {}
        async for broker, tp in iterate_timed(sorted(due - self._in_flight), clock):
            brokers_of.setdefault(tp, []).append(broker)
        async for part in self._controller.pacer.parts(sorted(brokers_of)):
            alive = self._cluster.brokers
            await self._delete_logs([(b, tp) for tp in part for b in brokers_of[tp] if b in alive])

    async def _delete_logs(self, replicas: Sequence[Replica]) -> None:
        self._in_flight.update(replicas)
        batch = self._controller.batch()
        # Stop all replicas before deleting any, so that no follower fetches from a leader without a
        # log.
        for delete in (False, True):
            for broker, tp in replicas:
                batch.add_stop_replica([broker], tp, delete=delete, in_any_epoch=True)
            await self._send(batch)

    def delete_removed(self, replicas: Iterable[Replica], batch: RequestBatch) -> None:
        """Have live brokers delete the replicas that a reassignment has just removed."""
        for replica in replicas:
            broker, tp = replica
            if broker not in self._cluster.brokers or replica in self._in_flight:
                continue
            batch.add_stop_replica([broker], tp, delete=True)
            if self._cluster.is_stale(broker, tp):  # a second response could clear a later order
                self._in_flight.add(replica)

    def broker_gone(self, broker_id: int) -> None:
        """Forget the requests in flight to a broker that has died, and what it has confirmed.

        It may return with a restored disk, which has the deleted logs again.
        """
        self._in_flight = {replica for replica in self._in_flight if replica[0] != broker_id}
        for unaware in self._unaware.values():
            unaware.discard(broker_id)
        if self._stale.can_defer(broker_id):
            for topic, left in self._left.items():
                left.update(
                    (broker_id, TopicPartition(topic, index))
                    for index, partition in self._cluster.topics[topic].partitions.items()
                    if broker_id in partition.replicas
                )

    def metadata_applied(self, broker_id: int, request: UpdateMetadataRequest) -> None:
        """Stop waiting for a broker that has removed deleted topics from its metadata."""
        if not self._unaware:
            return
        for topic in request.topic_states:
            is_removal = topic.partition_states[0].leader == LEADER_DURING_DELETE
            if is_removal and topic.topic_id in self._unaware:
                self._unaware[topic.topic_id].discard(broker_id)
                self._finishing.add(topic.topic_name)

    def _metadata_timed_out(self, names: Mapping[bytes, str]) -> None:
        late = {broker for topic_id in names for broker in self._unaware.pop(topic_id, ())}
        if late and not self._controller.resigned:
            logger.warning(
                "Stopped waiting for brokers to remove deleted topics from their metadata "
                "brokers=%s",
                sorted(late),
            )
            for name in names.values():
                self._finishing.add(name)

    async def replicas_stopped(
        self, broker_id: int, request: StopReplicaRequest, response: StopReplicaResponse
    ) -> list[Replica]:
        """Handle a StopReplica response, and finish deleting each topic whose last replica is gone.

        Return the stale replicas that the broker has now deleted; see ``stale_replicas.py``.
        """
        deleted = {
            TopicPartition(topic.topic_name, state.partition_index)
            for topic in request.topic_states
            for state in topic.partition_states
            if state.delete_partition
        }
        self._in_flight.difference_update((broker_id, tp) for tp in deleted)
        if response.error_code != ErrorCode.NONE:
            logger.error(
                "Broker rejected StopReplica broker=%d error=%s",
                broker_id,
                error_name(response.error_code),
            )
            return []
        for failed in response.partition_errors:
            tp = TopicPartition(failed.topic_name, failed.partition_index)
            if failed.error_code != ErrorCode.NONE and tp in deleted:
                deleted.discard(tp)
                logger.error(
                    "Failed to delete a replica partition=%s broker=%d error=%s",
                    tp,
                    broker_id,
                    error_name(failed.error_code),
                )
        cleared = await self._stale.remove((broker_id, tp) for tp in deleted)
        for tp in deleted:
            left = self._left.get(tp.topic)
            if left is not None:
                left.discard((broker_id, tp))
                self._finishing.add(tp.topic)
        return cleared

    async def _finish_those_done(self, topics: Iterable[str]) -> None:
        done = [topic for topic in sorted(topics) if self._is_done(topic)]
        async for part in self._controller.pacer.parts(done):
            await self._finish([topic for topic in part if self._is_done(topic)])

    def _is_done(self, topic: str) -> bool:
        left = self._left.get(topic)
        if left is None or self._unaware.get(self._cluster.topics[topic].topic_id):
            return False
        return all(self._stale.can_defer(broker) for broker, _ in left)

    async def _finish(self, names: Sequence[str]) -> None:
        """Remove topics from the store, now that no live broker has a replica of them."""
        topics = [self._cluster.topics[name] for name in names]
        # An earlier controller may have listed an id.
        ids = sorted({topic.topic_id for topic in topics} - self._cluster.deleted_ids)
        left = [replica for name in names for replica in self._left[name]]
        # This comes first: a half-deleted topic does not show which brokers still have its logs.
        await self._stale.add(left, along=map(deleted_topics.add_id, ids))
        self._cluster.deleted_ids.update(ids)
        if self._controller.remembers_deleted_epochs:
            await self._remember_epochs({each.name: each.highest_leader_epoch for each in topics})
        partitions = [(topic.name, index) for topic in topics for index in topic.partitions]
        async for part in self._controller.pacer.parts(partitions):
            parents = [znodes.partition_path(*tp) for tp in part]
            states = [znodes.state_path(*tp) for tp in part]
            await self._controller.delete_trees([*parents, *states])
        await map_in_batches(self._free_name, names)

    async def _remember_epochs(self, epochs: Mapping[str, int]) -> None:
        while True:
            writes = await deleted_epochs.prepare_writes(self._controller.store, epochs)
            with suppress(NoNode):  # a name was pruned meanwhile
                await self._controller.write_in_parts(writes)
                return

    async def _free_name(self, topic: str) -> None:
        """Delete a topic's last znodes atomically, so that a new topic inherits none of them."""
        await self._controller.delete_trees(
            [znodes.partitions_path(topic)],
            last=[
                znodes.topic_path(topic),
                znodes.config_path("topics", topic),
                znodes.delete_topic_path(topic),
            ],
        )
        topic_id = self._cluster.topics[topic].topic_id
        self._controller.override_store.forget_topic(topic, topic_id)
        self._left.pop(topic, None)
        self._cluster.forget(topic)
        logger.info("Topic deleted topic=%s", topic)
        if self._pruning is None and self._has_too_many_ids():
            self._pruning = start_restarting(self._prune_ids)

    def _has_too_many_ids(self) -> bool:
        return len(self._cluster.deleted_ids) > 1.1 * limits.DELETED_TOPIC_IDS_KEPT

    async def _prune_ids(self) -> None:
        """Forget the oldest deleted topics. As a controller event, this would delay failovers."""
        store, ids = self._controller.store, self._cluster.deleted_ids
        try:
            while self._has_too_many_ids():
                await deleted_epochs.remove_oldest(store, limits.DELETED_TOPIC_IDS_KEPT)
                await deleted_topics.remove_oldest(store, ids, limits.DELETED_TOPIC_IDS_KEPT)
        except StoreError as error:  # the next deletion tries again
            logger.warning("Failed to remove the ids of deleted topics error=%s", error)
        self._pruning = None

    def forget(self, topic: str) -> None:
        """Forget a topic that was removed from the store externally."""
        self._left.pop(topic, None)
        self._in_flight = {replica for replica in self._in_flight if replica[1].topic != topic}
