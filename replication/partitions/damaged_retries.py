"""The rule that keeps the retry of a damaged batch from being stored a second time.

A replay skips damage, so the producer state may not know a batch that a repair will bring back. If
its producer has missed the acknowledgement, the retry then looks like a new batch. The damaged
batch's header tells them apart, so other producers need not wait for the repair. The rebuilt
producer state then recognises the retry as a duplicate. If no follower has the batch, no repair
will bring it back, and the log judges the retry like any other batch.

The leader does not acknowledge the retry earlier, because the repair may fail. Nor does the header
enter the producer state, because any of its fields can be wrong.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import BatchHeader, HeaderFields, advance_sequence, named_header
from kavka.replication.partitions.isr import RemoteReplica
from kavka.replication.partitions.repair_state import RepairState
from kavka.storage.log.damage import damage_in
from kavka.storage.log.log import Log

BatchKey = tuple[int, ...]
UnreplayedBatches = dict[BatchKey, int]
"""The offsets of damaged batches, by their keys."""


class LeadingPartition(Protocol):
    """The part of a partition that this rule uses."""

    log: Log
    remotes: dict[int, RemoteReplica]
    repair: RepairState


def unreplayed_batches(log: Log) -> UnreplayedBatches:
    """Return the damaged batches that the producer state was built without."""
    batches = UnreplayedBatches()
    for segment, found in damage_in(log.segments, log.log_end_offset):
        if found.unreplayed_from < 0 or not found.size:
            continue
        with suppress(OSError, KafkaError):  # like a header that the damage has destroyed
            for header in segment.reader().headers_in(found.position, found.size):
                is_plausible = found.includes(header.base_offset)
                offset = header.base_offset if is_plausible else found.base_offset
                batches.update(dict.fromkeys(_keys_of(header), offset))
    return batches


def check(
    partition: LeadingPartition,
    batches: Sequence[tuple[HeaderFields, object]],
    unreplayed: UnreplayedBatches,
) -> None:
    """Raise a retriable error if a client's batch repeats a damaged one that may be repaired."""
    for fields, _ in batches:
        header = named_header(fields)
        offsets = [unreplayed[key] for key in _keys_of(header) if key in unreplayed]
        if header.producer_id < 0 or not offsets:
            continue
        offset = min(offsets)
        is_retry = not _follows_later_batch(partition.log, header, offset)
        if is_retry and _may_be_repaired(partition, offset):
            raise KafkaError(
                ErrorCode.KAFKA_STORAGE_ERROR,
                f"the batch of producer {header.producer_id} with sequence {header.base_sequence} "
                f"matches a damaged batch at offset {offset}, which awaits its repair",
            )


def _keys_of(header: BatchHeader) -> tuple[BatchKey, BatchKey]:
    """Return two keys of a batch, so that one may identify it if the other is damaged.

    The CRC matches only if the batch was stored as it was sent, and so not if it was encrypted.
    """
    # Without the count, a zeroed header would name the first batch of producer 0.
    sequence = header.producer_id, header.producer_epoch, header.base_sequence, header.records_count
    return sequence, (header.crc,)


def _may_be_repaired(partition: LeadingPartition, offset: int) -> bool:
    """Return whether a follower may have an intact copy of the batch at ``offset``."""
    for follower in partition.remotes.values():
        never_received = 0 <= follower.log_end_offset <= offset  # negative until it has fetched
        has_lost = partition.repair.is_lacking(follower.broker_id, offset)
        if not never_received and not has_lost:
            return True
    return False


def _follows_later_batch(log: Log, header: BatchHeader, offset: int) -> bool:
    """Return whether a batch continues one that is stored after ``offset``.

    Such a batch counts as new, because the damage may have changed a key to match it.
    """
    producer = log.producers.get(header.producer_id)
    if producer is None or producer.last_offset < offset:
        return False
    return header.base_sequence == advance_sequence(producer.last_sequence, 1)
