"""Browser sessions (cookies) and API tokens, which are together called logins.

A login is a random secret that identifies a user. Logins are kept in the metadata store, so they
survive a restart and are valid at every broker's console. Only the hash of each secret is stored,
so read access to the store does not reveal usable credentials. Each console caches its lookups, so
a logout at one console takes a few seconds to apply at the others.

A login is valid only with its user's credentials (see :mod:`kavka.management.credentials`). If
they differ, it is refused but kept, because this broker's credentials may be the outdated ones.

While ZooKeeper is not responding, a new session exists only in the console that created it. Such a
session ends when ZooKeeper is back, because the other consoles could not revoke it. Stored logins
are accepted only for a limited time, because they may have been revoked at another broker.
"""

import asyncio
import hashlib
import hmac
import secrets
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from kavka.management.credentials import ANY_JAAS_PASSWORD, CredentialChecker, Fingerprints
from kavka.management.forwarding import ANONYMOUS, ConsoleUser
from kavka.management.store import Store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.clock_jumps import GuardedClock
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.management.forwarding import BrokerPool

PREFIX: Final = "kavka_"  # lets secret scanners recognize a leaked token
ID_CHARACTERS: Final = 16
_SECRET_BYTES: Final = 32
_CACHE_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 5.0
_CACHE_SIZE: Final = 1_000
_PER_USER_MAX: Final = 100  # applies separately to sessions and tokens
_MS: Final = 1000
_MS_PER_MINUTE: Final = 60_000
_MS_PER_HOUR: Final = 3_600_000
# Monitoring is needed most during an outage, and a revoked token can do little harm with metrics.
_SCRAPE_OUTAGE_MS: Final = 24 * _MS_PER_HOUR
_UNBOUND: Final = (None, ANY_JAAS_PASSWORD)


class Login(msgspec.Struct, frozen=True):
    """Stored form of a session or token. Times are Unix timestamps in ms."""

    user: str
    kind: Literal["session", "token"]
    address: str  # client address at creation
    created_ms: int
    expires_ms: int
    seen_ms: int  # approximate time of last use; only sessions have an idle timeout
    label: str = ""
    credentials: Fingerprints | None = None  # None if a version before 0.5.0 wrote the entry

    def user_at(self, address: str) -> ConsoleUser:
        """Return the user of a request that presents this login."""
        return ConsoleUser(self.user, address, self.kind == "token", self.credentials)


