"""Task that exports the records of a topic to a file for download.

Partitions are written sequentially. The offset ranges are fixed when the task starts, so records
produced later are not exported.
"""

import asyncio
import os
import shutil
from collections import deque
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec

from kavka.client.admin.offsets import list_offsets
from kavka.client.consumer.batches import Fetched, read_batches
from kavka.client.consumer.deserializers import decoder_for
from kavka.client.consumer.fetcher import fetch, whole_batches
from kavka.client.consumer.found import FoundRecord, in_time_range
from kavka.client.consumer.outcomes import fetch_with_outcomes
from kavka.client.consumer.search import select_partitions
from kavka.client.errors import unwrap
from kavka.config.limits import EXPORTS_BYTES_MAX
from kavka.management.tasks import formats
from kavka.management.tasks.export_files import SUFFIXES, export_files
from kavka.management.tasks.job import TaskFailure
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.messages.k30011_read_export import FILE_PREFIX
from kavka.protocol.records.record import INT64_MAX, INT64_MIN
from kavka.protocol.topics import TopicPartition
from kavka.runtime import paths, platform
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.management.tasks.job import Job

Format = Literal["jsonl", "csv", "segments"]
_Time = Annotated[int, msgspec.Meta(ge=INT64_MIN, le=INT64_MAX)]

_FETCH_BYTES: Final = 4 << 20
# The limit on records and deserialized text in memory, which can be many times the fetch size.
_DECODED_CHARACTERS_MAX: Final = 16 << 20
_SAVE_BYTES: Final = 64 << 20
_FREE_SHARE_MIN: Final = 0.1
"""Fraction of the volume that exports must leave free for the broker's logs."""
_EMPTY_MAX: Final = 20
_LAYOUT: Final = 2  # incremented when the fields of a format change
_PAUSE_SECONDS: Final = 0.5

_concurrency = asyncio.Semaphore(2)


class Export(msgspec.Struct, forbid_unknown_fields=True, rename={"since": "from", "until": "to"}):
    """Export request.

    Times are inclusive Unix timestamps in ms. The ``segments`` format copies whole batches, so it
    may include records outside the range, and those of aborted transactions with their markers.
    In the other formats, a deserializer adds the field ``decoded_key`` or ``decoded_value``.
    """

    topic: str
    format: Format = "jsonl"
    partitions: list[Annotated[int, msgspec.Meta(ge=0)]] | None = None
    since: _Time | None = None
    until: _Time | None = None
    committed: bool = False
    key_deserializer: str | None = None
    value_deserializer: str | None = None

    @property
    def deserializers(self) -> tuple[str | None, str | None]:
        """The names of the key and value deserializers."""
        return self.key_deserializer or None, self.value_deserializer or None

    def __post_init__(self) -> None:
        try:
            decoder = decoder_for(*self.deserializers)
        except KafkaError as error:
            raise ValueError(str(error)) from None
        if decoder.fields and self.format == "segments":
            raise ValueError(tr("The segments format cannot hold deserialized data"))


class _Checkpoint(msgspec.Struct):
    """The saved progress of an export, from which the export resumes after an interruption.

    ``ranges`` lists what to export, as (partition, start offset, exclusive end offset).
    """

    ranges: list[tuple[int, int, int]]
    broker: int  # broker that has the file
    at: int = 0  # index into ranges
    offset: int = -1  # next offset to read; -1 if the partition is not started
    start: int = 0  # position of the partition's entry in the archive
    size: int = 0  # bytes of the file that are synced
    records: int = 0
    missing: int = 0  # offsets deleted before they could be exported
    layout: int = 1  # a file that was started with another layout cannot be continued


def file_of(directory: str, name: str, export: Export) -> Path:
    """Return the path of an export file."""
    return Path(directory) / f"{FILE_PREFIX}{name}{SUFFIXES[export.format]}"


