"""Group deletion, offset deletion and offset expiration (KIP-211).

Offsets are deleted on request (DeleteGroups, OffsetDelete), when their topic is deleted, and when
they expire. An offset expires when ``offsets.retention.minutes`` has passed since its commit, or at
the expiration time that an old client set for it. These offsets do not expire:

* offsets with a pending commit, transactional or not;
* offsets of subscribed topics, and all offsets while the subscriptions are unknown or changing;
* offsets of a group whose last member left less than the retention time ago.

Kavka thus checks both the time of the commit and the time at which the last member left. Kafka
checks only the first for groups that use the consumer protocol, and only the second for classic
groups. Either check alone can delete offsets that are still in use.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.coordination.journal import Journal, KeyValue
from kavka.broker.coordination.state_log import commit_error
from kavka.broker.coordination.timers import CallLater, TimerHandle
from kavka.broker.groups import records
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer import records as consumer_records
from kavka.broker.groups.loading import AnyGroup, GroupPartition
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.offset_manager import PartitionErrors
from kavka.broker.groups.offsets.committed import NO_EXPIRY, CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.groups.registry import GroupRegistry


def expired_offsets(group: AnyGroup, now_ms: int, retention_ms: int) -> list[TopicPartition]:
    """Return the partitions whose offsets have expired."""
    subscribed: frozenset[str] | None = None
    recently_active = False
    if group.state is GroupState.STABLE:
        subscribed = group.subscribed_topics()
    elif group.state is GroupState.EMPTY and not (
        isinstance(group, ClassicGroup) and group.members.pending
    ):
        subscribed = frozenset()
        since_ms = group.empty_since_ms
        recently_active = since_ms is not None and now_ms - since_ms < retention_ms
    if subscribed is None:
        return []

    def is_expired(value: CommittedOffset) -> bool:
        if value.expire_timestamp != NO_EXPIRY:
            return now_ms >= value.expire_timestamp
        return not recently_active and now_ms - value.commit_timestamp >= retention_ms

    offsets = group.offsets
    return [
        partition
        for partition, value in offsets
        if partition.topic not in subscribed
        and is_expired(value)
        and not offsets.is_unstable(partition)
    ]


log = get_logger("kavka.groups")

_TOMBSTONES_PER_BATCH: Final = 1_000
_RETRY_SECONDS: Final = 1.0


class _Removal(NamedTuple):
    group: AnyGroup
    partitions: Sequence[TopicPartition]
    deletes_group: bool  # the group itself is deleted too


class GroupCleanup:
    """Deletion and periodic expiration of the groups and offsets in ``registry``."""

    def __init__(
        self,
        registry: "GroupRegistry",
        journal: Journal,
        clock: Clock,
        call_later: CallLater,
    ) -> None:
        self._registry = registry
        self._journal = journal
        self._clock = clock
        self._call_later = call_later
        self._settings = registry.settings
        self._timer: TimerHandle | None = None

    def start(self) -> None:
        """Start the periodic offset expiration check."""
        if self._timer is None:
            self._schedule_expiry()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # -- deleting ---------------------------------------------------------------------------

    def delete_groups(
        self, group_ids: Iterable[str], done: Callable[[dict[str, ErrorCode]], None]
    ) -> None:
        """Handle DeleteGroups: delete the groups that are empty, with all their offsets."""
        results: dict[str, ErrorCode] = {}
        deletable: dict[int, list[AnyGroup]] = {}
        for group_id in dict.fromkeys(group_ids):
            error = self._registry.status(group_id, may_be_empty=True)
            group = self._registry.find(group_id) if error is ErrorCode.NONE else None
            if error is not ErrorCode.NONE:
                results[group_id] = error
            elif group is None:
                results[group_id] = ErrorCode.GROUP_ID_NOT_FOUND
            elif group.state is not GroupState.EMPTY:
                results[group_id] = ErrorCode.NON_EMPTY_GROUP
            else:
                index = self._registry.owner_of(group_id).index
                deletable.setdefault(index, []).append(group)
        if not deletable:
            done(results)
            return
        waiting = set(deletable)

        def finished(index: int, code: ErrorCode) -> None:
            results.update({group.group_id: code for group in deletable[index]})
            waiting.discard(index)
            if not waiting:
                done(results)

        for index, groups in deletable.items():
            for group in groups:
                if isinstance(group, ClassicGroup):
                    group.members.pending.clear()  # pending member ids go with the group
            removals = [(group, group.offsets.partitions()) for group in groups]
            self._remove(index, removals, partial(finished, index), with_groups=True)

    def delete_offsets(
        self,
        group_id: str,
        partitions: Collection[TopicPartition],
        done: Callable[[ErrorCode, PartitionErrors], None],
    ) -> None:
        """Handle OffsetDelete (KIP-496); ``done`` gets a top-level error and one per partition."""
        error = self._registry.status(group_id)
        group = self._registry.find(group_id) if error is ErrorCode.NONE else None
        if error is ErrorCode.NONE and group is None:
            error = ErrorCode.GROUP_ID_NOT_FOUND
        if group is None:
            done(error, {})
            return
        results: PartitionErrors = {}
        if group.state is not GroupState.EMPTY:
            if isinstance(group, ClassicGroup) and not group.is_consumer_group:
                done(ErrorCode.NON_EMPTY_GROUP, {})
                return
            subscribed = group.subscribed_topics()
            for partition in partitions:
                if subscribed is None or partition.topic in subscribed:
                    results[partition] = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
        eligible = [partition for partition in partitions if partition not in results]

        def finished(code: ErrorCode) -> None:
            results.update(dict.fromkeys(eligible, code))
            done(ErrorCode.NONE, results)

        present = group.offsets.partitions() & set(eligible)
        index = self._registry.owner_of(group_id).index
        self._remove(index, [(group, present)], finished)

    def forget_partitions(self, partitions: Iterable[TopicPartition]) -> None:
        """Delete all groups' offsets for the partitions of a deleted topic."""
        gone = frozenset(partitions)
        for owned in self._registry.partitions():
            if owned.loading:
                owned.deleted_while_loading |= gone
            else:
                self._forget_partitions_in(owned, gone)

    def on_loaded(self, owned: GroupPartition) -> None:
        """Delete the offsets for topics that were deleted while ``owned`` was loading."""
        if owned.deleted_while_loading:
            self._forget_partitions_in(owned, frozenset(owned.deleted_while_loading))
            owned.deleted_while_loading.clear()

    def _forget_partitions_in(
        self, owned: GroupPartition, gone: frozenset[TopicPartition], deleted_ms: int | None = None
    ) -> None:
        """Delete all groups' offsets for the deleted partitions in ``gone``, retrying on failure.

        If the offsets remained, a new topic of the same name would inherit them. On a retry,
        ``deleted_ms`` is the time of the topic deletion. Commits after that time belong to a new
        topic and are kept.
        """
        if self._registry.partition(owned.index) is not owned:
            return
        first_ms = self._clock.wall_ms() if deleted_ms is None else deleted_ms
        removals = []
        for group in owned.groups.values():
            stale = group.offsets.partitions() & gone
            if stale and deleted_ms is not None:
                stale -= group.offsets.committed_after(deleted_ms)
            if stale:
                removals.append((group, stale))

        def written(code: ErrorCode) -> None:
            if code is not ErrorCode.NONE:
                retry = partial(self._forget_partitions_in, owned, gone, first_ms)
                self._call_later(_RETRY_SECONDS, retry)

        self._remove(owned.index, removals, written)

    def _remove(
        self,
        index: int,
        removals: Sequence[tuple[AnyGroup, Collection[TopicPartition]]],
        done: Callable[[ErrorCode], None],
        *,
        with_groups: bool = False,
    ) -> None:
        """Delete the given offsets of each group, and call ``done`` once that is replicated.

        With ``with_groups``, groups that are left without members and offsets are deleted too. The
        tombstones are written in batches. If a batch cannot be appended, its offsets are kept.
        """
        batches = list(_batches(removals, with_groups))
        codes: list[ErrorCode] = []

        def respond(code: ErrorCode) -> None:
            codes.append(code)
            if len(codes) == len(batches):
                done(commit_error(next(filter(None, codes), ErrorCode.NONE)))

        if not batches:
            done(ErrorCode.NONE)
        for batch in batches:
            tombstones = _tombstones(batch)
            if tombstones:
                self._journal.write(
                    index,
                    tombstones,
                    respond,
                    subject=batch[0].group.group_id,
                    apply=partial(self._forget, batch),
                )
            else:
                self._forget(batch)
                respond(ErrorCode.NONE)

    def _forget(self, removals: Sequence[_Removal], _: int = 0) -> None:
        for removal in removals:
            for partition in removal.partitions:
                removal.group.offsets.remove(partition)
            if removal.deletes_group:
                log.info(
                    "Group deleted group=%.128s generation=%d",
                    removal.group.group_id,
                    removal.group.generation,
                )
                removal.group.mark_dead()
                self._registry.forget(removal.group)

    # -- expiring ---------------------------------------------------------------------------

    def expire(self) -> None:
        """Delete expired offsets, and groups that have no members and no offsets left."""
        for owned in self._registry.partitions():
            self._expire_in(owned)

    def _expire_in(self, owned: GroupPartition) -> None:
        retention_ms = self._settings.offsets_retention_minutes * 60_000
        now_ms = expiry_time_ms(self._clock)
        removals: list[tuple[AnyGroup, Collection[TopicPartition]]] = []
        count = 0
        for group in owned.groups.values():
            expired = expired_offsets(group, now_ms, retention_ms)
            if expired or group.is_deletable:
                removals.append((group, expired))
                count += len(expired)
        if removals:
            self._remove(owned.index, removals, _ignore_result, with_groups=True)
        if count:
            log.info("Offsets expired partition=%d offsets=%d", owned.index, count)

    def _schedule_expiry(self) -> None:
        interval = self._settings.retention_check_interval_ms / 1000
        self._timer = self._call_later(interval, self._begin_expiry)

    def _begin_expiry(self) -> None:
        self._expire_next(list(self._registry.partitions()))

    def _expire_next(self, owned: list[GroupPartition]) -> None:
        """Expire the offsets in one partition from ``owned``, and schedule the other partitions.

        Only one ``__consumer_offsets`` partition is checked per event loop iteration, so that a
        large number of groups does not block the loop.
        """
        try:
            if owned:
                self._expire_in(owned.pop())
        finally:
            if owned:
                self._timer = self._call_later(0.0, partial(self._expire_next, owned))
            else:
                self._schedule_expiry()


