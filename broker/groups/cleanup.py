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

Expiration and topic deletion visit all groups, so they run in slices. Meanwhile,
``GroupPartition.deletions`` hides a deleted topic's offsets, and tells them from a new topic's.
The next coordinator rebuilds it from the markers of ``deletion_markers.py``.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.coordination.journal import Journal, KeyValue
from kavka.broker.coordination.state_log import commit_error
from kavka.broker.coordination.timers import CallLater, TimerHandle
from kavka.broker.coordination.work_queue import RECORD_COST, Job, WorkQueue
from kavka.broker.groups import deletion_markers, records, stray_groups
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer import records as consumer_records
from kavka.broker.groups.loading import AnyGroup, GroupPartition
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.offset_manager import PartitionErrors
from kavka.broker.groups.offsets.committed import LOG_END, NO_EXPIRY, CommittedOffset
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.groups.registry import GroupRegistry
    from kavka.broker.groups.share.group import ShareGroup


def expired_offsets(group: AnyGroup, now_ms: int, retention_ms: int) -> list[TopicPartition]:
    """Return the partitions whose offsets have expired."""
    state = group.state
    has_pending_members = isinstance(group, ClassicGroup) and bool(group.members.pending)
    if state is GroupState.STABLE:
        recently_active = False
    elif state is GroupState.EMPTY and not has_pending_members:
        since_ms = group.empty_since_ms
        recently_active = since_ms is not None and now_ms - since_ms < retention_ms
    else:
        return []

    def is_expired(value: CommittedOffset) -> bool:
        if value.expire_timestamp != NO_EXPIRY:
            return now_ms >= value.expire_timestamp
        return not recently_active and now_ms - value.commit_timestamp >= retention_ms

    old = [partition for partition, value in group.offsets if is_expired(value)]
    if not old:
        return []  # without parsing every member's subscription
    subscribed = group.subscribed_topics() if state is GroupState.STABLE else frozenset()
    if subscribed is None:
        return []
    unstable = group.offsets.unstable()
    return [each for each in old if each.topic not in subscribed and each not in unstable]


log = get_logger("kavka.groups")

_TOMBSTONES_PER_BATCH: Final = 1_000
_RETRY_SECONDS: Final = 1.0
_ITEMS_PER_STEP: Final = 200  # groups plus offsets

type _Selected = tuple[AnyGroup, Collection[TopicPartition]]


class _Removal(NamedTuple):
    group: AnyGroup
    partitions: Sequence[TopicPartition]
    deletes_group: bool  # the group itself is deleted too


class _SweepResult:
    """The number of offsets that a pass over the groups selected, and whether a write failed."""

    def __init__(self) -> None:
        self.offsets = 0
        self.has_failed = False

    def note_write(self, code: ErrorCode) -> None:
        self.has_failed |= code is not ErrorCode.NONE


