"""Per-connection SASL authentication, Kafka's ``SaslServerAuthenticator``.

The authenticator sits in front of the dispatcher, feeds frames to an :class:`Exchange` and encodes
the responses. Until the client is authenticated, it accepts only ApiVersions, SaslHandshake and
SaslAuthenticate, in small frames. It then hands the connection to the dispatcher, unless the
session can expire (``connections.max.reauth.ms`` or a token's lifetime, KIP-368); in that case it
stays in front to enforce the expiry.

A failure is reported, and the connection closed, after
``connection.failed.authentication.delay.ms``. The delay starts when the token arrives, which hides
how long verification took.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.audit.log import audit_login
from kavka.broker.requests.request import Disconnect, Pending
from kavka.broker.security.sasl.exchange import (
    AuthenticationFailed,
    BlockingStep,
    Exchange,
    IllegalSaslState,
    Mechanism,
    Reply,
    Session,
    State,
    UnsupportedMechanism,
)
from kavka.config.limits import FRAME_BYTES_MIN
from kavka.protocol import codec, headers, keys
from kavka.protocol.errors import ErrorCode, MalformedFrame
from kavka.protocol.headers import API_VERSIONS, RequestHeader
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection, Service
    from kavka.broker.network.writer import EncodedResponse
    from kavka.runtime.clock import Clock

log = get_logger("kavka.security")

HANDSHAKE: Final = 17
AUTHENTICATE: Final = 36

_SIZE: Final = Struct(">i")
_KEY: Final = Struct(">h")
_VERSIONS_ERROR: Final = slice(8, 10)  # error_code in an ApiVersions response of any version
_REAUTHENTICATION_SECONDS_MIN: Final = 1.0


class ListenerPolicy(NamedTuple):
    """The mechanisms and session limits of one listener."""

    mechanisms: Mapping[str, Callable[[], Mechanism]]
    max_session_ms: Callable[[str], int]
    """Returns the maximum session lifetime for a mechanism; 0 means unlimited."""


class SaslContext(NamedTuple):
    """State that all authenticators of a broker share."""

    offered_versions: Mapping[int, tuple[int, int]]
    clock: "Clock"
    loop: asyncio.AbstractEventLoop
    executor: Callable[[], Executor]
    """Returns the thread pool for key derivations, which would block the event loop."""
    max_frame: int
    failure_delay: Callable[[], float]
    """Returns the delay in seconds before a failure is reported."""


class SaslAuthenticator:
    """The request handler that authenticates one connection on a SASL listener."""

    __slots__ = (
        "_context",
        "_dispatcher",
        "_exchange",
        "_expires",
        "_policy",
        "_reauthenticated",
        "_session",
    )

    def __init__(self, context: SaslContext, policy: ListenerPolicy, dispatcher: "Service") -> None:
        self._context = context
        self._dispatcher = dispatcher
        self._policy = policy
        self._exchange = Exchange(policy.mechanisms)
        self._session: Session | None = None
        self._expires: float | None = None  # on the monotonic clock
        self._reauthenticated = float("-inf")  # start of the last re-authentication

    @property
    def expects_raw_token(self) -> bool:
        """Whether the next frame is a bare SASL token, as after SaslHandshake v0, not a request."""
        return self._exchange.state is State.RAW

    # -- the service --------------------------------------------------------------------------

    def serve(self, connection: "Connection", frame: memoryview) -> "EncodedResponse | Pending":
        """Handle one request or bare SASL token from the client.

        Returns the encoded response, or a :class:`Pending` if the response is not ready yet.
        """
        if self._exchange.state is State.COMPLETE:
            return self._serve_authenticated(connection, frame)
        arrived = self._context.clock.monotonic()
        if self._exchange.state is State.RAW:
            return self._on_token(connection, bytes(frame), None, arrived)
        try:
            return self._on_request(connection, frame, arrived)
        except (MalformedFrame, IllegalSaslState) as error:
            return self._reject(connection, None, str(error), arrived)

    def encode(self, pending: Pending) -> "EncodedResponse":
        """Return the encoded bytes of a delayed response, once ``pending`` has completed."""
        if pending.request is not None:
            return self._dispatcher.encode(pending)
        response = pending.response
        assert response is None or isinstance(response, bytes), "responses are already encoded"
        return response

    # -- after authentication -----------------------------------------------------------------

    def _serve_authenticated(
        self, connection: "Connection", frame: memoryview
    ) -> "EncodedResponse | Pending":
        if self._expires is not None:
            now = self._context.clock.monotonic()
            if _KEY.unpack_from(frame)[0] == HANDSHAKE:
                if now - self._reauthenticated >= _REAUTHENTICATION_SECONDS_MIN:
                    self._reauthenticated = now
                    self._exchange = Exchange(self._policy.mechanisms, self._session)
                    return self.serve(connection, frame)
            elif now >= self._expires:
                raise Disconnect(
                    "the session has expired without re-authentication "
                    f"principal={connection.principal}"
                )
        return self._dispatcher.serve(connection, frame)

    # -- during authentication ------------------------------------------------------------------

    def _on_request(
        self, connection: "Connection", frame: memoryview, arrived: float
    ) -> "EncodedResponse | Pending":
        header, at = headers.parse_request_header(frame)
        exchange = self._exchange
        if header.api_key == API_VERSIONS and exchange.state is not State.FRAMED:
            return self._on_versions(connection, frame)
        if header.api_key == HANDSHAKE and exchange.state is not State.FRAMED:
            self._require_version(header)
            request = codec.decode(SaslHandshakeRequest, frame, header.api_version, at)
            return self._on_handshake(connection, request, header, arrived)
        if exchange.state is not State.FRAMED:
            name = keys.api_name(header.api_key)
            raise IllegalSaslState(
                f"Unexpected Kafka request of type {name} during SASL handshake."
            )
        if header.api_key == AUTHENTICATE:
            self._require_version(header)
            token = codec.decode(SaslAuthenticateRequest, frame, header.api_version, at).auth_bytes
            return self._on_token(connection, token, header, arrived)
        return self._on_unexpected_request(connection, header, arrived)

    def _require_version(self, header: RequestHeader) -> None:
        low, high = self._context.offered_versions.get(header.api_key, (0, -1))
        if not low <= header.api_version <= high:
            name = keys.api_name(header.api_key)
            raise MalformedFrame(f"Version {header.api_version} is not supported for {name}")

    def _on_versions(self, connection: "Connection", frame: memoryview) -> "EncodedResponse":
        self._exchange.expect_versions()
        encoded = self._dispatcher.serve(connection, frame)
        assert isinstance(encoded, bytes), "ApiVersions is never delayed"
        if encoded[_VERSIONS_ERROR] == b"\0\0":  # after an error the client may retry
            self._exchange.versions_sent()
        return encoded

    def _on_handshake(
        self,
        connection: "Connection",
        request: SaslHandshakeRequest,
        header: RequestHeader,
        arrived: float,
    ) -> "EncodedResponse | Pending":
        exchange = self._exchange
        response = SaslHandshakeResponse(mechanisms=exchange.enabled)
        try:
            exchange.handshake(request.mechanism, header.api_version)
        except UnsupportedMechanism as error:
            response.error_code = ErrorCode.UNSUPPORTED_SASL_MECHANISM
            encoded = headers.encode_response(header.correlation_id, response, header.api_version)
            return self._reject(connection, encoded, str(error), arrived)
        if exchange.state is State.RAW:
            connection.min_frame = 0  # tokens may be smaller than any request
        return headers.encode_response(header.correlation_id, response, header.api_version)

    def _on_unexpected_request(
        self, connection: "Connection", header: RequestHeader, arrived: float
    ) -> Pending:
        """Reject a request that arrives instead of the next SASL token, and close the connection.

        A SaslHandshake or ApiVersions request gets an error response first. Other requests get no
        response.
        """
        encoded = None
        response: SaslHandshakeResponse | ApiVersionsResponse | None = None
        if header.api_key == HANDSHAKE:
            response = SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
        elif header.api_key == API_VERSIONS:
            response = ApiVersionsResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
        low, high = self._context.offered_versions.get(header.api_key, (0, -1))
        if response is not None and low <= header.api_version <= high:
            encoded = headers.encode_response(header.correlation_id, response, header.api_version)
        name = keys.api_name(header.api_key)
        reason = f"Unexpected Kafka request of type {name} during SASL authentication."
        return self._reject(connection, encoded, reason, arrived)

    # -- tokens ---------------------------------------------------------------------------------

    def _on_token(
        self,
        connection: "Connection",
        token: bytes,
        header: RequestHeader | None,
        arrived: float,
    ) -> "EncodedResponse | Pending":
        """Process a SASL token from the client.

        ``header`` is the header of the SaslAuthenticate request, or None if the client sent the
        token without a Kafka request around it.
        """
        try:
            step = self._exchange.token(token)
            if isinstance(step, Reply):
                return self._respond(connection, step, header)
        except AuthenticationFailed as error:
            return self._reject_token(connection, error, header, arrived)
        pending = Pending(exclusive=True)
        context = self._context
        future = context.loop.run_in_executor(context.executor(), step.compute)
        future.add_done_callback(
            partial(self._on_step_done, connection, step, header, arrived, pending)
        )
        return pending

    def _on_step_done(
        self,
        connection: "Connection",
        step: BlockingStep,
        header: RequestHeader | None,
        arrived: float,
        pending: Pending,
        future: "asyncio.Future[object]",
    ) -> None:
        if pending.cancelled or future.cancelled():
            return
        try:
            reply = self._exchange.finish_step(step, future.result())
            encoded = self._respond(connection, reply, header, pending)
        except AuthenticationFailed as error:
            self._reject_token(connection, error, header, arrived, pending)
        except Exception:
            log.exception("Failed to verify credentials peer=%s", connection.peer)
            failure = AuthenticationFailed("internal error")
            self._reject_token(connection, failure, header, arrived, pending)
        else:
            assert encoded is pending

    def _respond(
        self,
        connection: "Connection",
        reply: Reply,
        header: RequestHeader | None,
        pending: Pending | None = None,
    ) -> "EncodedResponse | Pending":
        is_current = None if reply.identity is None else reply.identity.is_current
        if is_current is not None and not is_current():
            # Clients give up after an error response, yet the same password may have been set
            # again. After a mere disconnect they retry.
            reason = "the credential was changed or removed during the login"
            return self._reject(connection, None, reason, self._context.clock.monotonic(), pending)
        session = self._exchange.take(reply)
        lifetime_ms = None if session is None else self._lifetime_ms(session)
        if header is None:
            encoded = _SIZE.pack(len(reply.token)) + reply.token
        else:
            response = SaslAuthenticateResponse(
                auth_bytes=reply.token, session_lifetime_ms=lifetime_ms or 0
            )
            encoded = headers.encode_response(header.correlation_id, response, header.api_version)
        if pending is not None:
            pending.complete(encoded)  # first, because only this service can encode it
        if session is not None:
            self._open_session(connection, session, lifetime_ms)
        return encoded if pending is None else pending

    def _lifetime_ms(self, session: Session) -> int | None:
        """Return the session's lifetime in milliseconds, or None if the lifetime is unlimited.

        The lifetime is 0 if the client's OAuth token has already expired, but was accepted because
        of the allowed clock skew. Such a session ends with the client's next request.
        """
        limits = [self._policy.max_session_ms(session.mechanism) or None]
        if session.identity.expires_ms is not None:
            limits.append(session.identity.expires_ms - self._context.clock.wall_ms())
        lifetimes = [max(0, limit) for limit in limits if limit is not None]
        return min(lifetimes, default=None)

    def _open_session(
        self, connection: "Connection", session: Session, lifetime_ms: int | None
    ) -> None:
        identity = session.identity
        self._session = session
        connection.principal = f"User:{identity.name}"
        connection.by_token = identity.by_token
        connection.is_credential_current = identity.is_current
        connection.max_frame = self._context.max_frame
        connection.min_frame = FRAME_BYTES_MIN
        if log.isEnabledFor(logging.DEBUG):
            log.debug(
                "Client authenticated principal=%r mechanism=%s peer=%s listener=%s",
                connection.principal,
                session.mechanism,
                connection.peer,
                connection.endpoint.name,
            )
        if lifetime_ms is not None:
            self._expires = self._context.clock.monotonic() + lifetime_ms / 1000
        else:
            self._expires = None
            if not connection.closed:
                connection.service = self._dispatcher

    # -- failures ---------------------------------------------------------------------------------

    def _reject_token(
        self,
        connection: "Connection",
        error: AuthenticationFailed,
        header: RequestHeader | None,
        arrived: float,
        pending: Pending | None = None,
    ) -> Pending:
        encoded = None
        if header is not None:
            response = SaslAuthenticateResponse(
                error_code=ErrorCode.SASL_AUTHENTICATION_FAILED,
                error_message=error.client_message or self._exchange.generic_failure,
            )
            encoded = headers.encode_response(header.correlation_id, response, header.api_version)
        return self._reject(connection, encoded, str(error), arrived, pending)

    def _reject(
        self,
        connection: "Connection",
        encoded: bytes | None,
        reason: str,
        arrived: float,
        pending: Pending | None = None,
    ) -> Pending:
        """Send the error response and close the connection, after the failed-authentication delay.

        No further frame is read in the meantime.
        """
        self._exchange.fail()
        connection.traffic.failed_logins += 1
        audit_login(connection, self._exchange.mechanism, f"authentication failed: {reason}")
        connection.note_rejection(f"{self._exchange.mechanism or 'SASL'} login failed: {reason}")
        if pending is None:
            pending = Pending(exclusive=True)
        context = self._context
        delay = arrived + context.failure_delay() - context.clock.monotonic()
        timer = context.loop.call_later(
            max(0.0, delay), _send_and_close, connection, pending, encoded
        )
        pending.on_disconnect(timer.cancel)
        return pending


def _send_and_close(connection: "Connection", pending: Pending, encoded: bytes | None) -> None:
    if pending.cancelled:
        return
    pending.complete(encoded)
    connection.flush()
    connection.close()
