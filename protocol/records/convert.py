"""Up-conversion and down-conversion between message formats, and recompression.

These functions are stateless and slow, so callers run them off the event loop, or with a
:class:`Budget`. If they raise OverBudget, their input is unchanged.
"""

from collections.abc import Iterable, Iterator

from kavka.config.limits import CONVERTED_RECORDS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import batch as v2
from kavka.protocol.records.append_rules import AppendRules
from kavka.protocol.records.batch import (
    LOG_APPEND_TIME,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    BatchHeader,
    iter_batches,
    read_header,
)
from kavka.protocol.records.budget import REBUILT_BYTE_COST, Budget
from kavka.protocol.records.compression import ZSTD, compress
from kavka.protocol.records.crc import Buffer
from kavka.protocol.records.legacy import (
    as_record,
    build_message_set,
    expand,
    read_message,
    read_records,
)
from kavka.protocol.records.record import MIN_RECORD_SIZE, Record
from kavka.protocol.records.record_checks import (
    RecordChecks,
    RecordFacts,
    invalid,
    too_large,
    too_many_records,
)


def _assemble(compressed: bytes, header: BatchHeader, codec: int) -> bytes:
    return v2.assemble_batch(
        compressed,
        base_offset=header.base_offset,
        attributes=header.attributes & TRANSACTIONAL_MASK | codec,
        last_offset_delta=header.last_offset_delta,
        first_timestamp=header.first_timestamp,
        max_timestamp=header.max_timestamp,
        records_count=header.records_count,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        leader_epoch=header.leader_epoch,
    )


def _outer_codec(buf: Buffer) -> int:
    """Return the codec of the last compressed batch or message in ``buf``, or 0 if there is none.

    When Kafka converts several batches or messages together, it compresses the whole result with
    this codec.
    """
    codec = 0
    for pos, size, magic in iter_batches(buf):
        outer = read_header(buf, pos) if magic == 2 else read_message(buf, pos, size)
        codec = outer.codec or codec
    return codec


def _all_records(buf: Buffer, limit: int) -> Iterator[Record]:
    """Yield the records of all batches and legacy messages in ``buf``.

    ``limit`` is the maximum total size after decompression.
    """
    count = 0
    for pos, size, magic in iter_batches(buf):
        for record in read_records(buf, pos, size, magic, limit):
            count += 1
            if count > CONVERTED_RECORDS_MAX:
                raise too_many_records()
            limit -= MIN_RECORD_SIZE + len(record.key or b"") + len(record.value or b"")
            if limit < 0:
                raise KafkaError(
                    ErrorCode.CORRUPT_MESSAGE, "the decompressed message sets are too large"
                )
            yield record


def _renumbered(records: Iterable[Record], timestamp: int | None = None) -> Iterator[Record]:
    """Yield the records with offsets 0, 1, 2… and with ``timestamp``, if one is given."""
    for offset, record in enumerate(records):
        if timestamp is None:
            yield record._replace(offset=offset)
        else:
            yield record._replace(offset=offset, timestamp=timestamp)


def _one_batch(
    records: Iterable[Record], codec: int, timestamp_type: int, now_ms: int, level: int | None
) -> bytes:
    return v2.build_batch(
        _renumbered(records, now_ms if timestamp_type == LOG_APPEND_TIME else None),
        base_offset=0,
        codec=codec,
        timestamp_type=timestamp_type,
        level=level,
    )


def rebuild_batch(
    header: BatchHeader,
    payload: bytes,
    facts: RecordFacts,
    codec: int,
    rules: AppendRules,
    budget: Budget,
) -> tuple[BatchHeader, memoryview]:
    """Build a batch with ``codec`` and offsets 0, 1, 2… from a produced batch's checked records.

    Raises KafkaError MESSAGE_TOO_LARGE if the new batch exceeds the topic's limit.
    """
    if facts.sequential:
        rebuilt = _assemble(compress(codec, payload, rules.level, 2, budget), header, codec)
    else:
        budget.require_unlimited()
        create_time = header._replace(attributes=header.attributes & ~TIMESTAMP_TYPE_MASK)
        rebuilt = v2.build_batch(
            _renumbered(v2.parse_records(payload, create_time)),
            base_offset=0,
            codec=codec,
            level=rules.level,
            producer_id=header.producer_id,
            producer_epoch=header.producer_epoch,
            base_sequence=header.base_sequence,
            transactional=header.is_transactional,
        )
    return _writable(rebuilt, rules)


