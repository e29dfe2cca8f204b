"""Chaos: events that a healthy Kafka cluster also causes, planned from a seed.

The plan gives each event a number, such as "at the second Produce request". Requests are counted
for each topic or group, and an event fires at most once for each, so every test ends.

No event breaks a guarantee of Kafka's. Logs and committed offsets are never changed, a partition's
records stay in order, and group events change the coordinator's state and let it respond.
"""

import threading
from collections import Counter
from contextlib import suppress
from enum import Enum
from itertools import islice
from random import Random
from typing import Any, Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import batch
from kavka.runtime.clock import real_monotonic
from kavka.testing import events
from kavka.testing.expelled import ExpelledMembers
from kavka.testing.fault_rules import DISCONNECT, ERROR, LOSE_RESPONSE, ChaosState, Plan, Rule
from kavka.testing.targets import ClientRequest, Target

_SUBJECTS_MAX: Final = 1_000  # of each kind, such as topics; later ones get no events
_EVENTS_KEPT: Final = 1_000
_SMALL_FETCHES: Final = 12  # per topic
_LATE_PARTITIONS: Final = 8  # per topic
_LATE_SECONDS: Final = (0.0, 0.0, 0.15, 0.3)
_STALL_SECONDS: Final = 1.2  # longer than the usual poll timeout
_REJOIN_SECONDS: Final = 4.0  # longer than the default heartbeat.interval.ms
_BATCH_BYTES_MAX: Final = 16 << 20
_FIRST_FETCH_WITH_BATCHES: Final = 4
_TURNS: Final = (1, 1, 1, 2, 2, 3, 4, 6)  # mostly early, since a short test sends few requests


class Event(Enum):
    """An event's probability of being in a plan, and its description."""

    LOST_ACK = 0.5, "A write to {} was handled, but its acknowledgement was lost"
    PRODUCE_ERROR = 0.4, "A write to {} failed with a retriable error, as in a leader change"
    FETCH_ERROR = 0.2, "A fetch from {} failed with a retriable error, as in a leader change"
    COMMIT_ERROR = 0.25, "A commit of {} failed with a retriable error: the coordinator was loading"
    LOST_END_ACK = 0.4, "A transaction of {} ended, but its acknowledgement was lost"
    EXPEL_AT_COMMIT = 0.5, "A member of {} lost its partitions just before a commit, which failed"
    EXPEL = 0.3, "A member of {} lost its partitions; uncommitted records are delivered again"
    REBALANCE = 0.4, "A rebalance of {} began while it was consuming"
    STALL = 0.3, f"No records of {{}} arrived for {_STALL_SECONDS} s"
    LOST_WRITE = 0.4, "A write to {} was not handled, because its connection closed"


_REQUEST_FAULTS: Final = {
    Event.LOST_ACK: Plan(LOSE_RESPONSE, "Produce"),
    Event.LOST_WRITE: Plan(DISCONNECT, "Produce"),
    Event.PRODUCE_ERROR: Plan(ERROR, "Produce", error="NOT_LEADER_OR_FOLLOWER"),
    Event.FETCH_ERROR: Plan(ERROR, "Fetch", error="NOT_LEADER_OR_FOLLOWER"),
    Event.COMMIT_ERROR: Plan(ERROR, "OffsetCommit", error="COORDINATOR_LOAD_IN_PROGRESS"),
    Event.LOST_END_ACK: Plan(LOSE_RESPONSE, "EndTxn"),
}


class _Group:
    """A consumer group's topics, and the event that waits for its next heartbeat.

    A consumer learns of a rebalance only from a heartbeat, and a short test would be over by then.
    So the group gets no more records until it has rejoined, or until ``paused_until``.
    """

    def __init__(self) -> None:
        self.readers: set[tuple[str, str | None]] = set()  # (client id, topic)
        self.event: Event | None = None
        self.paused_until = 0.0


