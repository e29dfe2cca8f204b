"""Connections over real sockets, driven by a small event loop that tests step manually."""

import contextlib
import logging
import os
import select
import socket
import struct
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from kavka.broker.network.buffers import BufferPool
from kavka.broker.network.connection import Connection
from kavka.broker.network.context import ConnectionLimits
from kavka.broker.network.manager import ConnectionManager
from kavka.broker.requests.request import Disconnect, Pending
from kavka.broker.security.tls.handshake import Handshake, Handshakes
from kavka.config.listeners import Endpoint
from kavka.protocol.errors import MalformedFrame
from kavka.runtime.clock import ManualClock
from kavka.storage.fs import FileSystem
from tests.support.certificates import Certificates, Contexts
from tests.unit.broker.network.tls_client import TlsClient

TLS_ENDPOINT = Endpoint("SSL", "SSL", "127.0.0.1", 0)
ENDPOINT = Endpoint("PLAINTEXT", "PLAINTEXT", "127.0.0.1", 0)
TIMEOUT_SECONDS = 10.0  # for any condition that a test waits for


class ManualLoop:
    """The part of an event loop that connections use. It runs only when a test steps it."""

    def __init__(self) -> None:
        self.readers: dict[int, tuple[Callable[..., Any], tuple[Any, ...]]] = {}
        self.writers: dict[int, tuple[Callable[..., Any], tuple[Any, ...]]] = {}
        self.soon: list[tuple[Callable[..., Any], tuple[Any, ...]]] = []
        self.timers: list[tuple[float, Callable[..., Any], tuple[Any, ...]]] = []

    def add_reader(self, fd: int, callback: Callable[..., Any], *args: Any) -> None:
        self.readers[fd] = (callback, args)

    def remove_reader(self, fd: int) -> bool:
        return self.readers.pop(fd, None) is not None

    def add_writer(self, fd: int, callback: Callable[..., Any], *args: Any) -> None:
        self.writers[fd] = (callback, args)

    def remove_writer(self, fd: int) -> bool:
        return self.writers.pop(fd, None) is not None

    def call_soon(self, callback: Callable[..., Any], *args: Any) -> None:
        self.soon.append((callback, args))

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any) -> "ManualLoop":
        self.timers.append((delay, callback, args))
        return self

    def cancel(self) -> None:
        """Do nothing: the loop doubles as its timer handles, and `fire_timers` fires them all."""

    def fire_timers(self) -> None:
        timers, self.timers = self.timers, []
        for _, callback, args in timers:
            callback(*args)

    def run_once(self, timeout: float = 0) -> bool:
        """Run one iteration, and return whether there was anything to do."""
        soon, self.soon = self.soon, []
        readable, writable, _ = select.select(
            list(self.readers), list(self.writers), [], 0 if soon else timeout
        )
        for fd in readable:
            if fd in self.readers:
                callback, args = self.readers[fd]
                callback(*args)
        for fd in writable:
            if fd in self.writers:
                callback, args = self.writers[fd]
                callback(*args)
        for callback, args in soon:
            callback(*args)
        return bool(soon or readable or writable)

    def settle(self) -> None:
        """Run until nothing is left to do."""
        while self.run_once():
            pass

    def until(self, condition: Callable[[], bool]) -> None:
        """Run until ``condition`` holds."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            assert time.monotonic() < deadline, "timed out waiting for a condition"
            self.run_once(0.05)


class Command:
    """The API keys of FakeService. A frame has Kafka's key, version and correlation id first."""

    ECHO, PARK, EXCLUSIVE, BIG, BOOM, SILENT, SLICE, MALFORMED, DISCONNECT, KEEP, HOLD = range(11)
    MUTE = 11


HEAD = struct.Struct(">hhi")


def frame(command: int, correlation_id: int, payload: bytes = b"") -> bytes:
    body = HEAD.pack(command, 0, correlation_id) + payload
    return struct.pack(">i", len(body)) + body


