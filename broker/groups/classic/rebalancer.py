"""The join and sync phases of a classic group's rebalance.

See ``group.py`` for the state diagram.
"""

import math
from functools import partial
from typing import Final

from kavka.broker.groups.classic.effects import EffectQueue, StoreOutcome
from kavka.broker.groups.classic.membership import ClassicMember, ClassicMembership
from kavka.broker.groups.model import (
    GroupImage,
    GroupState,
    JoinResult,
    MemberImage,
    Moment,
    SyncCallback,
    SyncParams,
    SyncResult,
)
from kavka.broker.groups.rebalance_history import RebalanceEvent, RebalanceMember
from kavka.broker.groups.settings import GroupSettings
from kavka.protocol.errors import ErrorCode
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.groups")

# Minimum interval between checks for absent static members, in case their rebalance timeout is 0.
MIN_WAIT_FOR_STATIC_MS: Final = 1_000

ALLOWED_FROM: Final = {
    GroupState.EMPTY: {GroupState.PREPARING},
    GroupState.PREPARING: {GroupState.STABLE, GroupState.COMPLETING, GroupState.EMPTY},
    GroupState.COMPLETING: {GroupState.PREPARING},
    GroupState.STABLE: {GroupState.COMPLETING},
}
"""For each classic group state, the states that may precede it. Dead can follow any state."""