class _ExportTask:
    """The background task that exports records to a file.

    The task saves its progress as a :class:`_Checkpoint`.
    """

    async def run(self, job: "Job") -> dict[str, Any]:
        export = msgspec.convert(job.task.parameters, Export)
        if job.checkpoint is None:
            checkpoint = _Checkpoint(await _ranges(job, export), job.task.broker, layout=_LAYOUT)
            await job.save(msgspec.to_builtins(checkpoint))
        checkpoint = msgspec.convert(job.checkpoint, _Checkpoint, strict=False)
        path = file_of(job.directory, job.name, export)
        available = path.stat().st_size if paths.exists(path) else 0
        is_ours = (checkpoint.broker, checkpoint.layout) == (job.task.broker, _LAYOUT)
        if not is_ours or available < checkpoint.size:
            checkpoint = _Checkpoint(checkpoint.ranges, job.task.broker, layout=_LAYOUT)
        async with _concurrency:
            with open(path, "ab", opener=platform.open_file) as created:
                os.fchmod(created.fileno(), 0o600)
            with open(path, "r+b") as file:
                file.truncate(checkpoint.size)
                file.seek(checkpoint.size)
                await _Writer(job, export, checkpoint, file).write()
        result = {"bytes": checkpoint.size, "missing": checkpoint.missing}
        return result if export.format == "segments" else {"records": checkpoint.records, **result}

    async def undo(self, job: "Job") -> None:
        """Do nothing, because the task engine itself deletes the file of a cancelled export."""


async def _ranges(job: "Job", export: Export) -> list[tuple[int, int, int]]:
    tps = await select_partitions(job.cluster, export.topic, export.partitions)
    ends = await list_offsets(job.cluster, dict.fromkeys(tps, LATEST), committed=export.committed)
    since = EARLIEST if export.since is None else max(export.since, 0)
    starts = await list_offsets(job.cluster, dict.fromkeys(tps, since))
    found = []
    for tp in tps:
        end = unwrap(ends, tp).offset
        start = unwrap(starts, tp).offset
        found.append((tp.partition, end if start < 0 else min(start, end), end))
    return found


