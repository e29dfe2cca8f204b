"""Delegation tokens (KIP-48, KIP-373): renewable secrets that authenticate as their owner.

A token's HMAC is not stored. It is derived from the token id and the master key that all brokers
share. A client authenticates by SCRAM with the id and the HMAC. :mod:`token_store` stores the
tokens and keeps this cache current.
"""

import binascii
import hmac
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.sasl import scram
from kavka.protocol.sasl.scram import ScramCredential, ScramMechanism
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.time_slicing import SlicedWork

if TYPE_CHECKING:
    from kavka.runtime.clock import Clock

USER: Final = "User"
_SALT_BYTES: Final = 20


class Principal(NamedTuple):
    """A principal's type and name, as in ``User:alice``."""

    kind: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}"


def principal(text: str) -> Principal:
    """Parse ``Type:name``. The name may contain colons."""
    kind, _, name = text.partition(":")
    return Principal(kind, name)


class DelegationToken(NamedTuple):
    """The stored data of a token (Kafka's ``TokenInformation``). Times are epoch milliseconds."""

    token_id: str
    owner: Principal
    requester: Principal
    renewers: tuple[Principal, ...]
    issue_ms: int
    expiry_ms: int
    max_ms: int

    @property
    def owner_name(self) -> str:
        """The name of the user that the token authenticates as."""
        return self.owner.name

    @property
    def principals(self) -> tuple[Principal, ...]:
        """The owner, the requester and the renewers."""
        return self.owner, self.requester, *self.renewers

    def is_owner_or_renewer(self, principal: Principal) -> bool:
        """Return whether ``principal`` is the owner, the requester or a renewer.

        These principals may renew, expire and describe the token.
        """
        return principal in self.principals


