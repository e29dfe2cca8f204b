"""Records that cannot be sent zero-copy: down-conversion and decryption.

Clients before Fetch v4 cannot read message format 2, so their records are converted in a thread.
Further reads happen on the event loop, which owns the log. Records that are encrypted on disk are
decrypted into memory: small amounts on the event loop, larger ones in a thread.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from kavka.broker.fetch.model import FetchOptions, FetchServices, PartitionRead
from kavka.broker.fetch.reader import error_for, read_partitions
from kavka.broker.fetch.sessions import FetchPartition
from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.protocol.records.convert import down_convert
from kavka.runtime.loggers import get_logger
from kavka.storage.integrity.screen import Screened
from kavka.storage.log.damage import damage_in
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.verification import confirm, screen_slice
from kavka.storage.manager import LogManager

log = get_logger("kavka.fetch")

INLINE_DECRYPTION_BYTES_MAX: Final = 1 << 14  # half a millisecond if the batches are tiny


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
    for read in reads:
        records = read.records
        if isinstance(records, FetchSlice) and (read in due or not records.is_cached()):
            assert read.partition is not None
            try:
                await verify_slice(broker.logs, read.partition.log, records)
                read.size = records.size
            except KafkaError as error:
                read.records, read.size = b"", 0
                read.error = error_for(error.code, read.partition, options)


async def verify_slice(logs: LogManager, source: Log, records: FetchSlice) -> int | None:
    """Load and verify a slice. If it has damage, cut it there and return its new end offset.

    Raises KafkaError, also if the slice starts with damage.
    """

    def load() -> Screened:
        if not records.is_cached():
            with suppress(OSError):  # the next read tells a bad sector from a failed disk
                records.warm_up()
        return screen_slice(source, records)

    with source.health.during("read"):
        found = await logs.directories.disk_of(records.file.path).reads.run(load)
    logs.scrubber.charge(source, records, found.cost)
    confirm(source, found.suspects)
    if found.suspects and (source.is_damaged or source.offline is not None):
        first, end = records.first_offset_hint, source.log_end_offset
        if (size := source.read(first, records.size, end).size) < records.size:
            records.size = size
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
    converted: list[PartitionRead] = []
    for read in reads:
        current = read
        while current.size:
            assert isinstance(current.records, FetchSlice)
            offset = current.entry.fetch_offset
            await warm_up(broker, [current], options, [current])  # conversion computes new CRCs
            if not current.size:
                break
            try:
                data, next_offset = await broker.conversions.run(
                    partial(_convert, current.records, options.magic, offset)
                )
            except KafkaError as error:
                current = PartitionRead(read.entry, read.partition)
                current.error = error.code
                break
            if data or next_offset <= offset:
                if options.version < 3:
                    data = data[: read.entry.max_bytes]
                current.records = data
                current.size = len(data)
                break
            further = [_with_offset(read.entry, next_offset)]
            (current,) = read_partitions(broker, further, options).reads
        current.entry = read.entry
        converted.append(current)
    return converted


def _convert(records: FetchSlice, magic: int, offset: int) -> tuple[bytes, int]:
    """Convert the records from ``offset`` on to message format ``magic``.

    Return the converted bytes, and the offset that follows the last batch in ``records``.
    """
    view = records.view()
    next_offset = offset
    for pos, _, batch_magic in iter_batches(view):
        if batch_magic == 2:
            next_offset = read_header(view, pos).next_offset
    return down_convert(view, magic, offset, DECOMPRESSED_BATCH_BYTES_MAX), next_offset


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
