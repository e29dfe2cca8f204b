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

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import batch
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import events, guest, operations
from kavka.testing.brokers.expelled import ExpelledMembers, has_consumer_protocol
from kavka.testing.chaos.consequences import DUPLICATES, LOST, Consequence, Consequences, leader_log
from kavka.testing.chaos.disruptions import Disruptions, Effect
from kavka.testing.chaos.losses import READ_BY_CONSUMER, READ_BY_TEST, Losses
from kavka.testing.chaos.plan import (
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
from kavka.testing.messages.targets import MEMBERSHIP_APIS, ClientRequest, Target
from kavka.testing.records import EncodedRecord

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_SUBJECTS_MAX: Final = 1_000  # of each kind, such as topics; later ones get no events
_EVENTS_KEPT: Final = 1_000
_SMALL_FETCHES: Final = 12  # per topic
_REJOIN_SECONDS: Final = 4.0  # longer than the default heartbeat.interval.ms
_NOTICE_SECONDS: Final = 0.3  # for a client to act on the response to its heartbeat
_RESUME_SECONDS: Final = 2.0  # for an application to process its first records after a rebalance
_GUEST_SECONDS: Final = 1.5  # longer than a stall
_RESTART_SECONDS: Final = 2.0
_COMMIT_ATTEMPTS: Final = 3  # librdkafka repeats a commit twice before the application hears of it
_STARTS_MAX: Final = 3  # with an early rebalance, for each group; a supervisor may go on forever
_REPORT_SECONDS: Final = 3.0
_BATCH_BYTES_MAX: Final = 16 << 20
_FIRST_FETCH_WITH_BATCHES: Final = 4
_EARLY: Final = '; records(at_least=) brought this event forward, and exclude=["expel"] avoids it'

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


class _Group:
    """A consumer group's topics, and the event that waits for its next heartbeat.

    A consumer learns of a rebalance only from a heartbeat, and a short test would be over by then.
    So the group gets no more records until it has noticed, or until ``paused_until``.
    """

    def __init__(self) -> None:
        self.readers: set[tuple[str, str | None]] = set()  # (client id, topic)
        self.has_records = False
        self.had: set[Event] = set()
        self.event: Event | None = None
        self.is_expelled_early = False
        self.guest: guest.Guest | None = None
        self.cut_off: set[str] = set()  # the members not heard from since they lost the coordinator
        self.paused_until = 0.0
        self.busy_until = 0.0  # by then, the effects of its latest event should show

    def schedule(self, event: Event) -> bool:
        """Schedule an event, unless the group has had it or awaits one. Return whether it was."""
        if self.event is not None or event in self.had:
            return False
        self.had.add(event)
        self.event = event
        self.paused_until = self.busy_until = real_monotonic() + _REJOIN_SECONDS
        return True

    def reads(self, client_id: str, topic: str | None) -> bool:
        """Return whether a fetch is the group's. At first, it may restore state from any topic."""
        if self.has_records:
            return (client_id, topic) in self.readers
        return any(client_id == each for each, _ in self.readers)


class ChaosRun:
    """The plan of one seed, and its progress. Thread-safe."""

    def __init__(
        self,
        seed: int,
        selection: Selection,
        expelled: ExpelledMembers,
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
        self._groups: dict[str, _Group] = {}
        self._withheld_until: dict[Target, float] = {}
        self._late_partitions = 0
        self._events: dict[str, Event] = {}
        self._early: set[str] = set()  # of those, the ones that were brought forward
        self._first_reported = 0
        self._lock = threading.RLock()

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
            consequences = self._first_consequences(duplicates)
            return outcome._replace(consequences=consequences, occasions=self._occasions())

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
            self._note(Event.ADD_PARTITIONS, None, f"topic {topic!r}")

    # -- requests -------------------------------------------------------------------------------

    def on_request(self, request: ClientRequest) -> Rule | None:
        """Cause the events that are due before a request, and return its fault if it gets one."""
        with self._lock:
            self._history.on_request(request)
            self._consequences.on_request(request)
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
            group = self._groups.setdefault(name, _Group())
            # Consumers with a manual assignment and admin clients fetch offsets too.
            if request.api != "OffsetFetch" and len(group.readers) < _SUBJECTS_MAX:
                group.readers.add((request.client_id, topic))
            epoch, now = getattr(request.body, "member_epoch", 1), real_monotonic()
            if request.api == "LeaveGroup" or epoch < 0:
                group.has_records, group.busy_until = False, 0.0
                guest.remove(request.broker, name, events.CHAOS_GUEST)  # a test may expect Empty
                if self._plan.release >= 7:
                    self._await_restart(name, group)
            elif request.api in ("SyncGroup", "OffsetFetch"):
                if group.event is None:
                    group.paused_until = 0.0
                    if now < group.busy_until:
                        group.busy_until = now + _RESUME_SECONDS
            elif group.event is not None and epoch > 0:
                event, group.event = group.event, None
                group.paused_until = min(group.paused_until, now + _NOTICE_SECONDS)
                self._disturb(event, request)
            elif group.guest is not None and group.guest.coordinator is not request.broker:
                guest.remove(request.broker, name, events.CHAOS_GUEST)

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
                    broker.loop.call_later(_REJOIN_SECONDS, end)

    def _end_sessions(self, broker: "Broker", name: str, members: set[str]) -> None:
        with self._lock:
            if self.is_running and (silent := members & self._groups[name].cut_off):
                self._groups[name].cut_off -= silent
                events.remove_members(broker, self._expelled, name, silent)

    def _await_restart(self, name: str, group: _Group) -> None:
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
                broker, name, events.CHAOS_GUEST, _GUEST_SECONDS, lambda: self.is_running
            )
            try:
                member.join()
            except KafkaError:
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
                if not group.has_records and group.reads(request.client_id, target.topic):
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
        with self._lock:
            due = [each for each in targets if not self._is_withheld(request, each)]
            if targets and not due:
                failed = any(p.error_code for t in response.responses for p in t.partitions)
                if waited < _REJOIN_SECONDS and not failed:
                    return None
                due = targets
            changed = due != targets
            for target in set(targets).difference(due):
                fetched[target].records = b""
            for target in due:
                changed |= self._shorten(request, target, fetched[target])
                self._losses.on_delivery(target, request.fetch_offsets[target])
                self._consequences.on_delivery(request, target, fetched[target].records)
            self._after_delivery(request, {each.topic for each in due})
        return changed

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
            now < group.paused_until and group.reads(request.client_id, target.topic)
            for group in self._groups.values()
        )

    def _shorten(self, request: ClientRequest, target: Target, data: Any) -> bool:
        count = self._plan.fetch_records
        occasion = self._count(Event.SMALL_FETCHES, target.topic)
        if not (count and 0 < occasion <= _SMALL_FETCHES):
            return False
        with suppress(KafkaError):  # the client reports a corrupt batch
            if fewer := _first_records(data.records, request.fetch_offsets[target], count):
                data.records = fewer
                self._note(Event.SMALL_FETCHES, request, f"topic {target.topic!r}", count)
                return True
        return False

    def _after_delivery(self, request: ClientRequest, topics: set[str | None]) -> None:
        now = real_monotonic()
        for topic in topics:
            if self._due(Event.STALL, topic):
                self._withheld_until[Target(topic=topic)] = now + STALL_SECONDS
            if topic and self._is_due_to_grow(topic):
                for controller in self._brokers()[:1]:
                    asyncio.run_coroutine_threadsafe(self._add_partition(topic), controller.loop)
        readers = {(request.client_id, topic) for topic in topics}
        for name, group in self._groups.items():
            if group.readers & readers:
                group.has_records = True
                for event in (Event.EXPEL, Event.REBALANCE, Event.ANOTHER_MEMBER):
                    if group.event is None and self._due(event, name):
                        group.schedule(event)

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
                group.busy_until = real_monotonic() + _REJOIN_SECONDS
            if len(self._events) < _EVENTS_KEPT:
                self._events[text] = event
                if event is Event.EXPEL and group is not None and group.is_expelled_early:
                    self._early.add(text)


def _first_records(data: memoryview, offset: int, count: int) -> bytes | None:
    """Return one batch of at most ``count`` records from ``offset``, or None to send ``data``.

    Kafka returns whole batches, but where a producer ends a batch depends on timing.
    """
    _, size, magic = next(batch.iter_batches(data), (0, 0, 0))
    if magic != 2:
        return None
    header = batch.read_header(data)
    stored = batch.iter_records(data, 0, header, _BATCH_BYTES_MAX)
    records = list(islice((each for each in stored if each.offset >= offset), count + 1))
    if len(records) <= count:
        return bytes(data[:size]) if size < len(data) else None
    return batch.build_batch(
        records[:count],
        base_offset=header.base_offset,
        timestamp_type=header.timestamp_type,
        max_timestamp=header.max_timestamp,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        leader_epoch=header.leader_epoch,
        transactional=header.is_transactional,
    )
