"""A backup directory as one side of a copy: a manifest, and segment files for each partition.

Files only grow, so a backup can be read while another process extends it. File operations block,
which is acceptable because the command's event loop has no other work.
"""

import asyncio
import os
import time
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from kavka.client.consumer.batches import Fetched, split_batches
from kavka.client.copy import manifest
from kavka.client.copy.manifest import Manifest, Partition, Segment
from kavka.client.copy.model import (
    READ_BYTES,
    Access,
    CopyError,
    Extent,
    GroupState,
    Selector,
    TopicState,
)
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import HEADER_SIZE, iter_batches, read_header
from kavka.protocol.records.crc import crc32c
from kavka.protocol.topics import TopicPartition, require_topic_name
from kavka.runtime import platform
from kavka.runtime.atomic_file import PRIVATE

SEGMENT_BYTES: Final = 128 << 20
_SAVE_SECONDS: Final = 5.0  # the most work that a killed run loses
_PRIVATE_DIRECTORY: Final = 0o700


class BackupSide:
    """The :class:`Side` of a backup directory. Its methods also raise OSError."""

    is_backup = True
    accepts_markers = True

    def __init__(self, directory: Path, content: Manifest, *, is_checked: bool) -> None:
        """Create the side. With ``is_checked``, :meth:`topics` verifies every wanted file."""
        self.cluster_id = content.cluster_id
        self._directory = directory
        self._manifest = content
        self._is_checked = is_checked
        self._intact: set[str] = set()  # topics
        self._unsynced: set[Path] = set()
        self._saved_at = time.monotonic()
        # The segment, offset and position of the last batch that was read from each partition.
        self._cursors: dict[TopicPartition, tuple[Segment, int, int]] = {}

    def _partition(self, tp: TopicPartition) -> Partition:
        return self._manifest.topics[tp.topic].partitions[tp.partition]

    def _path(self, tp: TopicPartition, segment: Segment) -> Path:
        return self._directory / str(tp) / f"{segment.base_offset:020}.log"

    # -- reading ----------------------------------------------------------------------------

    async def topics(self, wanted: Selector) -> Mapping[str, TopicState | Exception]:
        """Return the wanted topics. Raises CopyError if one is damaged or incomplete."""
        found = {name: each for name, each in self._manifest.topics.items() if wanted(name)}
        for name in sorted(found.keys() - self._intact):
            if self._is_checked and not found[name].is_complete:
                raise CopyError(
                    f"The backup of {name} is incomplete. Run the backup again, or leave the topic "
                    "out with --exclude-topic"
                )
            for index, partition in enumerate(found[name].partitions):
                for segment in partition.segments:
                    path = self._path(TopicPartition(name, index), segment)
                    if damage := await asyncio.to_thread(self._damage, path, segment):
                        raise CopyError(
                            f"The backup is damaged: {path} {damage}. Use another directory, or "
                            "leave the topic out with --exclude-topic"
                        )
            self._intact.add(name)
        return {
            name: TopicState(
                topic.origin,
                topic.replication_factor,
                topic.configs,
                [Extent(each.start, each.end, each.end) for each in topic.partitions],
                topic.oldest_timestamp,
                max(sum(s.size for s in each.segments) for each in topic.partitions),
            )
            for name, topic in found.items()
        }

    def _damage(self, path: Path, segment: Segment) -> str | None:
        if not path.exists():
            return "is missing"
        if (size := path.stat().st_size) < segment.size:
            return f"has only {size} of {segment.size} bytes"
        if not self._is_checked:
            return None
        crc = 0
        with path.open("rb") as file:
            for at in range(0, segment.size, READ_BYTES):
                crc = crc32c(file.read(min(READ_BYTES, segment.size - at)), crc)
        return None if crc == segment.crc else "does not match its checksum"

    async def groups(self, wanted: Selector) -> Mapping[str, GroupState | Exception]:
        return {
            name: GroupState(
                group.is_share,
                {
                    TopicPartition(topic, index): commit
                    for topic, commits in group.offsets.items()
                    for index, commit in commits.items()
                },
            )
            for name, group in self._manifest.groups.items()
            if wanted(name)
        }

    async def access(self) -> Access:
        return self._manifest.access

    async def read(self, tp: TopicPartition, start: int, stop: int, size: int) -> Fetched:
        await asyncio.sleep(0)  # for the progress line and Ctrl-C
        segments = self._partition(tp).segments
        segment = segments[bisect_right(segments, start, key=lambda each: each.base_offset) - 1]
        known = [(0, 0), segment.last_append]
        if (cursor := self._cursors.get(tp)) and cursor[0] is segment:
            known.append(cursor[1:])
        position = max(position for offset, position in known if offset <= start)
        with self._path(tp, segment).open("rb") as file:
            while True:
                file.seek(position)
                header = read_header(file.read(HEADER_SIZE))
                if not HEADER_SIZE <= header.size <= segment.size - position:
                    raise CopyError(f"{file.name} is damaged at byte {position}")
                if header.next_offset > start:
                    break
                position += header.size
            file.seek(position)
            data = file.read(min(max(size, header.size), segment.size - position))
        fetched = split_batches(PartitionData(records=data), start, stop)
        if not fetched.batches:
            raise CopyError(f"{file.name} is damaged at byte {position}")
        last = fetched.batches[-1]
        self._cursors[tp] = segment, last.base, position + last.pos
        return fetched

    async def offset_at(self, tp: TopicPartition, timestamp: int) -> int | None:
        partition = self._partition(tp)
        offset = partition.start
        while offset < partition.end:
            fetched = await self.read(tp, offset, partition.end, READ_BYTES)
            for batch in fetched.batches:
                if read_header(batch.data, batch.pos).max_timestamp >= timestamp:
                    for record in batch.records()[0]:
                        if record.timestamp >= timestamp:
                            return record.offset
            offset = fetched.next_offset
        return None

    # -- writing ----------------------------------------------------------------------------

    async def put_topic(
        self, name: str, topic: TopicState, existing: TopicState | None, *, dry_run: bool
    ) -> None:
        require_topic_name(name)
        topics = self._manifest.topics
        ignores_case = existing is None and (self._directory / manifest.FILE.upper()).exists()
        if ignores_case and name.lower() in map(str.lower, topics):
            raise CopyError("this file system cannot tell its name from another topic's")
        if not dry_run:
            stored = topics.setdefault(name, manifest.Topic(topic.origin, topic.replication_factor))
            stored.origin, stored.configs = topic.origin, topic.configs
            stored.partitions += [Partition() for _ in topic.partitions[len(stored.partitions) :]]

    async def append(self, tp: TopicPartition, offset: int, data: bytearray) -> None:
        topic, partition = self._manifest.topics[tp.topic], self._partition(tp)
        assert offset == partition.end
        segments = partition.segments
        rolls = not segments or segments[-1].size >= SEGMENT_BYTES
        segment = Segment(offset) if rolls else segments[-1]
        path = self._path(tp, segment)
        if rolls:
            path.parent.mkdir(_PRIVATE_DIRECTORY, exist_ok=True)
            for leftover in set(path.parent.glob("*.log")) - {self._path(tp, s) for s in segments}:
                leftover.unlink()
            path.touch(PRIVATE)
        with path.open("r+b") as file:
            file.seek(segment.size)
            file.write(data)
            file.truncate()
        self._unsynced.add(path)
        if rolls:
            segments.append(segment)
        segment.last_append = offset, segment.size
        segment.size += len(data)
        segment.crc = crc32c(data, segment.crc)
        headers = [read_header(data, pos) for pos, _, _ in iter_batches(data)]
        partition.end = headers[-1].next_offset
        times = [each.max_timestamp for each in headers if each.max_timestamp >= 0]
        if topic.oldest_timestamp is not None:
            times.append(topic.oldest_timestamp)
        topic.oldest_timestamp = min(times, default=None)
        if time.monotonic() - self._saved_at > _SAVE_SECONDS:
            self._save()

    async def start_at(self, tp: TopicPartition, start: int, end: int) -> None:
        self._partition(tp).start = start

    async def put_group(self, name: str, group: GroupState) -> None:
        stored = self._manifest.groups.setdefault(name, manifest.Group(group.is_share))
        stored.is_share = group.is_share
        for tp, commit in group.offsets.items():
            stored.offsets.setdefault(tp.topic, {})[tp.partition] = commit

    async def put_access(self, access: Access) -> None:
        old = self._manifest.access
        self._manifest.access = Access(
            old.acls if access.acls is None else access.acls,
            old.quotas if access.quotas is None else access.quotas,
            access.notes,
        )

    async def finish(self, complete: Iterable[str]) -> None:
        self._manifest.is_complete = True
        for name in complete:
            self._manifest.topics[name].is_complete = True
        self._save()

    def _save(self) -> None:
        for path in self._unsynced:
            with path.open("r+b") as file:
                platform.sync_data(file.fileno())
        for directory in {self._directory, *(path.parent for path in self._unsynced)}:
            platform.sync_directory(str(directory))
        self._unsynced.clear()
        manifest.save(self._directory, self._manifest)
        self._saved_at = time.monotonic()


