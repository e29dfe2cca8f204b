"""``/session``: cookie-based login and logout. Scripts normally use API tokens instead."""

import msgspec
from starlette.responses import Response

from kavka.management.credentials import Fingerprints
from kavka.management.http import auditing
from kavka.management.http.passwords import LENGTH_MAX
from kavka.management.http.routes import Call, delete, get, post
from kavka.management.problems import Problem
from kavka.runtime.texts import tr


class Credentials(msgspec.Struct, forbid_unknown_fields=True):
    """Username and password of a broker user."""

    name: str
    password: str


class SessionUser(msgspec.Struct):
    """Logged-in user."""

    name: str


@get("/session")
async def show(call: Call) -> SessionUser:
    """Get the logged-in user."""
    return SessionUser(call.user.name)


@post("/session", needs_login=False)
async def begin(call: Call, body: Credentials) -> Response:
    """Log in. The response sets a session cookie."""
    response = Response(status_code=204)
    await log_in(call, body.name, body.password, response)
    return response


@delete("/session")
async def end(call: Call, *, dry_run: bool = False) -> Response:
    """Log out."""
    response = Response(status_code=204)
    if not dry_run:
        await log_out(call, response)
    return response


async def log_in(call: Call, name: str, password: str, response: Response) -> None:
    """Check the password and set a session cookie on ``response``. Raises Problem."""
    app = call.app
    if call.optional_user is not None and not call.session:
        raise Problem(
            409, "NO_LOGIN_NEEDED", tr("This console does not require a login for local users")
        )
    # Read first, so that the old password cannot get a session with a new password's fingerprint.
    credentials = await app.credentials.current(name[:LENGTH_MAX])
    await app.passwords.check(name, password, call.address)
    latest = await app.credentials.current(name[:LENGTH_MAX])
    if latest != credentials:  # a session with the earlier fingerprints would be void at once
        await app.passwords.check(name, password, call.address)
    await start_session(call, name, response, latest)


async def start_session(
    call: Call, name: str, response: Response, credentials: Fingerprints = ()
) -> None:
    """Create a session for an authenticated user, and set its cookie on ``response``."""
    app = call.app
    secret = await app.logins.begin(name, call.address, credentials)
    auditing.log_login(name)
    response.set_cookie(app.cookie, secret, httponly=True, samesite="strict", secure=app.secure)


async def log_out(call: Call, response: Response) -> None:
    """Revoke the session and delete its cookie."""
    if call.session:
        await call.app.logins.end(call.user.name, call.session)
    response.delete_cookie(
        call.app.cookie, httponly=True, samesite="strict", secure=call.app.secure
    )
