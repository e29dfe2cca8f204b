"""The events of chaos that rebalance a consumer group, and the groups that they follow."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from kavka.broker.fetch.delayed_fetch import DelayedFetch
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import events, guest
from kavka.testing.brokers.expelled import ExpelledMembers
from kavka.testing.chaos.advice import Application
from kavka.testing.chaos.group import Group
from kavka.testing.chaos.holdback import NOTICE_SECONDS
from kavka.testing.chaos.logs import end_offsets, leader_log
from kavka.testing.chaos.occasions import SUBJECTS_MAX, Note, Occasions
from kavka.testing.chaos.plan import AT_HEARTBEAT, ChaosPlan, Event
from kavka.testing.chaos.reach import Reach, group_name
from kavka.testing.messages.starting_points import StartingPoints
from kavka.testing.messages.targets import ClientRequest, Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_HELD_NOTICE_SECONDS: Final = 1.0  # for a client to rejoin before records that may end its test
_RESUME_SECONDS: Final = 2.0  # for an application to process its first records after a rebalance
_GUEST_SECONDS: Final = 1.5  # longer than a stall
_STARTS_MAX: Final = 3  # with an early rebalance, for each group; a supervisor may go on forever
_ENDED_FIRST: Final = (
    "The test ended before its consumer's next heartbeat. Let it read all records that it writes, "
    "and keep {} at 3000 or less"
)
_STARTS_AT_END: Final = (
    "The consumer starts at the end of its topic, so it would skip records that wait for a "
    "rebalance. Either {}, or write more input after the first result"
)
_GAVE_UP: Final = (
    "The test stopped waiting while a rebalance kept records from group {!r}. Wait for up to 15 s, "
    "or lower {}. If the test did wait that long, its consumer has quit in the rebalance"
)


class Rebalances:
    """The groups of one run, and their events. Not thread-safe."""

    def __init__(
        self,
        plan: ChaosPlan,
        occasions: Occasions,
        note: Note,
        reach: Reach,
        application: Application,
        expelled: ExpelledMembers,
        starting_points: StartingPoints,
        brokers: Callable[[], Sequence["Broker"]],
        is_running: Callable[[], bool],
    ) -> None:
        self.groups: dict[str, Group] = {}
        self._plan = plan
        self._occasions = occasions
        self._note = note
        self._reach = reach
        self._application = application
        self._expelled = expelled
        self._starting_points = starting_points
        self._brokers = brokers
        self._is_running = is_running

    def adopt(self, broker: "Broker") -> None:
        """Follow the groups that are already running. Must run on the broker's event loop."""
        for name in [each.group_id for each in broker.groups.registry]:
            readers = {
                (member.client_id, topic)
                for member in events.status_on(broker, name).members
                for topic, _ in member.assignment
            }
            if readers and self._occasions.count("groups", name):
                group = self.groups.setdefault(name, Group())
                group.readers.update(readers)
                group.was_running = True
                for client_id, topic in readers:
                    self._reach.add_reader(name, client_id, topic)
        # A fetch that is already waiting would get the test's first records unobserved.
        _end_long_polls(broker)

    def settle(self) -> bool:
        """Bring planned expulsions forward, and return whether all groups are past their events."""
        for group in self.groups.values():
            if group.has_records and Event.EXPEL in self._plan.turns:
                group.is_expelled_early |= group.schedule(Event.EXPEL)
        return all(each.busy_until < real_monotonic() for each in self.groups.values())

    def gave_up(self) -> str:
        """Describe a group that has stopped waiting for its records, or return ""."""
        for name, group in self.groups.items():
            if group.holdback is not None and group.holdback.has_given_up():
                return _GAVE_UP.format(name, group.heartbeat_setting)
        return ""

    def has_left(self, name: str | None) -> bool:
        """Return whether the latest sign of a group's members is that one has left."""
        return name in self.groups and self.groups[name].has_left

    def starts_at_end(self, client_id: str) -> str:
        """Say why no records are held back for a consumer that starts at the end of its topic."""
        return _STARTS_AT_END.format(self._application.against_skipping(client_id))

    # -- requests -------------------------------------------------------------------------------

    def follow(self, request: ClientRequest) -> None:
        """Observe a group's request, and fire the event that waits for its heartbeat."""
        for name, topic, _ in request.targets:
            if name is None or not self._occasions.count("groups", name):
                continue
            group = self.groups.setdefault(name, Group())
            if request.api in ("SyncGroup", "Heartbeat", "ConsumerGroupHeartbeat"):
                group.is_classic = request.api != "ConsumerGroupHeartbeat"
            # Consumers with a manual assignment and admin clients fetch offsets too.
            if request.api != "OffsetFetch" and len(group.readers) < SUBJECTS_MAX:
                group.readers.add((request.client_id, topic))
            epoch = getattr(request.body, "member_epoch", 1)
            is_leaving = request.api == "LeaveGroup" or epoch < 0
            self._follow_membership(request, name, is_leaving)
            if is_leaving:
                group.has_records, group.busy_until = False, 0.0
                guest.remove(request.broker, name, events.CHAOS_GUEST)  # a test may expect Empty
                self._await_restart(name, group)
            elif request.api in ("SyncGroup", "OffsetFetch"):
                if group.event is None:
                    _resume_after_rebalance(group, request.api)
            elif group.event is not None and epoch > 0:
                self._fire_at_heartbeat(group.event, request, name)
            elif group.guest is not None and group.guest.coordinator is not request.broker:
                guest.remove(request.broker, name, events.CHAOS_GUEST)

    def _fire_at_heartbeat(self, event: Event, request: ClientRequest, name: str) -> None:
        group = self.groups[name]
        if group.holdback is not None and group.holdback.is_too_soon(request):
            return
        group.event = None
        group.paused_until = min(group.paused_until, real_monotonic() + NOTICE_SECONDS)
        self.disturb(event, request)
        if group.holdback is not None:
            group.paused_until = real_monotonic() + _HELD_NOTICE_SECONDS
            has_guest = guest.is_member(request.broker, name, events.CHAOS_GUEST)
            group.holdback.on_event(has_guest, end_offsets(self._brokers(), group.topics))

    def _follow_membership(self, request: ClientRequest, name: str, is_leaving: bool) -> None:
        group = self.groups[name]
        if request.api != "OffsetFetch":
            group.has_left = is_leaving
        if is_leaving:
            group.was_running = False
        if group.holdback is None:
            return
        is_rebalancing = group.event is not None or group.holdback.is_sharing
        may_learn_of_rebalance = is_rebalancing and request.api == "Heartbeat"
        if may_learn_of_rebalance or request.api == "OffsetFetch":
            # A fetch of idle partitions keeps kafka-go from rejoining for 9 seconds, and franz-go
            # from reading new partitions for 5.
            request.broker.loop.call_later(NOTICE_SECONDS, _end_long_polls, request.broker)
        gets_assignment = request.api in ("SyncGroup", "ConsumerGroupHeartbeat")
        may_end_sharing = gets_assignment and group.holdback.is_sharing
        if is_leaving:
            group.holdback.on_leave()
        elif may_end_sharing and not guest.is_member(request.broker, name, events.CHAOS_GUEST):
            group.holdback.on_partitions_returned()

    def _await_restart(self, name: str, group: Group) -> None:
        """Plan another early rebalance, since only a later start has any state to restore."""
        group.event, group.paused_until = None, 0.0
        was_disturbed = Event.EARLY_REBALANCE in group.had
        if was_disturbed and self._occasions.count("starts", name) >= _STARTS_MAX:
            return
        group.had.discard(Event.EARLY_REBALANCE)
        clients = {client for client, _ in group.readers}
        self._occasions.forget_clients("fetches", clients)

    def disturb(self, event: Event, request: ClientRequest) -> None:
        """Cause an event in the group of a request."""
        broker, name = request.broker, request.body.group_id
        if broker.groups.registry.status(name) is not ErrorCode.NONE:
            return
        if event is Event.ANOTHER_MEMBER:
            member = guest.Guest(broker, name, events.CHAOS_GUEST, _GUEST_SECONDS, self._is_running)
            self.groups[name].guest = member
            try:
                member.join()
            except KafkaError as error:
                advice = f"No other member could join: {error.message}"
                self._reach.explain(event, group_name(name), advice)
                return
        elif event in (Event.REBALANCE, Event.EARLY_REBALANCE):
            broker.groups.rebalance(name, events.REASON)
        else:
            events.remove_members(broker, self._expelled, name, [request.body.member_id])
        self._note(event, request, group_name(name))

    # -- fetched records ------------------------------------------------------------------------

    def before_fetch(self, request: ClientRequest) -> None:
        """Schedule the early rebalance of a group that starts with records to catch up on."""
        for target, offset in request.fetch_offsets.items():
            log = leader_log(request.broker, target)
            is_first = self._occasions.count("fetches", (request.client_id, target)) == 1
            if not is_first or log is None or offset >= log.high_watermark:
                continue
            for name, group in self.groups.items():
                is_starting = not (group.has_records or group.was_running)
                if is_starting and group.reads(request.client_id, target.topic):
                    self._occasions.count(Event.EARLY_REBALANCE, name)
                    if Event.EARLY_REBALANCE in self._plan.turns:
                        group.schedule(Event.EARLY_REBALANCE)

    def hold_back(self, request: ClientRequest, targets: list[Target]) -> bool:
        """Pause the groups for which a delivery is an event's occasion. Return whether any is."""
        readers = {(request.client_id, each.topic) for each in targets}
        is_held = False
        for event in self._plan.held_for:
            for name, group in self.groups.items():
                is_reading = not group.has_left and group.readers & readers
                is_undisturbed = group.event is None and group.holdback is None
                is_occasion = self._occasions.so_far(event, name) + 1 == self._plan.turns[event]
                if not (is_reading and is_undisturbed and is_occasion):
                    continue
                if self._starting_points.would_skip(request.client_id, targets):
                    advice = self.starts_at_end(request.client_id)
                else:
                    advice = _ENDED_FIRST.format(group.heartbeat_setting)
                    group.hold_back(event)
                    is_held = True
                self._reach.explain(event, group_name(name), advice)
        return is_held

    def must_end_empty(self, request: ClientRequest, targets: list[Target], waited: float) -> bool:
        """Return whether a fetch that has ``waited`` must end without records."""
        readers = {(request.client_id, each.topic) for each in targets}
        return any(
            group.holdback.ends_fetch(waited, group.paused_until)
            for group in self.groups.values()
            if group.holdback is not None and group.readers & readers
        )

    def withholds(self, request: ClientRequest, target: Target) -> bool:
        """Return whether the records that a fetch has found in a partition must wait."""
        return any(group.withholds(request, target) for group in self.groups.values())

    def on_delivery(self, request: ClientRequest, targets: list[Target]) -> None:
        """Count a delivery of records as an occasion for the groups that have received it."""
        readers = {(request.client_id, each.topic) for each in targets}
        for name, group in self.groups.items():
            if group.readers & readers and not group.has_left:  # its client id may live on
                group.has_records = True
                if group.holdback is not None:
                    group.holdback.on_delivery(targets)
                self._schedule_due_event(name, group)

    def _schedule_due_event(self, name: str, group: Group) -> None:
        if group.holdback is not None and group.holdback.is_sharing:
            return
        for event in AT_HEARTBEAT:
            if group.event is None and self._occasions.is_due(event, name):
                group.schedule(event)
                if group.holdback is not None:
                    group.holdback.release(end_offsets(self._brokers(), group.topics))


def _end_long_polls(broker: "Broker") -> None:
    """Answer the fetches that wait for new records. Must run on the broker's event loop."""
    for operation in broker.purgatory.operations():
        if isinstance(operation, DelayedFetch) and operation.parked:
            broker.purgatory.leave(operation)
            operation.expire()


def _resume_after_rebalance(group: Group, api: str) -> None:
    """End the pause of a group that has rejoined, and give it time for its first records."""
    now = real_monotonic()
    awaits_assignment = group.holdback is not None and api == "SyncGroup"
    end = now + NOTICE_SECONDS if awaits_assignment else now
    group.paused_until = min(group.paused_until, end)
    if now < group.busy_until:
        group.busy_until = now + _RESUME_SECONDS
