"""The SASL state machine and the interface of its mechanisms (KIP-43, KIP-152, KIP-368).

    INITIAL ── ApiVersions ──→ HANDSHAKE ── SaslHandshake ──→ RAW or FRAMED ──→ COMPLETE
       └────────────── SaslHandshake ─────────────────────────────↗

An unexpected request leads to FAILED, which is final.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol


class Identity(NamedTuple):
    """The authenticated user."""

    name: str
    expires_ms: int | None = None
    """Expiry of the credential, in ms since the epoch; None for a password."""
    by_token: bool = False
    """Whether a delegation token was used. Such a client cannot request tokens (KIP-48)."""
    is_current: Callable[[], bool] | None = None
    """Returns whether the stored password or delegation token that was used is still valid."""


class Reply(NamedTuple):
    """The SASL token that the broker sends next. The final reply also has the user's identity."""

    token: bytes
    identity: Identity | None = None


class BlockingStep(NamedTuple):
    """A part of an authentication that is too slow to run on the event loop.

    The function ``compute`` runs in a thread. Its result is passed to the function ``then``, which
    runs on the event loop and returns the reply or raises AuthenticationFailed.
    """

    compute: Callable[[], Any]
    then: Callable[[Any], Reply]


class AuthenticationFailed(Exception):
    """Authentication failed.

    The exception text goes to the log and contains no secret. If ``client_message`` is set, the
    client gets that message instead of the generic error. ``client_message`` must not reveal
    whether a user exists.
    """

    def __init__(self, reason: str, client_message: str | None = None) -> None:
        super().__init__(reason)
        self.client_message = client_message


class Mechanism(Protocol):
    """The server side of one authentication (RFC 4422), like Java's ``SaslServer``. Does no I/O."""

    def respond(self, token: bytes) -> Reply | BlockingStep:
        """Process the client's next token. Raises AuthenticationFailed."""


class State(Enum):
    """The state of an exchange. The values appear in log messages."""

    INITIAL = "no request has been received"
    HANDSHAKE = "expecting SaslHandshake"
    RAW = "expecting a raw token"
    FRAMED = "expecting SaslAuthenticate"
    COMPLETE = "already authenticated"
    FAILED = "authentication has failed"


class Session(NamedTuple):
    """The result of a successful authentication."""

    mechanism: str
    identity: Identity


class UnsupportedMechanism(Exception):
    """The client requested a mechanism that the listener does not enable."""


class IllegalSaslState(Exception):
    """The request is not valid in the current state."""


_FRAMED_SINCE_VERSION: Final = 1  # from SaslHandshake v1, tokens use SaslAuthenticate


class Exchange:
    """The state machine of one SASL authentication or re-authentication.

    ``mechanisms`` maps the name of each enabled mechanism to its factory. For a re-authentication,
    ``previous`` is the connection's existing session.
    """

    __slots__ = ("_mechanism", "_mechanisms", "_previous", "_server", "session", "state")

    def __init__(
        self, mechanisms: Mapping[str, Callable[[], Mechanism]], previous: Session | None = None
    ) -> None:
        self.state = State.INITIAL
        self.session: Session | None = None
        self._mechanisms = mechanisms
        self._previous = previous
        self._mechanism = ""
        self._server: Mechanism | None = None

    @property
    def mechanism(self) -> str:
        """The mechanism that the client chose; empty before the handshake."""
        return self._mechanism

    @property
    def enabled(self) -> list[str]:
        """The names of the enabled mechanisms."""
        return list(self._mechanisms)

    @property
    def generic_failure(self) -> str:
        """Kafka's error message for failures whose cause the client must not learn."""
        kind = "authentication" if self._previous is None else "re-authentication"
        return (
            f"Authentication failed during {kind} due to invalid credentials with SASL mechanism "
            f"{self._mechanism}"
        )

    def expect_versions(self) -> None:
        """Raise IllegalSaslState unless an ApiVersions request is valid now."""
        if self.state is not State.INITIAL:
            raise self._illegal_state("ApiVersions")

    def versions_sent(self) -> None:
        """Record a successful ApiVersions response."""
        self.expect_versions()
        self.state = State.HANDSHAKE

    def handshake(self, mechanism: str, version: int) -> None:
        """Select a mechanism. Raises UnsupportedMechanism or IllegalSaslState."""
        if self.state not in (State.INITIAL, State.HANDSHAKE):
            raise self._illegal_state("SaslHandshake")
        factory = self._mechanisms.get(mechanism)
        if factory is None:
            self.state = State.FAILED
            raise UnsupportedMechanism(f"Unsupported SASL mechanism {mechanism:.100}")
        self._mechanism = mechanism
        self._server = factory()
        self.state = State.FRAMED if version >= _FRAMED_SINCE_VERSION else State.RAW

    def token(self, token: bytes) -> Reply | BlockingStep:
        """Process the client's next SASL token, and return the reply or the work that computes it.

        The caller must pass the reply to :meth:`take`. Raises AuthenticationFailed or
        IllegalSaslState.
        """
        if self.state not in (State.RAW, State.FRAMED):
            raise self._illegal_state("SaslAuthenticate")
        assert self._server is not None
        previous = self._previous
        if previous is not None and previous.mechanism != self._mechanism:
            self.state = State.FAILED
            text = (
                f"SASL mechanism '{self._mechanism}' requested by client is not supported for "
                f"re-authentication of mechanism '{previous.mechanism}'"
            )
            raise AuthenticationFailed(text, text)
        try:
            return self._server.respond(token)
        except AuthenticationFailed:
            self.state = State.FAILED
            raise

    def finish_step(self, work: BlockingStep, result: object) -> Reply:
        """Return the reply to the client, given the ``result`` that ``work`` computed in a thread.

        Raises AuthenticationFailed.
        """
        try:
            return work.then(result)
        except AuthenticationFailed:
            self.state = State.FAILED
            raise

    def take(self, reply: Reply) -> Session | None:
        """Complete the authentication if ``reply`` is the broker's final reply to the client.

        Returns the new session, or None if more SASL tokens must be exchanged. Raises
        AuthenticationFailed if the client re-authenticated as a different principal.
        """
        identity = reply.identity
        if identity is None:
            return None
        previous = self._previous
        if previous is not None and identity.name != previous.identity.name:
            self.state = State.FAILED
            raise AuthenticationFailed(
                "the principal changed during re-authentication: "
                f"{previous.identity.name} became {identity.name}",
                f"Cannot change principals during re-authentication from User."
                f"{previous.identity.name}: User.{identity.name}",
            )
        self.state = State.COMPLETE
        self._server = None
        self.session = Session(self._mechanism, identity)
        return self.session

    def fail(self) -> None:
        """Enter the FAILED state."""
        self.state = State.FAILED

    def _illegal_state(self, request: str) -> IllegalSaslState:
        state, self.state = self.state, State.FAILED
        return IllegalSaslState(f"unexpected {request} request: {state.value}")
