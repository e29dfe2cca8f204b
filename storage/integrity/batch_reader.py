"""The checks of single batches in a ``.log`` file, and the search for batches that pass them.

A batch's CRC does not cover its offset, length or leader epoch. Those are compared with its
neighbours, and a last batch's offset with the recovery point and the high watermark.
"""

import re
from binascii import crc32
from collections.abc import Iterator
from typing import Final

from kavka.protocol.records.batch import (
    CRC_START,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC_OFFSET,
    BatchHeader,
    read_header,
)
from kavka.protocol.records.crc import crc32c
from kavka.storage.encryption.batches import CRC_OF_FORMAT, ENCRYPTED
from kavka.storage.fs import File, FileSystem
from kavka.storage.integrity.batch_scan import BatchPosition, parse_batch
from kavka.storage.integrity.file_buffer import FIRST_READ, LARGEST_READ, FileBuffer

BAD_CHECKSUM: Final = "the checksum of a batch does not match"

# The start of a batch of any format, given the alternatives for its offset's first four bytes.
_BATCH_START: Final = rb"""(?sx)(?=
    (?:%b) ....              # offset
    (?!\0{4}) [\0-\x7f] ...  # positive length
    ....                     # leader epoch or CRC
    [\0-\x02\x12]            # magic
)"""