class Rebalancer:
    """The state machine for the join and sync phases of a classic group's rebalances.

    No other class changes the group's state or generation.
    """

    __slots__ = (
        "_delay_left_ms",
        "_effects",
        "_group_id",
        "_has_new_members",
        "_initial",
        "_members",
        "_rebalance_deadline",
        "_settings",
        "_storing_generation",
        "_sync_deadline",
        "generation",
        "protocol",
        "state",
        "state_timestamp_ms",
    )

    def __init__(
        self,
        group_id: str,
        settings: GroupSettings,
        members: ClassicMembership,
        effects: EffectQueue,
        now: Moment,
    ) -> None:
        self.state = GroupState.EMPTY
        self.state_timestamp_ms: int | None = now.wall_ms
        self.generation = 0
        self.protocol: str | None = None
        self._group_id = group_id
        self._settings = settings
        self._members = members
        self._effects = effects
        self._initial = False  # the rebalance started in the Empty state
        self._delay_left_ms = 0  # remaining time by which the initial delay may be extended
        self._has_new_members = False  # new members joined during the initial delay
        self._storing_generation = -1  # latest generation whose assignment write was started
        self._rebalance_deadline = math.inf
        self._sync_deadline = math.inf

    def restore(self, image: GroupImage) -> None:
        """Restore the group's state and generation from the stored metadata ``image``.

        The caller must already have added the stored members to the group.
        """
        self.generation = image.generation
        self.protocol = image.protocol
        self.state_timestamp_ms = image.state_timestamp_ms
        if image.members:
            # Kafka never stores null here, but the format allows it
            self.protocol = image.protocol or ""
            self.state = GroupState.STABLE

    def end(self) -> None:
        """Move the group to the Dead state."""
        self.state = GroupState.DEAD

    def _transition(self, state: GroupState, now: Moment) -> None:
        assert self.state in ALLOWED_FROM[state], f"{self._group_id}: {self.state} to {state}"
        self.state = state
        self.state_timestamp_ms = now.wall_ms

    def check(self, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
        """Return NONE for a member of the current generation, otherwise the error to send."""
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        error = self._members.check(member_id, instance_id)
        if error is ErrorCode.NONE and generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        return error

    def drop(self, member: ClassicMember) -> None:
        """Remove a member and fail its waiting requests with UNKNOWN_MEMBER_ID."""
        self._effects.fail_waiting_requests(member, ErrorCode.UNKNOWN_MEMBER_ID)
        self._members.remove(member)

    # -- timeouts ------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        return min(self._rebalance_deadline, self._sync_deadline)

    def on_time(self, now: Moment) -> None:
        """End the join or sync phase if its timeout has expired."""
        if self._rebalance_deadline <= now.seconds:
            self._on_rebalance_timeout(now)
        if self._sync_deadline <= now.seconds:
            self._on_sync_timeout(now)

    # -- join phase ----------------------------------------------------------------------------

    def begin(self, now: Moment, reason: str, cause: RebalanceMember | None) -> None:
        """Start a rebalance, unless the group is already in the join phase or Dead."""
        if self.state not in ALLOWED_FROM[GroupState.PREPARING]:
            return
        self._effects.record_rebalance(
            RebalanceEvent.from_member(now.wall_ms, self.generation, reason, cause)
        )
        if self.state is GroupState.COMPLETING:
            self._abandon_assignment(ErrorCode.REBALANCE_IN_PROGRESS, now)
        self._sync_deadline = math.inf
        timeout_ms = self._members.rebalance_timeout_ms
        self._initial = self.state is GroupState.EMPTY
        if self._initial:
            delay_ms = self._settings.initial_rebalance_delay_ms
            self._delay_left_ms = max(timeout_ms - delay_ms, 0)
            self._has_new_members = False
            timeout_ms = delay_ms
        self._set_rebalance_deadline(now, timeout_ms)
        self._transition(GroupState.PREPARING, now)
        if self._initial and timeout_ms == 0:
            self._complete(now)
        else:
            self.complete_if_all_joined(now)

    def _set_rebalance_deadline(self, now: Moment, timeout_ms: int) -> None:
        self._rebalance_deadline = now.seconds + timeout_ms / 1000

    def extend_initial_delay(self) -> None:
        """Extend the initial delay of a group that was empty, since more members may follow."""
        if self.state is GroupState.PREPARING and self._initial:
            self._has_new_members = True

    def complete_if_all_joined(self, now: Moment) -> None:
        if (
            self.state is GroupState.PREPARING
            and not self._initial
            and not self._members.pending
            and self._effects.waiting_joins == len(self._members)
        ):
            self._complete(now)

    def _on_rebalance_timeout(self, now: Moment) -> None:
        if self._initial and self._has_new_members and self._delay_left_ms > 0:
            self._has_new_members = False
            delay_ms = min(self._settings.initial_rebalance_delay_ms, self._delay_left_ms)
            self._delay_left_ms -= delay_ms
            self._set_rebalance_deadline(now, delay_ms)
        else:
            self._complete(now)

    def _complete(self, now: Moment) -> None:
        for member in list(self._members):
            if member.join_callback is None and not member.is_static:
                log.info(
                    "Member removed after rebalance timeout "
                    "group=%.128s member=%.128s client=%.128s",
                    self._group_id,
                    member.member_id,
                    member.client_id,
                )
                self.drop(member)
        self._initial = False
        if not self._members:
            self._rebalance_deadline = math.inf
            self._become_empty(now)
        elif self._members.elect_joined_leader():
            self._rebalance_deadline = math.inf
            self._begin_generation(now)
        else:
            # Only absent static members remain. Wait until one rejoins or all sessions expire.
            timeout_ms = max(self._members.rebalance_timeout_ms, MIN_WAIT_FOR_STATIC_MS)
            self._set_rebalance_deadline(now, timeout_ms)

    def _become_empty(self, now: Moment) -> None:
        self.generation += 1
        self.protocol = None
        self._transition(GroupState.EMPTY, now)
        log.info("Group became empty group=%.128s generation=%d", self._group_id, self.generation)
        self._effects.store(self.image(), self._empty_group_stored)

    def _empty_group_stored(self, outcome: StoreOutcome, now: Moment) -> None:
        if outcome.error is not ErrorCode.NONE:
            # No retry is needed. A failover would restore the previous generation, whose members
            # would then hit their session timeout.
            log.warning(
                "Failed to store the metadata of a group that became empty group=%.128s error=%s",
                self._group_id,
                outcome.error.name,
            )

    # -- new generation ------------------------------------------------------------------------

    def _begin_generation(self, now: Moment) -> None:
        self.generation += 1
        self.protocol = self._members.choose_protocol()
        self._transition(GroupState.COMPLETING, now)
        log.info(
            "New group generation started "
            "group=%.128s generation=%d members=%d protocol=%.128s leader=%.128s",
            self._group_id,
            self.generation,
            len(self._members),
            self.protocol,
            self._members.leader_id,
        )
        for member in self._members:
            member.owes_sync = False
            if member.join_callback is None:
                continue  # an absent static member keeps its current session deadline
            self._effects.respond_held_join(member, self.current_generation(member))
            member.is_new = False
            member.owes_sync = True
            self._members.restart_session(member, now.seconds)
        self._sync_deadline = now.seconds + self._members.rebalance_timeout_ms / 1000

    def current_generation(self, member: ClassicMember) -> JoinResult:
        """Return the member's JoinGroup response for the current generation."""
        is_leader = self._members.leader_id == member.member_id
        assert self.protocol is not None
        protocol = self.protocol
        return JoinResult(
            ErrorCode.NONE,
            member.member_id,
            self.generation,
            self._members.protocol_type,
            protocol,
            self._members.leader_id or "",
            tuple(other.joined(protocol) for other in self._members) if is_leader else (),
        )

    def image(
        self, assignments: dict[str, bytes] | None = None, now: Moment | None = None
    ) -> GroupImage:
        """Return the group metadata to store.

        If ``assignments`` and ``now`` are given, the metadata describes the group as it will be
        after becoming Stable with those assignments.
        """
        members: tuple[MemberImage, ...] = ()
        if self._members:
            assert self.protocol is not None
            members = tuple(
                member.image(
                    self.protocol,
                    member.assignment if assignments is None else assignments[member.member_id],
                )
                for member in self._members
            )
        return GroupImage(
            self._members.protocol_type,
            self.generation,
            self.protocol,
            self._members.leader_id,
            self.state_timestamp_ms if now is None else now.wall_ms,
            members,
        )

    # -- sync phase ----------------------------------------------------------------------------

    def sync(self, sync: SyncParams, callback: SyncCallback, now: Moment) -> None:
        """Handle SyncGroup. The response is sent immediately or once the assignment is stored."""
        error = self._check_sync(sync)
        if error is not ErrorCode.NONE:
            self._effects.respond_sync(callback, SyncResult(error))
            return
        member = self._members[sync.member_id]
        member.owes_sync = False
        if self.state is GroupState.STABLE:
            self._effects.respond_sync(callback, self._assignment(member))
            self._members.restart_session(member, now.seconds)
            return
        self._effects.hold_sync(member, callback)
        if self._members.leader_id == member.member_id:
            self._store_assignment(sync, now)

    def _store_assignment(self, sync: SyncParams, now: Moment) -> None:
        if self._storing_generation == self.generation:
            return  # the leader retried its SyncGroup
        self._storing_generation = self.generation
        given = dict(sync.assignments)
        assignments = {m.member_id: given.get(m.member_id, b"") for m in self._members}
        self._effects.store(
            self.image(assignments, now),
            partial(self._assignment_stored, self.generation, assignments),
        )

    def _check_sync(self, sync: SyncParams) -> ErrorCode:
        error = self.check(sync.member_id, sync.instance_id, sync.generation)
        if error is not ErrorCode.NONE:
            return error
        if sync.protocol_type is not None and sync.protocol_type != self._members.protocol_type:
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if self.state is GroupState.PREPARING:
            # Before the protocol is compared: until a downgrade, each member was given its own.
            return ErrorCode.REBALANCE_IN_PROGRESS
        if sync.protocol is not None and sync.protocol != self.protocol:
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        return ErrorCode.NONE

    def _assignment(self, member: ClassicMember) -> SyncResult:
        return SyncResult(
            ErrorCode.NONE, member.assignment, self._members.protocol_type, self.protocol
        )

    def _assignment_stored(
        self, generation: int, assignments: dict[str, bytes], outcome: StoreOutcome, now: Moment
    ) -> None:
        if self.state is not GroupState.COMPLETING or self.generation != generation:
            return  # a new rebalance has started in the meantime
        if outcome.error is not ErrorCode.NONE:
            self._abandon_assignment(outcome.error, now)
            self.begin(now, f"assignment could not be stored ({outcome.error.name})", None)
            return
        self._transition(GroupState.STABLE, now)
        for member in self._members:
            member.assignment = assignments[member.member_id]
            if self._effects.respond_held_sync(member, self._assignment(member)):
                self._members.restart_session(member, now.seconds)

    def _abandon_assignment(self, error: ErrorCode, now: Moment) -> None:
        for member in self._members:
            member.assignment = b""
            if self._effects.respond_held_sync(member, SyncResult(error)):
                self._members.restart_session(member, now.seconds)

    def _on_sync_timeout(self, now: Moment) -> None:
        self._sync_deadline = math.inf
        timed_out = [member for member in self._members if member.owes_sync]
        for member in timed_out:
            self.drop(member)
        if timed_out:
            reason = f"{len(timed_out)} members did not fetch their assignment in time"
            self.begin(now, reason, timed_out[0])
