"""The record batches of a Fetch response, as chaos counts and shortens them."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.records import batch

_BATCH_BYTES_MAX: Final = 16 << 20


def headers(data: Any) -> Iterator[tuple[int, batch.BatchHeader]]:
    """Yield the position and the header of each batch."""
    with suppress(KafkaError):  # the client reports a corrupt batch
        for position, _, magic in batch.iter_batches(data):
            if magic == 2:
                yield position, batch.read_header(data, position)


def records_in(data: Any) -> Iterator[Any]:
    """Yield the records of all batches, without transaction markers. Raises KafkaError."""
    for position, header in headers(data):
        if not header.is_control:
            yield from batch.iter_records(data, position, header, _BATCH_BYTES_MAX)


def count_records(data: Any, offset: int) -> int:
    """Estimate the number of records from ``offset`` on, without transaction markers."""
    return sum(
        min(header.records_count, header.next_offset - offset)
        for _, header in headers(data)
        if not header.is_control and header.next_offset > offset
    )


def first_records(data: memoryview, offset: int, count: int) -> bytes | None:
    """Return one batch of at most ``count`` records from ``offset``, or None to send ``data``.

    Kafka returns whole batches, but where a producer ends a batch depends on timing.
    """
    _, size, magic = next(batch.iter_batches(data), (0, 0, 0))
    if magic != 2:
        return None
    header = batch.read_header(data)
    stored = batch.iter_records(data, 0, header, _BATCH_BYTES_MAX)
    records = list(islice((each for each in stored if each.offset >= offset), count + 1))
    if len(records) <= count:
        return bytes(data[:size]) if size < len(data) else None
    return batch.build_batch(
        records[:count],
        base_offset=header.base_offset,
        timestamp_type=header.timestamp_type,
        max_timestamp=header.max_timestamp,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        leader_epoch=header.leader_epoch,
        transactional=header.is_transactional,
    )
