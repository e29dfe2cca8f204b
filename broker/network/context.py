"""State that all connections of one broker share: buffers, limits and the scheduler."""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from kavka.broker.network.response_budget import Client, ResponseBudget
from kavka.broker.network.scheduler import Scheduler
from kavka.broker.statistics.counters import ListenerTraffic
from kavka.config.limits import RESPONSE_MEMORY_BYTES_MAX

if TYPE_CHECKING:
    from kavka.broker.network.buffers import BufferPool
    from kavka.runtime.clock import Clock


class ConnectionLimits:
    """The limits that apply to each connection."""

    __slots__ = ("idle", "in_flight", "max_frame", "output")

    def __init__(self, *, max_frame: int, in_flight: int, output: int, idle: float) -> None:
        self.max_frame = max_frame  # bytes of one request
        self.in_flight = in_flight  # requests, counted from the oldest pending one
        self.output = output  # bytes of responses that the client has not read
        self.idle = idle  # seconds without traffic


class Channel(Client, Protocol):
    """A connection whose flushing can be postponed to a later event loop callback."""

    def flush(self) -> None:
        """Send the responses that are ready."""


class ConnectionContext[ChannelT: Channel, ServiceT]:
    """The resources that a connection uses but does not own. Owned by the event loop."""

    service: ServiceT  # of new connections
    dispatcher: ServiceT
    """The request dispatcher, which is the only service that a fast path may skip.

    A connection whose service wraps the dispatcher uses no fast path, because the wrapper must see
    every request.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: "Clock",
        limits: ConnectionLimits,
        pool: "BufferPool",
        receive_buffer_size: int,
    ) -> None:
        self.loop = loop
        self.scheduler = Scheduler(loop, clock.monotonic)
        self.limits = limits
        self.pool = pool
        self.response_budget = ResponseBudget[ChannelT](RESPONSE_MEMORY_BYTES_MAX, loop.call_soon)
        self.receive_buffer = memoryview(bytearray(receive_buffer_size))
        # A dict and not a set, so that simulations iterate in a reproducible order.
        self.connections: dict[ChannelT, None] = {}
        self.traffic: defaultdict[str, ListenerTraffic] = defaultdict(ListenerTraffic)
        """Metrics by listener name."""
        self.monotonic = clock.monotonic
        self.now = clock.monotonic()
        """The monotonic time, updated only every few seconds to save a clock call per request."""
        self.tls_ports: Callable[[], list[int]] = list
        """Returns the ports to suggest to a TLS client that has reached a plaintext listener."""
        self.on_rejection: Callable[[ChannelT, str], None] | None = None
        """Gets the reason for each failed login, and each connection closed with a warning."""
        self._registered = 0
        self._to_flush: list[ChannelT] = []

    def serve_with(self, service: ServiceT, dispatcher: ServiceT) -> None:
        """Set the service of new connections: ``dispatcher``, or a wrapper around it."""
        self.service = service
        self.dispatcher = dispatcher

    def register(self, connection: ChannelT) -> int:
        """Add a new connection and return its serial number."""
        self.connections[connection] = None
        self._registered += 1
        return self._registered

    def unregister(self, connection: ChannelT) -> None:
        """Remove a closed connection."""
        self.connections.pop(connection, None)
        self.response_budget.remove(connection)

    def flush_soon(self, connection: ChannelT) -> None:
        """Flush a connection once the current event loop callback has returned.

        All responses that the callback completes are then sent in one write.
        """
        if not self._to_flush:
            self.loop.call_soon(self._flush_all)
        self._to_flush.append(connection)

    def _flush_all(self) -> None:
        to_flush, self._to_flush = self._to_flush, []
        for connection in to_flush:
            connection.flush()
