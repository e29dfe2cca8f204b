"""State machine of a group that uses the consumer protocol (KIP-848, Kafka's ``ConsumerGroup``).

It turns a heartbeat into records and a response, without I/O. Three epochs drive a rebalance:

* The *group epoch* increases whenever the assignment has to change: a member joins, leaves or
  changes its subscription, a subscribed topic changes, or the members prefer another assignor.
* The *target epoch* is the group epoch that the target assignment was computed for. The next
  heartbeat of any member computes it, with the assignor that most members prefer.
* The *member epoch* catches up with the target epoch as reconciliation (``member.py``) moves the
  member to its target assignment. A member that sends an unexpected epoch is fenced.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from kavka.broker.groups.consumer.assignors import ASSIGNORS
from kavka.broker.groups.consumer.deadlines import MemberDeadlines, PendingAction
from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    STATIC_LEAVE_EPOCH,
    ConsumerMember,
    MemberState,
    TopicIdPartition,
    reconcile,
    revoke_unsubscribed,
)
from kavka.broker.groups.consumer.messages import Decision, HeartbeatParams, HeartbeatResult
from kavka.broker.groups.consumer.regexes import RegexResolver, visible_matches
from kavka.broker.groups.consumer.state import (
    ConsumerGroupData,
    DropMember,
    SetCurrent,
    SetGroup,
    SetMember,
    SetTarget,
    SetTargetEpoch,
    UpdateBuilder,
    current_of,
)
from kavka.broker.groups.consumer.steps import Steps, at_once
from kavka.broker.groups.consumer.topics import TopicSource, hash_of
from kavka.broker.groups.model import GroupState, LeavingMember, Moment
from kavka.broker.groups.offsets.committed import GroupOffsets
from kavka.broker.groups.rebalance_history import with_reason
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.protocol.errors import ErrorCode, KafkaError

_MEMBER_JOINED: Final = "member joined"
_TOPICS_CHANGED: Final = "topics changed (created, deleted or resized)"

_INITIAL_EPOCH: Final = 1  # epoch of the empty assignment, so the first member gets epoch 2
_LARGE_GROUP: Final = 1_000  # members plus partitions
_LARGE_GROUP_INTERVAL_MS: Final = 1_000  # Kafka's default assignment interval


class ConsumerGroup:
    """A group that uses the consumer protocol.

    The methods that handle requests do not change the group. They return a :class:`Decision`, which
    holds the records to write and the response. The caller writes the records and then calls
    :meth:`apply_decision`.
    """

    __slots__ = (
        "_created_ms",
        "_deadlines",
        "_hash_cache",
        "_regexes",
        "_settings",
        "data",
        "dead",
        "group_id",
        "offsets",
        "unannounced",
        "unconfirmed",
    )

    def __init__(
        self,
        group_id: str,
        settings: ConsumerGroupSettings,
        now: Moment,
        data: ConsumerGroupData | None = None,
    ) -> None:
        """Create a group, or restore one from ``data`` and start its members' session timeouts."""
        self.group_id = group_id
        if data is None:
            data = ConsumerGroupData()
            data.epoch = data.target_epoch = _INITIAL_EPOCH
        self.data = data
        self.offsets = GroupOffsets()
        self.dead = False
        self._created_ms = now.wall_ms
        self._settings = settings
        self._deadlines = MemberDeadlines(
            lambda: settings.group_config(group_id).consumer_session_timeout_ms
        )
        self._regexes = RegexResolver()
        self.unannounced: set[str] = set()  # members whose assignment changed between heartbeats
        # The log position of each member's last write, until that is known to be replicated.
        self.unconfirmed: dict[str, int] = {}
        # Cache of (metadata version, topic names, hash). Both inputs rarely change.
        self._hash_cache: tuple[int, frozenset[str], int] = (-1, frozenset(), 0)
        for member in self.data.members.values():
            self._reset_deadlines(member, now)

    # -- heartbeats ----------------------------------------------------------------------------

    def heartbeat(self, beat: HeartbeatParams, topics: TopicSource, now: Moment) -> Decision:
        """Compute the records and the response for a member's heartbeat.

        Raises KafkaError: UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, FENCED_INSTANCE_ID,
        UNRELEASED_INSTANCE_ID, GROUP_MAX_SIZE_REACHED, INVALID_REGULAR_EXPRESSION.
        """
        return at_once(self.heartbeat_steps(beat, topics, now))

    def heartbeat_steps(
        self, beat: HeartbeatParams, topics: TopicSource, now: Moment
    ) -> Steps[Decision]:
        """Work like :meth:`heartbeat`. The result is void if ``data`` is replaced meanwhile."""
        step = UpdateBuilder(self.data)
        if beat.epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH):
            return self._leave(step, beat, now)
        if (waiting := self._awaiting_epoch(beat)) is not None:
            reply = HeartbeatResult(waiting.member_id, waiting.epoch, waiting.assigned)
            return Decision(step.updates, step.data, reply)
        before = self._validate_member(step, beat)
        reason = self._update_member(step, beat, before, topics)
        reason = yield from self._update_target(step, beat, reason, topics, now)
        data = step.data
        member = data.members[beat.member_id]
        after = reconcile(
            member, data.target_of(member.member_id), data.target_epoch, beat.owned, data.is_free
        )
        if after.revoking and before is not None and after.topics != before.topics:
            subscribed = {topic.topic_id for topic in topics.find(after.topics).values()}
            after = revoke_unsubscribed(after, subscribed)
        if after is not member:
            step.do(SetCurrent(after.member_id, current_of(after)))
        send_assignment = beat.is_full or after.assigned != member.assigned
        send_assignment |= member.member_id in self.unannounced
        send_assignment |= member.member_id in self.unconfirmed  # it has missed a response
        reply = HeartbeatResult(
            after.member_id, after.epoch, after.assigned if send_assignment else None
        )
        return Decision(step.updates, step.data, reply, reason, after)

    def _awaiting_epoch(self, beat: HeartbeatParams) -> ConsumerMember | None:
        """Return the sender if it only repeats a heartbeat whose new epoch is still unconfirmed.

        The member cannot know that epoch, so it must not be fenced. Nor may it advance again,
        because only a member's last two epochs are known.
        """
        if beat.member_id not in self.unconfirmed or beat.epoch == JOIN_EPOCH:
            return None
        member = self.data.members[beat.member_id]
        has_previous_epoch = beat.epoch == member.previous_epoch < member.epoch
        owns_no_others = beat.owned is None or beat.owned <= member.holds
        is_unchanged = _with_metadata(member, beat) == member
        return member if has_previous_epoch and owns_no_others and is_unchanged else None

    def _validate_member(self, step: UpdateBuilder, beat: HeartbeatParams) -> ConsumerMember | None:
        """Validate the sender and return its current state, or None if it is a new member.

        A static member may rejoin under a new member id.
        """
        members, instances = step.data.members, step.data.instances
        member = members.get(beat.member_id)
        if beat.instance_id is not None:
            holder = instances.get(beat.instance_id)
            if holder is None and beat.epoch != JOIN_EPOCH:
                raise _unknown_instance(beat.instance_id)
            if holder is not None and holder != beat.member_id:
                if beat.epoch != JOIN_EPOCH:
                    raise _fenced_instance(beat.member_id, beat.instance_id)
                neither_is_classic = beat.classic is None and members[holder].classic is None
                if neither_is_classic and members[holder].epoch != STATIC_LEAVE_EPOCH:
                    raise KafkaError(
                        ErrorCode.UNRELEASED_INSTANCE_ID,
                        f"Static member {beat.member_id} with instance id {beat.instance_id} "
                        "cannot join the group because the instance id is owned by another member.",
                    )
                return self._replace_static(step, members[holder], beat)
        if member is None:
            if beat.epoch != JOIN_EPOCH:
                raise _unknown_member(beat.member_id)
            if len(members) >= self._settings.max_size:
                raise KafkaError(
                    ErrorCode.GROUP_MAX_SIZE_REACHED,
                    "The consumer group has reached its maximum capacity of "
                    f"{self._settings.max_size} members.",
                )
            return None
        _check_epoch(member, beat)
        return member

    def _replace_static(
        self, step: UpdateBuilder, away: ConsumerMember, beat: HeartbeatParams
    ) -> ConsumerMember:
        """Transfer a departed static member's state and assignment to its replacement."""
        target = step.data.target_of(away.member_id)
        step.do(SetCurrent(away.member_id, None))
        step.do(SetTarget(away.member_id, None))
        step.do(DropMember(away.member_id))
        member = away._replace(member_id=beat.member_id, epoch=JOIN_EPOCH)
        step.do(SetMember(member))
        step.do(SetTarget(member.member_id, target))
        step.do(SetCurrent(member.member_id, current_of(member)))
        return step.data.members[member.member_id]

    def _update_member(
        self,
        step: UpdateBuilder,
        beat: HeartbeatParams,
        before: ConsumerMember | None,
        topics: TopicSource,
    ) -> str:
        """Update the member's metadata from its heartbeat, collecting the records in ``step``.

        Returns the reason why the group needs a new assignment, or an empty string if it needs
        none.
        """
        known = before or ConsumerMember(beat.member_id)
        updated = _with_metadata(known, beat)
        names, regex = updated.names, updated.regex
        if before is None or updated != known:
            step.do(SetMember(updated))
            step.drop_unused_regexes()
        resolved = names if regex is None else names | visible_matches(topics, regex, beat.visible)
        step.set_topics(updated, resolved)
        if before is None:
            return _MEMBER_JOINED
        if (names, regex) != (known.names, known.regex):
            return "topics changed (a member changed its subscription)"
        if updated.assignor != known.assignor and self.assignor(step.data) != self.assignor():
            return "assignor changed"
        return "" if resolved == known.topics else _TOPICS_CHANGED

    def _topics_hash(self, data: ConsumerGroupData, topics: TopicSource) -> int:
        names = data.topics
        version, hashed, value = self._hash_cache
        if version != topics.version or (hashed is not names and hashed != names):
            value = hash_of(topics.find(names))
        self._hash_cache = topics.version, names, value
        return value

    def _update_target(
        self,
        step: UpdateBuilder,
        beat: HeartbeatParams,
        reason: str,
        topics: TopicSource,
        now: Moment,
    ) -> Steps[str]:
        """Bump the group epoch and compute a new target assignment, if either is needed.

        The records are collected in ``step``. Returns the reason for the bump, which is ``reason``
        or a change of the subscribed topics, or an empty string if there was no bump.
        """
        is_pending = step.data.epoch > step.data.target_epoch
        if not reason and not is_pending:
            if self._topics_hash(step.data, topics) == step.data.topics_hash:
                return ""
            reason = _TOPICS_CHANGED
        if reason in ("", _MEMBER_JOINED) and beat.classic is None and self._defers_target(now):
            if reason:
                step.do(SetGroup(step.data.epoch + 1, step.data.topics_hash))
            return reason
        yield from self._regexes.resolve(step, topics, beat.member_id, beat.visible)
        # No step ends before the assignor has its topics, so the hash reveals any later change.
        topics_hash = self._topics_hash(step.data, topics)
        if reason or topics_hash != step.data.topics_hash:
            # A pending epoch has no target yet, so changed topics need no further bump.
            step.do(SetGroup(step.data.epoch + bool(reason), topics_hash))
        yield from self._make_target(step, topics, now)
        return reason

    def _defers_target(self, now: Moment) -> bool:
        """Return whether to delay the next assignment, to cover several joins at once (KIP-1263).

        Computing an assignment for each of many joins would stall the event loop in a large group.
        Large groups therefore wait a minimum time between assignments, even if the configured
        interval is shorter.
        """
        data = self.data
        interval_ms = self._settings.group_config(self.group_id).consumer_assignment_interval_ms
        if self.is_large:
            interval_ms = max(interval_ms, _LARGE_GROUP_INTERVAL_MS)
        return bool(data.members) and 0 <= now.wall_ms - data.target_timestamp_ms < interval_ms

    def _make_target(self, step: UpdateBuilder, topics: TopicSource, now: Moment) -> Steps[None]:
        data = step.data
        assign = ASSIGNORS[self.assignor(data)]
        targets = yield from assign(data.subscriptions(), topics.find(data.topics))
        for member_id, partitions in targets.items():
            if data.targets.get(member_id) != partitions:
                step.do(SetTarget(member_id, partitions))
        step.do(SetTargetEpoch(data.epoch, now.wall_ms))

    def assignor(self, data: ConsumerGroupData | None = None) -> str:
        """Return the assignor that most members prefer, or else the first configured assignor."""
        votes = Counter(
            member.assignor
            for member in (data or self.data).members.values()
            if member.assignor in self._settings.assignors
        )
        return max(self._settings.assignors, key=lambda name: votes[name])

    # -- leaving -------------------------------------------------------------------------------

    def _leave(self, step: UpdateBuilder, beat: HeartbeatParams, now: Moment) -> Decision:
        member = self.member(beat.member_id, beat.instance_id)
        reply = HeartbeatResult(member.member_id, beat.epoch)
        if beat.epoch == STATIC_LEAVE_EPOCH:
            # The replacement starts at epoch 0 and must be able to commit for these partitions.
            away = current_of(member)._replace(
                epoch=STATIC_LEAVE_EPOCH,
                revoking=NO_PARTITIONS,
                assignment_epochs=dict.fromkeys(member.assigned, JOIN_EPOCH),
            )
            step.do(SetCurrent(member.member_id, away))
            return Decision(step.updates, step.data, reply)
        self._remove(step, [member.member_id], now)
        return Decision(step.updates, step.data, reply, "member left", member)

    def _remove(self, step: UpdateBuilder, member_ids: Iterable[str], now: Moment) -> None:
        for member_id in member_ids:
            step.do(SetCurrent(member_id, None))
            step.do(SetTarget(member_id, None))
            step.do(DropMember(member_id))
        step.drop_unused_regexes()
        step.do(SetGroup(step.data.epoch + 1, step.data.topics_hash))
        if not step.data.members:
            # Store the time, because offset retention counts from it even after a failover.
            step.do(SetTargetEpoch(step.data.epoch, now.wall_ms))

    def leave(
        self, leaves: Iterable[LeavingMember], now: Moment
    ) -> tuple[list[ErrorCode], Decision]:
        """Handle LeaveGroup from a classic-protocol member or an admin client.

        Returns an error code for each member, and a ``Decision`` with the records to write.
        """
        errors: list[ErrorCode] = []
        leaving: dict[str, str] = {}
        for leave in leaves:
            try:
                member = self.member(leave.member_id, leave.instance_id)
            except KafkaError as failure:
                errors.append(failure.code)
            else:
                errors.append(ErrorCode.NONE)
                leaving[member.member_id] = with_reason("member left", leave.reason)
        step = UpdateBuilder(self.data)
        if not leaving:
            return errors, Decision(step.updates, step.data, HeartbeatResult("", LEAVE_EPOCH))
        self._remove(step, leaving, now)
        first, reason = next(iter(leaving.items()))
        cause = self.data.members[first]
        return errors, Decision(
            step.updates, step.data, HeartbeatResult("", LEAVE_EPOCH), reason, cause
        )

    def member(self, member_id: str, instance_id: str | None) -> ConsumerMember:
        """Look up a member. An admin client may identify a static member by instance id alone.

        Raises KafkaError UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
        """
        members, instances = self.data.members, self.data.instances
        if instance_id is not None:
            holder = instances.get(instance_id)
            if holder is not None and member_id not in ("", holder):
                raise _fenced_instance(member_id, instance_id)
            member_id = holder or ""
        if member_id not in members:
            raise _unknown_member(member_id)
        return members[member_id]

    # -- timeouts ------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        """Return the monotonic time at which to call :meth:`on_time`, or infinity."""
        return self._deadlines.next_deadline()

    def on_time(self, now: Moment) -> Decision | None:
        """Return the records that remove the timed-out members, or None if no member timed out.

        Both the session timeout and the rebalance timeout are checked.
        """
        timed_out = self._deadlines.timed_out(self.data.members, now.seconds)
        if not timed_out:
            return None
        first, reason = next(iter(timed_out.items()))
        step = UpdateBuilder(self.data)
        self._remove(step, timed_out, now)
        return Decision(
            step.updates,
            step.data,
            HeartbeatResult("", LEAVE_EPOCH),
            reason,
            self.data.members[first],
        )

    def apply_decision(self, decision: Decision, beat: HeartbeatParams | None, now: Moment) -> None:
        """Adopt the group state in ``decision``. Call this once its records are appended."""
        self.data = decision.data
        if decision.updates:
            self._deadlines.keep(self.data.members)
            self._regexes.keep(self.data.members)
            members = self.data.members
            self.unconfirmed = {m: at for m, at in self.unconfirmed.items() if m in members}
        member = None if beat is None else self.data.members.get(beat.member_id)
        if beat is not None and member is not None:
            self.unannounced.discard(member.member_id)
            self._regexes.remember(member.member_id, beat.visible)
            self._reset_deadlines(member, now)
            if member.classic is not None:
                self._deadlines.clear_action(member.member_id)  # the member has rejoined
                self._deadlines.expect(member, PendingAction.SYNC, now.seconds)

    def may_be_retry(self, beat: HeartbeatParams, reply: HeartbeatResult) -> bool:
        """Return whether a heartbeat that changes nothing may repeat an unreplicated one.

        The epochs reveal that even if an earlier coordinator wrote the first one.
        """
        has_missed_response = reply.epoch != beat.epoch
        return has_missed_response or beat.member_id in self.unconfirmed

    def keep_alive(self, member_id: str, now: Moment) -> None:
        """Restart a member's session timeout. Does nothing if ``member_id`` is not in the group.

        This is separate from :meth:`apply_decision`, so that a heartbeat keeps the member alive
        even if writing the heartbeat's records fails.
        """
        member = self.data.members.get(member_id)
        if member is not None:
            self._deadlines.restart_session(member, now.seconds)

    def _reset_deadlines(self, member: ConsumerMember, now: Moment) -> None:
        self._deadlines.restart_session(member, now.seconds)
        if member.classic is not None:
            return
        if member.state is MemberState.UNREVOKED and member.epoch >= 0:
            self._deadlines.expect(member, PendingAction.REVOKE, now.seconds)
        else:
            self._deadlines.clear_action(member.member_id)

    def classic_heartbeat(self, member: ConsumerMember, topics: TopicSource, now: Moment) -> bool:
        """Handle a classic member's Heartbeat; return whether the member has to rejoin."""
        self._deadlines.restart_session(member, now.seconds)
        # There is no leader to notice changed topics, and there may be only classic members.
        is_current = self._topics_hash(self.data, topics) == self.data.topics_hash
        if is_current and not self.data.must_rejoin(member):
            return False
        self._deadlines.expect(member, PendingAction.REJOIN, now.seconds)
        return True

    def classic_sync(self, member: ConsumerMember, now: Moment) -> None:
        """Handle a classic member's SyncGroup.

        Raises KafkaError REBALANCE_IN_PROGRESS if the member has to rejoin first. A member that
        must revoke partitions does not get this error, because it needs the SyncGroup response to
        learn which partitions to revoke.
        """
        if member.epoch < self.data.epoch and member.state is not MemberState.UNREVOKED:
            self._deadlines.expect(member, PendingAction.REJOIN, now.seconds)
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
        self._deadlines.clear_action(member.member_id)
        self._deadlines.restart_session(member, now.seconds)

    # -- offsets -------------------------------------------------------------------------------

    def may_commit(
        self,
        member_id: str,
        epoch: int,
        partitions: Iterable[TopicIdPartition],
        *,
        knows_epochs: bool = True,
    ) -> ErrorCode:
        """Return NONE if a member may commit offsets for ``partitions``, otherwise the error.

        An outdated member epoch is accepted if the member has held all these partitions since that
        epoch (KIP-1251). The reason is that a member's epoch also increases when only the
        assignments of other members change, which should not make the member's commits fail.
        """
        if self.dead:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if epoch < 0 and not self.data.members:
            return ErrorCode.NONE  # admin client, or a consumer with manual assignment
        member = self.data.members.get(member_id)
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if member.classic is None and not knows_epochs:
            return ErrorCode.UNSUPPORTED_VERSION
        since = member.assignment_epochs
        if epoch < member.epoch and all(
            partition in since and since[partition] <= epoch for partition in partitions
        ):
            return ErrorCode.NONE
        return _check_offset_epoch(member, epoch)

    def may_commit_in_transaction(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        partitions: Iterable[TopicIdPartition],
        *,
        knows_epochs: bool = False,
    ) -> ErrorCode:
        """Validate a TxnOffsetCommit. Before v6, a stale epoch gets ILLEGAL_GENERATION."""
        if not self.dead and epoch == -1 and not member_id and instance_id is None:
            return ErrorCode.NONE  # a client from before KIP-447
        error = self.may_commit(member_id, epoch, partitions)
        if error is ErrorCode.STALE_MEMBER_EPOCH and not knows_epochs:
            return ErrorCode.ILLEGAL_GENERATION
        return error

    def may_fetch(self, member_id: str | None, epoch: int) -> ErrorCode:
        """Validate the sender of an OffsetFetch. A request without a member id always passes."""
        if member_id is None and epoch < 0:
            return ErrorCode.NONE
        member = self.data.members.get(member_id or "")
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        return _check_offset_epoch(member, epoch)

    # -- state ---------------------------------------------------------------------------------

    @property
    def state(self) -> GroupState:
        """The group state, as reported by ConsumerGroupDescribe and ListGroups."""
        data = self.data
        if self.dead:
            return GroupState.DEAD
        if not data.members:
            return GroupState.EMPTY
        if data.epoch > data.target_epoch:
            return GroupState.ASSIGNING
        for member in data.members.values():
            if member.state is not MemberState.STABLE or member.epoch != data.target_epoch:
                return GroupState.RECONCILING
        return GroupState.STABLE

    @property
    def is_large(self) -> bool:
        """True if the group has many members and held partitions."""
        return len(self.data.members) + len(self.data.holders) >= _LARGE_GROUP

    @property
    def takes_long_to_assign(self) -> bool:
        """True if the group is large, or has many topics whose partitions are between holders."""
        _, topic_names, _ = self._hash_cache
        return self.is_large or len(topic_names) >= _LARGE_GROUP

    @property
    def empty_since_ms(self) -> int:
        """The time at which the last member left.

        Records of older releases do not store that time, so the time of loading the group is used
        then.
        """
        return self.data.target_timestamp_ms or self._created_ms

    def awaited(self) -> list[ConsumerMember]:
        """Return the members that the current rebalance is waiting for."""
        return [self.data.members[member_id] for member_id in self._deadlines.awaited()]

    def subscribed_topics(self) -> frozenset[str]:
        return self.data.topics

    @property
    def is_deletable(self) -> bool:
        """True if the group has no members and no offsets, and is not deleted yet."""
        return not self.data.members and not self.offsets.in_use and not self.dead

    def mark_dead(self) -> None:
        """Mark a deleted or expired group as Dead, so that requests still using the group fail."""
        assert not self.data.members
        self.dead = True

    @property
    def generation(self) -> int:
        """The group epoch, under the name that :class:`ClassicGroup` uses."""
        return self.data.epoch


