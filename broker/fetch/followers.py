"""Rules for fetches from followers: deletions, compaction and replication throttling."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kavka.broker.fetch.sessions import FetchPartition
    from kavka.replication.partitions.partition import Partition
    from kavka.replication.partitions.throttling import ReplicationThrottle
    from kavka.storage.log.log import Log


def has_stale_log_start(entry: "FetchPartition", log: "Log") -> bool:
    """Return whether the log start offset has advanced since it was last sent to the follower.

    The follower must learn the new offset promptly, because DeleteRecords waits for all followers.
    """
    return 0 <= entry.sent_log_start_offset < log.deleted_before


def is_behind(partition: "Partition", replica_id: int, offset: int) -> bool:
    """Return whether a replica that fetches from ``offset`` may be behind compaction."""
    # After a crash, the high watermark can be lower than compaction has reached.
    return offset < partition.log.high_watermark or replica_id not in partition.isr.members


def is_throttled(
    throttle: "ReplicationThrottle | None", partition: "Partition", replica_id: int
) -> bool:
    """Return whether the replication quota withholds a partition's records from a follower.

    ISR members are never throttled, because acknowledgements wait for them.
    """
    return (
        throttle is not None
        and throttle.is_on
        and replica_id not in partition.isr.members
        and throttle.covers(partition)
        and throttle.is_exceeded
    )


def repair_pause(throttle: "ReplicationThrottle | None", partitions: "list[Partition]") -> float:
    """Return the seconds that a repair must wait after a read, for the replication quota.

    Its records are not withheld, because releases before 0.8.0 take that for damage.
    """
    if throttle is None:
        return 0.0
    return throttle.wait if any(map(throttle.covers, partitions)) else 0.0
