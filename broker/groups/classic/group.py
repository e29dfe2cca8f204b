"""State machine of a group that uses the classic protocol (Kafka's ``ClassicGroup``).

A rebalance has two phases. In the join phase, the members send JoinGroup and form a new
*generation*. In the sync phase, the leader sends the assignment with SyncGroup::

    Empty ──join──▶ PreparingRebalance ──all joined, or timeout─────▶ CompletingRebalance
      ▲                 ▲        │                                        │
      └──no members─────┼────────┘        leader's SyncGroup is stored    │
                        │                                                 ▼
                        └──────── a member joins, leaves, changes ───── Stable

    any state ──deleted, expired, or the coordinator moved──▶ Dead

* PreparingRebalance: JoinGroup responses are delayed. If the group was Empty, the phase lasts
  ``group.initial.rebalance.delay.ms``, and is extended while new members keep arriving. Otherwise
  it ends when all known and pending members have joined, or after the largest rebalance timeout.
  Dynamic members that have not rejoined by then are removed. With static membership (KIP-345), a
  member stays until its session timeout.
* CompletingRebalance: SyncGroup responses are delayed until the leader's assignment is written to
  ``__consumer_offsets``. A member that does not send SyncGroup within the rebalance timeout is
  removed.
* In any state, a member is removed if it sends no heartbeat within its session timeout. A member
  that is waiting for a response cannot send heartbeats, so its session does not expire.

``membership.py`` tracks the members and their sessions, ``rebalancer.py`` the state and the
generation, and ``effects.py`` the delayed responses.

The state machine does no I/O and reads no clock. Its methods take the current time and return
effects (responses to send, records to write) for the caller to execute. The caller must call
:meth:`ClassicGroup.on_time` at :meth:`ClassicGroup.next_deadline`.

Where Kafka releases differ, this follows the later behaviour, because the earlier one loses
assignments or rebalances endlessly:

* Heartbeat is accepted during CompletingRebalance (2.7+).
* A static member that rejoins during CompletingRebalance starts a new rebalance (2.4+).
* A static member's new id is stored before the response is sent (2.4+).
* SyncGroup has a timeout (3.1+).
"""

import math
from collections.abc import Callable, Sequence
from typing import Final

from kavka.broker.groups.classic.effects import EffectQueue, GroupEffect, StoreOutcome
from kavka.broker.groups.classic.membership import ClassicMember, ClassicMembership
from kavka.broker.groups.classic.rebalancer import Rebalancer
from kavka.broker.groups.classic.static_members import StaticRejoin
from kavka.broker.groups.consumer.topics import NoTopics, TopicSource
from kavka.broker.groups.model import (
    UNKNOWN_MEMBER_ID,
    GroupDescription,
    GroupImage,
    GroupState,
    JoinCallback,
    JoinParams,
    JoinResult,
    LeavingMember,
    Moment,
    SyncCallback,
    SyncParams,
)
from kavka.broker.groups.offsets.committed import GroupOffsets
from kavka.broker.groups.rebalance_history import RebalanceMember, with_reason
from kavka.broker.groups.settings import GroupSettings
from kavka.config import limits
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.consumer_protocol import CONSUMER_PROTOCOL, subscribed_topics
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.groups")

_NO_TOPICS: Final = NoTopics()


