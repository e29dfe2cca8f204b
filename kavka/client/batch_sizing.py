"""The size of a producer's batches, which grows during a bulk load.

A producer sends one batch per round trip, so that nothing is written after a failed record. On a
long link, its rate therefore depends on the size of that batch.
"""

import asyncio
from contextlib import suppress
from typing import Final

from kavka.client.connection import ClusterClient
from kavka.client.pipelining import Window
from kavka.protocol.errors import KafkaError
from kavka.wire_client import BrokerUnavailable

_BULK_BYTES: Final = 512 << 10  # by then, a narrow link or a low quota has slowed the requests
_GROWN_BYTES_MAX: Final = 900_000  # below the default max.message.bytes, since sizes are estimates
_REQUEST_LIMIT: Final = "socket.request.max.bytes"
_LOOKUP_SECONDS: Final = 3.0


class BatchSizer:
    """The size limit for the next batch."""

    def __init__(self, cluster: ClusterClient, initial: int, grows: bool) -> None:
        self._cluster = cluster
        self._initial = initial
        self._grows = grows
        self._sent = 0
        self._window: Window | None = None
        self.limit = initial

    async def observe(self, size: int, elapsed: float) -> None:
        """Adapt the limit after writing a batch of ``size`` bytes took ``elapsed`` seconds."""
        if not self._grows or size < self.limit // 2:
            return
        self._sent += size
        if self._sent < _BULK_BYTES:
            return
        if self._window is None:
            self._window = Window(self._initial, max(self._initial, await self._largest()))
        self._window.adapt(elapsed)
        self.limit = self._window.size

    def stop_growing(self) -> None:
        """Return to the initial limit for good, because a batch was too large."""
        self._grows = False
        self.limit = self._initial

    async def _largest(self) -> int:
        """Return the size that fits into a request to each broker, or else the initial one.

        A batch that is too large for its topic is rejected and split, but a request that is too
        large only closes the connection.
        """
        from kavka.client.admin.configs import ConfigResource, describe_configs

        found = {}
        with suppress(KafkaError, BrokerUnavailable, TimeoutError):
            async with asyncio.timeout(_LOOKUP_SECONDS):
                brokers = map(str, await self._cluster.brokers())
                found = await describe_configs(
                    self._cluster, ConfigResource.BROKER, brokers, only=[_REQUEST_LIMIT]
                )
        if not found:
            return self._initial
        largest = _GROWN_BYTES_MAX
        for settings in found.values():
            if isinstance(settings, KafkaError):
                return self._initial
            for each in settings:
                if each.name == _REQUEST_LIMIT and each.value:
                    largest = min(largest, int(each.value) // 2)
        return largest
