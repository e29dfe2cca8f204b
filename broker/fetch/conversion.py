"""Records that cannot be sent zero-copy: down-conversion and decryption.

Clients before Fetch v4 cannot read message format 2, so their records are converted. Records that
are encrypted on disk are decrypted into memory. Both happen on the event loop for small amounts,
and otherwise in a thread. Further reads happen on the event loop, which owns the log.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from kavka.broker.fetch.model import FetchOptions, FetchServices, PartitionRead
from kavka.broker.fetch.reader import error_for, read_partitions
from kavka.broker.fetch.sessions import FetchPartition
from kavka.broker.requests.conversions import share_trips
from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.protocol.records.budget import BATCH_COST, REBUILT_BYTE_COST, UNLIMITED, Budget
from kavka.protocol.records.convert import down_convert
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.directories.disk import Disk
from kavka.storage.integrity.screen import Screened
from kavka.storage.log.damage import damage_in
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.verification import confirm, screen_slice
from kavka.storage.manager import LogManager

log = get_logger("kavka.fetch")

INLINE_DECRYPTION_BYTES_MAX: Final = 1 << 14  # half a millisecond if the batches are tiny

type _Converted = tuple[bytes, int] | ErrorCode
"""A read's converted records and the offset that follows its last batch, or an error."""


async def warm_up(
    broker: FetchServices,
    reads: Iterable[PartitionRead],
    options: FetchOptions,
    unverified: Iterable[PartitionRead],
) -> None:
    """Load and verify the records that are ``unverified`` or not cached, in their disks' threads.

    A read then ends before any damage, or gets an error. All disks share the threads that convert
    and decrypt, so those must not wait for one that hangs.
    """
    due = set(unverified)
    logs, now = broker.logs, broker.clock.monotonic
    by_disk: dict[Disk, list[tuple[PartitionRead, Log, FetchSlice]]] = {}
    for read in reads:
        records = read.records
        if isinstance(records, FetchSlice) and (read in due or not records.is_cached()):
            assert read.partition is not None
            disk = logs.directories.disk_of(records.file.path)
            by_disk.setdefault(disk, []).append((read, read.partition.log, records))
    for disk, slices in by_disk.items():
        jobs = (partial(_load, source, records) for _, source, records in slices)
        loaded = zip(slices, await share_trips(disk.reads.run, jobs, now), strict=True)
        async for (read, source, records), found in iterate_timed(loaded, now):
            assert read.partition is not None
            try:
                _cut_at_damage(logs, source, records, found)
                read.size = records.size
            except KafkaError as error:
                read.records, read.size = b"", 0
                read.error = error_for(error.code, read.partition, options)


async def verify_slice(logs: LogManager, source: Log, records: FetchSlice) -> int | None:
    """Load and verify a slice. If it has damage, cut it there and return its new end offset.

    Raises KafkaError, also if the slice starts with damage.
    """
    disk = logs.directories.disk_of(records.file.path)
    found = await disk.reads.run(partial(_load, source, records))
    return _cut_at_damage(logs, source, records, found)


def _load(source: Log, records: FetchSlice) -> Screened | OSError:
    """Load a slice into the page cache, and screen it. *May block long.*"""
    try:
        if not records.is_cached():
            with suppress(OSError):  # the next read tells a bad sector from a failed disk
                records.warm_up()
        return screen_slice(source, records)
    except OSError as error:
        return error


def _cut_at_damage(
    logs: LogManager, source: Log, records: FetchSlice, found: Screened | OSError
) -> int | None:
    """Finish :func:`verify_slice` on the event loop."""
    if isinstance(found, OSError):
        raise source.health.handle_error(found, "read") from found
    logs.scrubber.charge(source, records, found.cost)
    confirm(source, found.suspects)
    if found.suspects and (source.is_damaged or source.offline is not None):
        first, end = records.first_offset_hint, source.log_end_offset
        intact = source.read(first, records.size, end)
        if intact.empty or intact.position != records.position:
            # A damaged header has misled the read, or the log has changed. A repairing replica
            # would take an empty response for a gap.
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"offset {first} must be read again")
        if intact.size < records.size:
            records.size = intact.size
            starts = (each.base_offset for _, each in damage_in(source.segments, end))
            return next((each for each in starts if each > first), first)
    return None


