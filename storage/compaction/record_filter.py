"""Removal of records from a batch without re-encoding the retained ones.

Compaction needs only a record's key, its offset and whether it has a value. Records in a v2 batch
store offsets and timestamps as deltas from the batch header, whose base values do not change.
Retained records are therefore copied byte for byte, which is lossless and ten times as fast as
re-encoding. The header's first timestamp is then only a base for the deltas, and may match no
record.

The exception is a batch that gets a delete horizon (KIP-534). The horizon replaces the first
timestamp, so each record's timestamp delta is re-encoded.
"""

from collections.abc import Callable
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
)
from kavka.protocol.records.crc import Buffer
from kavka.protocol.records.record import INT64_MAX, INT64_MIN, long_varint, put_varint, wrap_int64

Keep = Callable[[int, bytes | None, bool], bool]
"""A predicate that decides whether to keep a record, called as ``keep(offset, key, has_value)``."""

# A record's *mark* says what becomes of it.
STAYS: Final = 0
GOES: Final = 1
TOMBSTONE: Final = 2  # stays, and needs a delete horizon

_NOTHING: Final = b""
_NO_VALUE: Final = 1  # the varint of size -1
# Table lookups decode varints of one byte, and of two as [second][first], faster than arithmetic.
_SIGNED: Final = [(raw >> 1) ^ -(raw & 1) for raw in range(1 << 14)]
_SIGNED_PAIR: Final = [_SIGNED[start : start + 0x80] * 2 for start in range(0, 1 << 14, 0x80)]


class FilteredBatch(NamedTuple):
    """A batch after filtering."""

    data: Buffer  # empty if no record was retained
    records: int
    last_offset: int
    max_timestamp: int


BatchKeys = tuple[list[bytes | None], list[int], dict[int, bool]]
"""The keys of a batch's records, without an object per record: (keys, offset deltas, nulls).

``nulls`` maps the index of each record with a null key or value to whether it has a value.
"""


def scan_keys(payload: bytes, count: int) -> BatchKeys:
    """Return the keys of the ``count`` records in ``payload``, the records of a v2 batch.

    Timestamps, values and headers are not decoded. Short varints are decoded inline, because this
    loop runs for every record. Raises KafkaError INVALID_RECORD for a malformed record.
    """
    found: BatchKeys = ([], [], {})
    keys, deltas, nulls = found
    end = 0
    try:
        for _ in range(count):
            if (raw := payload[end]) < 0x80:
                length, at = _SIGNED[raw], end + 1
            elif (high := payload[end + 1]) < 0x80:
                length, at = _SIGNED_PAIR[high][raw], end + 2
            else:
                length, at = _long_signed(payload, end, 5)
            end = at + length
            if payload[at + 1] < 0x80:  # the timestamp delta, after the attributes
                at += 2
            elif payload[at + 2] < 0x80:
                at += 3
            else:
                _, at = _long_signed(payload, at + 1, 10)
            if (raw := payload[at]) < 0x80:
                delta, at = _SIGNED[raw], at + 1
            elif (high := payload[at + 1]) < 0x80:
                delta, at = _SIGNED_PAIR[high][raw], at + 2
            else:
                delta, at = _long_signed(payload, at, 5)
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
            if value_at >= end:  # also if the record's length is negative
                raise _invalid("a key extends past the end of its record")
            if payload[value_at] == _NO_VALUE or key is None:
                nulls[len(keys)] = payload[value_at] != _NO_VALUE
            keys.append(key)
            deltas.append(delta)
    except IndexError:
        raise _invalid("a record ends too early") from None
    if end != len(payload):
        raise _invalid("a batch's last record does not end with the batch")
    return found


def _retained(payload: bytes, marks: bytes) -> tuple[list[bytes], list[int]]:
    """Return the encoded records that stay, and their timestamp deltas. Skips the others."""
    records, deltas, end = [], [], 0
    for mark in marks:
        start = end
        if (raw := payload[start]) < 0x80:
            length, at = _SIGNED[raw], start + 1
        elif (high := payload[start + 1]) < 0x80:
            length, at = _SIGNED_PAIR[high][raw], start + 2
        else:
            length, at = _long_signed(payload, start, 5)
        end = at + length
        if mark != GOES:
            records.append(payload[start:end])
            if (raw := payload[at + 1]) < 0x80:
                deltas.append(_SIGNED[raw])
            elif (high := payload[at + 2]) < 0x80:
                deltas.append(_SIGNED_PAIR[high][raw])
            else:
                deltas.append(_long_signed(payload, at + 1, 10)[0])
    return records, deltas


def _long_signed(payload: bytes, at: int, max_bytes: int) -> tuple[int, int]:
    """Return the value of the multi-byte varint at ``at``, and the position after it."""
    raw, at = long_varint(payload, at + 1, payload[at], max_bytes)
    return (raw >> 1) ^ -(raw & 1), at


def filter_batch(
    batch: Buffer, header: BatchHeader, payload: bytes, marks: bytes, horizon: int | None = None
) -> FilteredBatch:
    """Return a v2 batch without the records whose mark is ``GOES``.

    ``payload`` is the batch's decompressed records, which :func:`scan_keys` must have accepted.
    ``horizon`` is stored as the batch's delete horizon (KIP-534) if the batch keeps a tombstone or
    a transaction marker and has no delete horizon yet. The base offset, last offset, sequences,
    epochs and codec are preserved.
    """
    last_offset, max_timestamp = header.last_offset, header.max_timestamp
    count = len(marks) - marks.count(GOES)
    if not count:
        return FilteredBatch(_NOTHING, 0, last_offset, max_timestamp)
    attributes, first_timestamp = header.attributes, header.first_timestamp
    if (
        horizon is not None
        and header.delete_horizon is None
        and (header.is_control or TOMBSTONE in marks)
    ):
        attributes, first_timestamp = attributes | DELETE_HORIZON_MASK, horizon
    elif count == header.records_count:
        return FilteredBatch(batch, count, last_offset, max_timestamp)
    records, deltas = _retained(payload, marks)
    times = [header.first_timestamp + delta for delta in deltas]
    if min(times) < INT64_MIN or max(times) > INT64_MAX:
        times = [*map(wrap_int64, times)]
    if not header.attributes & TIMESTAMP_TYPE_MASK:
        max_timestamp = max(NO_TIMESTAMP, *times)
    body: Buffer
    if first_timestamp == header.first_timestamp:
        body = b"".join(records)
    else:
        body = bytearray()
        for record, timestamp in zip(records, times, strict=True):
            _copy_with_delta(body, record, wrap_int64(timestamp - first_timestamp))
    if header.codec:
        from kavka.protocol.records.compression import compress

        body = compress(header.codec, body)
    rebuilt = assemble_batch(
        body,
        base_offset=header.base_offset,
        attributes=attributes,
        last_offset_delta=header.last_offset_delta,
        first_timestamp=first_timestamp,
        max_timestamp=max_timestamp,
        records_count=count,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        leader_epoch=header.leader_epoch,
    )
    return FilteredBatch(rebuilt, count, last_offset, max_timestamp)


def _copy_with_delta(out: bytearray, record: bytes, delta: int) -> None:
    """Append the encoded ``record`` to ``out``, with timestamp delta ``delta``."""
    at = 0
    while record[at] >= 0x80:  # the record's length
        at += 1
    front = bytearray(record[at + 1 : at + 2])  # its attributes
    put_varint(front, delta)
    at += 2
    while record[at] >= 0x80:  # its old delta
        at += 1
    rest = record[at + 1 :]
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
