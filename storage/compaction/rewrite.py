"""The compaction algorithm: build the offset map from the dirty range, then rewrite the segments.

This runs in a worker, off the event loop. It only reads inactive segments and writes ``.cleaned``
files next to them. A record is retained if it is the latest for its key.

The first pass that retains a tombstone, or a marker whose transaction has no records left, writes a
delete horizon into the batch (KIP-534): the current time plus ``delete.retention.ms``. The first
pass after that time removes it. Message formats v0 and v1 have no field for a horizon, so their
tombstones expire by file modification time.

Differences from Kafka's ``Cleaner``:

* CRCs are verified, so a corrupt batch never gets a new, valid CRC. The partition is marked
  uncleanable and left unchanged instead.
* A marker that must be retained, as an active producer's last entry or as the last batch of the
  pass, is kept intact. Kafka empties it, after which a log replay no longer restores the producer's
  epoch.
* The log's last record stays until another follows, even if it is an expired tombstone or has no
  key. An empty batch does not advance librdkafka's position, which would never reach the end.
* A batch gets its delete horizon only when the offset map covers the whole batch. Until then, the
  values that its tombstones delete may still be in the log.
* An abort removes records only once its marker is in the range being cleaned. An unclean election
  can take a later marker, and after a crash only the records show which transaction that reopens.
* Markers are never looked up in the offset map.
* A dirty range that fits into the map is clean up to the next segment, even if its last offsets are
  missing.
"""

import os
from collections.abc import Generator, Iterator, Sequence
from itertools import pairwise
from struct import Struct
from typing import Final

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    LOG_OVERHEAD,
    BatchHeader,
    crc_ok,
    iter_batches,
    read_header,
    records_payload,
)
from kavka.protocol.records.control import ControlType, EndTxnMarker, read_end_txn_marker
from kavka.protocol.records.legacy import read_records
from kavka.protocol.records.record import INT64_MAX
from kavka.storage.compaction.grouping import SourceSize, group_segments
from kavka.storage.compaction.job import (
    CleanedGroup,
    CleanedLog,
    CleanerControl,
    CleaningJob,
    SourceSegment,
)
from kavka.storage.compaction.new_segment import NewSegment
from kavka.storage.compaction.offset_map import KEYLESS, OffsetMap
from kavka.storage.compaction.record_filter import (
    GOES,
    STAYS,
    TOMBSTONE,
    BatchKeys,
    FilteredBatch,
    emptied_batch,
    filter_batch,
    filter_message_set,
    scan_keys,
)
from kavka.storage.compaction.transactions import CleanedTransactions
from kavka.storage.encryption.batches import FRONT_SIZE, decrypt, key_id_of, whole_batches
from kavka.storage.fs import FileSystem
from kavka.storage.log.own_files import is_own_file
from kavka.storage.log.txn_index import AbortedTxn, decode_entries
from kavka.storage.names import (
    CLEANED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    segment_file,
)

_OFFSETS: Final = Struct(">q15xi")  # the base offset and last offset delta of a v2 batch
_SMALLEST_BUFFER: Final = 4096  # bytes; lower bound for the configured size
_SEGMENT_BYTES_MAX: Final = 2**31 - 1  # the largest position that an index can hold
_ENCRYPTION_GROWTH: Final = 1.75  # worst-case size factor, reached by the smallest batches
_REMOVED: Final = FilteredBatch(b"", 0, -1, -1)

Events = Generator[CleanedGroup | CleanedLog]
"""The results that a log cleaner worker yields.

There is a ``CleanedGroup`` for each new segment, and then a final ``CleanedLog``.
"""

Chunk = tuple[bytes, list[tuple[int, int, int]]]
"""Bytes read from a log, and (position, size, magic) of each complete batch in them."""


def remove_cleaned(fs: FileSystem, directory: str) -> None:
    """Remove the ``.cleaned`` files of an interrupted pass from ``directory``. Raises OSError."""
    try:
        names = fs.listdir(directory)
    except FileNotFoundError:
        return
    for name in names:
        if name.endswith(CLEANED_SUFFIX) and is_own_file(name):
            fs.unlink(os.path.join(directory, name), missing_ok=True)