class DelegationTokenCache:
    """The cluster's delegation tokens, and the rules for issuing, renewing and expiring them."""

    def __init__(
        self,
        master_key: str,
        max_lifetime_ms: int,
        renew_ms: int,
        clock: "Clock",
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._master_key = master_key.encode()
        self._max_lifetime_ms = max_lifetime_ms
        self._renew_ms = renew_ms
        self._clock = clock
        self._random_bytes = random_bytes
        self._tokens: dict[str, DelegationToken] = {}
        self._by_hmac: dict[bytes, str] = {}
        self._credentials: dict[tuple[str, ScramMechanism], ScramCredential] = {}
        self.on_removal: Callable[[str], None] | None = None  # gets the name of a token's owner

    def __contains__(self, token_id: str) -> bool:
        return token_id in self._tokens

    def __iter__(self) -> Iterator[DelegationToken]:
        return iter(self._tokens.values())

    # -- updates from the store -----------------------------------------------------------------

    def replace(self, token_id: str, token: DelegationToken | None) -> None:
        """Add or replace a token, or remove it if ``token`` is None."""
        if token is not None:
            self._tokens[token_id] = token
            self._by_hmac[self.hmac_of(token_id)] = token_id
            return
        if (removed := self._tokens.pop(token_id, None)) is not None:
            del self._by_hmac[self.hmac_of(token_id)]
            for mechanism in ScramMechanism:
                self._credentials.pop((token_id, mechanism), None)
            if self.on_removal is not None:
                self.on_removal(removed.owner_name)

    # -- authentication -------------------------------------------------------------------------

    def hmac_of(self, token_id: str) -> bytes:
        """Return a token's HMAC, which is its secret."""
        return hmac.digest(self._master_key, token_id.encode(), "sha512")

    def usable(self, token_id: str) -> DelegationToken | None:
        """Return the token, or None if it is unknown or has expired."""
        token = self._tokens.get(token_id)
        return None if token is None or self._is_expired(token) else token

    def cached_credential(self, token_id: str, mechanism: ScramMechanism) -> ScramCredential | None:
        """Return the token's SCRAM credential if it has already been derived."""
        return self._credentials.get((token_id, mechanism))

    def derivation(self, token_id: str, mechanism: ScramMechanism) -> Callable[[], ScramCredential]:
        """Return a function that derives the token's SCRAM credential.

        Calling the returned function *blocks* for a few milliseconds.
        """
        password = binascii.b2a_base64(self.hmac_of(token_id), newline=False).decode()
        salt = self._random_bytes(_SALT_BYTES)
        return lambda: scram.create_credential(mechanism, password, salt, scram.ITERATIONS_MIN)

    def cache_credential(
        self, token_id: str, mechanism: ScramMechanism, credential: ScramCredential
    ) -> None:
        """Cache a derived credential until the token is removed."""
        if token_id in self._tokens:
            self._credentials[token_id, mechanism] = credential

    # -- token lifecycle ------------------------------------------------------------------------

    def issue(
        self,
        token_id: str,
        owner: Principal,
        requester: Principal,
        renewers: Iterable[Principal],
        max_lifetime_ms: int,
    ) -> DelegationToken:
        """Return a new delegation token, without storing it.

        If ``max_lifetime_ms`` is 0 or less, the token gets the longest lifetime that the broker
        allows.
        """
        now = self._clock.wall_ms()
        life = self._max_lifetime_ms
        if max_lifetime_ms > 0:
            life = min(life, max_lifetime_ms)
        expiry_ms = min(now + life, now + self._renew_ms)
        return DelegationToken(
            token_id, owner, requester, tuple(renewers), now, expiry_ms, now + life
        )

    def renewed(self, caller: Principal, secret: bytes, period_ms: int) -> DelegationToken:
        """Return a copy of a token that is renewed for ``period_ms`` from now, without storing it.

        ``secret`` is the HMAC that identifies the token. A negative ``period_ms`` selects the
        broker's default renewal period. Raises DELEGATION_TOKEN_NOT_FOUND,
        DELEGATION_TOKEN_OWNER_MISMATCH or DELEGATION_TOKEN_EXPIRED.
        """
        token = self._find_valid(caller, secret)
        period_ms = self._renew_ms if period_ms < 0 else period_ms
        return token._replace(expiry_ms=min(token.max_ms, self._clock.wall_ms() + period_ms))

    def expired(
        self, caller: Principal, secret: bytes, period_ms: int
    ) -> tuple[DelegationToken, bool]:
        """Compute the result of an ExpireDelegationToken request, without storing anything.

        ``secret`` is the HMAC that identifies the token. Returns a pair: a copy of the token that
        expires ``period_ms`` from now, and a flag that is True if ``period_ms`` is negative. In
        that case the copy expires immediately. Raises the same errors as :meth:`renewed`.
        """
        token = self._find_valid(caller, secret)
        now = self._clock.wall_ms()
        if period_ms < 0:
            return token._replace(expiry_ms=now), True
        return token._replace(expiry_ms=min(token.max_ms, now + period_ms)), False

    def visible(
        self,
        caller: Principal,
        owners: Sequence[Principal] | None,
        may_describe: Callable[[str], bool],
    ) -> SlicedWork[list[DelegationToken]]:
        """Return the tokens that ``caller`` may describe.

        If ``owners`` is not None, a token is returned only if one of these principals is the
        token's owner, requester or renewer.
        """
        requested = frozenset(owners or ())
        found = []
        for token in [*self._tokens.values()]:
            is_requested = owners is None or not requested.isdisjoint(token.principals)
            if is_requested and (token.is_owner_or_renewer(caller) or may_describe(token.token_id)):
                found.append(token)
            yield
        return found

    def expired_tokens(self) -> list[DelegationToken]:
        """Return the expired tokens that may be deleted."""
        now = expiry_time_ms(self._clock)
        return [each for each in self._tokens.values() if min(each.max_ms, each.expiry_ms) < now]

    def _find_valid(self, caller: Principal, secret: bytes) -> DelegationToken:
        token_id = self._by_hmac.get(secret)
        if token_id is None:
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_NOT_FOUND)
        token = self._tokens[token_id]
        if not token.is_owner_or_renewer(caller):
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH)
        if self._is_expired(token):
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_EXPIRED)
        return token

    def _is_expired(self, token: DelegationToken) -> bool:
        now = self._clock.wall_ms()
        return token.max_ms < now or token.expiry_ms < now
