"""Chaos: events that a healthy Kafka cluster also causes, planned from a seed.

The plan gives each event a number, such as "at the second Produce request". Requests are counted
for each topic or group, and an event fires at most once for each, so every test ends.

No event breaks a guarantee of Kafka's. A partition's records stay in order, and group events change
the coordinator's state and let it respond. Only ``topic_history.py`` changes logs and offsets.
"""

import asyncio
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from kavka.protocol.errors import KafkaError
from kavka.runtime.clock import real_monotonic
from kavka.testing.brokers import operations
from kavka.testing.brokers.expelled import ExpelledMembers
from kavka.testing.chaos.added_partitions import AddedPartitions
from kavka.testing.chaos.advice import Application
from kavka.testing.chaos.consequences import DUPLICATES, LOST, Consequence, Consequences
from kavka.testing.chaos.deliveries import Deliveries
from kavka.testing.chaos.disruptions import Disruptions, Effect
from kavka.testing.chaos.group import REJOIN_SECONDS
from kavka.testing.chaos.losses import READ_BY_CONSUMER, READ_BY_TEST, Losses
from kavka.testing.chaos.occasions import Occasions
from kavka.testing.chaos.outages import Outages
from kavka.testing.chaos.plan import (
    AIMABLE,
    AT_COMMIT,
    KEEP_GROUP,
    LATE_PARTITIONS_MAX,
    ChaosPlan,
    Event,
    Selection,
)
from kavka.testing.chaos.reach import Miss, Reach, group_name, is_leaving
from kavka.testing.chaos.rebalances import Rebalances
from kavka.testing.chaos.registry_outage import RegistryOutage, needs_later_record
from kavka.testing.chaos.request_faults import FAULTS, RequestFaults
from kavka.testing.chaos.reserve import Reserve
from kavka.testing.chaos.sessions import AbandonedSessions
from kavka.testing.chaos.topic_history import TopicHistory
from kavka.testing.faults.fault_rules import DISCONNECT, ERROR, ChaosOutcome, ChaosState, Plan, Rule
from kavka.testing.messages.starting_points import StartingPoints
from kavka.testing.messages.targets import ClientRequest, Target
from kavka.testing.records import EncodedRecord

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_EVENTS_KEPT: Final = 1_000
_REPORT_SECONDS: Final = 3.0
_EARLY: Final = '; records(at_least=) brought this event forward, and exclude=["expel"] avoids it'
_BACKGROUND: Final = (Event.SMALL_FETCHES, Event.LATE_PARTITIONS, Event.OFFSET_GAPS)


