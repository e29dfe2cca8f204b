"""The scheduling of repairs: one task for each replica that needs one, until it succeeds.

A replica needs a repair if it is damaged, or if its leader's log cannot continue it. Only the
broker's own verification and its fetchers decide that, so no client can start a repair. A leader
whose repair is not done within seconds hands over to a replica that has the records.
"""

import asyncio
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import NO_LEADER
from kavka.replication.fetching.absence import Absences
from kavka.replication.partitions.partition import Partition
from kavka.replication.partitions.throttling import ReplicationThrottle
from kavka.replication.repair.decisions import after_replacement
from kavka.replication.repair.expired_head import skip_expired_head
from kavka.replication.repair.peer_reader import ConnectToBroker, NoIntactCopy, PeerReader
from kavka.replication.repair.restore import Restore
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.stale_disks.unclean_start import state_after_loss, update_state
from kavka.replication.store.base import MetadataStore, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import StateNode
from kavka.runtime.backoff import backoff
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.manager import LogManager

if TYPE_CHECKING:
    from collections.abc import Callable

    from kavka.replication.metadata import MetadataCache

log = get_logger("kavka.replication.repair")

_PATCHES_AT_ONCE: Final = 4
_RETRY_SECONDS: Final = (0.25, 10.0)  # the first and the longest backoff
_REBUILD_RETRY_SECONDS: Final = (1.0, 3600.0)
_FAILING_SHARE: Final = 0.02  # of the time; rebuilds that fail so quickly need no longer backoff
_CHECK_SECONDS: Final = 1.0
_HANDOVER_CHECKS: Final = 3  # checks for which a leader has to stay damaged
_HANDOVER_SECONDS: Final = (120.0, 86_400.0)  # the backoff that keeps leadership from flapping
_GIVE_UP_SECONDS: Final = 15.0  # without a source; clients then get an error that they report
_FORGET_SECONDS: Final = 3600.0  # damage that returns sooner continues the backoffs


class _Repair:
    """The history of one replica's damage."""

    def __init__(self, partition: Partition) -> None:
        self.partition = partition
        self.wake = asyncio.Event()
        self.has_source = self.is_lost = False
        self.rebuilds = self.handovers = 0
        self.next_rebuild = self.next_handover = float("-inf")  # event loop time

    def is_needed(self) -> bool:
        partition = self.partition
        is_unfit = partition.repair.is_outdated or partition.log.is_damaged
        return is_unfit and not partition.deleted and partition.log.offline is None


