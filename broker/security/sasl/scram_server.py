"""The SCRAM-SHA-256 and SCRAM-SHA-512 mechanisms (RFC 5802, KIP-84), for users and tokens.

Clients cannot learn whether a user exists: an unknown name gets a stable decoy salt, and fails at
the same step as a wrong password.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.security.sasl.exchange import AuthenticationFailed, BlockingStep, Identity, Reply
from kavka.protocol.sasl import scram
from kavka.protocol.sasl.scram import ClientFirst, ScramCredential, ScramError, ScramMechanism

if TYPE_CHECKING:
    from kavka.broker.security.tokens import DelegationTokenCache
    from kavka.broker.security.users import CredentialCache

_TOKEN_EXTENSION: Final = "tokenauth"
_AUTHORIZATION_ID_MISMATCH: Final = (
    "Authentication failed: Client requested an authorization id that is different from username"
)


class ScramServer:
    """One SCRAM authentication. ``new_nonce`` returns a unique printable string on each call."""

    __slots__ = ("_credential", "_first", "_identity", "_mechanism", "_new_nonce", "_nonce",
                 "_server_first", "_tokens", "_users")  # fmt: skip

    def __init__(
        self,
        mechanism: ScramMechanism,
        users: "CredentialCache",
        tokens: "Callable[[], DelegationTokenCache | None]",
        new_nonce: Callable[[], str],
    ) -> None:
        self._mechanism = mechanism
        self._users = users
        self._tokens = tokens
        self._new_nonce = new_nonce
        self._first: ClientFirst | None = None
        self._credential: ScramCredential | None = None
        self._identity: Identity | None = None  # None for a decoy, which always fails
        self._nonce = ""
        self._server_first = ""

    def respond(self, token: bytes) -> Reply | BlockingStep:
        try:
            if self._first is None:
                return self._begin(scram.parse_client_first(token))
            return self._verify(token)
        except ScramError as error:
            raise AuthenticationFailed(str(error)) from None

    def _begin(self, first: ClientFirst) -> Reply | BlockingStep:
        self._first = first
        if first.authorization_id and first.authorization_id != first.name:
            raise AuthenticationFailed(
                "authorization id differs from the user name", _AUTHORIZATION_ID_MISMATCH
            )
        if first.extensions.get(_TOKEN_EXTENSION, "").lower() == "true":
            return self._begin_with_token(first.name)
        credential = self._users.credential(first.name, self._mechanism)
        if credential is not None:
            if credential.iterations < scram.ITERATIONS_MIN:
                raise AuthenticationFailed(
                    f"{credential.iterations} iterations are below the minimum of "
                    f"{scram.ITERATIONS_MIN} "
                    f"user={first.name[:100]!r}"
                )
            is_current = partial(self._users.has_all, first.name, [credential])
            return self._challenge(credential, Identity(first.name, is_current=is_current))
        return self._challenge(self._users.decoy(first.name, self._mechanism), None)

    def _begin_with_token(self, token_id: str) -> Reply | BlockingStep:
        tokens = self._tokens()
        token = None if tokens is None else tokens.usable(token_id)
        if tokens is None or token is None:
            return self._challenge(self._users.decoy(token_id, self._mechanism), None)
        identity = Identity(
            token.owner_name,
            token.expiry_ms,
            by_token=True,
            is_current=lambda: tokens.usable(token_id) is not None,
        )
        known = tokens.cached_credential(token_id, self._mechanism)
        if known is not None:
            return self._challenge(known, identity)

        def then(credential: ScramCredential) -> Reply:
            tokens.cache_credential(token_id, self._mechanism, credential)
            return self._challenge(credential, identity)

        return BlockingStep(tokens.derivation(token_id, self._mechanism), then)

    def _challenge(self, credential: ScramCredential, identity: Identity | None) -> Reply:
        assert self._first is not None
        self._credential, self._identity = credential, identity
        self._nonce = self._new_nonce()
        nonce = self._first.nonce + self._nonce
        self._server_first = scram.render_server_first(
            nonce, credential.salt, credential.iterations
        )
        return Reply(self._server_first.encode())

    def _verify(self, token: bytes) -> Reply:
        first, credential = self._first, self._credential
        if first is None or credential is None:
            raise AuthenticationFailed("a token arrived after the exchange had ended")
        self._credential = None  # allow only one attempt
        final = scram.parse_client_final(token)
        # Like Kafka, check only the suffix: librdkafka before 2.6.1 repeats the client nonce.
        # This is safe because the proof covers the server nonce.
        if not final.nonce.endswith(self._nonce):
            raise AuthenticationFailed("the client's final message has the wrong nonce")
        if final.channel_binding != first.gs2_header.encode():
            raise AuthenticationFailed("the client's final message has a different GS2 header")
        message = f"{first.bare},{self._server_first},{final.without_proof}".encode()
        holds = scram.verify_proof(self._mechanism, credential.stored_key, message, final.proof)
        if not holds or self._identity is None:
            raise AuthenticationFailed(f"invalid credentials user={first.name[:100]!r}")
        signature = scram.server_signature(self._mechanism, credential.server_key, message)
        return Reply(f"v={scram.encode(signature)}".encode(), self._identity)
