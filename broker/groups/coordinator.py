"""The group coordinator, which serves the ``__consumer_offsets`` partitions led by this broker.

Every operation follows the same pattern: a state machine computes records and responses without
I/O, the records are appended as one batch, and the responses are sent when the batch is replicated.
A new leader rebuilds the state by replaying those records.

All methods run on the event loop and never block.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property, partial
from itertools import chain
from typing import TYPE_CHECKING, Final
from uuid import UUID

from kavka.broker.coordination.journal import Journal
from kavka.broker.coordination.ownership import PartitionOwnership
from kavka.broker.coordination.state_log import ReplicaStateLog, StateLog, write_error
from kavka.broker.coordination.timers import (
    CallLater,
    DeadlineTimer,
    Offload,
    call_later_on,
    offload_from,
)
from kavka.broker.coordination.work_queue import Job, WorkQueue
from kavka.broker.groups import records, stray_groups
from kavka.broker.groups.classic.effects import GroupEffect, RespondToJoin, StoreGroup
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.cleanup import GroupCleanup
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.topics import MetadataTopics, NoTopics, TopicSource
from kavka.broker.groups.consumer_manager import ConsumerGroupManager
from kavka.broker.groups.loading import AnyGroup, GroupPartition, GroupReplay
from kavka.broker.groups.member_budget import MemberBudget, Names
from kavka.broker.groups.model import (
    UNKNOWN_MEMBER_ID,
    GroupDescription,
    GroupListing,
    GroupState,
    JoinCallback,
    JoinParams,
    JoinResult,
    LeavingMember,
    SyncCallback,
    SyncParams,
    SyncResult,
)
from kavka.broker.groups.offset_manager import OffsetManager
from kavka.broker.groups.rebalance_history import RebalanceEvent, RebalanceMember
from kavka.broker.groups.registry import GroupRegistry
from kavka.broker.groups.settings import ConsumerGroupSettings, GroupSettings
from kavka.broker.synced_topics import AnySynced, none_synced
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.consumer_protocol import CONSUMER_PROTOCOL
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from random import Random

    from kavka.broker.groups.share.group import ShareGroup
    from kavka.broker.groups.share_manager import ShareGroupManager, ShareServices
    from kavka.config.broker import BrokerConfig
    from kavka.config.group import GroupConfig
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager

log = get_logger("kavka.groups")

CLASSIC: Final = "classic"  # group types as reported by ListGroups (KIP-848)
CONSUMER: Final = "consumer"
SHARE: Final = "share"  # also the protocol type of share groups


def _can_be_stored(join: JoinParams) -> bool:
    """Return whether the member's strings are short enough for the group metadata record."""
    longest = max(
        len(join.client_id),
        len(join.instance_id or ""),
        len(join.protocol_type),
        max((len(name) for name, _ in join.protocols), default=0),
    )
    return longest <= limits.GROUP_TEXT_CHARACTERS_MAX


def _random_id(rng: "Random") -> str:
    return str(UUID(int=rng.getrandbits(128), version=4))