class Repairer:
    """The repairs of one broker's replicas. Owned by the event loop.

    ``on_readable`` gets a partition when it is repaired, or turns out to be beyond repair.
    ``follow`` starts to fetch a partition again.
    """

    def __init__(
        self,
        config: BrokerConfig,
        logs: LogManager,
        metadata: "MetadataCache",
        store: MetadataStore,
        connect: ConnectToBroker,
        throttle: ReplicationThrottle,
        absences: Absences,
        on_readable: "Callable[[Partition], None]",
        follow: "Callable[[Partition], None]",
    ) -> None:
        self._config = config
        self._logs = logs
        self._metadata = metadata
        self._store = SessionRetryingStore(store)
        self._connect = connect
        self._throttle = throttle
        self._absences = absences
        self._on_readable = on_readable
        self._follow = follow
        self._now = asyncio.get_running_loop().time
        self._repairs: dict[Partition, tuple[_Repair, asyncio.Task[None]]] = {}
        self._patching = asyncio.Semaphore(_PATCHES_AT_ONCE)
        self._rebuilding = asyncio.Lock()
        self._rebuilding_slowly = asyncio.Lock()
        self.repaired = 0  # since the broker started

    def start(self, partition: Partition) -> None:
        """Repair a replica, unless that is under way."""
        if partition not in self._repairs:
            repair = _Repair(partition)
            self._repairs[partition] = repair, start_restarting(partial(self._run, repair))
        self._repairs[partition][0].wake.set()

    async def stop(self) -> None:
        """Abandon all repairs. The next start finds their damage again."""
        tasks = [task for _, task in self._repairs.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run(self, repair: _Repair) -> None:
        while repair.is_needed():
            watching = start_restarting(partial(self._watch_leadership, repair))
            try:
                await self._repair(repair)
            finally:
                watching.cancel()
            repair.partition.repair.clear_failure()
            repair.partition.find_unreplayed_batches()  # a deletion may have ended the damage
            self._on_readable(repair.partition)
            if not repair.is_needed():
                repair.wake.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_FORGET_SECONDS):
                        await repair.wake.wait()
        del self._repairs[repair.partition]

    async def _repair(self, repair: _Repair) -> None:
        partition, began = repair.partition, self._now()
        for attempt in count(1):
            was_damaged = partition.log.is_damaged
            try:
                await self._attempt(repair)
            except (NoIntactCopy, KafkaError, OSError) as error:
                if self._now() - began >= _GIVE_UP_SECONDS and repair.is_needed():
                    self._give_up(repair, str(error))
            else:
                if was_damaged and not partition.log.is_damaged:
                    self.repaired += 1
                    log.warning(
                        "Repaired a damaged replica partition=%s", partition.topic_partition
                    )
            if repair.is_needed():
                await asyncio.sleep(backoff(attempt, *_RETRY_SECONDS))
            if not repair.is_needed():
                return

    def _give_up(self, repair: _Repair, reason: str) -> None:
        partition = repair.partition
        is_first = not partition.repair.failure
        was_lost = partition.repair.is_hopeless
        partition.repair.note_failure(reason, is_hopeless=repair.is_lost)
        if is_first:
            log.error(
                "Failed to %s, and will keep trying: %s partition=%s",
                "replace an outdated log, which was kept and stays out of the ISR"
                if partition.repair.is_outdated
                else "repair a damaged replica",
                reason,
                partition.topic_partition,
            )
        if repair.is_lost and not was_lost:
            self._on_readable(partition)

    async def _attempt(self, repair: _Repair) -> None:
        partition = repair.partition
        with ExitStack() as stack:
            peers = [stack.enter_context(closing(each)) for each in self._peers(repair)]
            restore = Restore(partition, peers, self._logs, self._config)
            if partition.repair.is_outdated:
                if self._now() >= repair.next_rebuild:
                    async with self._rebuild_lock(partition):
                        await self._replace(repair, restore, peers)
                return
            try:
                async with self._patching:
                    await skip_expired_head(partition, peers, self._connect, self._logs)
                    await restore.patch()
            finally:
                repair.has_source = restore.has_source
                lacking = sum(each.lacks_batches for each in peers)
                repair.is_lost = lacking == len(partition.replicas) - 1
            if repair.is_needed() and self._now() >= repair.next_rebuild:
                async with self._rebuild_lock(partition):
                    await self._rebuild(repair, restore)

    def _rebuild_lock(self, partition: Partition) -> asyncio.Lock:
        """Return the lock for a rebuild. Throttled ones can take hours, so they have their own."""
        config = partition.log.config
        is_throttled = bool(
            config.leader_replication_throttled_replicas
            or config.follower_replication_throttled_replicas
        )
        if is_throttled and not partition.is_leader:
            return self._rebuilding_slowly
        return self._rebuilding

    async def _replace(self, repair: _Repair, restore: Restore, peers: list[PeerReader]) -> None:
        partition = repair.partition
        is_from_leader = bool(peers) and peers[0].broker_id == partition.leader_id
        try:
            await self._rebuild(repair, restore)
            partition.repair.complete_replacement(is_from_leader=is_from_leader)
            self._absences.begin_copy(partition.topic_partition)
            log.warning("Replaced an outdated log partition=%s", partition.topic_partition)
        finally:
            has_leader = partition.leader_id not in (NO_LEADER, partition.node_id)
            case = after_replacement(
                is_follower=has_leader and not partition.deleted,
                peer_lacks_batches=any(each.lacks_batches for each in peers),
                lacks_markers=partition.repair.lacks_markers,
            )
            if case.fetches:
                self._follow(partition)

    async def _rebuild(self, repair: _Repair, restore: Restore) -> None:
        repair.rebuilds += 1
        began, pause = self._now(), backoff(repair.rebuilds, *_REBUILD_RETRY_SECONDS)
        try:
            await restore.rebuild()
        except NoIntactCopy, KafkaError, OSError:
            pause = min(pause, (self._now() - began) / _FAILING_SHARE)
            raise
        finally:
            repair.next_rebuild = self._now() + pause

    def _peers(self, repair: _Repair) -> list[PeerReader]:
        """Return the other live replicas: the ISR first, and another first for each rebuild."""
        partition = repair.partition
        state = self._metadata.partition(partition.topic, partition.index)
        isr = state.isr if state and state.leader_epoch == partition.leader_epoch else ()
        others = [each for each in partition.replicas if each != partition.node_id]
        turn = repair.rebuilds % max(len(others), 1)
        others = others[turn:] + others[:turn]
        # Another follower may lack them too.
        if partition.repair.lacks_markers or partition.lacks_compacted_records:
            others.sort(key=lambda each: each != partition.leader_id)
        return [
            PeerReader(partition, each, self._connect, self._throttle, in_sync=each in isr)
            for each in sorted(others, key=lambda each: each not in isr)
            if self._metadata.is_alive(each)
        ]

    # -- leadership ---------------------------------------------------------------------------

    async def _watch_leadership(self, repair: _Repair) -> None:
        partition, checks = repair.partition, 0
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            # Followers cannot pass damage that they have not copied yet, so writes would stall.
            stalls = any(
                found.base_offset <= remote.log_end_offset <= found.last_offset
                for segment in partition.log.segments.reaching(partition.high_watermark)
                for found in segment.damage
                for remote in partition.remotes.values()
                if remote.broker_id in partition.isr.members
            )
            checks = checks + 1 if partition.is_leader and (repair.has_source or stalls) else 0
            if checks >= _HANDOVER_CHECKS and self._now() >= repair.next_handover:
                with suppress(StoreError):
                    await asyncio.shield(self._hand_over(repair))

    async def _hand_over(self, repair: _Repair) -> None:
        """Give up leadership, and leave the ISR until the first fetch from the new leader."""
        partition, tp = repair.partition, repair.partition.topic_partition
        own, has_elr = partition.node_id, not self._config.has_fixed_protocol

        def without_leader(state: StateNode) -> StateNode | None:
            others = [each for each in state.isr if each != own and self._metadata.is_alive(each)]
            if state.leader != own or len(others) < partition.min_isr:
                return None
            return state_after_loss(
                state, own, DataLoss.UNACKNOWLEDGED if has_elr else DataLoss.TAIL
            )

        if await update_state(self._store, tp, partition.topic_id, without_leader):
            repair.handovers += 1
            repair.next_handover = self._now() + backoff(repair.handovers, *_HANDOVER_SECONDS)
            log.warning("Gave up the leadership of a damaged replica partition=%s", tp)
            await notify_controller(self._store, [tp])
