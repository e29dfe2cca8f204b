"""The ids of recently deleted topics, with one znode each.

They tell a broker that has missed a deletion which of its state is void. An id that is merely
unknown proves nothing, because a topic can get a new id when lost metadata is rebuilt. Conversely,
a recovery can bring a listed id back, so a topic that exists always overrides the list.
"""

from collections.abc import Sequence
from contextlib import suppress

from kavka.replication import znodes
from kavka.replication.metadata import is_same_topic
from kavka.replication.store.base import (
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
)
from kavka.runtime.time_slicing import map_in_batches


class TopicDeleted(NoNode):
    """The topic that a write was meant for has been deleted. Another may have its name."""


async def read_ids(store: MetadataStore) -> set[bytes]:
    """Return the listed ids. Create the list if an operator has removed it. Raises StoreError."""
    try:
        names = await store.children(znodes.DELETED_TOPICS)
    except NoNode:
        with suppress(NodeExists):  # another broker was faster
            await store.create(znodes.DELETED_TOPICS)
        return set()
    ids = set()
    for name in names:
        with suppress(ValueError):  # a foreign znode names no topic
            ids.add(znodes.decode_uuid(name))
    return ids


def add_id(topic_id: bytes) -> Operation:
    """Return the operation that lists an id."""
    return Create(znodes.deleted_topic_path(topic_id))


def require_unlisted(topic_id: bytes) -> list[Operation]:
    """Return the operations that change nothing, but fail their transaction if an id is listed."""
    # ZooKeeper has no other way to make a transaction depend on the absence of a znode.
    return [add_id(topic_id), Delete(znodes.deleted_topic_path(topic_id))]


async def write_to_topic(
    store: MetadataStore, name: str, topic_id: bytes, operations: Sequence[Operation]
) -> None:
    """Work like :func:`multi_on_topic`, but raise the failed operation's own error."""
    try:
        await multi_on_topic(store, name, topic_id, operations)
    except MultiFailed as failure:
        raise failure.error from None


async def multi_on_topic(
    store: MetadataStore, name: str, topic_id: bytes, operations: Sequence[Operation]
) -> None:
    """Change a topic's znodes in one transaction, unless that topic has been deleted.

    A version check is not enough: a new topic of the same name has the same paths, and its versions
    start at zero again. Raises TopicDeleted, or the errors of ``store.multi``.
    """
    check = require_unlisted(topic_id)
    try:
        await store.multi([*check, *operations])
        return
    except MultiFailed as failure:
        if failure.index >= len(check):
            raise MultiFailed(failure.index - len(check), failure.error) from None
    if not await _is_in_use(store, name, topic_id):
        raise TopicDeleted(znodes.topic_path(name))
    await store.multi(operations)


async def _is_in_use(store: MetadataStore, name: str, topic_id: bytes) -> bool:
    # A deletion lists the id before it removes the topic's znode, which goes with the marker.
    if await store.exists(znodes.delete_topic_path(name)) is not None:
        return False
    path = znodes.topic_path(name)
    try:
        data, _ = await store.get(path)
    except NoNode:
        return False
    return is_same_topic(topic_id, znodes.decode_topic(path, data).topic_id)


async def remove_oldest(store: MetadataStore, ids: set[bytes], keep: int) -> None:
    """Remove all but the newest ``keep`` ids from the store and from ``ids``. Raises StoreError."""

    async def with_zxid(topic_id: bytes) -> tuple[int, bytes]:
        stat = await store.exists(znodes.deleted_topic_path(topic_id))
        return stat.czxid if stat else 0, topic_id

    async def remove(topic_id: bytes) -> None:
        with suppress(NoNode):  # resent after a lost response
            await store.delete(znodes.deleted_topic_path(topic_id))
        ids.discard(topic_id)

    newest_first = sorted(await map_in_batches(with_zxid, sorted(ids)), reverse=True)
    await map_in_batches(remove, [topic_id for _, topic_id in newest_first[keep:]])
