"""Brokers that have marked themselves as isolated: alive, but cut off or with a stalled disk.

The controller treats such a broker much like one in controlled shutdown, until the mark is gone.
``broker/cluster/isolation.py`` decides on the mark.
"""

from collections.abc import Awaitable, Callable

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.store.base import NoNode, WatchEvent
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")


class IsolatedBrokers:
    """The handler of isolated brokers, for one controller epoch."""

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

    async def load(self) -> None:
        """Read which of the live brokers are isolated, and watch for changes."""
        self._cluster.isolated = await self._read() & self._cluster.brokers.keys()

    async def update(self) -> None:
        """Move partitions away from isolated brokers, and take back those that have returned.

        Also call this when brokers have registered, because one of them may be able to take over.
        """
        cluster, before = self._cluster, self._cluster.isolated
        await self.load()
        batch = self._controller.batch()
        for broker_id in sorted((before - cluster.isolated) & cluster.brokers.keys()):
            logger.info("A broker is no longer cut off or stalled broker=%d", broker_id)
            partitions = self._partitions_on(broker_id)
            for tp in partitions:  # it got none as a follower
                batch.add_leader_and_isr([broker_id], tp)
            await self._leadership.elect_missing_leaders(partitions, batch)
            await self._send(batch)
        for broker_id in sorted(cluster.isolated):
            if broker_id not in before:
                logger.warning("A broker is cut off or has a stalled disk broker=%d", broker_id)
            partitions = self._partitions_on(broker_id)
            await self._leadership.replace_leader(broker_id, partitions, batch)
            await self._send(batch)  # sent early, because clients are waiting for these leaders
            followed = [tp for tp in partitions if cluster.get(tp).leader != broker_id]
            await self._leadership.remove_from_isr(dict.fromkeys(followed, broker_id), batch)
            await self._send(batch)

    def _partitions_on(self, broker_id: int) -> list[TopicPartition]:
        deleting = self._cluster.deleting
        return [tp for tp in self._cluster.on_broker(broker_id) if tp.topic not in deleting]

    async def _read(self) -> set[int]:
        store = self._controller.store
        try:
            names = await store.children(znodes.ISOLATED, self._on_change)
        except NoNode:  # no broker with fast failover has started yet
            if await store.exists(znodes.ISOLATED, self._on_change) is not None:
                self._controller.enqueue(self.update, urgent=True)
            return set()
        return {int(name) for name in names if name.isdecimal()}

    def _on_change(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.update, urgent=True)
