"""Fingerprints that tie sessions, API tokens and tasks to their user's credentials.

Passwords change through the console, the Kafka protocol, ZooKeeper and JAAS settings, also while no
console runs. So access is verified when it is used: it lasts while the user still has every
credential that the user had at login.
"""

import asyncio
import hashlib
import time
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from kavka.client.errors import raise_on_error
from kavka.management.forwarding import ANONYMOUS
from kavka.protocol.messages.k30013_check_access import CheckAccessRequest, CheckAccessResponse
from kavka.protocol.sasl.scram import ITERATIONS_MIN

if TYPE_CHECKING:
    from kavka.client.connection import RequestSender

Fingerprints = tuple[str, ...]

ANY_JAAS_PASSWORD: Final = ("jaas",)
"""A fingerprint that all JAAS users have, and no stored user."""

_CACHE_SECONDS: Final = 2.0
_CACHE_SIZE: Final = 1_000
_FINGERPRINT_BYTES: Final = 12


class CredentialChecker:
    """Reader of this broker's credentials. Methods raise KafkaError and BrokerUnavailable."""

    def __init__(self, brokers: "RequestSender", cluster_id: str) -> None:
        self._brokers = brokers
        self._cluster_id = cluster_id
        self._valid_until: dict[tuple[str, Fingerprints | None], float] = {}

    async def current(self, user: str) -> Fingerprints:
        """Return the fingerprints of a user's credentials. An unknown user has none."""
        request = CheckAccessRequest(credentials_of=user)
        response = await self._brokers.send(request, CheckAccessResponse)
        raise_on_error(response.error_code)
        if not response.jaas_digest:
            return tuple(response.scram_digests)
        salt = f"{self._cluster_id} {user}"
        return *ANY_JAAS_PASSWORD, await asyncio.to_thread(_stretch, response.jaas_digest, salt)

    async def is_valid(self, user: str, fingerprints: Fingerprints | None) -> bool:
        """Return whether a user still has these credentials.

        Versions before 0.5.0 stored no fingerprints. For None, the user only has to exist.
        """
        if user == ANONYMOUS and not fingerprints:
            return True
        now = time.monotonic()
        if now < self._valid_until.get((user, fingerprints), now):
            return True
        current = await self.current(user)
        required = current if fingerprints is None else fingerprints
        if not required or not set(required) <= set(current):
            return False
        if len(self._valid_until) >= _CACHE_SIZE:
            self._valid_until.clear()
        self._valid_until[user, fingerprints] = now + _CACHE_SECONDS
        return True


@lru_cache(_CACHE_SIZE)
def _stretch(digest: str, salt: str) -> str:
    """Make a password as hard to guess from its fingerprint as from a SCRAM credential."""
    return hashlib.pbkdf2_hmac(
        "sha512", digest.encode(), salt.encode(), ITERATIONS_MIN, _FINGERPRINT_BYTES
    ).hex()
