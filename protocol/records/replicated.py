"""One view of the batches that replicas exchange, in any message format.

A log that Kafka wrote can hold messages in formats 0 and 1 for years. Each of them gets the header
of an equivalent batch, so that the rules for copies need to know only format 2.
"""

from collections.abc import Iterator
from typing import Final

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.records.batch import (
    LOG_OVERHEAD,
    NO_LEADER_EPOCH,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    BatchHeader,
    build_batch,
    iter_batches,
    read_header,
)
from kavka.protocol.records.crc import Buffer
from kavka.protocol.records.legacy import as_record, expand, read_message

_OFFSET_DELTA_MAX: Final = 2**31 - 1


def iter_headers(data: Buffer, offset: int) -> Iterator[tuple[int, BatchHeader]]:
    """Yield the position and header of each complete batch that was fetched from ``offset``.

    The CRCs of format 2 are not verified. Raises KafkaError CORRUPT_MESSAGE.
    """
    for at, size, magic in iter_batches(data):
        header = read_header(data, at) if magic == 2 else legacy_header(data, at, size, offset)
        yield at, header
        offset = header.next_offset


def legacy_header(data: Buffer, at: int, size: int, expected_offset: int) -> BatchHeader:
    """Verify a message in format 0 or 1, and return a header for it. Raises KafkaError.

    A compressed message shows only its last offset. It is taken to begin at ``expected_offset``,
    and counts as one record, so it may hide a gap.
    """
    message = read_message(data, at, size)
    delta = 0
    if message.codec and message.offset > expected_offset:
        delta = min(message.offset - expected_offset, _OFFSET_DELTA_MAX)
    return BatchHeader(
        base_offset=message.offset - delta,
        batch_length=size - LOG_OVERHEAD,
        leader_epoch=NO_LEADER_EPOCH,
        magic=message.magic,
        crc=0,
        attributes=message.codec,
        last_offset_delta=delta,
        first_timestamp=message.timestamp,
        max_timestamp=message.timestamp,
        producer_id=NO_PRODUCER_ID,
        producer_epoch=NO_PRODUCER_EPOCH,
        base_sequence=NO_SEQUENCE,
        records_count=1,
    )


def in_format_2(data: Buffer, offset: int) -> bytes:
    """Convert the old messages among the batches fetched from ``offset``. Raises KafkaError.

    Each becomes one batch, so that all replicas keep the same batch boundaries.
    """
    batches: list[Buffer] = []
    for at, size, magic in iter_batches(data):
        if magic == 2:
            batches.append(data[at : at + size])
            continue
        message = read_message(data, at, size)
        inner = expand(message, DECOMPRESSED_BATCH_BYTES_MAX)
        records = [as_record(each) for each in inner if each.offset >= offset]
        batch = build_batch(
            records,
            base_offset=records[0].offset if records else message.offset,
            last_offset=message.offset,
            codec=message.codec,
            timestamp_type=message.timestamp_type,
        )
        batches.append(batch)
    return b"".join(batches)
