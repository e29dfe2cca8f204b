"""The kazoo handler that chooses a ZooKeeper server, connects to it and notices its silence.

kazoo does all its socket operations through a handler. This one gives it the behaviour of
ZooKeeper's own client (``ClientCnxn`` and ``StaticHostProvider``) where the two differ:

* Each server gets an equal share of the timeout. kazoo gives all of it to the first server, so one
  silent host would outlast the session. A lone server gets no more than one of three would.
* Servers are tried in a fixed rotation, so the one that has just failed comes last. kazoo shuffles
  them for each round.
* A name is resolved when its turn comes, and any error only fails that attempt.
* A connection is dropped when nothing has been received for two thirds of the session timeout.
  kazoo counts from the last request that it sent, so each new request postpones the timeout.
* An established connection needs no further file descriptor. kazoo opens one for every wait.
* Data that TLS has already decrypted counts as readable. kazoo waits for the next packet.
* Submitting a request never blocks. kazoo blocks once its wake-up socket is full.

Everything here except ``hurry`` and the wake-ups runs in kazoo's connection thread.
"""

import random
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from threading import Lock, Thread
from typing import Any, Final

from kazoo.handlers.threading import SequentialThreadingHandler

from kavka.runtime import platform, resolver
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.store")

_ATTEMPTS_MIN: Final = 3
"""The number of attempts that fit into the timeout, however few servers there are.

A starting ZooKeeper 3.8 accepts connections before it has its database, and then neither serves nor
closes them. Only a new connection succeeds.
"""


class _Server:
    """One entry of ``zookeeper.connect``, whose name may have several addresses."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self._tried_at: dict[str, float] = {}
        self._last_error = ""
        resolver.prefetch(host)

    def resolve(self, timeout: float) -> list[str]:
        """Return the current addresses, the least recently tried first. *Blocks.*"""
        addresses = resolver.resolve_blocking(self.host, timeout).addresses
        self._tried_at = {address: self._tried_at.get(address, 0.0) for address in addresses}
        return sorted(self._tried_at, key=self._tried_at.__getitem__)

    def connect(self, address: str, timeout: float) -> socket.socket:
        self._tried_at[address] = time.monotonic()
        return socket.create_connection((address, self.port), timeout)

    def on_response(self) -> None:
        self._last_error = ""

    def on_error(self, error: Exception) -> None:
        """Log an error, unless it only repeats the previous attempt's."""
        if str(error) != self._last_error:
            self._last_error = str(error)
            logger.warning(
                "Cannot reach a ZooKeeper server server=%s:%d error=%s", self.host, self.port, error
            )


def stop_in_background(client: Any) -> Future[None]:
    """Stop a kazoo client, in a thread that does not keep the process from exiting."""
    stopped: Future[None] = Future()
    stopped.set_running_or_notify_cancel()  # a caller that stops waiting must not cancel it

    def stop() -> None:
        try:
            client.stop()
            client.close()
        except Exception as error:
            logger.warning("Failed to close the ZooKeeper connection error=%r", error)
        stopped.set_result(None)

    Thread(target=stop, name="kavka-zookeeper-stop", daemon=True).start()
    return stopped


class _InlineQueue:
    def put(self, call: Callable[[], None]) -> None:
        call()


class _WakeUps:
    """Both ends of the socket pair that wakes kazoo's thread, as a counter. Thread-safe.

    kazoo sends one byte per request, and leaves the bytes behind when a disconnect empties its
    queue. About 270 would fill a socket and block the event loop, for which the thread may be
    waiting. This socket holds a single byte for as long as any wake-up is due.
    """

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._lock = Lock()
        self._count = 0

    def fileno(self) -> int:
        return self._reader.fileno()

    def send(self, byte: bytes) -> None:
        with self._lock:
            if self._count == 0:
                self._writer.send(byte)
            self._count += 1

    def recv(self, size: int) -> None:
        with self._lock:
            self._count -= 1
            if self._count == 0:
                self._reader.recv(size)

    def close(self) -> None:
        self._reader.close()
        self._writer.close()