def response(correlation_id: int, payload: bytes = b"") -> bytes:
    return struct.pack(">ii", len(payload) + 4, correlation_id) + payload


class FileSlice:
    """A stand-in for storage's FetchSlice."""

    def __init__(self, path: str, position: int, size: int) -> None:
        self.file = FileSystem().open(path)
        self.position = position
        self.size = size

    def read_into(self, view: memoryview, start: int) -> int:
        return os.preadv(self.file.fileno(), [view], self.position + start)

    def view(self) -> memoryview:
        return memoryview(os.pread(self.file.fileno(), self.size, self.position))


class FakeService:
    """A service that runs each frame's Command. ``parked`` has its delayed responses."""

    def __init__(self) -> None:
        self.parked: dict[int, Pending] = {}
        self.served: list[int] = []
        self.kept: list[memoryview] = []
        self.slices: list[FileSlice] = []
        self.mute = 0.0  # seconds

    def serve(self, connection: Connection, view: memoryview) -> Any:
        command, _, correlation_id = HEAD.unpack_from(view)
        payload = bytes(view[HEAD.size :])
        self.served.append(correlation_id)
        match command:
            case Command.ECHO:
                return response(correlation_id, payload)
            case Command.PARK | Command.EXCLUSIVE:
                pending = Pending(exclusive=command == Command.EXCLUSIVE)
                self.parked[correlation_id] = pending
                return pending
            case Command.MUTE:
                connection.mute(self.mute)
                return response(correlation_id, payload)
            case Command.BIG:
                return response(correlation_id, bytes(int(payload)))
            case Command.BOOM:
                raise ValueError("a bug")
            case Command.SILENT:
                return None
            case Command.SLICE:
                size = sum(part.size for part in self.slices)
                return [struct.pack(">ii", size + 4, correlation_id), *self.slices]
            case Command.MALFORMED:
                raise MalformedFrame("nonsense")
            case Command.DISCONNECT:
                raise Disconnect("fatal for the client")
            case Command.KEEP:
                assert connection.keep_frame()
                self.kept.append(view)
                return None
            case Command.HOLD:
                assert connection.keep_frame()
                self.parked[correlation_id] = Pending(exclusive=True)
                return self.parked[correlation_id]
        raise AssertionError(command)

    def encode(self, pending: Pending) -> Any:
        if pending.error is not None:
            raise pending.error
        return pending.response


