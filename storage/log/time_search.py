"""Timestamp searches in a log, for ListOffsets.

A time index holds only timestamps that were the largest so far, so a search may have to read every
batch header of a segment. Each search is therefore a generator of short steps. It decodes only the
batches that can hold its result, and leaves large or compressed ones to a thread. A search raises
KafkaError if the log is offline or a batch is corrupt.

A batch that has malformed records, or is too large to decode, counts as one record, with the
batch's first offset and its max timestamp. A consumer that starts there may get older records too,
but misses none.
"""

from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future
from typing import Final, NamedTuple

from kavka.config.limits import CONVERTED_RECORDS_MAX, DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import MAGIC_OFFSET, iter_records, read_header
from kavka.protocol.records.compression import TooLargeToParse
from kavka.protocol.records.record import Record
from kavka.runtime.tracebacks import without_frames
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.walk import walk

_INLINE_BYTES: Final = 16_384  # largest uncompressed batch that is decoded on the event loop


type Job = Callable[[], None]
"""A blocking part of a timestamp search, to be run in a thread.

A job does not access the log's state, and never raises.
"""

type Search[T] = Generator[Job | None, None, T]
"""A timestamp search, written as a generator so that it does not block the event loop.

When the generator yields None, the caller may pause. When it yields a function (a job), the caller
must run the function before resuming the generator. The generator's return value is the result of
the search.
"""

type _Pick = Callable[[Iterable[Record]], Record | None]


class TimestampedOffset(NamedTuple):
    """Result of a timestamp search."""

    timestamp: int
    offset: int
    leader_epoch: int


def first_at_timestamp(log: Log, timestamp: int) -> Search[TimestampedOffset | None]:
    """Find the first record whose timestamp is at least ``timestamp``.

    Records below the log start offset are ignored.
    """
    log.health.require_online()
    return _first_between(log, log.log_start_offset, log.log_end_offset, timestamp)


def largest_timestamp(log: Log) -> Search[TimestampedOffset | None]:
    """Find the first record that has the largest timestamp (KIP-734).

    Records below the log start offset are ignored. This differs from Kafka, which may return such a
    record.
    """
    log.health.require_online()
    ranges: list[tuple[int, int, int]] = []  # a segment's max timestamp, start and end
    start, log_end = log.log_start_offset, log.log_end_offset
    while start < log_end:
        segment = log.segments.floor(start)
        following = log.segments.after(segment)
        end = log_end if following is None else following.base_offset
        with log.health.during("read"):
            if segment.max_timestamp >= 0:
                ranges.append((segment.max_timestamp, start, end))
        yield None
        log.health.require_online()
        start = max(end, log.log_start_offset)
    best: TimestampedOffset | None = None
    for bound, start, end in sorted(ranges, key=lambda each: -each[0]):
        if best is not None and (bound, -start) < _rank(best):
            break
        found = yield from _largest_between(log, start, end, bound)
        best = _better(best, found)
    return best


def _rank(found: TimestampedOffset) -> tuple[int, int]:
    return found.timestamp, -found.offset


def _better(
    one: TimestampedOffset | None, other: TimestampedOffset | None
) -> TimestampedOffset | None:
    return max(filter(None, (one, other)), key=_rank, default=None)


def _largest_between(
    log: Log, start: int, end: int, bound: int
) -> Search[TimestampedOffset | None]:
    """Find the record with the largest timestamp among the offsets ``[start, end)``.

    The range lies within one segment, and ``bound`` is that segment's max timestamp.
    """
    log.health.require_online()
    with log.health.during("read"):
        may_be_left = log.segments.floor(start).max_timestamp_offset >= start
    if may_be_left and (found := (yield from _first_between(log, start, end, bound))):
        return found
    # The record with that timestamp was deleted or compacted. Find the batch with the largest
    # remaining timestamp from the headers. Decode the first batch too, because its header may
    # describe a record below the log start offset.
    first: BatchPosition | None = None
    top: BatchPosition | None = None
    for _, batches in walk(log, start, end):
        for batch in batches:
            if not _has_records_from(batch, 0):
                continue
            if first is None:
                first = batch
            elif top is None or batch.max_timestamp > top.max_timestamp:
                top = batch
        yield None

    def newest(records: Iterable[Record]) -> Record | None:
        timed = (record for record in records if record.timestamp >= 0)
        return max(timed, key=lambda record: record.timestamp, default=None)

    best = None
    for batch in filter(None, (first, top)):
        if located := (yield from _next_batch(log, batch.last_offset, end, 0)):
            best = _better(best, (yield from _pick_record(log, *located, newest)))
    return best


