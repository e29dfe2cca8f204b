"""The manifest and the snapshots of a backup directory, which describe everything but the records.

The manifest lists the segment files of each *generation*: one life of a topic, in which an offset
always means the same record. A *snapshot* describes the source at the end of a run. It refers to
offsets of generations and not to files, so repairs and pruning do not change it.

The manifest is replaced atomically, after the files that it lists have been synced. Bytes that it
does not list are not part of the backup.

These structs, and those that they contain, are the stored format.
"""

from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from kavka.client.copy.model import Access, Commit, CopyError, Defect
from kavka.client.copy.stored import Stored
from kavka.protocol.records.crc import crc32c
from kavka.protocol.topics import topic_name_problem
from kavka.runtime.atomic_file import PRIVATE, write_file
from kavka.runtime.json_input import decode_json

FILE: Final = "manifest.json"
VERSION: Final = 2


class Segment(msgspec.Struct, gc=False):
    """A file of batches without gaps, and the offsets from ``start`` up to ``end`` that it serves.

    After a repair, several segments may serve different parts of one file.
    """

    base_offset: int
    start: int = 0
    end: int = 0
    next_offset: int = 0  # after the last batch of the file
    serial: int = 0  # part of the name, so that no name is used twice; 0 in format 1
    size: int = 0
    crc: int = 0  # CRC-32C of the whole file, since that of a batch omits its offset
    last_append: tuple[int, int] = (0, 0)  # its offset and position, to find the last batches
    oldest_timestamp: int | None = None


class Partition(msgspec.Struct):
    """A partition's offsets and files. Offsets that no segment serves have no records."""

    start: int = 0
    end: int = 0
    segments: list[Segment] = []
    defects: list[Defect] = []
    compacted: int = 0  # pruning has compacted the records below this offset

    def add_defect(self, defect: Defect) -> None:
        """Record a defect. Those that only say "somewhere in this range" are merged."""
        if defect.kind in ("tombstones", "compacted"):
            for old in [each for each in self.defects if each.kind == defect.kind]:
                self.defects.remove(old)
                defect = Defect(old.kind, min(old.start, defect.start), max(old.stop, defect.stop))
        if defect not in self.defects:
            self.defects.append(defect)


class Span(msgspec.Struct):
    """The offsets that a partition had at the source."""

    start: int
    end: int
    cleaned: int = 0  # the source had compacted at least the records below this offset
    tombstones: int = 0  # the source had no tombstone below this offset


class Topic(msgspec.Struct):
    """A topic, as it was when a run last copied it to its end."""

    generation: int
    snapshot: int  # of that run
    time_ms: int
    topic_id: str | None
    replication_factor: int
    configs: dict[str, str]
    partitions: list[Span]
    state: Literal["live", "deleted", "excluded"] = "live"  # excluded: denied and not selected


class Generation(msgspec.Struct):
    """The records of a topic from its creation, or from a truncation at the source."""

    name: str
    origin: int
    snapshot: int = 0  # of the last run that began to copy it
    partitions: list[Partition] = []
    finished: Topic | None = None
    time_ms: int = 0  # when its first copy began
    restored_from: int = 0  # the generation that a whole restore made this topic of, if any


class Group(msgspec.Struct):
    """A group's offsets by topic and partition."""

    is_share: bool
    offsets: dict[str, dict[int, Commit]] = {}
    deleted: dict[str, int] = {}  # by topic, the first snapshot in which the source lacked them

    def forget(self, topic: str) -> None:
        """Remove the offsets of a topic."""
        self.offsets.pop(topic, None)
        self.deleted.pop(topic, None)


class Snapshot(msgspec.Struct):
    """The source as a run saw it, and what earlier runs saw of its other topics and groups."""

    id: int = 0
    time_ms: int = 0
    topics: dict[str, Topic] = {}
    groups: dict[str, Group] = {}
    access: Access = msgspec.field(default_factory=Access)
    failed_topics: list[str] = []
    errors: list[str] = []
    end_ms: int = 0  # the run saw the source between ``time_ms`` and this time; 0 in version 0.6
    stored: Stored = msgspec.field(default_factory=Stored)


class Manifest(msgspec.Struct):
    """The content of a backup."""

    cluster_id: str  # of the source, or of the cluster that has replaced it
    serial: int = 0  # the last number that was given to a generation or a file
    generations: dict[int, Generation] = {}  # oldest first
    snapshots: dict[int, int] = {}  # the times of those that have a file, by id
    latest: Snapshot | None = None  # of the last finished pass, which may have no file yet

    @property
    def next_snapshot(self) -> int:
        """The id of the next snapshot that gets a file."""
        return max(self.snapshots, default=0) + 1

    @property
    def times(self) -> dict[int, int]:
        """The times of all snapshots by id, oldest first."""
        return self.snapshots | ({self.latest.id: self.latest.time_ms} if self.latest else {})


class _File(msgspec.Struct):
    version: int
    crc: int = 0
    backup: msgspec.Raw = msgspec.Raw()


def load[T](path: Path, kind: type[T]) -> T:
    """Read a manifest or a snapshot. Raises CopyError and OSError."""
    try:
        file = decode_json(path.read_bytes(), _File)
        if not 1 <= file.version <= VERSION:
            raise CopyError(
                f"{path} has backup format {file.version}, but this Kavka reads only formats up to "
                f"{VERSION}. Use the version that wrote it"
            )
        if crc32c(bytes(file.backup)) != file.crc:
            raise CopyError(f"{path} is damaged: its checksum does not match")
        if file.version == 1:
            old = msgspec.json.decode(file.backup)
            file.backup = msgspec.Raw(_upgraded(old, int(path.stat().st_mtime * 1000)))
        content = decode_json(file.backup, kind)
    except (msgspec.DecodeError, UnicodeError, KeyError) as error:
        raise CopyError(f"{path} is damaged: {error}") from None
    for each in content.generations.values() if isinstance(content, Manifest) else ():
        if problem := topic_name_problem(each.name):  # it becomes a path
            raise CopyError(f"{path} is damaged: {problem}")
    return content


def _upgraded(old: dict[str, Any], time_ms: int) -> bytes:
    """Convert a manifest of format 1, whose state becomes the first snapshot."""
    snapshot = Snapshot(1, time_ms, groups=old["groups"], access=old["access"])
    new = Manifest(old["cluster_id"], latest=snapshot if old["is_complete"] else None)
    for name, topic in old["topics"].items():
        partitions = msgspec.convert(topic["partitions"], list[Partition])
        for partition in partitions:
            end = partition.end
            for each in reversed(partition.segments):
                each.start, each.end, end = each.base_offset, end, each.base_offset
                each.next_offset, each.oldest_timestamp = each.end, topic["oldest_timestamp"]
        new.serial += 1
        generation = new.generations[new.serial] = Generation(name, topic["origin"], 1, partitions)
        if topic["is_complete"]:
            spans = [Span(each.start, each.end) for each in partitions]
            generation.finished = snapshot.topics[name] = Topic(
                new.serial, 1, time_ms, None, topic["replication_factor"], topic["configs"], spans
            )
    return msgspec.json.encode(new)


def save(path: Path, value: Manifest | Snapshot) -> None:
    """Write a manifest or a snapshot durably. Raises OSError."""
    content = msgspec.json.encode(value)
    file = _File(VERSION, crc32c(content), msgspec.Raw(content))
    write_file(path, msgspec.json.encode(file), PRIVATE)
