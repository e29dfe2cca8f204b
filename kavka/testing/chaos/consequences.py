"""Consequences of chaos events, and the setting or client bug that explains each."""

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.records import batch
from kavka.protocol.topics import TopicPartition
from kavka.testing.chaos.advice import KAFKA_PYTHON_3, KAFKAJS, LIBRDKAFKA, Application
from kavka.testing.chaos.batches import headers
from kavka.testing.chaos.logs import leader_log
from kavka.testing.chaos.plan import KEEP_GROUP, OUTAGES, Event
from kavka.testing.messages.targets import ClientRequest, Target

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.storage.log.log import Log


# The kinds of consequences.
LOST: Final = "lost"
DUPLICATES: Final = "duplicates"
CLIENT_BUG: Final = "client-bug"

_ENTRIES_MAX: Final = 10_000  # per table; later subjects get no explanation
_SCANNED_BYTES: Final = 4 << 20  # per partition; events fire early
_BATCH_BYTES_MAX: Final = 16 << 20
_DISCONNECTS: Final = (Event.LOST_ACK, Event.LOST_WRITE, Event.LOST_END_ACK, *OUTAGES)

_ALSO_LOST: Final = "Other records were lost, so look into that first"
_NEW_EPOCH: Final = "The producer sent it again under a new epoch, which no broker can recognize"
_LIBRDKAFKA_4953: Final = (
    f"{_NEW_EPOCH}. This is the client bug librdkafka#4953, on Kafka too: set max.in.flight=1"
)
_HANG: Final = (
    "Producer {!r} has not completed send_offsets_to_transaction since a connection closed or a "
    "coordinator moved. These are client bugs of librdkafka 2.16 and 2.17, on Kafka too: set "
    "metadata.recovery.strategy=none and connections.max.idle.ms=10000"
)
_NO_REJOIN: Final = (
    "A consumer has not rejoined group {!r} since ILLEGAL_GENERATION. Up to KafkaJS 2.2.3, this is "
    "the client bug kafkajs#1466, on Kafka too: upgrade, or exclude illegal-generation"
)
_DROPPED_JOIN: Final = (
    "A consumer has not fetched since it joined group {!r}. If it should have, this is a client "
    "bug of kafka-python 3.0, which drops a join that ends between two polls: poll for longer"
)
_NO_FETCH: Final = (
    "A consumer of group {!r} has not fetched from topic {!r} since its lookup of committed "
    "offsets met a coordinator move. This is the client bug librdkafka#5586, on Kafka too: restart "
    "a consumer that makes no progress, or exclude coordinator-move"
)
_SKIPPED: Final = (
    "Group {!r} skipped what it had not processed of offsets {} to {} of {}. It rebalanced before "
    "its first commit, and so started at the end again: {}"
)
_REDELIVERED: Final = (
    "Group {!r} had not committed offsets {} to {} of {}, so they were delivered again"
)
_KINDS: Final[dict[object, str]] = {
    _NO_REJOIN: CLIENT_BUG,
    _DROPPED_JOIN: CLIENT_BUG,
    _NO_FETCH: CLIENT_BUG,
    _SKIPPED: LOST,
}


class Consequence(NamedTuple):
    """The kind of a consequence, and its description."""

    kind: str
    text: str


class _Writer(NamedTuple):
    """The offsets at which a client began to write to a partition, and lost acknowledgements."""

    start: int
    unacknowledged: set[int]


class _Reader:
    """A client's progress in one partition."""

    def __init__(self, offset: int) -> None:
        self.start = self.sent_until = offset
        self.group: str | None = None  # set from a rebalance until the client reads again
        self.committed: int | None = None
        self.has_rebalanced = False  # since it last looked up its committed offset
        self.lookups: dict[int, int] | None = None
        """The offsets that it has asked for by timestamp, while it looks for a place to resume."""

    def skips_to(self, offset: int) -> bool:
        """Return whether the first fetch after a rebalance starts beyond unprocessed records."""
        if self.lookups is None or LATEST not in self.lookups:
            return False
        starts_at_end = self.start < self.lookups[LATEST] <= offset
        # A client that asks for both ends wants watermarks, and may know its own position.
        may_have_reset = EARLIEST not in self.lookups
        return starts_at_end and (may_have_reset or offset > self.sent_until)


