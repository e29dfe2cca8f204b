"""The channels that carry the controller's requests to brokers."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.messages.k05_stop_replica import StopReplicaRequest, StopReplicaResponse
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataRequest,
    UpdateMetadataResponse,
)

if TYPE_CHECKING:
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.controller_requests import ControllerRequests

type ControlRequest = LeaderAndIsrRequest | UpdateMetadataRequest | StopReplicaRequest
type ControlResponse = LeaderAndIsrResponse | UpdateMetadataResponse | StopReplicaResponse


class BrokerChannel(Protocol):
    """A channel to one broker.

    Requests are delivered one at a time and in order. Each is retried until it gets a response or
    the channel is closed.
    """

    def send(self, request: ControlRequest, on_response: Callable[[ControlResponse], None]) -> None:
        """Send a request to the broker.

        ``on_response`` is called with the response on the event loop, possibly before ``send``
        returns. It is never called after the channel is closed.
        """

    async def settled(self) -> None:
        """Wait until all requests sent so far have a response."""

    def close(self) -> None:
        """Drop queued and in-flight requests."""


class LocalChannel:
    """The channel that applies requests to this broker, synchronously."""

    def __init__(self, requests: "ControllerRequests", metadata: "MetadataCache") -> None:
        self._requests = requests
        self._metadata = metadata

    def send(self, request: ControlRequest, on_response: Callable[[ControlResponse], None]) -> None:
        match request:
            case LeaderAndIsrRequest():
                on_response(self._requests.apply_leader_and_isr(request))
            case UpdateMetadataRequest():
                self._metadata.update(request)
                if not self._metadata.has_stable_ids:
                    self._requests.set_aside_leftovers(request)
                on_response(UpdateMetadataResponse())
            case StopReplicaRequest():
                on_response(self._requests.stop_replica(request))

    async def settled(self) -> None:
        """Return immediately, because no request is ever outstanding."""

    def close(self) -> None:
        """Do nothing, because no request is ever outstanding."""
