"""The replicas whose oldest segments were deleted by hand, which the controller elects last.

Each is a znode named ``<broker>:<first offset>:<topic>:<partition>``. Its broker writes it before
registering, and removes it once retention has caught up. Older controllers ignore it.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.replication.store.base import MetadataStore, NodeExists, NoNode, StoreError
from kavka.replication.znodes import LOST_HEADS
from kavka.runtime.time_slicing import map_in_batches
from kavka.storage.loading.lost_head import accepted_head
from kavka.storage.log.log import Log

_CHECK_SECONDS: Final = 5.0
_LISTED_MAX: Final = 1000  # per broker, because one response must list them all


def parse_lost_heads(names: Iterable[str]) -> dict[tuple[int, TopicPartition], int]:
    """Return the first offset of each replica that these znodes name."""
    found = {}
    for name in names:
        with suppress(ValueError):
            broker, first, topic, index = name.split(":")
            found[int(broker), TopicPartition(topic, int(index))] = int(first)
    return found


class LostHeads:
    """The writer of one broker's znodes."""

    def __init__(self, store: MetadataStore, broker_id: int, logs: Iterable[Log]) -> None:
        self._store = store
        self._prefix = f"{broker_id}:"
        self._logs = logs
        self._stored: set[str] | None = None

    async def watch(self) -> None:
        """Keep the znodes current."""
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            await self.publish()

    async def publish(self) -> None:
        """Update the znodes. After a failure, the next call tries again."""
        heads = ((each.topic_partition, accepted_head(each)) for each in self._logs)
        names = (
            f"{self._prefix}{head.stop}:{topic}:{index}" for (topic, index), head in heads if head
        )
        if (wanted := set(islice(names, _LISTED_MAX))) == self._stored:
            return
        self._stored, stored = None, set()
        with suppress(StoreError):
            with suppress(NoNode):
                listed = await self._store.children(LOST_HEADS)
                stored = {each for each in listed if each.startswith(self._prefix)}
            if wanted:
                with suppress(NodeExists):
                    await self._store.create(LOST_HEADS)
            new = [f"{LOST_HEADS}/{name}" for name in sorted(wanted - stored)]
            outdated = [f"{LOST_HEADS}/{name}" for name in sorted(stored - wanted)]
            await map_in_batches(self._store.create, new)
            await map_in_batches(self._store.delete, outdated)
            self._stored = wanted