class ConnectionHandler(SequentialThreadingHandler):
    """A kazoo handler without worker threads. Times are in seconds.

    kazoo's default handler runs callbacks in two worker threads, which could reorder results and
    watch events. Ours only forward to the event loop, so they run in the connection thread.
    """

    def __init__(
        self,
        servers: Sequence[tuple[str, int]],
        *,
        session_timeout: float,
        connection_timeout: float,
        tls: Callable[[], ssl.SSLContext] | None,
        on_thread_end: Callable[[BaseException | None], None],
        before_send: Callable[[], None],
    ) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.completion_queue = _InlineQueue()  # type: ignore[assignment]
        self._servers = deque(_Server(*each) for each in random.sample(servers, len(servers)))
        self._requested_timeout = session_timeout
        self._session_timeout = session_timeout  # or what the server has granted, if that is less
        self._connection_timeout = connection_timeout
        self._tls = tls
        if tls is not None:
            tls()  # invalid stores must fail here, and not in the connection's thread
        self._on_thread_end = on_thread_end
        self._before_send = before_send
        self._socket: socket.socket | None = None
        self._received_at = 0.0
        self._deadline: float | None = None  # for the next response, if one is expected
        self._next_timeout: float | None = None  # for the next request only; see ``hurry``

    @property
    def placeholder_hosts(self) -> str:
        """The ``hosts`` argument for kazoo, which only sets the number of attempts in a round.

        Nothing connects to these addresses. They are numeric so that kazoo looks up no names.
        """
        return ",".join(["127.0.0.1:1"] * len(self._servers))

    def start(self) -> None:
        """Do nothing, as there are no worker threads."""

    def stop(self) -> None:
        """Do nothing, as there are no worker threads."""

    def spawn(self, func: Callable[[], None], *_: object, **__: object) -> Thread:
        """Start the connection thread, which calls ``on_thread_end`` however it ends."""

        def run() -> None:
            try:
                func()
            except BaseException as error:
                self._on_thread_end(error)
            else:
                self._on_thread_end(None)

        thread = Thread(target=run, name="kavka-zookeeper", daemon=True)
        thread.start()
        return thread

    def dispatch_callback(self, callback: Any) -> None:
        callback.func(*callback.args)

    def create_socket_pair(self) -> tuple[_WakeUps, _WakeUps]:
        wake_ups = _WakeUps()
        return wake_ups, wake_ups

    def create_connection(self, *_: object, **__: object) -> socket.socket:
        """Connect to the next server, whichever address kazoo asks for. Raises OSError."""
        self._servers.rotate(-1)
        server = self._servers[0]
        try:
            self._socket = self._connect(server)
        except OSError as error:
            server.on_error(error)
            raise
        return self._socket

    def _connect(self, server: _Server) -> socket.socket:
        round_timeout = min(self._session_timeout, self._connection_timeout)
        addresses = server.resolve(round_timeout / len(self._servers))
        timeout = round_timeout / max(len(self._servers), len(addresses), _ATTEMPTS_MIN)
        while True:
            self._deadline = time.monotonic() + timeout  # covers ZooKeeper's handshake too
            try:
                connection = server.connect(addresses.pop(0), timeout)
                break
            except OSError as error:
                # A timeout has used up this server's share.
                if not addresses or isinstance(error, TimeoutError):
                    raise
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls is None:
                return connection
            return self._tls().wrap_socket(connection, server_hostname=server.host)
        except BaseException:
            connection.close()
            raise

    def on_session_granted(self, timeout: float) -> None:
        """Follow the session timeout of a new connection, which ``maxSessionTimeout`` caps."""
        timeout = min(timeout, self._requested_timeout)
        if timeout < self._session_timeout:
            logger.warning(
                "ZooKeeper granted less than zookeeper.session.timeout.ms granted_ms=%d",
                round(timeout * 1000),
            )
        self._session_timeout = timeout

    def select(
        self,
        readers: Sequence[socket.socket],
        writers: Sequence[socket.socket],
        _errors: object,
        timeout: float,
    ) -> tuple[list[socket.socket], list[socket.socket], list[socket.socket]]:
        """Wait like ``select.select``, and raise TimeoutError if a response is overdue."""
        connection = self._socket
        if connection in writers:
            self._before_send()
            self._expect_response()
            return *platform.wait_for_sockets(readers, writers, timeout), []
        if isinstance(connection, ssl.SSLSocket) and connection.pending():
            return [connection], [], []
        if self._deadline is not None:
            timeout = min(timeout, max(self._deadline - time.monotonic(), 0.0))
        # Taken before the wait: if this process is frozen after it, the result is out of date.
        waited_until = time.monotonic()
        readable, writable = platform.wait_for_sockets(readers, writers, timeout)
        if not readable:
            waited_until += timeout
        if connection in readable:
            self._received_at = time.monotonic()
            self._deadline = None
            self._servers[0].on_response()
        elif self._deadline is not None and waited_until >= self._deadline:
            error = TimeoutError("timed out waiting for a response")
            self._servers[0].on_error(error)
            raise error
        return readable, writable, []

    def hurry(self, timeout: float) -> None:
        """Change servers if the next request gets no response within ``timeout``. Thread-safe."""
        if len(self._servers) > 1:
            self._next_timeout = timeout

    def _expect_response(self) -> None:
        """Set the deadline for a response, unless an earlier request is still waiting for one."""
        if self._deadline is None:
            # The server may have granted a longer session, in which kazoo pings less often. A
            # request therefore gets a third of the timeout, however long the connection was idle.
            third = self._session_timeout / 3
            self._deadline = max(self._received_at + 2 * third, time.monotonic() + third)
        if self._next_timeout is not None:
            self._deadline = min(self._deadline, time.monotonic() + self._next_timeout)
            self._next_timeout = None
