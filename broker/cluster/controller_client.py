"""The connections over which a broker forwards admin requests to the controller."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.requests.request import Disconnect
from kavka.protocol.messages.k58_envelope import EnvelopeRequest, EnvelopeResponse
from kavka.replication.controller.operations import STORE_TIMEOUT_S
from kavka.wire_client import BrokerAddress, BrokerClient, BrokerUnavailable

if TYPE_CHECKING:
    from kavka.replication.metadata import MetadataCache

CONNECTIONS_MAX: Final = 32

_CONNECT_SECONDS: Final = 5.0  # includes the waits for ZooKeeper, a controller and a connection
_POLL_SECONDS: Final = 0.2


class _Peers(Protocol):
    def address(self, metadata: "MetadataCache", broker_id: int) -> BrokerAddress | None: ...

    async def connect(self, address: BrokerAddress) -> BrokerClient: ...


class ControllerClient:
    """The sender of envelopes. Each has its own connection, because a request can wait for long."""

    def __init__(self, node_id: int, peers: _Peers) -> None:
        self._node_id = node_id
        self._peers = peers
        self._free_connections = asyncio.Semaphore(CONNECTIONS_MAX)

    async def forward(
        self,
        metadata: "MetadataCache",
        envelope: EnvelopeRequest,
        timeout_ms: int,
        check: Callable[[], Awaitable[None]],
    ) -> EnvelopeResponse | None:
        """Send an envelope at most once, after ``check``. Return None if it has not been sent.

        Raises Disconnect if the response is lost. An error code would tell the client that its
        request has had no effect.
        """
        async with AsyncExitStack() as held:
            try:
                async with asyncio.timeout(_CONNECT_SECONDS):
                    await check()
                    await held.enter_async_context(self._free_connections)
                    client = await self._connect(metadata)
            except TimeoutError:
                return None
            if client is None:
                return None
            held.callback(client.close)
            seconds = max(timeout_ms / 1000, STORE_TIMEOUT_S) + _CONNECT_SECONDS
            response = client.send(envelope, EnvelopeResponse, 0, seconds)
            held.callback(response.cancel)
            while not response.done() and metadata.is_alive(client.address.node_id):
                await asyncio.wait([response], timeout=_POLL_SECONDS)
            if response.done() and response.exception() is None:
                return response.result()
        raise Disconnect("the controller has not responded to the forwarded request")

    async def _connect(self, metadata: "MetadataCache") -> BrokerClient | None:
        """Connect to the controller or its successor. Return None if that is this broker."""
        while metadata.controller_id != self._node_id:
            if (address := self._peers.address(metadata, metadata.controller_id)) is not None:
                with suppress(BrokerUnavailable):
                    return await self._peers.connect(address)
            await asyncio.sleep(_POLL_SECONDS)
        return None
