"""The rule that says whether an event was tried: it reached a client that had work afterwards.

A producer always has, because its write is still open. A consumer has if it gets new records, or
commits beyond the commit that met the event, before it leaves its group.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple

from kavka.testing.chaos.batches import count_records, headers
from kavka.testing.chaos.occasions import SUBJECTS_MAX
from kavka.testing.chaos.plan import AT_COMMIT, OUTAGES, Event
from kavka.testing.messages.targets import ClientRequest, Target

_PARTITIONS_MAX: Final = 10_000
_CLIENT: Final = "a client"  # any but a consumer
_ALONE: Final = "a consumer of topic"
_COMMIT_APIS: Final = ("OffsetCommit", "TxnOffsetCommit")
_READER_APIS: Final = ("SyncGroup", "Heartbeat", "ConsumerGroupHeartbeat", "OffsetFetch")
_SHARED: Final = (*OUTAGES, Event.NO_LEADER)
"""The events that a test's producer can use up before its consumer starts."""

_NO_WORK: Final = (
    "The consumer got no new records after the event. Write more input after the first result, and "
    "wait for its result too"
)
_LAST_COMMIT: Final = "Only the consumer's last commit met the event. {} commit at least every 5 s"
_FEW_RECORDS: Final = _LAST_COMMIT.format("Give it at least two records, and let it")
_FEW_COMMITS: Final = _LAST_COMMIT.format("Let it")
LEFT_GROUP: Final = (
    "The consumer left its group after the event, and another one went on. If that is how the "
    "application recovers, it has passed. If that was the next test, give each test its own group"
)
_USED_UP: Final = (
    "The event was over before the consumer started. Start the consumer first, or select it by "
    "its client id"
)


class Miss(NamedTuple):
    """An event that has proved nothing about a consumer or a topic, and what the test must do."""

    event: Event
    subject: str
    advice: str
    is_idle: bool = False  # the consumer never got a record


