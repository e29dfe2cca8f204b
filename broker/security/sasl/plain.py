"""The PLAIN mechanism (RFC 4616), for JAAS users and users in the metadata store.

The store has only SCRAM credentials, so the password goes through the SCRAM key derivation, in a
thread. An unknown user costs the same work, so timing does not reveal which users exist.
"""

import hmac
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.security.sasl.exchange import AuthenticationFailed, BlockingStep, Identity, Reply
from kavka.protocol.sasl import scram

if TYPE_CHECKING:
    from kavka.broker.security.users import CredentialCache

_INVALID_CREDENTIALS: Final = "Authentication failed: Invalid username or password"
_AUTHORIZATION_ID_MISMATCH: Final = (
    "Authentication failed: Client requested an authorization id that is different from username"
)


class PlainMechanism:
    """The broker's side of one SASL/PLAIN authentication.

    The password is checked against the users in the JAAS config or the SCRAM users in the metadata
    store. ``stored_users`` is None if only the JAAS users may use PLAIN.
    """

    __slots__ = ("_jaas_users", "_stored_users")

    def __init__(
        self, jaas_users: Mapping[str, str], stored_users: "CredentialCache | None"
    ) -> None:
        self._jaas_users = jaas_users
        self._stored_users = stored_users

    def respond(self, token: bytes) -> Reply | BlockingStep:
        authorization_id, name, password = _parse(token)
        if authorization_id and authorization_id != name:
            raise AuthenticationFailed(
                "authorization id differs from the user name", _AUTHORIZATION_ID_MISMATCH
            )
        jaas_users = self._jaas_users.get(name)
        if jaas_users is not None:
            return _conclude(name, hmac.compare_digest(jaas_users.encode(), password.encode()))
        if self._stored_users is None:
            hmac.compare_digest(password.encode(), password.encode())
            return _conclude(name, False)
        return self._check_stored_user(self._stored_users, name, password)

    def _check_stored_user(
        self, stored_users: "CredentialCache", name: str, password: str
    ) -> Reply | BlockingStep:
        def conclude(matched: Sequence[scram.ScramCredential]) -> Reply:
            return _conclude(name, bool(matched), partial(stored_users.has_all, name, matched))

        if cached := stored_users.cached_matches(name, password):
            return conclude(cached)
        # An unknown user gets a decoy credential that no password matches.
        credentials = stored_users.for_password(name)

        def compute() -> list[bool]:
            return [
                scram.verify_password(mechanism, credential, password)
                for mechanism, credential in credentials
            ]

        def then(matches: list[bool]) -> Reply:
            pairs = zip(credentials, matches, strict=True)
            matched = [credential for (_, credential), valid in pairs if valid]
            if matched:
                stored_users.cache_password(name, password, matched)
            return conclude(matched)

        return BlockingStep(compute, then)


def _parse(token: bytes) -> tuple[str, str, str]:
    try:
        fields = token.decode().split("\0")
    except UnicodeDecodeError:
        raise AuthenticationFailed("the token is not UTF-8") from None
    if len(fields) != 3:
        raise AuthenticationFailed(
            f"Invalid SASL/PLAIN response: expected 3 tokens, got {len(fields)}"
        )
    authorization_id, name, password = fields
    if not name:
        raise AuthenticationFailed("Authentication failed: username not specified")
    if not password:
        raise AuthenticationFailed("Authentication failed: password not specified")
    return authorization_id, name, password


def _conclude(name: str, valid: bool, is_current: Callable[[], bool] | None = None) -> Reply:
    if not valid:
        raise AuthenticationFailed(
            f"invalid user name or password user={name[:100]!r}", _INVALID_CREDENTIALS
        )
    return Reply(b"", Identity(name, is_current=is_current))
