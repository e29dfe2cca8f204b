"""The login page."""

from typing import Final

from starlette.responses import RedirectResponse, Response

from kavka.management.api.session import log_in, log_out, start_session
from kavka.management.forwarding import ANONYMOUS
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.web.page import page
from kavka.runtime.texts import tr

_HOME: Final = "/"


@get("/login", needs_login=False)
async def show(call: Call) -> Response:
    """Show the login form, or log in with the token of the link that the broker printed."""
    if call.optional_user is not None:
        return RedirectResponse(_HOME, 303)
    if "token" not in call.query:
        return _render(call, call.query.get("next", _HOME))
    if not call.app.logins.is_startup_token(call.query["token"]):
        message = tr("This link is not valid. A broker prints a new one when it starts")
        return _render(call, _HOME, problem=Problem(401, "WRONG_TOKEN", message))
    response = RedirectResponse(_HOME, 303)
    await start_session(call, ANONYMOUS, response)
    return response


@post("/login", needs_login=False)
async def begin(call: Call) -> Response:
    """Log in and redirect to the page that the user originally requested."""
    fields = await call.form()
    target, name = _local_path(fields.get("next", _HOME)), fields.get("name", "")
    response = RedirectResponse(target, 303)
    try:
        await log_in(call, name, fields.get("password", ""), response)
    except Problem as problem:
        return _render(call, target, name, problem)
    return response


@post("/logout", needs_login=False)
async def end(call: Call) -> Response:
    """Log out."""
    await call.form()
    response = RedirectResponse("/login", 303)
    if call.optional_user is not None:
        await log_out(call, response)
    return response


def _local_path(target: str) -> str:
    """Return ``target`` if it is a local path, or else ``/``. This prevents open redirects."""
    is_local = target.startswith("/") and not target.startswith("//") and target.isprintable()
    return target if is_local and "\\" not in target else _HOME


def _render(call: Call, target: str, name: str = "", problem: Problem | None = None) -> Response:
    status = 200 if problem is None else problem.status
    response = page(
        call, "login", status=status, target=_local_path(target), name=name, problem=problem
    )
    response.headers.update({} if problem is None else problem.headers)
    return response
