"""Supervision of a broker's connections: idle and stall timeouts, draining and shutdown."""

import asyncio
import logging
from typing import Final, Protocol

from kavka.broker.network.connection import Connection, Service
from kavka.broker.network.context import ConnectionContext

_DRAIN_POLL_SECONDS: Final = 0.005
_SWEEP_SECONDS_MAX: Final = 5.0
_SWEEP_SECONDS_MIN: Final = 0.05
_CLOSED_PER_STEP: Final = 100


class PendingHandshakes(Protocol):
    """The TLS handshakes in progress."""

    def expire(self) -> None:
        """Close the connections whose handshake has timed out."""


class ConnectionManager(ConnectionContext[Connection, Service]):
    """The state that a broker's connections share. It also closes idle and stalled connections."""

    handshakes: PendingHandshakes | None = None  # set by the first TLS connection
    _sweep_timer: asyncio.TimerHandle | None = None

    @property
    def _sweep_seconds(self) -> float:
        return min(max(self.limits.idle / 8, _SWEEP_SECONDS_MIN), _SWEEP_SECONDS_MAX)

    def start(self) -> None:
        """Start the timer that periodically closes idle and stalled connections."""
        self._sweep_timer = self.loop.call_later(self._sweep_seconds, self._on_sweep_timer)

    def sweep(self) -> None:
        """Close the connections that are idle or stalled.

        A stalled connection is one that sends a large request or reads its responses too slowly. It
        is closed only if other connections need the memory.
        """
        self.now = self.monotonic()
        interval = self._sweep_seconds
        # Connection.active comes from the coarse clock, so it can be one interval too early.
        idle_since = self.now - self.limits.idle - interval
        contended = self.pool.contended
        idle = []
        for connection in list(self.connections):
            if _is_idle(connection, idle_since):
                idle.append(connection)
            elif contended and connection.is_stalled(interval):
                connection.close("a large request stalled while other clients wait for memory")
        self._close_idle(idle, idle_since)
        for connection in self.response_budget.find_stalled(interval):
            connection.close("responses were not read while other clients wait for memory")
        if self.handshakes is not None:
            self.handshakes.expire()
        self.pool.trim()

    def _close_idle(self, connections: list[Connection], idle_since: float) -> None:
        """Close those ``connections`` that are still idle, a few in each loop iteration."""
        for connection in connections[:_CLOSED_PER_STEP]:
            if not connection.closed and _is_idle(connection, idle_since):
                connection.close("idle for longer than connections.max.idle.ms", logging.INFO)
        if rest := connections[_CLOSED_PER_STEP:]:
            self.loop.call_soon(self._close_idle, rest, idle_since)

    async def drain(self, timeout: float) -> None:
        """Wait until all ready responses are sent, or for at most ``timeout`` seconds."""
        deadline = self.monotonic() + timeout
        while True:
            await asyncio.sleep(0)  # let deferred flushes run
            if not self.scheduler.has_waiting and not any(c.has_unsent for c in self.connections):
                return
            if self.monotonic() >= deadline:
                return
            await asyncio.sleep(_DRAIN_POLL_SECONDS)

    def close(self) -> None:
        """Stop the periodic check for idle connections, and close every connection."""
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
            self._sweep_timer = None
        for connection in list(self.connections):
            connection.close()

    def _on_sweep_timer(self) -> None:
        self.start()
        self.sweep()


def _is_idle(connection: Connection, since: float) -> bool:
    return connection.active <= since and not connection.is_waiting
