"""A copy of each context's highest schema id in the metadata store.

A Kafka client can delete the topic ``_schemas`` or its records. Existing records still carry the
lost ids, and would be decoded wrongly if other schemas got those ids.

Ids are saved after they are written to the topic, so that they have no gaps and schemas can be
registered while ZooKeeper is down. The copy then catches up when ZooKeeper is back.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

from kavka.client.connection import RequestSender
from kavka.management.store import Store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30003_write_management_data import NEW
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.wire_client import BrokerUnavailable

log = get_logger("kavka.management")

_NAME: Final = "highest"
_CONTEXTS_MAX: Final = 500  # keeps the entry within its size limit
_OTHER_CONTEXTS: Final = ""  # the key that all further contexts share
_WAIT_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 1.0


class _Stored(msgspec.Struct):
    ids: dict[str, int]  # by context


class HighestIds:
    """The highest schema ids that the cluster has ever had. They never decrease."""

    def __init__(self, brokers: RequestSender) -> None:
        self._store = Store(brokers, "schema-ids", _Stored)
        self._known: dict[str, int] = {}
        self._saving: asyncio.Task[None] | None = None

    def of(self, context: str) -> int:
        return self._known.get(context, self._known.get(_OTHER_CONTEXTS, 0))

    async def load(self) -> None:
        """Learn the ids that other brokers have saved, if the metadata store can be read."""
        with suppress(KafkaError, BrokerUnavailable):
            await self._read()

    def note(self, ids: Mapping[str, int]) -> None:
        """Start saving the highest ids that are in the topic, by context."""
        if any(highest > self.of(context) for context, highest in ids.items()):
            self._known = _merged(self._known, ids)
            if self._saving is None or self._saving.done():
                self._saving = start_restarting(self._save)

    async def wait_until_saved(self) -> None:
        """Wait briefly for the noted ids to be saved, unless ZooKeeper is known to be down."""
        if self._saving is not None and self._store.is_writable:
            await asyncio.wait([self._saving], timeout=_WAIT_SECONDS)

    async def _read(self) -> tuple[dict[str, int], int]:
        stored, version = await self._store.get_with_version(_NAME) or (_Stored({}), NEW)
        self._known = _merged(stored.ids, self._known)
        return stored.ids, version

    async def _save(self) -> None:
        while True:
            try:
                stored, version = await self._read()
                if stored == self._known:
                    return
                if self._store.is_writable:
                    await self._store.put(_NAME, _Stored(self._known), version)
                    continue  # more ids may have been noted in the meantime
            except (KafkaError, BrokerUnavailable) as error:
                if isinstance(error, KafkaError) and error.code is ErrorCode.INVALID_UPDATE_VERSION:
                    continue
                log.debug("Failed to save the highest schema ids: %s", error)
            await asyncio.sleep(_RETRY_SECONDS)  # until the metadata store accepts writes again


def _merged(first: Mapping[str, int], second: Mapping[str, int]) -> dict[str, int]:
    merged = dict(first)
    for context, highest in second.items():
        key = context if context in merged or len(merged) < _CONTEXTS_MAX else _OTHER_CONTEXTS
        merged[key] = max(merged.get(key, 0), highest)
    return merged
