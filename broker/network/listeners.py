"""Listening sockets and the accept loop (Kafka's ``Acceptor``)."""

import errno
import math
import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.network import lanes
from kavka.broker.network.admission import Admission, Rejection
from kavka.broker.network.connection import Connection
from kavka.broker.network.scheduler import Account
from kavka.config.limits import (
    FRAME_BYTES_MAX_BEFORE_AUTHENTICATION,
    HELD_REJECTIONS_MAX,
    LISTEN_BACKLOG,
)
from kavka.runtime import platform
from kavka.runtime.addresses import format_address
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.network.connection import Service
    from kavka.broker.network.manager import ConnectionManager
    from kavka.config.listeners import Endpoint

log = get_logger("kavka.network")

_OUT_OF_RESOURCES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_RETRY_ACCEPT_SECONDS: Final = 0.5
_V4_IN_V6: Final = "::ffff:"

type AuthenticatorFactory = Callable[[Connection], Service]
"""Creates the service that handles a SASL connection until its client has authenticated."""


type OpenSocket = Callable[[int, int], socket.socket]
"""Creates a socket, given its family and type."""


class TlsSettings(Protocol):
    """The TLS configuration of one listener."""

    def connect(
        self,
        manager: "ConnectionManager",
        sock: socket.socket,
        address: tuple[str, int],
        endpoint: "Endpoint",
        on_close: Callable[[Connection], None],
    ) -> Connection:
        """Return a connection that starts with a TLS handshake."""

    def choose_host(self, preferred: str, fallback: str) -> str:
        """Return ``preferred``, unless a certificate in use is valid only for ``fallback``."""


class ListenError(Exception):
    """A listener cannot bind or listen. The message says which setting to change."""

    taken = False  # whether the address is already in use


