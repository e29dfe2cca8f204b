"""Initialization, reset and deletion of a group's share partitions in the share coordinator.

Each operation has three steps: record the intent in ``__consumer_offsets``, call the share
coordinator, and record the result. The operations of one group run one at a time, because a late
initialization would undo a reset or a deletion.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final

from kavka.broker.groups.consumer.member import PartitionSet, TopicIdPartition
from kavka.broker.groups.consumer.topics import TopicSource
from kavka.broker.groups.registry import GroupRegistry
from kavka.broker.groups.share.group import ShareGroup
from kavka.broker.groups.share_store import ShareGroupStore
from kavka.broker.share.state.model import NOT_INITIALIZED, UNKNOWN, Persister, SharePartitionKey
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.groups")

type Spawn = Callable[[Coroutine[Any, Any, None]], None]
"""Function that runs a coroutine in the background."""

_RETRY_SECONDS: Final = 2.0  # minimum delay after a failed initialization


class _Operations:
    """The lock and the bookkeeping that make one group's share state operations run one by one."""

    __slots__ = ("blocks_joins", "count", "lock", "unlisted")

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.count = 0
        self.blocks_joins = False
        self.unlisted = 0  # added partitions that are being initialized


class SharePartitions:
    """The component that initializes, resets and deletes the partition state of share groups."""

    def __init__(
        self,
        registry: GroupRegistry,
        store: ShareGroupStore,
        topics: TopicSource,
        persister: Callable[[], Persister],
        spawn: Spawn,
    ) -> None:
        self._registry = registry
        self._store = store
        self._topics = topics
        self._persister = persister
        self._spawn = spawn
        self._operations: dict[str, _Operations] = {}

    def blocks_joins(self, group_id: str) -> bool:
        """Return whether an operation is running that needs the group to stay empty."""
        operations = self._operations.get(group_id)
        return operations is not None and operations.blocks_joins

    @asynccontextmanager
    async def _exclusive(self, group_id: str) -> AsyncIterator[_Operations]:
        operations = self._operations.setdefault(group_id, _Operations())
        operations.count += 1
        try:
            async with operations.lock:
                try:
                    yield operations
                finally:
                    operations.blocks_joins, operations.unlisted = False, 0
        finally:
            operations.count -= 1
            if not operations.count:
                del self._operations[group_id]

    @asynccontextmanager
    async def _empty_group(
        self, group_id: str, *, create: bool = False
    ) -> AsyncIterator[ShareGroup]:
        """Yield a group, and keep members from joining it until the ``with`` block ends.

        Raises NON_EMPTY_GROUP if the group already has members.
        """
        async with self._exclusive(group_id) as operations:
            group = await self._store.find_to_change(group_id, create=create)
            if group.data.members:
                raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "The group is not empty.")
            operations.blocks_joins = True
            yield group

    # -- initializing --------------------------------------------------------------------------

    def initialize_subscribed(self, group: ShareGroup) -> None:
        """Start initializing the subscribed partitions that have no share state yet.

        This method is called for every heartbeat, so an initialization that failed or was
        interrupted by a coordinator change is retried by a later heartbeat.
        """
        now = self._registry.now().seconds
        is_due = group.initializing_since is None and now >= group.initialize_at
        if is_due and group.uninitialized(self._topics):
            group.initializing_since = now
            self._spawn(self._initialize_subscribed(group))

    async def _initialize_subscribed(self, group: ShareGroup) -> None:
        try:
            async with self._exclusive(group.group_id):
                self._store.require_current(group)
                partitions, state = group.uninitialized(self._topics), group.data.partitions
                # All records of an added partition are newer than the group's use of the topic.
                added = state.of_listed_topics(partitions) - state.listed
                offsets = {each: 0 if each in added else UNKNOWN for each in partitions}
                if errors := await self._initialize(group, offsets):
                    raise next(iter(errors.values()))
        except KafkaError as error:
            group.initialize_at = self._registry.now().seconds + _RETRY_SECONDS
            log.warning(
                "Failed to initialize share partitions; will retry later group=%.128s error=%s: %s",
                group.group_id,
                error.code.name,
                error,
            )
        finally:
            group.initializing_since = None

    async def alter_offsets(
        self, group_id: str, offsets: Mapping[TopicIdPartition, int]
    ) -> Mapping[TopicIdPartition, KafkaError]:
        """Reset start offsets, creating the group if needed; return the partitions that failed.

        Raises KafkaError for an error of the whole group.
        """
        async with self._empty_group(group_id, create=True) as group:
            return await self._initialize(group, offsets)

    async def _initialize(
        self, group: ShareGroup, offsets: Mapping[TopicIdPartition, int]
    ) -> dict[TopicIdPartition, KafkaError]:
        if not offsets:
            return {}
        partitions, state, change = frozenset(offsets), group.data.partitions, group.change()
        known = state.of_listed_topics(partitions)
        topic_ids = {partition.topic_id for partition in partitions - known}
        new = self._partitions_of(topic_ids) | (partitions - known)
        self._check_limit(group, new, known - state.listed)
        if known:
            # A higher state epoch fences an earlier attempt that is still in flight, and partition
            # leaders that have loaded the previous state. Either would undo this operation.
            change.set_epoch(group.data.epoch + 1, group.data.topics_hash)
        elif self._registry.find_share(group.group_id) is None:
            change.set_epoch(group.data.epoch, group.data.topics_hash)
        names = {topic_id: self._topics.name_of(topic_id) or "" for topic_id in topic_ids}
        change.set_partitions(state.with_initializing(new, names))
        await self._store.commit(group, change)

        keys = {SharePartitionKey(group.group_id, *p): offset for p, offset in offsets.items()}
        results = await self._persister().initialize(keys, change.data.epoch)
        errors = {
            TopicIdPartition(key.topic_id, key.partition): error
            for key, error in results.items()
            if error is not None
        }
        self._store.require_current(group)
        change = group.change()
        change.set_partitions(group.data.partitions.with_initialized(partitions.difference(errors)))
        await self._store.commit(group, change)
        return errors

    def _partitions_of(self, topic_ids: Collection[bytes]) -> PartitionSet:
        """Return all current partitions of those of the topics that exist."""
        names = frozenset(self._topics.name_of(topic_id) or "" for topic_id in topic_ids)
        return frozenset(
            TopicIdPartition(topic_id, index)
            for topic_id, count in self._topics.find(names).values()
            for index in range(count)
        )

    def _check_limit(self, group: ShareGroup, new: PartitionSet, added: PartitionSet) -> None:
        """Raise POLICY_VIOLATION unless these partitions fit, and count the ``added`` ones."""
        if not new and not added:
            return
        total = sum(owned.share_partitions for owned in self._registry.partitions())
        total += sum(operations.unlisted for operations in self._operations.values())
        total += len(new) + len(added)
        if total > limits.SHARE_GROUP_PARTITIONS_MAX:
            # Hidden groups cannot be listed or deleted, so they do not count. Finding them is slow.
            total -= sum(owned.hidden_share_partitions() for owned in self._registry.partitions())
        if total > limits.SHARE_GROUP_PARTITIONS_MAX:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION,
                "The share groups of this coordinator have reached the limit of "
                f"{limits.SHARE_GROUP_PARTITIONS_MAX} partitions. Delete unused share groups.",
            )
        self._operations[group.group_id].unlisted = len(added)

    # -- recovering lost state -----------------------------------------------------------------

    def verify_initialized(self, group: ShareGroup) -> None:
        """Start checking that the group's initialized partitions still have their share state.

        The group and its state are stored in different topics, so a power loss or an unclean
        election can lose the state alone. This method is called for every heartbeat, and checks
        once after the group is loaded and once after each change of the share coordinators.
        """
        version = self._persister().coordinators_version()
        if version != group.verified_version:
            group.verified_version = version
            if group.data.partitions.initialized:
                self._spawn(self._verify_initialized(group))

    async def _verify_initialized(self, group: ShareGroup) -> None:
        try:
            # An unavailable share coordinator must not hold up other operations, so the first
            # read takes no lock. It may therefore see a deletion that is in progress.
            if suspected := await self._find_lost(group, group.data.partitions.initialized):
                async with self._exclusive(group.group_id):
                    await self._mark_lost(group, await self._find_lost(group, suspected))
                self.initialize_subscribed(group)
        except KafkaError:
            group.verified_version = None  # the next heartbeat tries again

    async def _find_lost(self, group: ShareGroup, partitions: PartitionSet) -> PartitionSet:
        """Return those of ``partitions`` that are listed as initialized but have no share state."""
        keys = [
            SharePartitionKey(group.group_id, *partition)
            for partition in sorted(partitions)
            if self._topics.name_of(partition.topic_id) is not None
        ]
        lost = set()
        for key, summary in (await self._persister().read_summaries(keys)).items():
            if isinstance(summary, KafkaError):
                group.verified_version = None  # the next heartbeat tries again
            elif summary._replace(batches=()) == NOT_INITIALIZED:
                lost.add(TopicIdPartition(key.topic_id, key.partition))
        return group.data.partitions.initialized & lost

    async def _mark_lost(self, group: ShareGroup, lost: PartitionSet) -> None:
        if not lost:
            return
        self._store.require_current(group)
        state = group.data.partitions
        change = group.change()
        change.set_partitions(state.with_lost(lost))
        await self._store.commit(group, change)
        log.warning(
            "Share state was lost, and is initialized again from share.auto.offset.reset; records "
            "may be skipped or repeated group=%.128s partitions=%d topics=%.1000s",
            group.group_id,
            len(lost),
            ",".join(sorted({state.names[partition.topic_id] for partition in lost})),
        )

    # -- deleting ------------------------------------------------------------------------------

    async def delete_offsets(
        self, group_id: str, topic_ids: Collection[bytes]
    ) -> dict[bytes, KafkaError | None]:
        """Delete the group's share state for whole topics; return the error or None by topic id.

        Topics for which the group has no state are left out of the result. Raises KafkaError for an
        error that affects the whole group.
        """
        async with self._empty_group(group_id) as group:
            return await self._delete(group, group.data.partitions.names.keys() & topic_ids)

    async def delete_group(self, group_id: str) -> None:
        """Delete an empty group and its state. Raises KafkaError."""
        async with self._empty_group(group_id) as group:
            for error in (await self._delete(group, set(group.data.partitions.names))).values():
                if error is not None:
                    raise error
            change = group.change()
            change.remove_group()
            await self._store.commit(group, change)
            log.info("Share group deleted group=%.128s epoch=%d", group_id, group.data.epoch)

    async def _delete(
        self, group: ShareGroup, topic_ids: set[bytes]
    ) -> dict[bytes, KafkaError | None]:
        change = group.change()
        change.set_partitions(group.data.partitions.with_deleting(topic_ids))
        await self._store.commit(group, change)

        results: dict[bytes, KafkaError | None] = dict.fromkeys(topic_ids)
        # Added partitions and unfinished deletions may have state that is not listed. The share
        # coordinator removes the state of deleted topics by itself.
        partitions = self._partitions_of(topic_ids)
        keys = [SharePartitionKey(group.group_id, *partition) for partition in sorted(partitions)]
        if keys:
            for key, error in (await self._persister().delete(keys)).items():
                results[key.topic_id] = results[key.topic_id] or error
            self._store.require_current(group)
        deleted = {topic_id for topic_id, error in results.items() if error is None}
        change = group.change()
        change.set_partitions(group.data.partitions.without(deleted))
        await self._store.commit(group, change)
        return results

    def forget_topics(self, group: ShareGroup, names: Collection[str]) -> None:
        """Remove from a group the share partitions of each topic in ``names`` that was deleted.

        A failed write is not retried, because the leftover entries are harmless: partitions of a
        deleted topic are never assigned or described, and are removed together with the group.
        """
        state = group.data.partitions
        gone = {
            topic_id
            for topic_id, name in state.names.items()
            if name in names and self._topics.name_of(topic_id) is None
        }
        if gone:
            change = group.change()
            change.set_partitions(state.without(gone))
            self._store.write(group, change, lambda _: None)
