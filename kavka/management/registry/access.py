"""Authentication and authorization for the schema registry, using the broker's users and ACLs."""

import asyncio
import base64
import hmac
import secrets
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit_console_user
from kavka.client.admin.acls import CLUSTER
from kavka.config.listeners import MANAGEMENT, SCHEMA_REGISTRY_SETTING
from kavka.management.forwarding import ANONYMOUS, ConsoleUser
from kavka.management.http import logins
from kavka.management.http.local_access import is_local_user
from kavka.management.http.permissions import allowed_names
from kavka.management.http.routes import address_of
from kavka.management.problems import Problem
from kavka.management.registry.calls import Caller, Operation
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30013_check_access import CheckAccessRequest, CheckAccessResponse
from kavka.runtime.addresses import is_loopback, split_address

if TYPE_CHECKING:
    from starlette.requests import Request

    from kavka.config.broker import BrokerConfig
    from kavka.management.http.state import AppState

_PASSWORD_CACHE_SECONDS: Final = 10.0  # clients send the password with every request
_PASSWORD_CACHE_SIZE: Final = 1_000
_EMPTY_CREDENTIALS: Final = ("", "Og==")  # the second is ":" in base64
_CHALLENGE: Final = 'Basic realm="Kavka schema registry", charset="UTF-8"'
_NAME_CHARACTERS_MAX: Final = 1_000  # longer than any subject that can be registered


class BrokerUser(Caller):
    """A user whose permissions are the broker's ACLs."""

    def __init__(self, app: "AppState", user: ConsoleUser) -> None:
        self._app = app
        self._user = user

    async def allowed_topics(self, operation: Operation, topics: Iterable[str]) -> set[str]:
        names = [each for each in topics if len(each) <= _NAME_CHARACTERS_MAX]
        return await allowed_names(self._app, self._user, operation, "TOPIC", names)

    async def may_configure_cluster(self) -> bool:
        allowed = await allowed_names(self._app, self._user, "ALTER_CONFIGS", "CLUSTER", [CLUSTER])
        return bool(allowed)

    def audit(self, action: str, resource: str, code: ErrorCode) -> None:
        audit_console_user(self._user.name, self._user.address, action, resource, code)


class Authenticator:
    """Authenticator that identifies a request's sender by password or API token.

    A request without credentials is treated as the user ANONYMOUS, if anonymous access is allowed.
    So is any request to a broker without users, since clients often carry the credentials of the
    registry that they used before.
    """

    def __init__(self, app: "AppState") -> None:
        self._app = app
        self._anonymous_access = anonymous_access(app.config)
        self._local_check = asyncio.Lock()
        self._key = secrets.token_bytes(32)
        self._verified: dict[bytes, float] = {}  # expiry time by the credentials' HMAC

    async def authenticate(self, request: "Request") -> Caller:
        """Return the request's caller. Raises Problem."""
        address = address_of(request)
        scheme, _, credentials = request.headers.get("authorization", "").partition(" ")
        scheme, credentials = scheme.lower(), credentials.strip()
        has_credentials = scheme in ("basic", "bearer") and credentials not in _EMPTY_CREDENTIALS
        if await self._is_anonymous(request, has_credentials):
            user: ConsoleUser | None = ConsoleUser(ANONYMOUS, address)
        elif has_credentials and scheme == "bearer":
            user = await self._token_user(credentials, address)
        elif has_credentials:
            user = await self._basic_user(credentials, address)
        else:
            raise _unauthorized(
                "Authentication required: send a broker user's password (HTTP Basic) or an API "
                "token, or see schema.registry.anonymous.access and management.local.access"
            )
        if user is None:
            raise _unauthorized("The API token is invalid, expired or revoked")
        return BrokerUser(self._app, user)

    async def _has_no_users(self) -> bool:
        response = await self._app.brokers.send(CheckAccessRequest(), CheckAccessResponse)
        return response.has_no_users

    async def _is_anonymous(self, request: "Request", has_credentials: bool) -> bool:
        if self._anonymous_access == "none":
            return False
        if has_credentials and not await self._has_no_users():
            return False
        if self._anonymous_access == "all":
            return True
        # This scans the host's processes. Many scans at once would take the console's threads.
        async with self._local_check:
            return await is_local_user(self._app.config, request)

    async def _token_user(self, token: str, address: str) -> ConsoleUser | None:
        login = await self._app.logins.find(token, "token")
        return None if login is None else login[1].user_at(address)

    async def _basic_user(self, credentials: str, address: str) -> ConsoleUser:
        try:
            name, _, password = base64.b64decode(credentials).decode().partition(":")
        except ValueError:
            raise _unauthorized("The Basic credentials are not base64 of UTF-8 text") from None
        # Some clients support only Basic, so a token is also accepted as the password.
        if password.startswith(logins.PREFIX) and (
            user := await self._token_user(password, address)
        ):
            return user
        digest = hmac.digest(self._key, f"{address} {name}:{password}".encode(), "sha256")
        if self._verified.get(digest, 0) <= time.monotonic():
            self._verified.pop(digest, None)
            try:
                await self._app.passwords.check(name, password, address)
            except Problem as problem:
                raise (
                    _unauthorized(problem.message) if problem.status == 401 else problem
                ) from None
            self._verified[digest] = time.monotonic() + _PASSWORD_CACHE_SECONDS
            if len(self._verified) > _PASSWORD_CACHE_SIZE:
                del self._verified[next(iter(self._verified))]
        return ConsoleUser(name, address)


def anonymous_access(config: "BrokerConfig") -> str:
    """Return who may use the registry without credentials: ``all``, ``local`` or ``none``.

    By default, a client needs no credentials for the registry only if it could also connect to the
    broker without credentials.
    """
    setting = config.get_str("schema.registry.anonymous.access")
    if setting != "auto":
        return "all" if setting == "true" else "none"
    host = listener_host(config)
    unrestricted = [
        each
        for each in config.listeners
        if each.protocol == "PLAINTEXT"
        and not config.listener_value(each.name, "allowed.principals")
    ]
    if not unrestricted or config.listener_value(MANAGEMENT, "allowed.principals"):
        return "none"
    if config.has_source_rules:  # IP rules may block some clients from the broker
        return "none"
    if is_loopback(host):
        return "none" if config.get_str("management.local.access") == "none" else "local"
    # If the broker also has a secured listener, its plaintext listener is probably meant only for a
    # private network.
    is_open = len(unrestricted) == len(config.listeners)
    reachable = any(each.host in (host, "", "0.0.0.0", "::") for each in unrestricted)
    return "all" if is_open and reachable else "none"


def listener_host(config: "BrokerConfig") -> str:
    host, _ = split_address(config.get_str(SCHEMA_REGISTRY_SETTING))
    return host


def _unauthorized(message: str) -> Problem:
    return Problem(401, "NOT_LOGGED_IN", message, www_authenticate=_CHALLENGE)