class Listener:
    """The listening sockets of one endpoint.

    Binding and listening are separate steps. The broker binds before it loads its data, so that a
    port conflict is found early. The broker listens only once it can serve clients.
    """

    def __init__(
        self,
        endpoint: "Endpoint",
        manager: "ConnectionManager",
        admission: Admission,
        *,
        open_socket: OpenSocket = socket.socket,
        authenticator: "AuthenticatorFactory | None" = None,
        tls: TlsSettings | None = None,
        send_buffer: int | None = None,
        receive_buffer: int | None = None,
    ) -> None:
        self.endpoint = endpoint
        self._manager = manager
        self._admission = admission
        self._open_socket = open_socket
        self._authenticator = authenticator
        self.tls = tls
        self._connect = Connection if tls is None else tls.connect
        self._send_buffer = send_buffer  # bytes; None leaves sizing to the kernel
        self._receive_buffer = receive_buffer
        self._sockets: list[socket.socket] = []
        self._accepting = False
        self._account = Account(lanes.CONNECT)
        self._shortage: str | None = None  # why accepting is paused, if for lack of resources
        self._queued: set[socket.socket] = set()  # listening sockets that wait for a turn
        self._held: set[socket.socket] = set()  # rejected, and closed after a delay

    @property
    def address(self) -> tuple[str, int]:
        """The bound host and port."""
        host, port = self._sockets[0].getsockname()[:2]
        return host, port

    @property
    def name(self) -> str:
        """The listener's name."""
        return self.endpoint.name

    @property
    def is_bound(self) -> bool:
        """Whether the address is bound."""
        return bool(self._sockets)

    @property
    def exhaustion(self) -> str | None:
        """Why no new client can connect, or None."""
        return self._shortage or self._admission.exhaustion(self.name)

    def bind(self) -> None:
        """Bind the address. Raises ListenError."""
        self._bind(self.endpoint.port)

    def refuse(self) -> None:
        """Refuse connections until :meth:`listen`, and keep the port. Raises ListenError."""
        _, port = self.address
        self.close()
        self._bind(port)

    def _bind(self, port: int) -> None:
        try:
            for family, host in bind_addresses(self.endpoint.host, port):
                self._sockets.append(self._bind_one(family, host, port))
                port = self.address[1]  # with port 0, all addresses share the first port
        except OSError as error:
            self.close()
            raise _listen_error(self.endpoint, error) from error

    def _bind_one(self, family: socket.AddressFamily, host: str, port: int) -> socket.socket:
        sock = self._open_socket(family, socket.SOCK_STREAM)
        try:
            sock.setblocking(False)
            platform.allow_rebind(sock)
            # Accepted sockets inherit these options, which saves system calls per connection.
            platform.enable_keepalive(sock, idle=60, interval=15, count=4)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._send_buffer is not None:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, self._send_buffer)
            if self._receive_buffer is not None:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, self._receive_buffer)
            # As in Java, the IPv6 wildcard also accepts IPv4 clients.
            dual_stack = family == socket.AF_INET6 and not self.endpoint.routable_host
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
            platform.require_unshared_port(family, host, port, dual_stack=dual_stack)
            sock.bind((host, port))
        except OSError:
            sock.close()
            raise
        return sock

    def listen(self) -> None:
        """Start accepting connections.

        Raises ListenError if another process has started listening on the port since it was bound.
        """
        try:
            for sock in self._sockets:
                sock.listen(LISTEN_BACKLOG)
        except OSError as error:
            self.close()
            raise _listen_error(self.endpoint, error) from error
        self._watch()

    def close(self) -> None:
        """Stop listening. Open connections are not affected."""
        self._unwatch()
        for sock in self._sockets:
            sock.close()
        self._sockets.clear()
        for sock in self._held:
            sock.close()
        self._held.clear()

    def accept_pending(self) -> None:
        """Accept the connections in the backlog, so that :meth:`close` does not reset them."""
        if self._accepting:
            for sock in self._sockets:
                self._accept(sock, math.inf)

    def _watch(self) -> None:
        if not self._accepting:
            self._accepting = True
            for sock in self._sockets:
                self._manager.loop.add_reader(sock.fileno(), self._on_acceptable, sock)

    def _unwatch(self) -> None:
        if self._accepting:
            self._accepting = False
            for sock in self._sockets:
                self._manager.loop.remove_reader(sock.fileno())

    def _on_acceptable(self, listening: socket.socket) -> None:
        scheduler, turn = self._manager.scheduler, partial(self._accept, listening)
        if listening not in self._queued and not scheduler.try_now(turn):
            self._queued.add(listening)
            scheduler.enqueue(self._account, turn)

    def _accept(self, listening: socket.socket, deadline: float) -> None:
        self._queued.discard(listening)
        if not self._accepting or listening not in self._sockets:
            return
        admission, name = self._admission, self.endpoint.name
        for _ in range(LISTEN_BACKLOG):
            if self._manager.monotonic() >= deadline:
                return
            limit = admission.limit_reached(name)
            if limit is not None:
                self._wait_for_capacity(limit)
                return
            try:
                sock, address = listening.accept()
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                if error.errno in _OUT_OF_RESOURCES:
                    self._back_off(error)
                    return
                log.debug("Connection was aborted before it was accepted: %s", error)
                continue
            if not address:  # macOS: the peer reset the connection while it was in the backlog
                sock.close()
                continue
            ip, port = address[0].removeprefix(_V4_IN_V6), address[1]
            rejection = admission.admit(name, ip)
            if rejection is not None:
                self._reject(sock, ip, port, rejection)
                continue
            sock.setblocking(False)
            self._serve(sock, ip, port)
            if (throttle := admission.record_accept(name)) > 0:
                self._unwatch()
                self._manager.loop.call_later(throttle, self._resume_accepting)
                return

    def _serve(self, sock: socket.socket, ip: str, port: int) -> None:
        # A bug or a TLS setup error must close only this connection, not stop the accept loop.
        try:
            connection = self._connect(
                self._manager, sock, (ip, port), self.endpoint, self._on_connection_closed
            )
        except Exception:
            log.exception("Could not set up a connection listener=%s", self.name)
            sock.close()
            self._admission.release(self.name, ip)
            return
        if self._authenticator is not None:
            try:
                connection.max_frame = FRAME_BYTES_MAX_BEFORE_AUTHENTICATION
                connection.service = self._authenticator(connection)
            except Exception:
                log.exception("Could not set up a connection listener=%s", self.name)
                connection.close()

    def _on_connection_closed(self, connection: Connection) -> None:
        self._admission.release(self.endpoint.name, connection.address[0])

    def _reject(self, sock: socket.socket, ip: str, port: int, rejection: Rejection) -> None:
        log.warning(
            "Rejected connection: %s peer=%s listener=%s",
            rejection.reason,
            format_address(ip, port),
            self.name,
            extra={"source": ip},
        )
        if rejection.close_delay <= 0 or len(self._held) >= HELD_REJECTIONS_MAX:
            sock.close()
            return
        self._held.add(sock)
        self._manager.loop.call_later(rejection.close_delay, self._close_held, sock)

    def _close_held(self, sock: socket.socket) -> None:
        self._held.discard(sock)
        sock.close()

    def _wait_for_capacity(self, limit: str) -> None:
        """Stop accepting, so that new clients wait in the kernel's backlog."""
        self._unwatch()
        self._admission.call_when_freed(self._resume_accepting)
        log.warning(
            "Stopped accepting connections: %s listener=%s",
            limit,
            self.name,
            extra={"source": self.name},
        )

    def _back_off(self, error: OSError) -> None:
        """Pause accepting because the process has run out of file descriptors or memory.

        Without the pause the event loop would spin, because the connections that cannot be accepted
        keep the listening socket readable.
        """
        log.error(
            "Could not accept a connection (%s); the open file limit may need to be raised "
            "listener=%s",
            error,
            self.endpoint.name,
        )
        self._unwatch()
        self._shortage = error.strerror
        self._manager.loop.call_later(_RETRY_ACCEPT_SECONDS, self._resume_accepting)

    def _resume_accepting(self) -> None:
        self._shortage = None
        if self._sockets:
            self._watch()


