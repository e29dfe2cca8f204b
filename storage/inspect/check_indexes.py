"""Verification of a segment's indexes against its batches, in a single pass over both."""

import os
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from kavka.protocol.records.batch import NO_TIMESTAMP
from kavka.storage.fs import FileSystem
from kavka.storage.inspect.check_producers import EndedTxn
from kavka.storage.inspect.findings import CheckReport
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.log.index import (
    CorruptIndex,
    OffsetIndex,
    OffsetPosition,
    TimeIndex,
    TimestampOffset,
)
from kavka.storage.log.txn_index import AbortedTxn, TransactionIndex
from kavka.storage.names import INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, segment_file


class OffsetIndexCheck:
    """The check that every offset index entry holds a batch's position and last offset.

    One exception is accepted. When Kafka before 3.x appends several batches at once, it indexes the
    position of the first batch with the last offset of the last batch. Lookups with such an entry
    are still correct.
    """

    def __init__(self, report: CheckReport, file: str, index: OffsetIndex) -> None:
        self._report = report
        self._file = file
        self._entries: Iterator[OffsetPosition] = index.entries()
        self._entry = next(self._entries, None)
        self._waiting: deque[int] = deque()  # offsets whose batch has not been reached yet

    def batch(self, batch: BatchPosition) -> None:
        """Check the entries against the next batch of the log."""
        entry = self._entry
        while entry is not None and entry.position < batch.position:
            self._report.problem(
                self._file, entry.offset, f"no batch begins at position {entry.position}"
            )
            entry = next(self._entries, None)
        if entry is not None and entry.position == batch.position:
            if entry.offset < batch.last_offset:
                self._report.problem(
                    self._file,
                    entry.offset,
                    f"the batch at position {entry.position} ends with offset {batch.last_offset}",
                )
            elif not self._waiting or self._waiting[-1] < entry.offset:
                self._waiting.append(entry.offset)
            else:
                self._report.problem(self._file, entry.offset, "entries are not ascending")
            entry = next(self._entries, None)
        self._entry = entry
        while self._waiting and self._waiting[0] <= batch.last_offset:
            offset = self._waiting.popleft()
            if offset != batch.last_offset:
                self._report.problem(self._file, offset, "no batch ends with this offset")

    def end(self) -> None:
        """Report the entries that remain after the last batch."""
        for offset in self._waiting:
            self._report.problem(self._file, offset, "no batch ends with this offset")
        while self._entry is not None:
            self._report.problem(
                self._file,
                self._entry.offset,
                f"no batch begins at position {self._entry.position}",
            )
            self._entry = next(self._entries, None)


class TimeIndexCheck:
    """The check that each time index entry holds the largest timestamp up to its offset.

    The last entry must hold the segment's largest timestamp, because retention reads the timestamp
    from that entry.
    """

    def __init__(self, report: CheckReport, file: str, index: TimeIndex) -> None:
        self._report = report
        self._file = file
        self._entries: Iterator[TimestampOffset] = index.entries()
        self._entry = next(self._entries, None)
        self._largest = NO_TIMESTAMP
        self._last_indexed = NO_TIMESTAMP

    def batch(self, batch: BatchPosition) -> None:
        """Check the entries against the next batch of the log."""
        self._largest = max(self._largest, batch.max_timestamp)
        while (entry := self._entry) is not None and entry.offset <= batch.last_offset:
            if batch.header is not None and entry.offset < batch.base_offset:
                self._report.problem(self._file, entry.offset, "no batch contains this offset")
            elif entry.timestamp != self._largest:
                self._report.problem(
                    self._file,
                    entry.offset,
                    f"the largest timestamp up to here is {self._largest}, not {entry.timestamp}",
                )
            self._last_indexed = entry.timestamp
            self._entry = next(self._entries, None)

    def end(self) -> None:
        """Report the entries that remain after the last batch, and a missing final entry."""
        while self._entry is not None:
            self._report.problem(self._file, self._entry.offset, "the log ends before this offset")
            self._last_indexed = self._entry.timestamp
            self._entry = next(self._entries, None)
        if self._last_indexed < self._largest:
            self._report.problem(
                self._file,
                None,
                f"the segment's largest timestamp {self._largest} is missing; the last entry has "
                f"{self._last_indexed}",
            )


