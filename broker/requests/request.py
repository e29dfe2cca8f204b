"""A request as handlers see it, and the interface through which quotas account for it.

The types that a handler may return are re-exported from the network package.
"""

from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.network.responses import (
    Disconnect,
    Part,
    Pending,
    Raw,
    RequestFailed,
    Response,
)

if TYPE_CHECKING:
    import asyncio
    from collections import defaultdict

    from kavka.broker.network.connection import Connection
    from kavka.broker.network.scheduler import Scheduler
    from kavka.broker.statistics.counters import ApiCounter
    from kavka.protocol.schema import Message
    from kavka.replication.metadata import MetadataCache
    from kavka.runtime.clock import Clock

__all__ = [
    "Disconnect",
    "Part",
    "Pending",
    "Raw",
    "Request",
    "RequestFailed",
    "RequestServices",
    "Response",
]


THROTTLE_EXEMPT: Final = -1.0
"""The ``Request.throttle`` of a follower's Fetch, and of a request that is already charged."""


class Request:
    """One request of any API.

    ``body`` is a writable view of the frame after its header. It points into a receive buffer that
    is reused as soon as the handler returns. A handler that needs the bytes longer must copy them,
    unless ``connection.keep_frame()`` returns True. Decoded messages are copies, except for their
    record data.
    """

    __slots__ = (
        "body",
        "client_id",
        "connection",
        "correlation_id",
        "key",
        "message",
        "size",
        "started",
        "throttle",
        "version",
    )

    # Set only if there are quotas; see ``quotas.Quotas.on_request``.
    size: int  # bytes of the frame
    started: float  # when the handler started; 0 without a request time quota
    throttle: float  # the throttle time so far, in seconds

    def __init__(
        self,
        key: int,
        version: int,
        correlation_id: int,
        client_id: str,
        body: memoryview,
        connection: "Connection",
    ) -> None:
        self.key = key
        self.version = version
        self.correlation_id = correlation_id
        self.client_id = client_id
        self.body = body
        self.connection = connection
        self.message: Message | None = None  # the decoded body, unless the handler is raw

    @property
    def client_host(self) -> str:
        """The peer's address as Kafka prints it: ``/1.2.3.4``."""
        return self.connection.client_host

    @property
    def listener(self) -> str:
        """The name of the client's listener, whose addresses are advertised to the client."""
        return self.connection.listener

    @property
    def principal(self) -> str:
        """The client's principal, as ``User:name``."""
        return self.connection.principal


class RequestQuotas(Protocol):
    """The methods of ``Quotas`` that the dispatcher and the fast paths call."""

    def on_request(self, request: Request, size: int) -> None: ...

    def on_delayed(self, request: Request) -> None: ...

    def on_response(self, request: Request, response: Response) -> Response: ...

    def is_unthrottled(self, connection: "Connection") -> bool: ...

    def headroom(self, connection: "Connection", now: float) -> float: ...

    def record_fast_path(self, connection: "Connection", size: int, started: float) -> None: ...


class RequestServices(Protocol):
    """The parts of the broker that the dispatcher and deferred responses use.

    Request handlers receive the whole ``Broker`` object. This protocol stands in for ``Broker`` in
    the lower layers, which must not import that class.
    """

    apis: "defaultdict[int, ApiCounter]"
    background_tasks: "set[asyncio.Task[None]]"
    clock: "Clock"
    loop: "asyncio.AbstractEventLoop"
    metadata: "MetadataCache"
    scheduler: "Scheduler"

    @property
    def quotas(self) -> RequestQuotas | None:
        """The quotas, or None if no client is limited."""
