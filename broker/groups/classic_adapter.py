"""Support for classic-protocol members in a consumer group (KIP-848 online migration).

JoinGroup is translated into a consumer heartbeat: it reports the member's subscription and owned
partitions, and returns the member epoch as the generation. SyncGroup returns the assignment, and
Heartbeat signals when to rejoin. There is no group leader, because the coordinator assigns.
"""

from collections.abc import Callable

from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import JOIN_EPOCH, ClassicMemberInfo, ConsumerMember
from kavka.broker.groups.consumer.messages import HeartbeatOutcome, HeartbeatParams
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.model import (
    UNKNOWN_MEMBER_ID,
    JoinCallback,
    JoinParams,
    JoinResult,
    Moment,
    SyncParams,
    SyncResult,
)
from kavka.broker.groups.protocol_migration import assignment_for, partitions_by_id
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.consumer_protocol import CONSUMER_PROTOCOL, read_subscription


class ClassicAdapter:
    """Handler for the classic protocol's JoinGroup, SyncGroup and Heartbeat in a consumer group.

    Each JoinGroup is translated into a ConsumerGroupHeartbeat, which is passed to the function
    ``step`` for processing.
    """

    def __init__(
        self,
        step: Callable[[ConsumerGroup, HeartbeatParams, Callable[[HeartbeatOutcome], None]], None],
        now: Callable[[], Moment],
        topics: TopicSource,
        new_member_id: Callable[[], str],
    ) -> None:
        self._step = step
        self._now = now
        self._topics = topics
        self._new_member_id = new_member_id

    def join(self, group: ConsumerGroup, join: JoinParams, callback: JoinCallback) -> None:
        """Handle JoinGroup; call ``callback`` once the resulting records are replicated."""

        def done(outcome: HeartbeatOutcome) -> None:
            if outcome.reply is None:
                callback(JoinResult(outcome.error, join.member_id))
                return
            reply, protocol = outcome.reply, join.protocols[0][0]
            callback(JoinResult(outcome.error, *reply[:2], CONSUMER_PROTOCOL, protocol))

        try:
            beat = self._to_heartbeat(group, join)
        except KafkaError as failure:
            callback(JoinResult(failure.code, join.member_id))
            return
        if join.member_id == UNKNOWN_MEMBER_ID and join.needs_known_id and join.instance_id is None:
            callback(JoinResult(ErrorCode.MEMBER_ID_REQUIRED, beat.member_id))
            return
        self._step(group, beat, done)

    def _to_heartbeat(self, group: ConsumerGroup, join: JoinParams) -> HeartbeatParams:
        names = {name for name, _ in join.protocols}
        if (
            join.protocol_type != CONSUMER_PROTOCOL
            or not names
            or not group.data.supports_any_protocol(names)
        ):
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        if join.member_id != UNKNOWN_MEMBER_ID and join.instance_id is not None:
            group.member(join.member_id, join.instance_id)
        subscription = read_subscription(join.protocols[0][1])
        return HeartbeatParams(
            join.member_id or self._new_member_id(),
            JOIN_EPOCH,
            join.instance_id,
            subscription.rack_id,
            join.client_id,
            join.client_host,
            join.rebalance_timeout_ms,
            frozenset(subscription.topics),
            "",
            owned=partitions_by_id(subscription.owned_partitions, self._topics.find),
            classic=ClassicMemberInfo(join.session_timeout_ms, join.protocols),
        )

    def sync(self, group: ConsumerGroup, sync: SyncParams) -> SyncResult:
        """Handle SyncGroup by returning the member's current assignment."""
        try:
            member, classic = _member(group, sync.member_id, sync.instance_id, sync.generation)
            # A member that joined before the upgrade names the protocol that the group had chosen.
            protocol = classic.protocols[0][0] if sync.protocol is None else sync.protocol
            if sync.protocol_type not in (None, CONSUMER_PROTOCOL):
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            group.classic_sync(member, self._now())
            if protocol not in dict(classic.protocols):
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        except KafkaError as failure:
            return SyncResult(failure.code)
        assignment = assignment_for(member, member.assigned, self._topics.name_of)
        return SyncResult(ErrorCode.NONE, assignment, CONSUMER_PROTOCOL, protocol)

    def heartbeat(
        self, group: ConsumerGroup, member_id: str, instance_id: str | None, generation: int
    ) -> ErrorCode:
        """Handle Heartbeat. Return REBALANCE_IN_PROGRESS if the member has to rejoin."""
        try:
            member, _ = _member(group, member_id, instance_id, generation)
        except KafkaError as failure:
            return failure.code
        must_rejoin = group.classic_heartbeat(member, self._topics, self._now())
        return ErrorCode.REBALANCE_IN_PROGRESS if must_rejoin else ErrorCode.NONE


def _member(
    group: ConsumerGroup, member_id: str, instance_id: str | None, generation: int
) -> tuple[ConsumerMember, ClassicMemberInfo]:
    member = group.member(member_id or "?", instance_id)
    if member.classic is None:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
    if member.epoch != generation:
        raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
    return member, member.classic
