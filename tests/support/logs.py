"""Helpers for log tests: a log in a temporary directory, batches, and a faulty file system."""

import errno
import os
import random
from collections.abc import Iterator, Sequence

from kavka.config.broker import BrokerConfig
from kavka.config.topic import TOPIC_OPTIONS, TopicConfig
from kavka.protocol.records.batch import (
    BatchHeader,
    Record,
    build_batch,
    iter_batches,
    iter_records,
    read_header,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock, ManualClock
from kavka.runtime.thread_pool import ThreadPool, ThreadPoolFactory
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import Buffer, File, FileSystem
from kavka.storage.integrity.verdict import Evidence
from kavka.storage.loading.loader import LoadedLog, load_log
from kavka.storage.log.append import AppendInfo, AppendOrigin
from kavka.storage.log.log import Log
from kavka.storage.log.time_search import (
    Search,
    TimestampedOffset,
    first_at_timestamp,
    largest_timestamp,
)
from kavka.storage.manager import LogManager
from kavka.storage.open_files import OpenFiles

TP = TopicPartition("orders", 0)
DAY_MS = 86_400_000


def topic_config(**settings: object) -> TopicConfig:
    """Return Kafka's default topic config with ``settings``, whose names use underscores."""
    values = {name: option.default for name, option in TOPIC_OPTIONS.items()}
    for name, value in settings.items():
        key = name.replace("_", ".")
        assert key in values, key
        values[key] = value  # type: ignore[assignment]
    return TopicConfig(values)


def batch(
    *values: str | bytes,
    timestamp: int | Sequence[int] = 1_000,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    transactional: bool = False,
    codec: int = 0,
    base_offset: int = 0,
    leader_epoch: int = -1,
) -> tuple[BatchHeader, memoryview]:
    """Return a validated client batch with one record for each of ``values``."""
    times = [timestamp] * len(values) if isinstance(timestamp, int) else timestamp
    data = bytearray(
        build_batch(
            [
                Record(
                    base_offset + index,
                    times[index],
                    None,
                    value.encode() if isinstance(value, str) else value,
                )
                for index, value in enumerate(values)
            ],
            base_offset=base_offset,
            codec=codec,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            base_sequence=base_sequence,
            transactional=transactional,
            leader_epoch=leader_epoch,
        )
    )
    view = memoryview(data)
    return read_header(view), view


class PartitionDir:
    """A partition directory, with the file system, clock and config needed to load its log."""

    def __init__(self, directory: str, fs: FileSystem | None = None, **settings: object) -> None:
        self.directory = directory
        self.fs = fs or FileSystem()
        self.clock = ManualClock()
        self.config = topic_config(**settings)
        self.open_files = OpenFiles(64)
        self.keys = Keyring()

    def load(
        self,
        *,
        clean: bool = True,
        recovery_point: int = 0,
        log_start_offset: int = 0,
        topic_id: bytes = bytes(16),
    ) -> LoadedLog:
        return load_log(
            TP,
            self.directory,
            self.config,
            fs=self.fs,
            clock=self.clock,
            rng=random.Random(1),
            open_files=self.open_files,
            producer_expiration_ms=DAY_MS,
            evidence=Evidence(
                recovery_point,
                is_clean=clean,
                lost_writes=not clean,
                is_compacted=self.config.compact,
                log_start_offset=log_start_offset,
            ),
            topic_id=topic_id,
            keys=self.keys,
        )

    def open(
        self, *, clean: bool = True, recovery_point: int = 0, log_start_offset: int = 0
    ) -> Log:
        return self.load(
            clean=clean, recovery_point=recovery_point, log_start_offset=log_start_offset
        ).log

    def files(self, suffix: str = "") -> list[str]:
        return [name for name in self.fs.listdir(self.directory) if name.endswith(suffix)]

    def path(self, name: str) -> str:
        return os.path.join(self.directory, name)


def new_manager(
    config: BrokerConfig,
    fs: FileSystem | None = None,
    clock: Clock | None = None,
    *,
    workers: ThreadPoolFactory = ThreadPool,
    boot: bytes | None = None,
) -> LogManager:
    """Return a log manager, by default on the real file system."""
    return LogManager(
        config,
        fs or FileSystem(),
        clock or ManualClock(),
        rng=random.Random(),
        workers=workers,
        boot=boot,
    )


def append(
    log: Log,
    *values: str | bytes,
    epoch: int = 0,
    origin: AppendOrigin = AppendOrigin.CLIENT,
    **fields: object,
) -> AppendInfo:
    """Append one batch as leader."""
    return log.append_as_leader([batch(*values, **fields)], epoch, origin)  # type: ignore[arg-type]


def records(data: Buffer) -> Iterator[Record]:
    """Yield the records of all complete batches in ``data``."""
    for position, _, _ in iter_batches(data):
        yield from iter_records(data, position, read_header(data, position), 1 << 24)


def read_values(
    log: Log, offset: int | None = None, limit: int = 1 << 20, bound: int | None = None
) -> dict[int, str]:
    """Return a map from offset to value for ``[offset, bound)``, fetched as a consumer does."""
    found: dict[int, str] = {}
    offset = log.log_start_offset if offset is None else offset
    bound = log.log_end_offset if bound is None else bound
    while offset < bound:
        data = log.read(offset, limit, bound).view()
        got = [record for record in records(data) if record.offset >= offset]
        if not got:
            break
        for record in got:
            assert record.value is not None
            found[record.offset] = record.value.decode()
        offset = got[-1].offset + 1
    return found


class FaultyFileSystem(FileSystem):
    """The real file system, with fault injection.

    With ``full``, calls that need new space fail. ``broken`` names the methods that fail with EIO.
    """

    def __init__(self) -> None:
        self.full = False
        self.broken: set[str] = set()
        self.short_write: int | None = None  # bytes of the next write that still fit

    def _use(self, name: str, needs_space: bool = False) -> None:
        if name in self.broken:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if needs_space and self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def allocate(self, file: File, offset: int, length: int) -> None:
        self._use("allocate", needs_space=True)
        super().allocate(file, offset, length)

    def pwrite(self, file: File, data: Buffer, offset: int) -> None:
        if self.short_write is not None:
            fits, self.short_write = self.short_write, None
            super().pwrite(file, memoryview(data)[:fits], offset)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._use("pwrite", needs_space=offset + len(data) > self.file_size(file))
        super().pwrite(file, data, offset)

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        self._use("create" if create else "open", needs_space=create and not self.exists(path))
        return super().open(path, write=write, create=create, exclusive=exclusive)

    def fdatasync(self, file: File) -> None:
        self._use("fdatasync")
        super().fdatasync(file)

    def rename(self, source: str, target: str) -> None:
        self._use("rename")
        super().rename(source, target)

    def pread(self, file: File, size: int, offset: int) -> bytes:
        self._use("pread")
        return super().pread(file, size, offset)


def offset_for_timestamp(log: Log, timestamp: int) -> TimestampedOffset | None:
    """Return the first record at or after ``timestamp``, as :func:`first_at_timestamp` finds it."""
    return _run_search(first_at_timestamp(log, timestamp))


def max_timestamp_offset(log: Log) -> TimestampedOffset | None:
    """Return the record with the largest timestamp, as :func:`largest_timestamp` finds it."""
    return _run_search(largest_timestamp(log))


def _run_search(search: Search[TimestampedOffset | None]) -> TimestampedOffset | None:
    try:
        while True:
            if job := next(search):
                job()
    except StopIteration as finished:
        found: TimestampedOffset | None = finished.value
        return found


def ordered_thread(manager: LogManager) -> ThreadPool:
    """Return the thread that writes the first directory's checkpoints."""
    return manager.directories.disk_of(manager.directories[0].path).ordered.threads


def check_indexes(log: Log) -> None:
    """Assert that every index entry points to its batch, and that every offset is found."""
    for segment in log.segments:
        found = {one.position: one for one in segment.batches()}
        assert sum(one.size for one in found.values()) == segment.size
        for entry in segment.offset_index.entries():
            assert found[entry.position].last_offset == entry.offset
            assert entry.offset < log.log_end_offset
        for one in found.values():
            assert segment.find_position(one.last_offset) == one.position
        largest = max((one.max_timestamp for one in found.values()), default=-1)
        assert segment.max_timestamp == largest
