"""The lookup of whether a topic has synchronous flush, for the coordinators."""

from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from kavka.protocol.topics import INTERNAL_TOPICS, TopicPartition
from kavka.replication.store.base import StoreError

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.override_store import OverrideStore
    from kavka.replication.metadata import MetadataCache
    from kavka.storage.fs import FileSystem

type AnySynced = Callable[[Iterable[TopicPartition]], bool]
"""A function that returns whether any of the partitions may have synchronous flush."""


def none_synced(partitions: Iterable[TopicPartition]) -> bool:
    """Return False, for a coordinator that knows no topic configs."""
    return False


class SyncedTopics:
    """The topics with ``flush.messages=1``, including those without a replica on this broker.

    ``spawn`` runs a coroutine in the background.
    """

    def __init__(
        self,
        config: "BrokerConfig",
        disk: "FileSystem",
        overrides: "OverrideStore",
        metadata: "MetadataCache",
        spawn: Callable[[Coroutine[Any, Any, None]], None],
    ) -> None:
        self._config = config
        self._disk = disk
        self._overrides = overrides
        self._metadata = metadata
        self._spawn = spawn
        self._loading: set[str] = set()

    def any_synced(self, partitions: Iterable[TopicPartition]) -> bool:
        """Return whether any of the partitions syncs, or has a config that is still being read."""
        if not self._disk.is_persistent:
            return False
        topics = dict.fromkeys(partition.topic for partition in partitions)
        results = [self._is_synced(topic) for topic in topics]  # begins all reads at once
        return any(results)

    def _is_synced(self, topic: str) -> bool:
        topic_id = self._metadata.topic_id(topic)
        if topic_id is None or topic in INTERNAL_TOPICS:
            return False
        if not self._overrides.is_topic_cached(topic, topic_id):
            self._start_loading(topic)
            return True
        override = self._overrides.topic_overrides(topic).get("flush.messages")
        if override is not None:
            with suppress(ValueError):  # the topic's logs ignore an invalid config too
                return int(override) <= 1
        return self._config.get_int("log.flush.interval.messages") <= 1

    def _start_loading(self, topic: str) -> None:
        if topic not in self._loading:
            self._loading.add(topic)
            self._spawn(self._load(topic))

    async def _load(self, topic: str) -> None:
        with suppress(StoreError):  # the next lookup tries again
            await self._overrides.load_remote_topic(topic, partial(self._metadata.topic_id, topic))
        self._loading.remove(topic)