class _Writer:
    """The writer of one export file, which can resume from a checkpoint."""

    def __init__(
        self, job: "Job", export: Export, checkpoint: _Checkpoint, file: IO[bytes]
    ) -> None:
        self._job = job
        self._export = export
        self._checkpoint = checkpoint
        self._file = file
        self._decoder = decoder_for(*export.deserializers, job.schemas)
        self._archive = formats.Archive(file)
        self._fetched: Fetched | None = None  # the last fetch of the current partition
        self._records: deque[FoundRecord] = deque()  # of that fetch: decoded, but not yet encoded
        self._total = sum(end - start for _, start, end in checkpoint.ranges)
        self._before = sum(end - start for _, start, end in checkpoint.ranges[: checkpoint.at])

    async def write(self) -> None:
        checkpoint = self._checkpoint
        if not checkpoint.size and self._export.format == "csv":
            self._file.write(formats.csv_header(self._decoder.fields))
        while checkpoint.at < len(checkpoint.ranges):
            partition, start, end = checkpoint.ranges[checkpoint.at]
            name = f"{self._export.topic}-{partition}/{start:020}.log"
            if checkpoint.offset < 0:
                checkpoint.offset, checkpoint.start = start, self._file.tell()
                if self._export.format == "segments":
                    self._archive.begin(name)
            await self._partition(TopicPartition(self._export.topic, partition), end)
            if self._export.format == "segments":
                self._archive.end(name, checkpoint.start)
            self._before += end - start
            checkpoint.at, checkpoint.offset = checkpoint.at + 1, -1
        if self._export.format == "segments":
            self._archive.close()
        await self._save()

    async def _partition(self, tp: TopicPartition, end: int) -> None:
        checkpoint = self._checkpoint
        first = checkpoint.ranges[checkpoint.at][1]
        self._fetched = None
        empty = 0
        while checkpoint.offset < end:
            before = checkpoint.offset
            data, count, after = await self._read(tp, end)
            if after == before:
                # A new leader may still be catching up. After many tries, count the rest as lost.
                empty += 1
                if empty > _EMPTY_MAX:
                    checkpoint.missing += end - before
                    return
                await asyncio.sleep(_PAUSE_SECONDS)
                continue
            empty = 0
            await asyncio.to_thread(self._file.write, data)
            checkpoint.offset = after
            checkpoint.records += count
            self._job.advance(self._before + min(after, end) - first, self._total)
            if self._file.tell() - checkpoint.size >= _SAVE_BYTES:
                await self._save()

    async def _read(self, tp: TopicPartition, end: int) -> "tuple[bytes, int, int]":
        """Read the next records of a partition, and encode them in the export's format.

        Return the encoded bytes, the number of records and the next offset to read.
        """
        last = self._fetched
        if last is not None and (self._records or last.batches):
            return await self._encode(tp, last)
        size = whole_batches(_FETCH_BYTES, 0 if last is None else last.next_batch_bytes)
        at = {tp: self._checkpoint.offset}
        cluster, export = self._job.cluster, self._export
        try:
            if export.format == "segments":
                batches = unwrap(await fetch(cluster, at, partition_bytes=size), tp)
                self._fetched = batches._replace(batches=deque())  # all are written at once
                data = await asyncio.to_thread(
                    formats.batches_within, batches.data, end, export.since, export.until
                )
                return data, 0, batches.next_offset
            results = await fetch_with_outcomes(
                cluster, at, stops={tp: end}, committed=export.committed, partition_bytes=size
            )
            self._fetched = unwrap(results, tp)
        except KafkaError as error:
            if error.code != ErrorCode.OFFSET_OUT_OF_RANGE:
                raise
            start = unwrap(await list_offsets(cluster, {tp: EARLIEST}), tp).offset
            after = min(max(start, self._checkpoint.offset), end)
            self._checkpoint.missing += after - self._checkpoint.offset
            return b"", 0, after
        return await self._encode(tp, self._fetched)

    async def _encode(self, tp: TopicPartition, fetched: Fetched) -> "tuple[bytes, int, int]":
        """Take as many fetched records as fit into memory, and return what :meth:`_read` does."""
        export = self._export
        records = self._records
        rows, characters = [], 0
        while characters <= _DECODED_CHARACTERS_MAX and (records or fetched.batches):
            if not records:
                records += (await read_batches(tp, fetched.batches)).records
                continue
            record = records.popleft()
            if in_time_range(record.timestamp, export.since, export.until):
                decoded = await self._decoder.chosen(record)
                rows.append((record, decoded))
                characters += record.memory_size
                if decoded:
                    characters += sum(len(each.text) for each in decoded.values() if each)
        after = records[0].offset if records else fetched.position
        encode = formats.csv_rows if export.format == "csv" else formats.json_lines
        return await asyncio.to_thread(encode, rows), len(rows), after

    async def _save(self) -> None:
        """Sync the export file to disk, then save a checkpoint that includes the file's length."""
        await asyncio.to_thread(self._sync)
        self._checkpoint.size = self._file.tell()
        await self._job.save(msgspec.to_builtins(self._checkpoint))

    def _sync(self) -> None:
        self._file.flush()
        platform.sync_data(self._file.fileno())
        directory = self._job.directory
        if sum(each.stat().st_size for each in export_files(directory)) > EXPORTS_BYTES_MAX:
            raise TaskFailure(
                tr("Export files use too much disk space on this broker. Delete some exports")
            )
        volume = shutil.disk_usage(directory)
        if volume.free < _FREE_SHARE_MIN * volume.total:
            raise TaskFailure(tr("There is not enough free disk space for an export"))


KIND: Final = _ExportTask()
