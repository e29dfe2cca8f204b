"""Requests to other brokers: one lazily opened connection per broker, and batching."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from typing import TYPE_CHECKING

from kavka.protocol.errors import MalformedFrame
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.schema import Message
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_essential
from kavka.wire_client import BrokerClient, BrokerUnavailable

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.replication.metadata import MetadataCache


log = get_logger("kavka.cluster")


class InterBrokerClient:
    """A client that sends requests to other brokers by broker id."""

    def __init__(self, peers: "Peers", metadata: "MetadataCache") -> None:
        self._peers = peers
        self._metadata = metadata
        self._clients: dict[int, BrokerClient] = {}
        self._offered: dict[int, tuple[BrokerClient, dict[int, int]]] = {}
        self._connecting: dict[int, asyncio.Lock] = {}
        self._failures: dict[int, BrokerUnavailable] = {}  # of the last failed attempt to connect

    async def send[R: Message](
        self,
        broker_id: int,
        request: Message,
        response_class: type[R],
        version: int,
        *,
        negotiate: bool = False,
    ) -> R | None:
        """Send a request and return the response, or None if the broker cannot be reached.

        If ``negotiate`` is true and the other broker is too old for ``version``, the request is
        sent in the newest version that the other broker supports.
        """
        try:
            client = await self._client(broker_id)
            if negotiate:
                offered = await self._offered_versions(broker_id, client)
                version = min(version, offered.get(request.API_KEY or 0, 0))
            return await client.send(request, response_class, version)
        except (BrokerUnavailable, MalformedFrame, OSError) as error:
            log.info(
                "Request to another broker failed broker=%d request=%s error=%s",
                broker_id,
                type(request).__name__,
                error,
            )
            return None

    def close(self) -> None:
        """Close all connections."""
        for client in self._clients.values():
            client.close()
        self._clients.clear()

    async def _offered_versions(self, broker_id: int, client: BrokerClient) -> dict[int, int]:
        """Return the newest version of each API that another broker supports, by API key.

        The versions are queried again for each new connection, because the other broker may have
        been upgraded or downgraded since the previous connection.
        """
        queried, versions = self._offered.get(broker_id, (None, {}))
        if queried is not client:
            response = await client.send(ApiVersionsRequest(), ApiVersionsResponse, 0)
            versions = {api.api_key: api.max_version for api in response.api_keys}
            self._offered[broker_id] = (client, versions)
        return versions

    async def _client(self, broker_id: int) -> BrokerClient:
        earlier = self._failures.get(broker_id)
        async with self._connecting.setdefault(broker_id, asyncio.Lock()):
            client = self._clients.get(broker_id)
            if client is None or client.closed:
                # Callers share an attempt's failure, or each would wait for a timeout in turn.
                if (failure := self._failures.get(broker_id)) is not earlier:
                    raise BrokerUnavailable(str(failure))
                address = self._peers.address(self._metadata, broker_id)
                if address is None:
                    raise BrokerUnavailable(f"the address of broker {broker_id} is unknown")
                try:
                    client = self._clients[broker_id] = await self._peers.connect(address)
                except BrokerUnavailable as error:
                    self._failures[broker_id] = error
                    raise
            return client


class _Batch[ItemT]:
    __slots__ = ("items", "size")

    def __init__(self) -> None:
        self.items: list[ItemT] = []
        self.size = 0


class BatchingSender[DestinationT: Hashable, ItemT]:
    """Queues of items by destination, which are passed to ``send`` in batches.

    Items that are added in the same event loop iteration share a batch, until it reaches
    ``batch_size``. Unless ``pipelined`` is set, a destination has one batch in flight at a time,
    and items accumulate meanwhile.
    """

    def __init__(
        self,
        send: Callable[[DestinationT, list[ItemT]], Awaitable[None]],
        *,
        batch_size: int,
        pipelined: bool,
    ) -> None:
        self._send = send
        self._batch_size = batch_size
        self._pipelined = pipelined
        self._unsent: dict[DestinationT, deque[_Batch[ItemT]]] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}  # a dict, to cancel in a fixed order
        self._in_flight: set[DestinationT] = set()  # only if not pipelined

    def add(self, destination: DestinationT, item: ItemT, size: int = 1) -> None:
        """Queue an item that counts as ``size`` towards the batch size."""
        batches = self._unsent.setdefault(destination, deque())
        if not batches or batches[-1].size >= self._batch_size:
            batches.append(_Batch())
            if destination not in self._in_flight:
                self._start(destination)
        batches[-1].items.append(item)
        batches[-1].size += size

    def close(self) -> None:
        """Drop the queued items, and cancel the batches in flight."""
        self._unsent.clear()
        self._in_flight.clear()
        for task in self._tasks:
            task.cancel()

    def _start(self, destination: DestinationT) -> None:
        if not self._pipelined:
            self._in_flight.add(destination)
        task = start_essential(self._drain(destination))
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _drain(self, destination: DestinationT) -> None:
        while batches := self._unsent.get(destination):
            batch = batches.popleft()
            if not batches:
                del self._unsent[destination]
            await self._send(destination, batch.items)
        self._in_flight.discard(destination)
