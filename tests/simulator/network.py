"""The simulated network: ordered connections with delays, stalls and resets.

Each event loop belongs to a machine. Brokers listen on sockets and poll them, and the connecting
side gets an asyncio transport, so both ends run the production code.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Sequence
from typing import Any

from kavka.wire_client import BrokerAddress, BrokerClient
from tests.simulator.world import Loop, World

PORT = 9092
_FIRST_DESCRIPTOR = 1 << 20  # above every real file descriptor


def host_of(machine: int) -> str:
    """Return the IP address of a broker's machine."""
    return f"10.0.0.{machine}"


class NetworkLoop(Loop):
    """An event loop that is attached to the simulated network."""

    def __init__(self, network: "Network", machine: int, name: str) -> None:
        super().__init__(network.world, name)
        self.network = network
        self.machine = machine
        self._readers: dict[int, Callable[[], object]] = {}
        self._due: set[int] = set()

    def add_reader(self, fd: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        self._readers[fd] = lambda: callback(*args)
        self.poll_reader(fd)

    def remove_reader(self, fd: int) -> bool:  # type: ignore[override]
        return self._readers.pop(fd, None) is not None

    def poll_reader(self, fd: int) -> None:
        """Schedule the reader callback if the socket is readable."""
        if fd in self._readers and fd not in self._due and self._readable(fd):
            self._due.add(fd)
            self.call_soon(self._read, fd)

    def _readable(self, fd: int) -> bool:
        sock = self.network.sockets.get(fd)
        return sock is not None and sock.readable

    def _read(self, fd: int) -> None:
        self._due.discard(fd)
        reader = self._readers.get(fd)
        if reader is not None and self._readable(fd):
            reader()
            self.poll_reader(fd)

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], Any], host: str, port: int
    ) -> Any:
        return await self.network.open(self, protocol_factory, host, port)


class Network:
    """The sockets, connections, network partitions and latency between all machines."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.sockets: dict[int, ListeningSocket | Socket] = {}  # by descriptor
        self.listening: dict[tuple[str, int], ListeningSocket] = {}
        self._cut: set[frozenset[int]] = set()
        self._rejected: set[tuple[int, int]] = set()  # source and destination machines
        self._blocked: set[tuple[int, int]] = set()  # likewise, but without a response
        self.links: dict[Link, None] = {}
        self.reset_probability = 0.0  # probability that a message resets its connection
        self.messages = 0  # messages delivered to brokers
        self._descriptor = _FIRST_DESCRIPTOR

    def cut(self, one: int, other: int) -> None:
        self._cut.add(frozenset((one, other)))

    def heal(self, one: int, other: int) -> None:
        self._cut.discard(frozenset((one, other)))
        for link in list(self.links):
            if link.ends == frozenset((one, other)):
                link.resume()

    def reject(self, source: int, destination: int) -> None:
        """Reset and refuse the connections from one machine to another, as a firewall can."""
        self._rejected.add((source, destination))
        for link in list(self.links):
            if link.direction == (source, destination):
                link.reset()

    def block(self, source: int, destination: int) -> None:
        """Drop the packets of connections from one machine to another, but not the reverse."""
        self._blocked.add((source, destination))

    def admit(self, source: int, destination: int) -> None:
        """Undo ``reject`` and ``block``."""
        self._rejected.discard((source, destination))
        if (source, destination) in self._blocked:
            self._blocked.remove((source, destination))
            for link in list(self.links):
                if link.direction == (source, destination):
                    link.resume()

    def hold_requests(self, source: int, destination: int) -> list["Link"]:
        """Delay the requests on the present connections until ``Link.release``, and return those.

        The destination learns of nothing meanwhile, not even of the death of the source.
        """
        links = [link for link in self.links if link.direction == (source, destination)]
        for link in links:
            del self.links[link]
            link.held = []
        return links

    def heal_all(self) -> None:
        for source, destination in sorted(self._rejected | self._blocked):
            self.admit(source, destination)
        for pair in list(self._cut):
            one, other = pair
            self.heal(one, other)

    def is_silent(self, direction: tuple[int, int]) -> bool:
        """Return whether the packets of connections from a source to a destination are dropped."""
        return direction in self._blocked or frozenset(direction) in self._cut

    def delay(self) -> float:
        rng = self.world.random
        if rng.random() < 0.01:
            return rng.uniform(0.01, 0.3)
        return rng.uniform(0.0001, 0.002)

    def register(self, sock: "ListeningSocket | Socket") -> int:
        """Register a new socket and return its descriptor."""
        self._descriptor += 1
        self.sockets[self._descriptor] = sock
        return self._descriptor

    async def open(
        self, loop: NetworkLoop, protocol_factory: Callable[[], Any], host: str, port: int
    ) -> Any:
        """Implement ``loop.create_connection``."""
        await asyncio.sleep(self.delay())
        listening = self.listening.get((host, port))
        machine = int(host.rpartition(".")[2])
        if self.is_silent((loop.machine, machine)):
            await asyncio.sleep(120)
            raise TimeoutError(errno.ETIMEDOUT, "Connection timed out")
        if listening is None or listening.loop.dead or (loop.machine, machine) in self._rejected:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        link = Link(self, loop, listening.loop, protocol_factory())
        listening.connected(link.server)
        link.client.protocol.connection_made(link.client)
        return link.client, link.client.protocol

    async def connect(
        self, broker_id: int, timeout: float, client_id: str = "client"
    ) -> BrokerClient:
        """Connect from the running loop to a broker."""
        return await BrokerClient.connect(
            BrokerAddress(broker_id, host_of(broker_id), PORT),
            client_id,
            request_timeout=timeout,
            connect_timeout=timeout,
        )

    def break_some(self) -> None:
        """Reset one random connection at both ends."""
        if self.links:
            self.world.random.choice(list(self.links)).reset()

    def process_died(self, loop: Loop) -> None:
        """Reset a dead process's connections and close its listeners, as the kernel would."""
        for link in list(self.links):
            if link.client.loop is loop or link.server.loop is loop:
                link.reset()
        for key, listening in list(self.listening.items()):
            if listening.loop is loop:
                del self.listening[key]