def bind_addresses(host: str, port: int) -> list[tuple[socket.AddressFamily, str]]:
    """Return the address family and IP address of each socket to bind for ``host``.

    An empty host means all network interfaces.
    """
    if not host:
        if socket.has_dualstack_ipv6():
            return [(socket.AF_INET6, "::")]
        return [(socket.AF_INET, "0.0.0.0")]
    # Passing a str would import the IDNA codec and its tables, which slows start-up.
    name = host.encode() if host.isascii() else host
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return list(dict.fromkeys((family, str(address[0])) for family, _, _, _, address in found))


def _listen_error(endpoint: "Endpoint", error: OSError) -> ListenError:
    failure = ListenError(_bind_advice(endpoint, error))
    # Windows has no privileged ports. It reports EACCES for a port that is held exclusively.
    failure.taken = error.errno == errno.EADDRINUSE or (
        platform.WINDOWS and error.errno == errno.EACCES
    )
    return failure


def _bind_advice(endpoint: "Endpoint", error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return (
            f"Port {endpoint.port} of {endpoint} is taken by another process: stop it, or choose "
            "another port in listeners"
        )
    if error.errno == errno.EACCES and platform.WINDOWS:
        return (
            f"Port {endpoint.port} of {endpoint} is taken by another process or reserved by "
            "Windows: choose another port in listeners"
        )
    if error.errno == errno.EACCES:
        return f"The port of {endpoint} needs privileges: choose one above 1023 in listeners"
    if error.errno == errno.EADDRNOTAVAIL or isinstance(error, socket.gaierror):
        return f"The host of {endpoint} is not a local address: correct it in listeners"
    return f"Cannot listen on {endpoint}: {error.strerror or error}; correct it in listeners"