class GroupCoordinator:
    """Entry point for all group requests on this broker (Kafka's ``GroupCoordinator``).

    ``partition_count`` returns the number of partitions of ``__consumer_offsets``. ``offload`` runs
    work in a thread. ``random_id`` generates the random part of a member id. ``share_services`` is
    called when share groups are first used.
    """

    def __init__(
        self,
        settings: GroupSettings,
        offsets_log: StateLog,
        clock: Clock,
        call_later: CallLater,
        offload: Offload,
        partition_count: Callable[[], int],
        random_id: Callable[[], str],
        topics: TopicSource | None = None,
        consumer_settings: ConsumerGroupSettings | None = None,
        share_services: "Callable[[], ShareServices] | None" = None,
        any_synced: AnySynced = none_synced,
    ) -> None:
        self._share_services = share_services
        self._clock = clock
        self._journal = Journal(
            log=offsets_log,
            clock=clock,
            codec=settings.offsets_compression,
            timeout_ms=settings.commit_timeout_ms,
            logger=log,
        )
        self._deadlines = DeadlineTimer(clock, call_later, self._on_due)
        self._owned = PartitionOwnership(
            log=offsets_log,
            clock=clock,
            call_later=call_later,
            offload=offload,
            new_partition=GroupPartition,
            new_replay=GroupReplay,
            on_loaded=self._build_groups,
            label="Groups",
            logger=log,
        )
        self.registry = GroupRegistry(
            settings=settings,
            clock=clock,
            owned=self._owned,
            deadlines=self._deadlines,
            partition_count=partition_count,
            random_id=random_id,
        )
        topics = self._topics = topics or NoTopics()
        self.cleanup = GroupCleanup(
            self.registry, self._journal, clock, call_later, self._forget_shared
        )
        self.offsets = OffsetManager(
            self.registry, self._journal, topics, self.cleanup.purge_group, any_synced
        )
        self._unloaded = WorkQueue(call_later)
        self.consumers = ConsumerGroupManager(
            self.registry,
            self._journal,
            consumer_settings or ConsumerGroupSettings(),
            topics,
            random_id,
            self.admits_member,
            self.run,
            WorkQueue(call_later),
        )
        self._budget = MemberBudget(self.registry.with_deadlines, limits.GROUP_MEMBERS_BYTES_MAX)

    @cached_property
    def shares(self) -> "ShareGroupManager":
        """The manager of share groups, imported and created on first use."""
        from kavka.broker.groups.share_manager import ShareGroupManager

        assert self._share_services is not None
        return ShareGroupManager(
            self.registry, self._journal, self._topics, self.admits_member, self._share_services()
        )

    @classmethod
    def create(
        cls,
        config: "BrokerConfig",
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        rng: "Random",
        replicas: "ReplicaManager",
        metadata: "MetadataCache",
        group_config: "Callable[[str], GroupConfig]",
        share_services: "Callable[[], ShareServices] | None" = None,
        any_synced: AnySynced = none_synced,
    ) -> "GroupCoordinator":
        """Create a broker's group coordinator without starting it."""
        settings = GroupSettings.from_config(config)

        def partition_count() -> int:
            return metadata.hashed_partitions(GROUP_METADATA_TOPIC) or settings.offsets_partitions

        coordinator = cls(
            settings,
            ReplicaStateLog(replicas, GROUP_METADATA_TOPIC),
            clock,
            call_later_on(loop),
            offload_from(loop),
            partition_count,
            partial(_random_id, rng),
            topics=MetadataTopics(metadata, has_current_ids=not config.has_fixed_protocol),
            consumer_settings=ConsumerGroupSettings.from_config(config, group_config),
            share_services=share_services,
            any_synced=any_synced,
        )
        metadata.on_partitions_deleted(coordinator.on_partitions_deleted)
        return coordinator

    def start(self) -> None:
        """Start serving requests and expiring offsets."""
        self.registry.active = True
        self.cleanup.start()

    def stop(self) -> None:
        """Stop serving requests. Waiting JoinGroup and SyncGroup requests get NOT_COORDINATOR."""
        self.registry.active = False
        self.cleanup.stop()
        for owned in self._owned:
            self.on_resigned(owned.index)
        self._unloaded.clear()
        self._deadlines.close()

    def failed_partitions(self) -> list[int]:
        """Return the partitions of the coordinator's topic that could not be loaded."""
        return self._owned.failed_partitions()

    async def loaded(self) -> None:
        """Wait until no partition is loading."""
        idle = asyncio.Event()
        self._owned.when_idle(idle.set)
        await idle.wait()

    # -- leadership -------------------------------------------------------------------------

    def on_elected(self, partition: int, leader_epoch: int) -> None:
        """Load the groups of a partition that this broker now leads."""
        self._owned.elected(partition, leader_epoch)

    def on_resigned(self, partition: int) -> None:
        """Unload a partition's groups, and fail their waiting requests with NOT_COORDINATOR."""
        groups = self.registry.unload(partition)
        for group in groups:
            if isinstance(group, ConsumerGroup):
                group.dead = True
            elif group.state is GroupState.EMPTY:
                group.mark_dead()
            else:
                self.run(group, group.unload())
        if groups:
            self._unloaded.add(_free(groups))

    def _build_groups(self, owned: GroupPartition, replay: GroupReplay) -> int:
        if replay.share_groups:  # first, because it imports modules, which can meet a shortage
            self.shares.restore(owned, replay.share_groups)
        now = self.registry.now()
        for group_id, loaded in replay.groups.items():
            if not loaded.exists:
                continue
            if self.registry.partition_of(group_id) != owned.index:
                owned.strays[group_id] = loaded
                continue
            group: AnyGroup
            if loaded.consumer is not None:
                loaded.consumer.loaded()
                group = ConsumerGroup(group_id, self.consumers.settings, now, loaded.consumer)
            elif loaded.image is None:
                group = self.registry.new(group_id)
            else:
                group = self.registry.restore(group_id, loaded.image)
            group.offsets = loaded.offsets
            owned.groups[group_id] = group
            for producer_id in group.offsets.open_producers:
                owned.note_transaction(producer_id, group_id)
            self.registry.watch(group)
            if isinstance(group, ClassicGroup) and loaded.image and loaded.image.lacks_leader:
                self.run(group, group.rebalance(now, "protocol switched to classic", None))
        owned.synced_transactions = replay.synced_transactions
        replay.deletion_markers.add_to(owned.deletions, self._topics.is_deleted)
        self.offsets.on_loaded(owned)
        self.cleanup.on_loaded(owned)
        if owned.strays:
            log.warning(
                "Found groups in the wrong __consumer_offsets partition, because the topic's "
                "partition count has changed. Their offsets will move to the correct partition "
                "once one broker leads both partitions partition=%d groups=%d example=%.128s",
                owned.index,
                len(owned.strays),
                next(iter(owned.strays)),
            )
        stray_groups.relocate(self.registry, self._journal)
        if replay.unknown_records:
            log.warning(
                "Skipped unknown or unreadable records partition=%d records=%d",
                owned.index,
                replay.unknown_records,
            )
        return len(owned.groups) + len(owned.share_groups)

    # -- deleting ---------------------------------------------------------------------------

    def on_partitions_deleted(self, partitions: Sequence[TopicPartition]) -> None:
        """Remove a deleted topic's partitions from all groups."""
        self.cleanup.forget_partitions(partitions)

    def _forget_shared(self, group: "ShareGroup", names: Collection[str]) -> None:
        self.shares.partitions.forget_topics(group, names)

    def delete_groups(
        self, group_ids: Iterable[str], done: Callable[[dict[str, ErrorCode]], None]
    ) -> None:
        """Handle DeleteGroups for groups of any type."""
        unique = dict.fromkeys(group_ids)
        shared = [group_id for group_id in unique if self.registry.find_share(group_id)]
        results: dict[str, ErrorCode] = {}

        def finished(outcome: dict[str, ErrorCode]) -> None:
            results.update(outcome)
            if len(results) == len(unique):
                done(results)

        def finished_one(group_id: str, code: ErrorCode) -> None:
            finished({group_id: code})

        self.cleanup.delete_groups([each for each in unique if each not in shared], finished)
        for group_id in shared:
            self.shares.delete_group(group_id, partial(finished_one, group_id))

    # -- membership -------------------------------------------------------------------------

    def join(self, group_id: str, join: JoinParams, callback: JoinCallback) -> None:
        """Handle JoinGroup; call ``callback`` immediately or at the end of the join phase."""
        error = self.registry.status(group_id)
        settings = self.registry.settings
        lowest, highest = settings.min_session_timeout_ms, settings.max_session_timeout_ms
        if error is ErrorCode.NONE and not lowest <= join.session_timeout_ms <= highest:
            error = ErrorCode.INVALID_SESSION_TIMEOUT
        if error is ErrorCode.NONE and not _can_be_stored(join):
            error = ErrorCode.INVALID_REQUEST
        now = self._clock.monotonic()
        if error is ErrorCode.NONE and not self._budget.admits(group_id, join, now):
            log.warning(
                "Member rejected: memory limit for group members reached group=%.128s "
                "client=%.128s host=%s bytes=%d",
                group_id,
                join.client_id,
                join.client_host,
                limits.GROUP_MEMBERS_BYTES_MAX,
            )
            error = ErrorCode.COORDINATOR_NOT_AVAILABLE  # retriable
        if error is not ErrorCode.NONE:
            callback(JoinResult(error, join.member_id))
            return
        group = self.registry.find(group_id)
        if group is None and self.registry.find_share(group_id) is not None:
            callback(JoinResult(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, UNKNOWN_MEMBER_ID))
            return
        if group is None and join.member_id != UNKNOWN_MEMBER_ID:
            callback(JoinResult(ErrorCode.UNKNOWN_MEMBER_ID, join.member_id))
            return
        if isinstance(group, ConsumerGroup) and group.data.members:
            if self.consumers.settings.may_upgrade or self.consumers.settings.may_downgrade:
                self.consumers.classic_adapter.join(group, join, callback)
            else:
                callback(JoinResult(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, join.member_id))
            return
        if not isinstance(group, ClassicGroup):
            try:
                group = self._make_classic(group_id, group)
            except KafkaError as failure:
                callback(JoinResult(failure.code, join.member_id))
                return
        self.run(group, group.join(join, callback, self.registry.now(), self._topics))
        self.registry.discard_if_unused(group)

    def _make_classic(self, group_id: str, before: ConsumerGroup | None) -> ClassicGroup:
        """Create a classic group, replacing the empty consumer group ``before`` if there is one.

        Raises KafkaError if the old group's tombstones cannot be written, or if ``group.max.count``
        is reached.
        """
        if before is None:
            self.registry.check_group_limit(group_id)
        group = self.registry.new(group_id)
        if before is not None:
            self.consumers.delete_metadata(before)
            group.offsets = before.offsets
        self.registry.put(group)
        return group

    def sync(self, group_id: str, sync: SyncParams, callback: SyncCallback) -> None:
        """Handle SyncGroup; call ``callback`` immediately or once the assignment is stored."""
        error = self.registry.status(group_id)
        if error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            # The previous coordinator's rebalance is lost, so the member must rejoin.
            error = ErrorCode.REBALANCE_IN_PROGRESS
        if error is not ErrorCode.NONE:
            callback(SyncResult(error))
            return
        group = self.registry.find(group_id)
        if group is None:
            callback(SyncResult(ErrorCode.UNKNOWN_MEMBER_ID))
        elif isinstance(group, ConsumerGroup):
            callback(self.consumers.classic_adapter.sync(group, sync))
        else:
            self.run(group, group.sync(sync, callback, self.registry.now()))

    def heartbeat(
        self, group_id: str, member_id: str, instance_id: str | None, generation: int
    ) -> ErrorCode:
        """Handle a Heartbeat request of the classic protocol."""
        error = self.registry.status(group_id)
        if error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            return ErrorCode.NONE  # the member is presumed valid until the group is loaded
        if error is not ErrorCode.NONE:
            return error
        group = self.registry.find(group_id)
        if group is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if isinstance(group, ConsumerGroup):
            error = self.consumers.classic_adapter.heartbeat(
                group, member_id, instance_id, generation
            )
            self.registry.watch(group)
            return error
        error = group.heartbeat(member_id, instance_id, generation, self.registry.now())
        self.run(group, [])
        return error

    def leave(
        self,
        group_id: str,
        leaves: Sequence[LeavingMember],
        done: Callable[[ErrorCode, list[ErrorCode]], None],
    ) -> None:
        """Handle LeaveGroup.

        ``done`` receives a top-level error code and, if that is NONE, an error code for each
        member. A classic group that keeps members stores nothing before its next assignment, so
        that response does not wait for replication.
        """
        error = self.registry.status(group_id)
        if error is not ErrorCode.NONE:
            done(error, [])
            return
        group = self.registry.find(group_id)
        if isinstance(group, ConsumerGroup):
            self.consumers.leave(group, leaves, partial(done, ErrorCode.NONE))
            return
        errors = [ErrorCode.UNKNOWN_MEMBER_ID for _ in leaves]
        if group is not None:
            error, errors, effects = group.leave(leaves, self.registry.now())
            self.run(group, effects)

        def respond(code: ErrorCode) -> None:
            done(code, [] if code else errors)

        is_empty = group is None or group.state is GroupState.EMPTY
        may_be_retry = ErrorCode.UNKNOWN_MEMBER_ID in errors
        if is_empty or may_be_retry:
            self._journal.confirm(self.registry.partition_of(group_id), respond)
        else:
            respond(error)

    def rebalance(self, group_id: str, reason: str) -> ErrorCode:
        """Start a rebalance that no member has asked for. The test fixture uses this."""
        error = self.registry.status(group_id)
        group = self.registry.find(group_id) if error is ErrorCode.NONE else None
        if isinstance(group, ConsumerGroup):
            return self.consumers.revoke_all(group, reason)
        if group is not None and group.members:
            self.run(group, group.rebalance(self.registry.now(), reason, None))
        return error

    def admits_member(self, topics: Iterable[str], names: Names = ()) -> bool:
        """Return whether the memory budget allows another member with these topics and names."""
        return self._budget.admits_consumer(topics, names, self._clock.monotonic())

    # -- describing and listing -------------------------------------------------------------

    def describe(self, group_id: str) -> tuple[ErrorCode, GroupDescription]:
        """Handle DescribeGroups. An unknown group is reported as Dead, without an error."""
        error = self.registry.status(group_id, may_be_empty=True)
        if error is not ErrorCode.NONE:
            return error, GroupDescription("")
        group = self.registry.find(group_id)
        if not isinstance(group, ClassicGroup):
            return ErrorCode.NONE, GroupDescription(GroupState.DEAD)
        return ErrorCode.NONE, group.describe()

    def rebalances(self, group_id: str) -> tuple[ErrorCode, tuple[RebalanceEvent, ...]]:
        """Return the group's recent rebalances, oldest first. An unknown group has none."""
        return self.registry.status(group_id), self.registry.history.of(group_id)

    def awaited(self, group_id: str) -> Sequence[RebalanceMember]:
        """Return the members that the group's current rebalance is waiting for."""
        group = self.registry.find(group_id)
        return () if group is None else group.awaited()

    def list_groups(self) -> tuple[ErrorCode, Iterable[GroupListing]]:
        """Handle ListGroups.

        The set of groups is fixed by this call, but each group's state is read lazily, as the
        caller iterates.
        """
        if not self.registry.active:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE, []
        error = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if self._owned.loading else ErrorCode.NONE
        return error, chain(
            map(_listing, self.registry), map(_share_listing, [*self.registry.share_groups()])
        )

    # -- executing effects ------------------------------------------------------------------

    def run(self, group: ClassicGroup, effects: list[GroupEffect]) -> None:
        """Carry out the responses and writes that a classic group has returned.

        This also schedules the group's next timeout check.
        """
        self.registry.watch(group)
        for effect in effects:
            if isinstance(effect, StoreGroup):
                self._store(group, effect)
            elif isinstance(effect, RebalanceEvent):
                self.registry.note_rebalance(group.group_id, effect)
            elif isinstance(effect, RespondToJoin):
                effect.callback(effect.result)
            else:
                effect.callback(effect.result)

    def _store(self, group: ClassicGroup, effect: StoreGroup) -> None:
        def done(code: ErrorCode, is_overdue: bool = False) -> None:
            now = self.registry.now()
            self.run(group, group.stored(effect.ticket, write_error(code), now, is_overdue))

        self._journal.write(
            self.registry.partition_of(group.group_id),
            [(records.group_key(group.group_id), records.group_value(effect.image))],
            done,
            subject=group.group_id,
            on_overdue=partial(done, is_overdue=True),
        )

    def _on_due(self, group_id: str) -> None:
        group = self.registry.find(group_id)
        if isinstance(group, ClassicGroup):
            self.run(group, group.on_time(self.registry.now()))
        elif group is not None:
            self.consumers.on_due(group)
        elif (share_group := self.registry.find_share(group_id)) is not None:
            self.shares.on_due(share_group)


def _free(groups: list[AnyGroup]) -> Job:
    """Drop unloaded groups one by one, because freeing their memory takes long."""
    while groups:
        yield 1 + len(groups.pop().offsets)


def _share_listing(group: "ShareGroup") -> GroupListing:
    return GroupListing(group.group_id, SHARE, group.state, SHARE)


def _listing(group: AnyGroup) -> GroupListing:
    if isinstance(group, ClassicGroup):
        return GroupListing(group.group_id, group.protocol_type or "", group.state, CLASSIC)
    return GroupListing(group.group_id, CONSUMER_PROTOCOL, group.state, CONSUMER)
