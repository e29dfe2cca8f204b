"""The rules that find where a damaged batch ends.

A record can itself contain batches. A damaged batch's stated length therefore stands, and the
batches within it are not read, unless there is evidence against it. A *run* is a series of adjacent
valid batches. A header is *usable* if it has a CRC and a possible record count; after such a
header, a run must begin with the next offset and the same leader epoch.

The bytes are the better evidence, so the first four rules come first:

1. **Earlier checksum:** the batch's CRC matches at an earlier end.
2. **Erased header:** zeros have erased its CRC, and a batch has the next offset and the same epoch.
3. **Crossing run:** a run crosses the stated end and continues.
4. **Last run:** a run ends the file with no known offset missing, and the stated end lies beyond
   the file or inside that run.
5. **Missing offset:** the header is usable, the file is known to have the next offset, and a run
   begins with it.

A damaged batch that contains batches can have the same bytes as a wrong header before real ones,
so these rules can err in both ways, and each further rule would trade one error for another:

* Batches inside a record can pass if they begin with exactly the next offset, and either the real
  batch is lost or the length is wrong. Before an offset gap, they can also pass if they end at the
  last byte of the damaged batch.
* If damage both raises a length and breaks the CRC, the intact batches within that length can count
  as damaged. Below the known end, that takes further damage, an offset gap or a new leader epoch
  within or right after that length. At or above it, they can pass for a torn write.
"""

from collections.abc import Iterator
from itertools import tee
from typing import Final, NamedTuple

from kavka.protocol.records.batch import HEADER_SIZE, MAGIC_OFFSET
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.batch_scan import BatchPosition, parse_batch

_OFFSET_SIZE: Final = 8


class _Run(NamedTuple):
    """A series of adjacent valid batches that starts inside a damaged batch's stated length."""

    start: int
    last: BatchPosition


def end_without_header(reader: BatchReader, position: int) -> int:
    """Return the end of a damaged batch whose offset or magic byte is invalid.

    Its length counts only if the CRC of a v2 batch fits it. Otherwise nothing shows where the batch
    ends, so this returns the earliest possible end, even if that is inside a record. That includes
    an encrypted batch, whose records cannot be taken for batches.
    """
    earliest = position + 1
    header = bytearray(reader.buffer.read(position, HEADER_SIZE))
    header[MAGIC_OFFSET] = 2
    batch = parse_batch(bytes(header), 0, position)
    if batch is None or _has_impossible_count(batch):  # spares summing a length of garbage
        return earliest
    is_confirmed = batch.end <= reader.end and reader.matches_checksum(batch)
    return batch.end if is_confirmed else earliest


def _has_impossible_count(batch: BatchPosition) -> bool:
    header = batch.header
    return header is not None and not 0 <= header.records_count <= header.last_offset_delta + 1


