"""The deadlines of ``BrokerClient`` on a narrow link, over real sockets with a stepped clock."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress

import pytest
import uvloop

from kavka.protocol.headers import encode_request
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.protocol.messages.k12_heartbeat import HeartbeatRequest, HeartbeatResponse
from kavka.protocol.messages.k58_envelope import EnvelopeRequest
from kavka.protocol.messages.k30014_append_copy import AppendCopyRequest
from kavka.protocol.schema import Message
from kavka.wire_client import BrokerAddress, BrokerClient, ClientSecurity, RequestTimedOut
from tests.support.certificates import Certificates, Contexts

TIMEOUT = 30
RATE = 50_000  # bytes per second
SIZE = 100 * RATE


class SteppedLoop(asyncio.SelectorEventLoop):
    now = 0.0

    def time(self) -> float:
        return self.now


class Link:
    """A client, and the broker's end of its connection."""

    def __init__(
        self, client: BrokerClient, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.client, self.reader, self.writer = client, reader, writer
        self.outcomes: asyncio.Queue[int | Exception] = asyncio.Queue()

    def request(self, request: Message) -> None:
        put = self.outcomes.put_nowait
        self.client.exchange(request, request.MIN_VERSION, lambda body: put(len(body)), put)

    def begin_response(self, number: int, size: int) -> None:
        self.writer.write((size + 4).to_bytes(4) + number.to_bytes(4))

    async def run(self, seconds: int, *, sends: int = 0, reads: int = 0) -> None:
        """Let the broker send and read so many bytes a second, while the connection lasts."""
        for _ in range(seconds):
            if self.client.closed:
                return
            self.writer.write(bytes(sends))
            await self.writer.drain()
            await self.reader.readexactly(reads)
            asyncio.get_running_loop().now += 1
            for _ in range(10):
                await asyncio.sleep(0)


@asynccontextmanager
async def linked(tls: Contexts | None) -> AsyncIterator[Link]:
    accepted = asyncio.Queue()
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    server = await asyncio.start_server(
        lambda *ends: accepted.put_nowait(ends), sock=listener, ssl=tls and tls.server
    )
    client = await BrokerClient.connect(
        BrokerAddress(7, *listener.getsockname()),
        "me",
        request_timeout=TIMEOUT,
        security=ClientSecurity(tls and (lambda: tls.client)),
    )
    sock = client._transport.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)  # as on a narrow link
    reader, writer = await accepted.get()
    with closing(server), closing(client):
        yield Link(client, reader, writer)
    writer.transport.abort()


def play(scenario: Callable[[Link], Awaitable[None]], tls: Contexts | None = None) -> None:
    async def run() -> None:
        async with linked(tls) as link:
            await scenario(link)

    with asyncio.Runner(loop_factory=SteppedLoop) as runner:
        runner.run(run())


def test_a_slow_fetch_and_the_request_behind_it_outlast_their_timeouts() -> None:
    async def scenario(link: Link) -> None:
        link.request(FetchRequest())
        link.request(FetchRequest())
        link.begin_response(0, SIZE)
        await link.run(100, sends=RATE)
        assert await link.outcomes.get() == SIZE
        await link.run(5)
        link.begin_response(1, 0)
        assert await link.outcomes.get() == 0

    play(scenario)


@pytest.mark.parametrize(
    ("request_type", "first_rate", "later_rate"),
    [(FetchRequest, 100, 100), (FetchRequest, 20 * RATE, 0), (HeartbeatRequest, RATE, RATE)],
    ids=["trickle", "stall", "no records"],
)
def test_other_slow_responses_time_out(request_type, first_rate: int, later_rate: int) -> None:
    async def scenario(link: Link) -> None:
        link.request(request_type())
        link.begin_response(0, SIZE)
        await link.run(1, sends=first_rate)
        await link.run(TIMEOUT + 10, sends=later_rate)
        error = link.outcomes.get_nowait()
        assert isinstance(error, RequestTimedOut)
        assert "bytes of its response" in str(error)

    play(scenario)


@pytest.mark.parametrize(("inner", "arrives"), [(FetchRequest, True), (HeartbeatRequest, False)])
def test_an_envelope_has_the_deadline_of_its_request(inner, arrives: bool) -> None:
    async def scenario(link: Link) -> None:
        frame = encode_request(inner.API_KEY, inner.MIN_VERSION, 0, "me", inner())
        link.request(EnvelopeRequest(request_data=frame[4:]))
        link.begin_response(0, SIZE)
        await link.run(100, sends=RATE)
        assert isinstance(await link.outcomes.get(), int if arrives else RequestTimedOut)

    play(scenario)


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_large_request_times_out_only_when_it_stalls(has_tls: bool, tmp_path) -> None:
    async def scenario(link: Link) -> None:
        link.request(AppendCopyRequest(records=bytes(2 * SIZE)))
        await link.run(100, reads=RATE)
        assert link.outcomes.empty()
        await link.run(2 * TIMEOUT)
        assert isinstance(link.outcomes.get_nowait(), RequestTimedOut)

    play(scenario, Certificates(tmp_path).contexts() if has_tls else None)


def test_requests_behind_a_large_one_keep_their_order() -> None:
    async def scenario(link: Link) -> None:
        payloads = [bytes([n]) * size for n, size in enumerate((SIZE, 10, RATE, SIZE, 10), 1)]
        for each in payloads:
            link.request(AppendCopyRequest(records=each))
        for each in payloads:
            size = int.from_bytes(await link.reader.readexactly(4))
            assert each in await link.reader.readexactly(size)

    play(scenario)


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
def test_a_request_that_timed_out_is_not_delivered_when_the_link_returns(new_loop) -> None:
    request = HeartbeatRequest(group_id="g" * 20_000, member_id="the end")

    async def give_up(address: BrokerAddress) -> None:
        client = await BrokerClient.connect(address, "me", request_timeout=0.01)
        with pytest.raises(RequestTimedOut):
            await client.send(request, HeartbeatResponse, 0)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        # A full window keeps the request in the sender's kernel, as a broken link does.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(give_up(BrokerAddress(7, *listener.getsockname())))
        received = b""
        with listener.accept()[0] as connection, suppress(ConnectionResetError):
            connection.settimeout(TIMEOUT)
            while data := connection.recv(SIZE):
                received += data
    assert not received.endswith(b"the end")
