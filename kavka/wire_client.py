"""A Kafka protocol client: one connection to a broker, with pipelined requests.

Brokers use this client for controller requests, replica fetches, controlled shutdown and
transaction markers. The management client is also built on it. The caller chooses each request's
version.

If the connection breaks or a response times out, all in-flight requests fail and the client is
closed. The broker may nevertheless have applied those requests. Reconnecting is up to the caller.

A request that sends or fetches records is a *transfer*, which on a narrow link can take longer than
any timeout. Its bytes earn more time, for it and the requests behind it, so it times out only if it
stalls or trickles. A caller that needs a fixed deadline for a transfer uses ``asyncio.timeout``.

SASL authentication uses SaslHandshake and SaslAuthenticate before any other request, with the
mechanisms of :mod:`kavka.protocol.sasl.client`. If the broker limits the session's lifetime, the
first request after half of it *renews* the session (KIP-368): new requests are held, those in
flight finish, and the client authenticates again on the same connection. An idle connection needs
no renewal, because brokers accept a SaslHandshake even after the session has expired.
"""

import asyncio
import math
import secrets
import socket
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from kavka.config.limits import (
    FRAME_BYTES_PER_SECOND_MIN,
    IN_FLIGHT_REQUESTS_MAX,
    RESPONSE_BYTES_MAX,
)
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, MalformedFrame
from kavka.protocol.headers import encode_request, parse_response_header
from kavka.protocol.keys import APPEND_COPY, LOGIN_CLIENT_ID
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kavka.protocol.messages.k58_envelope import EnvelopeRequest
from kavka.protocol.sasl.client import PlainClient, SaslClient, SaslClientError, ScramClient
from kavka.protocol.sasl.scram import MECHANISMS
from kavka.protocol.schema import Message
from kavka.runtime import resolver
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged

if TYPE_CHECKING:
    from ssl import SSLContext


log = get_logger("kavka.replication")


_SIZE: Final = Struct(">i")
_MIN_RESPONSE_SIZE: Final = 4  # a correlation id
_BUFFER: Final = 1 << 16
_KEPT_BUFFER_MAX: Final = 12 << 20  # a larger buffer is freed after its response is handled
_LAST_CORRELATION_ID: Final = 2**31 - 1
_TRANSFERS: Final = frozenset({0, 1, 78, APPEND_COPY})  # with Produce, Fetch and ShareFetch
_RESET_ON_CLOSE: Final = Struct("ii").pack(1, 0)  # SO_LINGER with a time of zero
_SASL_APIS: Final = frozenset({SaslHandshakeRequest.API_KEY, SaslAuthenticateRequest.API_KEY})
_LIFETIME_SINCE: Final = 1  # the version of SaslAuthenticate that reports a session's lifetime
_RENEW_AFTER_SHARE: Final = 0.5  # of the lifetime; the rest is for requests that are read late
_RENEWAL_INTERVAL_MIN: Final = 1.1  # brokers accept one re-authentication per second


class BrokerUnavailable(Exception):
    """A broker was unreachable, closed the connection or timed out. The call can be retried."""


class RequestTimedOut(BrokerUnavailable):
    """The connection was closed because a response did not arrive in time."""


class BrokerAddress(NamedTuple):
    """A broker's id and the address of its listener."""

    node_id: int
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.node_id} at {self.host}:{self.port}"


class ClientSecurity(NamedTuple):
    """The TLS and SASL setup of a connection. The default is plaintext without authentication.

    ``tls`` is a function that returns the SSL context for each new connection. ``handshake`` is a
    function that sends the authentication requests, and runs again for each renewal of the session.
    If ``handshake`` raises an exception, the connection is closed.
    """

    tls: "Callable[[], SSLContext] | None" = None
    check_hostname: bool = True  # False disables hostname verification
    handshake: "Callable[[BrokerClient], Awaitable[None]] | None" = None


PLAINTEXT: Final = ClientSecurity()

OnBody = Callable[[memoryview], None]
OnFailure = Callable[[Exception], None]


def _is_transfer(request: Message) -> bool:
    if isinstance(request, EnvelopeRequest):  # the inner request starts with its API key
        return int.from_bytes(request.request_data[:2]) in _TRANSFERS
    return request.API_KEY in _TRANSFERS


def _discard_unsent_on_close(transport: asyncio.Transport) -> None:
    """Keep the kernel from retransmitting requests after their connection is closed.

    When a broken link returns, such a request would arrive after newer ones on the next connection,
    and bring back old metadata or end a later transaction.
    """
    if transport.is_closing():
        return
    sock = transport.get_extra_info("socket")
    if sock is not None:
        # The broker may have reset the connection, or a user's tests may have blocked sockets.
        with suppress(Exception):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)


