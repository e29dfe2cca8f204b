"""The Produce fast path, for repeated single-partition requests.

A busy producer sends requests that differ only in their correlation id and records. The rest, the
*request prefix*, repeats byte for byte: client id, transactional id, acks, timeout, topic and
partition. Once the normal path has accepted a request, its prefix is cached on the connection.
Matching requests then skip decoding and dispatch, and all that arrive together for one partition
are appended in one write.

The fast path has no rules of its own. Prefixes and responses come from the generated codec, batches
are checked by ``AppendRules``, and permissions by :mod:`.decision`. A request that does not match,
or that fails in any way, goes to the normal path unchanged. ``test_fast_path.py`` checks
that both paths give the same responses and logs; ``python -m bench fast-path`` measures the gain.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from struct import Struct
from typing import TYPE_CHECKING, Final

from kavka.broker.network import lanes
from kavka.broker.produce.cold_tails import PERIOD_MS, cold_tail
from kavka.broker.produce.decision import NO_ACKS, may_still_write
from kavka.broker.produce.delayed_produce import DelayedProduce
from kavka.broker.produce.response import build_response
from kavka.broker.produce.transactions import is_verified
from kavka.broker.produce.write import NO_RECORDS, ProduceServices, Write
from kavka.broker.requests.deferred import park
from kavka.broker.requests.request import THROTTLE_EXEMPT, Pending, Request
from kavka.config.limits import (
    PRODUCE_PREFIX_BYTES_MAX,
    PRODUCE_PREFIXES_MAX,
    PRODUCE_REQUESTS_PER_APPEND_MAX,
)
from kavka.protocol import codec, headers
from kavka.protocol.errors import KafkaError, MalformedFrame
from kavka.protocol.headers import PRODUCE
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from kavka.protocol.primitives import read_uvarint
from kavka.protocol.records.batch import (
    ATTRIBUTES,
    CODEC_MASK,
    HEADER_SIZE,
    NO_TIMESTAMP,
    RECORDS_COUNT,
    HeaderFields,
    named_header,
    stamp,
)
from kavka.protocol.records.record import INT64_MAX
from kavka.replication.partitions import refusals
from kavka.replication.partitions.partition import Partition
from kavka.storage.log.append import AppendFields

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection

FIRST_VERSION: Final = 5  # the first version whose response has a log start offset

_SIZE_FIELD: Final = 4  # bytes in a frame's size field, and in a non-flexible records size
_PREFIX_AT: Final = 12  # after the size, the API key, the version and the correlation id
_TRAILER: Final = b"\0\0\0"  # no tagged fields for the partition, the topic and the request
_FAILED: Final = -1


class _ResponseTemplate:
    """A pre-encoded successful Produce response for one partition.

    Only the correlation id and the offsets are filled in for each request.
    """

    __slots__ = ("_after", "_before", "_pack", "_size", "header_size")

    def __init__(self, version: int, topic: str, topic_id: bytes, index: int) -> None:
        gap = INT64_MAX
        result = PartitionProduceResponse(
            index=index, base_offset=gap, log_append_time_ms=gap, log_start_offset=gap
        )
        topics = [TopicProduceResponse(name=topic, topic_id=topic_id, partition_responses=[result])]
        body = codec.encode(ProduceResponse(responses=topics), version)
        header = headers.response_prefix(PRODUCE, version, 0, len(body))
        after_correlation_id = header[8:] + body
        self._before, _, self._after = after_correlation_id.rpartition(gap.to_bytes(8, "big") * 3)
        frame = Struct(f">ii{len(self._before)}sqqq{len(self._after)}s")
        self._size = frame.size - 4
        self._pack = frame.pack
        self.header_size = len(header)

    def frame(self, correlation_id: int, base_offset: int, log_start_offset: int) -> bytes:
        """Return the whole response frame."""
        return self._pack(
            self._size,
            correlation_id,
            self._before,
            base_offset,
            NO_TIMESTAMP,  # topics with LogAppendTime take the normal path
            log_start_offset,
            self._after,
        )


_response_template: Final = lru_cache(PRODUCE_PREFIXES_MAX)(_ResponseTemplate)


@lru_cache(256)
def _start_reader(size: int) -> Callable[[memoryview, int], tuple[int, int, int, bytes, int]]:
    """Return a function that unpacks the fields of a Produce request that precede its records.

    ``size`` is the length of the *request prefix*: the bytes between the correlation id and the
    size of the records. The function returns the frame's size, the API key and version as one
    integer, the correlation id, the prefix, and the size of the records. That last value is
    meaningless in flexible versions, which encode the size as a varint.
    """
    return Struct(f">iii{size}si").unpack_from


@lru_cache(64)
def _name_length_at(version: int, transactional_id: str | None) -> int:
    """Return the position of the topic name's length in the body of a one-topic Produce request.

    The fast path reads that one byte to find where the topic and partition fields end. One byte is
    enough, because topic names have at most 249 bytes. It is the first byte of a varint length, or
    the second byte of an int16 length. From v13 on, the position holds the topic id instead, whose
    size is fixed.
    """
    without_topics = codec.encode(ProduceRequest(transactional_id=transactional_id), version)
    return len(without_topics) + (-1 if ProduceRequest.is_flexible(version) else 1)


def _flexible_records(view: memoryview, at: int, end: int) -> memoryview:
    """Return the records of a Produce request in a flexible version.

    ``at`` is the position of the records' size field. The result is empty if the request has tagged
    fields or other data after the records.
    """
    try:
        size, start = read_uvarint(view, at)
    except MalformedFrame:
        return NO_RECORDS
    stop = start + size - 1
    if stop + len(_TRAILER) != end or view[stop] or view[stop + 1] or view[stop + 2]:
        return NO_RECORDS
    return view[start:stop]


type _Waiting = list[tuple[Pending, int, HeaderFields]]
"""The pending responses to requests appended together, with their base offsets and headers."""


class _Target:
    """A partition that the connection writes to, and the state of its next append."""

    __slots__ = (
        "acknowledged",
        "batches",
        "config",
        "info",
        "log_start",
        "next_offset",
        "partition",
        "prefix_end",
        "read_start",
        "response",
        "rules",
        "shortest",
        "waiting",
    )

    def __init__(self, version: int, prefix: bytes, partition: Partition) -> None:
        self.partition = partition
        self.prefix_end = _PREFIX_AT + len(prefix)  # the position of the records' size field
        self.shortest = self.prefix_end + HEADER_SIZE  # every valid frame is longer than this
        self.read_start = _start_reader(len(prefix))
        self.response = _response_template(
            version, partition.topic, partition.topic_id, partition.index
        )
        self.config = partition.log.config
        self.rules = partition.append_rules  # derived from ``config``
        self.batches: list[tuple[HeaderFields, memoryview]] = []  # taken, not appended yet
        # The result of the last append.
        self.next_offset = _FAILED  # the base offset for the next response
        self.info: AppendFields | None = None
        self.log_start = 0
        self.acknowledged = False
        self.waiting: _Waiting = []  # responses that wait for the append's acknowledgement


type _TakenRequest = tuple[_Target, int, HeaderFields, memoryview, int, int]
"""A request that the fast path has accepted but not appended yet.

