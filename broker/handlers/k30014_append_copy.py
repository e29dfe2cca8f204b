"""AppendCopy (private API): append copied batches at their own offsets, for ``kavka copy``.

The batches must continue the log without a gap, because log recovery takes a gap between segments
for lost data. The client extends batches over unused offsets. No batch may have a producer id,
which would belong to another cluster, so a copied commit marker ends no transaction.

The topic's rules for new records (size, timestamps, codec, keys) do not apply, since the source has
already accepted these. That is why the API needs Alter on the cluster besides Write on the topic.
The response waits for replication, as with ``acks=all``. After an error, some of the batches may
have been appended.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit_each, source_of
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, require, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30014_append_copy import (
    OFFSETS_MAX,
    AppendCopyRequest,
    AppendCopyResponse,
)
from kavka.protocol.records.batch import (
    CONTROL_MASK,
    NO_PRODUCER_ID,
    TRANSACTIONAL_MASK,
    BatchHeader,
    crc_ok,
    iter_batches,
    read_header,
)
from kavka.protocol.records.compression import ZSTD
from kavka.protocol.records.control import ControlType, read_end_txn_marker
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.replication.partitions.partition import ACKS_ALL, Partition
from kavka.storage.log.segment_limits import append_span_ms

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

# One append is one step of work, and gets one entry in the segment's indexes.
_STEP_BATCHES: Final = 64
_STEP_BYTES: Final = 256 << 10
_AUDIT_SECONDS: Final = 3600
_MARKER: Final = CONTROL_MASK | TRANSACTIONAL_MASK


def handle(
    broker: "Broker", request: "Request", body: AppendCopyRequest
) -> SlicedWork[AppendCopyResponse | Pending]:
    require_cluster(broker, request, Operation.ALTER)
    if not body.topic:
        return AppendCopyResponse(accepts_markers=True)
    require(broker, request, Operation.WRITE, Resource.TOPIC, body.topic)
    if body.log_start_offset > 0:
        require(broker, request, Operation.DELETE, Resource.TOPIC, body.topic)
    if body.topic in INTERNAL_TOPICS:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
    partition = broker.replicas.partition(body.topic, body.partition)
    try:
        yield from _append(broker, request, partition, body)
    except KafkaError as error:
        _audit(broker, request, partition, error.code)
        return AppendCopyResponse(error_code=error.code, error_message=error.message)
    _audit(broker, request, partition, ErrorCode.NONE)
    end = partition.log.log_end_offset
    if partition.acknowledged(ACKS_ALL, end):
        return AppendCopyResponse()
    pending = Pending()
    broker.replicas.when_replicated(
        body.topic,
        body.partition,
        end,
        max(body.timeout_ms, 0),
        lambda code: pending.complete(AppendCopyResponse(error_code=code)),
    )
    return pending


def error_response(code: ErrorCode, body: AppendCopyRequest) -> AppendCopyResponse:
    return AppendCopyResponse(error_code=code)


def _append(
    broker: "Broker", request: "Request", partition: Partition, body: AppendCopyRequest
) -> SlicedWork[None]:
    data = memoryview(bytearray(body.records or b""))  # the receive buffer is reused after a yield
    log, led_since, offset = partition.log, partition.led_since, body.expected_offset

    def require_unchanged() -> None:
        partition.require_leader()
        partition.require_online()
        if (
            body.topic_id not in (partition.topic_id, ZERO_UUID)
            or partition.led_since != led_since
            or partition.log.log_end_offset != offset
        ):
            raise KafkaError(ErrorCode.INVALID_UPDATE_VERSION, "The partition has changed")

    require_unchanged()
    if log.increment_log_start_offset(body.log_start_offset):
        broker.purgatory.notify(partition)
        audit_each(request, "DeleteRecords", [(f"Topic:{log.topic_partition}", ErrorCode.NONE)])
    step_bytes = min(_STEP_BYTES, log.config.segment_bytes)
    for batches in _steps(data, offset, step_bytes, append_span_ms(log.config)):
        counted = partition.traffic.messages_in  # the append would count unused offsets too
        offset = broker.replicas.append(partition, batches, ACKS_ALL).last_offset + 1
        partition.traffic.messages_in = counted + sum(
            each.records_count for each, _ in batches if not each.is_control
        )
        yield
        require_unchanged()


def _steps(
    data: memoryview, first: int, step_bytes: int, step_ms: int
) -> Iterator[list[tuple[BatchHeader, memoryview]]]:
    """Validate batches that must start at offset ``first``, and yield a few at a time."""
    step: list[tuple[BatchHeader, memoryview]] = []
    offset, step_start, end = first, 0, 0
    step_end_ms = 0
    for pos, size, magic in iter_batches(data):
        if magic != 2 or not crc_ok(data, pos, size):
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"The batch at offset {offset} is corrupt")
        header = read_header(data, pos)
        if (
            header.base_offset != offset
            or not offset < header.next_offset <= first + OFFSETS_MAX
            or not 0 <= header.records_count <= header.last_offset_delta + 1
            or header.producer_id != NO_PRODUCER_ID
            or (header.attributes & _MARKER and not _is_commit_marker(data, pos, header))
            or header.codec > ZSTD
        ):
            raise KafkaError(ErrorCode.INVALID_RECORD, f"The batch at offset {offset} is invalid")
        offset, end = header.next_offset, pos + size
        is_full = end - step_start > step_bytes or len(step) == _STEP_BATCHES
        if step and (is_full or header.max_timestamp > step_end_ms):
            yield step
            step, step_start = [], pos
        if not step:
            step_end_ms = header.max_timestamp + step_ms
        step.append((header, data[pos:end]))
    if end != len(data):
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, "The last batch is incomplete")
    if step:
        yield step


def _is_commit_marker(data: memoryview, pos: int, header: BatchHeader) -> bool:
    if header.attributes != _MARKER or header.records_count != 1:
        return False
    marker = read_end_txn_marker(data, pos, header)
    return marker is not None and marker.type is ControlType.COMMIT


def _audit(broker: "Broker", request: "Request", partition: Partition, code: ErrorCode) -> None:
    """Write an audit line, but only one an hour while a connection repeats the same outcome."""
    connection = request.connection
    event = id(connection), source_of(connection), code, broker.clock.monotonic() // _AUDIT_SECONDS
    if event != partition.audited_copy:
        partition.audited_copy = event
        audit_each(request, "AppendCopy", [(f"Topic:{partition.topic_partition}", code)])
