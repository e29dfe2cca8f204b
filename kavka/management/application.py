"""The ASGI application: routing, authentication and error handling for the API and the pages.

To add an API resource, write a module in ``api/`` with decorated handlers (see
:mod:`kavka.management.http.routes`) and list it in ``api/resources.py``. Its paths are served under
``/api/v1``. To add a page, do the same in ``web/`` and list it in :data:`PAGES`. Code
that sends requests to the cluster belongs in ``kavka/client/``, which the API, the pages and
the CLI share.

Handlers run after authentication: ``call.user`` is the user, and ``call.cluster`` sends requests on
that user's behalf. An unauthenticated request gets a redirect to the login page, or 401 from the
API.
"""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

import msgspec
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route as Path
from starlette.routing import Router

from kavka.audit.files import audit_synced
from kavka.management.alarms.cluster_name import instance_name
from kavka.management.api.models import Results
from kavka.management.api.resources import BASE, all_routes, path_of
from kavka.management.forwarding import ANONYMOUS, ConsoleUser
from kavka.management.http.auditing import RequestAudit, audited
from kavka.management.http.guards import SecurityMiddleware, allowed_hosts
from kavka.management.http.local_access import has_local_access
from kavka.management.http.proxies import ProxyMiddleware
from kavka.management.http.routes import Call, Route, address_of, routes_in
from kavka.management.http.signature import DRY_RUN, arguments
from kavka.management.http.state import AppState
from kavka.management.http.streams import guard
from kavka.management.http.submissions import fingerprint
from kavka.management.problems import Problem, problem_of, problem_response
from kavka.management.web.page import problem_page
from kavka.management.web.page_access import read_permissions
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import plain, tr
from kavka.runtime.time_slicing import priority
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

log = get_logger("kavka.management")

PAGES: Final = (
    "page",
    "login",
    "navigation",
    "overview",
    "brokers",
    "topics",
    "topic_lists",
    "retention",
    "messages",
    "schemas",
    "consumers",
    "settings",
    "transactions",
    "leaders",
    "monitoring",
    "tasks",
    "instances",
    "alarms",
    "audit",
    "access",
    "acls",
    "tokens",
    "capacity",
    "certificates",
    "diagnosis",
    "listeners",
    "openapi",
)
"""Modules of ``web/`` that define routes."""

_NOT_LOGGED_IN: Final = "NOT_LOGGED_IN"


def page_routes() -> list[Route]:
    """Return the routes of all console pages."""
    return [route for name in PAGES for route in routes_in(f"kavka.management.web.{name}")]


def application(app: AppState) -> "ASGIApp":
    """Build the ASGI application with all API routes and pages."""
    paths = [_bind_route(app, route, path_of(route), api=True) for route in all_routes()]
    paths += [_bind_route(app, route, route.path, api=False) for route in page_routes()]
    methods: dict[str, list[str]] = {}
    for each in paths:
        each.siblings = methods.setdefault(each.path, [])
        each.siblings.extend(sorted(each.methods or ()))
    router = Router(paths, redirect_slashes=False, default=_not_found(app))
    proxied = ProxyMiddleware(_with_raw_path(router), app.config.get_str("management.path.prefix"))
    return SecurityMiddleware(proxied, allowed_hosts(app.config))


def _with_raw_path(router: Router) -> "ASGIApp":
    """Wrap ``router`` so that it matches routes against the path before percent-decoding.

    Otherwise a ``%2F`` in a name, such as a group ID, would be treated as a path separator.
    """

    async def find(scope: "Scope", receive: "Receive", send: "Send") -> None:
        if scope["type"] == "http":
            scope["path"] = scope["raw_path"].decode("latin-1")
        await router(scope, receive, send)

    return find


class _PathRoute(Path):
    """Starlette route whose 405 response lists the methods of all routes with the same path."""

    siblings: list[str]
    """Methods of all routes with this path."""
    is_page: bool

    async def handle(self, scope: "Scope", receive: "Receive", send: "Send") -> None:
        if scope["method"] in (self.methods or ()):
            await self.app(scope, receive, send)
            return
        if scope["method"] == "GET" and self.is_page:
            await RedirectResponse(_page_of_form(scope["path"]), 303)(scope, receive, send)
            return
        allowed = ", ".join(self.siblings)
        problem = Problem(
            405,
            "METHOD_NOT_ALLOWED",
            tr("Method not allowed. This path supports %(methods)s", methods=allowed),
            allow=allowed,
        )
        await problem_response(problem)(scope, receive, send)


def _page_of_form(path: str) -> str:
    """Return the page above a path that only accepts a form, such as ``/topics/orders/purge``.

    A browser requests such a path when its user reloads a preview, or has had to log in.
    """
    return re.sub(r"[/:][a-z]+$", "", path) or "/"


def _not_found(app: AppState) -> "ASGIApp":
    """Return the 404 handler. It responds with JSON for API paths, and with a page otherwise."""

    async def handle(scope: "Scope", receive: "Receive", send: "Send") -> None:
        problem = Problem(404, "NO_SUCH_PATH", tr("Path not found: %(path)s", path=scope["path"]))
        if scope["path"].startswith(BASE):
            response = problem_response(problem)
        else:
            try:
                call = await _authenticate(app, Request(scope, receive), needs_login=False)
            except Problem:
                call = None
            if call is not None:
                call.instance_name = await instance_name()
                await read_permissions(call)
            response = _plain_error(problem) if call is None else problem_page(call, problem)
        await response(scope, receive, send)

    return handle


