"""Partition reassignment (KIP-455).

The target replicas are added to the current ones and start fetching. Once all of them are in the
ISR, the replicas that are not in the target are removed and deleted. Reassignments are recorded in
the topic's znode, so that a new controller can resume them.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.assignment import check_replicas
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.context import ControllerContext, ControllerPartition
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.operations import Outcome, Reassignment, store_failure
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.controller.stale_replicas import StaleReplicas
from kavka.replication.membership import known_brokers
from kavka.replication.store.base import TooLarge, WatchEvent
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")


class ReassignmentManager:
    """The reassignments of one controller epoch."""

    def __init__(
        self, controller: ActiveController, leadership: LeaderElector, stale: StaleReplicas
    ) -> None:
        self._controller = controller
        self._stale = stale
        self._cluster: ControllerContext = controller.cluster
        self._leadership = leadership
        self.on_progress: Callable[[TopicPartition], None] = lambda tp: None
        """The callback for writes to the state znode of a partition that is being reassigned."""
        self._watched: set[TopicPartition] = set()

    def in_progress(self, partitions: Iterable[TopicPartition] | None) -> list[Reassignment]:
        """Return the reassignments in progress for these partitions, or for all if None."""
        selected = (
            [tp for tp, _ in self._cluster.partitions()] if partitions is None else partitions
        )
        reassignments: list[Reassignment] = []
        for tp in selected:
            partition = self._cluster.find(tp)
            if partition is None or tp.topic in self._cluster.deleting:
                continue
            if partition.being_reassigned:
                reassignments.append(
                    Reassignment(tp, partition.replicas, partition.adding, partition.removing)
                )
        return reassignments

    async def alter(
        self,
        targets: Mapping[TopicPartition, Sequence[int] | None],
        batch: RequestBatch,
        *,
        keep_factor: bool = False,
    ) -> dict[TopicPartition, Outcome]:
        """Start reassigning each partition in ``targets`` to the given replicas.

        A value of None cancels the partition's reassignment instead. Return each partition's error,
        or None for success.
        """
        outcomes: dict[TopicPartition, Outcome] = {}
        known = {*self._cluster.brokers, *await known_brokers.read(self._controller.store)}
        for tp, target in targets.items():
            try:
                await self._reassign(tp, self._checked(tp, target, known, keep_factor), batch)
            except KafkaError as error:
                outcomes[tp] = error
            except TooLarge as error:  # the topic's znode would exceed the size limit
                outcomes[tp] = store_failure(error)
            else:
                outcomes[tp] = None
        return outcomes

    def _checked(
        self, tp: TopicPartition, target: Sequence[int] | None, known: set[int], keep_factor: bool
    ) -> Sequence[int]:
        """Validate a requested reassignment, and return the replicas that the partition will get.

        A ``target`` of None cancels the reassignment, so the original replicas are returned. Raises
        KafkaError.
        """
        partition = self._cluster.find(tp)
        if partition is None or tp.topic in self._cluster.deleting:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The partition does not exist.")
        if target is None:
            if not partition.being_reassigned:
                raise KafkaError(
                    ErrorCode.NO_REASSIGNMENT_IN_PROGRESS,
                    ErrorCode.NO_REASSIGNMENT_IN_PROGRESS.name,
                )
            return partition.origin
        # Current replicas need not be known brokers, so that a new controller can resume with them.
        check_replicas(target, known.union(partition.replicas))
        if keep_factor and len(target) != len(partition.target):
            raise KafkaError(
                ErrorCode.INVALID_REPLICATION_FACTOR,
                f"The replication factor would change from {len(partition.target)} to "
                f"{len(target)}.",
            )
        return target

    async def _reassign(
        self, tp: TopicPartition, target: Sequence[int], batch: RequestBatch
    ) -> None:
        partition = self._cluster.get(tp)
        origin = partition.origin
        if not partition.being_reassigned and tuple(target) == partition.replicas:
            return
        # added by a reassignment that this one replaces
        dropped = set(partition.adding) - set(target)
        if dropped:
            await self._leadership.drop_replicas(tp, dropped, batch)
        await self._set_replicas(
            tp,
            (*target, *(replica for replica in origin if replica not in target)),
            tuple(replica for replica in target if replica not in origin),
            tuple(replica for replica in origin if replica not in target),
        )
        logger.info(
            "Reassignment started partition=%s from=%s to=%s",
            tp,
            list(origin),
            list(target),
        )
        for broker in dropped:
            await self._leadership.remove_from_isr(
                {tp: broker}, batch
            )  # it may have rejoined the ISR
        await self._delete_replicas(tp, dropped, batch)
        if partition.state is None:  # the partition never had a leader, so there is nothing to copy
            await self._set_replicas(tp, tuple(target), (), ())
            await self._leadership.elect_missing_leaders([tp], batch)
            batch.add_metadata([tp])
        elif not await self.finish_if_in_sync(tp, batch):
            await self._leadership.bump_leader_epoch([tp], batch)
            # in case a dropped replica was the leader
            await self._leadership.elect_missing_leaders([tp], batch)

    async def finish_if_in_sync(self, tp: TopicPartition, batch: RequestBatch) -> bool:
        """Complete a partition's reassignment if all target replicas are in the ISR.

        Return whether the reassignment was completed. If it was not, watch the partition's state
        znode. The watch reveals an ISR change sooner than the leader's notification, which is sent
        with a delay.
        """
        partition = self._cluster.get(tp)
        target, removing = partition.target, partition.removing
        if not await self._leadership.complete_reassignment(tp, batch):
            await self._watch(tp)
            return False
        if partition.being_reassigned:
            try:
                await self._set_replicas(tp, target, (), ())
            except TooLarge:
                return False  # started under a higher size limit; the store has logged the remedy
        await self._delete_replicas(tp, removing, batch)
        batch.add_metadata([tp])
        logger.info("Reassignment completed partition=%s replicas=%s", tp, list(target))
        return True

    async def _delete_replicas(
        self, tp: TopicPartition, brokers: Collection[int], batch: RequestBatch
    ) -> None:
        """Have ``brokers``, which no longer host the partition, delete their logs of it.

        A broker that is down deletes its log when it returns.
        """
        batch.add_stop_replica(brokers, tp, delete=True)
        await self._stale.add((broker, tp) for broker in brokers if self._stale.can_defer(broker))

    async def _watch(self, tp: TopicPartition) -> None:
        if tp in self._watched:
            return
        self._watched.add(tp)

        def written(event: WatchEvent) -> None:
            self._watched.discard(tp)
            self.on_progress(tp)

        stat = await self._controller.store.exists(znodes.state_path(*tp), written)
        if stat is not None and stat.version != self._cluster.get(tp).zk_version:
            self.on_progress(tp)  # written before the watch was set

    async def _set_replicas(
        self,
        tp: TopicPartition,
        replicas: tuple[int, ...],
        adding: tuple[int, ...],
        removing: tuple[int, ...],
    ) -> None:
        partition: ControllerPartition = self._cluster.get(tp)
        before = partition.replicas, partition.adding, partition.removing
        partition.replicas, partition.adding, partition.removing = replicas, adding, removing
        try:
            await self._controller.write_topic(tp.topic)
        except BaseException:
            partition.replicas, partition.adding, partition.removing = before
            raise
