"""Stale replicas: the stored orders to delete logs, which stay until the broker acknowledges them.

A reassignment lists each replica that it removes, in the transaction that changes the assignment. A
topic deletion lists the replicas on brokers that are down, and does not wait for those brokers.
Every controller has the listed logs deleted as soon as their broker is alive.

While a replica is listed, it counts as offline and gets no LeaderAndIsr. A replica that is moved
back, or a new partition with the same name, therefore never starts from the old log, and a repeated
StopReplica never deletes the new log.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.context import Replica
from kavka.replication.store.base import Create, Delete, Operation, SetData, TooLarge
from kavka.replication.znodes import StaleReplicasNode
from kavka.runtime.time_slicing import gather_in_batches

TOPICS_PER_BROKER_MAX: Final = 10_000
"""The maximum number of topics that are listed for one broker.

Any further topic deletion waits until the broker is back.
"""


class StaleReplicas:
    """The list of replicas that their brokers have yet to delete.

    The list is kept both in ``ControllerContext.stale`` and in znodes. Each controller epoch has
    its own instance.
    """

    def __init__(self, controller: ActiveController) -> None:
        self._controller = controller
        self._stale = controller.cluster.stale

    async def load(self) -> None:
        """Load the list of postponed replica deletions that earlier controllers have stored.

        Raises StoreError.
        """
        store = self._controller.store
        names = sorted(await store.children(znodes.STALE_REPLICAS))
        paths = [f"{znodes.STALE_REPLICAS}/{name}" for name in names]
        for path, node in zip(paths, await gather_in_batches(store.get, paths, 250), strict=True):
            if isinstance(node, BaseException):
                raise node
            listed = znodes.decode_stale_replicas(path, node[0])
            self._stale.setdefault(listed.broker, {})[listed.topic] = listed

    def can_list(self, broker: int) -> bool:
        """Return whether further replicas of a broker may be listed.

        Nothing is listed if an Apache Kafka broker could become controller, because a Kafka
        controller would ignore the list.
        """
        is_full = len(self._stale.get(broker, ())) >= TOPICS_PER_BROKER_MAX
        return not is_full and not self._controller.config.has_fixed_protocol

    def can_defer(self, broker: int) -> bool:
        """Return whether a broker is down and deleting its replicas may wait until it returns."""
        return broker not in self._controller.cluster.brokers and self.can_list(broker)

    def on_live_brokers(self) -> list[Replica]:
        """Return the listed replicas whose broker is alive."""
        return [
            (broker, TopicPartition(topic, index))
            for broker in self._controller.cluster.brokers
            for topic, node in self._stale.get(broker, {}).items()
            for index in sorted(node.partitions)
        ]

    async def add(self, replicas: Iterable[Replica], along: Iterable[Operation] = ()) -> None:
        """Record in the store that ``replicas`` must be deleted when their brokers return.

        ``along`` holds further store operations, which are applied last.
        """
        await self._write(self._nodes_with(replicas), along)

    async def add_with_assignments(
        self, replicas: Iterable[Replica], topics: Iterable[str]
    ) -> dict[str, TooLarge]:
        """Store the assignments of ``topics``, each atomically with its removed ``replicas``.

        Return the error of each topic whose transaction was too large.
        """
        nodes = self._nodes_with((broker, tp) for broker, tp in replicas if self.can_list(broker))
        orders: dict[str, list[Operation]] = {}
        for node in nodes:
            orders.setdefault(node.topic, []).append(self._operation(node))
        too_large = await self._controller.write_topics(topics, orders)
        self._remember(node for node in nodes if node.topic not in too_large)
        return too_large

    async def remove(self, deleted: Iterable[Replica]) -> list[Replica]:
        """Take replicas that have now been deleted off the list of postponed deletions.

        Return the replicas in ``deleted`` that were on the list.
        """
        cleared = sorted(
            replica for replica in deleted if self._controller.cluster.is_stale(*replica)
        )
        await self._write(
            [self._node(*key, self._of(*key) - gone) for key, gone in _grouped(cleared).items()]
        )
        return cleared

    def _of(self, broker: int, topic: str) -> frozenset[int]:
        node = self._stale.get(broker, {}).get(topic)
        return frozenset() if node is None else node.partitions

    def _node(self, broker: int, topic: str, indexes: Collection[int]) -> StaleReplicasNode:
        listed = self._stale.get(broker, {}).get(topic)
        epoch = -1 if listed is None else listed.leader_epoch
        for index in indexes:
            partition = self._controller.cluster.find(TopicPartition(topic, index))
            if partition is not None and partition.state is not None:
                epoch = max(epoch, partition.state.leader_epoch)
        return StaleReplicasNode(broker, topic, frozenset(indexes), epoch)

    def _nodes_with(self, added: Iterable[Replica]) -> list[StaleReplicasNode]:
        return [self._node(*key, self._of(*key) | new) for key, new in _grouped(added).items()]

    def _operation(self, node: StaleReplicasNode) -> Operation:
        path = znodes.stale_replicas_path(node.broker, node.topic)
        if not node.partitions:
            return Delete(path)
        write = SetData if self._of(node.broker, node.topic) else Create
        return write(path, znodes.encode_stale_replicas(node))

    async def _write(
        self, nodes: Sequence[StaleReplicasNode], along: Iterable[Operation] = ()
    ) -> None:
        await self._controller.write_in_parts([*map(self._operation, nodes), *along])
        self._remember(nodes)

    def _remember(self, nodes: Iterable[StaleReplicasNode]) -> None:
        for node in nodes:
            topics = self._stale.setdefault(node.broker, {})
            if node.partitions:
                topics[node.topic] = node
            else:
                del topics[node.topic]
            if not topics:
                del self._stale[node.broker]


def _grouped(replicas: Iterable[Replica]) -> dict[tuple[int, str], set[int]]:
    grouped: dict[tuple[int, str], set[int]] = {}
    for broker, tp in sorted(replicas):
        grouped.setdefault((broker, tp.topic), set()).add(tp.partition)
    return grouped
