"""The conversion of a source's batches into batches that depend on nothing outside their partition.

A copied batch has no producer id, transaction or leader epoch. The offsets of aborted, compacted or
deleted records belong to the batch that follows them, which may be a transaction marker. A fetch at
any offset thereby returns a record at or after it. Several clients need that: they repeat records,
crash or spin on an empty batch, and need a fetch for each unused offset at a batch's end.

The sequence number means nothing without a producer id, so it carries the batch's *origin*, a hash
of the source topic's identity. A partition's last batch thereby tells whether a copy of that topic
or someone else wrote last. This evidence is written, replicated and truncated with the records.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from struct import Struct
from typing import Final, NamedTuple

from kavka.client.consumer.batches import Batch, Fetched
from kavka.client.copy.model import CopyError
from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30014_append_copy import OFFSETS_MAX
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CONTROL_MASK,
    CRC_OFFSET,
    CRC_START,
    HEADER_FORMAT,
    MAGIC_OFFSET,
    NO_LEADER_EPOCH,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    BatchHeader,
    build_batch,
    crc_ok,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.records.crc import Buffer, crc32c
from kavka.protocol.records.record import Record

_ORIGIN_FLAG: Final = 1 << 30  # producers without an id send the sequence number -1 or 0
_HEADER: Final = Struct(f">{HEADER_FORMAT}")
_CRC: Final = Struct(">I")
_COMMIT: Final = b"\0\0\0\1", bytes(6)  # the key and the value of a commit marker

Parsed = tuple[BatchHeader, Buffer]


class Gaps(NamedTuple):
    """The facts that decide how unused offsets are covered."""

    is_compacted: bool = True  # otherwise a single unused offset was a marker
    accepts_markers: bool = True  # otherwise empty batches cover the offsets
    is_backup: bool = False  # no client reads it, so batches are extended only by a restore
    timestamp: int = NO_TIMESTAMP  # for markers that the source does not have


def origin_of(cluster_id: str, topic: str, topic_id: str | None) -> int:
    """Return a topic's origin. Copies store it, so the formula must not change."""
    identity = topic_id or f"{cluster_id}/{topic}"
    return _ORIGIN_FLAG | crc32c(identity.encode()) >> 3


def origin_in(header: BatchHeader) -> int | None:
    """Return the origin of a copied batch, or None for a producer's batch."""
    is_copied = header.producer_id == NO_PRODUCER_ID and header.base_sequence >= _ORIGIN_FLAG
    return header.base_sequence if is_copied else None


class Chunk:
    """Copied batches that cover the offsets from ``start`` up to ``stop``, for one append."""

    def __init__(self, start: int) -> None:
        self.start = self.stop = start
        self.data = bytearray()
        self.records = 0

    def add(self, header: BatchHeader, batch: Buffer, origin: int) -> None:
        """Add a batch, replacing its producer with ``origin``."""
        data, at = self.data, len(self.data)
        data += batch
        is_marker = header.attributes & CONTROL_MASK
        _HEADER.pack_into(
            data,
            at,
            header.base_offset,
            header.batch_length,
            NO_LEADER_EPOCH,
            header.magic,
            0,
            header.attributes if is_marker else header.attributes & ~TRANSACTIONAL_MASK,
            header.last_offset_delta,
            header.first_timestamp,
            header.max_timestamp,
            NO_PRODUCER_ID,
            NO_PRODUCER_EPOCH,
            origin,
            header.records_count,
        )
        _CRC.pack_into(data, at + CRC_OFFSET, crc32c(memoryview(data)[at + CRC_START :]))
        self.stop = header.next_offset
        self.records += 0 if is_marker else header.records_count


def with_markers(fetched: Fetched, start: int) -> list[Batch]:
    """Return the batches of a read from ``start``, and the transaction markers among them."""
    batches, data = list(fetched.batches), fetched.data
    if fetched.markers:
        for pos, size, magic in iter_batches(data):
            if magic == 2 and data[pos + CRC_START + 1] & CONTROL_MASK:
                header = read_header(data, pos)
                base, stop = header.base_offset, header.next_offset
                if start < stop <= fetched.next_offset:
                    batches.append(Batch(data, pos, size, magic, base, stop, base, stop))
        batches.sort(key=lambda each: each.pos)
    return batches


def cleaned_offset(fetched: Fetched, start: int, *, needs_proof: bool = False) -> int | None:
    """Return an offset that compaction may have reached, if a read from ``start`` shows it.

    Copied batches and compressed legacy messages can look compacted, but prove nothing.
    """
    found = None
    for pos, _, magic in iter_batches(fetched.data):
        base = int.from_bytes(fetched.data[pos : pos + 8])
        stop, count = base + 1, 1
        if magic == 2:
            header = read_header(fetched.data, pos)
            stop, count = header.next_offset, header.records_count
            if header.is_control or (needs_proof and origin_in(header)):
                count = stop - base
        elif needs_proof and fetched.data[pos + MAGIC_OFFSET + 1] & CODEC_MASK:
            start = base
        if count < stop - min(start, base):
            found = min(base, fetched.next_offset)
        start = stop
    return found