def read_backup(directory: Path) -> BackupSide:
    """Open a backup to restore or verify it. Raises CopyError and OSError."""
    if not (directory / manifest.FILE).exists():
        raise CopyError(f"{directory} is not a backup: it has no {manifest.FILE}")
    content = manifest.load(directory)
    if not content.is_complete:
        raise CopyError(f"The backup in {directory} is incomplete. Run the backup again")
    return BackupSide(directory, content, is_checked=True)


@contextmanager
def write_backup(directory: Path, cluster_id: str, *, dry_run: bool) -> Iterator[BackupSide]:
    """Create or continue a cluster's backup, and lock it. Raises CopyError and OSError."""
    if dry_run:
        yield BackupSide(directory, _continued(directory, cluster_id), is_checked=False)
        return
    directory.mkdir(_PRIVATE_DIRECTORY, parents=True, exist_ok=True)
    _continued(directory, cluster_id)  # leave no lock file in a directory that is not ours
    lock = os.open(directory / ".lock", os.O_RDWR | os.O_CREAT, PRIVATE)
    try:
        if not platform.lock_file(lock):
            raise CopyError(f"Another kavka copy is writing to {directory}")
        content = _continued(directory, cluster_id)
        manifest.save(directory, content)
        yield BackupSide(directory, content, is_checked=False)
    finally:
        os.close(lock)


def _continued(directory: Path, cluster_id: str) -> Manifest:
    if not (directory / manifest.FILE).exists():
        if any(each.name != "lost+found" for each in directory.glob("[!.]*")):
            raise CopyError(f"{directory} is neither empty nor a backup")
        return Manifest(cluster_id)
    content = manifest.load(directory)
    if content.cluster_id != cluster_id:
        raise CopyError(f"{directory} is the backup of another cluster. Use a new directory")
    return content
