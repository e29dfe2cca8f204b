"""Password verification for console logins, with brute-force protection.

The broker verifies each password with SASL, as it does for Kafka clients. Failed attempts cause an
exponential backoff. They are counted for each pair of username and client address, and also for
each client address across all usernames.

Repeating a wrong password is no new guess, so it delays only that password. Otherwise a client with
an old password would lock out the updated clients at its address.
"""

import asyncio
import hmac
import math
import secrets
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kavka.management.problems import Problem
from kavka.management.startup import LOGIN
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k17_sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from kavka.protocol.messages.k36_sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kavka.protocol.sasl.client import PlainClient
from kavka.runtime.backoff import backoff
from kavka.runtime.name_cache import ShortKey, short_key
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.management.credentials import CredentialChecker
    from kavka.management.startup import LocalBroker


_FREE_ATTEMPTS: Final = 5
"""Failed attempts for one username from one address before the backoff starts."""

_FREE_ATTEMPTS_PER_ADDRESS: Final = 50
"""Failed attempts from one address, across all usernames, before the backoff starts.

The limit is high because users behind a proxy share an address.
"""

_WAIT_MAX: Final = 60.0
_RESET_SECONDS: Final = 900.0  # seconds without a failed attempt
_TRACKED_MAX: Final = 10_000
_REPEATING_ADDRESSES_MAX: Final = 1_000

_Client = tuple[ShortKey | None, str]  # (username or None for all usernames, address)


def _remaining_wait(failures: int, free: int, elapsed: float) -> float:
    if failures < free:
        return 0.0
    return max(0.0, backoff(failures - free + 1, 1.0, _WAIT_MAX) - elapsed)


class LoginThrottle:
    """Tracker of recent failed logins, which computes how long a client must wait to try again.

    ``now`` is a function that returns the time of a monotonic clock.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        # (count, time of the last failure), oldest first
        self._failures: dict[_Client, tuple[int, float]] = {}

    def wait(self, name: str, address: str) -> float:
        """Return the seconds until the next attempt is allowed."""
        return max(
            self._wait((short_key(name), address), _FREE_ATTEMPTS),
            self._wait((None, address), _FREE_ATTEMPTS_PER_ADDRESS),
        )

    def record_failure(self, name: str, address: str) -> None:
        """Record a failed attempt."""
        for client in ((short_key(name), address), (None, address)):
            count, _ = self._current(client)
            self._failures.pop(client, None)
            self._failures[client] = count + 1, self._now()
        while len(self._failures) > _TRACKED_MAX:
            del self._failures[next(iter(self._failures))]

    def record_success(self, name: str, address: str) -> None:
        """Reset the failure count of this username at this address, after a successful login.

        The address also has a failure count across all usernames, which is not reset.
        """
        self._failures.pop((short_key(name), address), None)

    def _wait(self, client: _Client, free: int) -> float:
        count, last = self._current(client)
        return _remaining_wait(count, free, self._now() - last)

    def _current(self, client: _Client) -> tuple[int, float]:
        count, last = self._failures.get(client, (0, 0.0))
        return (0, 0.0) if self._now() - last > _RESET_SECONDS else (count, last)


class WrongPasswords:
    """The digests of each address's latest wrong passwords, each with a backoff of its own."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        # (count, time of the last failure) by address and digest, oldest first
        self._failures: dict[str, dict[bytes, tuple[int, float]]] = {}

    def wait(self, digest: bytes, address: str) -> float:
        """Return the seconds until this password may be tried again."""
        count, last = self._failures.get(address, {}).get(digest, (0, 0.0))
        return _remaining_wait(count, _FREE_ATTEMPTS, self._now() - last)

    def record_failure(self, digest: bytes, address: str) -> bool:
        """Record a failed attempt, and return whether it was a new guess."""
        known = self._failures.pop(address, {})
        count, _ = known.pop(digest, (0, 0.0))
        known[digest] = count + 1, self._now()
        self._failures[address] = known
        if len(known) > _FREE_ATTEMPTS_PER_ADDRESS:
            del known[next(iter(known))]
        if len(self._failures) > _REPEATING_ADDRESSES_MAX:
            del self._failures[next(iter(self._failures))]
        return count == 0


_MECHANISM = "PLAIN"  # safe here, because no other process can read the socket pair
LENGTH_MAX = 1000


class PasswordChecker:
    """Verifier of console passwords.

    It checks one password at a time, so that console logins cannot starve Kafka clients of CPU.
    """

    def __init__(self, broker: "LocalBroker", credentials: "CredentialChecker") -> None:
        self._credentials = credentials
        self._key = secrets.token_bytes(32)
        self._wrong = WrongPasswords(asyncio.get_running_loop().time)
        self._broker = broker
        self._throttle = LoginThrottle(asyncio.get_running_loop().time)
        self._lock = asyncio.Lock()

    async def check(self, name: str, password: str, address: str) -> None:
        """Raise Problem if the password is wrong (401) or the client must back off (429)."""
        async with self._lock:
            _refuse_during(self._throttle.wait(name, address))
            digest = await self._digest(name, password)
            _refuse_during(self._wrong.wait(digest, address))
            if not await self._verify(name, password, address):
                is_new_guess = self._wrong.record_failure(digest, address)
                if is_new_guess:
                    self._throttle.record_failure(name, address)
                raise Problem(401, "WRONG_PASSWORD", tr("Incorrect username or password"))
            self._throttle.record_success(name, address)

    async def _digest(self, name: str, password: str) -> bytes:
        """Identify a guess. Once the user's credentials change, the same password is a new one."""
        credentials = await self._credentials.current(name[:LENGTH_MAX])
        return hmac.digest(self._key, ascii((name, password, credentials)).encode(), "sha256")

    async def _verify(self, name: str, password: str, address: str) -> bool:
        if not name or "\0" in name + password or len(name) + len(password) > LENGTH_MAX:
            return False
        try:
            client = await self._broker.connect(LOGIN, address)
        except OSError as error:
            raise BrokerUnavailable(
                tr("Cannot reach the broker: %(error)s", error=error.strerror)
            ) from None
        try:
            await client.send(SaslHandshakeRequest(mechanism=_MECHANISM), SaslHandshakeResponse, 1)
            token = PlainClient(name, password).first()
            response = await client.send(
                SaslAuthenticateRequest(auth_bytes=token), SaslAuthenticateResponse, 0
            )
        finally:
            client.close()
        return response.error_code == ErrorCode.NONE


def _refuse_during(wait: float) -> None:
    """Raise Problem if the client has yet to wait."""
    if wait > 0:
        seconds = math.ceil(wait)
        raise Problem(
            429,
            "TOO_MANY_ATTEMPTS",
            tr("Too many failed login attempts. Try again in %(seconds)s s", seconds=seconds),
            retry_after=str(seconds),
        )
