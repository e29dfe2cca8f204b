"""Removal of records from a batch without re-encoding the retained ones.

Compaction needs only a record's key, its offset and whether it has a value. Records in a v2 batch
store offsets and timestamps as deltas from the batch header, whose base values do not change.
Retained records are therefore copied byte for byte, which is lossless and ten times as fast as
re-encoding. The header's first timestamp is then only a base for the deltas, and may match no
record.

The exception is a batch that gets a delete horizon (KIP-534). The horizon replaces the first
timestamp, so each record's timestamp delta is re-encoded.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    DELETE_HORIZON_MASK,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_MASK,
    BatchHeader,
    assemble_batch,
    build_batch,
    records_payload,
)
from kavka.protocol.records.crc import Buffer
from kavka.protocol.records.record import INT64_MAX, INT64_MIN, long_varint, put_varint, wrap_int64

Keep = Callable[[int, bytes | None, bool], bool]
"""A predicate that decides whether to keep a record, called as ``keep(offset, key, has_value)``."""

_NOTHING: Final = b""
_NO_VALUE: Final = 1  # the varint of size -1
_SIGNED: Final = [(raw >> 1) ^ -(raw & 1) for raw in range(1 << 14)]  # varints of one or two bytes


class FilteredBatch(NamedTuple):
    """A batch after filtering."""

    data: Buffer  # empty if no record was retained
    records: int
    last_offset: int
    max_timestamp: int


RecordSpan = tuple[int, int, int, int, bytes | None, bool]
"""The location and key of one record: (start, end, offset, timestamp delta, key, has value).

