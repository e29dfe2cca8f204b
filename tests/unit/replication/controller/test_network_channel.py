"""The controller's network channel: ordering, retries and version negotiation."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, cast

import pytest

from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataRequest,
    UpdateMetadataResponse,
)
from kavka.protocol.messages.k18_api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
)
from kavka.protocol.schema import Message
from kavka.replication.controller import network_channel
from kavka.replication.controller.network_channel import NetworkChannel, Versions
from kavka.wire_client import BrokerClient, BrokerUnavailable


class Peer:
    """A fake broker that can be unreachable, and that records its requests."""

    def __init__(self) -> None:
        self.unreachable = 0  # connections that fail before one succeeds
        self.dropped = 0  # requests whose response is lost
        self.requests: list[tuple[Message, int]] = []
        self.connections = 0
        self.may_respond = asyncio.Event()
        self.may_respond.set()

    async def connect(self) -> BrokerClient:
        if self.unreachable:
            self.unreachable -= 1
            raise BrokerUnavailable("connection refused")
        self.connections += 1
        return cast(BrokerClient, FakeConnection(self))


class FakeConnection:
    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.closed = False
        self.address = "peer"

    async def send(self, request: Message, response: type[Message], version: int) -> Message:
        assert not self.closed
        if isinstance(request, ApiVersionsRequest):
            keys = [ApiVersion(api_key=key, max_version=99) for key in (5, 6, 7)]
            return ApiVersionsResponse(api_keys=[ApiVersion(api_key=4, max_version=3), *keys])
        self.peer.requests.append((request, version))
        await self.peer.may_respond.wait()
        if self.peer.dropped:
            self.peer.dropped -= 1
            self.closed = True
            raise BrokerUnavailable("gone")
        return response()

    def close(self) -> None:
        self.closed = True


@pytest.fixture(autouse=True)
def no_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network_channel, "BACKOFF_S", 0.0)


def with_peer(
    scenario: Callable[[Peer, NetworkChannel], Coroutine[Any, Any, None]],
    versions: Versions | None = None,
) -> None:
    async def run() -> None:
        peer = Peer()
        channel = NetworkChannel(2, peer.connect, versions)
        await scenario(peer, channel)
        channel.close()

    asyncio.run(run())


def test_requests_are_sent_one_at_a_time_in_order_with_the_newest_versions() -> None:
    async def scenario(peer: Peer, channel: NetworkChannel) -> None:
        responses: list[Message] = []
        peer.may_respond.clear()
        for request in (LeaderAndIsrRequest(), UpdateMetadataRequest(), LeaderAndIsrRequest()):
            channel.send(request, responses.append)
        for _ in range(10):
            await asyncio.sleep(0)
        assert len(peer.requests) == 1
        peer.may_respond.set()
        await channel.settled()
        assert [type(response) for response in responses] == [
            LeaderAndIsrResponse,
            UpdateMetadataResponse,
            LeaderAndIsrResponse,
        ]
        assert [version for _, version in peer.requests] == [3, 8, 3]
        assert peer.connections == 1

    with_peer(scenario)


def test_requests_are_retried_until_the_broker_is_reachable() -> None:
    async def scenario(peer: Peer, channel: NetworkChannel) -> None:
        peer.unreachable, peer.dropped = 5, 2
        responses: list[Message] = []
        channel.send(LeaderAndIsrRequest(controller_epoch=1), responses.append)
        channel.send(LeaderAndIsrRequest(controller_epoch=2), responses.append)
        await channel.settled()
        assert len(responses) == 2
        epochs = [
            cast(LeaderAndIsrRequest, request).controller_epoch for request, _ in peer.requests
        ]
        assert epochs == [1, 1, 1, 2]  # the first is retried until it gets a response
        assert peer.connections == 3
        assert {version for _, version in peer.requests} == {2}

    with_peer(scenario, network_channel.fixed_versions((2, 3)))


def test_a_closed_channel_delivers_no_responses() -> None:
    async def scenario(peer: Peer, channel: NetworkChannel) -> None:
        responses: list[Message] = []
        peer.may_respond.clear()
        channel.send(LeaderAndIsrRequest(), responses.append)
        channel.send(LeaderAndIsrRequest(), responses.append)
        for _ in range(10):
            await asyncio.sleep(0)
        channel.close()
        peer.may_respond.set()
        for _ in range(10):
            await asyncio.sleep(0)
        assert (len(peer.requests), responses) == (1, [])

    with_peer(scenario)
