"""The way from fetched bytes to records, for searches, live tails, consumers, exports and imports.

:func:`split_batches` reads only batch headers and transaction markers. :func:`read_batches` then
decodes a few batches at a time, so memory does not depend on how well the records compress, and
batches that nobody asks for are never decompressed.
"""

import asyncio
from collections import deque
from time import perf_counter
from typing import Final, NamedTuple

import msgspec

from kavka.client.consumer.found import TIMESTAMP_TYPES, FoundRecord, Outcome
from kavka.client.consumer.prefilter import Prefilter
from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import (
    CRC_START,
    LOG_OVERHEAD,
    MAGIC_OFFSET,
    NO_PRODUCER_ID,
    TIMESTAMP_TYPE_MASK,
    crc_ok,
    iter_batches,
    parse_records,
    read_header,
    records_payload,
)
from kavka.protocol.records.compression import TooLargeToParse
from kavka.protocol.records.control import ControlType, read_end_txn_marker
from kavka.protocol.records.legacy import read_records
from kavka.protocol.records.record import INT64_MAX, Record
from kavka.protocol.topics import TopicPartition
from kavka.runtime.time_slicing import give_way

_INLINE_BYTES: Final = 256 << 10  # a batch that is larger when decompressed is decoded in a thread
_STEP_RECORDS: Final = 250  # about a millisecond of work, after which other tasks may run


class Batch(msgspec.Struct, gc=False):
    """An undecoded record batch or legacy message, and the offsets that are wanted from it."""

    data: bytes  # holds the batch at ``pos``
    pos: int
    size: int
    magic: int
    start: int
    stop: int  # exclusive
    base: int  # the batch's own first offset; for a legacy message, the same as ``start``
    end: int  # the offset after the batch's own last one
    producer: int = NO_PRODUCER_ID  # set only if the batch is transactional
    outcome: Outcome | None = None

    @property
    def wanted_bytes(self) -> int:
        """The wanted offsets' share of the size. The shares of a batch add up to its size."""
        if self.magic < 2:  # only its last offset is known
            return self.size if self.stop == self.end else 0
        span = max(self.end - self.base, 1)
        before = self.size * (self.start - self.base) // span
        return self.size * (self.stop - self.base) // span - before

    def within(self, offsets: range) -> "Batch | None":
        """Return the part of the wanted offsets that lies in ``offsets``, if any."""
        start = max(self.start, offsets.start)
        stop = min(self.stop, offsets.stop)
        return msgspec.structs.replace(self, start=start, stop=stop) if start < stop else None

    def records(
        self, prefilter: Prefilter | None = None, limit: int = DECOMPRESSED_BATCH_BYTES_MAX
    ) -> tuple[list[Record], int]:
        """Return the wanted records, and their number. Raises KafkaError for a corrupt batch.

        Records that ``prefilter`` rules out may be omitted, but are counted.
        """
        data, pos = self.data, self.pos
        if self.magic < 2:
            decoded = read_records(data, pos, self.size, self.magic, limit)
        else:
            header = read_header(data, pos)
            payload = records_payload(data, pos, header, limit)
            decoded = parse_records(payload, header)
            if self.start == header.base_offset and self.stop == header.next_offset:
                records = None
                # The prefilter does not look at every field, so it could overlook damage.
                if prefilter is not None and crc_ok(data, pos, self.size):
                    records = prefilter.candidates(payload, header)
                return list(decoded) if records is None else records, header.records_count
        records = [each for each in decoded if self.start <= each.offset < self.stop]
        return records, len(records)

    def found(
        self,
        tp: TopicPartition,
        prefilter: Prefilter | None = None,
        limit: int = DECOMPRESSED_BATCH_BYTES_MAX,
    ) -> tuple[list[FoundRecord], int]:
        """Return what :meth:`records` returns, with each record's partition and transaction."""
        records, count = self.records(prefilter, limit)
        # Low byte of the attributes. In legacy message sets it follows the magic byte.
        attributes = self.data[self.pos + (CRC_START if self.magic >= 2 else MAGIC_OFFSET) + 1]
        times = TIMESTAMP_TYPES[bool(attributes & TIMESTAMP_TYPE_MASK)]
        (topic, partition), outcome = tp, self.outcome
        return [
            FoundRecord(partition, offset, time, key, value, [*headers], topic, times, outcome)
            for offset, time, key, value, headers in records
        ], count


class Fetched(NamedTuple):
    """The undecoded fetch result of one partition."""

    data: bytes  # as received; it may start before the fetch offset and end with a partial batch
    batches: deque[Batch]  # those with wanted records
    markers: dict[int, Outcome]  # each producer's first transaction marker, by producer id
    next_offset: int  # offset for the next fetch
    end: int  # high watermark
    stable_end: int  # last stable offset (LSO)
    next_batch_bytes: int = 0  # the likely size of the batch after ``data``; 0 if unknown

    @property
    def position(self) -> int:
        """The first offset that has not been taken from :attr:`batches`."""
        return self.batches[0].start if self.batches else self.next_offset