class ChaosRun:
    """The plan of one seed, and its progress. Thread-safe."""

    def __init__(self, seed: int, expelled: ExpelledMembers) -> None:
        random = Random(seed)
        self._seed = seed
        self._expelled = expelled
        self._turns = {
            event: random.choice(_TURNS) for event in Event if random.random() < event.value[0]
        }
        self._fetch_records = random.choice((0, 1, 1, 2, 3))  # 0: no limit
        self._lateness = random.choices(_LATE_SECONDS, k=_LATE_PARTITIONS)
        self._counts: dict[object, Counter[object]] = {}
        self._groups: dict[str, _Group] = {}
        self._withheld_until: dict[Target, float] = {}
        self._late_partitions = 0
        self._events: dict[str, None] = {}
        self._lock = threading.RLock()

    def state(self) -> ChaosState:
        """Return the seed, and the events that have fired."""
        with self._lock:
            return ChaosState(self._seed, list(self._events))

    # -- requests -------------------------------------------------------------------------------

    def on_request(self, request: ClientRequest) -> Rule | None:
        """Cause the events that are due before a request, and return its fault if it gets one."""
        with self._lock:
            match request.api:
                case "Produce" | "Fetch" if (
                    request.targets and getattr(request.body, "acks", 1) != 0
                ):
                    topics = sorted({each.topic for each in request.targets if each.topic})
                    return self._fault(request, [f"topic {each!r}" for each in topics])
                case "EndTxn" if request.targets:
                    return self._fault(request, [f"producer {request.body.transactional_id!r}"])
                case "OffsetCommit" | "TxnOffsetCommit" if request.targets:
                    subject = f"group {request.body.group_id!r}"
                    if not (request.body.member_id and self._due(Event.EXPEL_AT_COMMIT, subject)):
                        return self._fault(request, [subject])
                    self._disturb(Event.EXPEL_AT_COMMIT, request)
                case "SyncGroup" | "OffsetFetch" | "Heartbeat" | "ConsumerGroupHeartbeat":
                    self._follow_group(request)
            return None

    def _fault(self, request: ClientRequest, subjects: list[str]) -> Rule | None:
        for event, plan in _REQUEST_FAULTS.items():
            if plan.api == request.api and (due := [s for s in subjects if self._due(event, s)]):
                self._note(event.value[1].format(" and ".join(due)), request)
                return Rule(0, plan)
        return None

    def _follow_group(self, request: ClientRequest) -> None:
        for name, topic, _ in request.targets:
            if name is None or not self._count("groups", name):
                continue
            group = self._groups.setdefault(name, _Group())
            # Consumers with a manual assignment and admin clients fetch offsets too.
            if request.api != "OffsetFetch" and len(group.readers) < _SUBJECTS_MAX:
                group.readers.add((request.client_id, topic))
            if request.api in ("SyncGroup", "OffsetFetch"):
                if group.event is None:
                    group.paused_until = 0.0
            elif group.event is not None and getattr(request.body, "member_epoch", 1) > 0:
                event, group.event = group.event, None
                self._disturb(event, request)

    def _disturb(self, event: Event, request: ClientRequest) -> None:
        broker, group = request.broker, request.body.group_id
        if broker.groups.registry.status(group) is not ErrorCode.NONE:
            return
        if event is Event.REBALANCE:
            broker.groups.rebalance(group, events.REASON)
        else:
            events.remove_members(broker, self._expelled, group, [request.body.member_id])
        self._note(event.value[1].format(f"group {group!r}"), request)

    # -- fetched records ------------------------------------------------------------------------

    def shape(self, request: ClientRequest, response: Any) -> bool:
        """Leave records of a Fetch response for later fetches. Return whether any were left."""
        if request.version < _FIRST_FETCH_WITH_BATCHES:
            return False
        names = request.broker.metadata.topic_name
        fetched = {
            Target(None, topic.topic or names(topic.topic_id) or "", data.partition_index): data
            for topic in response.responses
            for data in topic.partitions
            if data.records
        }
        changed = False
        delivered: set[str | None] = set()
        with self._lock:
            for target in sorted(fetched.keys() & request.fetch_offsets.keys()):
                data = fetched[target]
                if self._is_withheld(request, target):
                    data.records, changed = b"", True
                else:
                    changed |= self._shorten(request, target, data)
                    delivered.add(target.topic)
            self._after_delivery(request, delivered)
        return changed

    def _is_withheld(self, request: ClientRequest, target: Target) -> bool:
        now, until = real_monotonic(), self._withheld_until
        if target not in until and 0 < self._count("late", target.topic) <= _LATE_PARTITIONS:
            seconds = self._lateness[self._late_partitions % _LATE_PARTITIONS]
            self._late_partitions += 1
            until[target] = now + seconds
            if seconds:
                text = f"Records of {target} came {seconds} s late, so other partitions could pass"
                self._note(text, request)
        if now < until.get(Target(topic=target.topic), 0.0):
            self._note(Event.STALL.value[1].format(f"topic {target.topic!r}"), request)
            return True
        return now < until.get(target, 0.0) or any(
            now < group.paused_until and (request.client_id, target.topic) in group.readers
            for group in self._groups.values()
        )

    def _shorten(self, request: ClientRequest, target: Target, data: Any) -> bool:
        count = self._fetch_records
        if not (count and 0 < self._count("small", target.topic) <= _SMALL_FETCHES):
            return False
        with suppress(KafkaError):  # the client reports a corrupt batch
            if fewer := _first_records(data.records, request.fetch_offsets[target], count):
                data.records = fewer
                text = f"Fetches from topic {target.topic!r} were small: {count} per partition"
                self._note(text, request)
                return True
        return False

    def _after_delivery(self, request: ClientRequest, topics: set[str | None]) -> None:
        now = real_monotonic()
        for topic in topics:
            if self._due(Event.STALL, topic):
                self._withheld_until[Target(topic=topic)] = now + _STALL_SECONDS
        readers = {(request.client_id, topic) for topic in topics}
        for name, group in self._groups.items():
            for event in (Event.EXPEL, Event.REBALANCE):
                if group.event is None and group.readers & readers and self._due(event, name):
                    group.event, group.paused_until = event, now + _REJOIN_SECONDS

    # -- counting -------------------------------------------------------------------------------

    def _due(self, event: Event, subject: object) -> bool:
        """Count an occasion for an event, and return whether it is the planned one."""
        return self._count(event, subject) == self._turns.get(event)

    def _count(self, kind: object, subject: object) -> int:
        """Count an occasion and return its number, or 0 if there are too many subjects."""
        counts = self._counts.setdefault(kind, Counter())
        if subject in counts or len(counts) < _SUBJECTS_MAX:
            counts[subject] += 1
        return counts[subject]

    def _note(self, text: str, request: ClientRequest) -> None:
        if len(self._events) < _EVENTS_KEPT:
            self._events[f"{text} (client {request.client_id!r})"] = None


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
