"""A segment's ``.txnindex``: the transactions whose abort marker is in that segment.

Entries are 34 bytes, big-endian, ordered by last offset: ``version:int16 = 0, producer_id,
first_offset, last_offset, last_stable_offset:int64``. A segment without aborted transactions has no
file, so a lost index would look like none. A ``.txncrc`` file therefore holds its checksum. If the
two disagree, as they also do after an earlier release has changed the index, it is rebuilt.

Like the other indexes (:mod:`kavka.storage.log.index`), it is held in memory while it grows,
written out by the log, and rebuilt after a crash. The in-memory form is the file's bytes, so
loading and searching run no Python code per entry.
"""

from binascii import crc32
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing, suppress
from struct import Struct
from typing import Final, NamedTuple

from kavka.storage.fs import FileSystem
from kavka.storage.log.index import CorruptIndex
from kavka.storage.names import TXN_CHECKSUM_SUFFIX, TXN_INDEX_SUFFIX
from kavka.storage.producers.entry import CompletedTxn

_VERSION: Final = 0
_ENTRY: Final = Struct(">hqqqq")
_OFFSET: Final = Struct(">q")
_LAST_OFFSET_AT: Final = 18  # within an entry


class AbortedTxn(NamedTuple):
    """An aborted transaction.

    ``last_offset`` is the offset of the abort marker. ``last_stable_offset`` is the partition's LSO
    just after the marker was written, so every transaction that was still open at that time starts
    at or past ``last_stable_offset``.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


class AbortedSearch(NamedTuple):
    """The aborted transactions found in one segment.

    If ``complete`` is false, the search must continue in the next segment.
    """

    aborted: list[AbortedTxn]
    complete: bool


class TransactionIndex:
    """The aborted transactions of one segment. Not thread-safe."""

    __slots__ = ("_data", "_fs", "_saved", "base_offset", "path")

    def __init__(self, fs: FileSystem, path: str, base_offset: int) -> None:
        """Create the index for the file ``path``, which is read on first use and need not exist."""
        self._fs = fs
        self.path = path
        self.base_offset = base_offset
        self._data: bytearray | None = None
        self._saved = 0  # bytes in the file; -1 if the file is not a prefix of _data

    def paths(self) -> tuple[str, str]:
        """Return the paths of the index and of its checksum."""
        return self.path, _checksum_path(self.path)

    def preload(self) -> None:
        """Read the file now, so that :meth:`append` cannot fail after its marker was written."""
        with suppress(CorruptIndex):  # only users of the entries are concerned
            self._load()

    def append(self, completed: CompletedTxn) -> None:
        """Add an aborted transaction. Calls must be in order of marker offset."""
        assert completed.aborted
        data = self._load()
        assert not data or completed.last_offset > _entry(data, len(data) - _ENTRY.size).last_offset
        data += _ENTRY.pack(
            _VERSION,
            completed.producer_id,
            completed.first_offset,
            completed.last_offset,
            completed.last_stable_offset,
        )

    def reaches(self, offset: int) -> bool:
        """Return whether an abort marker is at or past ``offset``.

        A transaction's records precede its marker, so no other abort concerns a read from there.
        """
        data = self._load()
        if not data:
            return False
        last_offset: int = _OFFSET.unpack_from(data, _LAST_OFFSET_AT - _ENTRY.size)[0]
        return last_offset >= offset

    def collect(self, fetch_offset: int, upper_bound_offset: int) -> AbortedSearch:
        """Return the aborted transactions with records in ``[fetch_offset, upper_bound_offset)``.

        The result's ``complete`` flag is true if later segments need not be searched. That is the
        case once an index entry has a last stable offset at or past ``upper_bound_offset``, because
        no later marker can then abort records in the range.
        """
        data = self._load()
        start = _first_ending_at(data, fetch_offset)
        if start and _entry(data, start - _ENTRY.size).last_stable_offset >= upper_bound_offset:
            return AbortedSearch([], True)
        found = []
        for position in range(start, len(data), _ENTRY.size):
            entry = _entry(data, position)
            if entry.first_offset < upper_bound_offset:
                found.append(entry)
            if entry.last_stable_offset >= upper_bound_offset:
                return AbortedSearch(found, True)
        return AbortedSearch(found, False)

    def entries(self) -> Iterator[AbortedTxn]:
        """Return all entries, ascending by last offset. Raises CorruptIndex."""
        self.sanity_check()
        return decode_entries(self.encoded())

    def encoded(self) -> bytes:
        """Return all entries in the file format."""
        return bytes(self._load())

    def truncate_to(self, offset: int) -> None:
        """Drop transactions whose marker is at or past ``offset``."""
        data = self._load()
        keep = _first_ending_at(data, offset)
        if keep < len(data):
            del data[keep:]
            self._saved = -1

    def reset(self) -> None:
        """Drop all entries before a rebuild. The next ``write_out`` updates the file."""
        self._data = bytearray()
        self._saved = -1

    def stored_bytes(self, size: int) -> bytes:
        """Read the file's first ``size`` bytes. Raises OSError."""
        return self._fs.read_bytes(self.path)[:size] if size else b""

    def load(self, size: int) -> None:
        """Keep only the file's first ``size`` bytes. The next ``write_out`` updates the file."""
        self._data = bytearray(self.stored_bytes(size))
        self._saved = -1

    def write_out(self) -> bool:
        """Write the in-memory entries to the file, without fsync; return whether the file changed.

        If there are no entries, the file is deleted. Raises OSError.
        """
        data = self._data
        if data is None or self._saved == len(data):
            return False
        if not data:
            for path in self.paths():
                self._fs.unlink(path, missing_ok=True)
            self._saved = 0
            return True
        file = self._fs.open(self.path, write=True, create=True)
        try:
            start = max(self._saved, 0)
            self._saved = -1  # in case the write fails
            added = data[start:]
            self._fs.pwrite(file, added, start)
            self._fs.truncate(file, start + len(added))  # last, to keep what a checkpoint covers
            self._write_checksum(data[: start + len(added)])
            self._saved = start + len(added)
        finally:
            file.close()
        return True

    def _write_checksum(self, data: bytearray) -> None:
        with closing(self._fs.open(_checksum_path(self.path), write=True, create=True)) as file:
            self._fs.pwrite(file, b"%08x" % crc32(data), 0)

    def check_file(self) -> None:
        """Validate the file, and give it a checksum if it has none. Raises CorruptIndex."""
        self.sanity_check()
        try:
            stored = self._fs.read_bytes(_checksum_path(self.path))[:8]
        except FileNotFoundError:
            with suppress(OSError):  # a full disk must not prevent a start
                self._write_checksum(self._load())
            return
        if stored and stored != b"%08x" % crc32(self._load()):
            raise CorruptIndex(f"transaction index {self.path} does not match its checksum")

    def release(self) -> None:
        """Write the entries to the file and drop them from memory. The next lookup reloads them."""
        self.write_out()
        self._data = None

    def rename(self, path: str) -> None:
        """Rename the file if it exists, keeping the entries in memory."""
        with suppress(FileNotFoundError):
            self._fs.rename(self.path, path)
        with suppress(FileNotFoundError):
            self._fs.rename(_checksum_path(self.path), _checksum_path(path))
        self.path = path

    def sanity_check(self) -> None:
        """Validate every entry. Raises CorruptIndex if the segment must be recovered."""
        previous = self.base_offset - 1
        for version, *fields in _ENTRY.iter_unpack(self.encoded()):
            entry = AbortedTxn(*fields)
            if version != _VERSION:
                raise CorruptIndex(f"transaction index {self.path} has unknown version {version}")
            if entry.last_offset <= previous or entry.first_offset > entry.last_offset:
                raise CorruptIndex(f"transaction index {self.path} has an invalid entry: {entry}")
            previous = entry.last_offset

    def _load(self) -> bytearray:
        if self._data is not None:
            return self._data
        try:
            data = self._fs.read_bytes(self.path)
        except FileNotFoundError:
            data = b""
        if len(data) % _ENTRY.size:
            raise CorruptIndex(
                f"transaction index {self.path} has {len(data)} bytes, "
                f"which is not a multiple of {_ENTRY.size}"
            )
        self._data = bytearray(data)
        self._saved = len(data)
        return self._data


def _checksum_path(path: str) -> str:
    stem, _, suffix = path.rpartition(TXN_INDEX_SUFFIX)
    return stem + TXN_CHECKSUM_SUFFIX + suffix


def decode_entries(data: bytes) -> Iterator[AbortedTxn]:
    """Return the entries in the bytes of a transaction index."""
    return (AbortedTxn(*fields[1:]) for fields in _ENTRY.iter_unpack(data))


def _entry(data: bytearray, position: int) -> AbortedTxn:
    return AbortedTxn(*_ENTRY.unpack_from(data, position)[1:])


def _first_ending_at(data: bytearray, offset: int) -> int:
    """Return the position of the first entry whose marker is at or past ``offset``."""
    positions = range(_LAST_OFFSET_AT, len(data), _ENTRY.size)
    slot = bisect_left(positions, offset, key=lambda at: _OFFSET.unpack_from(data, at)[0])
    return slot * _ENTRY.size
