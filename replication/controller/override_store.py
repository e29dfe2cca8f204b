"""Dynamic config overrides of topics, groups, brokers, users, clients and IP addresses.

A change is written to the entity's znode, together with a sequential notification znode under
``/config/changes``. Every broker watches the notifications and rereads the entity. The overrides
are also cached in memory, for opening logs, serving groups, and describing configs while ZooKeeper
is unreachable.

Creating a topic sends no notification. A topic's cached overrides therefore count only for the
topic id for which they were read.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, get_args

from kavka.protocol.schema import ZERO_UUID
from kavka.replication import deleted_topics, znodes
from kavka.replication.metadata import is_same_topic
from kavka.replication.store.base import (
    ANY_VERSION,
    BadVersion,
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
    SessionExpired,
    SetData,
    Stat,
    StoreUnavailable,
    WatchEvent,
)
from kavka.replication.store.notifications import NotificationReader
from kavka.replication.store.retrying import across_sessions
from kavka.replication.store.sizes import check_child_limit
from kavka.replication.store.sync import sync
from kavka.replication.znodes import BadNode, EntityType
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.time_slicing import iterate_in_slices, map_in_batches
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.replication.store.monitor import StoreMonitor

logger = get_logger("kavka.configs")

Subscriber = Callable[[str, Mapping[str, str]], None]

_CHANGE_PREFIX: Final = "config_change_"
_ENTITIES_PER_STEP: Final = 200
_NO_OVERRIDES: Final[Mapping[str, str]] = {}
_NO_NODE: Final = -2  # the version of a znode that does not exist
_ENTITY_TYPES: Final[tuple[EntityType, ...]] = get_args(EntityType)


class ConcurrentChange(Exception):
    """An entity's overrides have changed since they were read."""


class Unreadable(dict[str, str]):
    """The empty overrides that stand in for an invalid znode."""