class Consequences:
    """An observer of the requests under chaos. Not thread-safe."""

    def __init__(self, application: Application) -> None:
        self._application = application
        self._disconnected: dict[str, None] = {}  # client ids
        self._disturbed: dict[str, None] = {}  # group ids
        self._failed_lookups: dict[str, None] = {}  # client ids, since their last AddOffsetsToTxn
        self._writers: dict[tuple[str, Target], _Writer] = {}
        self._readers: dict[tuple[str, Target], _Reader] = {}
        self._latest_groups: dict[tuple[str, Target], str | None] = {}
        self._sending_offsets: dict[str, str] = {}  # client ids by transactional id
        self._findings: dict[tuple[object, ...], Consequence] = {}
        self._redeliveries: dict[tuple[str, Target], tuple[str, str]] = {}  # a text and a client

    def forget(self) -> None:
        """Drop what has been found so far."""
        self._findings.clear()
        self._redeliveries.clear()
        self._disconnected.clear()
        self._disturbed.clear()
        self._failed_lookups.clear()
        self._writers.clear()
        self._sending_offsets.clear()

    def findings(self) -> list[Consequence]:
        """Describe the consequences that the requests show."""
        hanging = [
            Consequence(CLIENT_BUG, _HANG.format(name))
            for name, client in self._sending_offsets.items()
            if (client in self._disconnected or client in self._failed_lookups)
            and self._application.library(client) == LIBRDKAFKA
        ]
        return [*hanging, *self._findings.values(), *self._explain_redeliveries()]

    def _explain_redeliveries(self) -> Iterator[Consequence]:
        """Add the advice only now, since a group may first commit after its redelivery."""
        for (group, _), (text, client) in self._redeliveries.items():
            advice = self._application.against_redelivery(group, client)
            yield Consequence(DUPLICATES, f"{text}. {advice} (client {client!r})")

    def source(self, client: str, target: Target) -> Target:
        """Return a partition with the group for which a client reads it, if there is one."""
        return target._replace(group=self._latest_groups.get((client, target)))

    def inputs(self) -> dict[Target, int]:
        """Return the end of the records that each group has received in each partition."""
        return {
            self.source(*key): reader.sent_until
            for key, reader in self._readers.items()
            if reader.start < reader.sent_until
        }

    def duplicates(self, broker: "Broker", has_losses: bool) -> Iterator[Consequence]:
        """Describe the batches that a broker has stored twice. Must run on its event loop."""
        has_losses |= any(key[0] is _SKIPPED for key in self._findings)
        for (client, target), writer in self._writers.items():
            if client not in self._disconnected or (log := leader_log(broker, target)) is None:
                continue
            if found := _first_duplicate(log, writer):
                first, second = found
                cause = _ALSO_LOST if has_losses else self._application.against_retries(client)
                if first.producer_id >= 0:
                    is_known = self._application.library(client) == LIBRDKAFKA
                    cause = _LIBRDKAFKA_4953 if is_known else _NEW_EPOCH
                offsets = f"at offsets {first.base_offset} and {second.base_offset}"
                kind = CLIENT_BUG if cause is _LIBRDKAFKA_4953 else DUPLICATES
                yield Consequence(kind, f"A batch was stored twice in {target}, {offsets}. {cause}")

    def on_event(self, event: Event, request: ClientRequest) -> None:
        """Note an event that has fired at a request."""
        client = request.client_id
        if event in _DISCONNECTS:
            _put(self._disconnected, client, None)
        elif event not in KEEP_GROUP and hasattr(request.body, "group_id"):
            _put(self._disturbed, request.body.group_id, None)
            self._on_rebalance(client)
        if event is Event.LOST_ACK:
            for writer, log in self._written(request):
                writer.unacknowledged.add(log.log_end_offset)
        elif event is Event.ILLEGAL_GENERATION and self._application.library(client) == KAFKAJS:
            group = request.body.group_id
            self._find((_NO_REJOIN, group), client, _NO_REJOIN.format(group))

    def on_request(self, request: ClientRequest) -> None:
        """Observe a request before the broker handles it."""
        client = request.client_id
        library = self._application.library(client)
        if request.api == "SyncGroup":
            self._on_rebalance(client)
        match request.api:
            case "SyncGroup" if request.targets and library == KAFKA_PYTHON_3:
                text = _DROPPED_JOIN.format(request.body.group_id)
                self._find((_DROPPED_JOIN, client), client, text)
            case "JoinGroup" if request.targets:
                self._findings.pop((_NO_REJOIN, request.body.group_id), None)
            case "AddOffsetsToTxn" if request.targets:
                _put(self._sending_offsets, request.body.transactional_id, client)
                self._failed_lookups.pop(client, None)
            case "TxnOffsetCommit" | "EndTxn" | "InitProducerId" if request.targets:
                self._sending_offsets.pop(request.body.transactional_id, None)
            case "Produce":
                self._written(request)
            case "OffsetFetch":
                self._on_offset_fetch(request)
            case "ListOffsets" if request.targets:
                self._on_list_offsets(request)
            case "Fetch" if request.targets:
                self._findings.pop((_DROPPED_JOIN, client), None)
                self._on_fetch(request)

    def on_fault(self, request: ClientRequest, event: Event | None) -> None:
        """Note that a request gets a fault."""
        if request.api == "FindCoordinator":
            _put(self._failed_lookups, request.client_id, None)
        elif request.api == "TxnOffsetCommit" and request.targets:  # the call has not ended
            _put(self._sending_offsets, request.body.transactional_id, request.client_id)
        elif request.api == "OffsetFetch" and event is Event.COORDINATOR_MOVE:
            self._on_failed_offset_fetch(request)

    def on_delivery(self, request: ClientRequest, target: Target, records: Any) -> None:
        """Observe the records that a client gets from a partition."""
        if (reader := self._readers.get((request.client_id, target))) is None:
            return
        offset = request.fetch_offsets[target]
        if reader.group and offset < reader.sent_until and reader.committed in (None, offset):
            text = _REDELIVERED.format(reader.group, offset, reader.sent_until - 1, target)
            _put(self._redeliveries, (reader.group, target), (text, request.client_id))
            reader.group = None
        elif offset == reader.committed:
            reader.group = None
        for _, header in headers(records):
            end = header.base_offset + header.last_offset_delta + 1
            reader.sent_until = max(reader.sent_until, end)

    def _written(self, request: ClientRequest) -> list[tuple[_Writer, "Log"]]:
        return [
            (
                _put(self._writers, (request.client_id, each), _Writer(log.log_end_offset, set())),
                log,
            )
            for each in request.targets
            if (log := leader_log(request.broker, each)) is not None
        ]

    def _on_failed_offset_fetch(self, request: ClientRequest) -> None:
        client = request.client_id
        if self._application.library(client) != LIBRDKAFKA:
            return
        for group, topic, _ in request.targets:
            if topic:
                self._find((_NO_FETCH, client, topic), client, _NO_FETCH.format(group, topic))

    def _on_offset_fetch(self, request: ClientRequest) -> None:
        registry = request.broker.groups.registry
        for name, topic, index in request.targets:
            self._findings.pop((_NO_FETCH, request.client_id, topic), None)
            key = request.client_id, Target(None, topic, index)
            if self._latest_groups.pop(key, name) != name:  # groups often share a client id
                self._readers.pop(key, None)
            _put(self._latest_groups, key, name)
            reader = self._readers.get(key)
            if reader is None or name not in self._disturbed or registry.status(name):
                continue
            if (group := registry.find(name)) is not None:
                found = group.offsets.get(TopicPartition(topic or "", index or 0))
                reader.group = name
                reader.committed = None if found is None else found.offset
                # A lag metric looks up the same offsets, but not as the result of a rebalance.
                if reader.has_rebalanced:
                    reader.lookups = {} if found is None else None
                reader.has_rebalanced = False

    def _on_rebalance(self, client: str) -> None:
        for (each, _), reader in self._readers.items():
            reader.has_rebalanced |= each == client

    def _on_list_offsets(self, request: ClientRequest) -> None:
        for topic in request.body.topics:
            for each in topic.partitions:
                target = Target(None, topic.name, each.partition_index)
                reader = self._readers.get((request.client_id, target))
                log = leader_log(request.broker, target)
                is_end = each.timestamp in (EARLIEST, LATEST)
                if reader and reader.lookups is not None and log is not None and is_end:
                    is_latest = each.timestamp == LATEST
                    offset = log.last_stable_offset if is_latest else log.log_start_offset
                    reader.lookups[each.timestamp] = offset

    def _on_fetch(self, request: ClientRequest) -> None:
        for target, offset in request.fetch_offsets.items():
            self._findings.pop((_NO_FETCH, request.client_id, target.topic), None)
            reader = _put(self._readers, (request.client_id, target), _Reader(offset))
            if reader.group and reader.skips_to(offset):
                step = self._application.against_skipping(request.client_id)
                text = _SKIPPED.format(reader.group, reader.start, offset - 1, target, step)
                self._find((_SKIPPED, reader.group, target), request.client_id, text)
                reader.group = None
            reader.lookups = None

    def _find(self, key: tuple[object, ...], client: str, text: str) -> None:
        _put(self._findings, key, Consequence(_KINDS[key[0]], f"{text} (client {client!r})"))