def convert(
    batches: Iterable[Batch], start: int, stop: int, origin: int, gaps: Gaps | None = None
) -> Iterator[Chunk]:
    """Yield chunks that hold ``batches`` and cover the offsets ``start`` to at least ``stop``."""
    return chunks(filter(None, map(trimmed, batches)), start, stop, origin, gaps or Gaps())


def chunks(
    batches: Iterable[Parsed], start: int, stop: int, origin: int, gaps: Gaps
) -> Iterator[Chunk]:
    """Do what :func:`convert` does, for whole batches of format 2."""
    chunk = Chunk(start)
    for header, batch in _without_gaps(batches, start, stop, gaps):
        if chunk.data and header.next_offset - chunk.start > OFFSETS_MAX:
            yield chunk
            chunk = Chunk(chunk.stop)
        chunk.add(header, batch, origin)
    if chunk.data:
        yield chunk


def _without_gaps(
    batches: Iterable[Parsed], offset: int, stop: int, gaps: Gaps
) -> Iterator[Parsed]:
    # Adjacent markers become one. Its timestamp may be all that keeps a segment from expiring.
    marked, timestamp = offset, gaps.timestamp
    for found in batches:
        header = found[0]
        if header.attributes & CONTROL_MASK:
            marked, timestamp = header.next_offset, header.max_timestamp
            continue
        if marked > offset:
            yield from _markers(offset, marked, timestamp, gaps)
            offset = marked
        if header.base_offset > offset:
            yield from _after_gap(offset, *found, gaps)
        else:
            yield found
        offset = header.next_offset
    yield from _markers(offset, max(marked, stop), timestamp, gaps)


def _after_gap(start: int, header: BatchHeader, batch: Buffer, gaps: Gaps) -> list[Parsed]:
    """Extend a batch back to ``start``. A marker is cheaper, but kafka-go would deliver it."""
    was_marker = header.base_offset == start + 1 and not gaps.is_compacted
    if gaps.is_backup:
        gaps = gaps._replace(accepts_markers=False)
    elif not was_marker and header.next_offset - start <= OFFSETS_MAX:
        with suppress(KafkaError):  # a batch that cannot be decoded is still copied
            records = iter_records(batch, 0, header, DECOMPRESSED_BATCH_BYTES_MAX)
            return [rebuilt(header, records, start, header.last_offset)]
    return [*_markers(start, header.base_offset, gaps.timestamp, gaps), (header, batch)]


def _markers(start: int, stop: int, timestamp: int, gaps: Gaps) -> Iterator[Parsed]:
    for base in range(start, stop, OFFSETS_MAX):
        last = min(base + OFFSETS_MAX, stop) - 1
        if gaps.accepts_markers:
            record = Record(last, timestamp, *_COMMIT)
            batch = build_batch([record], base_offset=base, transactional=True, control=True)
        else:
            batch = build_batch((), base_offset=base, last_offset=last, max_timestamp=timestamp)
        yield read_header(batch), batch


def rebuilt(
    header: BatchHeader, records: Iterable[Record], base_offset: int, last_offset: int
) -> Parsed:
    """Return a batch like that of ``header``, with other records or offsets."""
    batch = build_batch(
        records,
        base_offset=base_offset,
        codec=header.codec,
        timestamp_type=header.timestamp_type,
        last_offset=last_offset,
        delete_horizon=header.delete_horizon,
    )
    return read_header(batch), batch


def trimmed(batch: Batch) -> Parsed | None:
    """Return the wanted records as a batch of format 2, or None if there are none.

    Records are decoded only if the batch has an older format, or is wanted only in part.
    """
    data, pos = batch.data, batch.pos
    if batch.magic < 2:
        attributes = data[pos + MAGIC_OFFSET + 1]
    else:
        if not crc_ok(data, pos, batch.size):  # the copy's new checksum would hide the damage
            raise CopyError(f"the batch at offset {batch.base} is corrupt")
        header = read_header(data, pos)
        if not header.records_count:
            return None
        if batch.start == header.base_offset and batch.stop == header.next_offset:
            return header, memoryview(data)[pos : pos + batch.size]
        attributes = header.attributes
    records, _ = batch.records()
    if not records:
        return None
    part = build_batch(
        records,
        base_offset=records[0].offset if batch.magic < 2 else batch.start,
        codec=attributes & CODEC_MASK,
        timestamp_type=bool(attributes & TIMESTAMP_TYPE_MASK),
    )
    return read_header(part), part
