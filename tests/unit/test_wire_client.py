"""``BrokerClient``, tested over real sockets."""

import asyncio
import itertools
import socket
import ssl
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from struct import Struct

import pytest

from kavka.config.limits import RESPONSE_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.headers import encode_response, parse_request_header
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.protocol.messages.k12_heartbeat import HeartbeatRequest, HeartbeatResponse
from kavka.runtime import resolver
from kavka.runtime.platform import new_event_loop
from kavka.wire_client import BrokerAddress, BrokerClient, BrokerUnavailable, ClientSecurity
from tests.support.certificates import Certificates

SIZE = Struct(">i")
VERSION = 4


class Peer:
    """A scripted broker that records correlation ids and client ids."""

    def __init__(self, script: Callable[["Peer", int], bytes | None]) -> None:
        self.script = script
        self.seen: list[tuple[int, str]] = []
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        try:
            while True:
                (size,) = SIZE.unpack(await reader.readexactly(4))
                header, _ = parse_request_header(await reader.readexactly(size))
                self.seen.append((header.correlation_id, header.client_id))
                response = self.script(self, header.correlation_id)
                if response is None:
                    break
                writer.write(response)
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()


def ok(_: Peer, number: int) -> bytes:
    return encode_response(number, HeartbeatResponse(throttle_time_ms=number), VERSION)


def play(
    script: Callable[[Peer, int], bytes | None],
    scenario: Callable[[BrokerClient, Peer], Awaitable[None]],
    timeout: float = 10.0,
    security: ClientSecurity | None = None,
) -> None:
    async def run() -> None:
        peer = Peer(script)
        server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
        address = BrokerAddress(7, "127.0.0.1", server.sockets[0].getsockname()[1])
        client = await BrokerClient.connect(
            address, "me", request_timeout=timeout, security=security or ClientSecurity()
        )
        try:
            await scenario(client, peer)
        finally:
            client.close()
            server.close()
            await server.wait_closed()

    asyncio.run(run())


async def beat(client: BrokerClient) -> HeartbeatResponse:
    return await client.send(HeartbeatRequest(), HeartbeatResponse, VERSION)


def test_pipelined_responses_arrive_in_request_order() -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        responses = await asyncio.gather(*(beat(client) for _ in range(500)))
        assert [response.throttle_time_ms for response in responses] == list(range(500))
        assert peer.seen == [(number, "me") for number in range(500)]

    play(ok, scenario)


