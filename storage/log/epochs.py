"""The leader epoch cache: the start offset of each leader epoch in a log (KIP-101, KIP-279).

It is stored as ``leader-epoch-checkpoint`` in the partition directory. The file need not be written
on every change: log recovery rebuilds the epochs from the batches past the recovery point, and
losing an epoch without batches is harmless. The file must be written before the recovery point
passes a new entry's start offset, so every flush saves a dirty cache.

No batch shows an epoch that starts in an offset gap. A copy is told to *expect* those epochs, and
adopts them when it passes the gap. The file lists them after the log's own epochs, so that log
recovery can do the same.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import attrgetter
from typing import Final, NamedTuple

from kavka.storage.checkpoints import (
    CorruptCheckpoint,
    EpochEntry,
    encode_epochs,
    read_epochs,
)
from kavka.storage.fs import FileSystem

UNDEFINED_EPOCH: Final = -1
UNDEFINED_OFFSET: Final = -1

_start_offset: Final = attrgetter("start_offset")


class EpochEndOffset(NamedTuple):
    """Result of an epoch lookup: the epoch that was found, and its end offset (exclusive)."""

    epoch: int
    end_offset: int


class LeaderEpochCache:
    """The leader epochs of a log with their start offsets. Kafka's ``LeaderEpochFileCache``.

    Both the epochs and the start offsets are in ascending order.
    """

    __slots__ = (
        "_epochs",
        "_expected",
        "_starts",
        "dirty",
        "highest_loaded",
        "latest_epoch",
        "path",
    )

    def __init__(self, path: str, entries: Iterable[EpochEntry] = ()) -> None:
        self.path = path
        self.dirty = False  # has changes that are not in the file yet
        self.latest_epoch = UNDEFINED_EPOCH  # a plain attribute, because every append reads it
        self.highest_loaded = UNDEFINED_EPOCH
        """The highest epoch that the log's batches had when it was loaded."""
        self._epochs: list[int] = []
        self._starts: list[int] = []
        self._expected: tuple[EpochEntry, ...] = ()
        for entry in entries:
            if self._epochs and not (
                entry.epoch > self._epochs[-1] and entry.start_offset > self._starts[-1]
            ):
                raise CorruptCheckpoint(f"{path}: leader epochs are not ascending at {entry}")
            self._epochs.append(entry.epoch)
            self._starts.append(entry.start_offset)
        self._changed(dirty=False)

    @classmethod
    def load(cls, fs: FileSystem, path: str) -> "LeaderEpochCache":
        """Read the checkpoint file. Raises CorruptCheckpoint and OSError."""
        return cls(path, read_epochs(fs, path))

    def assign(self, epoch: int, start_offset: int) -> bool:
        """Record that ``epoch`` starts at ``start_offset``; return whether the cache changed.

        An existing entry conflicts if it has a later epoch, or if it starts at or past
        ``start_offset``. Such entries are removed, because their records must have been truncated
        from the log.
        """
        assert epoch >= 0 and start_offset >= 0
        if epoch == self.latest_epoch and start_offset >= self._starts[-1]:
            return False
        keep = min(bisect_left(self._epochs, epoch), bisect_left(self._starts, start_offset))
        del self._epochs[keep:], self._starts[keep:]
        self._epochs.append(epoch)
        self._starts.append(start_offset)
        self._changed()
        return True

    def expect(self, entries: Iterable[EpochEntry], end_offset: int) -> bool:
        """Set the epochs that follow the log end offset; return whether they must be saved."""
        expected = self._continuing(entries, end_offset)
        if expected == self._continuing(self._expected, end_offset):
            return False
        self._expected = expected
        self.dirty = True
        return True

    def pass_gap(self, gap: range, next_epoch: int | None = None) -> None:
        """Adopt the expected epochs that start in an offset gap, up to that of the next batch."""
        first = bisect_left(self._expected, gap.start, key=_start_offset)
        end = bisect_left(self._expected, gap.stop, key=_start_offset)
        for epoch, start_offset in self._continuing(self._expected[first:end]):
            if next_epoch is None or epoch <= next_epoch:
                self.assign(epoch, start_offset)
        self._expected = self._expected[end:]

    def rewind(self, offset: int) -> None:
        """Turn the epochs from ``offset`` into expected ones, before the batches are replayed."""
        later = [each for each in self.entries() if each.start_offset >= offset]
        self.truncate_from_end(offset)
        self.expect(later, offset)

    def expect_nothing(self) -> None:
        """Forget the expected epochs."""
        if self._continuing(self._expected):
            self.dirty = True
        self._expected = ()

    def _continuing(self, entries: Iterable[EpochEntry], offset: int = 0) -> tuple[EpochEntry, ...]:
        """Return the entries from ``offset`` that can follow the cache in ascending order.

        The first may start where the latest epoch does, if that has no records left.
        """
        found = []
        epoch = self.latest_epoch
        if self._starts:
            offset = max(offset, self._starts[-1])
        for entry in entries:
            if entry.epoch > epoch and entry.start_offset >= offset:
                found.append(entry)
                epoch = entry.epoch
                offset = entry.start_offset + 1
        return tuple(found)

    def replay(self, epoch: int, base_offset: int) -> None:
        """Record the epoch of a batch that is read from the log, unless a later entry exists.

        A decreasing epoch is recorded too, so that the cache ends as the appends had left it.
        """
        if 0 <= epoch != self.latest_epoch and not (self and base_offset < self._starts[-1]):
            self.assign(epoch, base_offset)

    def end_offset_for(self, epoch: int, log_end_offset: int) -> EpochEndOffset:
        """Return the end offset of ``epoch``, for OffsetForLeaderEpoch and follower truncation.

        The result is a pair of an epoch and an end offset. The special cases are:

        * The latest epoch ends at the log end offset.
        * If the log has no records of ``epoch``, the result describes the largest earlier epoch
          instead. The follower then truncates or sends another request (KIP-279).
        * If ``epoch`` is older than all cached epochs, its records were deleted. The end offset
          is then the start offset of the oldest cached epoch.
        * If ``epoch`` is undefined or newer than all cached epochs, the result is (-1, -1).
        """
        if epoch == UNDEFINED_EPOCH:
            return EpochEndOffset(UNDEFINED_EPOCH, UNDEFINED_OFFSET)
        if epoch == self.latest_epoch:
            return EpochEndOffset(epoch, log_end_offset)
        later = bisect_right(self._epochs, epoch)
        if later == len(self._epochs):
            return EpochEndOffset(UNDEFINED_EPOCH, UNDEFINED_OFFSET)
        found = self._epochs[later - 1] if later else epoch
        return EpochEndOffset(found, self._starts[later])

    def epoch_for_offset(self, offset: int) -> int:
        """Return the epoch that contains ``offset``, or -1 if it is unknown."""
        later = bisect_right(self._starts, offset)
        return self._epochs[later - 1] if later else UNDEFINED_EPOCH

    def truncate_from_end(self, end_offset: int) -> None:
        """Remove the epochs that start at or past ``end_offset``, and all expected ones."""
        self.expect_nothing()
        keep = bisect_left(self._starts, end_offset)
        if keep < len(self._starts):
            del self._epochs[keep:], self._starts[keep:]
            self._changed()

    def truncate_from_start(self, start_offset: int) -> None:
        """Remove the epochs that end at or before ``start_offset``, the new log start offset.

        The epoch that contains ``start_offset`` is changed to start there.
        """
        covering = bisect_right(self._starts, start_offset) - 1
        if covering < 0 or (covering == 0 and self._starts[0] == start_offset):
            return
        del self._epochs[:covering], self._starts[:covering]
        self._starts[0] = start_offset
        self._changed()

    def merge(self, other: "LeaderEpochCache") -> None:
        """Add the epochs of another copy of the log. Each starts at the lower of its offsets."""
        entries = sorted({*self.entries(), *other.entries()}, key=lambda each: each[::-1])
        self.clear()
        for entry in entries:
            self.assign(*entry)

    def clear(self) -> None:
        """Remove all entries.

        Used after a full truncation, and for message formats v0 and v1, which have no leader
        epochs.
        """
        self.expect_nothing()
        if self._epochs:
            self._epochs.clear()
            self._starts.clear()
            self._changed()

    @property
    def earliest(self) -> EpochEntry | None:
        """The first entry."""
        return EpochEntry(self._epochs[0], self._starts[0]) if self._epochs else None

    @property
    def latest(self) -> EpochEntry | None:
        """The last entry."""
        return EpochEntry(self._epochs[-1], self._starts[-1]) if self._epochs else None

    def entries(self) -> list[EpochEntry]:
        """Return all entries in ascending order."""
        return list(map(EpochEntry, self._epochs, self._starts, strict=False))

    def newest_in(self, offsets: range, limit: int) -> list[EpochEntry]:
        """Return the last ``limit`` entries that start within ``offsets``, in ascending order."""
        end = bisect_left(self._starts, offsets.stop)
        first = max(bisect_left(self._starts, offsets.start), end - limit)
        return list(map(EpochEntry, self._epochs[first:end], self._starts[first:end], strict=False))

    def encode(self) -> bytes:
        """Return the contents of the checkpoint file, for a thread to write."""
        own = self.entries()
        expected = self._continuing(self._expected)
        if own and expected and expected[0].start_offset == own[-1].start_offset:
            own.pop()
        return encode_epochs([*own, *expected])

    def save(self, fs: FileSystem, *, sync: bool = True) -> None:
        """Write the checkpoint file if the cache has unsaved changes (``dirty``). Raises OSError.

        *May block long*, so code on the event loop should do this instead: call :meth:`encode`,
        clear ``dirty``, and write the bytes in a thread. If that write fails, set ``dirty`` again.
        """
        if self.dirty:
            fs.atomic_write(self.path, self.encode(), sync=sync)
            self.dirty = False

    def __len__(self) -> int:
        return len(self._epochs)

    def _changed(self, *, dirty: bool = True) -> None:
        self.dirty = dirty
        self.latest_epoch = self._epochs[-1] if self._epochs else UNDEFINED_EPOCH
