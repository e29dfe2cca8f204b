"""The cache of users' SCRAM credentials (Kafka's ``CredentialCache``).

As in Kafka, credentials are stored in ``/config/users/<name>`` under the mechanism's name. The
store's change notifications update the cache, and only the event loop reads it.
"""

import hmac
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from kavka.protocol.sasl import scram
from kavka.protocol.sasl.scram import MECHANISMS, ScramCredential, ScramError, ScramMechanism
from kavka.replication.znodes import desanitize
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.security")

_BASE_36: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
_SALT_CHARACTERS: Final = 26  # 130 bits in base 36, as in Kafka's tools


def base_36(number: int) -> str:
    """Format a number like Java's ``BigInteger.toString(36)``, as in Kafka's salts and nonces."""
    digits = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_BASE_36[digit])
    return "".join(reversed(digits)) or "0"


def new_salt() -> bytes:
    """Return a random salt in the format that Kafka's tools use."""
    return base_36(int.from_bytes(os.urandom(17), "big"))[:_SALT_CHARACTERS].encode()


class CredentialCache:
    """The cache of SCRAM credentials, by user and mechanism.

    ``secret`` is a random key that is never stored. The cache uses the key to derive fake
    credentials for unknown users, and to hash the passwords that have been verified.
    """

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self._users: dict[str, dict[ScramMechanism, ScramCredential]] = {}
        self._iterations: Counter[int] = Counter()
        self._remembered: dict[str, tuple[Sequence[ScramCredential], bytes]] = {}
        self.invalid: set[str] = set()  # the users with a stored credential that is ignored
        self.on_removal: Callable[[str], None] | None = None  # gets a user who lost a credential

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the users that have credentials."""
        return iter(self._users)

    def entity_changed(self, node: str, overrides: Mapping[str, str]) -> None:
        """Update a user's cached credentials after the user's stored configs have changed.

        ``node`` is the entity's path below ``/config/users``, and ``overrides`` holds its new
        configs.
        """
        name = desanitize(node)
        if name is None or "/" in node:
            return  # the default user and (user, client id) entities have only quotas
        credentials: dict[ScramMechanism, ScramCredential] = {}
        self.invalid.discard(name)
        for key, mechanism in MECHANISMS.items():
            if key not in overrides:
                continue
            try:
                credentials[mechanism] = scram.parse_credential(mechanism, overrides[key])
            except ScramError as error:
                log.error("Ignored an invalid credential: %s user=%s key=%s", error, name, key)
                self.invalid.add(name)
        before = self._users.pop(name, {})
        if credentials:
            self._users[name] = credentials
        if credentials == before:
            return
        self._iterations.subtract(each.iterations for each in before.values())
        self._iterations.update(each.iterations for each in credentials.values())
        self._remembered.pop(name, None)
        if self.on_removal is not None and not self.has_all(name, before.values()):
            self.on_removal(name)

    def credentials(self, name: str) -> Mapping[ScramMechanism, ScramCredential]:
        """Return a user's credentials, which are empty for an unknown user."""
        return self._users.get(name, {})

    def credential(self, name: str, mechanism: ScramMechanism) -> ScramCredential | None:
        return self._users.get(name, {}).get(mechanism)

    def has_all(self, name: str, credentials: Iterable[ScramCredential]) -> bool:
        """Return whether none of these credentials of a user has been replaced or deleted."""
        current = self.credentials(name).values()
        return all(each in current for each in credentials)

    def for_password(self, name: str) -> list[tuple[ScramMechanism, ScramCredential]]:
        """Return the SCRAM credentials against which a password of the user ``name`` is checked.

        An unknown user gets a fake credential that matches no password, so that the check takes as
        long as for a real user.
        """
        credentials = self._users.get(name)
        if credentials:
            return list(credentials.items())
        return [(ScramMechanism.SHA_256, self.decoy(name, ScramMechanism.SHA_256))]

    def decoy(self, name: str, mechanism: ScramMechanism) -> ScramCredential:
        """Return a fake credential for an unknown user, to hide that the user does not exist.

        The credential matches no password. The same name always gets the same salt.
        """
        seed = hmac.digest(self._secret, f"{mechanism.value} {name}".encode(), "sha512")
        salt = base_36(int.from_bytes(seed[:17], "big"))[:_SALT_CHARACTERS].encode()
        size = mechanism.key_size
        usual = self._iterations.most_common(1)
        iterations = usual[0][0] if usual and usual[0][1] > 0 else scram.ITERATIONS_MIN
        return ScramCredential(salt, seed[:size], seed[-size:], iterations)

    # Key derivation takes milliseconds, which is too slow for a reconnect storm. So a verified
    # password is cached as a keyed digest that only this process can compute.

    def cached_matches(self, name: str, password: str) -> Sequence[ScramCredential]:
        """Return the user's credentials against which this password has already been verified."""
        known = self._remembered.get(name)
        if known is None:
            return ()
        matched, digest = known
        return matched if hmac.compare_digest(digest, self._digest(name, password)) else ()

    def cache_password(self, name: str, password: str, matched: Sequence[ScramCredential]) -> None:
        """Remember that ``password`` has been verified against the ``matched`` credentials.

        Does nothing if one of them has been changed since the verification began.
        """
        if self.has_all(name, matched):
            self._remembered[name] = (matched, self._digest(name, password))

    def _digest(self, name: str, password: str) -> bytes:
        return hmac.digest(self._secret, f"{name}\0{password}".encode(), "sha256")
