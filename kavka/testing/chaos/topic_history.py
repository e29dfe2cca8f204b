"""The events of chaos that give topics and groups a past. Unlike the others, they change logs."""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.broker.groups.offset_manager import CommitParams
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import build_batch
from kavka.protocol.topics import TopicPartition
from kavka.testing.brokers import operations
from kavka.testing.chaos.logs import leader_log
from kavka.testing.chaos.plan import ChaosPlan, Event
from kavka.testing.messages.targets import ClientRequest, Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_GAP: Final = 1_000  # offsets; partitions get different multiples
_STALE_OFFSET: Final = 7
_ENTRIES_MAX: Final = 10_000


class TopicHistory:
    """The changes of one run. Call the methods on the broker's event loop. Not thread-safe."""

    def __init__(self, plan: ChaosPlan, note: Callable[[Event, object], None]) -> None:
        self._events = plan.turns.keys()
        self._note = note
        self.occasions: set[Event] = set()
        """The events that had an occasion."""
        self._started: set[str] = set()  # groups
        self._stopped: set[str] = set()

    def on_request(self, request: ClientRequest) -> None:
        """Make the changes that must precede a request."""
        broker, epoch = request.broker, 1
        if request.api in ("Produce", "Fetch", "ListOffsets"):
            for target in request.targets:
                self.before_use(broker, target)
            return
        if request.api == "ConsumerGroupHeartbeat" and request.targets:
            epoch = request.body.member_epoch
        elif request.api not in ("JoinGroup", "OffsetFetch", "LeaveGroup"):
            return
        for name in {each.group for each in request.targets}:
            if not name or broker.groups.registry.status(name):
                continue
            if request.api == "LeaveGroup" or epoch < 0:
                self._on_stop(broker, name)
            elif name in self._stopped and (request.api == "JoinGroup" or epoch == 0):
                self._stopped.remove(name)
                self._expire(broker, name)
            elif name not in self._started and len(self._started) < _ENTRIES_MAX:
                self._started.add(name)
                self._commit_stale(broker, name, [t for t in request.targets if t.group == name])

    def before_use(self, broker: "Broker", target: Target) -> None:
        """Let a log that is still empty start above offset 0."""
        log = leader_log(broker, target)
        if log is None:
            return
        if log.config.compact:
            return  # a framework would wait for its new changelog's last record
        for event in (Event.OUT_OF_RANGE, Event.LOG_START):
            if log.log_end_offset == 0 and self._due(event):
                self._age(broker, target, event)

    def after_write(self, broker: "Broker", target: Target) -> None:
        """Put a transaction marker after a partition's records."""
        if not (target.topic or "").startswith("__") and self._due(Event.OFFSET_GAPS):
            with suppress(KafkaError):  # the write has failed too
                operations.append_marker(broker, target.topic or "", target.partition or 0)
                self._note(Event.OFFSET_GAPS, f"topic {target.topic!r}")

    def _due(self, event: Event) -> bool:
        """Note an occasion for an event, and return whether the event is planned."""
        self.occasions.add(event)
        return event in self._events

    def _age(self, broker: "Broker", target: Target, event: Event) -> None:
        """Skip offsets, as compaction does, and delete all before them unless it is compacted."""
        topic, index = target.topic or "", target.partition or 0
        if topic.startswith("__"):
            return
        now, last = broker.clock.wall_ms(), _GAP * (index + 1) - 1
        gap = bytearray(build_batch([], base_offset=0, last_offset=last, max_timestamp=now))

        def delete(_: object) -> None:
            with suppress(KafkaError):
                broker.replicas.partition(topic, index).delete_records_before(end)

        with suppress(KafkaError):
            end = broker.replicas.append_internal(topic, index, gap).last_offset + 1
            broker.replicas.when_replicated(topic, index, end, operations.TIMEOUT_MS, delete)
            self._note(event, f"topic {topic!r}")

    def _commit_stale(self, broker: "Broker", group: str, targets: list[Target]) -> None:
        """Give a new group offsets below the start of its logs."""
        if Event.OUT_OF_RANGE not in self._events or broker.groups.registry.find(group):
            return
        stale, offsets = CommittedOffset(_STALE_OFFSET, commit_timestamp=broker.clock.wall_ms()), []
        for topic in {each.topic or "" for each in targets} & broker.metadata.topics.keys():
            for index in broker.metadata.topics[topic].partitions:
                self.before_use(broker, target := Target(None, topic, index))
                log = leader_log(broker, target)
                if log is not None and log.log_start_offset > _STALE_OFFSET:
                    offsets.append((TopicPartition(topic, index), stale))
        if offsets:
            broker.groups.offsets.commit(CommitParams(group, "", None, -1, offsets), lambda _: None)

    def _on_stop(self, broker: "Broker", name: str) -> None:
        """Let retention pass a group that has processed everything, so that it misses nothing."""
        if (group := broker.groups.registry.find(name)) is None or name not in self._started:
            return
        self._stopped.add(name)
        for (topic, index), value in group.offsets if self._due(Event.OUT_OF_RANGE) else ():
            log = leader_log(broker, target := Target(None, topic, index))
            if log is None or log.config.compact or log.last_stable_offset < log.log_end_offset:
                continue
            if next(operations.read(broker, topic, index, value.offset), None) is None:
                self._age(broker, target, Event.OUT_OF_RANGE)

    def _expire(self, broker: "Broker", name: str) -> None:
        def done(outcome: dict[str, ErrorCode]) -> None:
            if not outcome[name]:
                self._note(Event.OFFSETS_EXPIRED, f"group {name!r}")

        if self._due(Event.OFFSETS_EXPIRED):
            broker.groups.delete_groups([name], done)