def split_batches(
    response: PartitionData,
    start: int,
    stop: int = INT64_MAX,
    *,
    committed: bool = False,
    keep_aborted: bool = False,
) -> Fetched:
    """Find the batches with offsets from ``start`` up to ``stop`` in a Fetch response.

    ``committed`` says that the fetch used ``read_committed``. Aborted transactions are then omitted
    unless ``keep_aborted`` is set. Otherwise a transactional batch has an outcome only if its
    marker is in the response. Raises KafkaError for a corrupt batch header.
    """
    data = bytes(response.records or b"")  # a view would keep the whole response in memory
    listed = response.aborted_transactions or ()
    upcoming = sorted(((each.first_offset, each.producer_id) for each in listed), reverse=True)
    aborted: set[int] = set()  # producers
    undecided: dict[int, list[Batch]] = {}
    markers: dict[int, Outcome] = {}
    batches: deque[Batch] = deque()
    after = start
    pos = size = 0
    for pos, size, magic in iter_batches(data):
        if magic < 2:  # the offset of a compressed message set is that of its last record
            header, base, end = None, after, int.from_bytes(data[pos : pos + 8], signed=True) + 1
        else:
            header = read_header(data, pos)
            base, end = header.base_offset, header.next_offset
        batch = Batch(data, pos, size, magic, max(base, after), min(end, stop), base, end)
        after = max(after, end)
        while upcoming and upcoming[-1][0] < end:
            aborted.add(upcoming.pop()[1])
        if header is not None and header.is_control:
            if (marker := read_end_txn_marker(data, pos, header)) is not None:
                outcome: Outcome = "aborted" if marker.type is ControlType.ABORT else "committed"
                markers.setdefault(header.producer_id, outcome)
                for each in undecided.pop(header.producer_id, ()):
                    each.outcome = outcome
                if outcome == "aborted":
                    aborted.discard(header.producer_id)
            continue
        if header is not None and header.is_transactional:
            batch.producer = header.producer_id
            if batch.producer in aborted and not keep_aborted:
                continue
            if committed:
                batch.outcome = "aborted" if batch.producer in aborted else "committed"
            else:
                undecided.setdefault(batch.producer, []).append(batch)
        if batch.start < batch.stop:
            batches.append(batch)
    next_offset = min(after, max(start, stop))
    return Fetched(
        data,
        batches,
        markers,
        next_offset,
        response.high_watermark,
        response.last_stable_offset,
        _announced_size(data, pos + size) or size,
    )


def _announced_size(data: bytes, pos: int) -> int:
    """Return the full size of the partial batch at ``pos``, or 0 if its length is cut off."""
    if len(data) < pos + LOG_OVERHEAD:
        return 0
    return LOG_OVERHEAD + max(int.from_bytes(data[pos + 8 : pos + LOG_OVERHEAD], signed=True), 0)


class Chunk(NamedTuple):
    """The records of a few batches."""

    records: list[FoundRecord]
    scanned: int  # records, including those that the prefilter ruled out
    size: int  # bytes, as stored
    batches: list[Batch]


async def read_batches(
    tp: TopicPartition,
    batches: deque[Batch],
    prefilter: Prefilter | None = None,
    *,
    descending: bool = False,
) -> Chunk:
    """Take the next few batches from ``batches`` and decode them, then let other tasks run.

    ``descending`` reverses the records of each batch. Raises KafkaError if the first batch is
    corrupt. A later corrupt batch is left for the next call, so the records before it are returned.
    """
    records: list[FoundRecord] = []
    taken: list[Batch] = []
    scanned = size = kept = 0
    began = perf_counter()  # the loop's clock may be too coarse for a step
    while batches and scanned < _STEP_RECORDS and max(size, kept) < _INLINE_BYTES:
        try:
            found, count = await _decode(tp, batches[0], prefilter)
        except KafkaError:
            if not size:
                raise
            break
        records += reversed(found) if descending else found
        scanned += count
        size += batches[0].size
        taken.append(batches.popleft())
        if found:
            kept += found[0].memory_size * len(found)  # an estimate is enough to end the step
    await give_way(perf_counter() - began)
    return Chunk(records, scanned, size, taken)


async def count_records(tp: TopicPartition, batch: Batch) -> int:
    """Return the number of wanted records in a batch. Raises KafkaError if it is corrupt."""
    if batch.magic >= 2:
        has_gaps = read_header(batch.data, batch.pos).records_count != batch.end - batch.base
        if not has_gaps:
            return batch.stop - batch.start
    return (await read_batches(tp, deque([batch]))).scanned


async def _decode(
    tp: TopicPartition, batch: Batch, prefilter: Prefilter | None
) -> tuple[list[FoundRecord], int]:
    if batch.size <= _INLINE_BYTES:
        try:
            return batch.found(tp, prefilter, _INLINE_BYTES)
        except TooLargeToParse:
            pass
    return await asyncio.to_thread(batch.found, tp, prefilter)
