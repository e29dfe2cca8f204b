"""Lazy creation of the coordinators.

A coordinator is created by the first request for it, or when this broker first leads a partition of
its topic. A broker that uses neither groups nor transactions never imports their code, so it starts
faster and uses less memory.

That import needs descriptors. If an election finds none, the creation is retried with a backoff.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.coordination.shortages import is_shortage, retry_seconds
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.replication.replicas.replica_manager import ReplicaManager

log = get_logger("kavka.server")

_CREATION_CHECK_SECONDS: Final = 0.1


class CoordinatorLifecycle(Protocol):
    """Lifecycle interface of the group coordinator and the transaction coordinator."""

    def start(self) -> None:
        """Start serving requests."""

    def stop(self) -> None:
        """Stop serving requests."""

    async def loaded(self) -> None:
        """Wait until no partition is loading."""

    def failed_partitions(self) -> list[int]:
        """Return the partitions of the coordinator's topic that could not be loaded."""

    def on_elected(self, partition: int, leader_epoch: int) -> None:
        """Handle becoming the leader of a partition of the coordinator's topic."""

    def on_resigned(self, partition: int) -> None:
        """Handle losing the leadership of a partition of the coordinator's topic."""


class OnDemandCoordinator[C: CoordinatorLifecycle]:
    """Holder of a coordinator that is created by calling ``make`` on first use."""

    def __init__(self, make: Callable[[], C]) -> None:
        self._make = make
        self._coordinator: C | None = None
        self._started = False
        self._elections: dict[int, int] = {}  # leader epochs by partition, until it is created
        self._retry: asyncio.TimerHandle | None = None

    @property
    def if_created(self) -> C | None:
        """The coordinator, or None if it has not been used yet."""
        return self._coordinator

    def get(self) -> C:
        """Return the coordinator, creating it on first use.

        If :meth:`start` has already been called, a newly created coordinator is started too.
        """
        if self._coordinator is None:
            self._coordinator = self._make()
            if self._started:
                self._coordinator.start()
            elections, self._elections = self._elections, {}
            for partition, leader_epoch in elections.items():
                self._coordinator.on_elected(partition, leader_epoch)
        return self._coordinator

    def start(self, replicas: "ReplicaManager", topic: str) -> None:
        """Start the coordinator if it exists, and subscribe to leadership changes of ``topic``."""
        self._started = True
        if self._coordinator is not None:
            self._coordinator.start()
        replicas.subscribe_leadership(topic, self._on_elected, self._on_resigned)

    def stop(self) -> None:
        """Stop the coordinator if it exists."""
        self._started = False
        self._elections.clear()
        if self._coordinator is not None:
            self._coordinator.stop()

    async def loaded(self) -> None:
        """Wait until no partition is loading, or waiting for the coordinator's creation."""
        while self._retry is not None:
            await asyncio.sleep(_CREATION_CHECK_SECONDS)
        if self._coordinator is not None:
            await self._coordinator.loaded()

    def failed_partitions(self) -> list[int]:
        """Return the partitions that could not be loaded, also for lack of a coordinator."""
        if self._coordinator is None:
            return list(self._elections)
        return self._coordinator.failed_partitions()

    def _on_elected(self, partition: int, leader_epoch: int) -> None:
        if self._coordinator is not None:
            self._coordinator.on_elected(partition, leader_epoch)
            return
        self._elections[partition] = leader_epoch
        if self._retry is None:
            self._create_for_elections(shortages=0)

    def _create_for_elections(self, shortages: int) -> None:
        self._retry = None
        if not self._elections:
            return
        try:
            self.get()
        except OSError as error:
            if not is_shortage(error):
                raise
            log.error("Failed to create a coordinator, retrying error=%s", error)
            self._retry = asyncio.get_running_loop().call_later(
                retry_seconds(shortages + 1), self._create_for_elections, shortages + 1
            )

    def _on_resigned(self, partition: int) -> None:
        self._elections.pop(partition, None)
        if self._coordinator is not None:
            self._coordinator.on_resigned(partition)