def _bind_route(app: AppState, route: Route, path: str, *, api: bool) -> _PathRoute:
    async def endpoint(request: Request) -> Response:
        audit = RequestAudit(request)
        with priority(), audited(audit, route):
            response = await handle(request, audit)
        if route.method != "GET":
            await audit_synced()
        return response

    async def handle(request: Request, audit: RequestAudit) -> Response:
        call: Call | None = None
        try:
            call = await _authenticate(app, request, needs_login=route.needs_login)
            if call is None:
                raise _not_logged_in(app)
            call.is_page = not api
            if call.is_page:
                call.instance_name = await instance_name()
            audit.user = ANONYMOUS if call.optional_user is None else call.optional_user.name
            # Only pages skip unresponsive brokers, because they show a warning. An API client would
            # mistake a partial result for a complete one.
            if call.is_page and route.method == "GET" and route.needs_login:
                await call.skip_unresponsive_brokers()
            if call.is_page and route.needs_login:
                await read_permissions(call)
            if call.session and route.needs_login and route.method != "GET":
                await request.body()  # a slow body can outlast the login
                await _require_login(app, request)
            kwargs = await arguments(call, route.signature)
            audit.is_dry_run = kwargs.get(DRY_RUN, False)
            submit = partial(route.handler, call, **kwargs)
            result: object
            if call.is_page and route.method == "POST":
                result, is_repeat = await _submit_once(call, route, submit, audit)
                if is_repeat:
                    return result
            else:
                result = await submit()
        except ClientDisconnect:
            return Response(status_code=400)  # the client will never read it
        except Exception as error:
            problem = problem_of(error)
            if problem is None:
                log.exception("Console request failed path=%s", path)
                problem = Problem(
                    500,
                    "UNKNOWN_SERVER_ERROR",
                    tr("Internal error. See the broker's log for details"),
                )
            without_frames(error)
            audit.problem = problem
            if api:
                return problem_response(problem)
            if call is not None:
                return problem_page(call, problem)
            return (
                _login_redirect(request)
                if problem.code == _NOT_LOGGED_IN
                else _plain_error(problem)
            )
        audit.done = api or isinstance(result, RedirectResponse)
        if isinstance(result, Results):
            failures = (each.error for each in result.results if each.error is not None)
            audit.problem = next((Problem(400, e.code, e.message) for e in failures), None)
        response = result if isinstance(result, Response) else _json(result)
        if audit.is_dry_run:
            response.headers["kavka-dry-run"] = "true"
        return guard(response, lambda: _require_login(app, request)) if call.session else response

    bound = _PathRoute(path, endpoint, methods=[route.method])
    bound.is_page = not api
    return bound


async def _submit_once(
    call: Call, route: Route, submit: Callable[[], Awaitable[Any]], audit: RequestAudit
) -> tuple[Response, bool]:
    """Run a form's handler, unless the request is a repeat. Also return whether it is one."""
    # Logging in or out changes the session between the two clicks.
    key = await fingerprint(call.request, call.session if route.needs_login else "")
    own: Response | None = None

    async def submit_and_share() -> Response:
        nonlocal own
        response: Response = await submit()
        own = response
        return call.response_to_repeats or response

    shared, is_repeat = await call.app.submissions.once(
        key, submit_and_share, lambda: audit.problem is not None
    )
    return own or shared, is_repeat


async def _authenticate(app: AppState, request: Request, *, needs_login: bool) -> Call | None:
    """Authenticate a request, and return the context (``Call``) to pass to its handler.

    Returns None if ``needs_login`` is true and the request is not authenticated. Raises Problem for
    an invalid API token.
    """
    address = address_of(request)
    scheme, _, secret = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        is_scrape = request.scope["path"] == "/metrics"
        login = await app.logins.find(secret.strip(), "token", is_scrape=is_scrape)
        if is_scrape:
            app.token_watch.on_scrape(secret.strip(), None if login is None else login[1])
        if login is None:
            raise Problem(401, "WRONG_TOKEN", tr("The API token is invalid, expired or revoked"))
        return Call(request, app, login[1].user_at(address), login[0])
    if await has_local_access(app, request):
        return Call(request, app, ConsoleUser(ANONYMOUS, address))
    if cookie := request.cookies.get(app.cookie):
        login = await app.logins.find(cookie, "session")
        if login is not None:
            return Call(request, app, login[1].user_at(address), login[0])
    return None if needs_login else Call(request, app, None)


async def _require_login(app: AppState, request: Request) -> None:
    """Raise Problem if the session or API token of a request in progress has ended."""
    if await _authenticate(app, request, needs_login=True) is None:
        raise _not_logged_in(app)


def _not_logged_in(app: AppState) -> Problem:
    message = tr("Authentication required: log in or send an API token")
    if app.open:
        message = tr(
            "Authentication required: log in or send an API token. This request does not count as "
            "a local user's (see management.local.access)"
        )
    return Problem(401, _NOT_LOGGED_IN, message)


def _json(result: object) -> Response:
    if result is None:
        return Response(status_code=204)
    return Response(msgspec.json.encode(result, enc_hook=plain), media_type="application/json")


def _login_redirect(request: Request) -> Response:
    target = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    unsaved = "&unsaved=true" if request.method == "POST" else ""
    return RedirectResponse(f"/login?next={quote(target, safe='')}{unsaved}", 303)


def _plain_error(problem: Problem) -> Response:
    """Return a plain-text error response.

    It is used for errors that occur before the request context (``Call``) exists, because an HTML
    error page cannot be rendered without that context.
    """
    return Response(
        f"{problem.message}\n", problem.status, problem.headers, media_type="text/plain"
    )
