"""``/tokens``: API tokens, which scripts send as ``Authorization: Bearer kavka_…``.

A token has its user's permissions. It is shown only at creation and is stored as a hash.
"""

from typing import Annotated, Final

import msgspec

from kavka.management.http import auditing
from kavka.management.http.logins import Login
from kavka.management.http.permissions import has_role, require_role
from kavka.management.http.routes import Call, delete, get, post
from kavka.management.problems import Problem
from kavka.runtime.texts import tr

_DAYS_MAX: Final = 3650
_MS_PER_DAY: Final = 86_400_000


class NewToken(msgspec.Struct, forbid_unknown_fields=True):
    """Label and lifetime of a new API token."""

    label: Annotated[str, msgspec.Meta(max_length=200)] = ""
    days: Annotated[int, msgspec.Meta(ge=1, le=_DAYS_MAX)] = 90


class Token(msgspec.Struct):
    """API token without its secret. Times are Unix timestamps in ms."""

    id: str
    label: str
    address: str
    created_ms: int
    expires_ms: int
    user: str


class Tokens(msgspec.Struct):
    """List of API tokens."""

    tokens: list[Token]


class TokenSecret(msgspec.Struct):
    """Secret of a new API token."""

    token: str


@get("/tokens")
async def list_tokens(call: Call) -> Tokens:
    """List the current user's API tokens."""
    return await _tokens_of(call, call.user.name)


@get("/tokens:all")
async def list_all(call: Call) -> Tokens:
    """List the API tokens of all users. Requires the admin role."""
    await require_role(call, "admin")
    return await _tokens_of(call, None)


async def _tokens_of(call: Call, user: str | None) -> Tokens:
    tokens = await call.app.logins.tokens(user)
    return Tokens([_token_info(name, each) for name, each in sorted(tokens.items())])


@post("/tokens")
async def create(call: Call, body: NewToken) -> TokenSecret:
    """Create an API token. Its secret appears only in this response."""
    if call.user.by_token:
        raise Problem(
            403,
            "TOKEN_NOT_ENOUGH",
            tr("An API token cannot create other tokens. Log in with a password"),
        )
    secret = await call.app.logins.create_token(
        call.user.name, call.address, body.days * _MS_PER_DAY, body.label, call.user.credentials
    )
    auditing.log("CreateToken", f"Token:{body.label}")
    return TokenSecret(secret)


@delete("/tokens/{token}")
async def revoke(call: Call, token: str, *, dry_run: bool = False) -> None:
    """Revoke an API token. Other brokers' consoles stop accepting it within seconds.

    An admin can revoke any user's token.
    """
    owner = call.user.name
    login = (await call.app.logins.tokens(None)).get(token)
    if login is not None and login.user != owner and await has_role(call, "admin"):
        owner = login.user
    await call.app.logins.end(owner, token, dry_run=dry_run)
    auditing.log("RevokeToken", f"Token:{token}", name=login.label if login else "", owner=owner)


def _token_info(name: str, login: Login) -> Token:
    return Token(name, login.label, login.address, login.created_ms, login.expires_ms, login.user)
