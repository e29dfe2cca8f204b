"""The highest leader epochs of recently deleted topics, with one znode for each name.

Running clients remember a partition's leader epoch by the topic's name. They ignore metadata with a
lower epoch, and check their position only when the epoch rises. A recreated topic therefore starts
above the epoch of its deleted namesake.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from kavka.replication import znodes
from kavka.replication.store.base import (
    BadVersion,
    Create,
    MetadataStore,
    NodeExists,
    NoNode,
    Operation,
    SetData,
    read_stats,
)
from kavka.runtime.time_slicing import map_in_batches


def _path(topic: str) -> str:
    return f"{znodes.DELETED_EPOCHS}/{topic}"


async def read(store: MetadataStore, topics: Iterable[str]) -> dict[str, int]:
    """Return the remembered epochs of these topic names. Raises StoreError."""
    epochs: dict[str, int] = {}

    async def read_one(topic: str) -> None:
        with suppress(NoNode):
            data, _ = await store.get(_path(topic))
            epochs[topic] = int(data) if data.isdigit() else -1

    await map_in_batches(read_one, sorted(topics))
    return epochs


async def prepare_writes(store: MetadataStore, epochs: Mapping[str, int]) -> list[Operation]:
    """Return the operations that raise the remembered epochs to these. Raises StoreError."""
    stored = await read(store, epochs)
    if epochs and not stored:
        with suppress(NodeExists):
            await store.create(znodes.DELETED_EPOCHS)
    return [
        (SetData if topic in stored else Create)(_path(topic), b"%d" % epoch)
        for topic, epoch in epochs.items()
        if epoch > stored.get(topic, -1)
    ]


async def remove_oldest(store: MetadataStore, keep: int) -> None:
    """Forget all but the ``keep`` most recently deleted names. Raises StoreError."""
    try:
        topics = await store.children(znodes.DELETED_EPOCHS)
    except NoNode:
        return
    if len(topics) <= keep:
        return
    stats = await read_stats(store, [*map(_path, topics)])

    async def remove(path: str) -> None:
        with suppress(NoNode, BadVersion):  # the name has just been deleted again
            await store.delete(path, stats[path].version)

    newest_first = sorted(stats, key=lambda path: stats[path].mzxid, reverse=True)
    await map_in_batches(remove, newest_first[keep:])
