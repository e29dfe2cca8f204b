"""Storage of the cluster's ACLs in the metadata store, with a full copy in each broker's memory.

A change is one conditional write, made atomically with the notification for the other brokers. If
two changes conflict, the later one reads the znode again and retries.
"""

import asyncio
import random
from collections.abc import Callable, Collection
from typing import Final

from kavka.broker.security.acl import nodes
from kavka.broker.security.acl.model import (
    AclEntry,
    PatternType,
    ResourcePattern,
)
from kavka.broker.security.acl.table import AclTable
from kavka.config.limits import ACL_NODE_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import (
    BadVersion,
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
    SetData,
    StoreError,
)
from kavka.replication.store.notifications import ChangeNotificationListener
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.store.sizes import check_child_limit
from kavka.replication.znodes import BadNode
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import iterate_in_slices, map_in_batches

log = get_logger("kavka.acl")

UPDATE_ATTEMPTS: Final = 11  # the first attempt and Kafka's ten retries
_BACK_OFF_SECONDS: Final = (0.1, 0.15)
_ABSENT: Final = -1

Change = Callable[[frozenset[AclEntry]], frozenset[AclEntry]]


class AclStore:
    """The component that stores ACLs and keeps their in-memory copy ``table`` up to date.

    ``on_change`` is called after the table has changed.
    """

    def __init__(
        self,
        store: MetadataStore,
        clock: Clock,
        rng: random.Random,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        self.table = AclTable()
        self.on_change = on_change
        self._store = SessionRetryingStore(store)
        self._rng = rng
        self._changes = {
            kind: ChangeNotificationListener(
                store, clock, path, nodes.CHANGE_PREFIX, self._on_notification, self._reload
            )
            for kind, path in (
                (PatternType.LITERAL, nodes.LITERAL_CHANGES),
                (PatternType.PREFIXED, nodes.PREFIXED_CHANGES),
            )
        }

    async def start(self) -> None:
        """Create Kafka's ACL paths if they are missing, load all ACLs, and watch for changes.

        Raises StoreError. A znode that cannot be parsed raises the subclass BadNode instead of
        being skipped, because that znode could hold a Deny ACL.
        """
        await map_in_batches(self._ensure_path, nodes.PERSISTENT_PATHS)
        for changes in self._changes.values():
            await changes.start()
        await self._load()

    async def stop(self) -> None:
        """Stop watching for changes."""
        for changes in self._changes.values():
            await changes.stop()

    async def settled(self) -> None:
        """Wait until the notifications received so far have been applied."""
        for changes in self._changes.values():
            await changes.settled()

    async def catch_up(self) -> None:
        """Bring ``table`` up to date, so that a write can select from it. Raises KafkaError."""
        try:
            async with store_timeout():
                await asyncio.gather(*(changes.catch_up() for changes in self._changes.values()))
        except StoreError as error:
            raise store_failure(error) from error

    # -- changes ------------------------------------------------------------------------------

    async def add(self, pattern: ResourcePattern, entries: Collection[AclEntry]) -> None:
        """Add ACLs, ignoring those that already exist. Raises KafkaError."""
        await self._update(pattern, lambda current: current.union(entries))

    async def remove(
        self, pattern: ResourcePattern, entries: Collection[AclEntry]
    ) -> frozenset[AclEntry]:
        """Remove ACLs and return those that existed. Raises KafkaError."""
        before = await self._update(pattern, lambda current: current.difference(entries))
        return before.intersection(entries)

    async def _update(self, pattern: ResourcePattern, change: Change) -> frozenset[AclEntry]:
        """Change a pattern's ACLs in the store and in memory, and return the previous entries.

        The write is retried if it fails. A write that seemed to fail may have succeeded, with only
        its response lost, and the retry then reads entries that are already changed. To include the
        original entries in that case, the return value is the union of the entries that all
        attempts read.
        """
        found: frozenset[AclEntry] = frozenset()
        try:
            async with store_timeout():
                for attempt in range(UPDATE_ATTEMPTS):
                    if attempt > 1:  # the first retry needs no backoff
                        await asyncio.sleep(self._rng.uniform(*_BACK_OFF_SECONDS))
                    before, version = await self._read(pattern)
                    found |= before
                    after = change(before)
                    if after == before or await self._write(pattern, after, version):
                        await self._apply_change(pattern)
                        return found
        except StoreError as error:
            raise store_failure(error) from error
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            f"Failed to update ACLs for {pattern} after {UPDATE_ATTEMPTS} attempts",
        )

    async def _write(
        self, pattern: ResourcePattern, entries: frozenset[AclEntry], version: int
    ) -> bool:
        """Write a pattern's ACLs, together with a change notification for the other brokers.

        Returns False if a concurrent write has changed the pattern's znode since ``version`` was
        read.
        """
        path = nodes.pattern_path(pattern)
        body = nodes.encode_entries(entries)
        if len(body) > ACL_NODE_BYTES_MAX:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"The ACLs of {pattern} would take {len(body)} bytes, but the limit is "
                f"{ACL_NODE_BYTES_MAX}: remove some ACLs first",
            )
        write: Operation
        if not entries:
            write = Delete(path, version)
        elif version == _ABSENT:
            await check_child_limit(self._store, path)
            write = Create(path, body)
        else:
            write = SetData(path, body, version)
        announcement = self._changes[pattern.type].notification(nodes.encode_change(pattern))
        try:
            await self._store.multi([write, announcement])
        except MultiFailed as failure:
            if isinstance(write, Create) and isinstance(failure.error, NoNode):
                await self._ensure_path(nodes.type_path(pattern.resource, pattern.type))
            if isinstance(failure.error, (BadVersion, NoNode, NodeExists)):
                return False
            raise failure.error from None
        return True

    async def _ensure_path(self, path: str) -> None:
        try:
            await self._store.create(path)
        except NodeExists:
            return

    # -- change notifications -----------------------------------------------------------------

    async def _load(self) -> None:
        """Load all valid ACLs. Raises StoreError, or BadNode at the end if a znode is invalid."""
        invalid: list[BadNode] = []
        patterns: dict[ResourcePattern, None] = {}
        for kind, root in nodes.ROOTS.items():
            for word in await self._store.children(root):
                resource = nodes.RESOURCES.get(word)
                if resource is None:
                    problem = f"{root}/{word} holds ACLs of an unknown type of resource"
                    invalid.append(BadNode(problem))
                    continue
                names = await self._store.children(f"{root}/{word}")
                async for name in iterate_in_slices(names, 500):
                    patterns[ResourcePattern(resource, name, kind)] = None

        async def refresh(pattern: ResourcePattern) -> None:
            try:
                await self._refresh(pattern)
            except BadNode as error:
                invalid.append(error)

        # Known patterns are refreshed too, in case they have been deleted.
        async for pattern in iterate_in_slices(self.table, 500):
            patterns[pattern] = None
        await map_in_batches(refresh, [*patterns])
        if invalid:
            raise invalid[0]

    async def _reload(self) -> None:
        try:
            await self._load()
        except BadNode as error:  # retrying would not help
            log.error("Ignored an invalid ACL change error=%s", error)

    async def _on_notification(self, path: str, data: bytes) -> None:
        try:
            await self._apply_change(nodes.decode_change(path, data))
        except BadNode as error:
            log.error("Ignored an invalid ACL change error=%s", error)

    async def _apply_change(self, pattern: ResourcePattern) -> None:
        if await self._refresh(pattern):
            entries = self.table.entries(pattern)
            log.info("ACLs changed resource=%s entries=%d", pattern, len(entries))

    async def _refresh(self, pattern: ResourcePattern) -> bool:
        """Reload a pattern's ACLs from the store and return whether they changed.

        Reads complete in order, and nothing is awaited between a read and the table update, so
        stale data never overwrites newer data.
        """
        entries, _ = await self._read(pattern)
        if entries == self.table.entries(pattern):
            return False
        self.table.replace(pattern, entries)
        self.on_change()
        return True

    async def _read(self, pattern: ResourcePattern) -> tuple[frozenset[AclEntry], int]:
        path = nodes.pattern_path(pattern)
        try:
            data, stat = await self._store.get(path)
        except NoNode:
            return frozenset(), _ABSENT
        return nodes.decode_entries(path, data), stat.version
