"""Side effects that a classic group returns to its caller: responses and record writes."""

from collections.abc import Callable
from typing import NamedTuple

from kavka.broker.groups.classic.membership import ClassicMember
from kavka.broker.groups.model import (
    UNKNOWN_MEMBER_ID,
    GroupImage,
    JoinCallback,
    JoinResult,
    Moment,
    SyncCallback,
    SyncResult,
)
from kavka.broker.groups.rebalance_history import RebalanceEvent
from kavka.protocol.errors import ErrorCode


class RespondToJoin(NamedTuple):
    """An instruction to the coordinator: respond to a JoinGroup by calling ``callback(result)``."""

    callback: JoinCallback
    result: JoinResult


class RespondToSync(NamedTuple):
    """An instruction to the coordinator: respond to a SyncGroup by calling ``callback(result)``."""

    callback: SyncCallback
    result: SyncResult


class StoreGroup(NamedTuple):
    """An instruction to the coordinator: write the group metadata ``image`` to the log.

    Afterwards, the coordinator passes ``ticket`` and the write's outcome to
    ``ClassicGroup.stored``.
    """

    ticket: int
    image: GroupImage


type GroupEffect = RespondToJoin | RespondToSync | StoreGroup | RebalanceEvent
"""An action that a classic group asks the coordinator to carry out.

The action is to send a response, to write the group metadata, or to add a :class:`RebalanceEvent`
to the rebalance history.
"""


class StoreOutcome(NamedTuple):
    """The outcome of a write of the group metadata. An overdue write failed, but is in the log."""

    error: ErrorCode
    is_overdue: bool


type WhenStored = Callable[[StoreOutcome, Moment], None]


class EffectQueue:
    """The responses and writes that one group has produced and the coordinator must carry out.

    The queue also holds back JoinGroup and SyncGroup responses during a rebalance. A member has at
    most one waiting request of each kind. A second request means that the member has reconnected,
    so the earlier request fails with REBALANCE_IN_PROGRESS.
    """

    __slots__ = ("_effects", "_next_ticket", "_stores", "waiting_joins")

    def __init__(self) -> None:
        self.waiting_joins = 0  # number of members with a waiting JoinGroup
        self._effects: list[GroupEffect] = []
        self._stores: dict[int, WhenStored] = {}  # by ticket
        self._next_ticket = 0

    def take(self) -> list[GroupEffect]:
        """Return and clear the queued responses and writes, which the caller must now carry out."""
        effects, self._effects = self._effects, []
        return effects

    # -- JoinGroup -----------------------------------------------------------------------------

    def hold_join(self, member: ClassicMember, callback: JoinCallback) -> None:
        """Delay a member's JoinGroup response until the join phase ends."""
        before, member.join_callback = member.join_callback, callback
        if before is None:
            self.waiting_joins += 1
        else:
            self.reject_join(before, ErrorCode.REBALANCE_IN_PROGRESS, member.member_id)

    def respond_held_join(self, member: ClassicMember, result: JoinResult) -> None:
        """Respond to the member's waiting JoinGroup, if there is one."""
        callback, member.join_callback = member.join_callback, None
        if callback is not None:
            self.waiting_joins -= 1
            self.respond_join(callback, result)

    def respond_join(self, callback: JoinCallback, result: JoinResult) -> None:
        self._effects.append(RespondToJoin(callback, result))

    def reject_join(
        self, callback: JoinCallback, error: ErrorCode, member_id: str = UNKNOWN_MEMBER_ID
    ) -> None:
        self.respond_join(callback, JoinResult(error, member_id))

    # -- SyncGroup -----------------------------------------------------------------------------

    def hold_sync(self, member: ClassicMember, callback: SyncCallback) -> None:
        """Delay a member's SyncGroup response until its assignment is available."""
        before, member.sync_callback = member.sync_callback, callback
        if before is not None:
            self.respond_sync(before, SyncResult(ErrorCode.REBALANCE_IN_PROGRESS))

    def respond_held_sync(self, member: ClassicMember, result: SyncResult) -> bool:
        """Respond to the member's waiting SyncGroup; return False if there is none."""
        callback, member.sync_callback = member.sync_callback, None
        if callback is None:
            return False
        self.respond_sync(callback, result)
        return True

    def respond_sync(self, callback: SyncCallback, result: SyncResult) -> None:
        self._effects.append(RespondToSync(callback, result))

    # -- other effects -------------------------------------------------------------------------

    def fail_waiting_requests(self, member: ClassicMember, error: ErrorCode) -> None:
        """Fail the member's waiting JoinGroup and SyncGroup with ``error``."""
        # An unknown member must rejoin without a member id.
        known_id = "" if error is ErrorCode.UNKNOWN_MEMBER_ID else member.member_id
        self.respond_held_join(member, JoinResult(error, known_id))
        self.respond_held_sync(member, SyncResult(error))

    def record_rebalance(self, rebalance: RebalanceEvent) -> None:
        """Queue an event that the coordinator will add to the group's rebalance history."""
        self._effects.append(rebalance)

    def store(self, image: GroupImage, when_stored: WhenStored) -> None:
        """Queue a write of the group metadata; ``when_stored`` later receives the outcome."""
        self._next_ticket += 1
        self._stores[self._next_ticket] = when_stored
        self._effects.append(StoreGroup(self._next_ticket, image))

    def when_stored(self, ticket: int) -> WhenStored:
        """Remove and return the callback that waits for the metadata write with this ticket."""
        return self._stores.pop(ticket)