def _tombstones(removals: Iterable[_Removal]) -> list[KeyValue]:
    tombstones: list[KeyValue] = []
    for group, partitions, deletes_group in removals:
        tombstones.extend(
            (records.offset_key(group.group_id, partition), None) for partition in partitions
        )
        # A group that has only stored offsets has no group metadata record.
        if deletes_group and group.generation > 0:
            tombstones.extend((key, None) for key in _own_keys(group))
    return tombstones


def _own_keys(group: AnyGroup) -> Iterable[bytes]:
    """Return the keys of an empty group's metadata records, excluding its offsets."""
    if isinstance(group, ClassicGroup):
        return (records.group_key(group.group_id),)
    return consumer_records.tombstones(group.group_id, group.data)


def _ignore_result(code: ErrorCode) -> None:
    """Ignore the result of deleting expired offsets.

    A failure has already been logged, and the next periodic check tries again.
    """


def _batches(
    removals: Iterable[tuple[AnyGroup, Collection[TopicPartition]]], with_groups: bool
) -> Iterator[list[_Removal]]:
    """Split the offsets and groups to delete into batches with a limited number of tombstones."""
    batch: list[_Removal] = []
    capacity = _TOMBSTONES_PER_BATCH
    for group, all_partitions in removals:
        partitions = list(all_partitions)
        deletes_group = (
            with_groups
            and group.state is GroupState.EMPTY
            and not (isinstance(group, ClassicGroup) and group.members.pending)
            and group.offsets.partitions() <= set(partitions)
        )
        for start in range(0, len(partitions) or 1, _TOMBSTONES_PER_BATCH):
            part = partitions[start : start + _TOMBSTONES_PER_BATCH]
            if len(part) + 1 > capacity and batch:
                yield batch
                batch, capacity = [], _TOMBSTONES_PER_BATCH
            is_last = start + _TOMBSTONES_PER_BATCH >= len(partitions)
            batch.append(_Removal(group, part, deletes_group and is_last))
            capacity -= len(part) + 1
    if batch:
        yield batch
