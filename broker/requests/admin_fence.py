"""The fence that keeps admin writes from acting on an outdated view of the cluster.

While a broker is paused or cut off, its clients give up and repeat their requests elsewhere. The
abandoned requests arrive when it returns, and could delete a recreated topic or revive a deleted
user. A client's close can arrive later still, so the age of the connection decides.

A broker's ZooKeeper server can also lag behind its ensemble. It may then show a registration that
has ended, or make a write look needless. Each request therefore syncs once before its first read.
A sync is a transaction, so a request that never gets that far, such as a denied one, causes none.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from kavka.broker.requests.forwarded import AdminClientConnection
from kavka.broker.requests.request import Disconnect
from kavka.protocol.messages.k58_envelope import NO_BROKER_EPOCH
from kavka.replication import znodes
from kavka.replication.controller.operations import precondition
from kavka.replication.store.base import StoreError, read_stats
from kavka.replication.store.sync import sync

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.replication.store.base import MetadataStore
    from kavka.runtime.clock import Clock


_REASON: Final = "the broker has lost its registration since the connection was opened"


class StaleConnection(Disconnect):
    """An admin write has arrived on a connection that belongs to an earlier registration."""


class AdminFence:
    """The judge of the admin writes to one broker of a cluster. Owned by the event loop."""

    def __init__(self, node_id: int, store: "MetadataStore", clock: "Clock") -> None:
        self.broker_epoch = NO_BROKER_EPOCH
        self._node_id = node_id
        self._store = store
        self._clock = clock
        self._rejoined_at = -math.inf

    def note_registration(self, broker_epoch: int) -> None:
        """Fence the open connections, unless the broker is starting: it listens first."""
        if self.broker_epoch != NO_BROKER_EPOCH:
            self._rejoined_at = self._clock.monotonic()
        self.broker_epoch = broker_epoch

    async def lift(self) -> bool:
        """Admit the open connections again, as a test cluster does between tests.

        Return False instead if the broker has yet to register again, which would fence them.
        """
        if not await self._are_registered({self._node_id: self.broker_epoch}):
            return False
        self._rejoined_at = -math.inf
        return True

    def check_age(self, connected_at: float) -> None:
        """Raise StaleConnection if a connection is older than the latest registration."""
        if connected_at < self._rejoined_at:
            raise StaleConnection(_REASON)

    async def check_before_forwarding(self, connection: "Connection") -> None:
        """Raise StaleConnection if this broker's ZooKeeper server shows that it was replaced.

        This does not sync, because the controller may still deny the request. The controller checks
        the registration again after its own sync, unless it runs 0.11.0 or older.
        """
        if not await self._is_current(connection):
            raise StaleConnection(_REASON)

    async def guard[T](
        self, connection: "Connection", handle: Callable[[], Coroutine[Any, Any, T]]
    ) -> T:
        """Run a handler, which may use the store only after a sync, and if the registration stands.

        A broker that resumes reads its sockets before it learns that it was replaced. If another
        broker has forwarded the request, its registration must stand too.
        """
        is_current: asyncio.Future[bool] | None = None
        has_ended = False

        async def confirm() -> None:
            nonlocal is_current
            if has_ended:  # the caller is background work that outlives the handler
                return
            if is_current is None:
                is_current = asyncio.ensure_future(self._sync_and_check(connection))
            if not await asyncio.shield(is_current):
                raise StaleConnection(_REASON)

        token = precondition.set(confirm)
        try:
            return await handle()
        finally:
            precondition.reset(token)
            has_ended = True
            if is_current is not None:
                is_current.cancel()

    async def _sync_and_check(self, connection: "Connection") -> bool:
        try:
            # Both share a round trip, because the store keeps their order.
            _, is_current = await asyncio.gather(
                sync(self._store, znodes.BROKER_IDS), self._is_current(connection)
            )
        except StoreError:  # the session has ended
            return False
        return is_current

    async def _is_current(self, connection: "Connection") -> bool:
        epochs = {**_forwarder_of(connection), self._node_id: self.broker_epoch}
        return await self._are_registered(epochs) and connection.since >= self._rejoined_at

    async def _are_registered(self, epochs: dict[int, int]) -> bool:
        expected = {znodes.broker_path(broker_id): epoch for broker_id, epoch in epochs.items()}
        try:
            stats = await read_stats(self._store, [*expected])
        except StoreError:  # the session has ended
            return False
        stored = {path: stat.czxid for path, stat in stats.items()}
        return stored == expected


def _forwarder_of(connection: object) -> dict[int, int]:
    """Return the epoch of the broker that has forwarded a request, by its id, if it is known."""
    if isinstance(connection, AdminClientConnection) and connection.broker_epoch != NO_BROKER_EPOCH:
        return {connection.broker_id: connection.broker_epoch}
    return {}
