"""The conversion of a source's batches into batches that depend on nothing outside their partition.

A copied batch has no producer id, transaction or leader epoch. Empty batches cover the offsets of
transaction markers and of aborted, compacted or deleted records.

The sequence number means nothing without a producer id, so it carries the batch's *origin*, a hash
of the source topic's identity. A partition's last batch thereby tells whether a copy of that topic
or someone else wrote last. This evidence is written, replicated and truncated with the records.
"""

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from kavka.client.consumer.batches import Batch
from kavka.client.copy.model import CopyError
from kavka.protocol.messages.k30014_append_copy import OFFSETS_MAX
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CRC_OFFSET,
    CRC_START,
    HEADER_FORMAT,
    MAGIC_OFFSET,
    NO_LEADER_EPOCH,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    BatchHeader,
    build_batch,
    crc_ok,
    read_header,
)
from kavka.protocol.records.crc import Buffer, crc32c

_ORIGIN_FLAG: Final = 1 << 30  # producers without an id send the sequence number -1 or 0
_HEADER: Final = Struct(f">{HEADER_FORMAT}")
_CRC: Final = Struct(">I")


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
        _HEADER.pack_into(
            data,
            at,
            header.base_offset,
            header.batch_length,
            NO_LEADER_EPOCH,
            header.magic,
            0,
            header.attributes & ~TRANSACTIONAL_MASK,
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
        self.records += header.records_count


def convert(batches: Iterable[Batch], start: int, stop: int, origin: int) -> Iterator[Chunk]:
    """Yield chunks that hold ``batches`` and cover all offsets from ``start`` up to ``stop``."""
    chunk = Chunk(start)
    for header, batch in _without_gaps(batches, start, stop):
        if chunk.data and header.next_offset - chunk.start > OFFSETS_MAX:
            yield chunk
            chunk = Chunk(chunk.stop)
        chunk.add(header, batch, origin)
    if chunk.data:
        yield chunk


def _without_gaps(
    batches: Iterable[Batch], offset: int, stop: int
) -> Iterator[tuple[BatchHeader, Buffer]]:
    for batch in batches:
        if found := trimmed(batch):
            header = found[0]
            if header.base_offset > offset:
                yield from _empty_batches(offset, header.base_offset)
            yield found
            offset = header.next_offset
    yield from _empty_batches(offset, stop)


def _empty_batches(start: int, stop: int) -> Iterator[tuple[BatchHeader, Buffer]]:
    for base in range(start, stop, OFFSETS_MAX):
        batch = build_batch((), base_offset=base, last_offset=min(base + OFFSETS_MAX, stop) - 1)
        yield read_header(batch), batch


def trimmed(batch: Batch) -> tuple[BatchHeader, Buffer] | None:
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
    rebuilt = build_batch(
        records,
        base_offset=records[0].offset,
        codec=attributes & CODEC_MASK,
        timestamp_type=bool(attributes & TIMESTAMP_TYPE_MASK),
    )
    return read_header(rebuilt), rebuilt
