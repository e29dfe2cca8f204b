"""Heartbeats, session timeouts and loading of share groups."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from kavka.broker.coordination.journal import Journal
from kavka.broker.groups.consumer.member import JOIN_EPOCH, LEAVE_EPOCH
from kavka.broker.groups.consumer.messages import HeartbeatOutcome
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.leaving import confirming_absence
from kavka.broker.groups.loading import GroupPartition
from kavka.broker.groups.member_budget import Names
from kavka.broker.groups.registry import GroupRegistry
from kavka.broker.groups.share.group import ShareGroup, ShareHeartbeat, ShareTimeouts
from kavka.broker.groups.share.state import ShareGroupData
from kavka.broker.groups.share_lag import EndOffsets, ShareOffsets
from kavka.broker.groups.share_partitions import SharePartitions, Spawn
from kavka.broker.groups.share_store import ShareGroupStore
from kavka.broker.share.state.model import Persister
from kavka.protocol.errors import ErrorCode, KafkaError

_RETRY_SECONDS: Final = 1.0  # delay before retrying a member removal whose write failed
_SHORTEST_INTERVAL_MS: Final = 50


class ShareServices(NamedTuple):
    """The settings and broker services that share groups need in addition to other group types."""

    max_size: int
    timeouts: Callable[[str], ShareTimeouts]  # by group id
    persister: Callable[[], Persister]
    end_offsets: EndOffsets
    spawn: Spawn


class ShareGroupManager:
    """The handler of heartbeats, session timeouts and deletion for share groups.

    ``admits_member`` returns whether the memory budget allows a member with given topics and names.
    """

    def __init__(
        self,
        registry: GroupRegistry,
        journal: Journal,
        topics: TopicSource,
        admits_member: Callable[[Iterable[str], Names], bool],
        services: ShareServices,
    ) -> None:
        self._registry = registry
        self._journal = journal
        self._topics = topics
        self._admits_member = admits_member
        self._services = services
        self.store = ShareGroupStore(registry, journal)
        self.partitions = SharePartitions(
            registry, self.store, topics, services.persister, services.spawn
        )
        self.offsets = ShareOffsets(registry, topics, services.persister, services.end_offsets)

    def restore(self, owned: GroupPartition, loaded: Mapping[str, ShareGroupData]) -> None:
        """Register the groups of a partition that was just loaded. Member sessions start now."""
        now = self._registry.now()
        for group_id, data in loaded.items():
            if self._registry.partition_of(group_id) != owned.index:
                continue  # stored under a different partition count
            group = owned.share_groups[group_id] = ShareGroup(group_id, data)
            owned.share_partitions += data.partitions.size
            timeout_ms = self._services.timeouts(group_id).share_session_timeout_ms
            for member_id in data.members:
                group.keep_alive(member_id, now, timeout_ms)
            self._registry.watch(group)

    def heartbeat(
        self, group_id: str, beat: ShareHeartbeat, done: Callable[[HeartbeatOutcome], None]
    ) -> None:
        """Handle a ShareGroupHeartbeat request, and call ``done`` with the outcome.

        If the heartbeat changes the group, returns an assignment or asks to leave, ``done`` is
        called only after the group's records are replicated.
        """
        if beat.epoch == LEAVE_EPOCH:
            done = confirming_absence(self._registry, self._journal, group_id, done)
        now = self._registry.now()
        timeouts = self._services.timeouts(group_id)
        try:
            group = self._admit(group_id, beat)
            change, reply = group.heartbeat(
                beat,
                self._topics,
                now,
                max_size=self._services.max_size,
                assignment_interval_ms=timeouts.share_assignment_interval_ms,
            )
        except KafkaError as failure:
            done(HeartbeatOutcome(failure.code, message=failure.message))
            return

        def respond(code: ErrorCode) -> None:
            if code is ErrorCode.NONE and self._registry.find_share(group_id) is group:
                self.partitions.verify_initialized(group)
                self.partitions.initialize_subscribed(group)
            done(HeartbeatOutcome(code, reply if code is ErrorCode.NONE else None))

        if change.records or reply.assigned is not None:
            self.store.write(group, change, respond)
        else:
            respond(ErrorCode.NONE)
        group.keep_alive(beat.member_id, now, timeouts.share_session_timeout_ms)
        self._registry.watch(group)

    def _admit(self, group_id: str, beat: ShareHeartbeat) -> ShareGroup:
        """Return the group that a heartbeat addresses, creating the group for a joining member.

        Raises KafkaError if a member joins while the group's offsets are being changed, or if a new
        member or a larger subscription would exceed the memory budget.
        """
        joins = beat.epoch == JOIN_EPOCH
        group = self.store.find(group_id, create=joins)
        if joins and self.partitions.blocks_joins(group_id):
            raise KafkaError(
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "The group's offsets are being changed."
            )
        member = group.data.members.get(beat.member_id)
        if beat.topics and beat.epoch != LEAVE_EPOCH:
            grows = joins if member is None else not beat.topics <= member.topics
            names = group_id, beat.member_id, beat.client_id, beat.rack_id
            if grows and not self._admits_member(beat.topics, names):
                raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return group

    def heartbeat_interval_ms(self, group_id: str, member_epoch: int) -> int:
        """Return how long a member should wait before its next heartbeat.

        The wait is shorter than the configured interval while a new assignment is being prepared.
        Otherwise a new member would idle for a whole interval after its partitions are initialized.
        """
        timeouts = self._services.timeouts(group_id)
        wait_ms = timeouts.share_heartbeat_interval_ms
        group = self._registry.find_share(group_id)
        if group is None:
            return wait_ms
        if group.initializing_since is not None:
            wait_ms = int((self._registry.now().seconds - group.initializing_since) * 1000) // 2
        elif group.is_behind(member_epoch, self._topics):
            is_deferred = group.data.target_epoch < group.data.epoch
            wait_ms = timeouts.share_assignment_interval_ms if is_deferred else 0
        return min(timeouts.share_heartbeat_interval_ms, max(_SHORTEST_INTERVAL_MS, wait_ms))

    def delete_group(self, group_id: str, done: Callable[[ErrorCode], None]) -> None:
        """Handle DeleteGroups for one share group."""

        async def delete() -> None:
            code = ErrorCode.UNKNOWN_SERVER_ERROR
            try:
                await self.partitions.delete_group(group_id)
                code = ErrorCode.NONE
            except KafkaError as failure:
                code = failure.code
            finally:
                done(code)

        self._services.spawn(delete())

    def on_due(self, group: ShareGroup) -> None:
        """Remove the members that have timed out, and schedule the group's next deadline."""
        now = self._registry.now()
        change = group.on_time(self._topics, now)
        if change.records:
            self.store.write(group, change, lambda _: None)
        append_failed = group.data is not change.data
        self._registry.watch(group, now.seconds + _RETRY_SECONDS if append_failed else 0.0)