class Reach:
    """The consumers of one run, and the events that each has met. Not thread-safe.

    A consumer is named by its group or, if it has none, by its topic.
    """

    def __init__(self) -> None:
        self.records: Counter[str] = Counter()
        """The number of different records that each consumer has received."""
        self._groups: dict[tuple[str, str | None], set[str]] = {}  # by client id and topic
        self._met: dict[str, dict[Event, bool]] = {}  # by consumer: whether work has followed
        self._open: dict[str, dict[Event, dict[Target, int]]] = {}  # with the commit's offsets
        self._left: dict[str, set[Event]] = {}  # the events that were open when a member left
        self._received_until: dict[tuple[str, Target], int] = {}  # by consumer and partition
        self._obstacles: dict[tuple[str, Event], str] = {}

    def add_reader(self, group: str, client_id: str, topic: str | None) -> None:
        """Note that a client reads a topic for a group."""
        if len(self._groups) < SUBJECTS_MAX or (client_id, topic) in self._groups:
            names = self._groups.setdefault((client_id, topic), set())
            if len(names) < SUBJECTS_MAX:
                names.add(group_name(group))

    def consumers(self, client_id: str, targets: Iterable[Target]) -> list[str]:
        """Name the consumers for which a client reads these partitions."""
        names: set[str] = set()
        for each in targets:
            groups = self._groups.get((client_id, each.topic))
            names |= groups or {f"{_ALONE} {each.topic!r}"}
        return sorted(names)

    def consumers_of(self, request: ClientRequest) -> list[str]:
        """Name the consumers that a request belongs to."""
        if request.api in ("Fetch", "ListOffsets"):
            return self.consumers(request.client_id, request.targets)
        return sorted({group_name(each.group) for each in request.targets if each.group})

    def running(self, clients: Collection[str]) -> list[str]:
        """Name the groups that these clients are in, and the other consumers that have read."""
        members = (names for (client, _), names in self._groups.items() if client in clients)
        alone = [name for name in self.records if name.startswith(_ALONE)]
        return sorted(set(alone).union(*members))

    def on_request(self, request: ClientRequest) -> None:
        """Observe a request, before its own events."""
        if not request.targets:
            return
        if is_leaving(request):
            self._on_leave(group_name(request.body.group_id), request.client_id)
        elif request.api in _READER_APIS:
            for group, topic, _ in request.targets:
                if group and topic:
                    self.add_reader(group, request.client_id, topic)
        elif request.api in _COMMIT_APIS:
            self._on_commit(group_name(request.body.group_id), _offsets(request))

    def on_event(self, event: Event, request: ClientRequest | None) -> None:
        """Note an event that has fired, at a request or in the logs."""
        consumers = [] if request is None else self.consumers_of(request)
        if request is None or not consumers:
            self._met.setdefault(_CLIENT, {})[event] = True
        else:
            self.meet(event, consumers, _offsets(request))

    def meet(
        self, event: Event, consumers: Iterable[str], offsets: dict[Target, int] | None = None
    ) -> None:
        """Note that consumers have met an event, perhaps at a commit of these offsets."""
        for name in consumers:
            if len(self._met) < SUBJECTS_MAX or name in self._met:
                self._met.setdefault(name, {}).setdefault(event, False)
                self._open.setdefault(name, {}).setdefault(event, offsets or {})

    def has_met(self, event: Event, consumer: str) -> bool:
        """Return whether an event has reached a consumer."""
        return event in self._met.get(consumer, ())

    def explain(self, event: Event, consumer: str, advice: str) -> None:
        """Note what the test must do, should an event prove nothing about a consumer."""
        if len(self._obstacles) < SUBJECTS_MAX:
            self._obstacles[consumer, event] = advice

    def on_delivery(self, request: ClientRequest, target: Target, data: Any) -> None:
        """Note the records that a client gets from a partition.

        Repeated records are no work, since the test may have its result from their first delivery.
        """
        end = max((header.next_offset for _, header in headers(data)), default=0)
        for name in self.consumers(request.client_id, [target]):
            start = max(request.fetch_offsets[target], self._received_until.get((name, target), 0))
            records = count_records(data, start)
            if not records:
                continue
            if (
                len(self._received_until) < _PARTITIONS_MAX
                or (name, target) in self._received_until
            ):
                self._received_until[name, target] = end
                self.records[name] += records
            for event in self._open.pop(name, ()):
                self._met[name][event] = True
            for event in self._left.pop(name, ()):
                self.explain(event, name, LEFT_GROUP)

    def tried(self) -> list[str]:
        """Name the clients that had work after an event."""
        return [name for name, events in self._met.items() if any(events.values())]

    def misses(self) -> list[Miss]:
        """Return the events that have proved nothing about a consumer.

        A consumer that never got a record is no part of the test, unless no other client is.
        """
        misses = list(self._all_misses())
        relevant = [each for each in misses if not each.is_idle]
        return relevant if relevant or self.tried() else misses

    def _all_misses(self) -> Iterator[Miss]:
        advice: dict[tuple[str, Event], str] = {}
        fired = {event for events in self._met.values() for event in events}
        for event in fired.intersection(_SHARED):
            advice |= {(name, event): _USED_UP for name in self.records}
        for name, events in self._met.items():
            at_commit = _FEW_COMMITS if self.records[name] > 1 else _FEW_RECORDS
            for event in events:
                advice[name, event] = at_commit if event in AT_COMMIT else _NO_WORK
        for (name, event), text in (advice | self._obstacles).items():
            if not self._met.get(name, {}).get(event):
                yield Miss(event, name, text, is_idle=name not in self.records)

    def _on_commit(self, name: str, offsets: dict[Target, int]) -> None:
        for event, earlier in self._open.get(name, {}).items():
            if any(offsets.get(target, 0) > offset for target, offset in earlier.items()):
                self._met[name][event] = True

    def _on_leave(self, name: str, client_id: str) -> None:
        """Count no more work for a group's events, since the next test may use the same group."""
        if events := self._open.pop(name, None):
            self._left.setdefault(name, set()).update(events)
        for (client, _), names in self._groups.items():
            if client == client_id:
                names.discard(name)


def is_leaving(request: ClientRequest) -> bool:
    """Return whether a member leaves its group with a request that has targets."""
    return request.api == "LeaveGroup" or getattr(request.body, "member_epoch", 0) < 0


def group_name(group: str) -> str:
    """Name a group as a consumer, and as the subject of an event."""
    return f"group {group!r}"


def _offsets(request: ClientRequest) -> dict[Target, int]:
    """Return the offsets that a request commits."""
    if request.api not in _COMMIT_APIS:
        return {}
    partitions = [each for topic in request.body.topics for each in topic.partitions]
    targets = [each for each in request.targets if each.partition is not None]
    return {
        target: each.committed_offset for target, each in zip(targets, partitions, strict=False)
    }