async def convert_reads(
    broker: FetchServices, reads: list[PartitionRead], options: FetchOptions
) -> list[PartitionRead]:
    """Return the reads with their records converted to the client's older message format.

    Some batches, such as transaction markers, have no equivalent in the older formats. If a read
    contains only such batches, the log is read further, because the client would otherwise fetch
    the same offset forever.
    """
    latest = list(reads)
    due = [index for index, read in enumerate(reads) if read.size]
    while due:
        unverified = [latest[index] for index in due]  # conversion computes new CRCs
        await warm_up(broker, unverified, options, unverified)
        due = [index for index in due if latest[index].size]
        outcomes = await _convert_all(broker, [latest[index] for index in due], options.magic)
        pairs = zip(due, outcomes, strict=True)
        async for index, outcome in iterate_timed(pairs, broker.clock.monotonic):
            latest[index] = _apply(broker, latest[index], outcome, options)
        due = [index for index in due if _is_unconverted(latest[index])]
    for read, first in zip(latest, reads, strict=True):
        read.entry = first.entry
    return latest


def _is_unconverted(read: PartitionRead) -> bool:
    return read.size > 0 and isinstance(read.records, FetchSlice)


async def _convert_all(
    broker: FetchServices, reads: list[PartitionRead], magic: int
) -> list[_Converted]:
    """Convert reads on the event loop while its budget lasts, and the rest in a thread."""
    outcomes = []
    for read in reads:
        outcome = broker.conversions.try_inline(_convert, read, magic)
        if outcome is None:
            break
        outcomes.append(outcome)
    jobs = (partial(_convert, read, magic, UNLIMITED) for read in reads[len(outcomes) :])
    return outcomes + await share_trips(broker.conversions.run, jobs, broker.clock.monotonic)


def _convert(read: PartitionRead, magic: int, budget: Budget) -> _Converted:
    """Convert a read's records from its fetch offset on to message format ``magic``."""
    records = read.records
    assert isinstance(records, FetchSlice)
    budget.spend(BATCH_COST + records.size * REBUILT_BYTE_COST)
    offset = next_offset = read.entry.fetch_offset
    try:
        view = records.view()  # verification has just loaded it
        for pos, _, batch_magic in iter_batches(view):
            header = read_header(view, pos) if batch_magic == 2 else None
            if header is None or header.codec:
                budget.require_unlimited()  # the size says little about the cost
            if header is not None:
                next_offset = header.next_offset
        return down_convert(view, magic, offset, DECOMPRESSED_BATCH_BYTES_MAX), next_offset
    except KafkaError as error:
        return error.code


def _apply(
    broker: FetchServices, read: PartitionRead, outcome: _Converted, options: FetchOptions
) -> PartitionRead:
    """Return the read with its converted records or error, or the next read if nothing is left."""
    if isinstance(outcome, ErrorCode):
        failed = PartitionRead(read.entry, read.partition)
        failed.error = outcome
        return failed
    data, next_offset = outcome
    if not data and next_offset > read.entry.fetch_offset:
        (further,) = read_partitions(broker, [_with_offset(read.entry, next_offset)], options).reads
        return further
    if options.version < 3:
        data = data[: read.entry.max_bytes]
    read.records = data
    read.size = len(data)
    return read


def _with_offset(entry: FetchPartition, offset: int) -> FetchPartition:
    copy = FetchPartition(entry.topic, entry.topic_id, entry.index)
    copy.fetch_offset = offset
    copy.max_bytes = entry.max_bytes
    copy.current_leader_epoch = entry.current_leader_epoch
    return copy


def is_slow_to_decrypt(reads: Iterable[PartitionRead]) -> bool:
    """Return whether decrypting the reads would stall the event loop."""
    slices = [each.records for each in reads if isinstance(each.records, EncryptedSlice)]
    return sum(each.size for each in slices) > INLINE_DECRYPTION_BYTES_MAX or not all(
        each.is_cached() for each in slices
    )


def decrypt_reads(reads: Iterable[PartitionRead]) -> None:
    """Replace encrypted records with their plaintext. *May block.*

    If a batch is corrupt, only the records before it are returned. If the first batch is corrupt,
    or the disk fails, the partition gets an error.
    """
    for read in reads:
        if isinstance(read.records, EncryptedSlice):
            try:
                read.records = read.records.intact_batches()
            except (KafkaError, OSError) as error:
                assert read.partition is not None
                name = read.partition.topic_partition
                log.error("Failed to read encrypted records: %s partition=%s", error, name)
                read.records = b""
                read.error = (
                    error.code if isinstance(error, KafkaError) else ErrorCode.KAFKA_STORAGE_ERROR
                )
            read.size = len(read.records)
