"""Value types of the group coordinator, independent of API and record versions.

* The current time and the group states, which both protocols share.
* Images: the stored metadata of a classic group. ``records.py`` encodes them.
* Parameters and results of JoinGroup, SyncGroup and LeaveGroup.
* Descriptions for DescribeGroups and ListGroups.
"""

from collections.abc import Callable
from enum import StrEnum
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode

UNKNOWN_MEMBER_ID: Final = ""  # sent by a member that has no id yet
NO_GENERATION: Final = -1


class Moment(NamedTuple):
    """The current time on two clocks.

    ``seconds`` is monotonic and is used for timeouts. ``wall_ms`` is used for stored timestamps.
    """

    seconds: float
    wall_ms: int


class GroupState(StrEnum):
    """Group states, with the names that DescribeGroups and ListGroups report."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    ASSIGNING = "Assigning"  # Assigning and Reconciling exist only in the consumer protocol
    RECONCILING = "Reconciling"
    STABLE = "Stable"
    DEAD = "Dead"


class MemberImage(NamedTuple):
    """A member of a classic group as it is stored in the group metadata record.

    ``subscription`` is the member's metadata for the group's chosen protocol.
    """

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes


class GroupImage(NamedTuple):
    """The stored metadata of one generation of a classic group.

    ``state_timestamp_ms`` is the time at which the group entered the stored state; it is None in
    records from before Kafka 2.1. The group is Stable if it has members, otherwise Empty.
    """

    protocol_type: str | None
    generation: int
    protocol: str | None
    leader: str | None
    state_timestamp_ms: int | None
    members: tuple[MemberImage, ...] = ()

    @property
    def lacks_leader(self) -> bool:
        """True from a downgrade of a consumer group until its first rebalance is stored."""
        return bool(self.members) and self.leader is None


class JoinParams(NamedTuple):
    """The parameters of a JoinGroup request.

    ``protocols`` holds (name, metadata) pairs in order of preference. With ``needs_known_id`` (v4+,
    KIP-394), a new member must rejoin with the id that it is given. With ``can_skip_assignment``
    (v9+), a rejoining static leader can be instructed to skip computing the assignment.
    """

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]
    reason: str | None = None
    needs_known_id: bool = False
    can_skip_assignment: bool = False


class JoinedMember(NamedTuple):
    """A member as listed in the leader's JoinGroup response."""

    member_id: str
    instance_id: str | None
    metadata: bytes


class JoinResult(NamedTuple):
    """A JoinGroup response. After an error, only ``member_id`` is meaningful."""

    error: ErrorCode
    member_id: str
    generation: int = NO_GENERATION
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    members: tuple[JoinedMember, ...] = ()
    skip_assignment: bool = False


class SyncParams(NamedTuple):
    """The parameters of a SyncGroup request. The protocol type and name are None before v5."""

    member_id: str
    instance_id: str | None
    generation: int
    protocol_type: str | None
    protocol: str | None
    assignments: tuple[tuple[str, bytes], ...] = ()


class SyncResult(NamedTuple):
    """A SyncGroup response."""

    error: ErrorCode
    assignment: bytes = b""
    protocol_type: str | None = None
    protocol: str | None = None


class LeavingMember(NamedTuple):
    """A member in a LeaveGroup request. An admin client may give only the instance id."""

    member_id: str
    instance_id: str | None = None
    reason: str | None = None


type JoinCallback = Callable[[JoinResult], None]
type SyncCallback = Callable[[SyncResult], None]


class MemberDescription(NamedTuple):
    """A member in a DescribeGroups response. ``metadata`` is empty unless the group is Stable."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes


class GroupDescription(NamedTuple):
    """A group in a DescribeGroups response."""

    state: str
    protocol_type: str = ""
    protocol: str = ""
    members: tuple[MemberDescription, ...] = ()


class GroupListing(NamedTuple):
    """A group in a ListGroups response."""

    group_id: str
    protocol_type: str
    state: str
    type: str