def _writable(rebuilt: bytes, rules: AppendRules) -> tuple[BatchHeader, memoryview]:
    if len(rebuilt) > rules.max_message_bytes:
        raise too_large(len(rebuilt), rules)
    return read_header(rebuilt), memoryview(bytearray(rebuilt))


def _checked(records: Iterable[Record], checks: RecordChecks) -> Iterator[Record]:
    for index, record in enumerate(records):
        checks.check(index, record.timestamp, record.key is not None)
        yield record
    checks.finish()


def up_convert(
    data: memoryview,
    entries: list[tuple[int, int, int]],
    rules: AppendRules,
    now_ms: int,
    budget: Budget,
) -> tuple[BatchHeader, memoryview]:
    """Validate legacy message sets, and convert them and any batches among them into one batch.

    ``entries`` holds the position, size and magic of each message or batch in ``data``.
    """
    budget.spend(len(data) * REBUILT_BYTE_COST)
    for pos, size, magic in entries:
        if size > rules.max_message_bytes:
            raise too_large(size, rules)
        if magic == 2:
            if read_header(data, pos).has_producer_id:
                raise invalid("an idempotent batch was sent among message sets")
        elif read_message(data, pos, size).timestamp_type == LOG_APPEND_TIME:
            raise KafkaError(
                ErrorCode.INVALID_TIMESTAMP,
                "producers should not set the timestamp type to LogAppendTime",
            )
    sent_codec = _outer_codec(data)
    if sent_codec or rules.codec:
        budget.require_unlimited()
    rebuilt = _one_batch(
        _checked(_all_records(data, rules.decompressed_limit), RecordChecks(rules, now_ms)),
        sent_codec if rules.codec is None else rules.codec,
        rules.timestamp_type,
        now_ms,
        rules.level,
    )
    return _writable(rebuilt, rules)


def down_convert(buf: Buffer, magic: int, fetch_offset: int, limit: int) -> bytes:
    """Down-convert complete batches to message format 0 or 1 for a fetch from ``fetch_offset``.

    Entries of format ``magic`` or older are left unchanged. Conversion drops control batches,
    record headers and (in format 0) timestamps, and preserves codecs and offsets. Uncompressed
    records below ``fetch_offset`` are omitted, which librdkafka relies on. If every record is
    dropped, the result is empty and the caller must continue with the following batches.

    ``limit`` bounds the decompressed size of each batch. Raises KafkaError
    UNSUPPORTED_COMPRESSION_TYPE for a zstd batch, which old clients cannot read, and propagates
    errors from decoding the records.
    """
    parts: list[Buffer] = []
    view = memoryview(buf)
    for pos, size, entry_magic in iter_batches(buf):
        if entry_magic <= magic:
            parts.append(view[pos : pos + size])
        elif entry_magic == 2:
            parts.append(_down_convert_batch(buf, pos, magic, fetch_offset, limit))
        else:
            parts.append(_down_convert_message(buf, pos, size, fetch_offset, limit))
    return b"".join(parts)


def _down_convert_batch(buf: Buffer, pos: int, magic: int, fetch_offset: int, limit: int) -> bytes:
    header = read_header(buf, pos)
    if header.is_control:
        return b""
    if header.records_count > CONVERTED_RECORDS_MAX:
        raise too_many_records()
    codec = header.codec
    if codec == ZSTD:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
            "batches compressed by zstd cannot be converted to message formats 0 and 1",
        )
    records = v2.iter_records(buf, pos, header, limit, with_headers=False)
    return build_message_set(
        records if codec else _from_offset(records, fetch_offset),
        magic,
        codec=codec,
        timestamp_type=header.timestamp_type,
    )


def _down_convert_message(buf: Buffer, pos: int, size: int, fetch_offset: int, limit: int) -> bytes:
    """Down-convert a message from format 1 to format 0."""
    message = read_message(buf, pos, size)
    records: Iterable[Record] = map(as_record, expand(message, limit))
    if message.codec == 0:
        records = _from_offset(records, fetch_offset)
    return build_message_set(records, 0, codec=message.codec)


def _from_offset(records: Iterable[Record], offset: int) -> Iterator[Record]:
    return (record for record in records if record.offset >= offset)