class Link:
    """A connection between a client transport and an accepted socket."""

    def __init__(
        self, network: Network, client: NetworkLoop, server: NetworkLoop, protocol: Any
    ) -> None:
        self.network = network
        self.direction = client.machine, server.machine
        self.ends = frozenset(self.direction)
        self.client = Transport(self, client, protocol)
        self.server = Socket(self, server)
        self._arrivals = {self.client: 0.0, self.server: 0.0}  # latest arrival time at each end
        self._stalled: list[tuple[Transport | Socket, bytes]] = []
        self.held: list[bytes] | None = None  # see Network.hold_requests
        network.links[self] = None

    def deliver(self, to: "Transport | Socket", data: bytes) -> None:
        """Deliver bytes to one end. Empty ``data`` means EOF."""
        if self.held is not None and to is self.server:
            self.held.append(data)
            return
        if self.network.is_silent(self.direction):
            self._stalled.append((to, data))
            return
        probability = self.network.reset_probability
        if probability and self.network.world.random.random() < probability:
            self.reset()
        at = max(self._arrivals[to], self.network.world.now + self.network.delay())
        self._arrivals[to] = at
        to.loop.call_at(at, to.arrive, data)

    def resume(self) -> None:
        """Resend the stalled data after a network partition heals, or reset the connection."""
        if self.network.world.random.random() < 0.3:
            self.reset()
            return
        stalled, self._stalled = self._stalled, []
        for to, data in stalled:
            self.deliver(to, data)

    def release(self) -> None:
        """Deliver the held requests, even across a cut, and reset the connection a little later."""
        held, self.held = self.held or [], None
        for data in held:
            self.server.loop.call_soon(self.server.arrive, data)
        for end in (self.client, self.server):
            end.loop.call_later(0.05, end.lost)

    def reset(self) -> None:
        """Reset the connection. Each end notices after its own delay."""
        self.network.links.pop(self, None)
        for end in (self.client, self.server):
            if not end.loop.dead:
                end.loop.call_later(self.network.delay(), end.lost)

    def closed_by(self, end: "Transport | Socket") -> None:
        other = self.server if end is self.client else self.client
        if other.closed:
            self.network.links.pop(self, None)
        else:
            self.deliver(other, b"")


