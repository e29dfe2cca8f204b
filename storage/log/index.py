"""The sparse indexes of a segment: ``.index`` (offset to position) and ``.timeindex``.

Both have Kafka's format: big-endian entries in ascending order, with no header.

* offset index, 8 bytes: ``relative_offset:int32, position:int32``
* time index, 12 bytes: ``timestamp:int64, relative_offset:int32``

Unlike in Kafka, the files are not memory-mapped. Entries are kept in arrays of machine integers, so
an append is one ``array.append`` and a lookup is one ``bisect`` in C. The file is a copy that
:meth:`~OffsetIndex.write_out` updates. This is safe because log recovery rebuilds the indexes of
all segments at or past the recovery point. The log must call ``write_out`` and ``sync`` before the
recovery point passes a segment. Nothing is preallocated, so a full disk causes ENOSPC in
``write_out`` and never SIGBUS. No file descriptor stays open.

Only the newest entries of the active segment are held in memory, so memory use does not grow with
the log. Older entries are searched on disk: about ten small page cache reads, 20–30 µs in total.

Only ``sync`` is thread-safe.
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from struct import Struct
from typing import Final, NamedTuple

from kavka.storage.fs import FileSystem

OFFSET_ENTRY_SIZE: Final = 8
TIME_ENTRY_SIZE: Final = 12
DEFAULT_MAX_BYTES: Final = 10_485_760  # segment.index.bytes

_BLOCK: Final = 512  # entries read at once in the last step of an on-disk search
_TAIL: Final = 16  # written entries that stay in memory
_MAX_RELATIVE: Final = 0x7FFF_FFFF
_LOW_WORD: Final = 0xFFFF_FFFF
_OFFSET_ENTRY: Final = Struct(">ii")
_TIME_ENTRY: Final = Struct(">qi")
_SWAP: Final = sys.byteorder == "little"  # the files are big endian
assert array("q").itemsize == 8 and array("i").itemsize == 4


class CorruptIndex(Exception):
    """The error for an invalid index file, which log recovery must then rebuild."""


class OffsetPosition(NamedTuple):
    """Offset index entry: a batch's last offset and its byte position in the ``.log`` file."""

    offset: int
    position: int


class TimestampOffset(NamedTuple):
    """Time index entry: the largest timestamp (ms) of all records up to ``offset``."""

    timestamp: int
    offset: int


