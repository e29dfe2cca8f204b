"""The check that a partition is deleted, before a transaction ends without its marker.

The metadata cache cannot tell. It also lacks a topic that is new, or has been created again, until
the controller's update arrives. A transaction may already have written to that topic.
"""

from collections.abc import Callable, Collection
from contextlib import suppress

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NoNode, StoreError
from kavka.replication.store.sync import sync
from kavka.runtime.supervision import start_logged


def find_deleted(
    store: MetadataStore,
    partitions: Collection[TopicPartition],
    done: Callable[[Collection[TopicPartition]], None],
) -> None:
    """Call ``done`` with those of the partitions that the metadata store shows to be deleted."""

    async def find() -> None:
        deleted: list[TopicPartition] = []
        with suppress(StoreError, znodes.BadNode):  # the caller asks again for the rest
            await sync(store, znodes.TOPICS)
            for topic in sorted({each.topic for each in partitions}):
                stored = await _stored_partitions(store, topic)
                named = (each for each in partitions if each.topic == topic)
                deleted += (each for each in named if each.partition not in stored)
        done(deleted)

    start_logged(find())


async def _stored_partitions(store: MetadataStore, topic: str) -> Collection[int]:
    """Return a topic's partitions, or none if it is being deleted or is gone."""
    if await store.exists(znodes.delete_topic_path(topic)) is not None:
        return ()
    path = znodes.topic_path(topic)
    try:
        data, _ = await store.get(path)
    except NoNode:
        return ()
    return znodes.decode_topic(path, data).partitions
