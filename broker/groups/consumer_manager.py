"""Request handling and persistence for groups that use the consumer protocol (KIP-848)."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from kavka.broker.coordination.journal import Journal, KeyValue
from kavka.broker.coordination.state_log import write_error
from kavka.broker.coordination.work_queue import RECORD_COST, Job, WorkQueue
from kavka.broker.groups.classic.effects import GroupEffect
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.classic_adapter import ClassicAdapter
from kavka.broker.groups.consumer import records
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    STATIC_LEAVE_EPOCH,
    MemberState,
)
from kavka.broker.groups.consumer.messages import (
    Decision,
    HeartbeatOutcome,
    HeartbeatParams,
    HeartbeatResult,
)
from kavka.broker.groups.consumer.state import SetCurrent, SetGroup, UpdateBuilder, current_of
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.leaving import confirming_absence
from kavka.broker.groups.member_budget import Names
from kavka.broker.groups.model import GroupImage, GroupState, LeavingMember
from kavka.broker.groups.protocol_migration import should_downgrade, to_classic, to_consumer
from kavka.broker.groups.rebalance_history import RebalanceEvent
from kavka.broker.groups.records import group_key, group_value
from kavka.broker.groups.registry import GroupRegistry
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.groups")

_RETRY_SECONDS: Final = 1.0  # delay before retrying a member removal whose write failed
_HEARTBEAT_COST: Final = 500  # in a large group, without an assignment
_BYTES_PER_COST: Final = 10  # of encoded records


class ConsumerGroupManager:
    """The handler of requests to the consumer groups in ``registry``, which writes their records.

    ``admits_member`` returns whether the memory budget allows a member with given topics and names.
    ``run`` carries out the responses and writes that a classic group produces during a protocol
    migration. ``queue`` runs the heartbeats of large groups in turn, so that one heartbeat does not
    void the assignment that another is computing.
    """

    def __init__(
        self,
        registry: GroupRegistry,
        journal: Journal,
        settings: ConsumerGroupSettings,
        topics: TopicSource,
        new_member_id: Callable[[], str],
        admits_member: Callable[[Iterable[str], Names], bool],
        run: Callable[[ClassicGroup, list[GroupEffect]], None],
        queue: WorkQueue,
    ) -> None:
        self._queue = queue
        self.settings = settings
        self._registry = registry
        self._journal = journal
        self._topics = topics
        self._new_member_id = new_member_id
        self._admits_member = admits_member
        self._run = run
        self.classic_adapter = ClassicAdapter(self.step, registry.now, topics, new_member_id)

    # -- heartbeats ----------------------------------------------------------------------------

    def heartbeat(
        self, group_id: str, beat: HeartbeatParams, done: Callable[[HeartbeatOutcome], None]
    ) -> None:
        """Handle a ConsumerGroupHeartbeat request, and call ``done`` with the outcome.

        If the heartbeat changes the group, or may be the retry of one that did, ``done`` is called
        only after the records are replicated.
        """
        if beat.epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH):
            done = confirming_absence(self._registry, self._journal, group_id, done)
        group = self._registry.find(group_id)
        if not (isinstance(group, ConsumerGroup) and group.takes_long_to_assign):
            self._heartbeat_at_once(group_id, beat, done)
            return
        is_idle = not self._queue
        self._queue.add(self._heartbeat_in_slices(group, beat, done))
        if is_idle:
            self._queue.run_slice()

    def _heartbeat_at_once(
        self, group_id: str, beat: HeartbeatParams, done: Callable[[HeartbeatOutcome], None]
    ) -> None:
        try:
            beat = self._admit(group_id, beat)
            group, before = self._find(group_id, beat)
        except KafkaError as failure:
            done(HeartbeatOutcome(failure.code, message=failure.message))
            return
        self.step(group, beat, done, before)

    def _heartbeat_in_slices(
        self, group: ConsumerGroup, beat: HeartbeatParams, done: Callable[[HeartbeatOutcome], None]
    ) -> Job:
        """Prepare a heartbeat's records in slices, and write them if the group is unchanged."""
        yield _HEARTBEAT_COST
        group_id = group.group_id
        if self._registry.find(group_id) is not group:  # replaced or unloaded during the wait
            self._heartbeat_at_once(group_id, beat, done)
            return
        data = group.data
        try:
            beat = self._admit(group_id, beat)
            decision = yield from group.heartbeat_steps(beat, self._topics, self._registry.now())
        except KafkaError as failure:
            done(HeartbeatOutcome(failure.code, message=failure.message))
            return
        encoded: list[KeyValue] = []
        for update in decision.updates:
            key, value = records.record_of(group_id, update)
            encoded.append((key, value))
            yield RECORD_COST + len(value or b"") // _BYTES_PER_COST
        if self._registry.find(group_id) is group and group.data is data:
            group.keep_alive(beat.member_id, self._registry.now())
            self._write(group, decision, beat, done, encoded=encoded)
        else:  # such as after a session timeout; another sliced attempt might never succeed
            self._heartbeat_at_once(group_id, beat, done)

    def _admit(self, group_id: str, beat: HeartbeatParams) -> HeartbeatParams:
        """Return the heartbeat with an id for a new member. Raises KafkaError to reject it."""
        if beat.assignor is not None and beat.assignor not in self.settings.assignors:
            message = (
                f"ServerAssignor {beat.assignor} is not supported. Supported assignors: "
                f"{', '.join(self.settings.assignors)}."
            )
            raise KafkaError(ErrorCode.UNSUPPORTED_ASSIGNOR, message)
        error = self._registry.status(group_id)
        if error is not ErrorCode.NONE:
            raise KafkaError(error)
        if not beat.member_id and beat.epoch == JOIN_EPOCH:
            beat = beat._replace(member_id=self._new_member_id())
        names = group_id, beat.member_id, beat.client_id, beat.rack_id, beat.instance_id, beat.regex
        if self._may_grow(group_id, beat) and not self._admits_member(beat.topics or (), names):
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return beat

    def _may_grow(self, group_id: str, beat: HeartbeatParams) -> bool:
        """Return whether the heartbeat adds a member, or topics to a member's subscription."""
        if beat.epoch == JOIN_EPOCH or not beat.topics:
            return beat.epoch == JOIN_EPOCH
        group = self._registry.find(group_id)
        if not isinstance(group, ConsumerGroup):
            return False
        member = group.data.members.get(beat.member_id)
        return member is not None and not beat.topics <= member.names

    def step(
        self,
        group: ConsumerGroup,
        beat: HeartbeatParams,
        done: Callable[[HeartbeatOutcome], None],
        before: ClassicGroup | None = None,
    ) -> None:
        """Process a heartbeat. ``before`` is the classic group that ``group`` replaces, if any."""
        now = self._registry.now()
        try:
            decision = group.heartbeat(beat, self._topics, now)
        except KafkaError as failure:
            done(HeartbeatOutcome(failure.code, message=failure.message))
            return
        group.keep_alive(beat.member_id, now)
        self._write(group, decision, beat, done, before)

    def _find(
        self, group_id: str, beat: HeartbeatParams
    ) -> tuple[ConsumerGroup, ClassicGroup | None]:
        """Return the heartbeat's consumer group, and the classic group being replaced or None.

        If the heartbeat is a join, a missing group is created and a classic group is converted to a
        consumer group. Raises KafkaError.
        """
        group = self._registry.find(group_id)
        if isinstance(group, ConsumerGroup):
            return group, None
        is_share = self._registry.find_share(group_id) is not None
        if beat.epoch != JOIN_EPOCH or is_share:
            problem = f"Group {group_id} is not a consumer group."
            if group is None and not is_share:
                problem = f"Consumer group {group_id} not found."
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, problem)
        if group is None:
            self._registry.check_group_limit(group_id)
            return ConsumerGroup(group_id, self.settings, self._registry.now()), None
        data = None
        if group.state is not GroupState.EMPTY:
            data = to_consumer(group, self.settings, self._topics.find)
        converted = ConsumerGroup(group_id, self.settings, self._registry.now(), data)
        converted.offsets = group.offsets
        return converted, group

    def _write(
        self,
        group: ConsumerGroup,
        decision: Decision,
        beat: HeartbeatParams | None,
        done: Callable[[HeartbeatOutcome], None],
        before: ClassicGroup | None = None,
        encoded: list[KeyValue] | None = None,
    ) -> None:
        """Write and apply the records in ``decision``, and pass the reply to ``done``.

        If the append fails, the group is unchanged and ``done`` gets the error. ``encoded`` has
        the records, if the caller has already encoded them.
        """
        group_id = group.group_id
        if not decision.updates:
            group.apply_decision(decision, beat, self._registry.now())
            self._registry.watch(group)
            if beat is None or group.may_be_retry(beat, decision.reply):
                self._confirm(group, decision.reply, done)
            else:
                done(HeartbeatOutcome(ErrorCode.NONE, decision.reply))
            return

        updates = decision.updates
        batch: list[KeyValue] = []
        if before is not None:
            if before.generation > 0:
                batch.append((group_key(group_id), None))
            if group.data.members:
                updates = [*group.data.updates(), *updates]
        batch.extend(encoded or (records.record_of(group_id, update) for update in updates))
        apply = partial(self._apply_decision, group, decision, beat, before)
        if should_downgrade(decision.data, self.settings, self._registry.settings.max_size):
            image = to_classic(decision.data, self._topics.name_of, self._registry.now())
            batch = [(key, None) for key in records.tombstones(group_id, group.data)]
            batch.append((group_key(group_id), group_value(image)))
            apply = partial(self._become_classic, group, decision, image)
        position = None

        def appended(first: int) -> None:
            nonlocal position
            position = first
            apply(first)
            if decision.reply.member_id in group.data.members:
                group.unconfirmed[decision.reply.member_id] = first

        def respond(code: ErrorCode) -> None:
            done(_end_wait(group, decision.reply, position, write_error(code)))

        partition = self._registry.partition_of(group_id)
        self._journal.write(partition, batch, respond, subject=group_id, apply=appended)

    def _confirm(
        self, group: ConsumerGroup, reply: HeartbeatResult, done: Callable[[HeartbeatOutcome], None]
    ) -> None:
        """Pass a reply that needs no write to ``done``, once all earlier writes are replicated."""
        position = group.unconfirmed.get(reply.member_id)

        def respond(error: ErrorCode) -> None:
            done(_end_wait(group, reply, position, error))

        self._journal.confirm(self._registry.partition_of(group.group_id), respond)

    def _apply_decision(
        self,
        group: ConsumerGroup,
        decision: Decision,
        beat: HeartbeatParams | None,
        before: ClassicGroup | None,
        _: int,
    ) -> None:
        now = self._registry.now()
        self._registry.put(group)
        switched = bool(group.data.members) and before is not None
        group.apply_decision(decision, beat, now)
        self._registry.watch(group)
        if decision.reason:
            reason = decision.reason
            if switched:
                reason = f"protocol switched to consumer: {reason}"
            event = RebalanceEvent.from_member(
                now.wall_ms, group.data.epoch - 1, reason, decision.cause
            )
            self._registry.note_rebalance(group.group_id, event)
        if before is not None:
            self._run(before, before.unload_after_upgrade())

    def _become_classic(
        self, group: ConsumerGroup, decision: Decision, image: GroupImage, _: int
    ) -> None:
        classic = self._registry.restore(group.group_id, image)
        classic.offsets = group.offsets
        group.dead = True
        self._registry.put(classic)
        reason = f"protocol switched to classic: {decision.reason or 'static member replaced'}"
        self._run(classic, classic.rebalance(self._registry.now(), reason, decision.cause))

    def leave(
        self,
        group: ConsumerGroup,
        leaves: Iterable[LeavingMember],
        done: Callable[[list[ErrorCode]], None],
    ) -> None:
        """Handle LeaveGroup; ``done`` gets an error per member once the removal is replicated."""
        errors, decision = group.leave(leaves, self._registry.now())

        def written(outcome: HeartbeatOutcome) -> None:
            done([outcome.error or error for error in errors])

        self._write(group, decision, None, written)

    def revoke_all(self, group: ConsumerGroup, reason: str) -> ErrorCode:
        """Make all members revoke their partitions and get new ones. Return the append's error."""
        step = UpdateBuilder(group.data)
        step.do(SetGroup(group.data.epoch + 1, group.data.topics_hash))
        for member in group.data.members.values():
            if member.assigned and member.epoch != STATIC_LEAVE_EPOCH:
                revoking = member._replace(
                    state=MemberState.UNREVOKED, assigned=NO_PARTITIONS, revoking=member.holds
                )
                step.do(SetCurrent(member.member_id, current_of(revoking)))
        group.unannounced = set(group.data.members)
        decision = Decision(step.updates, step.data, HeartbeatResult("", JOIN_EPOCH), reason)
        outcomes: list[HeartbeatOutcome] = []
        self._write(group, decision, None, outcomes.append)
        return outcomes[0].error if outcomes else ErrorCode.NONE

    def on_due(self, group: ConsumerGroup) -> None:
        """Remove the members that have timed out, and schedule the group's next deadline."""
        now = self._registry.now()
        decision = group.on_time(now)
        if decision is None:
            self._registry.watch(group)
            return

        def written(outcome: HeartbeatOutcome) -> None:
            if outcome.error is not ErrorCode.NONE:
                self._registry.watch(group, now.seconds + _RETRY_SECONDS)

        self._write(group, decision, None, written)

    def delete_metadata(self, group: ConsumerGroup) -> None:
        """Write tombstones for an empty consumer group that a classic group is replacing.

        Raises KafkaError if the append fails.
        """
        keys = list(records.tombstones(group.group_id, group.data))
        codes: list[ErrorCode] = []
        self._journal.write(
            self._registry.partition_of(group.group_id),
            [(key, None) for key in keys],
            codes.append,
            subject=group.group_id,
            acks_all=False,  # the new group's records follow in the log and are replicated later
        )
        if codes != [ErrorCode.NONE]:
            raise KafkaError(write_error(codes[0]))

    # -- describing ----------------------------------------------------------------------------

    def describe(self, group_id: str) -> tuple[ErrorCode, ConsumerGroup | None]:
        """Return an error code and the group for ConsumerGroupDescribe (None after an error).

        The caller must not modify the group.
        """
        error = self._registry.status(group_id)
        if error is not ErrorCode.NONE:
            return error, None
        group = self._registry.find(group_id)
        if isinstance(group, ConsumerGroup):
            return ErrorCode.NONE, group
        return ErrorCode.GROUP_ID_NOT_FOUND, None


def _end_wait(
    group: ConsumerGroup, reply: HeartbeatResult, position: int | None, error: ErrorCode
) -> HeartbeatOutcome:
    """Return a wait's outcome. Success confirms the member's write at log ``position``."""
    if error is not ErrorCode.NONE:
        return HeartbeatOutcome(error)
    if group.unconfirmed.get(reply.member_id) == position:
        group.unconfirmed.pop(reply.member_id, None)
    return HeartbeatOutcome(error, reply)