@pytest.mark.parametrize("size", [0, 1, 65_528, 65_529, 65_532, 1_000_000, 13 << 20])
def test_a_raw_body_of_any_size_arrives_intact_between_other_responses(size: int) -> None:
    """The sizes fill the buffer exactly, exceed it slightly, and exceed its retained maximum."""
    expected = bytes(range(256)) * (size // 256) + bytes(range(size % 256))

    def script(_: Peer, number: int) -> bytes:
        if number % 2:
            return SIZE.pack(len(expected) + 4) + SIZE.pack(number) + expected
        return ok(_, number)

    async def scenario(client: BrokerClient, peer: Peer) -> None:
        bodies: list[bytes] = []
        failures: list[Exception] = []

        def take(view: memoryview) -> None:
            bodies.append(bytes(view))

        for _ in range(2):
            bodies.clear()
            before = client.send(HeartbeatRequest(), HeartbeatResponse, VERSION)
            client.exchange(FetchRequest(), 11, take, failures.append)
            after = client.send(HeartbeatRequest(), HeartbeatResponse, VERSION)
            client.exchange(FetchRequest(), 11, take, failures.append)
            await asyncio.gather(before, after, beat(client))
            assert bodies == [expected, expected]
            assert not failures
            client.exchange(FetchRequest(), 11, lambda view: None, failures.append)

    play(script, scenario)


def test_a_broken_connection_fails_in_flight_and_later_requests() -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        over: list[str] = []
        client.when_closed(lambda: over.append("closed"))
        results = await asyncio.gather(*(beat(client) for _ in range(3)), return_exceptions=True)
        assert [type(result) for result in results] == [BrokerUnavailable] * 3
        assert client.closed
        assert over == ["closed"]
        with pytest.raises(BrokerUnavailable, match="is closed"):
            await beat(client)
        again = asyncio.Event()
        client.when_closed(again.set)
        await again.wait()

    play(lambda peer, number: None, scenario)


def test_a_request_timeout_closes_the_connection() -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        with pytest.raises(BrokerUnavailable, match="timed out"):
            await client.send(HeartbeatRequest(), HeartbeatResponse, VERSION, timeout=0.01)
        assert client.closed

    play(lambda peer, number: b"", scenario)


def test_an_answered_request_does_not_prolong_the_timeout_of_the_next() -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        await beat(client)
        with pytest.raises(BrokerUnavailable, match="timed out"):
            async with asyncio.timeout(20):
                await client.send(HeartbeatRequest(), HeartbeatResponse, VERSION, timeout=0.01)

    play(lambda peer, number: b"" if number else ok(peer, number), scenario, timeout=3600)


def test_a_short_timeout_does_not_end_the_request_before_it() -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        first = client.send(HeartbeatRequest(), HeartbeatResponse, VERSION)
        second = client.send(HeartbeatRequest(), HeartbeatResponse, VERSION, timeout=0.01)
        await asyncio.sleep(0.05)
        while len(peer.seen) < 2:
            await asyncio.sleep(0.01)
        peer.writers[0].write(ok(peer, 0) + ok(peer, 1))
        assert [each.throttle_time_ms for each in await asyncio.gather(first, second)] == [0, 1]

    play(lambda peer, number: b"", scenario, timeout=3600)


def test_a_wrong_correlation_id_closes_the_connection() -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        with pytest.raises(MalformedFrame, match="correlation id 1, expected 0"):
            await beat(client)
        assert client.closed

    play(lambda peer, number: ok(peer, number + 1), scenario)


@pytest.mark.parametrize("size", [-1, 3, RESPONSE_BYTES_MAX + 1])
def test_an_invalid_response_size_closes_the_connection(size: int) -> None:
    async def scenario(client: BrokerClient, peer: Peer) -> None:
        with pytest.raises(MalformedFrame):
            await beat(client)
        assert client.closed

    play(lambda peer, number: SIZE.pack(size) + b"\0" * 8, scenario)


def test_connection_refused_raises_broker_unavailable() -> None:
    async def run() -> None:
        server = await asyncio.start_server(lambda r, w: None, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        server.close()
        await server.wait_closed()
        with pytest.raises(BrokerUnavailable, match="cannot connect to broker 7"):
            await BrokerClient.connect(
                BrokerAddress(7, "127.0.0.1", port), "me", request_timeout=1.0
            )

    asyncio.run(run())


def test_a_failed_handshake_fails_the_connect() -> None:
    async def handshake(client: BrokerClient) -> None:
        await beat(client)
        raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED)

    async def scenario(client: BrokerClient, peer: Peer) -> None:
        raise AssertionError("the connect should have failed")

    with pytest.raises(KafkaError) as raised:
        play(ok, scenario, security=ClientSecurity(handshake=handshake))
    assert raised.value.code is ErrorCode.SASL_AUTHENTICATION_FAILED


async def end_of_next_iteration() -> None:
    """Resume in the loop's next iteration, after the callbacks that its sockets have scheduled."""
    due = asyncio.Event()
    asyncio.get_running_loop().call_later(0.001, due.set)
    time.sleep(0.003)  # blocks the loop, so that the timer is due within this iteration
    await due.wait()


async def connect_client(host: str, port: int, tls: ssl.SSLContext) -> None:
    address, security = BrokerAddress(7, host, port), ClientSecurity(lambda: tls)
    client = await BrokerClient.connect(address, "me", request_timeout=10, security=security)
    client.close()


async def connect_streams(host: str, port: int, tls: ssl.SSLContext) -> None:
    _, writer = await resolver.open_connection(host, port, ssl=tls)
    writer.transport.abort()


@pytest.mark.parametrize("connect", [connect_client, connect_streams])
@pytest.mark.parametrize("new_loop", [new_event_loop, asyncio.SelectorEventLoop])
def test_connecting_with_tls_can_be_cancelled_at_any_point(new_loop, connect, tmp_path) -> None:
    contexts = Certificates(tmp_path).contexts()
    errors = []

    async def connects_within(iterations: int, listener: socket.socket) -> bool:
        connecting = asyncio.create_task(connect(*listener.getsockname(), contexts.client))
        with ExitStack() as cleanup:
            peer = None
            for _ in range(iterations):
                await end_of_next_iteration()
                # The peer responds within one iteration, as it does to a broker that lacks CPU.
                with suppress(OSError):  # the client has sent nothing yet, or has left
                    peer = peer or cleanup.enter_context(accept(listener))
                    peer.do_handshake()
            connecting.cancel()
            with suppress(asyncio.CancelledError):
                await connecting
            await asyncio.sleep(0)
        return not connecting.cancelled()

    def accept(listener: socket.socket) -> ssl.SSLSocket:
        plain, _ = listener.accept()
        plain.setblocking(False)
        return contexts.server.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.get_loop().set_exception_handler(lambda _, context: errors.append(context))
        for iterations in itertools.count(1):
            with socket.create_server(("127.0.0.1", 0)) as listener:
                listener.setblocking(False)
                if runner.run(connects_within(iterations, listener)):
                    break
    assert errors == []