def _first_between(
    log: Log, start: int, end: int, timestamp: int
) -> Search[TimestampedOffset | None]:
    def first(records: Iterable[Record]) -> Record | None:
        return next((record for record in records if record.timestamp >= timestamp), None)

    while located := (yield from _next_batch(log, start, end, timestamp)):
        if found := (yield from _pick_record(log, *located, first)):
            return found
        start = located[0].last_offset + 1
        yield None
    return None


def _has_records_from(batch: BatchPosition, timestamp: int) -> bool:
    """Return whether the header indicates a record that is not older than ``timestamp``."""
    header = batch.header
    return batch.max_timestamp >= timestamp and (header is None or header.records_count > 0)


def _next_batch(
    log: Log, start: int, end: int, timestamp: int
) -> Search[tuple[BatchPosition, FetchSlice] | None]:
    """Find the first batch in ``[start, end)`` that has a record at or after ``timestamp``.

    Returns the batch and its byte range in the segment file, or None if there is no such batch. The
    byte range stays readable even if the segment is deleted.
    """
    for segment, batches in walk(log, start, end, timestamp):
        for batch in batches:
            if _has_records_from(batch, timestamp):
                with log.health.during("read"):
                    return batch, segment.slice(batch.position, batch.size, batch.base_offset)
        yield None
    return None


def _pick_record(
    log: Log, batch: BatchPosition, stored: FetchSlice, pick: _Pick
) -> Search[TimestampedOffset | None]:
    """Decode a batch, and return the record that ``pick`` chooses from it.

    Records below the log start offset are not offered to ``pick``.
    """
    if batch.header is not None and batch.header.records_count > CONVERTED_RECORDS_MAX:
        return (yield from _whole_batch(log, batch))
    log_start = log.log_start_offset
    picked: Future[Record | None] = Future()

    def job() -> None:
        try:
            records = _decode(batch, stored.view())
            picked.set_result(pick(record for record in records if record.offset >= log_start))
        except KafkaError as error:
            picked.set_exception(without_frames(error))  # they keep the decompressed records
        except Exception as error:
            picked.set_exception(error)

    if batch.header is None or batch.header.codec or batch.size > _INLINE_BYTES:
        yield job
    else:
        job()
    failure = picked.exception(timeout=0)
    is_malformed = isinstance(failure, KafkaError) and failure.code is ErrorCode.INVALID_RECORD
    if is_malformed or isinstance(failure, TooLargeToParse):
        return (yield from _whole_batch(log, batch))
    with log.health.during("read"):
        record = picked.result(timeout=0)
    if record is None:
        return None
    return TimestampedOffset(record.timestamp, record.offset, batch.leader_epoch)


def _whole_batch(log: Log, batch: BatchPosition) -> Search[TimestampedOffset]:
    """Return the result for a batch that cannot be decoded."""
    first = batch.base_offset
    if batch.header is None:  # formats 0 and 1 state only their last offset
        log.health.require_online()
        first = log.segments.floor(batch.last_offset).base_offset
        for _, earlier in walk(log, first, batch.last_offset):
            if earlier:
                first = earlier[-1].last_offset + 1
            yield None
    offset = max(first, log.log_start_offset)
    return TimestampedOffset(batch.max_timestamp, offset, batch.leader_epoch)


def _decode(batch: BatchPosition, data: memoryview) -> Iterable[Record]:
    if len(data) <= MAGIC_OFFSET:  # the log was truncated meanwhile
        return ()
    limit = DECOMPRESSED_BATCH_BYTES_MAX
    if batch.header is None:
        from kavka.protocol.records.legacy import read_records

        return read_records(data, 0, batch.size, data[MAGIC_OFFSET], limit)
    return iter_records(data, 0, read_header(data), limit, with_headers=False)