class BatchReader:
    """Verifying reader for the first ``end`` bytes of a log file. Raises OSError.

    ``offset_limit`` is the first offset that the file cannot hold. ``known_end`` is a stored log
    end, and ``exact_end`` an offset that is known to follow the file's last batch.
    ``may_be_compacted`` means that the cleaner may have rewritten the file, and ``is_rolled``
    that the next segment starts at ``offset_limit``.
    """

    __slots__ = (
        "_exact_end",
        "buffer",
        "end",
        "is_rolled",
        "known_end",
        "may_be_compacted",
        "offset_limit",
    )

    def __init__(
        self,
        fs: FileSystem,
        file: File,
        end: int,
        offset_limit: int,
        known_end: int = -1,
        exact_end: int = -1,
        *,
        may_be_compacted: bool = False,
        is_rolled: bool = False,
    ) -> None:
        self.buffer = FileBuffer(fs, file, end)
        self.end = end
        self.offset_limit = offset_limit
        self.known_end = known_end
        self._exact_end = exact_end
        self.may_be_compacted = may_be_compacted
        self.is_rolled = is_rolled

    @property
    def reached_offset(self) -> int:
        """The end offset that the file is known to reach, or -1."""
        return self.offset_limit if self.is_rolled else max(self.known_end, self._exact_end)

    # -- reading ----------------------------------------------------------------------------

    def header_at(self, position: int) -> BatchPosition | None:
        """Return what a header at ``position`` states, even if its batch is incomplete."""
        return parse_batch(self.buffer.read(position, HEADER_SIZE), 0, position)

    def batch_at(self, position: int) -> BatchPosition | None:
        """Return the unverified batch at ``position``, or None if there is no complete one."""
        batch = self.header_at(position) if 0 <= position < self.end else None
        return batch if batch is not None and position + batch.size <= self.end else None

    def headers_in(self, position: int, size: int) -> Iterator[BatchHeader]:
        """Yield what may be the batch headers in a damaged range. Any field can be wrong."""
        end = position + size
        while position < end:
            header = read_header(self.buffer.read(position, HEADER_SIZE), 0)
            yield header
            if header.size < HEADER_SIZE:
                return
            position += header.size

    def data_end(self, position: int, expected: int) -> int:
        """Return the position after the file's last non-zero byte, but at least ``position``.

        ``position`` follows an intact batch, and ``expected`` is the offset there.
        """
        is_record_missing = expected < self.known_end
        return self.buffer.data_end(position, may_trust_holes=not is_record_missing)

    # -- verifying --------------------------------------------------------------------------

    def flaw(self, batch: BatchPosition, expected: int, epoch: int = -1) -> str:
        """Return what is wrong with a batch, or "". ``epoch`` is that of the previous batch."""
        if not expected <= batch.base_offset <= batch.last_offset:
            return f"offset {batch.base_offset} is out of order"
        if not self.matches_checksum(batch):
            return BAD_CHECKSUM
        has_gap = batch.base_offset > expected
        if has_gap and batch.last_offset >= self.offset_limit:
            return f"offset {batch.last_offset} is too large for the segment"
        if has_gap or batch.leader_epoch != epoch:
            return self._conflict_with_next(batch, expected, epoch)
        return ""

    def _conflict_with_next(self, batch: BatchPosition, expected: int, epoch: int) -> str:
        after = self.batch_at(batch.end)
        if after is None:
            return ""
        last_without_gap = expected + batch.last_offset - batch.base_offset
        if last_without_gap < after.base_offset <= batch.last_offset:
            return f"offset {batch.base_offset} is out of order"
        neighbours_agree = 0 <= epoch == after.leader_epoch
        if batch.header is not None and neighbours_agree and batch.leader_epoch != epoch:
            return f"leader epoch {batch.leader_epoch} is out of order"
        return ""

    def flaw_as_last(self, batch: BatchPosition, expected: int) -> str:
        """Return what is wrong with a last batch's offset, which no later batch can contradict."""
        if batch.base_offset == expected:
            return ""
        end_without_gap = expected + batch.last_offset - batch.base_offset + 1
        # After a truncation into a gap, a known end may be where the next batch begins.
        fits_known_end = end_without_gap == self.known_end != batch.base_offset
        exceeds_exact_end = end_without_gap <= self._exact_end <= batch.last_offset
        # Compaction may have removed the batch that a known end followed.
        is_shifted = exceeds_exact_end or (fits_known_end and not self.may_be_compacted)
        if is_shifted and self.batch_at(batch.end) is None:
            return f"offset {batch.last_offset} is beyond the end of the log"
        return ""

    def is_valid(self, batch: BatchPosition, expected: int) -> bool:
        """Return whether a batch has no flaw, and an offset that the file can hold."""
        return batch.base_offset < self.offset_limit and not self.flaw(batch, expected)

    def matches_checksum(self, batch: BatchPosition) -> bool:
        """Return whether a batch's bytes, up to its stated end, have its stored CRC."""
        stored, start, crc = self.checksum_fields(batch)
        return self.extend_crc(batch, crc, start, batch.end) == stored

    def checksum_fields(self, batch: BatchPosition) -> tuple[int, int, int]:
        """Return a batch's stored CRC, the position from which it applies, and its first value."""
        header = batch.header
        if header is None:
            stored = self.buffer.read(batch.position, MAGIC_OFFSET)[LOG_OVERHEAD:]
            return int.from_bytes(stored, "big"), batch.position + MAGIC_OFFSET, 0
        first_value = CRC_OF_FORMAT if header.magic == ENCRYPTED else 0
        return header.crc, batch.position + CRC_START, first_value

    def extend_crc(self, batch: BatchPosition, crc: int, position: int, end: int) -> int:
        """Return ``crc`` extended by a range of the file, with the CRC of the batch's format."""
        while position < end:  # in parts, because a damaged length can span the whole segment
            size = end - position if end - position < LARGEST_READ else LARGEST_READ
            part = self.buffer.read(position, size)
            crc = crc32(part, crc) if batch.header is None else crc32c(part, crc)
            position += size
        return crc

    # -- searching --------------------------------------------------------------------------

    def valid_batches_after(self, position: int, expected: int) -> Iterator[BatchPosition]:
        """Yield the valid batches that start at any byte after ``position``."""
        for at in self._candidates(position, expected):
            batch = self.batch_at(at)
            if batch and self.is_valid(batch, expected):
                yield batch

    def _candidates(self, position: int, expected: int) -> Iterator[int]:
        """Yield the later positions that could start a batch, without Python code per byte."""
        prefixes = {each.to_bytes(8, "big")[:4] for each in (expected, self.offset_limit)}
        pattern = re.compile(_BATCH_START % b"|".join(map(re.escape, sorted(prefixes))))
        for start in range(position + 1, self.data_end(position, expected), FIRST_READ):
            size = min(FIRST_READ + MAGIC_OFFSET, self.end - start)
            data = self.buffer.read(start, size)
            if data != bytes(size):
                yield from (start + found.start() for found in pattern.finditer(data))