Start and end are positions in the decompressed payload. This is a plain tuple for speed, since a
log may have ten million records.
"""


def spans(payload: bytes, header: BatchHeader) -> Iterator[RecordSpan]:
    """Yield the location and key of each record in ``payload``, the records of a v2 batch.

    Record values and headers are not decoded. Short varints are decoded inline, because this loop
    runs for every record. Raises KafkaError INVALID_RECORD for a malformed record.
    """
    base_offset, size = header.base_offset, len(payload)
    end = 0
    try:
        for _ in range(header.records_count):
            start = end
            if (raw := payload[start]) < 0x80:
                length, at = _SIGNED[raw], start + 1
            elif (high := payload[start + 1]) < 0x80:
                length, at = _SIGNED[raw + (high - 1) * 0x80], start + 2
            else:
                length, at = _long_signed(payload, start, 5)
            end = at + length
            if length < 0 or end > size:
                raise _invalid("a record does not fit into its batch")
            if (raw := payload[at + 1]) < 0x80:  # after the attributes
                time_delta, at = _SIGNED[raw], at + 2
            elif (high := payload[at + 2]) < 0x80:
                time_delta, at = _SIGNED[raw + (high - 1) * 0x80], at + 3
            else:
                time_delta, at = _long_signed(payload, at + 1, 10)
            if (raw := payload[at]) < 0x80:
                offset_delta, at = _SIGNED[raw], at + 1
            elif (high := payload[at + 1]) < 0x80:
                offset_delta, at = _SIGNED[raw + (high - 1) * 0x80], at + 2
            else:
                offset_delta, at = _long_signed(payload, at, 5)
            if (raw := payload[at]) < 0x80:
                length, at = _SIGNED[raw], at + 1
            else:
                length, at = _long_signed(payload, at, 5)
            if length >= 0:
                value_at = at + length
                key = payload[at:value_at]
            elif length == -1:
                key, value_at = None, at
            else:
                raise _invalid("a key has a negative size")
            if value_at >= end:
                raise _invalid("a key extends past the end of its record")
            has_value = payload[value_at] != _NO_VALUE
            yield start, end, base_offset + offset_delta, time_delta, key, has_value
    except IndexError:
        raise _invalid("a record ends too early") from None
    if end != size:
        raise _invalid("bytes are left after a batch's last record")


def _long_signed(payload: bytes, at: int, max_bytes: int) -> tuple[int, int]:
    """Return the value of the multi-byte varint at ``at``, and the position after it."""
    raw, at = long_varint(payload, at + 1, payload[at], max_bytes)
    return (raw >> 1) ^ -(raw & 1), at


def filter_batch(
    data: Buffer, position: int, header: BatchHeader, keep: Keep, horizon: int | None = None
) -> FilteredBatch:
    """Return the v2 batch at ``position`` with only the records that ``keep`` accepts.

    ``horizon`` is stored as the batch's delete horizon (KIP-534) if the batch keeps a tombstone or
    a transaction marker and has no delete horizon yet. The base offset, last offset, sequences,
    epochs and codec are preserved. Raises KafkaError CORRUPT_MESSAGE or INVALID_RECORD if the batch
    cannot be decoded.
    """
    payload = records_payload(data, position, header, DECOMPRESSED_BATCH_BYTES_MAX)
    kept = [
        (start, end, header.first_timestamp + delta, has_value)
        for start, end, offset, delta, key, has_value in spans(payload, header)
        if keep(offset, key, has_value)
    ]
    last_offset, max_timestamp = header.last_offset, header.max_timestamp
    if not kept:
        return FilteredBatch(_NOTHING, 0, last_offset, max_timestamp)
    attributes, first_timestamp = header.attributes, header.first_timestamp
    if (
        horizon is not None
        and header.delete_horizon is None
        and (header.is_control or not all(has_value for _, _, _, has_value in kept))
    ):
        attributes, first_timestamp = attributes | DELETE_HORIZON_MASK, horizon
    elif len(kept) == header.records_count:
        whole = memoryview(data)[position : position + header.size]
        return FilteredBatch(whole, len(kept), last_offset, max_timestamp)
    if not header.attributes & TIMESTAMP_TYPE_MASK:
        times = [t if INT64_MIN <= t <= INT64_MAX else wrap_int64(t) for _, _, t, _ in kept]
        max_timestamp = max(NO_TIMESTAMP, *times)
    body: Buffer
    if first_timestamp == header.first_timestamp:
        body = b"".join([payload[start:end] for start, end, _, _ in kept])
    else:
        body = bytearray()
        for start, end, timestamp, _ in kept:
            _copy_with_delta(body, payload, start, end, wrap_int64(timestamp - first_timestamp))
    if header.codec:
        from kavka.protocol.records.compression import compress

        body = compress(header.codec, body)
    batch = assemble_batch(
        body,
        base_offset=header.base_offset,
        attributes=attributes,
        last_offset_delta=header.last_offset_delta,
        first_timestamp=first_timestamp,
        max_timestamp=max_timestamp,
        records_count=len(kept),
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        leader_epoch=header.leader_epoch,
    )
    return FilteredBatch(batch, len(kept), last_offset, max_timestamp)


def _copy_with_delta(out: bytearray, payload: bytes, start: int, end: int, delta: int) -> None:
    """Append the record in ``payload[start:end]`` to ``out``, with timestamp delta ``delta``."""
    at = start
    while payload[at] >= 0x80:  # the record's length
        at += 1
    front = bytearray(payload[at + 1 : at + 2])  # its attributes
    put_varint(front, delta)
    at += 2
    while payload[at] >= 0x80:  # its old delta
        at += 1
    rest = payload[at + 1 : end]
    put_varint(out, len(front) + len(rest))
    out += front
    out += rest


def emptied_batch(header: BatchHeader) -> bytes:
    """Return an empty batch that stands in for the batch with ``header``.

    The empty batch keeps the producer's last sequence number in the log.
    """
    return build_batch(
        (),
        base_offset=header.base_offset,
        timestamp_type=header.timestamp_type,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        leader_epoch=header.leader_epoch,
        transactional=header.is_transactional,
        control=header.is_control,
        last_offset=header.last_offset,
        max_timestamp=header.max_timestamp,
    )


def filter_message_set(
    data: Buffer, position: int, size: int, magic: int, keep: Keep
) -> FilteredBatch:
    """Return a v0 or v1 message set entry with only the messages that ``keep`` accepts.

    These old formats can occur in a log that was copied from Kafka. As in Kafka, a compressed
    wrapper message gets the offset of its last retained message.
    """
    from kavka.protocol.records import legacy

    entry = legacy.read_message(data, position, size)
    records = [*legacy.read_records(data, position, size, magic, DECOMPRESSED_BATCH_BYTES_MAX)]
    kept = [each for each in records if keep(each.offset, each.key, each.value is not None)]
    if not kept:
        return FilteredBatch(_NOTHING, 0, entry.offset, entry.timestamp)
    if len(kept) == len(records):
        whole = memoryview(data)[position : position + size]
        return FilteredBatch(whole, len(kept), entry.offset, entry.timestamp)
    rebuilt = legacy.build_message_set(
        kept, magic, codec=entry.codec, timestamp_type=entry.timestamp_type
    )
    max_timestamp = max(each.timestamp for each in kept)
    return FilteredBatch(rebuilt, len(kept), kept[-1].offset, max_timestamp)


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_RECORD, message)