class TransactionIndexCheck:
    """The check that every aborted transaction has a correct transaction index entry.

    An entry must cover the transaction from its first record to its abort marker. An entry whose
    records or marker are missing from the log is accepted, because compaction may have removed
    them.
    """

    def __init__(self, report: CheckReport, file: str, index: TransactionIndex) -> None:
        self._report = report
        self._file = file
        self._entries: deque[AbortedTxn] = deque(index.entries())

    def aborted(self, producer_id: int, ended: EndedTxn, marker_offset: int) -> None:
        """Check the entry for an abort marker."""
        first_offset = ended.first_offset
        self._skip_removed(marker_offset)
        if self._entries and self._entries[0].last_offset == marker_offset:
            entry = self._entries.popleft()
            if entry.producer_id != producer_id:
                self._report.problem(
                    self._file,
                    marker_offset,
                    f"the transaction aborted here belongs to producer {producer_id}, not "
                    f"{entry.producer_id}",
                )
            elif first_offset is not None and entry.first_offset > first_offset:
                self._report.problem(
                    self._file,
                    marker_offset,
                    f"the aborted transaction of producer {producer_id} begins at {first_offset}, "
                    f"not {entry.first_offset}",
                )
            elif entry.last_stable_offset > ended.last_stable_offset:
                self._report.problem(
                    self._file,
                    marker_offset,
                    f"the last stable offset after this marker is {ended.last_stable_offset}, not "
                    f"{entry.last_stable_offset}",
                )
        elif first_offset is not None:
            self._report.problem(
                self._file,
                marker_offset,
                f"the index has no entry for this aborted transaction of producer {producer_id}",
            )

    def batch(self, batch: BatchPosition) -> None:
        """Check that no index entry points to ``batch``, which is not an abort marker."""
        self._skip_removed(batch.base_offset)
        while self._entries and self._entries[0].last_offset <= batch.last_offset:
            entry = self._entries.popleft()
            self._report.problem(
                self._file,
                entry.last_offset,
                f"no transaction of producer {entry.producer_id} is aborted here",
            )

    def end(self, next_offset: int) -> None:
        """Report the entries at or past ``next_offset``, where the segment ends."""
        for entry in self._entries:
            if entry.last_offset >= next_offset:
                self._report.problem(
                    self._file, entry.last_offset, "the log ends before this offset"
                )

    def _skip_removed(self, offset: int) -> None:
        """Skip the index entries below ``offset`` for which no abort marker was found in the log.

        Such entries are not errors, because compaction may have removed their markers.
        """
        while self._entries and self._entries[0].last_offset < offset:
            self._entries.popleft()


class SegmentIndexes(NamedTuple):
    """The checks for one segment's indexes. A field is None if that index cannot be checked."""

    offsets: OffsetIndexCheck | None
    times: TimeIndexCheck | None
    transactions: TransactionIndexCheck | None

    @classmethod
    def open(
        cls,
        fs: FileSystem,
        directory: str,
        name: str,
        base_offset: int,
        report: CheckReport,
        needed: bool,
    ) -> "SegmentIndexes":
        """Read the indexes of the segment at ``base_offset``, and return the checks for them.

        A corrupt index is reported as a problem. A missing index is reported only if ``needed`` is
        true, which means that the segment is not empty. ``name`` is how the report refers to
        ``directory``. Raises OSError.
        """

        def checked[Check](suffix: str, make: Callable[[str, str], Check]) -> Check | None:
            file = segment_file(base_offset, suffix)
            path = os.path.join(directory, file)
            shown = os.path.join(name, file)
            if suffix != TXN_INDEX_SUFFIX and not fs.exists(path):
                if needed:
                    report.problem(shown, None, "the index is missing")
                return None
            try:
                return make(path, shown)
            except CorruptIndex as error:
                report.problem(shown, None, str(error).replace(path, "this file"))
                return None

        def offsets(path: str, shown: str) -> OffsetIndexCheck:
            index = OffsetIndex(fs, path, base_offset)
            index.sanity_check()
            return OffsetIndexCheck(report, shown, index)

        def times(path: str, shown: str) -> TimeIndexCheck:
            index = TimeIndex(fs, path, base_offset)
            index.sanity_check()
            return TimeIndexCheck(report, shown, index)

        def transactions(path: str, shown: str) -> TransactionIndexCheck:
            return TransactionIndexCheck(report, shown, TransactionIndex(fs, path, base_offset))

        return cls(
            checked(INDEX_SUFFIX, offsets),
            checked(TIME_INDEX_SUFFIX, times),
            checked(TXN_INDEX_SUFFIX, transactions),
        )

    def batch(self, batch: BatchPosition, *, aborts: bool) -> None:
        """Check the segment's indexes against the next batch.

        ``aborts`` is true if the batch is an abort marker. The caller must then have called
        :meth:`aborted` for the batch already.
        """
        if self.offsets is not None:
            self.offsets.batch(batch)
        if self.times is not None:
            self.times.batch(batch)
        if self.transactions is not None and not aborts:
            self.transactions.batch(batch)

    def aborted(self, producer_id: int, ended: EndedTxn, marker_offset: int) -> None:
        """Check the transaction index entry for an abort marker."""
        if self.transactions is not None:
            self.transactions.aborted(producer_id, ended, marker_offset)

    def end(self, next_offset: int) -> None:
        """Finish the checks. ``next_offset`` is the offset after the last batch."""
        if self.offsets is not None:
            self.offsets.end()
        if self.times is not None:
            self.times.end()
        if self.transactions is not None:
            self.transactions.end(next_offset)
