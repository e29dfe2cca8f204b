"""The manifest of a backup directory, which describes everything but the records.

The manifest is replaced atomically, after the segment files that it lists have been synced. Bytes
that it does not list are left over from an interrupted run, and are not part of the backup.

These structs, and those that they contain, are the stored format.
"""

from pathlib import Path
from typing import Final

import msgspec

from kavka.client.copy.model import Access, Commit, CopyError
from kavka.protocol.records.crc import crc32c
from kavka.protocol.topics import topic_name_problem
from kavka.runtime.atomic_file import PRIVATE, write_file

FILE: Final = "manifest.json"
VERSION: Final = 1


class Segment(msgspec.Struct):
    """A file of record batches."""

    base_offset: int
    size: int = 0
    crc: int = 0  # CRC-32C of the whole file, since that of a batch omits its offset
    last_append: tuple[int, int] = (0, 0)  # its offset and position, to find the last batches


class Partition(msgspec.Struct):
    """A partition's offsets and files."""

    start: int = 0
    end: int = 0
    segments: list[Segment] = []


class Topic(msgspec.Struct):
    """A topic in a backup."""

    origin: int
    replication_factor: int
    configs: dict[str, str] = {}
    partitions: list[Partition] = []
    oldest_timestamp: int | None = None
    is_complete: bool = False  # whether any run has copied it to its end


class Group(msgspec.Struct):
    """A group's offsets by topic and partition."""

    is_share: bool
    offsets: dict[str, dict[int, Commit]] = {}


class Manifest(msgspec.Struct):
    """The content of a backup."""

    cluster_id: str = ""
    is_complete: bool = False  # whether any run has finished
    topics: dict[str, Topic] = {}
    groups: dict[str, Group] = {}
    access: Access = msgspec.field(default_factory=Access)


class _File(msgspec.Struct):
    version: int
    crc: int = 0
    backup: msgspec.Raw = msgspec.Raw()


def load(directory: Path) -> Manifest:
    """Read a directory's manifest. Raises CopyError and OSError."""
    path = directory / FILE
    try:
        file = msgspec.json.decode(path.read_bytes(), type=_File)
        if file.version != VERSION:
            raise CopyError(
                f"{directory} has backup format {file.version}, but this Kavka reads only format "
                f"{VERSION}. Use the version that wrote it"
            )
        if crc32c(bytes(file.backup)) != file.crc:
            raise CopyError(f"{path} is damaged: its checksum does not match")
        manifest = msgspec.json.decode(file.backup, type=Manifest)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CopyError(f"{path} is damaged: {error}") from None
    for name in manifest.topics:  # they become paths
        if problem := topic_name_problem(name):
            raise CopyError(f"{path} is damaged: {problem}")
    return manifest


def save(directory: Path, manifest: Manifest) -> None:
    """Replace a directory's manifest durably. Raises OSError."""
    content = msgspec.json.encode(manifest)
    file = _File(VERSION, crc32c(content), msgspec.Raw(content))
    write_file(directory / FILE, msgspec.json.encode(file), PRIVATE)