class _Call:
    """A request that awaits its response."""

    __slots__ = (
        "correlation_id",
        "deadline",
        "is_transfer",
        "key",
        "on_body",
        "on_failure",
        "timeout",
        "version",
    )

    def __init__(
        self,
        key: int,
        is_transfer: bool,
        version: int,
        correlation_id: int,
        timeout: float,
        on_body: OnBody,
        on_failure: OnFailure,
    ) -> None:
        self.key = key
        self.is_transfer = is_transfer
        self.version = version
        self.correlation_id = correlation_id
        self.timeout = timeout
        self.deadline = math.inf  # until the request is sent
        self.on_body = on_body
        self.on_failure = on_failure


class BrokerClient(asyncio.BufferedProtocol):
    """A connection to one broker. Create it with :meth:`connect`. Owned by the event loop."""

    def __init__(
        self,
        address: BrokerAddress,
        client_id: str,
        request_timeout: float,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.address = address
        self.closed = False
        self._client_id = client_id
        self._timeout = request_timeout
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._calls: deque[_Call] = deque()
        self._correlation_id = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf  # while no timer is set
        self._extended_until = 0.0  # the deadline that transfers have earned
        self._unsent: deque[memoryview] = deque()
        self._is_writing_paused = False
        self._written = 0  # bytes since the transport last drained
        self._buffer = bytearray(_BUFFER)
        self._view = memoryview(self._buffer)
        self._start = 0  # start of the received bytes that are not yet handled
        self._end = 0
        self._close_callbacks: list[Callable[[], object]] = []
        self._handshake: Callable[[BrokerClient], Awaitable[None]] | None = None
        self._authenticate_version: int | None = None
        self._session_started = 0.0
        self._renew_at = math.inf
        self._held: list[tuple[_Call, bytes]] = []  # requests that wait for a renewal
        self._renewal: asyncio.Task[None] | None = None

    @classmethod
    async def connect(
        cls,
        address: BrokerAddress,
        client_id: str,
        *,
        request_timeout: float,
        connect_timeout: float = 10.0,
        security: ClientSecurity = PLAINTEXT,
    ) -> "BrokerClient":
        """Connect and authenticate. Times are in seconds, and the DNS lookup has its own timeout.

        Raises BrokerUnavailable, and any error of ``security.handshake``.
        """
        loop = asyncio.get_running_loop()
        tls: dict[str, object] = {}
        if security.tls is not None:
            tls["ssl"] = security.tls()
            tls["server_hostname"] = address.host if security.check_hostname else ""

        async def connect_to(ip: str) -> BrokerClient:
            protocol = cls(address, client_id, request_timeout, loop)
            try:
                await loop.create_connection(lambda: protocol, ip, address.port, **cast(Any, tls))
            except asyncio.CancelledError:
                resolver.abort_cancelled(protocol._transport)
                raise
            if tls and protocol._transport is not None and not protocol.closed:
                protocol._transport.set_write_buffer_limits(_BUFFER)  # as without TLS
            return protocol

        client: BrokerClient | None = None
        try:
            answer = await resolver.resolve(address.host)
            async with asyncio.timeout(connect_timeout):
                ip, client = await resolver.connect_to_any(answer, connect_to)
                if security.handshake is not None:
                    client._handshake = security.handshake
                    await security.handshake(client)
        except BaseException as error:
            if client is not None:
                client.close()
            if isinstance(error, TimeoutError):
                raise BrokerUnavailable(
                    f"connecting to broker {address} timed out after {connect_timeout:g} s"
                ) from None
            if isinstance(error, OSError):
                raise BrokerUnavailable(
                    f"cannot connect to broker {address}: {error.strerror or error}"
                ) from error
            raise
        assert client is not None
        if not answer.is_current:
            client.when_closed(start_logged(client._close_if_moved(ip)).cancel)
        return client

    async def _close_if_moved(self, ip: str) -> None:
        # Another broker may have the old address by now, and would keep the connection open.
        if await resolver.has_moved(self.address.host, ip):
            self.close("its IP address has changed")

    def __repr__(self) -> str:
        return f"<BrokerClient {self.address}>"

    # -- requests ---------------------------------------------------------------------------

    def send[R: Message](
        self, request: Message, response: type[R], version: int, timeout: float | None = None
    ) -> "asyncio.Future[R]":
        """Send a request, and return a future for the decoded response.

        The future fails with BrokerUnavailable, or with MalformedFrame if the response is invalid.
        An invalid response also closes the connection. If the session cannot be renewed, the future
        fails as :meth:`connect` would.

        Use :meth:`exchange` instead if the response contains records. Records are views of the
        receive buffer, which may be overwritten before the caller gets the future's result.
        """
        future: asyncio.Future[R] = self._loop.create_future()

        def on_response(body: memoryview) -> None:
            message = codec.decode(response, body, version)
            if not future.done():
                future.set_result(message)

        def failed(error: Exception) -> None:
            if not future.done():
                future.set_exception(error)

        self.exchange(request, version, on_response, failed, timeout)
        return future

    def exchange(
        self,
        request: Message,
        version: int,
        on_body: OnBody,
        on_failure: OnFailure,
        timeout: float | None = None,
    ) -> None:
        """Send a request, and pass the undecoded response body to ``on_body`` (zero-copy).

        The body is a view of the receive buffer, and is valid only until ``on_body`` returns. If
        the request fails or ``on_body`` raises, ``on_failure`` is called. Neither callback runs
        before this method returns. ``timeout`` is in seconds, and defaults to the connection's
        timeout.
        """
        key = request.API_KEY
        assert key is not None
        is_sasl = key in _SASL_APIS
        is_full = len(self._calls) + len(self._held) >= IN_FLIGHT_REQUESTS_MAX
        if self.closed or (is_full and not is_sasl):
            what = "is closed" if self.closed else "has too many requests in flight"
            error = BrokerUnavailable(f"the connection to broker {self.address} {what}")
            self._loop.call_soon(on_failure, error)
            return
        number = self._correlation_id
        self._correlation_id = 0 if number == _LAST_CORRELATION_ID else number + 1
        frame = encode_request(key, version, number, self._client_id, request)
        if timeout is None:
            timeout = self._renewal_timeout() if is_sasl and self._held else self._timeout
        call = _Call(key, _is_transfer(request), version, number, timeout, on_body, on_failure)
        now = self._loop.time()
        awaits_renewal = bool(self._held) or now >= self._renew_at
        if awaits_renewal and not is_sasl:
            self._held.append((call, frame))
            self._renew_if_drained()
        else:
            self._transmit(call, frame, now)

    def when_closed(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` when either side closes the connection.

        If the connection is already closed, the call is scheduled at once.
        """
        if self.closed:
            self._loop.call_soon(callback)
        else:
            self._close_callbacks.append(callback)

    def close(self, reason: str = "the connection was closed") -> None:
        """Close the connection, and fail all in-flight requests."""
        self._finish(BrokerUnavailable(f"broker {self.address}: {reason}"))

    # -- the SASL session -------------------------------------------------------------------

    async def authenticate_version(self) -> int:
        """Return the version of SaslAuthenticate to use. The first call must precede the login."""
        if self._authenticate_version is None:
            own_id = self._client_id
            self._client_id = LOGIN_CLIENT_ID  # for this one request, which is encoded at once
            offer = self.send(ApiVersionsRequest(), ApiVersionsResponse, 0)
            self._client_id = own_id
            highest = {each.api_key: each.max_version for each in (await offer).api_keys}
            assert SaslAuthenticateRequest.API_KEY is not None
            offered = highest.get(SaslAuthenticateRequest.API_KEY, 0)
            self._authenticate_version = min(offered, _LIFETIME_SINCE)
        return self._authenticate_version

    def note_session(self, started: float, lifetime: float) -> None:
        """Record a login's event loop time and its lifetime in seconds, or 0 if it has no limit."""
        self._session_started = started
        self._renew_at = started + lifetime * _RENEW_AFTER_SHARE if lifetime > 0 else math.inf

    def note_throttle(self, seconds: float) -> None:
        """Record that the broker reads no request for this long, while the session runs out."""
        now = self._loop.time()
        if now + seconds >= self._renew_at:
            self._renew_at = now

    def _renew_if_drained(self) -> None:
        # Behind a waiting request the login could time out, and take that request with it.
        if not self._calls and self._renewal is None:
            self._renewal = start_logged(self._renew(), self._loop)

    def _renewal_timeout(self) -> float:
        """Return the first held request's timeout, because the login waits in its place."""
        call, _ = self._held[0]
        return call.timeout

    async def _renew(self) -> None:
        """Authenticate again, and then send the held requests."""
        assert self._handshake is not None
        await asyncio.sleep(self._session_started + _RENEWAL_INTERVAL_MIN - self._loop.time())
        try:
            async with asyncio.timeout(self._renewal_timeout()):
                await self._handshake(self)
        except TimeoutError:
            self._finish(RequestTimedOut(f"broker {self.address}: re-authentication timed out"))
            return
        except Exception as error:
            self._finish(error)
            return
        self._renewal = None
        held, self._held = self._held, []
        for call, frame in held:
            self._transmit(call, frame, self._loop.time())

    # -- asyncio protocol callbacks ---------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def pause_writing(self) -> None:
        self._is_writing_paused = True

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        self._extend_deadline(self._written)
        self._written = 0
        self._loop.call_soon(self._write)  # the transport is in the middle of its own write

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._view[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        self._end += nbytes
        self._extend_deadline(nbytes)
        try:
            self._deliver()
            if self._held:
                self._renew_if_drained()
        except MalformedFrame as error:
            log.error("Received a malformed response error=%s broker=%s", error, self.address)
            self._finish(error)
        except Exception as error:
            # The response callback failed partway, so the caller's state is unknown.
            log.exception("Failed to handle a response broker=%s", self.address)
            self._finish(error)

    def eof_received(self) -> bool:
        return False  # the transport then closes and calls connection_lost

    def connection_lost(self, exc: Exception | None) -> None:
        why = "the connection was closed by the broker" if exc is None else str(exc)
        self._finish(BrokerUnavailable(f"broker {self.address}: {why}"))

    # -- internals --------------------------------------------------------------------------

    def _transmit(self, call: _Call, frame: bytes, now: float) -> None:
        """Put a request in flight, and start its timeout."""
        assert self._transport is not None
        call.deadline = now + call.timeout
        if not self._calls:
            self._extended_until = 0.0
        self._calls.append(call)
        if call.deadline < self._timer_at:  # the timer may be left from an answered request
            self._set_timer(call.deadline)
        is_upload = call.is_transfer and len(frame) > _BUFFER
        if is_upload or self._unsent or self._is_writing_paused:
            self._unsent.append(memoryview(frame))
            self._write()
        else:
            self._written += len(frame)
            self._transport.write(frame)

    def _write(self) -> None:
        """Pass requests to the transport in chunks, so that its flow control shows progress."""
        transport, unsent = self._transport, self._unsent
        assert transport is not None
        while unsent and not self._is_writing_paused and not transport.is_closing():
            data = unsent.popleft()
            if len(data) > _BUFFER:
                unsent.appendleft(data[_BUFFER:])
                data = data[:_BUFFER]
            self._written += len(data)
            transport.write(data)

    def _extend_deadline(self, size: int) -> None:
        """Give a transfer the time that ``size`` bytes may take, up to one timeout from now."""
        if not self._calls or not (call := self._calls[0]).is_transfer:
            return
        earned = max(call.deadline, self._extended_until) + size / FRAME_BYTES_PER_SECOND_MIN
        self._extended_until = min(earned, self._loop.time() + call.timeout)

    def _deliver(self) -> None:
        while not self.closed:
            have = self._end - self._start
            if have < 4:
                self._ensure_capacity(_BUFFER)
                return
            size = _SIZE.unpack_from(self._buffer, self._start)[0]
            if not _MIN_RESPONSE_SIZE <= size <= RESPONSE_BYTES_MAX:
                raise MalformedFrame(f"invalid response size: {size} bytes")
            if have < 4 + size:
                self._ensure_capacity(4 + size)
                return
            at = self._start + 4
            self._start = at + size
            if not self._calls:
                raise MalformedFrame("received a response with no request in flight")
            call = self._calls.popleft()
            try:
                frame = self._view[at : self._start]
                number, body = parse_response_header(call.key, call.version, frame)
                if number != call.correlation_id:
                    raise MalformedFrame(f"correlation id {number}, expected {call.correlation_id}")
                call.on_body(frame[body:])
            except Exception as error:
                call.on_failure(error)
                raise

    def _ensure_capacity(self, needed: int) -> None:
        """Make room in the receive buffer for ``needed`` bytes, counting from the first unread
        byte.
        """
        start, end = self._start, self._end
        have = end - start
        size = len(self._buffer)
        if size > _KEPT_BUFFER_MAX and needed <= _BUFFER:
            size = _BUFFER
        elif needed > size:
            size = needed
        elif start + needed <= size and end < size:
            if not have:
                self._start = self._end = 0
            return
        if size == len(self._buffer):
            self._buffer[:have] = self._buffer[start:end]
        else:
            buffer = bytearray(size)
            buffer[:have] = self._view[start:end]
            self._buffer = buffer
            self._view = memoryview(buffer)
        self._start, self._end = 0, have

    def _set_timer(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = self._loop.call_at(deadline, self._on_timer), deadline

    def _on_timer(self) -> None:
        self._timer, self._timer_at = None, math.inf
        if not self._calls:
            return
        call = self._calls[0]
        deadline = max(call.deadline, self._extended_until)
        if deadline > self._loop.time():
            self._set_timer(deadline)
            return
        # A renewal has the same timeout as its requests, so either timer can come first.
        is_renewing = self._renewal is not None
        subject = "re-authentication" if is_renewing else f"request with API key {call.key}"
        reason = f"{subject} timed out"
        if received := self._end - self._start:
            reason += f" after {received} bytes of its response"
        self._finish(RequestTimedOut(f"broker {self.address}: {reason}"))

    def _finish(self, error: Exception) -> None:
        if self.closed:
            return
        self.closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._renewal is not None:
            self._renewal.cancel()
        if self._transport is not None:
            if self._calls:
                _discard_unsent_on_close(self._transport)
            self._transport.abort()
        self._unsent.clear()
        calls = [*self._calls, *(call for call, _ in self._held)]
        self._calls, self._held = deque(), []
        for call in calls:
            call.on_failure(error)
        callbacks, self._close_callbacks = self._close_callbacks, []
        for callback in callbacks:
            callback()


async def call[R: Message](
    address: BrokerAddress,
    client_id: str,
    request: Message,
    response: type[R],
    version: int,
    *,
    timeout: float,
    security: ClientSecurity = PLAINTEXT,
) -> R:
    """Send one request on a new connection, and return the response.

    Raises as :meth:`BrokerClient.connect` and :meth:`BrokerClient.send` do.
    """
    client = await BrokerClient.connect(
        address, client_id, request_timeout=timeout, connect_timeout=timeout, security=security
    )
    try:
        return await client.send(request, response, version)
    finally:
        client.close()


PLAIN: Final = "PLAIN"
_HANDSHAKE_VERSION: Final = 1
_NONCE_BYTES: Final = 20


def handshake(
    mechanism: str, credentials: Callable[[], tuple[str, str]]
) -> Callable[[BrokerClient], Awaitable[None]]:
    """Return a function that authenticates a new connection with SASL PLAIN or SCRAM.

    Use it as ``ClientSecurity.handshake``. ``credentials`` returns the username and password. The
    returned function raises BrokerUnavailable if authentication fails.
    """
    assert mechanism == PLAIN or mechanism in MECHANISMS, mechanism

    async def run(connection: BrokerClient) -> None:
        username, password = credentials()
        client: SaslClient
        if mechanism == PLAIN:
            client = PlainClient(username, password)
        else:
            nonce = secrets.token_urlsafe(_NONCE_BYTES)
            client = ScramClient(MECHANISMS[mechanism], username, password, nonce)
        try:
            await authenticate(connection, mechanism, client)
        except SaslClientError as error:
            raise BrokerUnavailable(
                f"broker {connection.address} rejected {mechanism} login of {username!r}: {error}"
            ) from None

    return run


async def authenticate(connection: BrokerClient, mechanism: str, client: SaslClient) -> None:
    """Authenticate with any SASL mechanism. Raises SaslClientError."""
    version = await connection.authenticate_version()
    await _send_handshake(connection, mechanism)
    await _exchange(connection, client, version)


async def _send_handshake(connection: BrokerClient, mechanism: str) -> None:
    response = await connection.send(
        SaslHandshakeRequest(mechanism=mechanism), SaslHandshakeResponse, _HANDSHAKE_VERSION
    )
    if response.error_code != ErrorCode.NONE:
        raise SaslClientError(f"the broker supports only {', '.join(response.mechanisms)}")


async def _exchange(connection: BrokerClient, client: SaslClient, version: int) -> None:
    token: bytes | None = client.first()
    while token is not None:
        sent = asyncio.get_running_loop().time()  # the broker starts the session no earlier
        request = SaslAuthenticateRequest(auth_bytes=token)
        response = await connection.send(request, SaslAuthenticateResponse, version)
        if response.error_code != ErrorCode.NONE:
            raise SaslClientError(response.error_message or f"error {response.error_code}")
        connection.note_session(sent, response.session_lifetime_ms / 1000)
        # SCRAM key derivation is slow, so it runs in a thread.
        token = await asyncio.to_thread(client.next, response.auth_bytes)
