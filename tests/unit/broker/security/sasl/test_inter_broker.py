"""Inter-broker authentication: the replication client against a real authenticator."""

import asyncio
from struct import Struct
from typing import cast

import pytest

from kavka.audit.log import ANONYMOUS
from kavka.protocol.messages.k12_heartbeat import HeartbeatRequest, HeartbeatResponse
from kavka.wire_client import (
    BrokerAddress,
    BrokerClient,
    BrokerUnavailable,
    ClientSecurity,
    handshake,
)
from tests.unit.broker.security.sasl.harness import SERVED, Conversation

SIZE = Struct(">i")


class Peer:
    """An authenticator behind a socket. It disconnects after the first dispatched request."""

    def __init__(self) -> None:
        self.conversation = Conversation()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        conversation = self.conversation
        try:
            while not conversation.connection.closed:
                (size,) = SIZE.unpack(await reader.readexactly(4))
                response = conversation.frame(await reader.readexactly(size))
                if response is None:
                    response = conversation.settle()
                if response is None or response == SERVED:
                    break
                writer.write(response)
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()


def authenticate(mechanism: str, user: str, password: str) -> str:
    """Connect and return the principal that the peer sees. Raises BrokerUnavailable."""
    peer = Peer()

    async def run() -> None:
        server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
        address = BrokerAddress(2, "127.0.0.1", cast(int, server.sockets[0].getsockname()[1]))
        security = ClientSecurity(handshake=handshake(mechanism, lambda: (user, password)))
        try:
            client = await BrokerClient.connect(address, "1", request_timeout=10, security=security)
            with pytest.raises(BrokerUnavailable):
                await client.send(HeartbeatRequest(), HeartbeatResponse, 4)
            client.close()
        finally:
            server.close()

    asyncio.run(run())
    assert peer.conversation.dispatcher.served == [12]
    return peer.conversation.principal


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_good_credentials(mechanism: str) -> None:
    assert authenticate(mechanism, "bob", "bob's") == "User:bob"


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
@pytest.mark.parametrize("user", ["bob", "nobody"])
def test_bad_credentials(mechanism: str, user: str) -> None:
    with pytest.raises(BrokerUnavailable) as rejected:
        authenticate(mechanism, user, "s3cret")
    assert f"rejected {mechanism} login of {user!r}" in str(rejected.value)
    assert "s3cret" not in str(rejected.value)


def test_a_mechanism_that_is_not_offered() -> None:
    peer = Peer()
    peer.conversation = Conversation(mechanisms={"OAUTHBEARER": lambda: None})  # type: ignore[dict-item, return-value]

    async def run() -> None:
        server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
        address = BrokerAddress(2, "127.0.0.1", cast(int, server.sockets[0].getsockname()[1]))
        security = ClientSecurity(handshake=handshake("PLAIN", lambda: ("a", "b")))
        try:
            await BrokerClient.connect(address, "1", request_timeout=10, security=security)
        finally:
            server.close()

    with pytest.raises(BrokerUnavailable, match="supports only OAUTHBEARER"):
        asyncio.run(run())
    assert peer.conversation.principal == ANONYMOUS
