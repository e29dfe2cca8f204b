"""The lowering of committed offsets that have outlived their records in a power loss.

New records reuse the offsets of the lost ones, so a consumer that started from such an offset would
skip them. Only a standalone broker does this, at its start: it alone has all groups and all log
ends at a moment when no client can write.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.groups.loading import AnyGroup, GroupPartition
from kavka.broker.groups.offsets.committed import NO_LEADER_EPOCH, CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.storage.directories.meta import LogDirectoryError

if TYPE_CHECKING:
    from kavka.broker.groups.coordinator import GroupCoordinator
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.storage.producers.state import ProducerState

log = get_logger("kavka.groups")

_WRITES_PER_FLUSH: Final = 500  # without a limit, the first could time out before the flush begins


async def lower_offsets(
    groups: "GroupCoordinator", replicas: "ReplicaManager", ends: Mapping[TopicPartition, int]
) -> bool:
    """Lower all offsets that lie beyond these log ends. Return whether that is on disk.

    Only an offline log is allowed to fail. Otherwise this raises LogDirectoryError, because the
    next start could no longer tell new records from those that the groups have read.
    """
    await groups.loaded()
    is_stored = True
    results: asyncio.Queue[ErrorCode] = asyncio.Queue()
    for owned in groups.registry.partitions():
        offsets_log = replicas.partitions_of(GROUP_METADATA_TOPIC)[owned.index].log
        producers = offsets_log.producers
        remaining = sorted(owned.groups)
        while remaining:
            writes = 0
            while remaining and writes < _WRITES_PER_FLUSH:
                group = owned.groups.get(remaining.pop())
                if group is None:  # it expired during a flush
                    continue
                for partition, value, producer in _corrections(owned, group, producers, ends):
                    groups.offsets.rewrite(group, partition, value, producer, results.put_nowait)
                    writes += 1
            for _ in range(writes):
                code = await results.get()
                if code is not ErrorCode.NONE and offsets_log.offline is None:
                    raise LogDirectoryError(
                        "offsets whose records were lost could not be lowered in "
                        f"{offsets_log.directory} ({code.name}): check that its disk works and "
                        "has free space, and start again"
                    )
                is_stored &= code is ErrorCode.NONE
    if not is_stored:
        log.error(
            "Failed to store the lowered offsets in an offline log. Its groups may skip new "
            "records after the next restart"
        )
    return is_stored


def _corrections(
    owned: GroupPartition,
    group: AnyGroup,
    producers: "ProducerState",
    ends: Mapping[TopicPartition, int],
) -> Iterator[tuple[TopicPartition, CommittedOffset, TransactionalProducer | None]]:
    """Yield the commits to write for a group, each with the producer of its open transaction."""
    for partition in sorted(group.offsets.partitions() - owned.stale_offsets(group)):
        for producer_id, value in _lowered(group, partition, ends.get(partition)):
            producer = None
            if producer_id is not None:
                known = producers.get(producer_id)
                producer = TransactionalProducer(producer_id, known.epoch if known else 0)
            yield partition, value, producer


def _lowered(
    group: AnyGroup, partition: TopicPartition, end: int | None
) -> Iterator[tuple[int | None, CommittedOffset]]:
    """Yield a partition's commits, capped at ``end``, if any of them lies beyond it.

    The later of two commits wins, so all are written again in their order.
    """
    highest = group.offsets.highest(partition)
    if end is None or highest <= end:
        return
    log.warning(
        "Lowered a committed offset whose records were lost group=%.128s partition=%s from=%d "
        "to=%d",
        group.group_id,
        partition,
        highest,
        end,
    )
    for producer_id, value in group.offsets.commits(partition):
        if value.offset > end:
            yield producer_id, value._replace(offset=end, leader_epoch=NO_LEADER_EPOCH)
        else:
            yield producer_id, value
