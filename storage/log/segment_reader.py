"""The read path of a segment: searches and scans that never pass damage unnoticed.

Both read only batch headers while those are as expected. Anything else, even an offset gap, is
settled by verifying its neighbours. Damage is recorded, and its bytes stay where they are.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.loggers import get_logger
from kavka.storage.encryption.batches import ENCRYPTED, decrypt
from kavka.storage.fs import File
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.batch_scan import BatchPosition, approach, scan, span_at
from kavka.storage.integrity.survey import Damage, survey
from kavka.storage.log.index import OffsetIndex, OffsetPosition
from kavka.storage.log.segment_file import SegmentFile

log = get_logger("kavka.storage.log.log")

MAX_RELATIVE_OFFSET: Final = 2**31 - 1
MISSING_FILE: Final = "the segment file is missing"
MISSING_END: Final = "the end of the segment, or the next segment, is missing"


class SegmentReader(SegmentFile):
    """A ``.log`` file with its offset index and its known damage. ``Segment`` initializes it."""

    __slots__ = (
        "damage",
        "exact_end",
        "known_end",
        "last_batch",
        "may_be_compacted",
        "next_base",
        "offset_index",
        "on_damage",
    )

    damage: tuple[Damage, ...]  # in file order
    exact_end: int  # the log end offset while that is being verified, or -1
    known_end: int  # a log end offset that was stored when the log was loaded, or -1
    last_batch: BatchPosition | None  # if known while the log is loaded, which saves three scans
    may_be_compacted: bool  # the cleaner may have rewritten it since known_end was stored
    next_base: int | None  # the base offset of the next segment
    offset_index: OffsetIndex
    on_damage: Callable[[str, Damage], None] | None  # gets the file's path

    def rebuild_indexes(self) -> None:
        """Rebuild the indexes from the batches. Implemented by ``Segment``."""
        raise NotImplementedError

    # -- damage -------------------------------------------------------------------------------

    @property
    def offset_limit(self) -> int:
        """The first offset that the segment cannot hold."""
        if self.next_base is None:
            return self.base_offset + MAX_RELATIVE_OFFSET + 1
        return self.next_base

    @property
    def has_file(self) -> bool:
        """Whether the ``.log`` file has been created, and is not known to have vanished."""
        return self.exists and not (self.damage and self.damage[0].reason == MISSING_FILE)

    def mark(self, found: Damage) -> None:
        """Record damage, in place of the known ranges that it includes."""
        end = found.position + found.size
        within = [each for each in self.damage if found.position <= each.position <= end]
        unreplayed = [
            each.unreplayed_from for each in (found, *within) if each.unreplayed_from >= 0
        ]
        found = found._replace(unreplayed_from=min(unreplayed, default=-1))
        if found.reason != MISSING_FILE and any(each.reason == MISSING_END for each in within):
            found = found._replace(reason=MISSING_END)  # a patch would not restore that
        if found not in self.damage:
            self.damage = tuple(sorted({*self.damage, found}.difference(within)))
            if self.on_damage is not None:
                self.on_damage(self.path, found)

    def error_at(self, found: Damage) -> KafkaError:
        """Return the error for a read that has reached damage."""
        return KafkaError(
            ErrorCode.CORRUPT_MESSAGE,
            f"{self.path} is damaged at offset {found.base_offset}: {found.reason}",
        )

    def readable_end(self, offset: int, position: int) -> int:
        """Return how far a read of ``offset`` at ``position`` may go. Raises KafkaError."""
        for each in self.damage:
            if each.last_offset >= offset:
                if each.position <= position:
                    raise self.error_at(each)
                return each.position
        return self.size

    def _open(self) -> File:
        try:
            return super()._open()
        except FileNotFoundError:
            if not self.size or not self._fs.exists(self.directory):
                raise
        # One missing file does not mean that the disk has failed.
        self.mark(Damage(0, self.size, self.base_offset, self.offset_limit - 1, MISSING_FILE))
        raise self.error_at(self.damage[0])

    def reader(self, end: int = 0) -> BatchReader:
        """Return a verifying reader up to position ``end``, or the segment's present size."""
        return BatchReader(
            self._fs,
            self.file(),
            end or self.size,
            self.offset_limit,
            self.known_end,
            self.exact_end,
            may_be_compacted=self.may_be_compacted,
            is_rolled=self.next_base is not None,
        )

    def survey(self, position: int, expected: int) -> Iterator[BatchPosition | Damage]:
        """Yield the intact batches and damaged ranges from a batch boundary and its offset."""
        return survey(self.reader(), position, expected)

    def anchor(self, offset: int) -> tuple[int, int]:
        """Return a verified batch boundary shortly before ``offset``, and the offset there."""
        reader, step = self.reader(), 1
        while (entry := self.offset_index.lookup(offset - step)).position:
            batch = reader.batch_at(entry.position)
            is_match = batch is not None and batch.last_offset <= entry.offset
            if batch is not None and is_match and not reader.flaw(batch, self.base_offset):
                if batch.last_offset == entry.offset:
                    return batch.position, batch.base_offset
                # Kafka indexes an append by its last offset, which may be that of a later batch.
                after = reader.batch_at(batch.position + batch.size)
                if after is not None and after.last_offset <= entry.offset:
                    return batch.position, batch.base_offset
            offset, step = entry.offset, 2 * step
        return 0, self.base_offset

    def verify(self, offset: int) -> int:
        """Verify the batches just before and at ``offset``, and return the position of the latter.

        That is the first batch or damaged range that ends at or after ``offset``.
        """
        position, expected = self.anchor(offset)
        for known in self.damage:
            if known.base_offset <= offset <= known.last_offset:
                return known.position
            if known.last_offset < offset and known.position + known.size > position:
                position, expected = known.position + known.size, known.last_offset + 1
        # A copied replica has a megabyte between index entries, too much to verify for each gap.
        with suppress(OSError):
            _, *before = approach(self._fs, self.file(), (offset, position), self.size, offset)
            if (neighbour := self._intact_up_to(offset, *before)) is not None:
                return neighbour
        for found in self.survey(position, expected):
            if isinstance(found, Damage):
                self.mark(found)
            if found.last_offset >= offset:
                return found.position
        return self.size

    def _intact_up_to(self, offset: int, position: int, expected: int) -> int | None:
        """Return the result of :meth:`verify` if nothing from ``position`` is damaged."""
        if expected < 0:
            return None
        for found in self.survey(position, expected):
            if isinstance(found, Damage):
                return None  # it may begin earlier
            if found.last_offset >= offset:
                return found.position
        return self.size

    def _first_intact(self) -> int:
        first = (reader := self.reader()).batch_at(0)
        if first and not self.damage and not reader.flaw(first, self.base_offset):
            return 0  # without an index search, because every log's first append gets here
        self.verify(self.base_offset)
        return next((each.position for each in self.batches(skip_damage=True)), 0)

    # -- searches and scans -------------------------------------------------------------------

    def _search(self, offset: int) -> int:
        entry = self.offset_index.lookup(offset)
        if not self.damage:
            try:
                position, at, expected = approach(self._fs, self.file(), entry, self.size, offset)
                if position is None:
                    position = self._intact_up_to(offset, at, expected)
            except OSError:  # verify() tells a bad sector from a failed disk
                position = None
            if position is not None:
                return position
            self._start_for(offset)
        return self.verify(offset)

    def is_indexed(self, entry: OffsetPosition) -> bool:
        """Return whether an index entry points to a batch that matches it."""
        with suppress(KafkaError, OSError):
            if span := span_at(self._fs, self.file(), entry.position, self.size):
                return self.base_offset <= span[0] <= span[1] <= entry.offset
            for batch in scan(self._fs, self.file(), entry.position, self.size):
                return self.base_offset <= batch.last_offset <= entry.offset  # an old format
        return False

    def _start_for(self, offset: int) -> int:
        """Return a batch boundary before ``offset``, rebuilding the index if it is at fault."""
        entry = self.offset_index.lookup(offset)
        if not entry.position or self.is_indexed(entry):
            return entry.position
        self.verify(entry.offset)
        if not self.damage:
            log.warning(
                "Found an invalid index entry, rebuilding the index file=%s entry=%s",
                self.offset_index.path,
                tuple(entry),
            )
            self.rebuild_indexes()
        return self.anchor(offset)[0]

    def batches(
        self, start: int = 0, end: int | None = None, *, skip_damage: bool = False
    ) -> Iterator[BatchPosition]:
        """Iterate over the batches from the boundary ``start`` that lie within ``end``.

        Raises KafkaError CORRUPT_MESSAGE at damage, unless ``skip_damage`` is set.
        """
        end = self.size if end is None else end
        while start < end:
            known = self.damage
            ahead = next((each for each in known if each.position + each.size > start), None)
            if ahead is not None and ahead.position <= start:
                if not skip_damage:
                    raise self.error_at(ahead)
                start = ahead.position + ahead.size
                continue
            stop = self.size if ahead is None else ahead.position
            batch = None
            try:
                for batch in scan(self._fs, self.file(), start, stop):
                    start += batch.size
                    if start > end:
                        return
                    yield batch
            except KafkaError, OSError:
                if batch is not None and self._proves_damaged(batch):
                    start = batch.position  # its length may have led astray
                if self.damage is known:
                    entry = self.offset_index.first_at_or_after(start)
                    self.verify(self.offset_limit if entry is None else entry.offset)
                if self.damage is known:
                    raise

    def _proves_damaged(self, batch: BatchPosition) -> bool:
        """Verify a batch, and return whether it is damaged."""
        self.verify(batch.base_offset)
        return any(0 <= batch.position - each.position < each.size for each in self.damage)

    def batches_from(self, offset: int) -> Iterator[BatchPosition]:
        """Iterate over the undamaged batches, from the one with ``offset`` or an earlier one."""
        if (last := self.last_batch) and offset >= last.base_offset and not self.damage:
            return iter((last,))
        return self.batches(self._start_for(offset), skip_damage=True)

    def read_batch(self, batch: BatchPosition) -> bytes:
        """Read a batch, decrypting it if necessary. Raises KafkaError if it was tampered with."""
        data = self.pread(batch.size, batch.position)
        encrypted = batch.header is not None and batch.header.magic == ENCRYPTED
        return decrypt(data, self._keys) if encrypted else data

    def read_end(self) -> int:
        """Return the offset after the last undamaged batch, or the base offset if there is none."""
        last = self.base_offset - 1
        for batch in self.batches_from(self.base_offset + MAX_RELATIVE_OFFSET):
            last = batch.last_offset
        return last + 1
