"""A TLS handshake, which stands between a new connection and its socket until it is done.

Handshakes go on in small portions, so that a storm of them delays nobody who is served already:
one costs as much as a hundred requests. Connections whose peer has sent something wait here for
their turn; each turn of the event loop takes a few, one from every peer address before a second
one from any.
"""

import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kavka.broker.network.pauses import HANDSHAKE
from kavka.broker.security.tls.failures import foreign_bytes, handshake_failure
from kavka.broker.security.tls.principal import NoPrincipal
from kavka.broker.security.tls.stream import Scratch, TlsOutput, TlsStream
from kavka.config.limits import TLS_HANDSHAKE_SECONDS_MAX
from kavka.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.network.hub import Hub
    from kavka.broker.network.receiving import Receiving

log = get_logger("kavka.network")

_PEEK: Final = 16  # bytes that tell what a peer speaks
_TURN_SECONDS: Final = 0.001
_STEPS_PER_TURN: Final = 8
_REPORT_SECONDS: Final = 1.0


class Handshake:
    """The first transport of a connection with TLS; the session (:class:`TlsStream`) is the next.

    The connection serves nothing before.
    """

    undelivered = False
    buffered = False

    def __init__(
        self,
        handshakes: "Handshakes",
        context: ssl.SSLContext,
        principal_of: Callable[[bytes], str] | None,
        connection: "Connection",
    ) -> None:
        """``principal_of`` names the client by its certificate (DER)."""
        self.connection = connection
        self._handshakes = handshakes
        self._context = context
        self._principal_of = principal_of
        self._stream: TlsStream | None = None  # from the peer's first bytes on
        connection.paused |= HANDSHAKE
        handshakes.begin(self)

    # -- as a transport --------------------------------------------------------------------

    def reader(self, receiving: "Receiving") -> "Callable[[Connection], None]":
        """Wait for a turn to look at what has arrived."""
        return self._arrived

    def _arrived(self, connection: "Connection") -> None:
        connection.receiving.unwatch(connection)
        self._handshakes.ready(self)

    def failure(self, error: OSError) -> str | None:
        """The socket says it."""
        return None

    def close(self, connection: "Connection") -> None:
        """It will not be done."""
        self._handshakes.end(self)

    # -- the handshake ---------------------------------------------------------------------

    def go_on(self) -> None:
        """Look at what has arrived."""
        connection = self.connection
        try:
            if self._stream is None and not self._start():
                return
            stream = self._stream
            assert stream is not None
            done = stream.shake_hands()
        except (BlockingIOError, InterruptedError):
            connection.receiving.watch(connection)
            return
        except EOFError:
            log.debug("the peer left in the TLS handshake %s", connection.facts())
            connection.close()
            return
        except ssl.SSLError as error:
            if self._stream is not None:
                self._stream.send_alert()
            self.fail(handshake_failure(error))
            return
        except OSError as error:
            connection.lost(error)
            return
        connection.active = connection.hub.now
        if done:
            try:
                self._done(stream)
            except NoPrincipal as error:
                self.fail(str(error))
                return
        connection.flush()
        if connection.closed:
            return
        if done:
            connection.unpause(HANDSHAKE)
        elif stream.buffered:
            self._handshakes.ready(self)
        else:
            connection.receiving.watch(connection)

    def _start(self) -> bool:
        """See what the peer speaks; False when it is not TLS, or nothing any more."""
        connection = self.connection
        start = connection.socket.recv(_PEEK, socket.MSG_PEEK)
        if not start:
            raise EOFError
        foreign = foreign_bytes(start, connection.endpoint.protocol)
        if foreign is not None:
            self.fail(foreign)
            return False
        self._stream = stream = TlsStream(
            self._context, connection.socket, self._handshakes.scratch
        )
        connection.answering.output = TlsOutput(stream, connection.traffic)
        return True

    def _done(self, stream: TlsStream) -> None:
        connection = self.connection
        self._handshakes.end(self)
        certificate = stream.session.getpeercert(binary_form=True)
        connection.peer_certificate = certificate
        if certificate is not None and self._principal_of is not None:
            connection.principal = self._principal_of(certificate)
        connection.receiving.receive_into = stream.receive_into
        connection.transport = stream

    def fail(self, reason: str) -> None:
        """Close because the handshake came to nothing, with a line in the log."""
        self.connection.traffic.failed_logins += 1
        self._handshakes.complain(self.connection, reason)
        self.connection.close()


class Handshakes:
    """The handshakes under way on one event loop."""

    def __init__(self, hub: "Hub") -> None:
        self.scratch = Scratch()
        self.under_way: dict[Handshake, float] = {}  # by when each must be done; oldest first
        self.failed = 0
        self._hub = hub
        self._waiting: dict[str, deque[Handshake]] = {}  # by address, whose turn it is first
        self._scheduled = False
        self._complaints: dict[tuple[str, str], int] = {}

    def begin(self, handshake: Handshake) -> None:
        """A connection is new: its handshake must be done in time."""
        self.under_way[handshake] = self._hub.monotonic() + TLS_HANDSHAKE_SECONDS_MAX

    def end(self, handshake: Handshake) -> None:
        """A handshake is done, or its connection closed."""
        self.under_way.pop(handshake, None)

    def ready(self, handshake: Handshake) -> None:
        """The peer has sent something: go on when it is this one's turn."""
        self._waiting.setdefault(handshake.connection.address[0], deque()).append(handshake)
        self._schedule()

    def expire(self) -> None:
        """Close connections whose handshake has taken too long."""
        now = self._hub.monotonic()
        for handshake, deadline in list(self.under_way.items()):
            if deadline > now:
                break
            handshake.fail(f"the TLS handshake was not done within {TLS_HANDSHAKE_SECONDS_MAX} s")

    def complain(self, connection: "Connection", reason: str) -> None:
        """Log why a handshake failed: each reason once a second and address, others counted."""
        self.failed += 1
        key = connection.address[0], reason
        count = self._complaints.get(key)
        if count is not None:
            self._complaints[key] = count + 1
            return
        log.warning(
            "closing connection: %s peer=%s listener=%s",
            reason,
            connection.peer,
            connection.endpoint.name,
        )
        if not self._complaints:
            self._hub.loop.call_later(_REPORT_SECONDS, self._report)
        self._complaints[key] = 0

    def _report(self) -> None:
        complaints, self._complaints = self._complaints, {}
        for (address, reason), count in complaints.items():
            if count:
                log.warning(
                    "closed further connections within a second: %s count=%d peer=%s",
                    reason,
                    count,
                    address,
                )

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._hub.loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        waiting, monotonic = self._waiting, self._hub.monotonic
        until = monotonic() + _TURN_SECONDS
        for _ in range(_STEPS_PER_TURN):
            if not waiting:
                return
            address = next(iter(waiting))
            queue = waiting.pop(address)
            handshake = queue.popleft()
            if queue:
                waiting[address] = queue  # at the end: others come first
            if not handshake.connection.closed:
                handshake.go_on()
                if monotonic() >= until:
                    break
        if waiting:
            self._schedule()