class GroupCleanup:
    """Deletion and periodic expiration of the groups and offsets in ``registry``.

    ``forget_shared`` removes the named topics from a share group, if they were deleted.
    """

    def __init__(
        self,
        registry: "GroupRegistry",
        journal: Journal,
        clock: Clock,
        call_later: CallLater,
        forget_shared: "Callable[[ShareGroup, Collection[str]], None]",
    ) -> None:
        self._registry = registry
        self._journal = journal
        self._clock = clock
        self._call_later = call_later
        self._settings = registry.settings
        self._forget_shared = forget_shared
        self._timer: TimerHandle | None = None
        self._expiry = WorkQueue(call_later)
        self._purges = WorkQueue(call_later)
        self._queued_purges: set[GroupPartition] = set()  # those that have not begun

    def start(self) -> None:
        """Start the periodic offset expiration check."""
        if self._timer is None:
            self._schedule_expiry()

    def stop(self) -> None:
        """Stop expiring offsets, and finish removing those of deleted topics."""
        self.finish_purges()
        self._expiry.clear()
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
        missing: dict[int, list[str]] = {}
        for group_id in dict.fromkeys(group_ids):
            error = self._registry.status(group_id, may_be_empty=True)
            group = self._registry.find(group_id) if error is ErrorCode.NONE else None
            if error is not ErrorCode.NONE:
                results[group_id] = error
            elif group is None:
                missing.setdefault(self._registry.partition_of(group_id), []).append(group_id)
            elif group.state is not GroupState.EMPTY:
                results[group_id] = ErrorCode.NON_EMPTY_GROUP
            else:
                index = self._registry.owner_of(group_id).index
                deletable.setdefault(index, []).append(group)
        outstanding = len(deletable) + len(missing)
        if not outstanding:
            done(results)
            return

        def finished(finished_ids: list[str], code: ErrorCode) -> None:
            nonlocal outstanding
            results.update(dict.fromkeys(finished_ids, code))
            outstanding -= 1
            if not outstanding:
                done(results)

        for index, missing_ids in missing.items():
            self._report_missing(index, partial(finished, missing_ids))
        for index, groups in deletable.items():
            for group in groups:
                if isinstance(group, ClassicGroup):
                    group.members.pending.clear()  # pending member ids go with the group
            removals = [(group, group.offsets.partitions()) for group in groups]
            deleted_ids = [group.group_id for group in groups]
            self._remove(index, removals, partial(finished, deleted_ids), with_groups=True)

    def _report_missing(self, index: int, done: Callable[[ErrorCode], None]) -> None:
        """Pass GROUP_ID_NOT_FOUND to ``done`` once a failover cannot bring the group back."""
        self._journal.confirm(index, lambda error: done(error or ErrorCode.GROUP_ID_NOT_FOUND))

    def delete_offsets(
        self,
        group_id: str,
        partitions: Collection[TopicPartition],
        done: Callable[[ErrorCode, PartitionErrors], None],
    ) -> None:
        """Handle OffsetDelete (KIP-496); ``done`` gets a top-level error and one per partition."""
        error = self._registry.status(group_id)
        if error is not ErrorCode.NONE:
            done(error, {})
            return
        index = self._registry.partition_of(group_id)
        group = self._registry.find(group_id)
        if group is None:
            self._report_missing(index, lambda code: done(code, {}))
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
        self._remove(index, [(group, present)], finished)

    # -- purging deleted topics -------------------------------------------------------------

    def forget_partitions(self, partitions: Iterable[TopicPartition]) -> None:
        """Remove the partitions of a deleted topic from all groups."""
        gone = frozenset(partitions)
        for owned in self._registry.partitions():
            if not (owned.loading or owned.groups or owned.share_groups or owned.strays):
                continue
            try:
                end_offset = self._journal.end_offset(owned.index)
            except KafkaError:
                # The log takes no more writes, but a standalone broker still serves its offsets.
                owned.deletions.update(dict.fromkeys(gone, LOG_END))
                continue
            owned.deletions.update(dict.fromkeys(gone, end_offset))
            if not owned.loading:
                self._queue_purge(owned)
        self._purges.run_slice()
        self._mark_unfinished(gone)

    def _mark_unfinished(self, gone: frozenset[TopicPartition]) -> None:
        """Write deletion markers to each log that has not been purged of ``gone`` yet.

        A failed write is not repeated, because a later marker would void a new topic's offsets.
        """
        batches = deletion_markers.batches(gone)
        subject = deletion_markers.GROUP_ID
        for owned in self._registry.partitions():
            if not owned.deletions.keys().isdisjoint(gone):
                for batch in batches:
                    self._journal.write(
                        owned.index, batch, _ignore_result, subject=subject, sync=True
                    )

    def on_loaded(self, owned: GroupPartition) -> None:
        """Delete the offsets of topics that were deleted before ``owned`` finished loading."""
        if owned.deletions:
            self._queue_purge(owned)
            self._purges.run_slice()

    def finish_purges(self) -> None:
        """Remove deleted topics from all groups now, since older releases ignore the markers."""
        self._purges.finish()

    def purge_group(self, owned: GroupPartition, group: AnyGroup) -> None:
        """Delete one group's offsets of deleted topics now, because it is about to commit.

        A later tombstone would delete the new commit too. Without one, the old offset would return
        if that commit is aborted.
        """
        if stale := owned.stale_offsets(group):
            self._remove(owned.index, [(group, stale)], _ignore_result)

    def _queue_purge(self, owned: GroupPartition) -> None:
        if owned.deletions and owned not in self._queued_purges:
            self._queued_purges.add(owned)
            self._purges.add(self._purge(owned))

    def _purge(self, owned: GroupPartition) -> Job:
        """Remove deleted topics from the groups in ``owned``, and retry later if a write fails.

        If the offsets remained, a new topic of the same name would inherit them.
        """
        self._queued_purges.remove(owned)
        covered = owned.deletions.copy()  # a later deletion queues another purge
        yield from self._purge_share_groups(owned, {partition.topic for partition in covered})
        result = yield from self._sweep(owned, owned.stale_offsets, with_groups=False)
        yield from stray_groups.purge(self._registry, self._journal, owned, result.note_write)
        if result.has_failed:
            self._call_later(_RETRY_SECONDS, partial(self._queue_purge, owned))
        else:
            owned.deletions = dict(owned.deletions.items() - covered.items())
        yield len(covered)

    def _purge_share_groups(self, owned: GroupPartition, names: Collection[str]) -> Job:
        for group_id in list(owned.share_groups):
            group = owned.share_groups.get(group_id)
            if group is None or group_id in owned.groups:
                continue  # deleted, unloaded or hidden
            before = group.data
            self._forget_shared(group, names)
            size = 1 + before.partitions.size
            yield size if group.data is before else size * RECORD_COST

    # -- removing offsets -------------------------------------------------------------------

    def _sweep(
        self,
        owned: GroupPartition,
        select: Callable[[AnyGroup], Collection[TopicPartition]],
        *,
        with_groups: bool,
    ) -> Generator[int, None, _SweepResult]:
        """Delete the offsets that ``select`` returns for each group, and yield each step's cost.

        A step deletes what it has selected before it yields, so no commit comes in between.
        """
        result = _SweepResult()
        remaining = list(reversed(owned.groups))
        while remaining:
            groups, cost = _take_groups(owned, remaining)
            removals: list[_Selected] = []
            for group in groups:
                selected = select(group)
                if len(selected) > _TOMBSTONES_PER_BATCH and not result.has_failed:
                    selected = list(islice(selected, _TOMBSTONES_PER_BATCH))
                    remaining.append(group.group_id)
                if selected or (with_groups and group.is_deletable):
                    removals.append((group, selected))
                    result.offsets += len(selected)
                    cost += (1 + len(selected)) * RECORD_COST
            for batch in _batches(removals, with_groups):
                self._write(owned.index, batch, result.note_write)
            yield cost
        return result

    def _remove(
        self,
        index: int,
        removals: Sequence[_Selected],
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

        for batch in batches:
            self._write(index, batch, respond)

    def _write(
        self, index: int, batch: Sequence[_Removal], respond: Callable[[ErrorCode], None]
    ) -> None:
        """Write and apply one batch of tombstones. A failed append calls ``respond`` at once."""
        tombstones = _tombstones(batch)
        if tombstones:
            self._journal.write(
                index,
                tombstones,
                respond,
                subject=batch[0].group.group_id,
                apply=partial(self._forget, batch),
                sync=True,  # an offset that returned could make its group skip records
            )
        else:
            self._forget(batch)
            self._journal.when_all_replicated(index, respond)  # an earlier try may be overdue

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
        """Start deleting expired offsets, and groups that have no members and no offsets left."""
        if not self._expiry:
            for owned in self._registry.partitions():
                self._expiry.add(self._expire_in(owned))
        self._expiry.run_slice()

    def _expire_in(self, owned: GroupPartition) -> Job:
        retention_ms = self._settings.offsets_retention_minutes * 60_000
        now_ms = expiry_time_ms(self._clock)
        select = partial(expired_offsets, now_ms=now_ms, retention_ms=retention_ms)
        result = yield from self._sweep(owned, select, with_groups=True)
        if result.offsets:
            log.info("Offsets expired partition=%d offsets=%d", owned.index, result.offsets)

    def _schedule_expiry(self) -> None:
        interval = self._settings.retention_check_interval_ms / 1000
        self._timer = self._call_later(interval, self._on_expiry_due)

    def _on_expiry_due(self) -> None:
        self._schedule_expiry()
        self.expire()


def _take_groups(owned: GroupPartition, group_ids: list[str]) -> tuple[list[AnyGroup], int]:
    """Pop the ids for one step. Return the groups that still exist, and the cost to read them."""
    groups = []
    cost = 0
    while group_ids and cost < _ITEMS_PER_STEP:
        cost += 1
        if (group := owned.groups.get(group_ids.pop())) is not None:
            groups.append(group)
            cost += len(group.offsets)
    return groups, cost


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
    """Ignore a write's result. A failure has been logged, and the queued purge tries again."""


def _batches(removals: Iterable[_Selected], with_groups: bool) -> Iterator[list[_Removal]]:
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