class LoginManager:
    """The cluster's sessions and tokens. Methods raise KafkaError and BrokerUnavailable."""

    def __init__(
        self,
        brokers: "BrokerPool",
        config: "BrokerConfig",
        credentials: CredentialChecker,
        startup_token: str = "",
    ) -> None:
        self._clock = GuardedClock()
        self._credentials = credentials
        self._startup_token = startup_token
        self._outage_ms = config.get_int("management.login.outage.seconds") * _MS
        self._store = Store(brokers, "logins", Login)
        self._idle_ms = config.get_int("management.session.idle.minutes") * _MS_PER_MINUTE
        self._session_ms = config.get_int("management.session.max.hours") * _MS_PER_HOUR
        self._cache: dict[str, tuple[Login | None, float]] = {}  # by hash, with lookup time
        self._outage_sessions: dict[str, Login] = {}  # by hash

    async def begin(self, user: str, address: str, credentials: Fingerprints = ()) -> str:
        """Create a browser session and return its secret."""
        await self._prune(user, "session")
        return await self._add(user, "session", address, self._session_ms, "", credentials)

    async def create_token(
        self,
        user: str,
        address: str,
        lifetime_ms: int,
        label: str,
        credentials: Fingerprints | None = (),
    ) -> str:
        """Create an API token and return it. It cannot be retrieved later."""
        if await self._prune(user, "token") >= _PER_USER_MAX:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION,
                tr(
                    "A user can have at most %(limit)s tokens. Revoke one first",
                    limit=_PER_USER_MAX,
                ),
            )
        return PREFIX + await self._add(user, "token", address, lifetime_ms, label, credentials)

    def is_startup_token(self, secret: str) -> bool:
        """Return whether ``secret`` is the token of the login link that the broker printed."""
        return bool(secret) and hmac.compare_digest(_hash(secret), _hash(self._startup_token))

    async def find(
        self, secret: str, kind: str, *, is_scrape: bool = False
    ) -> tuple[str, Login] | None:
        """Look up a session or an API token by its secret, and return its ID and stored data.

        ``kind`` is "session" or "token". Returns None if the secret is unknown, expired or revoked.
        ``is_scrape`` marks a request for ``/metrics``, which is accepted longer without ZooKeeper.
        """
        name = _hash(secret.removeprefix(PREFIX))
        if kind == "token" and self.is_startup_token(secret):
            return name[:ID_CHARACTERS], Login(ANONYMOUS, "token", "", 0, 0, 0)
        login, cached_at = self._cache.get(name, (None, float("-inf")))
        if time.monotonic() - cached_at > _CACHE_SECONDS:
            login = await self._store.get(name)
            if self._store.is_writable:
                self._outage_sessions.clear()
            login = login or self._outage_sessions.get(name)
            self._cache_put(name, login)
        if login is None or login.kind != kind:
            return None
        trusted_ms = max(self._outage_ms, _SCRAPE_OUTAGE_MS) if is_scrape else self._outage_ms
        if self._store.cached_ms > trusted_ms and name not in self._outage_sessions:
            if kind == "session":
                return None  # the user can log in again
            raise KafkaError(
                ErrorCode.REQUEST_TIMED_OUT,
                tr("ZooKeeper is not responding, so the API token cannot be verified"),
            )
        now = _now_ms()
        if self._is_expired(login, now):
            if self._store.is_writable and self._is_expired(login, now - self._clock.jump_ms()):
                await self._delete(name)
            return None
        if not await self._credentials.is_valid(login.user, login.credentials):
            return None
        if now - login.seen_ms > self._idle_ms // 4 or login.credentials in _UNBOUND:
            await self._touch(name, now)
        return name[:ID_CHARACTERS], login

    async def bind_earlier_logins(self) -> None:
        """Tie the logins that earlier versions stored to their users' current credentials."""
        while True:
            with suppress(KafkaError, BrokerUnavailable):
                for name, login in (await self._store.all()).items():
                    if login.credentials in _UNBOUND:
                        await self._touch(name, login.seen_ms)
                if self._store.is_writable:
                    return
            await asyncio.sleep(_RETRY_SECONDS)

    async def tokens(self, user: str | None) -> dict[str, Login]:
        """Return the valid tokens of a user, or of all users, by ID."""
        now = _now_ms()
        return {
            name[:ID_CHARACTERS]: login
            for name, login in (await self._store.all()).items()
            if user in (None, login.user)
            and login.kind == "token"
            and not self._is_expired(login, now)
            and await self._credentials.is_valid(login.user, login.credentials)
        }

    async def end(self, user: str, login_id: str, *, dry_run: bool = False) -> None:
        """Revoke one of a user's sessions or API tokens.

        Raises KafkaError (RESOURCE_NOT_FOUND) if the user has none with the ID ``login_id``.
        """
        matches = [
            name
            for name, login in {**await self._store.all(), **self._outage_sessions}.items()
            if name.startswith(login_id) and login.user == user
        ]
        if len(login_id) != ID_CHARACTERS or not matches:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, tr("Token not found"))
        if dry_run:
            return
        for name in matches:
            await self._delete(name)

    async def end_all(self, user: str) -> None:
        """Revoke all sessions and API tokens of a user.

        Call this after changing the user's password or deleting the user.
        """
        logins = await self._store.all()
        if not self._store.is_writable:  # the cached list could lack a recent login
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, tr("ZooKeeper is not responding"))
        for name, login in {**logins, **self._outage_sessions}.items():
            if login.user == user:
                await self._delete(name)

    # -- internals ------------------------------------------------------------------------------

    async def _add(
        self,
        user: str,
        kind: Literal["session", "token"],
        address: str,
        lifetime_ms: int,
        label: str,
        credentials: Fingerprints | None,
    ) -> str:
        secret = secrets.token_urlsafe(_SECRET_BYTES)
        now = _now_ms()
        login = Login(user, kind, address, now, now + lifetime_ms, now, label, credentials)
        if kind == "session" and not self._store.is_writable:
            self._outage_sessions[_hash(secret)] = login
            if len(self._outage_sessions) > _CACHE_SIZE:
                del self._outage_sessions[next(iter(self._outage_sessions))]
        else:
            await self._store.add(_hash(secret), login)
        return secret

    async def _touch(self, name: str, now: int) -> None:
        if session := self._outage_sessions.get(name):
            self._outage_sessions[name] = msgspec.structs.replace(session, seen_ms=now)
            return
        stored = await self._store.get_with_version(name)
        if stored is None or not self._store.is_writable:
            return
        login = msgspec.structs.replace(stored[0], seen_ms=now)
        if login.credentials in _UNBOUND:
            login = msgspec.structs.replace(login, credentials=await self._binding(login))
        self._cache_put(name, login)
        try:
            await self._store.put(name, login, stored[1])
        except KafkaError as error:
            if error.code != ErrorCode.INVALID_UPDATE_VERSION:
                raise
            # It may have been revoked concurrently, so reload it instead of retrying.
            self._cache.pop(name, None)

    async def _binding(self, login: Login) -> Fingerprints:
        """Return the fingerprints for a login that an earlier version stored."""
        if login.user == ANONYMOUS:
            return ()
        current = await self._credentials.current(login.user)
        if current and set(login.credentials or ()) <= set(current):
            return current
        # An unknown user may be in another broker's JAAS settings. A stored user who gets the name
        # later must not inherit the login.
        return ANY_JAAS_PASSWORD

    async def _delete(self, name: str) -> None:
        if self._outage_sessions.pop(name, None) is None:
            await self._store.remove(name)
        self._cache_put(name, None)

    def _cache_put(self, name: str, login: Login | None) -> None:
        self._cache.pop(name, None)
        self._cache[name] = login, time.monotonic()
        if len(self._cache) > _CACHE_SIZE:
            del self._cache[next(iter(self._cache))]

    def _is_expired(self, login: Login, now: int) -> bool:
        idle = login.kind == "session" and now - login.seen_ms > self._idle_ms
        return idle or now >= login.expires_ms

    async def _prune(self, user: str, kind: str) -> int:
        """Delete the expired sessions and API tokens of all users, and count one user's logins.

        Without this cleanup, an expired login would be deleted only when it is looked up again,
        which rarely happens. If ``kind`` is "session" and the given user has reached the session
        limit, that user's least recently used sessions are deleted too, to make room for a new
        session.

        Returns how many valid logins of the given kind ("session" or "token") the user had
        before this call.
        """
        now = _now_ms() - self._clock.jump_ms()
        user_logins = []
        obsolete = []
        revoked = []
        for name, login in (await self._store.all()).items():
            if self._is_expired(login, now):
                obsolete.append(name)
            elif (login.user, login.kind) == (user, kind):
                if await self._credentials.is_valid(user, login.credentials):
                    user_logins.append((login.seen_ms, name))
                else:
                    revoked.append(name)
        if len(user_logins) + len(revoked) >= _PER_USER_MAX:
            obsolete += revoked
        if kind == "session":
            obsolete += (name for _, name in sorted(user_logins)[: -_PER_USER_MAX + 1])
        for name in obsolete if self._store.is_writable else ():
            await self._delete(name)
        return len(user_logins)


def _hash(secret: str) -> str:
    """Hash a secret. It has 256 bits of entropy, so a fast hash is sufficient."""
    return hashlib.sha256(secret.encode()).hexdigest()


def _now_ms() -> int:
    return int(time.time() * _MS)