class ClassicGroup:
    """A classic group: its members, generation and committed offsets.

    ``new_member_id`` generates a unique member id from a prefix (client id or instance id).
    """

    __slots__ = (
        "_effects",
        "_new_member_id",
        "_rebalancer",
        "_settings",
        "group_id",
        "members",
        "offsets",
    )

    def __init__(
        self,
        group_id: str,
        settings: GroupSettings,
        new_member_id: Callable[[str], str],
        now: Moment,
    ) -> None:
        self.group_id = group_id
        self.members = ClassicMembership()
        self.offsets = GroupOffsets()
        self._settings = settings
        self._new_member_id = new_member_id
        self._effects = EffectQueue()
        self._rebalancer = Rebalancer(group_id, settings, self.members, self._effects, now)

    @classmethod
    def restore(
        cls,
        group_id: str,
        image: GroupImage,
        settings: GroupSettings,
        new_member_id: Callable[[str], str],
        now: Moment,
    ) -> "ClassicGroup":
        """Rebuild a group from its stored metadata, and start the members' session timeouts."""
        group = cls(group_id, settings, new_member_id, now)
        members = group.members
        members.protocol_type = image.protocol_type or None
        for stored in image.members:
            member = ClassicMember.from_image(stored, image.protocol or "")
            members.add(member)
            members.restart_session(member, now.seconds)
        if image.leader in members:
            members.leader_id = image.leader
        group._rebalancer.restore(image)
        if len(members) > settings.max_size:
            group._rebalancer.begin(now, "group exceeds group.max.size", None)
        return group

    # -- state ---------------------------------------------------------------------------------

    @property
    def state(self) -> GroupState:
        return self._rebalancer.state

    @property
    def empty_since_ms(self) -> int | None:
        """The time at which the last member of an Empty group left.

        It is None if the time is unknown or the group has never had members.
        """
        return None if self.protocol_type is None else self._rebalancer.state_timestamp_ms

    @property
    def generation(self) -> int:
        return self._rebalancer.generation

    @property
    def protocol_type(self) -> str | None:
        """The members' protocol type; None if the group has only been used to store offsets."""
        return self.members.protocol_type

    @property
    def is_consumer_group(self) -> bool:
        """True if the members are consumers, rather than Connect workers or schema registries."""
        return self.protocol_type == CONSUMER_PROTOCOL

    @property
    def is_deletable(self) -> bool:
        """True if the group has no members, no pending members and no offsets."""
        return (
            self.state is GroupState.EMPTY and not self.members.pending and not self.offsets.in_use
        )

    def image(self) -> GroupImage:
        """Return the group metadata in the form in which it is stored."""
        return self._rebalancer.image()

    def describe(self) -> GroupDescription:
        """Describe the group for DescribeGroups.

        The protocol and the members' metadata are included only while the group is Stable.
        """
        protocol = self._rebalancer.protocol if self.state is GroupState.STABLE else None
        return GroupDescription(
            self.state,
            self.protocol_type or "",
            protocol or "",
            tuple(member.describe(protocol) for member in self.members),
        )

    def awaited(self) -> list[ClassicMember]:
        """Return the members that the current rebalance is waiting for."""
        if self.state is GroupState.PREPARING:
            return [member for member in self.members if member.join_callback is None]
        if self.state is GroupState.COMPLETING:
            return [member for member in self.members if member.owes_sync]
        return []

    def subscribed_topics(self) -> frozenset[str] | None:
        """Return the topics that the members subscribe to, or None if the topics are unknown."""
        if not self.is_consumer_group:
            return None
        topics: set[str] = set()
        for member in self.members:
            member_topics = _topics(member.protocols)
            if member_topics is None:
                return None
            topics |= member_topics
        return frozenset(topics)

    # -- joining -------------------------------------------------------------------------------

    def join(
        self,
        join: JoinParams,
        callback: JoinCallback,
        now: Moment,
        topics: TopicSource = _NO_TOPICS,
    ) -> list[GroupEffect]:
        """Handle JoinGroup, and return the responses and writes that the caller must carry out.

        The response for ``callback`` is produced now, or later when the join phase ends.
        """
        if self.state is GroupState.DEAD:
            self._effects.reject_join(callback, ErrorCode.COORDINATOR_NOT_AVAILABLE, join.member_id)
        elif not self._within_max_size(join):
            member = self.members.get(join.member_id)
            if member is not None:
                self._rebalancer.drop(member)
            self.members.pending.pop(join.member_id, None)
            self._effects.reject_join(callback, ErrorCode.GROUP_MAX_SIZE_REACHED)
        elif not self.members.supports_protocols(join):
            self._effects.reject_join(
                callback, ErrorCode.INCONSISTENT_GROUP_PROTOCOL, join.member_id
            )
        elif join.member_id == UNKNOWN_MEMBER_ID:
            self._join_unknown(join, callback, now, topics)
        elif join.member_id in self.members.pending and join.instance_id is None:
            self._add(join.member_id, join, callback, now)
        else:
            error = self.members.check(join.member_id, join.instance_id)
            if error is not ErrorCode.NONE:
                self._effects.reject_join(callback, error, join.member_id)
            else:
                self._rejoin(self.members[join.member_id], join, callback, now)
        self._rebalancer.complete_if_all_joined(now)
        return self._effects.take()

    def _within_max_size(self, join: JoinParams) -> bool:
        if self.state is GroupState.EMPTY:
            return True
        known_id = join.member_id or self.members.static_id(join.instance_id) or ""
        member = self.members.get(known_id)
        if self.state is GroupState.PREPARING:
            # Count the members that have rejoined, not all known members. If group.max.size was
            # lowered, the last ones to rejoin are rejected.
            waits = member is not None and member.join_callback is not None
            return waits or self._effects.waiting_joins < self._settings.max_size
        return member is not None or len(self.members) < self._settings.max_size

    def _join_unknown(
        self, join: JoinParams, callback: JoinCallback, now: Moment, topics: TopicSource
    ) -> None:
        new_id = self._new_member_id(join.instance_id or join.client_id)
        old_id = self.members.static_id(join.instance_id)
        if old_id is not None:
            member = self.members[old_id]
            rejoin = StaticRejoin(
                self.members, self._rebalancer, self._effects, member, join, callback
            )
            rejoin.begin(self.group_id, new_id, now, topics)
        elif join.needs_known_id and join.instance_id is None:
            if len(self.members.pending) >= limits.PENDING_MEMBERS_PER_GROUP_MAX:
                self._effects.reject_join(callback, ErrorCode.GROUP_MAX_SIZE_REACHED)
                return
            self.members.add_pending(new_id, now.seconds + join.session_timeout_ms / 1000)
            self._effects.reject_join(callback, ErrorCode.MEMBER_ID_REQUIRED, new_id)
        else:
            self._add(new_id, join, callback, now)

    def _add(self, member_id: str, join: JoinParams, callback: JoinCallback, now: Moment) -> None:
        self.members.pending.pop(member_id, None)
        member = ClassicMember.from_join(member_id, join)
        member.is_new = True
        if not self.members:
            self.members.protocol_type = join.protocol_type
        self.members.add(member)
        self.members.start_join_timeout(member, now.seconds)
        self._effects.hold_join(member, callback)
        self._rebalancer.extend_initial_delay()
        self._rebalancer.begin(now, with_reason("member joined", join.reason), member)

    def _rejoin(
        self, member: ClassicMember, join: JoinParams, callback: JoinCallback, now: Moment
    ) -> None:
        """Handle JoinGroup from a known member, which may be a retry after a lost response."""
        changed = member.protocols != join.protocols
        is_leader = self.members.leader_id == member.member_id
        # In a Stable group, only the leader triggers a rebalance with unchanged metadata.
        settled = self.state is GroupState.STABLE and not is_leader
        if not changed and (settled or self.state is GroupState.COMPLETING):
            self._effects.respond_join(callback, self._rebalancer.current_generation(member))
        else:
            if changed:
                reason = "member changed its metadata"
                if _topics(member.protocols) != _topics(join.protocols):
                    reason = "topics changed (a member changed its subscription)"
            else:
                # The leader rejoins when topic metadata has changed.
                reason = "leader rejoined" if is_leader else "member rejoined"
            self.members.update(
                member, join.protocols, join.session_timeout_ms, join.rebalance_timeout_ms
            )
            self._effects.hold_join(member, callback)
            self._rebalancer.begin(now, with_reason(reason, join.reason), member)

    # -- rebalancing ---------------------------------------------------------------------------

    def rebalance(
        self, now: Moment, reason: str, cause: RebalanceMember | None
    ) -> list[GroupEffect]:
        """Start a rebalance, and return the responses and writes that the caller must carry out."""
        self._rebalancer.begin(now, reason, cause)
        return self._effects.take()

    def sync(self, sync: SyncParams, callback: SyncCallback, now: Moment) -> list[GroupEffect]:
        """Handle SyncGroup, and return the responses and writes that the caller must carry out.

        The response for ``callback`` is produced now, or later when the assignment is stored.
        """
        self._rebalancer.sync(sync, callback, now)
        return self._effects.take()

    def stored(
        self, ticket: int, error: ErrorCode, now: Moment, is_overdue: bool = False
    ) -> list[GroupEffect]:
        """Continue after the write of the group metadata has succeeded or failed.

        ``ticket`` identifies the :class:`StoreGroup` that asked for the write. Returns the
        responses and further writes that the caller must carry out.
        """
        when_stored = self._effects.when_stored(ticket)
        if self.state is not GroupState.DEAD:
            when_stored(StoreOutcome(error, is_overdue), now)
        return self._effects.take()

    # -- heartbeats, offset commits and timeouts -----------------------------------------------

    def heartbeat(
        self, member_id: str, instance_id: str | None, generation: int, now: Moment
    ) -> ErrorCode:
        """Handle Heartbeat. Return REBALANCE_IN_PROGRESS if the member has to rejoin."""
        error = self._rebalancer.check(member_id, instance_id, generation)
        if error is not ErrorCode.NONE:
            return error
        self.members.restart_session(self.members[member_id], now.seconds)
        if self.state is GroupState.PREPARING:
            return ErrorCode.REBALANCE_IN_PROGRESS
        return ErrorCode.NONE

    def may_commit(
        self, member_id: str, instance_id: str | None, generation: int, now: Moment
    ) -> ErrorCode:
        """Validate the sender of an OffsetCommit. An accepted commit also counts as a heartbeat.

        Members may still commit during PreparingRebalance. An Empty group accepts commits without a
        generation, which come from tools and from consumers with manual assignment.
        """
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if generation < 0 and self.state is GroupState.EMPTY:
            return ErrorCode.NONE
        error = self._rebalancer.check(member_id, instance_id, generation)
        if error is not ErrorCode.NONE:
            return error
        if self.state is GroupState.COMPLETING:
            return ErrorCode.REBALANCE_IN_PROGRESS
        self.members.restart_session(self.members[member_id], now.seconds)
        return ErrorCode.NONE

    def may_commit_in_transaction(
        self, member_id: str, instance_id: str | None, generation: int
    ) -> ErrorCode:
        """Return NONE if the sender of a TxnOffsetCommit may commit, otherwise the error to send.

        Clients from before KIP-447 send no member id or generation. Their commits are accepted
        here, so such clients are fenced only through their transactional id.
        """
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if generation < 0 and self.state is GroupState.EMPTY:
            return ErrorCode.NONE
        if generation < 0 and not member_id and instance_id is None:
            return ErrorCode.NONE
        return self._rebalancer.check(member_id, instance_id, generation)

    def next_deadline(self) -> float:
        """Return the monotonic time at which to call :meth:`on_time`, or infinity."""
        if self.state is GroupState.DEAD:
            return math.inf
        return min(self.members.next_deadline(), self._rebalancer.next_deadline())

    def on_time(self, now: Moment) -> list[GroupEffect]:
        """Handle expired timeouts; return the responses and writes for the caller to carry out."""
        if self.state is GroupState.DEAD:
            return self._effects.take()
        self.members.expire_pending(now.seconds)
        for member in self.members.timed_out(now.seconds):
            if member.is_new:
                reason = "new member timed out waiting to join"
            else:
                reason = f"heartbeats stopped for {member.session_timeout_ms} ms"
            log.info(
                "Member removed after session timeout "
                "group=%.128s member=%.128s client=%.128s host=%s",
                self.group_id,
                member.member_id,
                member.client_id,
                member.client_host,
            )
            self._remove(member, reason, now)
        self._rebalancer.complete_if_all_joined(now)
        self._rebalancer.on_time(now)
        self.members.find_next_deadline()
        return self._effects.take()

    # -- leaving -------------------------------------------------------------------------------

    def leave(
        self, leaves: Sequence[LeavingMember], now: Moment
    ) -> tuple[ErrorCode, list[ErrorCode], list[GroupEffect]]:
        """Handle LeaveGroup.

        Returns the top-level error code, an error code for each member, and the responses and
        writes that the caller must carry out.
        """
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE, [], []
        errors = [self._leave_one(leave, now) for leave in leaves]
        return ErrorCode.NONE, errors, self._effects.take()

    def _leave_one(self, leave: LeavingMember, now: Moment) -> ErrorCode:
        member_id: str | None = leave.member_id
        if member_id == UNKNOWN_MEMBER_ID:
            member_id = self.members.static_id(leave.instance_id)
            if member_id is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
        elif self.members.pending.pop(leave.member_id, None) is not None:
            self._rebalancer.complete_if_all_joined(now)
            return ErrorCode.NONE
        else:
            error = self.members.check(leave.member_id, leave.instance_id)
            if error is not ErrorCode.NONE:
                return error
        assert member_id is not None
        reason = with_reason("member left", leave.reason)
        self._remove(self.members[member_id], reason, now)
        return ErrorCode.NONE

    def _remove(self, member: ClassicMember, reason: str, now: Moment) -> None:
        self._rebalancer.drop(member)
        self._rebalancer.begin(now, reason, member)
        self._rebalancer.complete_if_all_joined(now)

    # -- unloading and deletion ----------------------------------------------------------------

    def unload(self, error: ErrorCode = ErrorCode.NOT_COORDINATOR) -> list[GroupEffect]:
        """Mark the group as Dead, and return responses that fail waiting requests with ``error``.

        This is called when the coordinator has moved or a consumer group has replaced this group.
        """
        for member in self.members:
            self._effects.fail_waiting_requests(member, error)
        self._rebalancer.end()
        return self._effects.take()

    def unload_after_upgrade(self) -> list[GroupEffect]:
        """Unload the group after its members were migrated to the consumer protocol.

        Returns the responses to the waiting requests. A waiting JoinGroup succeeds, because
        librdkafka would report a failed JoinGroup to the application. The member is told to rejoin
        in the response to its next SyncGroup instead.
        """
        for member in self.members:
            identity = member.member_id, self.generation
            result = JoinResult(
                ErrorCode.NONE, *identity, self.protocol_type, member.protocols[0][0]
            )
            self._effects.respond_held_join(member, result)
        return self.unload(ErrorCode.REBALANCE_IN_PROGRESS)

    def mark_dead(self) -> None:
        """Mark a deleted or expired group as Dead, so that requests still using the group fail."""
        assert self.state is GroupState.EMPTY
        self._rebalancer.end()


def _topics(protocols: Sequence[tuple[str, bytes]]) -> frozenset[str] | None:
    """Return a consumer's subscribed topics, which are the same in all of its protocols."""
    return subscribed_topics(protocols[0][1]) if protocols else None