class Transport(asyncio.Transport):
    """The client end of a connection, for an ``asyncio.BufferedProtocol``."""

    def __init__(self, link: Link, loop: NetworkLoop, protocol: Any) -> None:
        super().__init__()
        self.link = link
        self.loop = loop
        self.protocol = protocol
        self.closed = False

    def write(self, data: Any) -> None:
        if not self.closed:
            self.link.deliver(self.link.server, bytes(data))

    def is_closing(self) -> bool:
        return self.closed

    def abort(self) -> None:
        if not self.closed:
            self.closed = True
            self.link.closed_by(self)

    def arrive(self, data: bytes) -> None:
        if not data and not self.closed:
            self._end(None)
        while data and not self.closed:
            view = self.protocol.get_buffer(-1)
            count = min(len(view), len(data))
            view[:count] = data[:count]
            data = data[count:]
            self.protocol.buffer_updated(count)

    def lost(self) -> None:
        if not self.closed:
            self._end(ConnectionResetError(errno.ECONNRESET, "reset by the network"))

    def _end(self, error: OSError | None) -> None:
        self.closed = True
        self.link.closed_by(self)
        self.protocol.connection_lost(error)


class Socket:
    """The server end of a connection, with the part of the socket API that brokers use."""

    def __init__(self, link: Link, loop: NetworkLoop) -> None:
        self.link = link
        self.loop = loop
        self.closed = False
        self._received = bytearray()
        self._at_end = False
        self._error: OSError | None = None
        self._descriptor = link.network.register(self)

    @property
    def readable(self) -> bool:
        return bool(self._received) or self._at_end or self._error is not None

    def fileno(self) -> int:
        return self._descriptor

    def setblocking(self, blocking: bool) -> None:
        assert not blocking

    def recv_into(self, view: memoryview) -> int:
        data = self.recv(len(view))
        view[: len(data)] = data
        return len(data)

    def recv(self, size: int, flags: int = 0) -> bytes:
        if self._error is not None:
            raise self._error
        if not self.readable:
            raise BlockingIOError
        data = bytes(self._received[:size])
        if not flags & socket.MSG_PEEK:
            del self._received[:size]
        return data

    def send(self, data: Any, flags: int = 0) -> int:
        if self._error is not None:
            raise self._error
        self.link.deliver(self.link.client, bytes(data))
        return len(data)

    def sendmsg(self, buffers: Sequence[Any], ancillary: Any = (), flags: int = 0) -> int:
        return self.send(b"".join(buffers))

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.link.network.sockets.pop(self._descriptor, None)
            self.link.closed_by(self)

    def arrive(self, data: bytes) -> None:
        if self.closed:
            return
        if data:
            self.link.network.messages += 1
            self._received += data
        else:
            self._at_end = True
        self.loop.poll_reader(self._descriptor)

    def lost(self) -> None:
        self._error = ConnectionResetError(errno.ECONNRESET, "reset by the network")
        self.loop.poll_reader(self._descriptor)


class ListeningSocket:
    """A broker's listening socket."""

    def __init__(self, loop: NetworkLoop) -> None:
        self.loop = loop
        self._address = ("", 0)
        self._waiting: list[Socket] = []
        self._descriptor = loop.network.register(self)

    @property
    def readable(self) -> bool:
        return bool(self._waiting)

    def fileno(self) -> int:
        return self._descriptor

    def setblocking(self, blocking: bool) -> None:
        assert not blocking

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Do nothing: simulated connections have no options."""

    def bind(self, address: tuple[str, int]) -> None:
        self._address = address

    def getsockname(self) -> tuple[str, int]:
        return self._address

    def listen(self, backlog: int) -> None:
        self.loop.network.listening[self._address] = self

    def connected(self, sock: Socket) -> None:
        self._waiting.append(sock)
        self.loop.poll_reader(self._descriptor)

    def accept(self) -> tuple[Socket, tuple[str, int]]:
        if not self._waiting:
            raise BlockingIOError
        return self._waiting.pop(0), ("10.0.1.1", 1)

    def close(self) -> None:
        network = self.loop.network
        network.sockets.pop(self._descriptor, None)
        if network.listening.get(self._address) is self:
            del network.listening[self._address]
        for sock in self._waiting:
            sock.close()
