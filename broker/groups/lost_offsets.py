"""The lowering of committed offsets that have outlived their records in a power loss.

New records reuse the offsets of the lost ones, so a consumer that started from such an offset would
skip them. Only a standalone broker does this, at its start: it alone has all groups and all log
ends at a moment when no client can write.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.groups.loading import AnyGroup, GroupPartition
from kavka.broker.groups.offsets.committed import NO_LEADER_EPOCH, CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.groups.coordinator import GroupCoordinator
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.storage.log.log import Log
    from kavka.storage.producers.state import ProducerState

log = get_logger("kavka.groups")

_WRITES_PER_FLUSH: Final = 500  # without a limit, the first could time out before the flush begins
_RETRY_SECONDS: Final = 2.0


class _Correction(NamedTuple):
    group: AnyGroup
    partition: TopicPartition
    value: CommittedOffset
    producer: TransactionalProducer | None  # of the open transaction that it belongs to


async def lower_offsets(
    groups: "GroupCoordinator", replicas: "ReplicaManager", ends: Mapping[TopicPartition, int]
) -> bool:
    """Lower all offsets that lie beyond these log ends. Return whether that is on disk."""
    await groups.loaded()
    is_stored = True
    for owned in groups.registry.partitions():
        offsets_log = replicas.partitions_of(GROUP_METADATA_TOPIC)[owned.index].log
        remaining = sorted(owned.groups)
        while remaining:
            corrections: list[_Correction] = []
            while remaining and len(corrections) < _WRITES_PER_FLUSH:
                group = owned.groups.get(remaining.pop())
                if group is not None:  # or it has expired during a flush
                    corrections += _corrections(owned, group, offsets_log.producers, ends)
            if corrections:
                is_stored &= await _store(groups, offsets_log, corrections)
    if not is_stored:
        log.error(
            "Failed to store the lowered offsets. Groups that do not commit before the next "
            "restart may skip new records"
        )
    return is_stored


async def _store(
    groups: "GroupCoordinator", offsets_log: "Log", corrections: list[_Correction]
) -> bool:
    """Write the corrections durably, and return whether that worked.

    This waits for a full or slow disk. Once clients have written, a later start could no longer
    tell their records from those that the groups have read.
    """
    errors = await _write(groups, corrections)
    while ErrorCode.KAFKA_STORAGE_ERROR in errors and offsets_log.offline is None:
        log.error(
            "Waiting for free disk space to store lowered offsets, before accepting clients "
            "directory=%s",
            offsets_log.directory,
        )
        await asyncio.sleep(_RETRY_SECONDS)
        errors = await _write(groups, corrections)
    # A write that has timed out is in the log, and only lacks its flush.
    while offsets_log.high_watermark < offsets_log.log_end_offset and offsets_log.offline is None:
        log.warning("Waiting for the flush of lowered offsets directory=%s", offsets_log.directory)
        await asyncio.sleep(_RETRY_SECONDS)
    return offsets_log.offline is None and errors <= {ErrorCode.REQUEST_TIMED_OUT}


async def _write(groups: "GroupCoordinator", corrections: list[_Correction]) -> set[ErrorCode]:
    """Write the corrections once, and return the errors."""
    results: asyncio.Queue[ErrorCode] = asyncio.Queue()
    unexpired = [each for each in corrections if each.group.offsets.commits(each.partition)]
    for each in unexpired:
        groups.offsets.rewrite(*each, results.put_nowait)
    return {await results.get() for _ in unexpired} - {ErrorCode.NONE}


def _corrections(
    owned: GroupPartition,
    group: AnyGroup,
    producers: "ProducerState",
    ends: Mapping[TopicPartition, int],
) -> Iterator[_Correction]:
    """Yield the commits to write for a group."""
    for partition in sorted(group.offsets.partitions() - owned.stale_offsets(group)):
        for producer_id, value in _lowered(group, partition, ends.get(partition)):
            producer = None
            if producer_id is not None:
                known = producers.get(producer_id)
                producer = TransactionalProducer(producer_id, known.epoch if known else 0)
            yield _Correction(group, partition, value, producer)


def _lowered(
    group: AnyGroup, partition: TopicPartition, end: int | None
) -> Iterator[tuple[int | None, CommittedOffset]]:
    """Yield a partition's commits, capped at ``end``, if any of them lies beyond it.

    The later of two commits wins, so all are written again in their order. If that is
    interrupted, a superseded pending commit can win, so it is capped at the committed offset too.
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
    commits = group.offsets.commits(partition)
    for index, (producer_id, value) in enumerate(commits):
        committed_later = [each.offset for owner, each in commits[index:] if owner is None]
        limit = min([end, *committed_later])
        if value.offset > limit:
            yield producer_id, value._replace(offset=limit, leader_epoch=NO_LEADER_EPOCH)
        else:
            yield producer_id, value
