"""Verification of a ``.log`` file: every byte belongs to an intact batch or to a damaged range.

A batch's CRC does not cover its offset, length or leader epoch, so those are compared with its
neighbours. After damage, the survey searches for the next intact batch and continues there.
"""

import errno
import re
from binascii import crc32
from collections.abc import Iterator
from typing import Final, NamedTuple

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
from kavka.storage.fs import PAGE_SIZE, File, FileSystem
from kavka.storage.integrity.batch_scan import BatchPosition, parse_batch

BAD_CHECKSUM: Final = "the checksum of a batch does not match"
_FIRST_READ: Final = 1 << 13  # bytes; doubles with each read, because most surveys are short
_LARGEST_READ: Final = 1 << 20
_SECTOR: Final = 512
_OFFSET_SIZE: Final = 8
_OFFSET_MODULI: Final = tuple(256**kept for kept in range(8))  # by the bytes that an offset keeps
_HOLE_MARGIN: Final = 1 << 16  # the part of a reported hole that is read nevertheless
_UNREADABLE_PAGES_MAX: Final = 16  # in one read; with more, the disk has failed


class Damage(NamedTuple):
    """A byte range of a segment that should hold certain offsets, but has no intact batch."""

    position: int
    size: int  # 0 if the bytes are missing
    base_offset: int
    last_offset: int  # below ``base_offset`` if no offset is affected
    reason: str
    unreplayed_from: int = -1
    """If the producer state was built without this range: the first offset of the transactions
    that were open there, whose outcome is unknown, or else ``base_offset``."""

    def includes(self, offset: int) -> bool:
        """Return whether the range has ``offset``, or has no offset and lies just before it."""
        return self.base_offset <= offset <= max(self.last_offset, self.base_offset)


def read_around_errors(fs: FileSystem, file: File, size: int, position: int) -> bytes:
    """Read a range, with zeros in place of a few bad sectors. Raises OSError if the disk failed."""
    try:
        return fs.pread(file, size, position)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        failure = error
    # The margins show whether anything else in the file is readable.
    margin = _UNREADABLE_PAGES_MAX * PAGE_SIZE
    start, pages, unreadable = max(position - position % PAGE_SIZE - margin, 0), [], 0
    for at in range(start, min(position + size + margin, fs.file_size(file)), PAGE_SIZE):
        try:
            pages.append(fs.pread(file, PAGE_SIZE, at))
        except OSError:
            pages.append(bytes(PAGE_SIZE))
            unreadable += 1
            if unreadable > _UNREADABLE_PAGES_MAX:
                raise
    if unreadable == len(pages):
        raise failure
    return b"".join(pages)[position - start : position - start + size]


def _sector_moduli(batch: BatchPosition) -> tuple[int, ...]:
    """Return the modulus of a batch's offset if a sector ends at or just after its start."""
    to_sector_end = -batch.position % _SECTOR
    return (256 ** max(8 - to_sector_end, 0),) if to_sector_end < LOG_OVERHEAD else ()


def _has_room(batch: BatchPosition, moduli: tuple[int, ...], end: int) -> bool:
    """Return whether the true offsets may be higher by one of ``moduli``, yet below ``end``."""
    return any(batch.base_offset < each < end - batch.last_offset for each in moduli)


def _is_next(batch: BatchPosition, previous: BatchPosition | None) -> bool:
    return previous is not None and batch.position == previous.end


def _is_inside(batch: BatchPosition, previous: BatchPosition | None) -> bool:
    return previous is not None and batch.position < previous.end


def _has_crossed(damaged: BatchPosition, last: BatchPosition | None, batch: BatchPosition) -> bool:
    """Return whether ``batch`` continues a run whose ``last`` batch crosses a damaged one's end.

    Crossing that end alone is not enough: the zeros after a value can complete a batch.
    """
    return batch.position > damaged.end and _is_next(batch, last)