class _Index:
    """File handling shared by both index types. Kafka's ``AbstractIndex``."""

    __slots__ = (
        "_disk_entries",
        "_first",
        "_fs",
        "_loaded",
        "_saved",
        "base_offset",
        "max_entries",
        "path",
    )

    _ENTRY_SIZE: int

    def __init__(
        self, fs: FileSystem, path: str, base_offset: int, max_bytes: int = DEFAULT_MAX_BYTES
    ) -> None:
        """Create the index for the file ``path``, which is opened only when needed."""
        self._fs = fs
        self.path = path
        self.base_offset = base_offset
        self.max_entries = max_bytes // self._ENTRY_SIZE
        self._loaded = False
        self._first = 0  # number of entries that precede those in memory
        self._saved = 0  # number of valid entries in the file
        self._disk_entries = -1  # entries in the file, valid or not; -1 if there is no file

    # -- in-memory entries, implemented by subclasses ---------------------------------------

    def _clear(self) -> None:
        raise NotImplementedError

    def _decode(self, data: bytes) -> None:
        raise NotImplementedError

    def _encode(self, start: int) -> bytes:
        raise NotImplementedError

    def __len__(self) -> int:
        raise NotImplementedError

    def _check_last(self, entry: bytes, entries: int) -> int:
        raise NotImplementedError

    # -- the file -------------------------------------------------------------------------

    def load(self, count: int | None = None) -> None:
        """Read the last of the file's first ``count`` entries, and discard all later ones.

        By default, only a partial last entry and trailing zeros are discarded.
        """
        size = self._ENTRY_SIZE
        try:
            with closing(self._fs.open(self.path)) as file:
                length = self._fs.file_size(file)
                end = length // size if count is None else min(count, length // size)
                first, on_disk = max(end - _TAIL, 0), -(-length // size)
                data = self._fs.pread(file, (end - first) * size, first * size)
        except FileNotFoundError:
            data, first, on_disk = b"", 0, -1
        self._decode(data)
        self._first, self._saved, self._disk_entries = first, first + len(data) // size, on_disk
        self._loaded = True
        if count is None and data and not any(data[-size:]):
            # A running Kafka broker preallocates its index files, so zeros follow the entries.
            self._clear()
            self._loaded = False
            self.load(self._search(lambda _: False)[2])

    def _load_all(self) -> None:
        if len(self) and self._first:
            head = self._fs.read_bytes(self.path)[: self._first * self._ENTRY_SIZE]
            self._decode(head + self._encode(0))
            self._first = 0

    def shrink(self) -> None:
        """Write the entries to the file, and keep only the last few in memory."""
        self.write_out()
        if self._loaded and (dropped := len(self) - self._first - _TAIL) > 0:
            self._decode(self._encode(dropped))
            self._first += dropped

    def last_bytes(self) -> bytes:
        """Return the last entry in the file's format, or ``b""``."""
        return self._encode(max(len(self) - self._first - 1, 0))

    def stored_bytes(self, count: int) -> bytes:
        """Read the last of the file's first ``count`` entries. Raises OSError."""
        if not count:
            return b""
        with closing(self._fs.open(self.path)) as file:
            return self._fs.pread(file, self._ENTRY_SIZE, (count - 1) * self._ENTRY_SIZE)

    def _search(self, is_right: Callable[[bytes], bool]) -> tuple[bytes, bytes, int]:
        """Binary-search the index file, and return the two entries on either side of a boundary.

        ``is_right`` defines the boundary: it must be false for all entries before the boundary and
        true for all later entries. Zero-filled entries at the end of the file count as being after
        the boundary. If one side has no entry, ``b""`` is returned for that side. The third result
        is the number of entries before the boundary. Entries in memory are not searched.
        """
        size = self._ENTRY_SIZE
        try:
            file = self._fs.open(self.path)
        except FileNotFoundError:
            return b"", b"", 0
        try:
            count = self._first if self._loaded else self._fs.file_size(file) // size
            low, high = 0, count
            while high - low > _BLOCK:
                middle = (low + high) // 2
                entry = self._fs.pread(file, size, middle * size)
                if len(entry) < size or is_right(entry) or not any(entry):
                    high = middle
                else:
                    low = middle + 1
            start = max(low - 1, 0)  # the last entry on the left may precede the block
            data = self._fs.pread(file, (min(high + 1, count) - start) * size, start * size)
        finally:
            file.close()
        whole = len(data) // size

        def at(slot: int) -> bytes:
            return data[slot * size : slot * size + size]

        found = bisect_left(
            range(whole), True, key=lambda slot: is_right(at(slot)) or not any(at(slot))
        )
        right = at(found) if found < whole else b""
        return at(found - 1) if found else b"", right if any(right) else b"", start + found

    def write_out(self) -> bool:
        """Write the in-memory entries to the file, without fsync; return whether the file changed.

        Idempotent. Raises OSError.
        """
        if not self._loaded:
            return False
        count = len(self)
        if self._saved == count == self._disk_entries:
            return False
        size = self._ENTRY_SIZE
        file = self._fs.open(self.path, write=True, create=True)
        try:
            if self._saved and (left := self._fs.file_size(file) // size) < self._saved:
                # The file was cut or deleted. A sparser index is valid, but one with a hole is not.
                self._first = self._saved = min(left, self._first)
                count = len(self)
            if self._disk_entries != self._saved:
                self._fs.truncate(file, self._saved * size)
                self._disk_entries = self._saved
            if count > self._saved:
                self._disk_entries = count  # if the write fails, the next call truncates it
                self._fs.pwrite(file, self._encode(self._saved - self._first), self._saved * size)
                self._saved = count
        finally:
            file.close()
        return True

    def sync(self) -> None:
        """Sync the file. Thread-safe. *May block long.*"""
        file = self._fs.open(self.path)
        try:
            self._fs.fdatasync(file)
        finally:
            file.close()

    def release(self) -> None:
        """Write the entries to the file and drop them from memory.

        Later lookups search the file.
        """
        if self._loaded:
            self.write_out()
            self._clear()
            self._loaded = False

    def reset(self) -> None:
        """Drop all entries before a rebuild. The next ``write_out`` truncates the file."""
        stat = self._fs.stat(self.path)
        self._disk_entries = -(-stat.size // self._ENTRY_SIZE) if stat else -1
        self._clear()
        self._first = self._saved = 0
        self._loaded = True

    def rename(self, path: str) -> None:
        """Rename the file if it exists, keeping the entries in memory."""
        with suppress(FileNotFoundError):
            self._fs.rename(self.path, path)
        self.path = path

    def sanity_check(self) -> int:
        """Check the file like Kafka's ``sanityCheck``; return its last offset, or the base offset.

        Raises CorruptIndex if the size is not a multiple of the entry size or the last entry is
        invalid, and FileNotFoundError if there is no file.
        """
        file = self._fs.open(self.path)
        try:
            size = self._fs.file_size(file)
            if size % self._ENTRY_SIZE:
                raise CorruptIndex(
                    f"index {self.path} has {size} bytes, "
                    f"which is not a multiple of {self._ENTRY_SIZE}"
                )
            if size:
                last = self._fs.pread(file, self._ENTRY_SIZE, size - self._ENTRY_SIZE)
                return self._check_last(last, size // self._ENTRY_SIZE)
            return self.base_offset
        finally:
            file.close()

    def _keep(self, count: int, is_dropped: Callable[[bytes], bool]) -> None:
        """Keep ``count`` of the entries in memory. If that is none, the file is searched too."""
        if self._first and not count:
            self.load(self._search(is_dropped)[2])
        else:
            self._decode(self._encode(0)[: count * self._ENTRY_SIZE])
            self._saved = min(self._saved, self._first + count)


class OffsetIndex(_Index):
    """Map from offset to byte position, with an entry about every 4 KiB of log by default."""

    __slots__ = ("_entries",)

    _ENTRY_SIZE = OFFSET_ENTRY_SIZE

    def __init__(
        self, fs: FileSystem, path: str, base_offset: int, max_bytes: int = DEFAULT_MAX_BYTES
    ) -> None:
        super().__init__(fs, path, base_offset, max_bytes)
        # Each entry is relative_offset << 32 | position. In big-endian, that is the file format.
        self._entries = array("q")

    def append(self, offset: int, position: int) -> None:
        """Add an entry for the batch at ``position``, whose last offset is ``offset``.

        Both values must be larger than those of the previous entry.
        """
        if not self._loaded:
            self.load()
        entries = self._entries
        relative = offset - self.base_offset
        assert position > 0 and not (relative | position) >> 31, "index entry is out of range"
        assert not entries or relative > entries[-1] >> 32, "index offsets must increase"
        entries.append(relative << 32 | position)

    def lookup(self, offset: int) -> OffsetPosition:
        """Return the last entry at or below ``offset``, or (base offset, 0) if there is none."""
        relative = offset - self.base_offset
        if found := bisect_right(self._entries, relative << 32 | _LOW_WORD):
            return self._entry(found - 1)
        left = b""
        if self._first or not self._loaded:
            left = self._search(lambda entry: _OFFSET_ENTRY.unpack(entry)[0] > relative)[0]
        return self._decoded(left) if left else OffsetPosition(self.base_offset, 0)

    def first_at_or_after(self, position: int) -> OffsetPosition | None:
        """Return the first index entry at or past the byte ``position``, or None.

        The entry's offset is an upper bound for the offsets in a read that ends before
        ``position``. A fetch uses this bound to limit its search for aborted transactions.
        """
        found = bisect_left(self._entries, position, key=lambda entry: entry & _LOW_WORD)
        if not found and (self._first or not self._loaded):
            right = self._search(lambda entry: _OFFSET_ENTRY.unpack(entry)[1] >= position)[1]
            if right:
                return self._decoded(right)
        return self._entry(found) if found < len(self._entries) else None

    def truncate_to(self, offset: int) -> None:
        """Drop the entries with offsets ≥ ``offset``."""
        if not self._loaded:
            self.load()
        relative = offset - self.base_offset
        keep = bisect_left(self._entries, relative << 32)
        self._keep(keep, lambda entry: _OFFSET_ENTRY.unpack(entry)[0] >= relative)

    def entries(self) -> Iterator[OffsetPosition]:
        """Return all entries in ascending order."""
        self._load_all()
        return map(self._entry, range(len(self)))

    def _decoded(self, entry: bytes) -> OffsetPosition:
        relative, position = _OFFSET_ENTRY.unpack(entry)
        return OffsetPosition(self.base_offset + relative, position)

    def _entry(self, slot: int) -> OffsetPosition:
        entry = self._entries[slot]
        fields = (self.base_offset + (entry >> 32), entry & _LOW_WORD)
        return tuple.__new__(OffsetPosition, fields)  # twice as fast as the constructor

    def __len__(self) -> int:
        if not self._loaded:
            self.load()
        return self._first + len(self._entries)

    def _clear(self) -> None:
        self._entries = array("q")

    def _decode(self, data: bytes) -> None:
        self._entries = array("q", data)
        if _SWAP:
            self._entries.byteswap()

    def _encode(self, start: int) -> bytes:
        part = self._entries[start:]
        if _SWAP:
            part.byteswap()
        return part.tobytes()

    def _check_last(self, entry: bytes, entries: int) -> int:
        relative = int.from_bytes(entry[:4], "big", signed=True)
        if relative <= 0:
            raise CorruptIndex(
                f"index {self.path} has {entries} entries, but its last offset "
                f"{self.base_offset + relative} is not larger than the base offset"
            )
        return self.base_offset + relative


class TimeIndex(_Index):
    """The time index: entries of a timestamp and an offset, in ascending order.

    No record up to an entry's offset has a timestamp larger than the entry's.
    """

    __slots__ = ("_offsets", "_timestamps")

    _ENTRY_SIZE = TIME_ENTRY_SIZE

    def __init__(
        self, fs: FileSystem, path: str, base_offset: int, max_bytes: int = DEFAULT_MAX_BYTES
    ) -> None:
        super().__init__(fs, path, base_offset, max_bytes)
        self._timestamps = array("q")
        self._offsets = array("i")  # relative to the base offset

    def maybe_append(self, timestamp: int, offset: int) -> bool:
        """Add an entry if ``timestamp`` exceeds the last entry's; return whether it was added."""
        if not self._loaded:
            self.load()
        timestamps = self._timestamps
        if timestamps:
            if timestamp <= timestamps[-1]:
                return False
        elif timestamp < 0:
            return False
        relative = offset - self.base_offset
        assert 0 <= relative <= _MAX_RELATIVE
        offsets = self._offsets
        assert not offsets or relative >= offsets[-1], "index offsets must increase"
        timestamps.append(timestamp)
        offsets.append(relative)
        return True

    def lookup(self, timestamp: int) -> TimestampOffset:
        """Return the last entry at or below ``timestamp``, or else (-1, base offset)."""
        found = bisect_right(self._timestamps, timestamp)
        if not found and (self._first or not self._loaded):
            left = self._search(lambda entry: _TIME_ENTRY.unpack(entry)[0] > timestamp)[0]
            return self._decoded(left)
        return self._entry(found - 1)

    @property
    def last_entry(self) -> TimestampOffset:
        """The last entry, or (-1, base offset) if the index is empty."""
        if not self._loaded:
            return self._decoded(self._search(lambda _: False)[0])
        return self._entry(len(self._timestamps) - 1)

    def truncate_to(self, offset: int) -> None:
        """Drop the entries with offsets ≥ ``offset``."""
        if not self._loaded:
            self.load()
        relative = offset - self.base_offset
        keep = bisect_left(self._offsets, relative)
        self._keep(keep, lambda entry: _TIME_ENTRY.unpack(entry)[1] >= relative)

    def entries(self) -> Iterator[TimestampOffset]:
        """Return all entries in ascending order."""
        self._load_all()
        return map(self._entry, range(len(self)))

    def _decoded(self, entry: bytes) -> TimestampOffset:
        if not entry:
            return TimestampOffset(-1, self.base_offset)
        timestamp, relative = _TIME_ENTRY.unpack(entry)
        return TimestampOffset(timestamp, self.base_offset + relative)

    def _entry(self, slot: int) -> TimestampOffset:
        if slot < 0:
            return TimestampOffset(-1, self.base_offset)
        return TimestampOffset(self._timestamps[slot], self.base_offset + self._offsets[slot])

    def __len__(self) -> int:
        if not self._loaded:
            self.load()
        return self._first + len(self._timestamps)

    def _clear(self) -> None:
        self._timestamps = array("q")
        self._offsets = array("i")

    def _decode(self, data: bytes) -> None:
        words = array("i", data)
        times = array("i", bytes(len(words) // 3 * 8))
        times[0::2] = words[0::3]
        times[1::2] = words[1::3]
        self._timestamps = array("q", times.tobytes())
        self._offsets = words[2::3]
        if _SWAP:
            self._timestamps.byteswap()
            self._offsets.byteswap()

    def _encode(self, start: int) -> bytes:
        timestamps, offsets = self._timestamps[start:], self._offsets[start:]
        if _SWAP:
            timestamps.byteswap()
            offsets.byteswap()
        # Interleave the 8-byte and 4-byte columns by slice assignment, which runs at C speed.
        times = array("i", timestamps.tobytes())
        words = array("i", bytes(len(offsets) * TIME_ENTRY_SIZE))
        words[0::3] = times[0::2]
        words[1::3] = times[1::2]
        words[2::3] = offsets
        return words.tobytes()

    def _check_last(self, entry: bytes, entries: int) -> int:
        timestamp = int.from_bytes(entry[:8], "big", signed=True)
        relative = int.from_bytes(entry[8:], "big", signed=True)
        if timestamp < 0 or relative < 0:
            raise CorruptIndex(
                f"time index {self.path} has {entries} entries, but the last one is "
                f"({timestamp}, {self.base_offset + relative})"
            )
        return self.base_offset + relative if any(entry) else self.last_entry.offset