class Rewriter:
    """The compaction of one log. Iterate over :meth:`run` to perform it."""

    def __init__(self, job: CleaningJob, fs: FileSystem, control: CleanerControl) -> None:
        self._job = job
        self._fs = fs
        self._control = control
        self._buffer = max(job.buffer_bytes, _SMALLEST_BUFFER)
        self._last_of = {each.producer_id: each for each in job.producers}
        self._map = OffsetMap(job.map_bytes, job.map_load, job.first_dirty, job.first_uncleanable)
        self._end = job.first_dirty  # end of the range that the offset map covers
        bases = [each.base_offset for each in job.segments]
        self._limits = dict(pairwise([*bases, job.first_uncleanable]))  # the next base offsets
        self._mapped: set[int] = set()  # producers whose open transaction counts as committed
        self._mtimes: dict[int, int] = {}  # by base offset, ms
        horizon = job.now_ms + job.delete_retention_ms
        self._new_horizon = horizon if horizon <= INT64_MAX else None
        self._spare_bytes = 0  # bytes that new delete horizons may add to the current segment
        self._legacy_horizon = 0  # v0 and v1 tombstones expire in segments with an mtime up to this
        self._keeps_deletes = True  # whether the current batch keeps its tombstones
        self._purged_to = 0
        self._bytes_read = 0
        self._bytes_written = 0
        self._records_read = 0
        self._records_kept = 0
        self._keyless = 0

    def run(self) -> Events:
        """Compact the log, yielding a ``CleanedGroup`` per new segment and then a ``CleanedLog``.

        Each new segment replaces a group of old segments. It is yielded once its ``.cleaned`` files
        are complete and synced, and the caller must then rename or remove those files. Raises
        CleaningAborted and OSError, and KafkaError if the log is corrupt.
        """
        job = self._job
        for source in job.segments:
            stat = self._fs.stat(self._path(source.base_offset, LOG_SUFFIX))
            if stat is None:
                raise FileNotFoundError(self._path(source.base_offset, LOG_SUFFIX))
            self._mtimes[source.base_offset] = stat.mtime_ms
        clean = [each.base_offset for each in job.segments if each.base_offset < job.first_dirty]
        if clean:
            self._legacy_horizon = self._mtimes[clean[-1]] - job.delete_retention_ms - job.hold_ms
        aborted = [*decode_entries(job.aborted)]
        self._build_map(CleanedTransactions(self._reaching(aborted, job.first_dirty)))
        transactions = CleanedTransactions(aborted)
        sources = [each for each in job.segments if each.base_offset < self._end]
        sizes = [
            SourceSize(
                each.base_offset,
                each.size,
                self._file_size(each.base_offset, INDEX_SUFFIX),
                self._file_size(each.base_offset, TIME_INDEX_SUFFIX),
                each.window,
            )
            for each in sources
        ]
        groups = group_segments(
            sizes, job.segment_bytes, job.segment_index_bytes, job.first_uncleanable
        )
        for group in groups:
            yield self._rewrite(group, transactions)
        yield CleanedLog(
            self._end,
            self._bytes_read,
            self._bytes_written,
            self._records_read,
            self._records_kept,
            self._map.size,
            self._map.utilization,
            self._keyless,
        )

    # -- reading ------------------------------------------------------------------------------

    def _path(self, base_offset: int, suffix: str) -> str:
        return os.path.join(self._job.directory, segment_file(base_offset, suffix))

    def _file_size(self, base_offset: int, suffix: str) -> int:
        stat = self._fs.stat(self._path(base_offset, suffix))
        return stat.size if stat else 0

    @staticmethod
    def _reaching(aborted: list[AbortedTxn], offset: int) -> list[AbortedTxn]:
        return [txn for txn in aborted if txn.last_offset >= offset]

    def _chunks(self, source: SourceSegment | SourceSize) -> Iterator[Chunk]:
        """Yield a segment's batches one buffer at a time, growing the buffer for a larger batch."""
        fs = self._fs
        file = fs.open(self._path(source.base_offset, LOG_SUFFIX))
        try:
            position, size = 0, source.size
            read_size, expected = self._buffer, source.base_offset
            limit = self._limits[source.base_offset]
            encrypted = key_id_of(fs.pread(file, FRONT_SIZE, 0)) != b""
            while position < size:
                read = fs.pread(file, min(read_size, size - position), position)
                self._control.account(len(read))
                if len(read) < min(read_size, size - position):
                    raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{file.path} was cut short")
                data = decrypt(read, self._job.keys) if encrypted else read
                batches = [*iter_batches(data)]
                if not batches:
                    read_size = self._whole_batch(read, size - position)
                    continue
                for at, _, magic in batches:
                    # No CRC covers an offset, and a wrong one would supersede newer records.
                    base, delta = _OFFSETS.unpack_from(data, at) if magic == 2 else (expected, -1)
                    if base < expected or (expected < base and base + delta >= limit):
                        raise KafkaError(
                            ErrorCode.CORRUPT_MESSAGE,
                            f"offset {base} is out of order in {file.path}",
                        )
                    expected = base + delta + 1
                yield data, batches
                at, length, _ = batches[-1]
                position += whole_batches(read) if encrypted else at + length
                read_size = self._buffer
        finally:
            file.close()

    @staticmethod
    def _whole_batch(data: bytes, left: int) -> int:
        """Return the full size of the incomplete batch at the start of ``data``."""
        size = left + 1
        if len(data) >= LOG_OVERHEAD:
            size = int.from_bytes(data[8:LOG_OVERHEAD], "big", signed=True) + LOG_OVERHEAD
        if not len(data) < size <= left:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE, "a batch extends past the end of its segment"
            )
        return size

    def _header(self, data: bytes, at: int, size: int) -> BatchHeader:
        header = read_header(data, at)
        if not crc_ok(data, at, size):
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"the checksum of the batch at offset {header.base_offset} does not match",
            )
        return header

    @staticmethod
    def _marker(data: bytes, at: int, header: BatchHeader) -> EndTxnMarker | None:
        return read_end_txn_marker(data, at, header) if header.records_count else None

    # -- building the offset map --------------------------------------------------------------

    def _build_map(self, transactions: CleanedTransactions) -> None:
        """Add the keys of the dirty range to the offset map, until the map is full."""
        job = self._job
        for number, source in enumerate(job.segments):
            following = job.segments[number + 1 :]
            if following and following[0].base_offset <= job.first_dirty:
                continue
            for data, batches in self._chunks(source):
                for at, size, magic in batches:
                    if not self._map_batch(data, at, size, magic, transactions):
                        return
        self._end = job.first_uncleanable

    def _map_batch(
        self, data: bytes, at: int, size: int, magic: int, transactions: CleanedTransactions
    ) -> bool:
        """Add a batch's keys to the offset map; return False if the map is full."""
        first_dirty = self._job.first_dirty
        if magic < 2:
            for each in read_records(data, at, size, magic, DECOMPRESSED_BATCH_BYTES_MAX):
                # The order of these offsets is unchecked; an empty range turns the marks off.
                if self._map.put(([each.key], [each.offset], {}), 0, -1) is not None:
                    return False
                self._end = max(self._end, each.offset + 1)
            return True
        header = self._header(data, at, size)
        if header.is_control:
            marker = self._marker(data, at, header)
            transactions.on_marker(header, marker)
            if marker and marker.type is ControlType.ABORT and header.producer_id in self._mapped:
                raise KafkaError(
                    ErrorCode.CORRUPT_MESSAGE,
                    f"no transaction index lists the abort at offset {header.base_offset}",
                )
            self._mapped.discard(header.producer_id)
        elif not transactions.on_data(header) and header.last_offset >= first_dirty:
            if header.is_transactional and header.records_count:
                self._mapped.add(header.producer_id)
            payload = records_payload(data, at, header, DECOMPRESSED_BATCH_BYTES_MAX)
            keys = scan_keys(payload, header.records_count)
            rest = self._map.put(keys, header.base_offset, header.last_offset)
            if rest is not None:
                self._end = max(self._end, first_dirty + 1, min(rest, header.last_offset))
                return False
        self._end = max(self._end, header.next_offset)
        return True

    # -- writing the new segments -------------------------------------------------------------

    def _rewrite(
        self, group: Sequence[SourceSize], transactions: CleanedTransactions
    ) -> CleanedGroup:
        job = self._job
        key = job.keys.newest if job.encrypts else None
        total = sum(source.size for source in group)
        if key is not None and total * _ENCRYPTION_GROWTH <= _SEGMENT_BYTES_MAX:
            total = int(total * _ENCRYPTION_GROWTH)
        else:
            key = None
        self._spare_bytes = _SEGMENT_BYTES_MAX - total
        with NewSegment(job, self._fs, self._control, group[0].base_offset, key) as target:
            for source in group:
                keeps_legacy_deletes = self._mtimes[source.base_offset] > self._legacy_horizon
                self._bytes_read += source.size
                for data, batches in self._chunks(source):
                    for at, size, magic in batches:
                        if magic < 2:
                            self._keeps_deletes = keeps_legacy_deletes
                            self._rewrite_message_set(data, at, size, magic, target)
                        else:
                            self._rewrite_batch(data, at, size, transactions, target)
                    target.write(self._buffer)
            cleaned = target.complete(self._mtimes[group[-1].base_offset])
            self._bytes_written += cleaned.size
            sources = tuple(each.base_offset for each in group)
            return cleaned._replace(sources=sources, purged_to=self._purged_to)

    def _rewrite_message_set(
        self, data: bytes, at: int, size: int, magic: int, target: NewSegment
    ) -> None:
        left = filter_message_set(data, at, size, magic, self._keep)
        self._records_kept += left.records
        if left.records:
            target.add(left.data, left.last_offset, left.last_offset, left.max_timestamp)

    def _rewrite_batch(
        self, data: bytes, at: int, size: int, transactions: CleanedTransactions, target: NewSegment
    ) -> None:
        header = self._header(data, at, size)
        horizon = header.delete_horizon
        self._keeps_deletes = horizon is None or self._job.now_ms - self._job.hold_ms < horizon
        self._records_read += header.records_count
        whole = memoryview(data)[at : at + size]
        left = FilteredBatch(whole, header.records_count, header.last_offset, header.max_timestamp)
        must_stay = self._must_stay(header)
        if header.is_control:
            may_go, aborted = transactions.on_marker(header, self._marker(data, at, header))
            if aborted is not None:
                target.add_aborted(aborted)
            if may_go and header.base_offset < self._end:
                if self._keeps_deletes or must_stay:
                    left = self._filter(whole, header, b"")
                else:
                    left, self._purged_to = _REMOVED, header.next_offset
        elif transactions.on_data(header):
            if transactions.abort_offset(header) < self._job.first_uncleanable:
                left = _REMOVED
            else:  # remove only what would also go if the transaction had committed
                self._keeps_deletes = True
                left = self._filter(whole, header, b"")
        elif header.base_offset < self._end:
            marks = self._map.marks(header.base_offset, left.last_offset)
            if marks and marks.count(GOES) == left.records:
                left = _REMOVED
            elif not marks or marks.count(STAYS) < len(marks):
                left = self._filter(whole, header, marks)
        self._records_kept += left.records
        if left.records:
            target.add_batch(left.data, header, left.max_timestamp)
        elif must_stay:
            target.add_batch(emptied_batch(header), header, header.max_timestamp)

    def _must_stay(self, header: BatchHeader) -> bool:
        """Return whether a batch must be retained even if all its records are removed.

        Two kinds of batch are retained. One is the last batch of the range being cleaned, because
        consumers and followers need its offsets to advance to the next segment, which may be empty.
        The other is the last batch of an active producer, because it preserves the producer's
        sequence number or epoch.
        """
        if header.next_offset == self._job.first_uncleanable:
            return True
        last = self._last_of.get(header.producer_id)
        if last is None:
            return False
        if last.last_offset >= 0:
            return last.last_offset == header.last_offset
        return header.is_control and last.epoch == header.producer_epoch

    def _filter(self, batch: memoryview, header: BatchHeader, marks: bytes) -> FilteredBatch:
        """Remove records from a batch, given the map's marks, and set its delete horizon if needed.

        Setting the delete horizon can make the batch larger, because the records' timestamp deltas
        get longer. If the new segment has no room for the extra bytes, a later cleaning pass sets
        the horizon instead.
        """
        payload = records_payload(batch, 0, header, DECOMPRESSED_BATCH_BYTES_MAX)
        has_every_mark = 0 < len(marks) == header.records_count  # not if offsets are missing
        if not (has_every_mark and self._keeps_deletes) or KEYLESS in marks:
            marks = self._decide(scan_keys(payload, header.records_count), header)
        horizon = self._new_horizon if header.last_offset < self._end else None
        left = filter_batch(batch, header, payload, marks, horizon)
        if len(left.data) - header.size > self._spare_bytes:
            left = filter_batch(batch, header, payload, marks)
        self._spare_bytes -= len(left.data) - header.size
        return left

    def _decide(self, batch: BatchKeys, header: BatchHeader) -> bytes:
        """Return the marks of a batch's records, by looking up their keys."""
        keys, deltas, nulls = batch
        if header.is_control:
            return bytes(len(keys))
        base = header.base_offset
        marks = self._map.superseded(keys, deltas, base)
        # For a key with a value in the map's range, the lookup is all that _keep would do.
        is_covered = base + max(deltas, default=0) < self._end
        for index in nulls if is_covered else range(len(keys)):
            has_value = nulls.get(index, True)
            if self._keep(base + deltas[index], keys[index], has_value):
                marks[index] = STAYS if has_value else TOMBSTONE
            else:
                marks[index] = GOES
        return bytes(marks)

    def _keep(self, offset: int, key: bytes | None, has_value: bool) -> bool:
        # Not the log end offset: later records may be truncated, or wait in an open transaction.
        is_last_record = offset + 1 == self._job.last_stable_offset
        if offset >= self._end or is_last_record:
            return True
        if key is None:
            self._keyless += 1
            return False
        if not (has_value or self._keeps_deletes):
            self._purged_to = max(self._purged_to, offset + 1)  # offsets may be out of order
            return False
        return self._map.superseded([key], [0], offset)[0] != GOES