def _is_above(batch: BatchPosition, previous: BatchPosition | None) -> bool:
    return previous is not None and batch.base_offset > previous.last_offset


def _continues(batch: BatchPosition, previous: BatchPosition) -> bool:
    has_next_offset = batch.base_offset == previous.last_offset + 1
    return has_next_offset and batch.leader_epoch == previous.leader_epoch


def _has_impossible_count(batch: BatchPosition) -> bool:
    header = batch.header
    return header is not None and not 0 <= header.records_count <= header.last_offset_delta + 1


class BatchReader:
    """Buffered, verifying reader for the first ``end`` bytes of a log file. Raises OSError.

    ``offset_limit`` is the first offset that the file cannot hold. ``known_end`` is a stored log
    end, and ``exact_end`` an offset that is known to follow the file's last batch.
    ``may_be_compacted`` means that the cleaner may have rewritten the file, and ``is_rolled``
    that the next segment starts at ``offset_limit``.
    """

    __slots__ = (
        "_chunk",
        "_data_end",
        "_end",
        "_exact_end",
        "_file",
        "_fs",
        "_is_rolled",
        "_known_end",
        "_limit",
        "_may_be_compacted",
        "_read_size",
        "_start",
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
        self._fs = fs
        self._file = file
        self._end = end
        self._data_end = -1  # only zeros follow; -1 until it is needed
        self._limit = offset_limit
        self._known_end = known_end
        self._exact_end = exact_end
        self._may_be_compacted = may_be_compacted
        self._is_rolled = is_rolled
        self._chunk = b""
        self._start = 0  # file position of the chunk
        self._read_size = _FIRST_READ

    def survey(self, position: int, expected: int) -> Iterator[BatchPosition | Damage]:
        """Yield the intact batches and damaged ranges from ``position``, a batch boundary.

        ``expected`` is the lowest offset that can follow.
        """
        epoch = -1
        while position < self._end:
            batch = self.batch_at(position)
            if batch is None:
                cut = self._header_at(position)
                reason = (
                    f"a batch of {cut.size} bytes is incomplete" if cut else "invalid batch header"
                )
            elif not (reason := self.flaw(batch, expected, epoch) or self._shift(batch, expected)):
                yield batch
                position, expected = position + batch.size, batch.last_offset + 1
                epoch = batch.leader_epoch
                continue
            following = self._next_intact(position, expected)
            end = self._end if following is None else following.position
            after = self._limit if following is None else following.base_offset
            yield Damage(position, end - position, expected, after - 1, reason)
            position, expected = end, after

    def _need(self, position: int, size: int) -> int:
        """Buffer ``size`` bytes from ``position``, and return their index in the buffer."""
        if position < self._start or position + size > self._start + len(self._chunk):
            size = max(size, min(self._read_size, self._end - position))
            self._read_size = min(2 * self._read_size, _LARGEST_READ)
            data = read_around_errors(self._fs, self._file, size, position)
            self._chunk, self._start = data.ljust(size, b"\xff"), position  # the file may be cut
        return position - self._start

    def _header_at(self, position: int) -> BatchPosition | None:
        at = self._need(position, HEADER_SIZE)
        return parse_batch(self._chunk, at, position)

    def batch_at(self, position: int) -> BatchPosition | None:
        """Return the unverified batch at ``position``, or None if there is no complete one."""
        batch = self._header_at(position) if 0 <= position < self._end else None
        return batch if batch is not None and position + batch.size <= self._end else None

    def headers_in(self, found: Damage) -> Iterator[BatchHeader]:
        """Yield what may be the batch headers in a damaged range. Any field can be wrong."""
        position = found.position
        while position < found.position + found.size:
            at = self._need(position, HEADER_SIZE)
            header = read_header(self._chunk, at)
            yield header
            if header.size < HEADER_SIZE:
                return
            position += header.size

    def flaw(self, batch: BatchPosition, expected: int, epoch: int = -1) -> str:
        """Return what is wrong with a batch, or "". ``epoch`` is that of the previous batch."""
        if not expected <= batch.base_offset <= batch.last_offset:
            return f"offset {batch.base_offset} is out of order"
        if not self._checksum_ok(batch):
            return BAD_CHECKSUM
        has_gap = batch.base_offset > expected
        if has_gap and batch.last_offset >= self._limit:
            return f"offset {batch.last_offset} is too large for the segment"
        if (has_gap or batch.leader_epoch != epoch) and (after := self.batch_at(batch.end)):
            lowest_last = expected + batch.last_offset - batch.base_offset
            if lowest_last < after.base_offset <= batch.last_offset:
                return f"offset {batch.base_offset} is out of order"
            if batch.header is not None and 0 <= epoch == after.leader_epoch != batch.leader_epoch:
                return f"leader epoch {batch.leader_epoch} is out of order"
        return ""

    def _shift(self, batch: BatchPosition, expected: int) -> str:
        """Return what is wrong with a last batch's offset, which no later batch can contradict."""
        if batch.base_offset == expected:
            return ""
        lowest_end = expected + batch.last_offset - batch.base_offset + 1
        # After a truncation into a gap, a known end may be where the next batch begins.
        fits_known_end = lowest_end == self._known_end != batch.base_offset
        exceeds_exact_end = lowest_end <= self._exact_end <= batch.last_offset
        # Compaction may have removed the batch that a known end followed.
        is_shifted = exceeds_exact_end or (fits_known_end and not self._may_be_compacted)
        if is_shifted and self.batch_at(batch.end) is None:
            return f"offset {batch.last_offset} is beyond the end of the log"
        return ""

    def _checksum_ok(self, batch: BatchPosition) -> bool:
        stored, start, crc = self._checksum_fields(batch)
        return self._extend_crc(batch, crc, start, batch.end) == stored

    def _checksum_fields(self, batch: BatchPosition) -> tuple[int, int, int]:
        """Return a batch's stored CRC, the position from which it applies, and its first value."""
        position, header = batch.position, batch.header
        if header is not None:
            return (
                header.crc,
                position + CRC_START,
                CRC_OF_FORMAT if header.magic == ENCRYPTED else 0,
            )
        at = self._need(position, MAGIC_OFFSET)
        stored = int.from_bytes(self._chunk[at + LOG_OVERHEAD : at + MAGIC_OFFSET], "big")
        return stored, position + MAGIC_OFFSET, 0

    def _extend_crc(self, batch: BatchPosition, crc: int, position: int, end: int) -> int:
        while position < end:  # in parts, because a damaged length can span the whole segment
            size = end - position if end - position < _LARGEST_READ else _LARGEST_READ
            at = self._need(position, size)
            part = self._chunk[at : at + size]
            crc = crc32(part, crc) if batch.header is None else crc32c(part, crc)
            position += size
        return crc

    def _next_intact(self, position: int, expected: int) -> BatchPosition | None:
        """Return the first intact batch after the damaged one at ``position``."""
        damaged = stated = self._header_at(position)
        if damaged is not None and not expected <= damaged.base_offset < self._limit:
            damaged = None
        end = self._end_of(damaged, expected) if damaged else self._end_by_checksum(position)
        doubted = None  # the latest batch whose offset may be too low
        for batch in self._valid_batches_after(end - 1, expected):
            if damaged is not None and _continues(batch, damaged):
                return batch
            is_low = _is_next(batch, doubted) and not _is_above(batch, doubted)
            is_vouched = self._leads_up_to(stated, batch)
            if not is_low and not self._has_lost_offset(batch, expected, is_vouched=is_vouched):
                return batch
            doubted = batch
        return None

    def _end_by_checksum(self, position: int) -> int:
        """Return the end of a v2 batch whose CRC fits despite a wrong offset or magic byte.

        For any other bytes, return the earliest possible end. That includes an encrypted batch,
        whose records cannot be taken for batches.
        """
        at = self._need(position, HEADER_SIZE)
        header = bytearray(self._chunk[at : at + HEADER_SIZE])
        header[MAGIC_OFFSET] = 2
        batch = parse_batch(bytes(header), 0, position)
        if batch is None or _has_impossible_count(batch):  # spares summing a length of garbage
            return position + 1
        end = position + batch.size
        return end if end <= self._end and self._checksum_ok(batch) else position + 1

    def _end_of(self, damaged: BatchPosition, expected: int) -> int:
        """Return the position at which a damaged batch ends.

        A record can hold valid batches, so the stated length counts unless there is evidence
        against it. The bytes themselves are better evidence than the file's known end.
        """
        end = self._end_by_bytes(damaged, expected)
        is_below_known_end = damaged.last_offset + 1 < self._end_offset()
        if end == damaged.end and is_below_known_end and self._has_usable_header(damaged):
            return self._end_by_next_offset(damaged, expected)
        return end

    def _is_erased(self, batch: BatchPosition) -> bool:
        stored, _, _ = self._checksum_fields(batch)
        return stored == 0

    def _has_usable_header(self, batch: BatchPosition) -> bool:
        return not self._is_erased(batch) and not _has_impossible_count(batch)

    def _end_by_bytes(self, damaged: BatchPosition, expected: int) -> int:
        """Return the end of a damaged batch that its bytes show, or else the stated one.

        The batch's CRC may match at an earlier end, or the next offset may follow a header that
        is erased. Or a run of adjacent batches reaches too far to be inside the batch.
        """
        stored, summed_to, crc = self._checksum_fields(damaged)
        is_erased, has_usable_header = self._is_erased(damaged), self._has_usable_header(damaged)
        run_start, last = -1, None  # of the latest run of adjacent batches
        for batch in self._runs_after(damaged.position, expected):
            if batch.position >= damaged.end:
                return run_start if _has_crossed(damaged, last, batch) else damaged.end
            crc = self._extend_crc(damaged, crc, summed_to, batch.position)
            summed_to = max(summed_to, batch.position)
            is_continuation = _continues(batch, damaged)
            if crc == stored or (is_continuation and is_erased):
                return batch.position
            may_follow_damage = is_continuation or not has_usable_header
            if _is_next(batch, last):
                last = batch
            elif may_follow_damage and not _is_inside(batch, last):
                run_start, last = batch.position, batch
        is_run_real = last is not None and self._ends_file(damaged, last)
        return run_start if is_run_real else damaged.end

    def _end_by_next_offset(self, damaged: BatchPosition, expected: int) -> int:
        """Return the end of a damaged batch whose next offset is missing, or else the stated one.

        The first run that begins with that offset counts, even if a crash has torn the file after
        it. It does not if the batch after the stated end contradicts its offsets, or if it stops
        before that end and a gap can explain the missing offset.
        """
        run_start, last = -1, None  # of a run of adjacent batches
        for batch in self._runs_after(damaged.position, expected):
            if batch.position > damaged.end and _is_inside(batch, last):
                continue
            if batch.position >= damaged.end:
                if _has_crossed(damaged, last, batch):
                    return run_start
                is_later = batch.base_offset > expected  # a crash can zero an offset
                if is_later and not _is_above(batch, last):
                    return damaged.end
                break
            if _is_next(batch, last):
                last = batch
            elif _continues(batch, damaged) and not _is_inside(batch, last):
                is_in_torn_tail = self._may_continue(last)
                if not is_in_torn_tail:
                    run_start, last = batch.position, batch
        stops_early = last is not None and last.end < damaged.end
        if stops_early and self._may_precede_gap(damaged):
            return damaged.end
        return run_start if self._may_continue(last) else damaged.end

    def _ends_file(self, damaged: BatchPosition, last: BatchPosition) -> bool:
        """Return whether a run that starts inside a damaged batch is the real end of the file."""
        # Unless the stated end is impossible, any zeros after the run may belong to that batch.
        is_end_beyond_file = damaged.end > self._end
        is_end_inside_run = damaged.end < last.end == self._end
        return (is_end_beyond_file or is_end_inside_run) and self._ends_data(last)

    def _may_precede_gap(self, damaged: BatchPosition) -> bool:
        """Return whether a damaged batch may have its right length, and an offset gap after it."""
        if not self._is_rolled and not self._may_be_compacted:
            return False
        if after := self.batch_at(damaged.end):
            return after.base_offset > damaged.last_offset
        rest = self._end - damaged.end
        return rest >= 0 and self._are_zeros(damaged.end, min(rest, HEADER_SIZE))

    def _may_continue(self, last: BatchPosition | None) -> bool:
        """Return whether the next offset follows a batch, or may have before a crash tore it."""
        if last is None:
            return False
        end = last.end
        at = self._need(end, _OFFSET_SIZE)
        found = self._chunk[at : at + min(_OFFSET_SIZE, self._end - end)]
        wanted = (last.last_offset + 1).to_bytes(_OFFSET_SIZE, "big")
        return all(byte in (0, right) for byte, right in zip(found, wanted, strict=False))

    def _ends_data(self, last: BatchPosition) -> bool:
        """Return whether only zeros follow a batch, and no offset is known to be missing."""
        end, end_offset = last.end, last.last_offset + 1
        is_complete = end_offset >= self._end_offset()  # or the file was cut inside a value
        return is_complete and end == self.data_end(end, end_offset)

    def _end_offset(self) -> int:
        """Return the offset that the file is known to reach, or -1."""
        return self._limit if self._is_rolled else max(self._known_end, self._exact_end)

    def _leads_up_to(self, damaged: BatchPosition | None, batch: BatchPosition) -> bool:
        """Return whether a damaged header's length and offsets fit the batch after it."""
        if damaged is None or not _is_next(batch, damaged):
            return False
        if _is_above(batch, damaged):
            return True
        # The record count also gives the last offset, unless zeros or compaction have lowered it.
        count = 1 if damaged.header is None else damaged.header.records_count
        is_usable = count > 0 and not self._may_be_compacted
        return is_usable and batch.base_offset == damaged.base_offset + count

    def _runs_after(self, position: int, expected: int) -> Iterator[BatchPosition]:
        """Yield the valid batches after ``position``, searching only the last one of each run.

        Every v2 header has bytes that look like a v1 message of many megabytes, whose CRC is slow
        to check.
        """
        while batch := next(self._valid_batches_after(position, expected), None):
            while batch and self._is_valid(batch, expected):
                yield batch
                position = batch.position
                batch = self.batch_at(position + batch.size)

    def _is_valid(self, batch: BatchPosition, expected: int) -> bool:
        return batch.base_offset < self._limit and not self.flaw(batch, expected)

    def _valid_batches_after(self, position: int, expected: int) -> Iterator[BatchPosition]:
        """Yield the batches without a flaw that start at any byte after ``position``."""
        for at in self._candidates(position, expected):
            batch = self.batch_at(at)
            if batch and self._is_valid(batch, expected):
                yield batch

    def _has_lost_offset(self, batch: BatchPosition, expected: int, *, is_vouched: bool) -> bool:
        """Return whether the damage before a batch may have zeroed the start of its offset.

        An offset without its first bytes is the true one modulo a power of 256. ``is_vouched``
        means that the damaged batch's header leads up to this one, whose zeros may be a value's.
        """
        follows_zeros = self._follows_zeros(batch, _SECTOR if is_vouched else LOG_OVERHEAD)
        # Zeros can end at any byte, and other damage is only suspected up to a sector's end.
        moduli = _OFFSET_MODULI if follows_zeros else _sector_moduli(batch)
        if not moduli:
            return False
        next_offset = batch.last_offset + 1
        if after := self.batch_at(batch.end):
            implied = batch.base_offset + after.base_offset - next_offset
            if any(implied > batch.base_offset == implied % each for each in moduli):
                return True
            if after.base_offset == next_offset:
                return False
            if not self.flaw(after, next_offset):  # a gap is weak evidence, as compaction leaves it
                return self._follows_lost_sector(batch, after.base_offset)
        if next_offset == self._known_end:
            return False
        # Nothing confirms the offset, and one that is too low would hide the loss before it.
        if self._follows_lost_sector(batch, self._limit):
            return True
        return follows_zeros and not is_vouched and self._may_begin_in_zeros(batch, expected)

    def _may_begin_in_zeros(self, batch: BatchPosition, expected: int) -> bool:
        """Return whether the zeros before a batch may reach into its unconfirmed offset."""
        if batch.base_offset == 0:  # no bytes would precede the log's first batch
            return True
        if self._may_be_compacted and not self._follows_zeros(batch, _SECTOR):
            return False  # compaction explains the room, and a value a few zeros
        later = self._valid_batches_after(batch.end, expected)
        following = next(later, None)
        end = following.base_offset if following else self._end_offset()
        return _has_room(batch, _OFFSET_MODULI, end)

    def _follows_lost_sector(self, batch: BatchPosition, end: int) -> bool:
        """Return whether a zeroed sector ends in a batch's offset that has room up to ``end``."""
        sector = batch.position + -batch.position % _SECTOR - _SECTOR
        return _has_room(batch, _sector_moduli(batch), end) and self._are_zeros(sector, _SECTOR)

    def _follows_zeros(self, batch: BatchPosition, size: int) -> bool:
        return self._are_zeros(batch.position - size, size)

    def _are_zeros(self, position: int, size: int) -> bool:
        if position < 0:
            return False
        at = self._need(position, size)
        return not any(self._chunk[at : at + size])

    def _candidates(self, position: int, expected: int) -> Iterator[int]:
        """Yield the later positions that could start a batch, without Python code per byte."""
        highs = {each.to_bytes(8, "big")[:4] for each in (expected, self._limit)}
        offset = b"(?:%b)...." % b"|".join(map(re.escape, sorted(highs)))
        pattern = re.compile(rb"(?s)(?=%b(?!\0{4})[\0-\x7f].{7}[\0-\x02\x12])" % offset)
        for start in range(position + 1, self.data_end(position, expected), _FIRST_READ):
            size = min(_FIRST_READ + MAGIC_OFFSET, self._end - start)
            at = self._need(start, size)
            if (data := self._chunk[at : at + size]) != bytes(size):
                yield from (start + found.start() for found in pattern.finditer(data))

    def data_end(self, position: int, expected: int) -> int:
        """Return the position after the file's last non-zero byte, but at least ``position``.

        ``position`` follows an intact batch, and ``expected`` is the offset there.
        """
        if self._data_end < 0:
            end, step, length = self._written_end(position, expected), _HOLE_MARGIN, 0
            while end > position and not length:
                start = max(position, end - step)
                length = self._length(start, end)
                end, step = start + length, _LARGEST_READ
            self._data_end = end
        return max(position, self._data_end)

    def _length(self, start: int, end: int) -> int:
        """Return the length of a range without its trailing zeros."""
        data = read_around_errors(self._fs, self._file, end - start, start)
        return 0 if data == bytes(len(data)) else len(data.rstrip(b"\0"))

    def _written_end(self, position: int, expected: int) -> int:
        """Return where the preallocated space begins, which saves reading all of it.

        Some file systems report holes that have data. So a hole counts only if no record is known
        to be missing, the bytes that were read lie before it, and it reads as zeros at its start.
        """
        if position and expected >= self._known_end:
            hole = self._fs.written_end(self._file, position - 1, self._end)
            if position <= hole < self._end and not self._length(hole, hole + _HOLE_MARGIN):
                return hole
        return self._end
