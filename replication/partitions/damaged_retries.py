"""The rule that keeps the retry of a damaged batch from being stored a second time.

A replay skips damage, so the producer state may not know a batch that a repair will bring back. If
its producer has missed the acknowledgement, the retry then looks like a new batch. The damaged
batch's header tells them apart, so only the retry has to wait for the repair. The rebuilt producer
state then recognises it as a duplicate. If no follower has the batch, the retry takes its place.

The retry is not acknowledged earlier, because the repair may fail. Nor does the header enter the
producer state, because any of its fields can be wrong.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import BatchHeader, HeaderFields, named_header
from kavka.replication.partitions.isr import RemoteReplica
from kavka.storage.log.log import Log

BatchKey = tuple[int, ...]
UnreplayedBatches = dict[BatchKey, int]
"""The first offset of a damaged range, by the keys of its batches."""


def unreplayed_batches(log: Log) -> UnreplayedBatches:
    """Return the damaged batches that the producer state was built without."""
    batches = UnreplayedBatches()
    for segment in log.segments:
        for found in segment.damage:
            if found.unreplayed_from < 0 or not found.size:
                continue
            with suppress(OSError, KafkaError):  # like a header that the damage has destroyed
                for header in segment.reader().headers_in(found.position, found.size):
                    batches.update(dict.fromkeys(_keys_of(header), found.base_offset))
    return batches


def check(
    batches: Sequence[tuple[HeaderFields, object]],
    unreplayed: UnreplayedBatches,
    followers: Collection[RemoteReplica],
) -> None:
    """Raise a retriable error if a client's batch repeats a damaged one that may be repaired."""
    for fields, _ in batches:
        header = named_header(fields)
        offsets = [unreplayed[key] for key in _keys_of(header) if key in unreplayed]
        is_retry = header.producer_id >= 0 and bool(offsets)
        if is_retry and any(_may_have(each, min(offsets)) for each in followers):
            raise KafkaError(
                ErrorCode.KAFKA_STORAGE_ERROR,
                f"the batch of producer {header.producer_id} with sequence {header.base_sequence} "
                "is already stored, but is damaged and awaits its repair",
            )


def _may_have(follower: RemoteReplica, offset: int) -> bool:
    has_fetched = follower.log_end_offset >= 0
    return not has_fetched or follower.log_end_offset > offset


def _keys_of(header: BatchHeader) -> tuple[BatchKey, BatchKey]:
    """Return two keys of a batch, so that one still identifies it if the other is damaged."""
    # Without the count, a zeroed header would name the first batch of producer 0.
    sequence = header.producer_id, header.producer_epoch, header.base_sequence, header.records_count
    return sequence, (header.crc,)
