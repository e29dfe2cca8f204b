"""Finding the stored batches for acquired offsets, through the offset index and batch headers."""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from kavka.broker.share.fetch.in_flight import AcquiredRange
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.queries import aborted_transactions
from kavka.storage.log.txn_index import AbortedTxn
from kavka.storage.log.verification import confirm, screen_slice

# Verified on the event loop for one read. It must stay below SCREENED_BATCH_MAX and
# ENCRYPTED_READ_BYTES_MAX, so that only the last batch of a run can escape the screening.
_DISCARDED_BYTES_MAX: Final = 1 << 20


@dataclass(slots=True)
class _Run:
    """Adjacent batches."""

    expected: int  # the offset that follows the batch before them
    first: BatchPosition
    last: BatchPosition


class ReadableBatches:
    """The complete record batches in a non-empty range of the log that a share fetch has read.

    The object is valid only until the caller yields to the event loop. Its methods can raise
    OSError and KafkaError.
    """

    __slots__ = ("_end", "_first", "_last", "_log", "_offset", "_recent", "_segment")

    def __init__(self, log: Log, records: FetchSlice) -> None:
        self._log = log
        self._offset = records.first_offset_hint
        self._end = records.position + records.size
        segment = log.segments.floor(self._offset)
        while (
            segment.file() is not records.file
            and segment.find_position(self._offset) == segment.size
        ):
            following = log.segments.after(segment)  # compaction removed the rest of this one
            assert following is not None
            segment = following
        self._segment = segment
        first = next(segment.batches(records.position, self._end), None)
        if first is None:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"No batch at offset {self._offset}.")
        if not _contains(first, self._offset):  # the group will skip the gap for good
            confirm(log, [self._offset])
            segment.readable_end(self._offset, records.position)  # raises if that was damage
        self._first = self._recent = first
        self._last: BatchPosition | None = None  # found only if the slice is too short

    @property
    def first_offset(self) -> int:
        """The requested offset, or the next existing offset if compaction removed that record."""
        return self._offset if _contains(self._first, self._offset) else self._first.base_offset

    def batch_end(self, offset: int) -> int:
        """Return the last offset of the record batch that contains ``offset``.

        If ``offset`` is beyond the batches that were read, the last offset of the final batch is
        returned. An offset in a gap between two batches is returned unchanged.
        """
        batch = self._find(offset)
        if batch.last_offset < self._offset:  # nothing would be acquired, and so nothing verified
            self._verify(_Run(self._offset, self._first, batch))
        return batch.last_offset if _contains(batch, offset) else offset

    def slice(self, first_offset: int, last_offset: int) -> FetchSlice:
        """Return the log slice of whole batches that covers ``first_offset`` to ``last_offset``."""
        last = self._find(last_offset)
        start = self._find(first_offset).position
        return self._segment.slice(start, last.position + last.size - start, first_offset)

    def aborted(self, acquired: Sequence[AcquiredRange]) -> tuple[list[tuple[int, int]], int]:
        """Return the offset ranges of the aborted batches, and the offset where the search ended.

        The search covers the batches from the first to the last acquired offset, or ends early
        after many aborted bytes. The ranges are verified, because the group will skip them for
        good. They include no transaction markers.
        """
        first_offset, end_offset = acquired[0].first_offset, acquired[-1].last_offset + 1
        records = self.slice(first_offset, end_offset - 1)
        runs: list[_Run] = []
        size = 0
        for expected, batch in self._aborted_batches(records):
            if runs and batch.adjoins(runs[-1].last):
                runs[-1].last = batch
            else:
                runs.append(_Run(expected, batch, batch))
            size += batch.size
            if size >= _DISCARDED_BYTES_MAX:
                end_offset = batch.last_offset + 1
                break
        for run in runs:
            self._verify(run)
        return [(run.first.base_offset, run.last.last_offset) for run in runs], end_offset

    def _aborted_batches(self, records: FetchSlice) -> Iterator[tuple[int, BatchPosition]]:
        """Yield each aborted batch of a slice, after the offset that is expected at its start."""
        following = records.first_offset_hint
        transactions: defaultdict[int, deque[AbortedTxn]] = defaultdict(deque)
        for each in aborted_transactions(self._log, following, records):
            transactions[each.producer_id].append(each)
        if records.size < records.available:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, "A transaction's marker may be damaged.")
        if not transactions:
            return
        for batch in self._segment.batches(records.position, records.position + records.size):
            expected, following = following, batch.last_offset + 1
            header = batch.header
            if header is None or not header.is_transactional or header.is_control:
                continue
            own = transactions[header.producer_id]
            while own and own[0].last_offset < batch.base_offset:
                own.popleft()
            if own and own[0].first_offset <= batch.base_offset:
                yield expected, batch

    def _verify(self, run: _Run) -> None:
        """Verify a run. Raise CORRUPT_MESSAGE if there is damage anywhere up to its end.

        Raise KAFKA_STORAGE_ERROR if a read has failed.
        """
        log, segment, start = self._log, self._segment, run.first.position
        part = segment.slice(start, run.last.end - start, run.expected)
        screened = screen_slice(log, part)
        confirm(log, screened.suspects)
        if segment.readable_end(self._offset, self._first.position) < run.last.end:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"Damage follows offset {self._offset}.")
        # The screening stops at a suspect, which proves intact after a passing read error.
        has_unseen_batches = start + screened.size < run.last.position
        if has_unseen_batches:
            message = f"Offset {self._offset} must be read again."
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, message)

    def _find(self, offset: int) -> BatchPosition:
        """Return the first batch that ends at or after ``offset``, or else the last batch."""
        if offset <= self._first.last_offset:
            return self._first
        if self._recent.base_offset <= offset <= self._recent.last_offset:
            return self._recent
        if self._last is not None and offset >= self._last.last_offset:
            return self._last
        segment = self._segment
        # A search beyond the segment's last offset would verify batches on the event loop.
        offset = min(offset, segment.offset_limit - 1, self._log.log_end_offset - 1)
        batch = next(segment.batches(segment.find_position(offset), self._end), None)
        if batch is None:
            (batch,) = deque(segment.batches(self._recent.position, self._end), maxlen=1)
            self._last = batch
        self._recent = batch
        return batch


def _contains(batch: BatchPosition, offset: int) -> bool:
    """Return whether a batch starts at or before ``offset``.

    The result is always True for a compressed message of format 0 or 1, because such a message
    shows only its last offset and its start is unknown.
    """
    return batch.header is None or batch.base_offset <= offset


def without(
    acquired: Sequence[AcquiredRange], removed: Sequence[tuple[int, int]]
) -> tuple[list[AcquiredRange], list[AcquiredRange]]:
    """Split the ``acquired`` ranges into the parts outside and inside the ``removed`` ranges.

    Returns (outside, inside). Both arguments must be sorted by offset.
    """
    outside, inside, index = [], [], 0
    for first, last, count in acquired:
        while first <= last:
            while index < len(removed) and removed[index][1] < first:
                index += 1
            low, high = removed[index] if index < len(removed) else (last + 1, last + 1)
            if first < low:
                end = min(last, low - 1)
                outside.append(AcquiredRange(first, end, count))
            else:
                end = min(last, high)
                inside.append(AcquiredRange(first, end, count))
            first = end + 1
    return outside, inside