def _check_offset_epoch(member: ConsumerMember, epoch: int) -> ErrorCode:
    if epoch == member.epoch:
        return ErrorCode.NONE
    return ErrorCode.STALE_MEMBER_EPOCH if member.classic is None else ErrorCode.ILLEGAL_GENERATION


def _with_metadata(known: ConsumerMember, beat: HeartbeatParams) -> ConsumerMember:
    """Return a member with the subscription and the other metadata that its heartbeat states."""
    # A join states all settings. A restarted static member must not inherit those it dropped.
    kept = ConsumerMember(beat.member_id) if beat.epoch == JOIN_EPOCH else known
    names = kept.names if beat.topics is None else beat.topics
    regex = kept.regex if beat.regex is None else beat.regex or None
    return known._replace(
        instance_id=beat.instance_id or known.instance_id,
        rack_id=beat.rack_id or known.rack_id,
        client_id=beat.client_id,
        client_host=beat.client_host,
        names=names,
        regex=regex,
        assignor=beat.assignor or kept.assignor,
        classic=beat.classic,
        rebalance_timeout_ms=(
            known.rebalance_timeout_ms
            if beat.rebalance_timeout_ms == -1
            else beat.rebalance_timeout_ms
        ),
    )


def _check_epoch(member: ConsumerMember, beat: HeartbeatParams) -> None:
    """Raise FENCED_MEMBER_EPOCH if a heartbeat has an unexpected member epoch.

    The member's previous epoch is accepted too, in case a response was lost, provided that the
    member reports owning only partitions that it still holds.
    """
    if beat.epoch in (JOIN_EPOCH, member.epoch):
        return
    if beat.epoch == member.previous_epoch < member.epoch and (
        beat.owned is not None and beat.owned <= member.holds
    ):
        return
    comparison = "greater" if beat.epoch > member.epoch else "smaller"
    raise KafkaError(
        ErrorCode.FENCED_MEMBER_EPOCH,
        f"The consumer group member has a {comparison} member epoch ({beat.epoch}) than the one "
        f"known by the group coordinator ({member.epoch}). The member must abandon all its "
        "partitions and rejoin.",
    )


def _unknown_member(member_id: str) -> KafkaError:
    return KafkaError(
        ErrorCode.UNKNOWN_MEMBER_ID, f"Member {member_id} is not a member of the group."
    )


def _unknown_instance(instance_id: str) -> KafkaError:
    return KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Instance id {instance_id} is unknown.")


def _fenced_instance(member_id: str, instance_id: str) -> KafkaError:
    return KafkaError(
        ErrorCode.FENCED_INSTANCE_ID,
        f"Static member {member_id} with instance id {instance_id} was fenced by another member.",
    )
