"""Producer snapshot files: ``<offset>.snapshot`` holds the producer state below that offset.

The format is big-endian: ``version:int16 = 1, crc:uint32, count:int32``, then entries of 46 bytes.
The CRC-32C covers everything after it. Only each producer's last batch is stored, whereas a
savepoint has the last five.

An entry's timestamp is that of the last batch or marker. (Kafka 2.3 stores the batch's, so a
producer known only from a marker expires immediately there.)
"""

from collections.abc import Iterable
from struct import Struct
from typing import Final

from kavka.protocol.records.batch import NO_SEQUENCE
from kavka.protocol.records.crc import crc32c
from kavka.runtime.loggers import get_logger
from kavka.storage.fs import FileSystem
from kavka.storage.names import DELETED_SUFFIX, SNAPSHOT_SUFFIX, parse_segment_file, segment_file
from kavka.storage.producers.entry import BatchMetadata, ProducerEntry

log = get_logger("kavka.storage.producers.producers")

_VERSION: Final = 1
_HEADER: Final = Struct(">hI")
_COUNT: Final = Struct(">i")
# producer id, epoch, last sequence, last offset, offset delta, timestamp, coordinator epoch,
# first offset of the open transaction
_ENTRY: Final = Struct(">qhiqiqiq")


class CorruptSnapshot(Exception):
    """The error for a producer snapshot that is corrupt or has an unknown version.

    The broker deletes such a snapshot and rebuilds the producer state.
    """


def encode_snapshot(entries: Iterable[ProducerEntry]) -> bytes:
    """Return the contents of a snapshot file."""
    packed = []
    for entry in entries:
        last_offset, delta = entry.last_span()
        packed.append(
            _ENTRY.pack(
                entry.producer_id,
                entry.epoch,
                entry.last_sequence,
                last_offset,
                delta,
                entry.last_timestamp,
                entry.coordinator_epoch,
                entry.txn_first_offset,
            )
        )
    body = b"".join([_COUNT.pack(len(packed)), *packed])
    return _HEADER.pack(_VERSION, crc32c(body)) + body


def decode_snapshot(data: bytes) -> list[ProducerEntry]:
    """Decode a snapshot file. Raises CorruptSnapshot."""
    if len(data) < _HEADER.size + _COUNT.size:
        raise CorruptSnapshot(f"the snapshot is too short ({len(data)} bytes)")
    version, crc = _HEADER.unpack_from(data)
    if version != _VERSION:
        raise CorruptSnapshot(f"unknown version {version}")
    body = data[_HEADER.size :]
    if crc32c(body) != crc:
        raise CorruptSnapshot("the checksum does not match")
    (count,) = _COUNT.unpack_from(body)
    if count < 0 or len(body) != _COUNT.size + count * _ENTRY.size:
        raise CorruptSnapshot(f"{len(data)} bytes cannot hold {count} entries")
    entries = []
    for fields in _ENTRY.iter_unpack(body[_COUNT.size :]):
        (producer_id, epoch, last_sequence, last_offset, delta, timestamp, coordinator, txn) = (
            fields
        )
        entries.append(
            ProducerEntry(
                producer_id,
                epoch,
                batches=[_last_batch(last_sequence, last_offset, delta, timestamp)]
                if last_offset >= 0
                else (),
                last_timestamp=timestamp,
                coordinator_epoch=coordinator,
                txn_first_offset=txn,
            )
        )
    return entries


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

    def write(self, offset: int, data: bytes) -> None:
        """Write an encoded snapshot. Raises OSError.

        The file is not synced: the CRC detects a torn write, and the state can be rebuilt from the
        log.
        """
        self.listed = None
        file = self._fs.open(self.path(offset), write=True, create=True)
        try:
            self._fs.truncate(file, 0)
            self._fs.pwrite(file, data, 0)
        finally:
            file.close()

    def load_newest(self, offsets: list[int]) -> tuple[int, list[ProducerEntry]] | None:
        """Return the offset and producers of the newest valid snapshot, or None.

        ``offsets`` are the candidates, ascending. Corrupt snapshots are deleted with a warning.
        Raises OSError.
        """
        for offset in reversed(offsets):
            path = self.path(offset)
            try:
                return offset, decode_snapshot(self._fs.read_bytes(path))
            except CorruptSnapshot as error:
                log.warning(
                    "Deleted a corrupt producer snapshot, falling back to an older one or to the "
                    "log: %s file=%s",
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
