"""Chaos: events that a healthy Kafka cluster also causes, planned from a seed.

The plan gives each event a number, such as "at the second Produce request". Requests are counted
for each topic or group, and an event fires at most once for each, so every test ends.

No event breaks a guarantee of Kafka's. A partition's records stay in order, and group events change
the coordinator's state and let it respond. Only ``topic_history.py`` changes logs and offsets.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from kavka.broker.fetch.delayed_fetch import DelayedFetch
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import events, guest, operations
from kavka.testing.brokers.expelled import ExpelledMembers, has_consumer_protocol
from kavka.testing.chaos.batches import count_records, first_records
from kavka.testing.chaos.consequences import DUPLICATES, LOST, Consequence, Consequences, leader_log
from kavka.testing.chaos.disruptions import Disruptions, Effect
from kavka.testing.chaos.group import REJOIN_SECONDS, Group
from kavka.testing.chaos.holdback import NOTICE_SECONDS
from kavka.testing.chaos.losses import READ_BY_CONSUMER, READ_BY_TEST, Losses
from kavka.testing.chaos.plan import (
    AT_HEARTBEAT,
    KEEP_GROUP,
    LATE_PARTITIONS_MAX,
    STALL_SECONDS,
    ChaosPlan,
    Event,
    Selection,
)
from kavka.testing.chaos.topic_history import TopicHistory
from kavka.testing.faults.fault_rules import (
    DISCONNECT,
    ERROR,
    LOSE_RESPONSE,
    ChaosOutcome,
    ChaosState,
    Plan,
    Rule,
)
from kavka.testing.messages.starting_points import StartingPoints
from kavka.testing.messages.targets import MEMBERSHIP_APIS, ClientRequest, Target
from kavka.testing.records import EncodedRecord

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_SUBJECTS_MAX: Final = 1_000  # of each kind, such as topics; later ones get no events
_EVENTS_KEPT: Final = 1_000
_SMALL_FETCHES: Final = 12  # per topic
_HELD_NOTICE_SECONDS: Final = 1.0  # for a client to rejoin before records that may end its test
_RESUME_SECONDS: Final = 2.0  # for an application to process its first records after a rebalance
_GUEST_SECONDS: Final = 1.5  # longer than a stall
_RESTART_SECONDS: Final = 2.0
_COMMIT_ATTEMPTS: Final = 3  # librdkafka repeats a commit twice before the application hears of it
_STARTS_MAX: Final = 3  # with an early rebalance, for each group; a supervisor may go on forever
_REPORT_SECONDS: Final = 3.0
_FIRST_FETCH_WITH_BATCHES: Final = 4
_EARLY: Final = '; records(at_least=) brought this event forward, and exclude=["expel"] avoids it'
_ENDED_FIRST: Final = (
    "The test ended before its consumer's next heartbeat. Let it read all records that it writes, "
    "and keep heartbeat.interval.ms at 3000 or less"
)
_STARTS_AT_END: Final = (
    "The consumer starts at the end of its topic, so it would skip records that wait for a "
    "rebalance. Set auto.offset.reset=earliest, or write more input after the first result"
)
_EMPTY_PARTITION: Final = (
    "The partition that was added to {} got no record. After the first result, write records with "
    "many different keys, from a new producer or with seed(), and wait for their results"
)
_GAVE_UP: Final = (
    "The test stopped waiting while a rebalance kept records from group {!r}. Wait for up to 15 s, "
    "or lower heartbeat.interval.ms"
)

_REQUEST_FAULTS: Final = {
    Event.LOST_ACK: Plan(LOSE_RESPONSE, "Produce"),
    Event.LOST_WRITE: Plan(DISCONNECT, "Produce"),
    Event.PRODUCE_ERROR: Plan(ERROR, "Produce", error="NOT_LEADER_OR_FOLLOWER"),
    Event.FETCH_ERROR: Plan(ERROR, "Fetch", error="NOT_LEADER_OR_FOLLOWER"),
    Event.COMMIT_ERROR: Plan(ERROR, "OffsetCommit", error="COORDINATOR_LOAD_IN_PROGRESS"),
    Event.LOST_END_ACK: Plan(LOSE_RESPONSE, "EndTxn"),
    Event.ILLEGAL_GENERATION: Plan(ERROR, "OffsetCommit", error="ILLEGAL_GENERATION"),
    Event.REBALANCE_AT_COMMIT: Plan(ERROR, "OffsetCommit", error="REBALANCE_IN_PROGRESS"),
    Event.REFUSED_WRITE: Plan(ERROR, "Produce", error="INVALID_RECORD"),
}
_CLASSIC_ONLY: Final = (Event.ILLEGAL_GENERATION, Event.REBALANCE_AT_COMMIT)
_BACKGROUND: Final = (Event.SMALL_FETCHES, Event.LATE_PARTITIONS, Event.OFFSET_GAPS)


class ChaosRun:
    """The plan of one seed, and its progress. Thread-safe."""

    def __init__(
        self,
        seed: int,
        selection: Selection,
        expelled: ExpelledMembers,
        starting_points: StartingPoints,
        brokers: Callable[[], Sequence["Broker"]],
    ) -> None:
        self.selection = selection
        self.is_running = True
        self._seed = seed
        self._expelled = expelled
        self._plan = ChaosPlan(seed, selection)
        self._consequences = Consequences()
        self._brokers = brokers
        self._disruptions = Disruptions(self._begins)
        self._history = TopicHistory(self._plan, lambda event, what: self._note(event, None, what))
        self._losses = Losses(self._plan)
        self._failing_commits: Counter[str] = Counter()  # how many more, by group
        self._clients: set[str] = set()
        self._restarts: dict[int, tuple[float, set[str]]] = {}  # the end and the clients, by broker
        self._outdated: dict[str | None, set[str]] = {}  # clients that lack a topic's new partition
        self._counts: dict[object, Counter[Any]] = {}
        self._groups: dict[str, Group] = {}
        self._starting_points = starting_points
        self._obstacles = dict.fromkeys(self._plan.held_for, _ENDED_FIRST)  # if they do not fire
        self._empty_partitions: set[Target] = set()  # of those that chaos has added
        self._withheld_until: dict[Target, float] = {}
        self._late_partitions = 0
        self._events: dict[str, Event] = {}
        self._early: set[str] = set()  # of those, the ones that were brought forward
        self._first_reported = 0
        self._lock = threading.RLock()

    def adopt_groups(self) -> None:
        """Follow the consumers that are already running, without waiting for their heartbeats."""
        if self._plan.release >= 9:
            for broker in self._brokers():
                broker.loop.call_soon_threadsafe(self._adopt_groups_of, broker)

    def _adopt_groups_of(self, broker: "Broker") -> None:
        with self._lock:
            for name in [each.group_id for each in broker.groups.registry]:
                readers = {
                    (member.client_id, topic)
                    for member in events.status_on(broker, name).members
                    for topic, _ in member.assignment
                }
                if readers and self._count("groups", name):
                    group = self._groups.setdefault(name, Group())
                    group.readers.update(readers)
                    group.was_running = True
        # A fetch that is already waiting would get the test's first records unobserved.
        _end_long_polls(broker)

    def state(self) -> ChaosState:
        """Return the seed, and the events that have fired."""
        with self._lock:
            return ChaosState(self._seed, list(self._events))

    def mark(self) -> None:
        """Leave what has happened so far out of later reports."""
        with self._lock:
            self._first_reported = len(self._events)
            self._consequences.forget()
            self._losses.records.clear()

    def report(self, duplicates: list[Consequence]) -> dict[str, list[str]]:
        """Return the report's sections on chaos, given the result of :meth:`duplicates`."""
        with self._lock:
            fired = dict(islice(self._events.items(), self._first_reported, None))
            names = ", ".join(map(str, dict.fromkeys(fired.values())))
            lines = [each + _EARLY if each in self._early else each for each in fired]
            return {
                "chaos": ChaosState(self._seed, lines).lines(),
                "event_names": [names] if names else [],
                "consequences": [each.text for each in duplicates + self._consequences.findings()],
            }

    async def duplicates(self, brokers: Sequence["Broker"]) -> list[Consequence]:
        """Describe the batches that were stored twice."""

        def on(broker: "Broker") -> list[Consequence]:
            with self._lock:
                has_losses = bool(self._losses.descriptions())
                return list(dict.fromkeys(self._consequences.duplicates(broker, has_losses)))

        found: list[Consequence] = []
        for broker in brokers:
            with suppress(TimeoutError):  # the test may have paused it
                async with asyncio.timeout(_REPORT_SECONDS):
                    found += await operations.call_on(broker, partial(on, broker))
        return found

    async def outcome(self, brokers: Sequence["Broker"]) -> ChaosOutcome:
        """Return the events that have fired or had an occasion, and their consequences."""
        with self._lock:
            fired = list(islice(self._events.values(), self._first_reported, None))
        fired.reverse()  # the sort is stable
        names = map(str, sorted(fired, key=lambda each: each in _BACKGROUND))
        async with asyncio.timeout(_REPORT_SECONDS):
            outcome = await self._losses.outcome(brokers, list(dict.fromkeys(names)))
        duplicates = await self.duplicates(brokers)
        with self._lock:
            return outcome._replace(
                consequences=self._first_consequences(duplicates),
                occasions=self._occasions(),
                untried=self._untried(),
                gave_up=self._gave_up(),
            )

    def _untried(self) -> dict[str, str]:
        """Say what the test must do for each event that had an occasion but proved nothing."""
        untried = {
            str(event): text
            for event, text in self._obstacles.items()
            if self._groups and event not in self._events.values()
        }
        self._forget_written_partitions()
        if topics := sorted(f"topic {each.topic!r}" for each in self._empty_partitions):
            untried[str(Event.ADD_PARTITIONS)] = _EMPTY_PARTITION.format(" and ".join(topics))
        return untried

    def _gave_up(self) -> str:
        for name, group in self._groups.items():
            if group.holdback is not None and group.holdback.has_given_up():
                return _GAVE_UP.format(name)
        return ""

    def _forget_written_partitions(self) -> None:
        ends = self._end_offsets({each.topic for each in self._empty_partitions})
        self._empty_partitions = {each for each in self._empty_partitions if not ends.get(each)}

    def _end_offsets(self, topics: set[str | None]) -> dict[Target, int]:
        ends = {}
        for broker in self._brokers():
            for topic in filter(None, topics):
                if (state := broker.metadata.topics.get(topic)) is None:
                    continue
                for index in range(len(state.partitions)):
                    target = Target(None, topic, index)
                    if (log := leader_log(broker, target)) is not None:
                        ends[target] = log.log_end_offset
        return ends

    def _first_consequences(self, duplicates: list[Consequence]) -> dict[str, str]:
        """Describe the first consequence of each kind."""
        found = duplicates + self._consequences.findings()
        found += [Consequence(LOST, each) for each in self._losses.descriptions()]
        for text, event in islice(self._events.items(), self._first_reported, None):
            if event is Event.OFFSETS_EXPIRED:
                found.append(Consequence(DUPLICATES, text))
        return dict(reversed(found))

    def _occasions(self) -> dict[str, int]:
        """Return how many occasions each event had, for the topic or group that had the most."""
        counts = {each: max(self._counts[each].values()) for each in Event if each in self._counts}
        counts |= dict.fromkeys(self._history.occasions, 1)
        if self._late_partitions > 1:  # otherwise no partition could pass another
            counts[Event.LATE_PARTITIONS] = min(self._late_partitions, LATE_PARTITIONS_MAX)
        return {str(event): count for event, count in counts.items()}

    def settle(self) -> bool:
        """Bring planned expulsions forward, and return whether all groups are past their events."""
        with self._lock:
            for group in self._groups.values():
                if group.has_records and Event.EXPEL in self._plan.turns:
                    group.is_expelled_early |= group.schedule(Event.EXPEL)
            return all(each.busy_until < real_monotonic() for each in self._groups.values())

    # -- the test's own reads and writes --------------------------------------------------------

    def on_read(self, topic: str) -> None:
        """Note that the test reads a topic's records."""
        with self._lock:
            self._losses.on_read(topic, READ_BY_TEST)

    async def prepare(self, topic: str) -> None:
        """Add a partition to a topic that the test is about to write to, if that is due."""
        with self._lock:
            is_due = self._is_due_to_grow(topic)
        if is_due:
            await self._add_partition(topic)

    async def append(
        self, leader: "Broker", topic: str, partition: int, records: Sequence[EncodedRecord]
    ) -> None:
        """Write the test's records, and give their partition its history."""
        target, split = Target(None, topic, partition), Event.OFFSET_GAPS in self._plan.turns
        with self._lock:
            self._history.before_use(leader, target)
        for part in filter(None, (records[:split], records[split:])):
            await operations.append(leader, topic, partition, part)
            with self._lock:
                self._history.after_write(leader, target)

    def _is_due_to_grow(self, topic: str) -> bool:
        """Count an occasion to add a partition. No operator moves the keys of a compacted topic."""
        logs = (leader_log(each, Target(None, topic, 0)) for each in self._brokers())
        if self._plan.release >= 8 and any(log is not None and log.config.compact for log in logs):
            return False
        return self._due(Event.ADD_PARTITIONS, topic)

    async def _add_partition(self, topic: str) -> None:
        with suppress(KafkaError):  # the test has ended, or has stopped a broker
            await operations.add_partitions(self._brokers(), topic, 1)
            with self._lock:
                self._outdated[topic] = set(self._clients)
                if partitions := self._end_offsets({topic}):
                    self._empty_partitions.add(max(partitions))
            self._note(Event.ADD_PARTITIONS, None, f"topic {topic!r}")

    # -- requests -------------------------------------------------------------------------------

    def on_request(self, request: ClientRequest) -> Rule | None:
        """Cause the events that are due before a request, and return its fault if it gets one."""
        with self._lock:
            self._history.on_request(request)
            self._consequences.on_request(request)
            if request.api == "DeleteTopics":
                self._forget_written_partitions()
            fault = self._restart(request) or self._disruptions.fault(request)
            event, plan, until = fault or self._single_fault(request) or (None, None, 0.0)
            self._follow_members(request, event)
            if plan:
                self._consequences.on_fault(request, event)
            if request.api == "Produce" and request.targets:
                if event and plan and plan.action in (ERROR, DISCONNECT):
                    inputs = self._consequences.inputs()
                    self._losses.on_rejection(event, request, plan.topic, until, inputs)
                else:
                    self._losses.on_write(request, event)
                    for each in request.targets:
                        request.broker.loop.call_soon(
                            self._history.after_write, request.broker, each
                        )
            return plan and Rule(0, plan)

    def editor(self, request: ClientRequest) -> Callable[[Any], None] | None:
        """Return a function that must change the response to a request, if there is one."""
        with self._lock:
            is_metadata = request.api == "Metadata" and request.is_supported
            return self._disruptions.metadata_editor() if is_metadata else None

    def _restart(self, request: ClientRequest) -> Effect | None:
        """Cut off the clients that have read or written. Few libraries can start in an outage."""
        broker = request.broker
        if request.api in ("Produce", "Fetch", "OffsetCommit"):
            if len(self._clients) < _SUBJECTS_MAX:
                self._clients.add(request.client_id)
            if self._begins(Event.RESTART, request, f"Broker {broker.node_id}"):
                end = real_monotonic() + _RESTART_SECONDS
                self._restarts[broker.node_id] = end, set(self._clients)
                for each in broker.network.manager.connections:
                    if each.client_id in self._clients:
                        broker.loop.call_soon(each.close)
        end, clients = self._restarts.get(broker.node_id, (0.0, set()))
        is_down = real_monotonic() < end and request.client_id in clients
        return (Event.RESTART, Plan(DISCONNECT), end) if is_down else None

    def _single_fault(self, request: ClientRequest) -> Effect | None:
        match request.api:
            case "Produce" | "Fetch" if request.targets and getattr(request.body, "acks", 1) != 0:
                if request.api == "Fetch":
                    self._before_fetch(request)
                    for each in request.targets:
                        self._losses.on_read(each.topic, READ_BY_CONSUMER)
                topics = sorted({each.topic for each in request.targets if each.topic})
                return self._fault(request, [f"topic {each!r}" for each in topics])
            case "EndTxn" if request.targets:
                return self._fault(request, [f"producer {request.body.transactional_id!r}"])
            case "OffsetCommit" | "TxnOffsetCommit" if request.targets:
                subject = f"group {request.body.group_id!r}"
                if not (request.body.member_id and self._due(Event.EXPEL_AT_COMMIT, subject)):
                    return self._fault(request, [subject])
                self._disturb(Event.EXPEL_AT_COMMIT, request)
            case (
                "SyncGroup" | "LeaveGroup" | "OffsetFetch" | "Heartbeat" | "ConsumerGroupHeartbeat"
            ):
                self._follow_group(request)
        return None

    def _fault(self, request: ClientRequest, subjects: list[str]) -> Effect | None:
        if request.api == "OffsetCommit" and self._failing_commits[subjects[0]]:
            self._failing_commits[subjects[0]] -= 1
            return Event.COMMIT_ERROR, _REQUEST_FAULTS[Event.COMMIT_ERROR], 0.0
        for _, topic, _ in request.targets if request.api == "Fetch" else ():
            if request.client_id in self._outdated.get(topic, ()):
                # A leader change makes it refresh its metadata now, instead of in five minutes.
                self._outdated[topic].remove(request.client_id)
                return Event.ADD_PARTITIONS, _REQUEST_FAULTS[Event.FETCH_ERROR], 0.0
        for event, plan in _REQUEST_FAULTS.items():
            if plan.api != request.api:
                continue
            if event in _CLASSIC_ONLY and (
                not request.body.member_id or has_consumer_protocol(request)
            ):
                continue
            if due := [each for each in subjects if self._due(event, each)]:
                self._note(event, request, " and ".join(due))
                if event is Event.COMMIT_ERROR and self._plan.release >= 7:
                    self._failing_commits[due[0]] = _COMMIT_ATTEMPTS - 1
                return event, plan, 0.0
        return None

    def _follow_group(self, request: ClientRequest) -> None:
        for name, topic, _ in request.targets:
            if name is None or not self._count("groups", name):
                continue
            group = self._groups.setdefault(name, Group())
            # Consumers with a manual assignment and admin clients fetch offsets too.
            if request.api != "OffsetFetch" and len(group.readers) < _SUBJECTS_MAX:
                group.readers.add((request.client_id, topic))
            epoch, now = getattr(request.body, "member_epoch", 1), real_monotonic()
            is_leaving = request.api == "LeaveGroup" or epoch < 0
            self._follow_membership(request, name, is_leaving)
            if is_leaving:
                group.has_records, group.busy_until = False, 0.0
                guest.remove(request.broker, name, events.CHAOS_GUEST)  # a test may expect Empty
                if self._plan.release >= 7:
                    self._await_restart(name, group)
            elif request.api in ("SyncGroup", "OffsetFetch"):
                if group.event is None:
                    awaits_assignment = group.holdback is not None and request.api == "SyncGroup"
                    end = now + NOTICE_SECONDS if awaits_assignment else now
                    group.paused_until = min(group.paused_until, end)
                    if now < group.busy_until:
                        group.busy_until = now + _RESUME_SECONDS
            elif group.event is not None and epoch > 0:
                self._fire_at_heartbeat(group.event, request, name)
            elif group.guest is not None and group.guest.coordinator is not request.broker:
                guest.remove(request.broker, name, events.CHAOS_GUEST)

    def _fire_at_heartbeat(self, event: Event, request: ClientRequest, name: str) -> None:
        group = self._groups[name]
        if group.holdback is not None and group.holdback.is_too_soon(request):
            return
        group.event = None
        group.paused_until = min(group.paused_until, real_monotonic() + NOTICE_SECONDS)
        self._disturb(event, request)
        if group.holdback is not None:
            group.paused_until = real_monotonic() + _HELD_NOTICE_SECONDS
            has_guest = guest.is_member(request.broker, name, events.CHAOS_GUEST)
            group.holdback.on_event(has_guest, self._end_offsets(group.topics))

    def _follow_membership(self, request: ClientRequest, name: str, is_leaving: bool) -> None:
        group = self._groups[name]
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

    def _follow_members(self, request: ClientRequest, event: Event | None) -> None:
        """End the sessions of consumers that closed in an outage, soon after their successor joins.

        They could not leave their group, and no test waits 45 seconds for a session to time out.
        A member that is still running gets the time for a heartbeat.
        """
        broker, named = request.broker, {each.group for each in request.targets}
        for name, group in self._groups.items():
            if broker.groups.registry.status(name) is not ErrorCode.NONE:
                continue
            if event is Event.RESTART or (event is Event.COORDINATOR_MOVE and name in named):
                group.cut_off = {
                    each.member_id
                    for each in events.status_on(broker, name).members
                    if self.selection.has_client(each.client_id)  # the others are never heard
                }
            elif group.cut_off and name in named and request.api in MEMBERSHIP_APIS:
                body = request.body
                group.cut_off.discard(getattr(body, "member_id", ""))
                is_new = request.api == "JoinGroup" and not body.member_id
                if is_new or getattr(body, "member_epoch", 1) == 0:
                    end = partial(self._end_sessions, broker, name, set(group.cut_off))
                    broker.loop.call_later(REJOIN_SECONDS, end)

    def _end_sessions(self, broker: "Broker", name: str, members: set[str]) -> None:
        with self._lock:
            if self.is_running and (silent := members & self._groups[name].cut_off):
                self._groups[name].cut_off -= silent
                events.remove_members(broker, self._expelled, name, silent)

    def _await_restart(self, name: str, group: Group) -> None:
        """Plan another early rebalance, since only a later start has any state to restore."""
        group.event, group.paused_until = None, 0.0
        if Event.EARLY_REBALANCE in group.had and self._count("starts", name) >= _STARTS_MAX:
            return
        group.had.discard(Event.EARLY_REBALANCE)
        clients = {client for client, _ in group.readers}
        for key in [each for each in self._counts.get("fetches", ()) if each[0] in clients]:
            del self._counts["fetches"][key]

    def _disturb(self, event: Event, request: ClientRequest) -> None:
        broker, name = request.broker, request.body.group_id
        if broker.groups.registry.status(name) is not ErrorCode.NONE:
            return
        if event is Event.ANOTHER_MEMBER:
            self._groups[name].guest = member = guest.Guest(
                broker,
                name,
                events.CHAOS_GUEST,
                _GUEST_SECONDS,
                lambda: self.is_running,
                imitates_faust=self._plan.release >= 9,
            )
            try:
                member.join()
            except KafkaError as error:
                self._obstacles[event] = f"No other member could join: {error.message}"
                return
        elif event in (Event.REBALANCE, Event.EARLY_REBALANCE):
            broker.groups.rebalance(name, events.REASON)
        else:
            events.remove_members(broker, self._expelled, name, [request.body.member_id])
        self._note(event, request, f"group {name!r}")

    # -- fetched records ------------------------------------------------------------------------

    def _before_fetch(self, request: ClientRequest) -> None:
        """Schedule the early rebalance of a group that starts with records to catch up on."""
        for target, offset in request.fetch_offsets.items():
            log = leader_log(request.broker, target)
            is_first = self._count("fetches", (request.client_id, target)) == 1
            if not is_first or log is None or offset >= log.high_watermark:
                continue
            for name, group in self._groups.items():
                is_starting = not (group.has_records or group.was_running)
                if is_starting and group.reads(request.client_id, target.topic):
                    self._count(Event.EARLY_REBALANCE, name)
                    if Event.EARLY_REBALANCE in self._plan.turns:
                        group.schedule(Event.EARLY_REBALANCE)

    def shape(self, request: ClientRequest, response: Any, waited: float) -> bool | None:
        """Leave records of a Fetch response for later fetches. Return whether any were left.

        Kafka sends at least one batch if it has any. So if all records are to come later, return
        None: the response, which has ``waited`` for some seconds, must wait longer.
        """
        if request.version < _FIRST_FETCH_WITH_BATCHES or not self.is_running:
            return False
        names = request.broker.metadata.topic_name
        fetched = {
            Target(None, topic.topic or names(topic.topic_id) or "", data.partition_index): data
            for topic in response.responses
            for data in topic.partitions
            if data.records
        }
        targets = sorted(fetched.keys() & request.fetch_offsets.keys())
        failed = any(p.error_code for t in response.responses for p in t.partitions)
        with self._lock:
            if not failed and self._must_end_empty(request, targets, waited):
                _throttle(request, response)
                return True
            due = [each for each in targets if not self._is_withheld(request, each)]
            is_held = self._hold_back(request, due)
            if is_held:
                due = _keep_first_record(request, {each: fetched[each] for each in due})
            if targets and not due:
                if waited < REJOIN_SECONDS and not failed:
                    return None
                due = targets
            changed = is_held or due != targets
            for target in set(targets).difference(due):
                fetched[target].records = b""
            for target in due:
                changed |= self._shorten(request, target, fetched[target])
                self._losses.on_delivery(target, request.fetch_offsets[target])
                self._consequences.on_delivery(request, target, fetched[target].records)
            self._after_delivery(request, due)
        return changed

    def _hold_back(self, request: ClientRequest, targets: list[Target]) -> bool:
        """Pause the groups for which a delivery is an event's occasion. Return whether any is."""
        readers = {(request.client_id, each.topic) for each in targets}
        is_held = False
        for event in self._plan.held_for:
            deliveries = self._counts.get(event, Counter())
            for name, group in self._groups.items():
                is_reading = not group.has_left and group.readers & readers
                is_undisturbed = group.event is None and group.holdback is None
                is_occasion = deliveries[name] + 1 == self._plan.turns[event]
                if not (is_reading and is_undisturbed and is_occasion):
                    continue
                if self._starting_points.would_skip(request.client_id, targets):
                    self._obstacles[event] = _STARTS_AT_END
                else:
                    group.hold_back(event)
                    is_held = True
        return is_held

    def _must_end_empty(self, request: ClientRequest, targets: list[Target], waited: float) -> bool:
        readers = {(request.client_id, each.topic) for each in targets}
        return any(
            group.holdback.ends_fetch(waited, group.paused_until)
            for group in self._groups.values()
            if group.holdback is not None and group.readers & readers
        )

    def _is_withheld(self, request: ClientRequest, target: Target) -> bool:
        now, until = real_monotonic(), self._withheld_until
        if target not in until and 0 < self._count("late", target.topic) <= LATE_PARTITIONS_MAX:
            seconds = self._plan.lateness[self._late_partitions % LATE_PARTITIONS_MAX]
            self._late_partitions += 1
            until[target] = now + seconds
            if seconds:
                self._note(Event.LATE_PARTITIONS, request, target, seconds)
        if now < until.get(Target(topic=target.topic), 0.0):
            self._note(Event.STALL, request, f"topic {target.topic!r}")
            return True
        return now < until.get(target, 0.0) or any(
            group.withholds(request, target) for group in self._groups.values()
        )

    def _shorten(self, request: ClientRequest, target: Target, data: Any) -> bool:
        count = self._plan.fetch_records
        occasion = self._count(Event.SMALL_FETCHES, target.topic)
        if not (count and 0 < occasion <= _SMALL_FETCHES):
            return False
        with suppress(KafkaError):  # the client reports a corrupt batch
            if fewer := first_records(data.records, request.fetch_offsets[target], count):
                data.records = fewer
                self._note(Event.SMALL_FETCHES, request, f"topic {target.topic!r}", count)
                return True
        return False

    def _after_delivery(self, request: ClientRequest, targets: list[Target]) -> None:
        topics = {each.topic for each in targets}
        now = real_monotonic()
        for topic in topics:
            if self._due(Event.STALL, topic):
                self._withheld_until[Target(topic=topic)] = now + STALL_SECONDS
            if topic and self._is_due_to_grow(topic):
                for controller in self._brokers()[:1]:
                    asyncio.run_coroutine_threadsafe(self._add_partition(topic), controller.loop)
        readers = {(request.client_id, topic) for topic in topics}
        for name, group in self._groups.items():
            is_gone = group.has_left and self._plan.release >= 9  # its client id may live on
            if group.readers & readers and not is_gone:
                group.has_records = True
                if group.holdback is not None:
                    group.holdback.on_delivery(targets)
                self._schedule_due_event(name, group)

    def _schedule_due_event(self, name: str, group: Group) -> None:
        if group.holdback is not None and group.holdback.is_sharing:
            return
        for event in AT_HEARTBEAT:
            if group.event is None and self._due(event, name):
                group.schedule(event)
                if group.holdback is not None:
                    group.holdback.release(self._end_offsets(group.topics))

    # -- counting -------------------------------------------------------------------------------

    def _due(self, event: Event, subject: object) -> bool:
        """Count an occasion for an event, and return whether it is the planned one."""
        return self._count(event, subject) == self._plan.turns.get(event)

    def _begins(self, event: Event, request: ClientRequest, subject: str) -> bool:
        if is_due := self._due(event, subject):
            self._note(event, request, subject)
        return is_due

    def _count(self, kind: object, subject: object) -> int:
        """Count an occasion and return its number, or 0 if there are too many subjects."""
        counts = self._counts.setdefault(kind, Counter())
        if subject in counts or len(counts) < _SUBJECTS_MAX:
            counts[subject] += 1
        return counts[subject]

    def _note(self, event: Event, request: ClientRequest | None, *details: object) -> None:
        text, group = event.value[1].format(*details), None
        with self._lock:
            if request is not None:
                self._consequences.on_event(event, request)
                text += f" (client {request.client_id!r})"
                group = self._groups.get(getattr(request.body, "group_id", ""))
            if group is not None and event not in KEEP_GROUP:
                group.busy_until = real_monotonic() + REJOIN_SECONDS
            if len(self._events) < _EVENTS_KEPT:
                self._events[text] = event
                if event is Event.EXPEL and group is not None and group.is_expelled_early:
                    self._early.add(text)


def _end_long_polls(broker: "Broker") -> None:
    """Answer the fetches that wait for new records. Must run on the broker's event loop."""
    for operation in broker.purgatory.operations():
        if isinstance(operation, DelayedFetch) and operation.parked:
            broker.purgatory.leave(operation)
            operation.expire()


def _throttle(request: ClientRequest, response: Any) -> None:
    """Turn a Fetch response into the empty one that Kafka sends to a client above its quota."""
    response.responses = []
    response.throttle_time_ms = 1
    if request.body.session_epoch <= 0:
        response.session_id = 0  # it opens no session


def _keep_first_record(request: ClientRequest, fetched: dict[Target, Any]) -> list[Target]:
    """Cut the first partition to one record and return it, unless no record would remain."""
    offsets = request.fetch_offsets
    if sum(count_records(data.records, offsets[each]) for each, data in fetched.items()) < 2:
        return []
    target, data = next(iter(fetched.items()))
    with suppress(KafkaError):  # the client reports a corrupt batch
        data.records = first_records(data.records, offsets[target], 1) or data.records
    return [target]
