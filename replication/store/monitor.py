"""The monitor of the ZooKeeper connection, which lets reads fall back to cached data.

The metadata store queues operations while ZooKeeper is unreachable. Writes benefit from that,
because they succeed after a short outage. Read-only requests should not wait, because operators
need them most during an outage.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from kavka.protocol.errors import KafkaError
from kavka.replication.store.base import MetadataStore, SessionEvent, StoreError
from kavka.runtime.supervision import report

if TYPE_CHECKING:
    from kavka.replication.store.ensemble import EnsembleCheck


READ_SECONDS: Final = 1.0
"""The time that a read waits for ZooKeeper before it falls back to cached data."""


class StoreMonitor:
    """A monitor that tracks whether ZooKeeper is responding to this broker.

    Create it while the broker is connected to ZooKeeper.
    """

    def __init__(
        self,
        store: MetadataStore,
        read_seconds: float = READ_SECONDS,
        ensemble: "EnsembleCheck | None" = None,
    ) -> None:
        self._ensemble = ensemble
        self._store = store
        self._read_seconds = read_seconds
        self._overdue: set[asyncio.Future[Any]] = set()
        self.is_connected = True
        store.on_session_event(self._on_session)

    @property
    def is_responding(self) -> bool:
        """Whether the broker is connected to ZooKeeper, and no read has exceeded its time limit.

        The connection state alone is not enough. A frozen server keeps its connections open, and
        the client library notices the problem only after two thirds of the session timeout.
        """
        return self.is_connected and not self._overdue

    async def probe(self) -> bool:
        """Send ZooKeeper a request, and return whether it responds promptly."""
        await self.read(lambda: self._store.exists("/brokers"), lambda: None)
        return self.is_responding

    async def servers_down(self) -> list[str]:
        """Return the addresses of the ensemble's servers that are not serving."""
        return [] if self._ensemble is None else await self._ensemble.servers_down()

    async def read[T](self, fresh: Callable[[], Awaitable[T]], cached: Callable[[], T]) -> T:
        """Return the result of ``fresh()``, or of ``cached()`` if ZooKeeper is not responding.

        At the start of an outage, a call waits for ``fresh()`` up to a time limit, and leaves that
        read running. Later calls use ``cached()`` at once, until all such reads have completed.
        """
        if not self.is_responding:
            return cached()
        reading = asyncio.ensure_future(fresh())
        try:
            await asyncio.wait([reading], timeout=self._read_seconds)
        except asyncio.CancelledError:
            reading.add_done_callback(self._on_abandoned_read)
            raise
        if reading.done():
            return reading.result()
        self._overdue.add(reading)
        reading.add_done_callback(self._on_abandoned_read)
        return cached()

    def _on_abandoned_read(self, reading: "asyncio.Future[Any]") -> None:
        self._overdue.discard(reading)
        error = None if reading.cancelled() else reading.exception()
        if error is not None and not isinstance(error, StoreError | KafkaError):
            report("A read of the metadata store failed", error)

    def _on_session(self, event: SessionEvent) -> None:
        self.is_connected = event is SessionEvent.CONNECTED
