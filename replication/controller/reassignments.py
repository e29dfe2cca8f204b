"""Partition reassignment (KIP-455).

The target replicas are added to the current ones and start fetching. Once all of them are in the
ISR, the replicas that are not in the target are removed and deleted. Reassignments are recorded in
the topic's znode, so that a new controller can resume them. The order to delete a replica is stored
atomically with the assignment that removes it (``stale_replicas.py``).

A plan is handled in parts, and each step is written for all partitions of a part together.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from kavka.config.min_isr import effective_min_isr
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.assignment import check_replicas
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.context import ControllerContext
from kavka.replication.controller.deletion import TopicDeletion
from kavka.replication.controller.event_queue import Backlog
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.operations import Outcome, Reassignment, store_failure
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.controller.stale_replicas import StaleReplicas
from kavka.replication.membership import known_brokers
from kavka.replication.store.base import WatchEvent
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import iterate_in_slices, map_in_batches
from kavka.runtime.tracebacks import without_frames

logger = get_logger("kavka.controller")

_Targets = Mapping[TopicPartition, Sequence[int]]


class _Assignment(NamedTuple):
    """A partition's entry in its topic's znode; see ``ControllerPartition``."""

    replicas: tuple[int, ...]
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()

    @classmethod
    def between(cls, origin: Sequence[int], target: Sequence[int]) -> "_Assignment":
        adding = tuple(replica for replica in target if replica not in origin)
        removing = tuple(replica for replica in origin if replica not in target)
        return cls((*target, *removing), adding, removing)


class ReassignmentManager:
    """The reassignments of one controller epoch."""

    def __init__(
        self,
        controller: ActiveController,
        leadership: LeaderElector,
        stale: StaleReplicas,
        deletion: TopicDeletion,
        send: Callable[[RequestBatch], Awaitable[None]],
    ) -> None:
        self._send = send
        self._controller = controller
        self._stale = stale
        self._deletion = deletion
        self._cluster: ControllerContext = controller.cluster
        self._leadership = leadership
        self.on_progress: Callable[[TopicPartition], None] = lambda tp: None
        """The callback for a reassignment that has completed, or whose state znode was written."""
        self._watched: set[TopicPartition] = set()
        self._started = Backlog[TopicPartition](controller.enqueue, self.advance)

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
        self, targets: Mapping[TopicPartition, Sequence[int] | None], *, keep_factor: bool = False
    ) -> dict[TopicPartition, Outcome]:
        """Start reassigning each partition in ``targets`` to the given replicas.

        A value of None cancels the partition's reassignment instead. Return each partition's error,
        or None for success.
        """
        outcomes: dict[TopicPartition, Outcome] = dict.fromkeys(targets)
        known = {*self._cluster.brokers, *await known_brokers.read(self._controller.store)}
        async for part in self._controller.pacer.parts([*targets]):
            changes: dict[TopicPartition, Sequence[int]] = {}
            for tp in part:
                try:
                    target = self._checked(tp, targets[tp], known, keep_factor)
                except KafkaError as error:
                    outcomes[tp] = without_frames(error)
                    continue
                partition = self._cluster.get(tp)
                if partition.being_reassigned or tuple(target) != partition.replicas:
                    changes[tp] = target
            batch = self._controller.batch()
            outcomes |= await self._record(changes, batch)
            outcomes |= await self._start([tp for tp in changes if outcomes[tp] is None], batch)
            await self._send(batch)
        return outcomes

    async def resume(self) -> None:
        """Start all stored reassignments again. The last controller may only have recorded them."""
        moving = [each.partition for each in self.in_progress(None)]
        async for part in self._controller.pacer.parts(moving):
            batch = self._controller.batch()
            await self._start(part, batch)
            await self._send(batch)

    async def advance(self, partitions: Iterable[TopicPartition]) -> None:
        """Complete the reassignments of those of these partitions whose targets are in sync.

        Watch the state znodes of the others. The watch reveals an ISR change sooner than the
        leader's notification, which is sent with a delay.
        """
        moving = [each.partition for each in self.in_progress(partitions)]
        async for part in self._controller.pacer.parts(moving):
            batch = self._controller.batch()
            unfinished = await self._finish(part, batch)
            await self._send(batch)
            await map_in_batches(self._watch, unfinished)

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

    async def _record(
        self, targets: _Targets, batch: RequestBatch
    ) -> dict[TopicPartition, Outcome]:
        """Store new reassignments, and delete the replicas that those they replace have added."""
        dropped = {
            tp: unwanted
            for tp, target in targets.items()
            if (unwanted := set(self._cluster.get(tp).adding) - set(target))
        }
        min_isrs = await self._controller.min_isrs({tp.topic for tp in dropped})
        factors = {tp: min(len(self._cluster.get(tp).origin), len(targets[tp])) for tp in dropped}
        minimums = {tp: effective_min_isr(min_isrs[tp.topic], factors[tp]) for tp in dropped}
        outcomes = await self._leadership.drop_replicas(dropped, minimums, batch)
        origins = {tp: self._cluster.get(tp).origin for tp in targets if outcomes.get(tp) is None}
        outcomes |= await self._assign(
            {tp: _Assignment.between(origin, targets[tp]) for tp, origin in origins.items()}
        )
        recorded = [tp for tp in origins if outcomes[tp] is None]
        async for tp in iterate_in_slices(recorded):
            logger.info(
                "Reassignment started partition=%s from=%s to=%s",
                tp,
                list(origins[tp]),
                list(targets[tp]),
            )
        deleted = [(broker, tp) for tp in recorded for broker in dropped.get(tp, ())]
        for gone in sorted({broker for broker, _ in deleted}):  # it may have rejoined the ISR
            replicas = {tp: broker for broker, tp in deleted if broker == gone}
            await self._leadership.remove_from_isr(replicas, batch)
        self._deletion.delete_removed(deleted, batch)
        # A move whose replacement was not stored goes on, but its new replicas are fenced by now.
        continuing = [tp for tp in origins if tp in dropped and outcomes[tp] is not None]
        await self._start(continuing, batch)
        return outcomes

    async def _start(
        self, partitions: Sequence[TopicPartition], batch: RequestBatch
    ) -> dict[TopicPartition, Outcome]:
        """Have the new replicas of recorded reassignments start fetching."""
        # A partition that never had a leader has nothing to copy.
        empty = [tp for tp in partitions if self._cluster.get(tp).state is None]
        outcomes = await self._assign_targets(empty)
        batch.add_metadata(empty)
        copying = await self._finish([tp for tp in partitions if tp not in empty], batch)
        outcomes |= await self._leadership.bump_leader_epoch(copying, batch)
        # A dropped replica may have been the leader.
        await self._leadership.elect_missing_leaders([*empty, *copying], batch)
        for tp in copying:  # each watch takes a request, which the client need not wait for
            self._started.add(tp)
        return outcomes

    async def _finish(
        self, partitions: Sequence[TopicPartition], batch: RequestBatch
    ) -> list[TopicPartition]:
        """Complete the reassignments whose target replicas are in sync, and return the others."""
        arrived = await self._leadership.complete_reassignments(partitions, batch)
        removing = {tp: self._cluster.get(tp).removing for tp in arrived}
        # One that started under a higher size limit can fail; the store has logged the remedy.
        outcomes = await self._assign_targets(arrived)
        completed = [tp for tp in arrived if outcomes.get(tp) is None]
        self._deletion.delete_removed(
            [(each, tp) for tp in completed for each in removing[tp]], batch
        )
        batch.add_metadata(completed)
        async for tp in iterate_in_slices(completed):
            replicas = list(self._cluster.get(tp).replicas)
            logger.info("Reassignment completed partition=%s replicas=%s", tp, replicas)
            self.on_progress(tp)  # it may have had no watch yet
        return [tp for tp in partitions if tp not in removing]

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

    async def _assign_targets(
        self, partitions: Iterable[TopicPartition]
    ) -> dict[TopicPartition, Outcome]:
        moving = [tp for tp in partitions if self._cluster.get(tp).being_reassigned]
        return await self._assign({tp: _Assignment(self._cluster.get(tp).target) for tp in moving})

    async def _assign(
        self, assignments: Mapping[TopicPartition, _Assignment]
    ) -> dict[TopicPartition, Outcome]:
        """Store assignments. One fails if it would make its topic's znode exceed the size limit."""
        before = {tp: self._replace(tp, assignment) for tp, assignment in assignments.items()}
        removed = [
            (broker, tp)
            for tp, assignment in assignments.items()
            for broker in before[tp].replicas
            # A partition that has never had a leader has no logs.
            if broker not in assignment.replicas and self._cluster.get(tp).state is not None
        ]
        topics = [tp.topic for tp in assignments]
        too_large = await self._stale.add_with_assignments(removed, topics)
        if too_large and removed and len(assignments) == 1:
            # A znode at the size limit leaves no space for the order, but its move must still end.
            too_large = await self._controller.write_topics(topics)
            if not too_large:
                await self._stale.add((b, tp) for b, tp in removed if self._stale.can_list(b))
        rejected = [tp for tp in assignments if tp.topic in too_large]
        for tp in rejected:
            self._replace(tp, before[tp])
        outcomes: dict[TopicPartition, Outcome] = dict.fromkeys(assignments)
        async for tp in iterate_in_slices(rejected, 1):
            if len(assignments) == 1:
                outcomes[tp] = store_failure(too_large[tp.topic])
            else:  # it may fit without the others
                outcomes |= await self._assign({tp: assignments[tp]})
        return outcomes

    def _replace(self, tp: TopicPartition, assignment: _Assignment) -> _Assignment:
        """Change a partition's assignment in memory, and return the previous one."""
        partition = self._cluster.get(tp)
        before = _Assignment(partition.replicas, partition.adding, partition.removing)
        partition.replicas, partition.adding, partition.removing = assignment
        return before
