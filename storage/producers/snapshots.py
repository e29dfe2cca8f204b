"""Producer snapshot files: ``<offset>.snapshot`` holds the producer state below that offset.

The format is big-endian: ``version:int16 = 1, crc:uint32, count:int32``, then entries of 46 bytes.
The CRC-32C covers everything after it. Only each producer's last batch is stored, whereas a
savepoint has the last five.

An entry's timestamp is that of the last batch or marker. (Kafka 2.3 stores the batch's, so a
producer known only from a marker expires immediately there.)
"""

from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Final

from kavka.protocol.records.batch import NO_SEQUENCE
from kavka.protocol.records.crc import crc32c
from kavka.runtime.loggers import get_logger
from kavka.storage.fs import FileSystem
from kavka.storage.names import DELETED_SUFFIX, SNAPSHOT_SUFFIX, parse_segment_file, segment_file
from kavka.storage.producers.entry import ROW, BatchMetadata, ProducerEntry

log = get_logger("kavka.storage.producers.producers")

_PARTS_PER_WRITE: Final = 64  # few enough for their copy to stay in the CPU's cache
_SECTOR: Final = 512
_VERSION: Final = 1
_HEADER: Final = Struct(">hI")
_COUNT: Final = Struct(">i")


class CorruptSnapshot(Exception):
    """The error for a producer snapshot that is corrupt or has an unknown version.

    The broker deletes such a snapshot and rebuilds the producer state.
    """


def encode_snapshot(entries: Iterable[ProducerEntry]) -> bytes:
    """Return the contents of a snapshot file."""
    return b"".join(snapshot_parts([entry.pack_row() for entry in entries]))


def snapshot_parts(rows: Sequence[bytes]) -> list[bytes]:
    """Return the contents of a snapshot file in parts, without copying ``rows``."""
    count = _COUNT.pack(sum(map(len, rows)) // ROW.size)
    crc = crc32c(count)
    for part in rows:
        crc = crc32c(part, crc)
    return [_HEADER.pack(_VERSION, crc) + count, *rows]


def decode_snapshot(data: bytes) -> list[ProducerEntry]:
    """Decode a snapshot file. Raises CorruptSnapshot."""
    return [*snapshot_entries(data)]


def snapshot_entries(data: bytes) -> Iterator[ProducerEntry]:
    """Verify a snapshot file, and return an iterator that decodes it. Raises CorruptSnapshot."""
    if len(data) < _HEADER.size + _COUNT.size:
        raise CorruptSnapshot(f"the snapshot is too short ({len(data)} bytes)")
    version, crc = _HEADER.unpack_from(data)
    if version != _VERSION:
        raise CorruptSnapshot(f"unknown version {version}")
    body = memoryview(data)[_HEADER.size :]
    if crc32c(body) != crc:
        raise CorruptSnapshot("the checksum does not match")
    (count,) = _COUNT.unpack_from(body)
    if count < 0 or len(body) != _COUNT.size + count * ROW.size:
        raise CorruptSnapshot(f"{len(data)} bytes cannot hold {count} entries")
    return map(_entry, ROW.iter_unpack(body[_COUNT.size :]))


def is_unwritten(data: bytes) -> bool:
    """Return whether an invalid snapshot is empty or has zeros in place of a sector.

    Snapshots are never synced, so a power loss can leave any of them like that.
    """
    return bytes(min(len(data), _SECTOR)) in data


def _entry(row: tuple[int, ...]) -> ProducerEntry:
    producer_id, epoch, last_sequence, last_offset, delta, timestamp, coordinator, txn = row
    has_batch = last_offset >= 0
    return ProducerEntry(
        producer_id,
        epoch,
        batches=[_last_batch(last_sequence, last_offset, delta, timestamp)] if has_batch else (),
        last_timestamp=timestamp,
        coordinator_epoch=coordinator,
        txn_first_offset=txn,
    )


def _last_batch(last_sequence: int, last_offset: int, delta: int, timestamp: int) -> BatchMetadata:
    base_sequence = last_sequence - delta
    if last_sequence == NO_SEQUENCE:
        base_sequence = NO_SEQUENCE
    elif base_sequence < 0:  # the sequence wrapped from 2^31 − 1 to 0 within the batch
        base_sequence += 2**31
    return BatchMetadata(base_sequence, last_sequence, last_offset, delta, timestamp)


class SnapshotFiles:
    """The snapshot files of one partition's directory."""

    __slots__ = ("_fs", "directory", "listed")

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self.directory = directory
        self.listed: list[int] | None = None  # the offsets, if known while the log is loaded

    def offsets(self) -> list[int]:
        """Return the offsets of all snapshots in ascending order."""
        if self.listed is not None:
            return self.listed
        names = self._fs.listdir(self.directory)
        parsed = (parse_segment_file(name) for name in names if name.endswith(SNAPSHOT_SUFFIX))
        return sorted(found[0] for found in parsed if found and found[1] == SNAPSHOT_SUFFIX)

    def path(self, offset: int) -> str:
        """Return the path of the snapshot for ``offset``, whether or not it exists."""
        return f"{self.directory}/{segment_file(offset, SNAPSHOT_SUFFIX)}"

    def time_ms(self, offset: int) -> int:
        """Return when a snapshot was written, or 0 if it does not exist. Raises OSError."""
        stat = self._fs.stat(self.path(offset))
        return 0 if stat is None else stat.mtime_ms

    def write(self, offset: int, *parts: bytes) -> None:
        """Write an encoded snapshot. Raises OSError.

        The file is not synced: the CRC detects a torn write, and the state can be rebuilt from the
        log.
        """
        self.listed = None
        file = self._fs.open(self.path(offset), write=True, create=True)
        try:
            self._fs.truncate(file, 0)
            position = 0
            for start in range(0, len(parts), _PARTS_PER_WRITE):
                data = b"".join(parts[start : start + _PARTS_PER_WRITE])
                self._fs.pwrite(file, data, position)
                position += len(data)
        finally:
            file.close()

    def load_newest(self, offsets: list[int]) -> tuple[int, list[ProducerEntry]] | None:
        """Return the offset and producers of the newest valid snapshot, or None.

        ``offsets`` are the candidates, ascending. Invalid snapshots are deleted. Raises OSError.
        """
        for offset in reversed(offsets):
            path = self.path(offset)
            data = self._fs.read_bytes(path)
            try:
                return offset, decode_snapshot(data)
            except CorruptSnapshot as error:
                if is_unwritten(data):
                    log.debug("Deleted a producer snapshot that was never synced file=%s", path)
                else:
                    log.warning(
                        "Deleted a corrupt producer snapshot, falling back to an older one or to "
                        "the log: %s file=%s",
                        error,
                        path,
                    )
                self.delete(offset)
        return None

    def is_intact(self, offset: int) -> bool:
        """Verify a snapshot's checksum, and delete it if it is corrupt. Raises OSError."""
        data = self._fs.read_bytes(self.path(offset))
        header = _HEADER.pack(_VERSION, crc32c(data[_HEADER.size :]))
        return data.startswith(header) or self.load_newest([offset]) is not None

    def set_aside(self, offset: int) -> str:
        """Rename a snapshot to ``.deleted``, and return the new path."""
        path = self.path(offset)
        self._fs.rename(path, path + DELETED_SUFFIX)
        return path + DELETED_SUFFIX

    def delete(self, offset: int) -> None:
        """Delete a snapshot if it exists."""
        self.listed = None
        self._fs.unlink(self.path(offset), missing_ok=True)