def _put[K, V](table: dict[K, V], key: K, value: V) -> V:
    """Do what ``setdefault`` does, but add nothing to a full table."""
    return table.setdefault(key, value) if len(table) < _ENTRIES_MAX else table.get(key, value)


def _first_duplicate(
    log: "Log", writer: _Writer
) -> tuple[batch.BatchHeader, batch.BatchHeader] | None:
    """Return a batch and its retry. A retry can have more records, so the first ones are compared.

    An application can also send equal records. It does so under one epoch or at different times.
    """
    seen: dict[object, batch.BatchHeader] = {}
    with suppress(KafkaError, OSError):
        start = max(writer.start, log.log_start_offset)
        data = log.read(start, _SCANNED_BYTES, log.log_end_offset).view()
        for position, header in headers(data):
            record = next(iter(batch.iter_records(data, position, header, _BATCH_BYTES_MAX)), None)
            if record is None or header.is_transactional:
                continue
            content = header.producer_id, hash((record.key, record.value, *record.headers))
            first = seen.get((content, record.timestamp)) or seen.get(content)
            if first and (header.producer_id < 0 or first.producer_epoch != header.producer_epoch):
                return first, header
            seen[content, record.timestamp] = header
            if header.base_offset in writer.unacknowledged:  # some clients stamp each attempt
                seen[content] = header
    return None
