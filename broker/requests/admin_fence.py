"""The fence against admin writes that were sent before this broker lost its registration.

While a broker is paused or cut off, its clients give up and repeat their requests elsewhere. The
abandoned requests arrive when it returns, and could delete a recreated topic or revive a deleted
user. A client's close can arrive later still, so the age of the connection decides.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kavka.broker.requests.request import Disconnect
from kavka.replication import znodes
from kavka.replication.controller.operations import precondition
from kavka.replication.store.base import StoreError

if TYPE_CHECKING:
    from kavka.replication.store.base import MetadataStore
    from kavka.runtime.clock import Clock

T = TypeVar("T")

_REASON: Final = "the broker has lost its registration since the connection was opened"


class StaleConnection(Disconnect):
    """An admin write has arrived on a connection that belongs to an earlier registration."""


class AdminFence:
    """The judge of the admin writes to one broker of a cluster. Owned by the event loop."""

    def __init__(self, node_id: int, store: "MetadataStore", clock: "Clock") -> None:
        self._path = znodes.broker_path(node_id)
        self._store = store
        self._clock = clock
        self._broker_epoch: int | None = None
        self._rejoined_at = -math.inf

    def note_registration(self, broker_epoch: int) -> None:
        """Fence the open connections, unless the broker is starting: it listens first."""
        if self._broker_epoch is not None:
            self._rejoined_at = self._clock.monotonic()
        self._broker_epoch = broker_epoch

    def check_age(self, connected_at: float) -> None:
        """Raise StaleConnection if a connection is older than the latest registration."""
        if connected_at < self._rejoined_at:
            raise StaleConnection(_REASON)

    async def guard(self, connected_at: float, handle: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a handler, which may store or forward its request only if the registration stands.

        A broker that resumes reads its sockets before it learns that it was replaced.
        """
        is_current = asyncio.ensure_future(self._is_current(connected_at))

        async def confirm() -> None:
            if is_current.cancelled():  # the caller is background work that outlives the handler
                return
            if not await asyncio.shield(is_current):
                raise StaleConnection(_REASON)

        token = precondition.set(confirm)
        try:
            return await handle()
        finally:
            precondition.reset(token)
            is_current.cancel()

    async def _is_current(self, connected_at: float) -> bool:
        try:
            stat = await self._store.exists(self._path)
        except StoreError:  # the session has ended
            return False
        is_registered = stat is not None and stat.czxid == self._broker_epoch
        return is_registered and connected_at >= self._rejoined_at
