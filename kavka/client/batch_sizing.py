"""The amount of records that a producer writes at once, which grows during a bulk load.

A producer waits for one write before it starts the next, so that it can stop at a failed record. On
a long link, its rate therefore depends on the size of a write, which can have a batch for each of
several partitions.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from kavka.client.connection import ClusterClient
from kavka.client.partitioner import STICKY_BYTES
from kavka.client.pipelining import Window
from kavka.client.topic_writer import TopicWriter
from kavka.protocol.errors import KafkaError
from kavka.wire_client import BrokerUnavailable

_WRITE_BYTES_MAX: Final = 4 << 20
# A quota lets ten seconds' worth of bytes pass before it throttles. After a write of twice as many,
# the pause is still shorter than the request timeout.
_SHARE_OF_WRITTEN: Final = 2
_DISTANT_SECONDS: Final = 0.02  # for the fastest write
_CYCLE_MAX: Final = 16  # bounds the round trips that an even spread adds, to about 20
_REQUEST_LIMIT: Final = "socket.request.max.bytes"
_LOOKUP_SECONDS: Final = 3.0


class WriteSizer:
    """The size limit for the next write."""

    def __init__(
        self, cluster: ClusterClient, writer: TopicWriter, safe_bytes: int, wanted_bytes: int
    ) -> None:
        """Create a sizer that grows up to ``safe_bytes``, or ``wanted_bytes`` if brokers allow."""
        self._cluster = cluster
        self._writer = writer
        self._safe = safe_bytes
        self._wanted = min(wanted_bytes, _WRITE_BYTES_MAX)
        self._now = asyncio.get_running_loop().time
        self._written = 0
        self._fastest = math.inf
        self._lookup: asyncio.Task[Window] | None = None
        self.limit = min(safe_bytes, STICKY_BYTES)

    @property
    def next_limit_max(self) -> int:
        """An estimate of the highest limit that can follow the current one."""
        return min((1 + _SHARE_OF_WRITTEN) * self.limit, max(self._safe, self._wanted))

    async def measure(self, write: Callable[[], Awaitable[None]], size: int) -> None:
        """Call ``write``, which writes ``size`` bytes, and adapt the limit to how it went."""
        is_bulk = size >= self.limit // 2
        if is_bulk and self._lookup is None:  # it shares the write's round trips
            self._lookup = asyncio.create_task(self._new_window())
        started = self._now()
        await write()
        elapsed = max(self._now(), self._writer.throttled_until) - started
        self._written += size
        if is_bulk and self._lookup is not None:
            window = await self._lookup
            window.adapt(elapsed)
            self._fastest = min(self._fastest, elapsed)
            earned = max(self._earned_bytes(), self.limit)
            window.size = min(window.size, earned, self._writer.request_capacity)
            self.limit = window.size
        if self._writer.has_split:
            self.limit = min(self.limit, self._safe)

    def _earned_bytes(self) -> int:
        """Return how large a write may be, given what has been written."""
        earned = _SHARE_OF_WRITTEN * self._written
        if self._fastest >= _DISTANT_SECONDS:
            return earned
        # Round trips are cheap here, so a small load can reach all partitions.
        share = earned // min(self._writer.writes_per_cycle, _CYCLE_MAX)
        return max(share, min(earned, self._safe))  # unless the user has asked for large batches

    async def _new_window(self) -> Window:
        return Window(self.limit, await self._largest())

    async def _largest(self) -> int:
        """Return the size that fits into a request to each broker, or else the safe one.

        A batch that is too large for its topic is rejected and split, but a request that is too
        large only closes the connection.
        """
        from kavka.client.admin.configs import ConfigResource, describe_configs

        if self._wanted <= self._safe:
            return self._safe
        found = {}
        with suppress(KafkaError, BrokerUnavailable, TimeoutError):
            async with asyncio.timeout(_LOOKUP_SECONDS):
                brokers = map(str, await self._cluster.brokers())
                found = await describe_configs(
                    self._cluster, ConfigResource.BROKER, brokers, only=[_REQUEST_LIMIT]
                )
        if not found:
            return self._safe
        largest = self._wanted
        for settings in found.values():
            if isinstance(settings, KafkaError):
                return self._safe
            for each in settings:
                if each.name == _REQUEST_LIMIT and each.value:
                    largest = min(largest, int(each.value) // 2)
        return max(largest, self._safe)
