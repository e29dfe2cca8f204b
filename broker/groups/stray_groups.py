"""Recovery of stray groups, which are stored in the wrong ``__consumer_offsets`` partition.

Kafka and earlier Kavka releases leave such groups behind when partitions are added to the topic,
because the group id then hashes to a different partition. A stray group is not served. Its offsets
move to the correct partition as soon as one broker has loaded both partitions, unless the group has
committed newer offsets there.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from kavka.broker.coordination.journal import Journal, KeyValue
from kavka.broker.coordination.work_queue import RECORD_COST, Job
from kavka.broker.groups import records
from kavka.broker.groups.consumer import records as consumer_records
from kavka.broker.groups.loading import GroupPartition, LoadedGroup
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.groups.registry import GroupRegistry

log = get_logger("kavka.groups")


def relocate(registry: "GroupRegistry", journal: Journal) -> None:
    """Move the offsets of groups that are stored in the wrong ``__consumer_offsets`` partition.

    A group is moved only if this broker has loaded both the wrong and the right partition. A group
    whose offsets have all expired is deleted instead. The old records are deleted only after the
    new records are replicated, so after a failure the next load finds the group again.
    """
    oldest_ms = registry.oldest_retained_ms()
    for owned in registry.partitions():
        for group_id, stray in list(owned.strays.items()):
            if stray.offsets.open_producers:
                continue  # a tombstone would delete offsets that the transaction may still commit
            home = registry.partition(registry.partition_of(group_id))
            delete = partial(_delete, registry, journal, owned, group_id, stray)
            if all(value.commit_timestamp < oldest_ms for _, value in stray.offsets):
                delete(ErrorCode.NONE)
            elif home is not None and not home.loading and not home.failed:
                stale = stray.offsets.written_before(owned.deletions)
                newer = _newer_offsets(home, group_id, stray)
                offsets = [(each, value) for each, value in newer if each not in stale]
                with suppress(KafkaError):  # group.max.count is reached (already logged)
                    _commit(registry, journal, home, group_id, stray, offsets, delete)


def purge(
    registry: "GroupRegistry",
    journal: Journal,
    owned: GroupPartition,
    done: Callable[[ErrorCode], None],
) -> Job:
    """Delete the stray groups' offsets of deleted topics. ``done`` gets each write's result."""
    for group_id, stray in list(owned.strays.items()):
        if _is_current(registry, owned, group_id):
            stale = sorted(stray.offsets.written_before(owned.deletions))
            for partition in stale:
                tombstone = (records.offset_key(group_id, partition), None)
                forget = partial(_forget_offset, stray, partition)
                journal.write(owned.index, [tombstone], done, subject=group_id, apply=forget)
            yield (1 + len(stale)) * RECORD_COST


def _forget_offset(stray: LoadedGroup, partition: TopicPartition, _position: int) -> None:
    stray.offsets.remove(partition)


def _is_current(registry: "GroupRegistry", owned: GroupPartition, group_id: str) -> bool:
    """Return whether ``owned`` is still loaded, and still has the stray group."""
    return registry.partition(owned.index) is owned and group_id in owned.strays


def _newer_offsets(
    home: GroupPartition, group_id: str, stray: LoadedGroup
) -> list[tuple[TopicPartition, CommittedOffset]]:
    group = home.groups.get(group_id)
    if group is None:
        return list(stray.offsets)
    return [
        (partition, value)
        for partition, value in stray.offsets
        if not group.offsets.is_unstable(partition)
        and (
            (known := group.offsets.get(partition)) is None
            or known.commit_timestamp < value.commit_timestamp
        )
    ]


def _commit(
    registry: "GroupRegistry",
    journal: Journal,
    home: GroupPartition,
    group_id: str,
    stray: LoadedGroup,
    offsets: list[tuple[TopicPartition, CommittedOffset]],
    done: Callable[[ErrorCode], None],
) -> None:
    def keep_waiting(code: ErrorCode) -> None:
        # The copy is already served. An original that stayed would undo the group's deletion.
        if registry.partition(home.index) is home:
            journal.when_settled(home.index, done)
        else:
            done(code)

    if not offsets or stray.copied_to is home:  # a second copy would undo deletions since the first
        stray.copied_to = home
        journal.when_settled(home.index, done)
        return
    group = registry.find_or_create(group_id)

    def apply(first: int) -> None:
        stray.copied_to = home
        for position, (partition, value) in enumerate(offsets, first):
            group.offsets.put(partition, value, position)
        log.info(
            "Moved a group's offsets to the correct partition of __consumer_offsets "
            "group=%.128s offsets=%d",
            group_id,
            len(offsets),
        )

    batch = [
        (
            records.offset_key(group_id, partition),
            records.offset_value(value),
            records.offset_headers(ZERO_UUID, value),
        )
        for partition, value in offsets
    ]
    journal.write(
        home.index, batch, done, subject=group_id, apply=apply, on_overdue=keep_waiting, sync=True
    )


def _delete(
    registry: "GroupRegistry",
    journal: Journal,
    owned: GroupPartition,
    group_id: str,
    stray: LoadedGroup,
    copied: ErrorCode,
) -> None:
    if copied is not ErrorCode.NONE or not _is_current(registry, owned, group_id):
        return
    keys = [records.offset_key(group_id, partition) for partition, _ in stray.offsets]
    if stray.consumer is not None:
        keys.extend(consumer_records.tombstones(group_id, stray.consumer))
    if stray.image is not None:
        keys.append(records.group_key(group_id))
    tombstones: list[KeyValue] = [(key, None) for key in keys]

    def forget(_position: int = 0) -> None:
        del owned.strays[group_id]  # no sooner, because a purge must find what the log still has

    if tombstones:
        journal.write(owned.index, tombstones, lambda _: None, subject=group_id, apply=forget)
    else:
        forget()
