"""A compacted log with a cleaner that runs synchronously in the test's thread."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from kavka.config.broker import BrokerConfig
from kavka.protocol.records.batch import BatchHeader, Record, build_batch, read_header
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import TopicPartition
from kavka.runtime.thread_pool import ThreadPool
from kavka.storage.compaction.cleaner import LogCleaner
from kavka.storage.compaction.job import CleanedLog
from kavka.storage.compaction.workers import ThreadWorker
from kavka.storage.fs import FileSystem
from kavka.storage.log.append import AppendInfo, AppendOrigin
from kavka.storage.log.log import Log, SegmentDeletion
from tests.support.logs import TP, PartitionDir, records

OnLoop = Callable[[Callable[[], Any]], Any]


class OneLog:
    """A fake log manager for the cleaner, holding one log."""

    def __init__(self, log: Log, fs: FileSystem) -> None:
        self.log = log
        self.fs = fs
        self.checkpoint: int | None = None

    def __iter__(self) -> Iterator[Log]:
        return iter([self.log])

    def get(self, topic_partition: TopicPartition) -> Log | None:
        return self.log if topic_partition == TP else None

    def suspect(self, of: Log) -> None:
        pass

    def cleaned_to(self, topic_partition: TopicPartition) -> int | None:
        return self.checkpoint

    def checkpoint_cleaned(self, topic_partition: TopicPartition, offset: int) -> None:
        self.checkpoint = offset

    async def flush(self, of: Log) -> None:
        of.flush()

    def remove_segments(self, deletions: list[SegmentDeletion]) -> None:
        for deletion in deletions:
            deletion.run(self.fs)


class Cleaning:
    """A log in ``partition_dir``, and its cleaner."""

    def __init__(
        self, partition_dir: PartitionDir, log: Log | None = None, **settings: str
    ) -> None:
        self.partition_dir = partition_dir
        self.log = log or partition_dir.open()
        self.logs = OneLog(self.log, partition_dir.fs)
        config = BrokerConfig({name.replace("_", "."): value for name, value in settings.items()})
        self.cleaner = LogCleaner(
            config,
            self.logs,
            partition_dir.fs,
            partition_dir.clock,
            partition_dir.open_files,
            ThreadPool,
            partition_dir.keys,
        )

    def clean(self, *, due: bool = False, on_loop: OnLoop = lambda step: step()) -> bool:
        """Run one pass if the log has dirty bytes or, with ``due``, only if it is due."""
        cleaner, log = self.cleaner, self.log
        found = cleaner.dirty_range(log)
        if found is None or not found.dirty_bytes:
            return False
        config = log.config
        if due and not found.ratio > config.min_cleanable_dirty_ratio and not found.overdue_ms:
            return False
        begun = cleaner.begin(
            log, found, ThreadWorker(self.partition_dir.fs, self.partition_dir.clock)
        )
        assert begun is not None
        outcome: CleanedLog | Exception
        try:
            outcome = begun.run(on_loop)
        except Exception as error:
            outcome = error
        return cleaner.end(begun, outcome)


def keyed_batch(
    *pairs: tuple[bytes | None, bytes | None],
    timestamp: int | Sequence[int] = 1_000,
    **fields: Any,
) -> tuple[BatchHeader, memoryview]:
    """Return a validated batch of (key, value) pairs."""
    times = [timestamp] * len(pairs) if isinstance(timestamp, int) else timestamp
    data = bytearray(
        build_batch(
            [Record(index, times[index], *pair) for index, pair in enumerate(pairs)],
            base_offset=0,
            **fields,
        )
    )
    return read_header(data), memoryview(data)


def put(
    log: Log, *pairs: tuple[bytes | None, bytes | None], epoch: int = 0, **fields: Any
) -> AppendInfo:
    """Append (key, value) pairs as one batch, and advance the high watermark."""
    info = log.append_as_leader([keyed_batch(*pairs, **fields)], epoch)
    log.advance_high_watermark(log.log_end_offset)
    return info


def end_transaction(
    log: Log, producer_id: int, *, commit: bool, epoch: int = 0, timestamp: int = 1_000
) -> AppendInfo:
    """Append the marker that ends a transaction."""
    kind = ControlType.COMMIT if commit else ControlType.ABORT
    data = bytearray(
        build_end_txn_marker(
            EndTxnMarker(kind, 0),
            producer_id=producer_id,
            producer_epoch=epoch,
            timestamp=timestamp,
        )
    )
    info = log.append_as_leader(
        [(read_header(data), memoryview(data))], 0, AppendOrigin.COORDINATOR
    )
    log.advance_high_watermark(log.log_end_offset)
    return info


def raw(log: Log) -> bytes:
    """Return all bytes of the log, as a consumer fetches them."""
    parts = []
    offset = log.log_start_offset
    while offset < log.log_end_offset:
        data = log.read(offset, 1 << 24, log.log_end_offset).view()
        if not data:
            break
        parts.append(bytes(data))
        offset = last_offset(data) + 1
    return b"".join(parts)


def last_offset(data: bytes | memoryview) -> int:
    """Return the last offset of the last batch."""
    return headers(data)[-1].last_offset


def headers(data: bytes | memoryview) -> list[BatchHeader]:
    """Return the headers of all batches."""
    found = []
    at = 0
    while at < len(data):
        header = read_header(data, at)
        found.append(header)
        at += header.size
    return found


def contents(log: Log) -> dict[int, tuple[bytes | None, bytes | None]]:
    """Return a map from offset to (key, value) for all data records."""
    found = {}
    data = raw(log)
    at = 0
    while at < len(data):
        header = read_header(data, at)
        if not header.is_control:
            for record in records(data[at : at + header.size]):
                assert record.offset not in found
                found[record.offset] = (record.key, record.value)
        at += header.size
    return found