class ChaosRun:
    """The plan of one seed, and its progress. Thread-safe.

    It passes each request to the parts that cause and observe events, under its lock.
    """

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
        self._brokers = brokers
        self._events: dict[str, Event] = {}
        self._early: set[str] = set()  # of those, the ones that were brought forward
        self._first_reported = 0
        self._lock = threading.RLock()

        def is_running() -> bool:
            return self.is_running

        self._plan = plan = ChaosPlan(seed, selection)
        self._occasions = occasions = Occasions(plan)
        self._application = application = Application()
        self._consequences = Consequences(application)
        self._losses = Losses(plan)
        self._reach = reach = Reach()
        note = self._note
        self._faults = RequestFaults(occasions, note)
        self._registry = RegistryOutage(occasions, note)
        self._disruptions = Disruptions(plan, self._begins)
        self._sessions = AbandonedSessions(selection, expelled, is_running)
        self._history = TopicHistory(plan, lambda event, what: note(event, None, what))
        self._partitions = AddedPartitions(occasions, brokers)
        self._rebalances = rebalances = Rebalances(
            plan,
            occasions,
            note,
            reach,
            application,
            expelled,
            starting_points,
            brokers,
            is_running,
        )
        self._reserve = reserve = Reserve(plan, occasions, reach, rebalances, starting_points)
        self._outages = Outages(plan, occasions, note, reach, reserve)
        self._deliveries = Deliveries(plan, occasions, note, rebalances, reserve, self._on_delivery)

    def stop(self) -> None:
        """End the run, and the events that are in progress."""
        with self._lock:
            self.is_running = False
            self._outages.stop()

    def adopt_groups(self) -> None:
        """Follow the consumers that are already running, without waiting for their heartbeats."""
        for broker in self._brokers():
            broker.loop.call_soon_threadsafe(self._adopt_groups_of, broker)

    def _adopt_groups_of(self, broker: "Broker") -> None:
        with self._lock:
            self._rebalances.adopt(broker)

    def settle(self) -> bool:
        """Bring planned expulsions forward, and return whether all groups are past their events."""
        with self._lock:
            return self._rebalances.settle()

    # -- reports --------------------------------------------------------------------------------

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
            self._registry.forget()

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
            outcome = await self._registry.add_to(outcome, brokers)
        duplicates = await self.duplicates(brokers)
        with self._lock:
            misses = self._reach.misses() + self._partitions.misses()
            can_aim_at_registry = needs_later_record(outcome) and self._reach.records.total() > 1
            return outcome._replace(
                consequences=self._first_consequences(duplicates),
                occasions=self._most_occasions(),
                untried={str(each.event): each.advice for each in misses},
                gave_up=self._rebalances.gave_up(),
                tried=self._reach.tried() + self._partitions.tried(),
                missed=[each.subject for each in misses],
                is_idle=all(each.is_idle for each in misses),
                can_be_aimed=can_aim_at_registry or any(map(self._can_be_aimed, misses)),
                subjects=self._occasions.subjects(),
            )

    def _can_be_aimed(self, miss: Miss) -> bool:
        # A commit needs one record before it, and one after it.
        records_needed = 2 if miss.event in AT_COMMIT else 1
        return miss.event in AIMABLE and self._reach.records[miss.subject] >= records_needed

    def _first_consequences(self, duplicates: list[Consequence]) -> dict[str, str]:
        """Describe the first consequence of each kind."""
        found = duplicates + self._consequences.findings()
        found += [Consequence(LOST, each) for each in self._losses.descriptions()]
        for text, event in islice(self._events.items(), self._first_reported, None):
            if event is Event.OFFSETS_EXPIRED:
                found.append(Consequence(DUPLICATES, text))
        return dict(reversed(found))

    def _most_occasions(self) -> dict[str, int]:
        """Return how many occasions each event had, for the topic or group that had the most."""
        counts = self._occasions.most()
        counts |= dict.fromkeys(self._history.occasions, 1)
        if self._deliveries.partitions_read > 1:  # otherwise no partition could pass another
            counts[Event.LATE_PARTITIONS] = min(
                self._deliveries.partitions_read, LATE_PARTITIONS_MAX
            )
        return {str(event): count for event, count in counts.items()}

    # -- the test's own reads and writes --------------------------------------------------------

    def on_read(self, topic: str) -> None:
        """Note that the test reads a topic's records."""
        with self._lock:
            self._losses.on_read(topic, READ_BY_TEST)

    async def prepare(self, topic: str) -> None:
        """Add a partition to a topic that the test is about to write to, if that is due."""
        with self._lock:
            is_due = self._partitions.is_due(topic)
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

    async def _add_partition(self, topic: str) -> None:
        with suppress(KafkaError):  # the test has ended, or has stopped a broker
            await operations.add_partitions(self._brokers(), topic, 1)
            with self._lock:
                self._partitions.on_added(topic, self._outages.clients)
            self._note(Event.ADD_PARTITIONS, None, f"topic {topic!r}")

    # -- requests -------------------------------------------------------------------------------

    def on_request(self, request: ClientRequest) -> Rule | None:
        """Cause the events that are due before a request, and return its fault if it gets one."""
        with self._lock:
            self._history.on_request(request)
            self._application.on_request(request)
            self._consequences.on_request(request)
            self._reach.on_request(request)
            if request.targets and is_leaving(request):
                self._registry.on_leave(request.body.group_id)
            if request.api == "DeleteTopics":
                self._partitions.forget_written()
            fault = self._outages.fault(request) or self._disruptions.fault(request)
            event, plan, until = fault or self._single_fault(request) or (None, None, 0.0)
            self._sessions.follow(request, event, self._rebalances.groups)
            if plan:
                self._consequences.on_fault(request, event)
            if event is Event.NO_LEADER:  # another client's request may have started it
                self._reach.meet(event, self._reach.consumers_of(request))
            if request.api in ("OffsetCommit", "TxnOffsetCommit") and request.targets:
                self._reserve.after_commit(request.body.group_id)
            if request.api == "Produce" and request.targets:
                self._follow_write(request, event, plan, until)
            return plan and Rule(0, plan)

    def _follow_write(
        self, request: ClientRequest, event: Event | None, plan: Plan | None, until: float
    ) -> None:
        if event and plan and plan.action in (ERROR, DISCONNECT):
            # A group that has ended, as in an earlier test, has not caused this write.
            inputs = {
                each: end
                for each, end in self._consequences.inputs().items()
                if not self._rebalances.has_left(each.group)
            }
            self._losses.on_rejection(event, request, plan.topic, until, inputs)
            return
        self._losses.on_write(request, event)
        for each in request.targets:
            request.broker.loop.call_soon(self._history.after_write, request.broker, each)

    def fails_registry_request(self, path: str) -> bool:
        """Return whether an application's request to the schema registry meets an outage."""
        with self._lock:
            return self.is_running and self._registry.fails_request(path)

    def editor(self, request: ClientRequest) -> Callable[[Any], None] | None:
        """Return a function that must change the response to a request, if there is one."""
        with self._lock:
            is_metadata = request.api == "Metadata" and request.is_supported
            return self._disruptions.metadata_editor() if is_metadata else None

    def _single_fault(self, request: ClientRequest) -> Effect | None:
        match request.api:
            case "Produce" | "Fetch" if request.targets and getattr(request.body, "acks", 1) != 0:
                if request.api == "Fetch":
                    self._rebalances.before_fetch(request)
                    self._registry.on_fetch(request)
                    for each in request.targets:
                        self._losses.on_read(each.topic, READ_BY_CONSUMER)
                    if self._partitions.must_refresh(request):
                        # A leader change makes it refresh its metadata now, not in five minutes.
                        return Event.ADD_PARTITIONS, FAULTS[Event.FETCH_ERROR], 0.0
                topics = sorted({each.topic for each in request.targets if each.topic})
                return self._faults.fault(request, [f"topic {each!r}" for each in topics])
            case "EndTxn" if request.targets:
                return self._faults.fault(request, [f"producer {request.body.transactional_id!r}"])
            case "OffsetCommit" | "TxnOffsetCommit" if request.targets:
                subject = group_name(request.body.group_id)
                is_member = bool(request.body.member_id)
                if not (is_member and self._occasions.is_due(Event.EXPEL_AT_COMMIT, subject)):
                    return self._faults.fault(request, [subject])
                self._rebalances.disturb(Event.EXPEL_AT_COMMIT, request)
            case (
                "SyncGroup" | "LeaveGroup" | "OffsetFetch" | "Heartbeat" | "ConsumerGroupHeartbeat"
            ):
                self._rebalances.follow(request)
        return None

    def shape(self, request: ClientRequest, response: Any, waited: float) -> bool | None:
        """Leave records of a Fetch response for later fetches; see :meth:`Deliveries.shape`."""
        with self._lock:
            return self.is_running and self._deliveries.shape(request, response, waited)

    def _on_delivery(self, request: ClientRequest, records: dict[Target, Any]) -> None:
        for target, data in records.items():
            offset = request.fetch_offsets[target]
            source = self._consequences.source(request.client_id, target)
            self._losses.on_delivery(target, offset)
            self._registry.on_delivery(source, offset, data)
            self._consequences.on_delivery(request, target, data)
            self._reach.on_delivery(request, target, data)
        for topic in {each.topic for each in records}:
            if topic and self._partitions.is_due(topic):
                for controller in self._brokers()[:1]:
                    asyncio.run_coroutine_threadsafe(self._add_partition(topic), controller.loop)
        self._rebalances.on_delivery(request, list(records))

    def _begins(self, event: Event, request: ClientRequest, subject: str) -> bool:
        if is_due := self._occasions.is_due(event, subject):
            self._note(event, request, subject)
        return is_due

    def _note(self, event: Event, request: ClientRequest | None, *details: object) -> None:
        text, group = event.value[1].format(*details), None
        with self._lock:
            if event is not Event.ADD_PARTITIONS:  # its work is a record in the new partition
                self._reach.on_event(event, request)
            if request is not None:
                self._consequences.on_event(event, request)
                text += f" (client {request.client_id!r})"
                group = self._rebalances.groups.get(getattr(request.body, "group_id", ""))
            if group is not None and event not in KEEP_GROUP:
                group.busy_until = real_monotonic() + REJOIN_SECONDS
            if len(self._events) < _EVENTS_KEPT:
                self._events[text] = event
                if event is Event.EXPEL and group is not None and group.is_expelled_early:
                    self._early.add(text)
