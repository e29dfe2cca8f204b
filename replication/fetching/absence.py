"""Detection of a follower that may have missed tombstones or transaction markers for good.

The leader removes those no sooner than ``delete.retention.ms`` after it appended them. A follower
that has been behind for longer, and then fetches a compacted range, would keep records that they
deleted or aborted. It sets its log aside and copies the leader's, before it can join the ISR.
"""

from typing import Final

from kavka.protocol.records.batch import iter_batches, read_header
from kavka.replication.partition import Partition

_COPY_PAUSE_MS: Final = 60_000  # throttling and retries must not restart a copy


def missed_deletions(partition: Partition, records: memoryview, leader_high_watermark: int) -> bool:
    """Return whether a follower of a compacted topic must start over, given a Fetch response.

    Raises KafkaError.
    """
    log = partition.log
    offset, now_ms = log.log_end_offset, log.clock.wall_ms()
    is_behind = offset < leader_high_watermark  # never true of a replica that may be elected
    if is_behind and log.size and now_ms - _complete_ms(partition) > log.config.delete_retention_ms:
        for at, _, magic in iter_batches(records):
            if magic != 2 or offset >= leader_high_watermark:
                break
            header = read_header(records, at)
            if header.records_count < header.next_offset - offset:
                return True
            offset = header.next_offset
        return False
    # A copy from the start counts as complete while it advances, or a slow one would never end.
    partition.is_copying = is_behind and (partition.is_copying or not log.size)
    if partition.is_copying:
        partition.complete_ms = now_ms + _COPY_PAUSE_MS
    elif not is_behind:
        partition.complete_ms = now_ms
    return False


def _complete_ms(partition: Partition) -> int:
    """Return a time at which the log still had all of the leader's records."""
    if partition.complete_ms is None:
        with partition.log.health.during("read"):
            newest = next(each for each in reversed(partition.log.segments) if each.size)
            # Clients choose the timestamps, and log recovery touches the file.
            partition.complete_ms = min(newest.largest_timestamp, newest.mtime_ms)
    return partition.complete_ms