class Network:
    """A hub on a ManualLoop, and the clients connected to it."""

    def __init__(self, contexts: Contexts | None = None, **options: Any) -> None:
        self.contexts = contexts  # for TLS; None means plaintext
        self.loop = ManualLoop()
        self.clock = ManualClock()
        self.service = FakeService()
        receive_buffer = options.pop("receive_buffer", 1024)
        budget = options.pop("budget", 1 << 24)
        settings = {
            "max_frame": 1 << 20,
            "in_flight": 8,
            "output": 1 << 16,
            "idle": 600.0,
            **options,
        }
        self.buffers = BufferPool(budget, 1 << 22)
        self.manager = ConnectionManager(
            self.loop,
            self.clock,
            ConnectionLimits(**settings),
            self.buffers,
            receive_buffer,
        )
        self.manager.serve_with(self.service, self.service)
        self.clients: list[Any] = []

    def spend(self, seconds: float, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a version of ``function`` that takes ``seconds`` of virtual time."""

        def slow(*args: Any) -> Any:
            self.clock.advance(seconds)
            return function(*args)

        return slow

    def client(self, tcp: bool = False) -> tuple[Any, Connection]:
        """Return a client's socket and the broker's connection to it."""
        client_sock, broker_sock = self.sockets(tcp)
        if self.contexts is None:
            self.clients.append(client_sock)
            return client_sock, Connection(self.manager, broker_sock, ("10.0.0.1", 5001), ENDPOINT)
        connection = self.serve_tls(broker_sock)
        client = TlsClient(client_sock, self.contexts.client)
        self.clients.append(client)
        client.handshake(self.loop.settle)
        return client, connection

    def serve_tls(
        self, broker_sock: socket.socket, ip: str = "10.0.0.1", endpoint: Endpoint = TLS_ENDPOINT
    ) -> Connection:
        """Return a connection that is waiting for a TLS handshake."""
        assert self.contexts is not None
        if self.manager.handshakes is None:
            self.manager.handshakes = Handshakes(self.manager)
        begin = partial(
            Handshake, self.manager.handshakes, self.contexts.server, self.contexts.principal_of
        )
        return Connection(self.manager, broker_sock, (ip, 5001), endpoint, None, begin)

    def sockets(self, tcp: bool = False) -> tuple[socket.socket, socket.socket]:
        """Return a connected pair of sockets: the client's and the broker's."""
        if tcp:
            with socket.create_server(("127.0.0.1", 0)) as server:
                client_sock = socket.create_connection(server.getsockname())
                broker_sock, _ = server.accept()
        else:
            client_sock, broker_sock = socket.socketpair()
        broker_sock.setblocking(False)
        client_sock.settimeout(TIMEOUT_SECONDS)
        return client_sock, broker_sock

    def exchange(self, client: socket.socket, data: bytes) -> bytes:
        """Send ``data``, run the loop until it is idle, and return the bytes received."""
        client.sendall(data)
        self.loop.settle()
        return self.received(client)

    def exchange_all(self, client: socket.socket, data: bytes) -> bytes:
        """Send a large ECHO request and return its response, which is 4 bytes shorter."""
        self.send(client, data)
        return self.read(client, len(data) - 4)

    def send(self, client: socket.socket, data: bytes) -> None:
        """Send more than the socket buffer holds, and run the loop until it is idle."""
        client.setblocking(False)
        rest = memoryview(data)

        def sent() -> bool:
            nonlocal rest
            with contextlib.suppress(BlockingIOError):
                rest = rest[client.send(rest) :]
            return not rest

        self.loop.until(sent)
        self.loop.settle()

    def read(self, client: socket.socket, size: int) -> bytes:
        """Run the loop until ``size`` bytes have arrived at the client."""
        got = bytearray()

        def complete() -> bool:
            got.extend(self.received(client))
            return len(got) >= size

        self.loop.until(complete)
        return bytes(got)

    def received(self, client: socket.socket) -> bytes:
        """Return the bytes that have arrived at the client so far."""
        collected = bytearray()
        client.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while data := client.recv(1 << 20):
                collected += data
        client.settimeout(TIMEOUT_SECONDS)
        return bytes(collected)

    def complete(self, correlation_id: int, payload: bytes = b"") -> None:
        self.service.parked[correlation_id].complete(response(correlation_id, payload))

    def close(self) -> None:
        self.manager.close()
        for client in self.clients:
            client.close()


@pytest.fixture(params=["plain", pytest.param("TLSv1.2", marks=pytest.mark.long), "TLSv1.3"])
def make_network(
    request: pytest.FixtureRequest, certificates: Certificates
) -> Iterator[Callable[..., Network]]:
    """Return a network factory. Each test runs with plaintext and with TLS."""
    made: list[Network] = []
    contexts = None if request.param == "plain" else certificates.contexts(request.param)

    def make(**options: Any) -> Network:
        made.append(Network(contexts, **options))
        return made[-1]

    yield make
    for network in made:
        network.close()


@pytest.fixture
def network(make_network: Callable[..., Network]) -> Network:
    return make_network()


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> Callable[[], list[str]]:
    """Return a function that lists the network's log lines so far, from INFO up."""
    caplog.set_level(logging.INFO, logger="kavka.network")
    return lambda: [record.getMessage() for record in caplog.records]
