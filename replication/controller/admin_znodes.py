"""The znodes through which brokers and admin tools send work to the controller.

Leaders report ISR changes, brokers report log directory failures, and tools older than Kafka 2.4
request reassignments and preferred leader elections. A znode is deleted only after it has been
handled, so a new controller picks up unfinished work.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.event_queue import Backlog
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.operations import Elect, ElectionType
from kavka.replication.controller.pacing import STATES_PER_PART
from kavka.replication.controller.reassignments import ReassignmentManager
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.store.base import Delete, NoNode, SetData, TooLarge, WatchEvent
from kavka.replication.znodes import BadNode
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")


class AdminZNodes:
    """The handler of the znodes through which brokers and admin tools send work to the controller.

    It watches for ISR changes, log directory failures, and requests for reassignments or elections.
    Each controller epoch has its own instance.
    """

    def __init__(
        self,
        controller: ActiveController,
        leadership: LeaderElector,
        reassignments: ReassignmentManager,
        elect: Elect,
        send: Callable[[RequestBatch], Awaitable[None]],
    ) -> None:
        self._controller = controller
        self._store = controller.store
        self._cluster = controller.cluster
        self._leadership = leadership
        self._reassignments = reassignments
        self._send = send
        self._elect = elect
        reassignments.on_progress = Backlog(controller.enqueue, self._progressed).add
        # reassignments listed in the znode
        self._requested: dict[TopicPartition, tuple[int, ...]] = {}

    async def start(self) -> None:
        """Handle the ISR changes and requests that waited for a controller, and set watches."""
        await self.isr_changed()
        await self.reassignment_requested()
        await self.election_requested()

    async def _children(
        self, parent: str, watch: Callable[[WatchEvent], None]
    ) -> list[tuple[str, bytes]]:
        """Return the paths and bodies of a znode's children, sorted by name."""
        names = await self._store.children(parent, watch)
        paths = [f"{parent}/{name}" for name in sorted(names)]
        nodes = await asyncio.gather(*map(self._store.get, paths), return_exceptions=True)
        found: list[tuple[str, bytes]] = []
        for path, node in zip(paths, nodes, strict=True):
            if isinstance(node, NoNode):
                continue
            if isinstance(node, BaseException):
                raise node
            found.append((path, node[0]))
        return found

    # -- ISRs -----------------------------------------------------------------------------------

    def _on_isr(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.isr_changed)

    async def isr_changed(self) -> None:
        """Send all brokers the ISR changes that partition leaders have reported.

        Also complete each reassignment whose target replicas are now all in the ISR.
        """
        changed: dict[TopicPartition, None] = {}
        found = await self._children(znodes.ISR_CHANGES, self._on_isr)
        for path, data in found:
            try:
                changed.update(dict.fromkeys(znodes.decode_partitions(path, data)))
            except BadNode as error:
                logger.error("Ignored an invalid ISR change notification error=%s", error)
        if not found:
            return
        await self._states_changed(changed)
        await self._controller.write_in_parts([Delete(path) for path, _ in found])

    async def _progressed(self, partitions: Sequence[TopicPartition]) -> None:
        moving = self._reassignments.in_progress(partitions)
        await self._states_changed(each.partition for each in moving)

    async def _states_changed(self, changed: Iterable[TopicPartition]) -> None:
        partitions = [
            tp
            for tp in changed
            if tp.topic not in self._cluster.deleting and self._cluster.find(tp) is not None
        ]
        async for part in self._controller.pacer.parts(partitions, STATES_PER_PART):
            await self._controller.read_states(part)
            batch = self._controller.batch()
            batch.add_metadata(part)
            # A broker that adopts a copied log removes the leader.
            if leaderless := [tp for tp in part if self._cluster.get(tp).leader < 0]:
                await self._leadership.elect_missing_leaders(leaderless, batch)
            await self._send(batch)
            await self._reassignments.advance(part)
        await self.update_reassignment_znode()

    # -- log directories ------------------------------------------------------------------------

    def _on_directories(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.directories_failed, urgent=True)

    async def directories_failed(self) -> None:
        """Find out which replicas are offline on brokers that reported a log directory failure.

        Each such broker is sent a LeaderAndIsr request for all its replicas. The broker's response
        says which replicas are offline.
        """
        brokers: dict[int, None] = {}
        found = await self._children(znodes.LOG_DIR_EVENTS, self._on_directories)
        for path, data in found:
            try:
                brokers[znodes.decode_log_dir_event(path, data)] = None
            except BadNode as error:
                logger.error("Ignored an invalid log directory notification error=%s", error)
        if not found:
            return
        batch = self._controller.batch()
        for broker in brokers:
            logger.warning("Broker reported a log directory failure broker=%d", broker)
            for tp in self._cluster.on_broker(broker):
                if tp.topic not in self._cluster.deleting:
                    batch.add_leader_and_isr([broker], tp)
        await self._send(batch)  # the responses name the offline replicas
        await self._controller.write_in_parts([Delete(path) for path, _ in found])

    # -- reassignments --------------------------------------------------------------------------

    def _on_reassignments(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.reassignment_requested)

    async def reassignment_requested(self) -> None:
        """Start the reassignments that are new in ``/admin/reassign_partitions``."""
        path = znodes.REASSIGN_PARTITIONS
        await self._store.exists(path, self._on_reassignments)
        try:
            data, _ = await self._store.get(path)
            requested = znodes.decode_reassignment(path, data)
        except NoNode:
            self._requested.clear()
            return
        except BadNode as error:
            logger.error("Deleted an invalid reassignment request error=%s", error)
            await self._controller.write([Delete(path)])
            return
        new = {tp: target for tp, target in requested.items() if self._requested.get(tp) != target}
        self._requested = dict(requested)
        for tp, outcome in (await self._reassignments.alter(new)).items():
            if outcome is not None:
                logger.warning("Rejected a reassignment partition=%s error=%s", tp, outcome)
                del self._requested[tp]
        await self.update_reassignment_znode(len(requested))

    async def update_reassignment_znode(self, written: int | None = None) -> None:
        """Remove completed reassignments from ``/admin/reassign_partitions``.

        The znode is deleted when no reassignments are left.
        """
        before = len(self._requested) if written is None else written
        left = {
            tp: target
            for tp, target in self._requested.items()
            if (partition := self._cluster.find(tp)) is not None and partition.being_reassigned
        }
        if len(left) == before and before:
            return
        path = znodes.REASSIGN_PARTITIONS
        self._requested = left
        if before:
            body = znodes.encode_reassignment(left)
            try:
                await self._controller.write([SetData(path, body) if left else Delete(path)])
            except NoNode:
                self._requested.clear()  # the znode was deleted externally
            except TooLarge:
                return  # the znode stays unchanged until fewer reassignments are left

    # -- elections ------------------------------------------------------------------------------

    def _on_election(self, event: WatchEvent) -> None:
        self._controller.enqueue(self.election_requested)

    async def election_requested(self) -> None:
        """Run the election that ``/admin/preferred_replica_election`` requests."""
        path = znodes.PREFERRED_ELECTION
        if await self._store.exists(path, self._on_election) is None:
            return
        try:
            data, _ = await self._store.get(path)
        except NoNode:
            return  # the tool has withdrawn its request
        partitions: Sequence[TopicPartition] = ()
        try:
            partitions = znodes.decode_partitions(path, data)
        except BadNode as error:
            logger.error("Ignored an invalid preferred leader election request error=%s", error)
        outcomes = await self._elect(ElectionType.PREFERRED, partitions)
        for tp, outcome in outcomes.items():
            if outcome is not None and outcome.code is not ErrorCode.ELECTION_NOT_NEEDED:
                logger.warning(
                    "Preferred leader election failed partition=%s error=%s", tp, outcome
                )
        await self._controller.write([Delete(path)])