class OverrideStore:
    """The reader and writer of the overrides under ``/config``. Notifies subscribers of changes."""

    def __init__(
        self, store: MetadataStore, clock: Clock, monitor: "StoreMonitor | None" = None
    ) -> None:
        self._store = store
        self._monitor = monitor
        self._cache: dict[str, dict[str, Mapping[str, str]]] = {kind: {} for kind in _ENTITY_TYPES}
        self._topics = self._cache["topics"]  # the only type that also caches empty overrides
        self._topic_ids: dict[str, bytes] = {}  # for which the overrides in _topics were read
        self.groups: dict[str, Mapping[str, str]] = {}
        """The overrides by group id, for the groups that have any. Read-only for callers."""
        self.unreadable: set[str] = set()
        """The paths of the invalid znodes, except those of topics. Read-only for callers."""
        self._subscribers: dict[str, list[Subscriber]] = {}
        self._changes = NotificationReader(
            store, clock, znodes.CONFIG_CHANGES, _CHANGE_PREFIX, self._on_notification, self._reload
        )
        self._processing: asyncio.Task[None] | None = None
        # Changes wait for the first load, which would overwrite them with what it read earlier.
        self._loading = asyncio.Lock()
        self._changed_again = False
        self._closed = False
        self.first_session = 0
        """The id of the metadata store session in which ``start`` set the watch for config changes.

        A watch ends with its session, so ``resume`` must be called in every later session.
        """

    async def start(self, topic_ids: Mapping[str, bytes] | None = None) -> None:
        """Load all overrides and watch for changes.

        ``topic_ids`` has the topics that the caller has just found in the store, which
        :meth:`load_topics` then need not read again. Existing subscribers are called for every
        loaded entity. Raises StoreError.
        """
        await across_sessions(lambda: self._changes.skip_existing(self._on_change))
        self.first_session = self._store.session_id
        async with self._loading:
            await self._load()
        self._topic_ids.update(topic_ids or {})

    async def _load(self) -> None:
        loaded = await asyncio.gather(*(self.read_all(kind) for kind in _ENTITY_TYPES))
        for kind, entities in zip(_ENTITY_TYPES, loaded, strict=True):
            for name, overrides in entities.items():
                if kind == "topics":
                    self._topics[name] = overrides
                self._notify(kind, name, overrides)

    async def resume(self) -> None:
        """Watch for config changes again, after the metadata store session has been replaced.

        Also apply the changes that were made while there was no watch. Raises StoreError.
        """
        await self._process_changes()

    async def stop(self) -> None:
        """Stop processing change notifications."""
        self._closed = True
        if self._processing is not None:
            self._processing.cancel()
            await asyncio.gather(self._processing, return_exceptions=True)

    def subscribe(self, entity_type: EntityType, subscriber: Subscriber) -> None:
        """Register ``subscriber`` for config changes of all entities of type ``entity_type``.

        It is called as ``subscriber(name, overrides)`` whenever an entity's overrides change.
        """
        self._subscribers.setdefault(entity_type, []).append(subscriber)

    def cached(self, entity_type: EntityType) -> Mapping[str, Mapping[str, str]]:
        """Return the cached overrides of all entities of a type, by znode name."""
        return self._cache[entity_type]

    def topic_overrides(self, topic: str) -> Mapping[str, str]:
        """Return a topic's cached overrides, which are empty if it has none."""
        return self._topics.get(topic, _NO_OVERRIDES)

    def is_topic_cached(self, topic: str, topic_id: bytes = ZERO_UUID) -> bool:
        """Return whether a topic's overrides are cached. Those of hosted topics always are."""
        return topic in self._topic_ids and is_same_topic(topic_id, self._topic_ids[topic])

    async def load_remote_topic(self, topic: str, current_id: Callable[[], bytes | None]) -> None:
        """Read and cache the overrides of a topic that other brokers host. Raises StoreError.

        ``current_id`` returns the topic's id in the metadata cache. That can lag behind the
        controller's requests, so nothing that :meth:`load_topics` has cached is replaced.
        """
        topic_id = current_id()
        if topic_id is None or topic in self._topic_ids:
            return
        await self._catch_up()
        overrides = await self._read("topics", topic)
        if current_id() == topic_id and topic not in self._topic_ids:
            self._topic_ids[topic] = topic_id
            self._topics[topic] = overrides

    async def load_topics(self, topic_ids: Mapping[str, bytes]) -> None:
        """Read and cache the overrides of these topics, unless they were read for the same id.

        The broker calls this before opening the topics' logs. Raises StoreError.
        """
        names = [
            name
            for name, topic_id in topic_ids.items()
            if topic_id == ZERO_UUID or topic_id != self._topic_ids.get(name)
        ]

        async def load(name: str) -> None:
            # Cached at once, because waiting for the other topics could overwrite a newer change.
            overrides = await self._read("topics", name)
            self._topic_ids[name] = topic_ids[name]
            self._topics.setdefault(name, overrides)  # the first overrides are no change
            self._apply("topics", name, overrides)

        if names:
            await self._catch_up()
        await map_in_batches(load, names)

    async def _catch_up(self) -> None:
        """Wait until reads show the writes of the controller, which may use another server."""
        if self._monitor is not None:
            await sync(self._store, znodes.TOPICS)

    def forget_topic(self, topic: str, topic_id: bytes) -> None:
        """Drop the cached overrides of a deleted topic, unless they are already its successor's."""
        if is_same_topic(topic_id, self._topic_ids.get(topic, ZERO_UUID)):
            self._topics.pop(topic, None)
            self._topic_ids.pop(topic, None)

    async def read(self, entity_type: EntityType, name: str) -> dict[str, str]:
        """Read an entity's overrides from the store; empty if it has none. Raises StoreError."""
        return await self._read(entity_type, name)

    async def read_versioned(
        self, entity_type: EntityType, name: str
    ) -> tuple[dict[str, str], int]:
        """Read an entity's overrides, and their version for :meth:`alter`. Raises StoreError."""
        if entity_type == "topics":
            await self._catch_up()  # a deleted topic's znode may have its successor's version
        overrides, stat = await self._read_node(entity_type, name)
        return overrides, stat.version if stat else _NO_NODE

    async def read_all(self, entity_type: EntityType) -> dict[str, dict[str, str]]:
        """Read the overrides of all entities of a type, keyed by znode name.

        The key for a user and client pair is ``user/clients/client``. Raises StoreError.
        """
        found: dict[str, dict[str, str]] = {}
        parents = []
        names = await self._children(f"{znodes.CONFIG}/{entity_type}")
        async for name, overrides, children in self._read_nodes(entity_type, names):
            found[name] = overrides
            if children and entity_type == "users":
                parents.append(name)
        pairs = [*chain.from_iterable(await map_in_batches(self._pairs_of, parents))]
        async for pair, overrides, _ in self._read_nodes(entity_type, pairs):
            found[pair] = overrides
        return found

    async def _pairs_of(self, user: str) -> list[str]:
        clients = await self._children(f"{znodes.CONFIG}/users/{user}/clients")
        return [f"{user}/clients/{client}" for client in clients]

    async def _read_nodes(
        self, entity_type: EntityType, names: list[str]
    ) -> AsyncIterator[tuple[str, dict[str, str], int]]:
        """Yield each entity's name, its overrides and the number of children of its znode."""
        for start in range(0, len(names), _ENTITIES_PER_STEP):
            batch = names[start : start + _ENTITIES_PER_STEP]
            read = await asyncio.gather(*(self._read_node(entity_type, name) for name in batch))
            for name, (overrides, stat) in zip(batch, read, strict=True):
                yield name, overrides, stat.num_children if stat else 0

    async def describe(self, entity_type: EntityType, name: str) -> Mapping[str, str]:
        """Return an entity's overrides, from the cache if ZooKeeper is unreachable.

        The result may be outdated, so do not use it to compute a change; use :meth:`read` for that.
        The overrides of a new topic are cached only by the brokers that host it. On other brokers,
        this method raises StoreUnavailable for such a topic while ZooKeeper is disconnected.
        """

        async def fresh() -> Mapping[str, str]:
            return await self._read(entity_type, name)

        if self._monitor is None:
            return await fresh()
        if entity_type == "topics" and not self.is_topic_cached(name):
            if not self._monitor.is_connected:
                raise StoreUnavailable("ZooKeeper is unreachable")
            return await fresh()
        return await self._monitor.read(
            fresh, lambda: self._cache[entity_type].get(name, _NO_OVERRIDES)
        )

    async def describe_all(self, entity_type: EntityType) -> Mapping[str, Mapping[str, str]]:
        """Return all overrides of an entity type, from the cache if ZooKeeper is unreachable."""

        async def fresh() -> Mapping[str, Mapping[str, str]]:
            return await self.read_all(entity_type)

        if self._monitor is None:
            return await fresh()
        return await self._monitor.read(fresh, lambda: dict(self._cache[entity_type]))

    async def _children(self, path: str) -> list[str]:
        try:
            return await self._store.children(path)
        except NoNode:
            return []

    async def _read(self, entity_type: EntityType, name: str) -> dict[str, str]:
        return (await self._read_node(entity_type, name))[0]

    async def _read_node(
        self, entity_type: EntityType, name: str
    ) -> tuple[dict[str, str], Stat | None]:
        """Return an entity's overrides, and the status of its znode if that exists."""
        path = znodes.config_path(entity_type, name)
        try:
            data, stat = await self._store.get(path)
        except NoNode as absence:
            without_frames(absence)  # clients can ask for any name
            return {}, None
        try:
            return znodes.decode_config(path, data), stat
        except BadNode as error:
            logger.error(
                "Ignored invalid config overrides entity=%s/%s error=%s", entity_type, name, error
            )
            return Unreadable(), stat

    async def alter(
        self,
        entity_type: EntityType,
        name: str,
        overrides: Mapping[str, str],
        version: int = ANY_VERSION,
        topic_id: bytes = ZERO_UUID,
    ) -> None:
        """Replace an entity's config overrides, and notify all brokers.

        The caller must validate the values. Subscribers on this broker are called before this
        method returns. Raises StoreError, and ConcurrentChange if ``version`` is outdated.
        Raises TopicDeleted if the entity is the topic with ``topic_id``, and that is gone.
        """
        await self._write(entity_type, name, overrides, version, topic_id)
        self._apply(entity_type, name, dict(overrides))

    async def update(
        self, entity_type: EntityType, name: str, change: Callable[[dict[str, str]], None]
    ) -> None:
        """Read, modify and write an entity's config overrides, then notify all brokers.

        The function ``change`` receives the stored overrides and modifies them in place. It is
        called again after a version conflict, and any exception that it raises propagates.

        Use this method instead of :meth:`alter` when several writers share an entity. For example,
        a user's quotas and credentials are stored together. Raises StoreError.
        """
        path = znodes.config_path(entity_type, name)
        while True:
            try:  # unlike read_versioned, this refuses an invalid znode, which it would overwrite
                data, stat = await self._store.get(path)
                overrides, version = znodes.decode_config(path, data), stat.version
            except NoNode:
                overrides, version = {}, _NO_NODE
            change(overrides)
            with contextlib.suppress(ConcurrentChange):
                await self.alter(entity_type, name, overrides, version)
                return

    async def _write(
        self,
        entity_type: EntityType,
        name: str,
        overrides: Mapping[str, str],
        version: int,
        topic_id: bytes,
    ) -> None:
        """Write an entity's overrides, and the notification that tells all brokers to reread them.

        The entity's znode must have the expected ``version``. Raises ConcurrentChange if it does
        not, and StoreError.
        """
        path = znodes.config_path(entity_type, name)
        body = znodes.encode_config(overrides)
        notification = Create(
            f"{znodes.CONFIG_CHANGES}/{_CHANGE_PREFIX}",
            znodes.encode_config_change(entity_type, name),
            sequence=True,
        )

        async def commit(write: Operation) -> None:
            operations = [write, notification]
            if topic_id == ZERO_UUID:
                await self._store.multi(operations)
            else:
                await deleted_topics.multi_on_topic(self._store, name, topic_id, operations)

        # No other event removes a group's znode, so it goes with the last override.
        is_removal = entity_type == "groups" and not overrides
        while True:
            if version != _NO_NODE:
                write = Delete(path, version) if is_removal else SetData(path, body, version)
                try:
                    await commit(write)
                    return
                except MultiFailed as failure:
                    if failure.index != 0 or not isinstance(failure.error, BadVersion | NoNode):
                        raise failure.error from None
                    if version != ANY_VERSION:
                        raise ConcurrentChange from None
            if is_removal:
                return
            await check_child_limit(self._store, path)
            try:
                await commit(Create(path, body))
                return
            except MultiFailed as failure:
                if failure.index != 0:
                    raise failure.error from None
                if isinstance(failure.error, NoNode):
                    await self._make_parents(path)
                elif not isinstance(failure.error, NodeExists):
                    raise failure.error from None
                elif version != ANY_VERSION:
                    raise ConcurrentChange from None

    async def _make_parents(self, path: str) -> None:
        """Create the missing parent znodes of ``path``, with empty bodies as Kafka does.

        This is needed for the config of a user and client pair, ``users/<user>/clients/<client>``.
        """
        parts = path.split("/")
        for end in range(3, len(parts)):
            parent = "/".join(parts[:end])
            await check_child_limit(self._store, parent)
            with contextlib.suppress(NodeExists):
                await self._store.create(parent, b"")

    # -- changes ------------------------------------------------------------------------------

    def _on_change(self, event: WatchEvent) -> None:
        if self._closed:
            return
        if self._processing is not None and not self._processing.done():
            self._changed_again = True
            return
        self._processing = start_restarting(self._process)

    async def _process(self) -> None:
        try:
            while True:
                self._changed_again = False
                await self._process_changes()
                if not self._changed_again:
                    return
        except SessionExpired:
            return  # resume() reads the changes in the next session

    async def _process_changes(self) -> None:
        async with self._loading:
            await self._changes.read(self._on_change)

    async def _on_notification(self, path: str, data: bytes) -> None:
        try:
            entity_type, entity = znodes.decode_config_change(path, data)
        except BadNode as error:
            logger.error("Ignored an invalid config change notification error=%s", error)
        else:
            await self._reread(entity_type, entity)

    async def _reload(self) -> None:
        """Apply every difference between the store and the cache."""
        for kind in _ENTITY_TYPES:
            stored, cached = await self.read_all(kind), self._cache[kind]
            # A topic without a znode is being deleted, and must not get the default retention.
            names = stored if kind == "topics" else {**cached, **stored}
            changed = [
                name
                async for name in iterate_in_slices(names, _ENTITIES_PER_STEP)
                if not _are_same(stored.get(name, _NO_OVERRIDES), cached.get(name, _NO_OVERRIDES))
            ]
            # ``stored`` may be outdated by now.
            await map_in_batches(partial(self._reread, kind), changed)

    async def _reread(self, entity_type: str, name: str) -> None:
        for known in _ENTITY_TYPES:
            if known == entity_type:
                self._apply(known, name, await self._read(known, name))
                return
        logger.error(
            "Ignored a config change for an unknown entity type entity=%s/%s",
            entity_type,
            name,
        )

    def _apply(self, entity_type: EntityType, name: str, overrides: dict[str, str]) -> None:
        if entity_type == "topics":
            known = self._topics.get(name)
            if known is not None and _are_same(known, overrides):
                return  # the notification of this broker's own change
            if known is None and not overrides:
                return  # the topic has been deleted since
            self._topics[name] = overrides
        logger.info(
            "Configuration changed entity=%s/%s overrides=%s",
            entity_type,
            name,
            sorted(overrides),
        )
        self._notify(entity_type, name, overrides)

    def _notify(self, entity_type: EntityType, name: str, overrides: Mapping[str, str]) -> None:
        path = znodes.config_path(entity_type, name)
        if isinstance(overrides, Unreadable) and entity_type != "topics":
            self.unreadable.add(path)
        else:
            self.unreadable.discard(path)
        if overrides:
            self._cache[entity_type][name] = overrides
        elif entity_type != "topics":
            self._cache[entity_type].pop(name, None)
        if entity_type == "groups":
            if overrides:
                self.groups[znodes.group_id_of(name)] = overrides
            else:
                self.groups.pop(znodes.group_id_of(name), None)
        for subscriber in self._subscribers.get(entity_type, ()):
            subscriber(name, overrides)


def _are_same(first: Mapping[str, str], second: Mapping[str, str]) -> bool:
    return first == second and isinstance(first, Unreadable) == isinstance(second, Unreadable)
