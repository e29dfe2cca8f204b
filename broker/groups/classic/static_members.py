"""Static membership (KIP-345): a known instance id joins without a member id.

This happens when a consumer is restarted or started twice. The new process replaces the existing
member, and the old member id is fenced. A Stable group does not rebalance, unless the replacement
changes the selected protocol or its subscription, or partitions are waiting for an owner.
"""

from typing import Final

from kavka.broker.groups.classic.effects import EffectQueue, StoreOutcome
from kavka.broker.groups.classic.membership import ClassicMember, ClassicMembership
from kavka.broker.groups.classic.rebalancer import Rebalancer
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.model import GroupState, JoinCallback, JoinParams, JoinResult, Moment
from kavka.broker.groups.rebalance_history import with_reason
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.consumer_protocol import (
    CONSUMER_PROTOCOL,
    read_assignment,
    subscribed_topics,
)
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.groups")

# The clients' own assignors. A custom one may leave partitions unassigned on purpose.
_ASSIGN_EVERYTHING: Final = frozenset({"range", "roundrobin", "sticky", "cooperative-sticky"})


class StaticRejoin:
    """The replacement of a static member by a new process that has the same instance id.

    The object keeps the member's old id and metadata, so that the replacement can be undone if
    the group metadata does not reach the log.
    """

    __slots__ = (
        "_callback",
        "_effects",
        "_generation",
        "_join",
        "_member",
        "_members",
        "_old_id",
        "_old_leader",
        "_previous_metadata",
        "_rebalancer",
    )

    def __init__(
        self,
        members: ClassicMembership,
        rebalancer: Rebalancer,
        effects: EffectQueue,
        member: ClassicMember,
        join: JoinParams,
        callback: JoinCallback,
    ) -> None:
        self._members = members
        self._rebalancer = rebalancer
        self._effects = effects
        self._member = member
        self._join = join
        self._callback = callback
        self._generation = rebalancer.generation
        self._old_id = member.member_id
        self._old_leader = members.leader_id or ""
        self._previous_metadata = (
            member.protocols,
            member.session_timeout_ms,
            member.rebalance_timeout_ms,
        )

    def begin(self, group_id: str, new_id: str, now: Moment, topics: TopicSource) -> None:
        """Give the static member its new member id, and fence the old id.

        The JoinGroup response is sent later, when the new id is stored or a rebalance has
        completed.
        """
        member, join, rebalancer = self._member, self._join, self._rebalancer
        self._effects.fail_waiting_requests(member, ErrorCode.FENCED_INSTANCE_ID)
        self._members.rename(member, new_id)
        self._members.update(
            member, join.protocols, join.session_timeout_ms, join.rebalance_timeout_ms
        )
        self._effects.hold_join(member, self._callback)
        member.client_id = join.client_id
        member.client_host = join.client_host
        self._members.restart_session(member, now.seconds)
        log.info(
            "Static member rejoined group=%.128s instance=%.128s old=%.128s new=%.128s state=%s",
            group_id,
            member.instance_id,
            self._old_id,
            new_id,
            rebalancer.state,
        )
        if (
            rebalancer.state is GroupState.STABLE
            and self._members.choose_protocol() == rebalancer.protocol
            and not self._outdates_assignment(topics)
        ):
            # No rebalance is needed: the member keeps its assignment. Store the new id before
            # responding, because a new coordinator would otherwise fence the member.
            self._effects.store(rebalancer.image(), self._stored)
        else:
            # Rebalance: an assignment that the leader is computing would use the old id.
            rebalancer.begin(now, with_reason("static member replaced", join.reason), member)

    def _outdates_assignment(self, topics: TopicSource) -> bool:
        """Return whether a group of consumers needs a new assignment after this replacement.

        The old process may have owed a rejoin: as the leader for added partitions, or after a
        cooperative revocation. The new process cannot know that.
        """
        members, protocol = self._members, self._rebalancer.protocol or ""
        if members.protocol_type != CONSUMER_PROTOCOL:
            return False
        before = dict(self._previous_metadata[0])[protocol]
        if subscribed_topics(before) != subscribed_topics(self._member.metadata(protocol)):
            return True
        if protocol not in _ASSIGN_EVERYTHING:
            return False
        try:
            assigned = {
                (topic.topic, index)
                for member in members
                for topic in read_assignment(member.assignment).assigned_partitions
                for index in topic.partitions
            }
        except KafkaError:
            return False
        names = frozenset().union(*(subscribed_topics(m.metadata(protocol)) or () for m in members))
        return any(
            (name, index) not in assigned
            for name, topic in topics.find(names).items()
            for index in range(topic.partitions)
        )

    def _stored(self, outcome: StoreOutcome, now: Moment) -> None:
        member = self._member
        if (
            member.join_callback is not self._callback
            or self._rebalancer.state is not GroupState.STABLE
            or self._rebalancer.generation != self._generation
        ):
            return  # superseded by a rebalance or another rejoin, which sends the response
        if outcome.error is ErrorCode.NONE:
            self._effects.respond_held_join(member, self._result())
        else:
            if not outcome.is_overdue:  # otherwise a reload would have the new id
                self._members.update(member, *self._previous_metadata)
                self._members.rename(member, self._old_id)
            self._effects.respond_held_join(member, JoinResult(outcome.error, ""))
        self._members.restart_session(member, now.seconds)

    def _result(self) -> JoinResult:
        result = self._rebalancer.current_generation(self._member)
        if self._join.can_skip_assignment:
            # The leader must know its role, because it monitors topic metadata for the group.
            is_leader = result.leader == self._member.member_id
            return result._replace(skip_assignment=is_leader)
        # Before v9, a leader would compute an assignment that the Stable group ignores. Report the
        # old leader id, so that a rejoining leader acts as a follower.
        return result._replace(leader=self._old_leader, members=())