The fields are its target partition, correlation id and batch header, the receive buffer, and the
frame's start and end in that buffer.
"""


class ProduceFastPath:
    """A shortcut that appends one connection's repeated Produce requests without decoding them.

    It handles only requests with one combination of version, acks, timeout and transactional id.
    """

    __slots__ = (
        "_acks",
        "_broker",
        "_connection",
        "_counter",
        "_flexible",
        "_header",
        "_is_measured",
        "_key_and_version",
        "_last",
        "_measured_since",
        "_name_length_at",
        "_now",
        "_prefix_ends",
        "_started",
        "_taken_bytes",
        "_targets",
        "_targets_by_partition",
        "_timeout_ms",
        "_to_append",
        "_transactional_id",
        "_version",
        "taken",
    )

    def __init__(
        self, broker: ProduceServices, connection: "Connection", version: int, body: ProduceRequest
    ) -> None:
        self._broker = broker
        self._connection = connection
        self._version = version
        self._acks = body.acks
        self._timeout_ms = body.timeout_ms
        self._transactional_id = body.transactional_id
        self._key_and_version = PRODUCE << 16 | version
        self._flexible = flexible = ProduceRequest.is_flexible(version)
        self._header = headers.encode_client_id(connection.client_id_bytes, flexible)
        name_length_at = _name_length_at(version, body.transactional_id)
        self._name_length_at = _PREFIX_AT + len(self._header) + name_length_at
        self._prefix_ends: dict[int, int] = {}  # by the byte at ``_name_length_at``
        self._targets: dict[bytes, _Target] = {}  # by prefix
        self._targets_by_partition: dict[Partition, _Target] = {}
        self._last: _Target | None = None
        self.taken: list[_TakenRequest] = []  # since the last run()
        self._taken_bytes = 0  # their sizes; counted only if there are quotas
        self._started = 0.0  # when the first of them was read; likewise
        self._to_append: list[_Target] = []  # the targets that have batches
        self._counter = broker.apis[PRODUCE]
        self._now = broker.clock.monotonic
        self._is_measured = False  # whether the next run is a latency sample
        self._measured_since = 0.0

    def matches(self, version: int, body: ProduceRequest) -> bool:
        """Return whether a request has the version and parameters of this fast path."""
        return (
            version == self._version
            and body.acks == self._acks
            and body.timeout_ms == self._timeout_ms
            and body.transactional_id == self._transactional_id
        )

    def add(self, partition: Partition) -> None:
        """Handle later requests for ``partition`` on this fast path."""
        target = self._targets_by_partition.get(partition)
        if target is None:
            prefix = self._prefix_for(partition)
            # If the prefix is already cached, the Partition object has been replaced. Other cached
            # partitions may have been replaced too, so start over.
            most = min(PRODUCE_PREFIXES_MAX, PRODUCE_PREFIX_BYTES_MAX // len(prefix))
            if prefix in self._targets or len(self._targets) >= most:
                self._targets.clear()
                self._targets_by_partition.clear()
            target = _Target(self._version, prefix, partition)
            self._targets[prefix] = self._targets_by_partition[partition] = target
            self._prefix_ends[prefix[self._name_length_at - _PREFIX_AT]] = target.prefix_end
        target.config, target.rules = partition.log.config, partition.append_rules
        self._last = target

    def _prefix_for(self, partition: Partition) -> bytes:
        """Return the bytes that all of this connection's requests for ``partition`` have in common.

        They lie between the correlation id and the records' size field.
        """
        body = ProduceRequest(
            transactional_id=self._transactional_id,
            acks=self._acks,
            timeout_ms=self._timeout_ms,
            topic_data=_topics_of(partition),
        )
        after_prefix = 1 + len(_TRAILER) if self._flexible else _SIZE_FIELD
        return self._header + codec.encode(body, self._version)[:-after_prefix]

    def take(self, view: memoryview, at: int, end: int) -> int:
        """Accept Produce requests from ``view[at:end]``, for :meth:`run` to append.

        A request is accepted if its batch is valid and its other fields repeat an earlier request.
        Return the position after the last accepted request.
        """
        target = self._last
        assert target is not None
        flexible, key_and_version, taken = self._flexible, self._key_and_version, self.taken
        if self._is_measured and not taken:
            counter = self._counter  # another connection may have taken the sample meanwhile
            self._is_measured = counter.count >= counter.due
            self._measured_since = self._now()
        most = PRODUCE_REQUESTS_PER_APPEND_MAX - len(taken)
        quotas, first = self._broker.quotas, at
        if quotas is not None:
            now = self._now()
            if not taken:
                self._started, self._taken_bytes = now, 0
            headroom = quotas.headroom(self._connection, now) - self._taken_bytes
            if headroom < end - at:
                end = at + int(max(headroom, 0))
        budget, max_frame = self._broker.conversions.new_slice(), self._connection.max_frame
        targets, version, count = self._targets, self._version, 0
        now_ms = self._broker.clock.wall_ms()
        period = now_ms // PERIOD_MS
        while at < end and count < most:
            # First assume that the prefix has the same length as in the previous request. That is
            # usually true even if the partition differs.
            found = None
            if end - at > target.shortest:
                size, api, correlation_id, prefix, records_size = target.read_start(view, at)
                found = targets.get(prefix)
            if found is None:
                if (found := self._find(view[at:end])) is None:
                    break
                size, api, correlation_id, _, records_size = found.read_start(view, at)
            target = found
            stop = at + _SIZE_FIELD + size
            if stop > end or size > max_frame or size < HEADER_SIZE or api != key_and_version:
                break
            if flexible:
                records = _flexible_records(view, at + target.prefix_end, stop)
            elif size - records_size == target.prefix_end:  # the records fill the rest of the frame
                records = view[stop - records_size : stop]
            else:
                break
            header = target.rules.try_fast_path(records, now_ms, version, budget)
            if header is None or (
                header[ATTRIBUTES] > CODEC_MASK  # transactional: no other flag passes the rules
                and not (
                    self._transactional_id and is_verified(target.partition, named_header(header))
                )
            ):
                break
            if not target.batches:
                if not self._may_write(target, header, period):
                    break
                self._to_append.append(target)
            target.batches.append((header, records))
            taken.append((target, correlation_id, header, view, at, stop))
            at = stop
            count += 1
        self._last = target
        if quotas is not None:
            self._taken_bytes += at - first - count * _SIZE_FIELD
        return at

    def _find(self, frame: memoryview) -> _Target | None:
        """Return the cached target partition of the request at the start of ``frame``, or None."""
        if self._name_length_at >= len(frame):
            return None
        prefix_end = self._prefix_ends.get(frame[self._name_length_at], 0)
        target = self._targets.get(frame[_PREFIX_AT:prefix_end].tobytes())
        return target if target is not None and len(frame) > target.shortest else None

    def _may_write(self, target: _Target, header: HeaderFields, period: int) -> bool:
        """Return whether this batch and the partition's next ones need nothing of the normal path.

        One check is enough for all requests that the next :meth:`run` appends, because none of
        these conditions can change before then, and a producer's later batches continue this one.
        """
        authorizer, partition = self._broker.authorizer, target.partition
        connection = self._connection
        may_overtake = refusals.applies(connection, partition)
        if may_overtake and refusals.needs_check(connection, partition, header, self._now()):
            return False
        if partition.log.config is not target.config:
            return False  # the normal path applies the new config, and then calls add()
        if partition.log.tail_cached_in != period and cold_tail(partition.log, period):
            return False
        return authorizer is None or may_still_write(
            authorizer, connection, partition.topic, self._transactional_id
        )

    def run(self) -> None:
        """Append the requests that :meth:`take` has accepted, and respond to them in order.

        A request whose append fails is passed to the regular Produce handler, and any exception
        from that handler propagates.
        """
        for target in self._to_append:
            self._append(target)
        self._to_append.clear()
        taken, self.taken = self.taken, []
        connection, acks, counter = self._connection, self._acks, self._counter
        if (quotas := self._broker.quotas) is not None:
            quotas.record_fast_path(connection, self._taken_bytes, self._started)
        connection.lane = lanes.PRODUCE
        counter.count += len(taken)
        responses: list[bytes] = []
        for target, correlation_id, header, view, start, stop in taken:
            base_offset = target.next_offset
            if target.acknowledged:
                target.next_offset = base_offset + header[RECORDS_COUNT]
                if acks != NO_ACKS:
                    log_start = target.log_start
                    responses.append(target.response.frame(correlation_id, base_offset, log_start))
                continue
            if responses:
                connection.enqueue(b"".join(responses))
                responses.clear()
            if base_offset != _FAILED:
                target.next_offset = base_offset + header[RECORDS_COUNT]
                connection.enqueue(self._delay(target, correlation_id, base_offset, header))
            else:
                counter.count -= 1  # the dispatcher counts it
                connection.enqueue(
                    connection.service.serve(connection, view[start + _SIZE_FIELD : stop])
                )
        if responses:
            connection.enqueue(b"".join(responses))
        if counter.count >= counter.due:
            if self._is_measured:
                counter.record_sample(self._measured_since, self._now())
            self._is_measured = counter.count >= counter.due

    def _append(self, target: _Target) -> None:
        """Append the batches collected for a partition (``target``) in one write.

        If the append fails, or one batch is a duplicate, nothing is stored. Each of the requests is
        then handled separately by the regular Produce handler.
        """
        partition, acks = target.partition, self._acks
        batches, target.batches = target.batches, []
        partition.log.writer = self._connection.address
        try:
            partition.require_leader()
            if len(batches) == 1:
                header, records = batches[0]
                info = self._broker.replicas.append_one(partition, header, records, acks)
            else:
                info = self._broker.replicas.append(partition, batches, acks)
        except KafkaError:
            pass
        else:
            target.next_offset, last, _, target.log_start, _, is_duplicate = info
            if not is_duplicate:
                target.info, target.waiting = info, []
                target.acknowledged = acks == NO_ACKS or partition.acknowledged(acks, last + 1)
                return
        target.next_offset, target.acknowledged = _FAILED, False
        self._taken_bytes -= sum(  # the dispatcher charges these requests
            stop - start - _SIZE_FIELD for each, *_, start, stop in self.taken if each is target
        )
        for (base_offset, _, leader_epoch, *_), records in batches:
            stamp(records, 0, base_offset, leader_epoch)  # the log has overwritten them

    def _delay(
        self, target: _Target, correlation_id: int, base_offset: int, header: HeaderFields
    ) -> Pending:
        """Return a pending response for a request that is appended but not acknowledged yet.

        Requests that were appended together share one delayed operation.
        """
        connection, waiting = self._connection, target.waiting
        pending = Pending()
        pending.request = Request(
            PRODUCE, self._version, correlation_id, connection.client_id, NO_RECORDS, connection
        )
        pending.request.throttle = THROTTLE_EXEMPT
        if waiting:
            pending.since = waiting[0][0].since
        else:
            partition = target.partition
            write = Write(partition.topic, partition.index, NO_RECORDS)
            write.partition, write.info = partition, target.info
            complete = partial(self._complete, waiting, write, target.response)
            delayed = DelayedProduce(self._acks, (write,), complete)
            park(self._broker.purgatory, delayed, (partition,), self._timeout_ms, pending)
        waiting.append((pending, base_offset, header))
        self._counter.waited += 1
        return pending

    def _complete(self, waiting: _Waiting, write: Write, template: _ResponseTemplate) -> None:
        assert write.info is not None
        _, _, _, log_start, _, _ = write.info
        for pending, base_offset, header in waiting:
            if write.error is None:
                frame = template.frame(0, base_offset, log_start)
                pending.complete(frame[template.header_size :])
            else:
                refusals.note_unacknowledged(self._connection, write.partition, header, self._now())
                topics = _topics_of(write.partition)
                pending.complete(build_response(self._broker, pending.request, topics, (write,)))
        waiting.clear()


def _topics_of(partition: Partition) -> list[TopicProduceData]:
    """Return the topic list of a request for one partition, with empty records."""
    data = PartitionProduceData(index=partition.index, records=b"")
    return [
        TopicProduceData(name=partition.topic, topic_id=partition.topic_id, partition_data=[data])
    ]


def enable(
    broker: ProduceServices, request: Request, body: ProduceRequest, writes: Sequence[Write]
) -> None:
    """Enable the fast path for later repeats of this accepted request, if the request qualifies."""
    connection, version = request.connection, request.version
    if (
        len(writes) != 1
        or writes[0].error is not None
        or not writes[0].partition.append_rules.stores_as_sent
        or version < FIRST_VERSION
        or not connection.allows_fast_path
    ):
        return
    path = connection.fast_path
    if not isinstance(path, ProduceFastPath) or not path.matches(version, body):
        path = connection.fast_path = ProduceFastPath(broker, connection, version, body)
    path.add(writes[0].partition)
