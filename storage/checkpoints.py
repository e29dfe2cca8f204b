"""Checkpoint files: small text files of offsets, in the format of Kafka's ``CheckpointFile``.

Line 1 is the version (``0``) and line 2 the number of entries. Each further line is one entry, with
fields separated by whitespace. An empty file has no entries. Files are replaced atomically: write
``<file>.tmp``, sync, rename.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from kavka.protocol.topics import TopicPartition
from kavka.storage.fs import FileSystem

RECOVERY_POINTS: Final = "recovery-point-offset-checkpoint"
LOG_START_OFFSETS: Final = "log-start-offset-checkpoint"
HIGH_WATERMARKS: Final = "replication-offset-checkpoint"
CLEANER_OFFSETS: Final = "cleaner-offset-checkpoint"
LEADER_EPOCHS: Final = "leader-epoch-checkpoint"  # in each partition's directory

_VERSION: Final = "0"


class CorruptCheckpoint(Exception):
    """A malformed checkpoint file. The message names the file and line."""


class EpochEntry(NamedTuple):
    """A leader epoch, and the offset of the first record that was written in it."""

    epoch: int
    start_offset: int


def encode_offsets(offsets: Mapping[TopicPartition, int]) -> bytes:
    """Encode an offset checkpoint, such as recovery points or high watermarks."""
    return _encode(
        f"{topic} {partition} {offset}" for (topic, partition), offset in sorted(offsets.items())
    )


def decode_offsets(data: bytes, path: str = "offset checkpoint") -> dict[TopicPartition, int]:
    """Decode an offset checkpoint. Raises CorruptCheckpoint, with ``path`` in its message."""
    return dict(_decode(data, path, _offset_line))


def encode_epochs(entries: Iterable[EpochEntry]) -> bytes:
    """Encode a ``leader-epoch-checkpoint``."""
    return _encode(f"{epoch} {start}" for epoch, start in entries)


def decode_epochs(data: bytes, path: str = LEADER_EPOCHS) -> list[EpochEntry]:
    """Decode a ``leader-epoch-checkpoint``. Raises CorruptCheckpoint."""
    return _decode(data, path, _epoch_line)


def read_offsets(fs: FileSystem, path: str) -> dict[TopicPartition, int]:
    """Read an offset checkpoint file, treating a missing file as empty.

    Raises CorruptCheckpoint and OSError.
    """
    return decode_offsets(_read(fs, path), path)


def write_offsets(fs: FileSystem, path: str, offsets: Mapping[TopicPartition, int]) -> None:
    """Replace an offset checkpoint file durably. *May block long.* Raises OSError."""
    fs.atomic_write(path, encode_offsets(offsets))


def read_epochs(fs: FileSystem, path: str) -> list[EpochEntry]:
    """Read a ``leader-epoch-checkpoint`` file, treating a missing file as empty."""
    return decode_epochs(_read(fs, path), path)


def _read(fs: FileSystem, path: str) -> bytes:
    try:
        return fs.read_bytes(path)
    except FileNotFoundError:
        return b""


def _encode(lines: Iterable[str]) -> bytes:
    entries = list(lines)
    return "\n".join([_VERSION, str(len(entries)), *entries, ""]).encode()


def _decode[T](data: bytes, path: str, parse: Callable[[list[str]], T]) -> list[T]:
    try:
        lines = data.decode().split("\n")
    except UnicodeDecodeError as error:
        raise CorruptCheckpoint(f"{path}: {error}") from None
    if lines[-1] == "":
        lines.pop()
    if not lines:
        return []
    if lines[0].strip() != _VERSION:
        raise CorruptCheckpoint(f"{path}: unknown version {lines[0]!r} in line 1")
    if len(lines) < 2 or not _is_number(lines[1].strip()):
        raise CorruptCheckpoint(f"{path}: line 2 is not the number of entries")
    entries: list[T] = []
    for number, line in enumerate(lines[2:], 3):
        try:
            entries.append(parse(line.split()))
        except ValueError:
            raise CorruptCheckpoint(f"{path}: malformed line {number}: {line!r}") from None
    if len(entries) != int(lines[1]):
        raise CorruptCheckpoint(f"{path}: {len(entries)} entries, but line 2 says {lines[1]}")
    return entries


def _offset_line(fields: list[str]) -> tuple[TopicPartition, int]:
    topic, partition, offset = fields
    return TopicPartition(topic, _number(partition)), _number(offset)


def _epoch_line(fields: list[str]) -> EpochEntry:
    epoch, start = fields
    return EpochEntry(_number(epoch), _number(start))


def _is_number(text: str) -> bool:
    return text.isascii() and text.removeprefix("-").isdigit()


def _number(text: str) -> int:
    if not _is_number(text):  # int() alone also accepts "1_000" and non-ASCII digits
        raise ValueError
    return int(text)