class DamagedBatch:
    """A batch that failed its checks, although its header has a plausible offset.

    ``expected`` is the lowest offset that can follow the intact batches before it.
    """

    def __init__(self, reader: BatchReader, stated: BatchPosition, expected: int) -> None:
        self._reader = reader
        self._stated = stated
        self._expected = expected
        stored_crc, _, _ = reader.checksum_fields(stated)
        self._is_erased = stored_crc == 0
        self._has_usable_header = not self._is_erased and not _has_impossible_count(stated)

    def end(self) -> int:
        """Return the position at which the batch ends."""
        stated = self._stated
        later, later_again = tee(self._later_batches())  # the search is the slow part
        end = self._end_by_bytes(later)
        is_next_offset_known = stated.last_offset + 1 < self._reader.reached_offset
        if end == stated.end and is_next_offset_known and self._has_usable_header:
            return self._end_by_missing_offset(later_again)
        return end

    def _later_batches(self) -> Iterator[BatchPosition]:
        """Yield the valid batches after the header.

        A run is followed by its lengths, and the search byte by byte resumes only in its last
        batch. That saves time, because every v2 header has bytes that look like a v1 message of
        many megabytes, whose CRC is slow to check.
        """
        reader = self._reader
        position = self._stated.position
        while batch := next(reader.valid_batches_after(position, self._expected), None):
            while batch and reader.is_valid(batch, self._expected):
                yield batch
                position = batch.position
                batch = reader.batch_at(batch.end)

    # -- rules 1 to 4 -----------------------------------------------------------------------

    def _end_by_bytes(self, later: Iterator[BatchPosition]) -> int:
        """Return the end that the file's bytes show, or else the stated one."""
        stated = self._stated
        stored_crc, summed_to, crc = self._reader.checksum_fields(stated)
        run = None  # the latest
        for batch in later:
            if batch.position >= stated.end:
                return run.start if run and self._is_crossing_run(run, batch) else stated.end
            crc = self._reader.extend_crc(stated, crc, summed_to, batch.position)
            summed_to = max(summed_to, batch.position)
            has_earlier_checksum = crc == stored_crc
            follows_erased_header = self._is_erased and batch.continues(stated)
            if has_earlier_checksum or follows_erased_header:
                return batch.position
            may_begin_run = batch.continues(stated) or not self._has_usable_header
            is_inside_run = run is not None and batch.position < run.last.end
            if run and batch.adjoins(run.last):
                run = _Run(run.start, batch)
            elif may_begin_run and not is_inside_run:
                run = _Run(batch.position, batch)
        return run.start if run and self._is_last_run(run) else stated.end

    def _is_crossing_run(self, run: _Run, batch: BatchPosition) -> bool:
        """Return whether a run crosses the stated end, and ``batch`` continues it.

        Crossing that end alone is not enough: the zeros after a value can complete a batch.
        """
        return batch.position > self._stated.end and batch.adjoins(run.last)

    def _is_last_run(self, run: _Run) -> bool:
        """Return whether a run is the real end of the file."""
        reader = self._reader
        last = run.last
        # Unless the stated end is impossible, any zeros after the run may belong to this batch.
        is_end_beyond_file = self._stated.end > reader.end
        is_end_inside_run = self._stated.end < last.end == reader.end
        if not is_end_beyond_file and not is_end_inside_run:
            return False
        next_offset = last.last_offset + 1
        if next_offset < reader.reached_offset:  # the file was cut inside a value
            return False
        return reader.data_end(last.end, next_offset) == last.end

    # -- rule 5 -----------------------------------------------------------------------------

    def _end_by_missing_offset(self, later: Iterator[BatchPosition]) -> int:
        """Return the start of a run that begins with the next offset, or else the stated end.

        Of several such runs, the first one counts whose next offset may follow it, even if a crash
        has torn the file there. The stated end stands if the first valid batch after it contradicts
        the run's offsets, or if the run stops before it and a gap can explain the missing offset.
        """
        stated = self._stated
        run = None
        for batch in later:
            is_inside_run = run is not None and batch.position < run.last.end
            if batch.position > stated.end and is_inside_run:
                continue
            if batch.position >= stated.end:
                if run and self._is_crossing_run(run, batch):
                    return run.start
                if run and self._contradicts(batch, run):
                    return stated.end
                break
            if run and batch.adjoins(run.last):
                run = _Run(run.start, batch)
            elif batch.continues(stated) and not is_inside_run:
                is_in_torn_tail = run is not None and self._may_go_on(run)
                if not is_in_torn_tail:
                    run = _Run(batch.position, batch)
        if run is None:
            return stated.end
        stops_early = run.last.end < stated.end
        if stops_early and self._may_precede_gap():
            return stated.end
        return run.start if self._may_go_on(run) else stated.end

    def _contradicts(self, batch: BatchPosition, run: _Run) -> bool:
        """Return whether a later batch has an offset that the run has used already."""
        may_be_zeroed = batch.base_offset <= self._expected  # as a crash can leave it
        return not may_be_zeroed and batch.base_offset <= run.last.last_offset

    def _may_precede_gap(self) -> bool:
        """Return whether the stated length may be right, with an offset gap after the batch."""
        reader = self._reader
        stated = self._stated
        if not reader.is_rolled and not reader.may_be_compacted:
            return False
        if after := reader.batch_at(stated.end):
            return after.base_offset > stated.last_offset
        rest = reader.end - stated.end
        return rest >= 0 and reader.buffer.are_zeros(stated.end, min(rest, HEADER_SIZE))

    def _may_go_on(self, run: _Run) -> bool:
        """Return whether a run's next offset follows it, with each byte right, zero or cut off."""
        end = run.last.end
        found = self._reader.buffer.read(end, _OFFSET_SIZE)[: self._reader.end - end]
        wanted = (run.last.last_offset + 1).to_bytes(_OFFSET_SIZE, "big")
        return all(byte in (0, right) for byte, right in zip(found, wanted, strict=False))
