"""The part of fast failover in which a broker shows that it is still alive.

A broker that suspects this one of being dead sends it a *challenge* through ZooKeeper. If this
broker does not respond, it is *evicted*: its registration is deleted. This module responds to
challenges, and notices when this broker has been evicted although it is running.
``replication/membership/eviction.py`` describes the protocol.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.replication import znodes
from kavka.replication.membership import eviction
from kavka.replication.store.base import SessionExpired, StoreError, WatchEvent
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting

if TYPE_CHECKING:
    from kavka.replication.store.base import MetadataStore

log = get_logger("kavka.cluster")

_RETRY_SECONDS: Final = 1.0


class Liveness:
    """A task that responds when other brokers check whether this broker is alive.

    Owned by the event loop.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node_id: int,
        store: "MetadataStore",
        on_evicted: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._node_id = node_id
        self._store = store
        self._on_evicted = on_evicted
        self._epoch: int | None = None  # the broker epoch that may have a liveness znode
        self._evictions = 0
        self._exempt_until = 0.0
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self, epoch: int) -> None:
        """Start responding to liveness challenges for the registration with broker epoch ``epoch``.

        This continues until the registration ends or :meth:`stop` is called.
        """
        self._epoch = epoch
        self._task = start_restarting(partial(self._run, epoch), self._loop)

    def stop(self) -> None:
        """Stop responding to challenges."""
        if self._task is not None:
            self._task.cancel()

    async def withdraw(self) -> None:
        """Stop responding to challenges, and delete the liveness znode of the last registration.

        Call this before the broker registers again. Without that znode, an eviction that was meant
        for the old registration fails and cannot delete the new one. Raises StoreError.
        """
        self.stop()
        if self._epoch is not None:
            await eviction.withdraw(self._store, self._node_id, self._epoch)

    def _on_change(self, event: WatchEvent) -> None:
        self._changed.set()

    async def _run(self, epoch: int) -> None:
        await asyncio.sleep(max(0.0, self._exempt_until - self._loop.time()))
        while True:
            try:
                await self._answer_while_registered(epoch)
                break
            except SessionExpired:
                return
            except StoreError as error:
                log.warning("Failed to update the liveness znode and will retry: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)
        if self._loop.time() - self._exempt_until > eviction.FORGET_SECONDS:
            self._evictions = 0
        self._evictions += 1
        exemption = eviction.exemption_seconds(self._evictions)
        self._exempt_until = self._loop.time() + exemption
        log.warning(
            "This broker was evicted although it is running, and will register again. It responded "
            "neither to another broker nor in ZooKeeper in time: check for pauses, the network and "
            "advertised.listeners. Fast failover is off for this broker for a while "
            "broker=%d epoch=%d off_for_s=%d",
            self._node_id,
            epoch,
            exemption,
        )
        self._on_evicted()

    async def _answer_while_registered(self, epoch: int) -> None:
        await eviction.consent(self._store, self._node_id, epoch)
        while True:
            self._changed.clear()
            await eviction.answer(self._store, self._node_id, epoch, self._on_change)
            stat = await self._store.exists(znodes.broker_path(self._node_id), self._on_change)
            if stat is None or stat.czxid != epoch:
                return
            await self._changed.wait()
