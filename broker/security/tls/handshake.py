"""Server-side TLS handshakes, scheduled so that a burst of them does not delay requests.

One handshake costs as much as a hundred requests. Handshakes that have input therefore wait in a
queue, and share the turns of one account in the scheduler, round-robin across listeners and client
addresses.

Clients abandon slow handshakes and start new ones, so a long queue would sustain itself. Abandoned
handshakes are therefore dropped without a signature, and those that have begun finish first.
"""

import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kavka.broker.network import lanes
from kavka.broker.network.scheduler import Account
from kavka.broker.security.tls.failures import describe_non_tls_peer, handshake_failure
from kavka.broker.security.tls.stream import ScratchBuffers, TlsStream, TlsWriter
from kavka.config.limits import TLS_HANDSHAKE_SECONDS_MAX
from kavka.runtime.loggers import get_logger
from kavka.security.tls.principal import PrincipalMappingError

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.network.manager import ConnectionManager

log = get_logger("kavka.network")

_PEEK_BYTES: Final = 16  # enough to recognize the client's protocol
_USUAL_STEPS_MAX: Final = 3  # a ClientHello, another after a HelloRetryRequest, and Finished


class Handshake:
    """The TLS handshake of one connection.

    This object reads from the connection's socket until the TLS session is established.
    """

    def __init__(
        self,
        handshakes: "Handshakes",
        context: ssl.SSLContext,
        principal_of: Callable[[bytes], str] | None,
        connection: "Connection",
    ) -> None:
        """Set up the handshake. ``principal_of`` maps a client certificate (DER) to a principal."""
        self.connection = connection
        self._handshakes = handshakes
        self._context = context
        self._principal_of = principal_of
        self._stream: TlsStream | None = None  # created when the first bytes arrive
        self._reading = False
        self._steps = 0
        handshakes.add(self)
        self._start_reading()

    @property
    def has_priority(self) -> bool:
        """Whether the next step precedes new handshakes. Endless small steps would starve those."""
        return 0 < self._steps < _USUAL_STEPS_MAX

    def step(self) -> None:
        """Process the input that has arrived."""
        connection = self.connection
        self._steps += 1
        try:
            stream = self._stream or self._open_stream()
            if stream is None:
                return
            finished = stream.do_handshake(is_first=self._steps == 1)
        except BlockingIOError, InterruptedError:
            self._start_reading()
            return
        except EOFError:
            log.debug("Peer disconnected during the TLS handshake %s", connection.log_fields())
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
        if finished:
            self._finish(stream)
        elif stream.has_input:
            self._handshakes.enqueue(self)
        else:
            self._start_reading()
        connection.flush()

    def fail(self, reason: str) -> None:
        """Close the connection, and count a failed authentication."""
        self.connection.traffic.failed_logins += 1
        self.connection.close(reason)

    def abort(self) -> None:
        """Stop, because the connection is closing."""
        self._stop_reading()
        self._handshakes.remove(self)

    def _open_stream(self) -> TlsStream | None:
        """Create the TLS session for the connection.

        If the client's first bytes are not TLS, closes the connection instead and returns None.
        """
        connection = self.connection
        prefix = connection.socket.recv(_PEEK_BYTES, socket.MSG_PEEK)
        if not prefix:
            raise EOFError
        reason = describe_non_tls_peer(prefix, connection.endpoint.protocol)
        if reason is not None:
            self.fail(reason)
            return None
        self._stream = TlsStream(self._context, connection.socket, self._handshakes.scratch)
        connection.start_encrypting(TlsWriter(connection.socket, self._stream, connection.traffic))
        return self._stream

    def _finish(self, stream: TlsStream) -> None:
        certificate = stream.session.getpeercert(binary_form=True)
        principal = None
        if certificate is not None and self._principal_of is not None:
            try:
                principal = self._principal_of(certificate)
            except PrincipalMappingError as error:
                self.fail(str(error))
                return
        self._handshakes.remove(self)
        self.connection.finish_handshake(stream, certificate, principal)

    def _on_readable(self) -> None:
        self._stop_reading()
        self._handshakes.enqueue(self)

    def _start_reading(self) -> None:
        self._reading = True
        self._handshakes.loop.add_reader(self.connection.socket.fileno(), self._on_readable)

    def _stop_reading(self) -> None:
        if self._reading:
            self._reading = False
            self._handshakes.loop.remove_reader(self.connection.socket.fileno())


class Handshakes:
    """The handshakes in progress on one event loop."""

    def __init__(self, manager: "ConnectionManager") -> None:
        self.loop = manager.loop
        self.scratch = ScratchBuffers()
        self.deadlines: dict[Handshake, float] = {}  # earliest first
        self._monotonic = manager.monotonic
        self._scheduler = manager.scheduler
        self._account = Account(lanes.CONNECT)
        # by listener and client address, in round-robin order
        self._queues: dict[tuple[str, str], deque[Handshake]] = {}
        self._scheduled = False

    def add(self, handshake: Handshake) -> None:
        """Start the timeout of a new handshake."""
        self.deadlines[handshake] = self._monotonic() + TLS_HANDSHAKE_SECONDS_MAX

    def remove(self, handshake: Handshake) -> None:
        """Cancel the timeout of a finished or aborted handshake."""
        self.deadlines.pop(handshake, None)

    def enqueue(self, handshake: Handshake) -> None:
        """Schedule the next step of a handshake that has input."""
        connection = handshake.connection
        queue = self._queues.setdefault((connection.endpoint.name, connection.address[0]), deque())
        if handshake.has_priority:
            queue.appendleft(handshake)
        else:
            queue.append(handshake)
        self._schedule()

    def expire(self) -> None:
        """Close the connections whose handshake has timed out."""
        now = self._monotonic()
        for handshake, deadline in list(self.deadlines.items()):
            if deadline > now:
                break
            handshake.fail(f"the TLS handshake timed out after {TLS_HANDSHAKE_SECONDS_MAX} s")

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._scheduler.enqueue(self._account, self._take_turn)

    def _take_turn(self, deadline: float) -> None:
        self._scheduled = False
        queues = self._queues
        while queues:
            source = next(iter(queues))
            queue = queues.pop(source)
            handshake = queue.popleft()
            if queue:
                queues[source] = queue  # now last in the order
            if not handshake.connection.closed:
                handshake.step()
                if self._monotonic() >= deadline:
                    break
        if queues:
            self._schedule()
