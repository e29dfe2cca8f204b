"""Stale replicas: logs that were to be deleted while their broker was down.

A topic deletion or reassignment does not wait for such a broker. The controller lists the stale
replicas in the metadata store, and has them deleted when the broker is back. While a replica is
listed, it counts as offline and gets no LeaderAndIsr. A new partition with the same name therefore
never starts from the old log, and a repeated StopReplica never deletes the new log.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.context import Replica
from kavka.replication.store.base import Create, Delete, Operation, SetData
from kavka.replication.znodes import StaleReplicasNode
from kavka.runtime.time_slicing import gather_in_batches

TOPICS_PER_BROKER_MAX: Final = 10_000
"""The maximum number of topics whose deletion is deferred for one broker that is down.

Any further topic deletion waits until the broker is back.
"""

_Changes = Mapping[tuple[int, str], Collection[int]]
"""The partitions whose logs remain to be deleted, as a new value for each (broker, topic)."""


class StaleReplicas:
    """The list of replicas that must be deleted when their broker, which is down, returns.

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
        for path, node in zip(paths, await gather_in_batches(store.get, paths), strict=True):
            if isinstance(node, BaseException):
                raise node
            listed = znodes.decode_stale_replicas(path, node[0])
            self._stale.setdefault(listed.broker, {})[listed.topic] = listed

    def can_defer(self, broker: int) -> bool:
        """Return whether a broker is down and deleting its replicas may wait until it returns.

        Deletions are never postponed if an Apache Kafka broker could become controller, because a
        Kafka controller would ignore the stored list of postponed deletions.
        """
        return (
            broker not in self._controller.cluster.brokers
            and not self._controller.config.has_fixed_protocol
            and len(self._stale.get(broker, ())) < TOPICS_PER_BROKER_MAX
        )

    def on_live_brokers(self) -> list[Replica]:
        """Return the replicas whose deletion was postponed and whose broker is now back."""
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
        changes = {key: self._of(*key) | new for key, new in _grouped(replicas).items()}
        await self._write(changes, along)

    async def remove(self, deleted: Iterable[Replica]) -> list[Replica]:
        """Take replicas that have now been deleted off the list of postponed deletions.

        Return the replicas in ``deleted`` that were on the list.
        """
        cleared = sorted(
            replica for replica in deleted if self._controller.cluster.is_stale(*replica)
        )
        await self._write({key: self._of(*key) - gone for key, gone in _grouped(cleared).items()})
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

    async def _write(self, changes: _Changes, along: Iterable[Operation] = ()) -> None:
        nodes = [self._node(*key, indexes) for key, indexes in changes.items()]
        operations: list[Operation] = []
        for node in nodes:
            path = znodes.stale_replicas_path(node.broker, node.topic)
            if not node.partitions:
                operations.append(Delete(path))
            else:
                write = SetData if self._of(node.broker, node.topic) else Create
                operations.append(write(path, znodes.encode_stale_replicas(node)))
        await self._controller.write_in_parts([*operations, *along])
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
