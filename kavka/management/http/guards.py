"""Security middleware: DNS rebinding and CSRF checks, security headers, and the body size limit.

Any website can make a visitor's browser send requests to 127.0.0.1. Such a website must not be able
to read or change anything in the console. The ``Host`` header must therefore be an IP address or
one of the console's own names, and modifying requests must be same-origin. The Content Security
Policy forbids external resources and framing.
"""

import ipaddress
import socket
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from kavka.config.limits import CONSOLE_BODY_BYTES_MAX
from kavka.management.problems import Problem, problem_response
from kavka.runtime.addresses import split_port
from kavka.runtime.host_name import full_host_name
from kavka.runtime.texts import tr
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

    from kavka.config.broker import BrokerConfig

SAFE_METHODS: Final = frozenset(("GET", "HEAD", "OPTIONS"))
_TRUSTED_FETCH_SITES: Final = (
    "same-origin",
    "none",
)  # Sec-Fetch-Site values for our own pages and typed URLs

_SECURITY_HEADERS: Final = (
    (
        b"content-security-policy",
        b"default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; "
        b"object-src 'none'",
    ),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),
    (b"x-content-type-options", b"nosniff"),
    (b"x-frame-options", b"DENY"),
)
_NO_STORE: Final = (b"cache-control", b"no-store")
_SERVICE_DOMAINS: Final = (".internal", ".svc.cluster.local")


def allowed_hosts(config: "BrokerConfig") -> frozenset[str]:
    """Return the host names that are accepted in the Host header, in addition to IP addresses."""
    names = {"localhost", socket.gethostname(), *config.get_list("management.hosts")}
    names.update(each.host for each in (*config.listeners, *config.advertised_listeners))
    if not all(each.host for each in config.advertised_listeners):
        names.add(full_host_name())
    console_host, _ = split_port(config.get_str("management.listener"))
    names.add(console_host)
    return frozenset(name.lower().rstrip(".") for name in names if name)


def _is_service_name(name: str) -> bool:
    """Return whether a name is one of a container network, which no website can register."""
    is_single_label = bool(name) and "." not in name
    return is_single_label or name.endswith(_SERVICE_DOMAINS)


class SecurityMiddleware:
    """ASGI middleware that validates each request and adds security headers to its response."""

    def __init__(
        self,
        application: "ASGIApp",
        names: Iterable[str],
        error_response: "Callable[[Problem], ASGIApp]" = problem_response,
        *,
        allows_services: bool = False,
        allows_origin: Callable[[str, str], bool] = lambda origin, method: False,
    ) -> None:
        """Wrap an application. ``allows_origin`` admits another site's modifying requests."""
        self._allows_origin = allows_origin
        self._allows_services = allows_services
        self._error_response = error_response
        self._application = application
        self._names = frozenset(names)

    async def __call__(self, scope: "Scope", receive: "Receive", send: "Send") -> None:
        if scope["type"] != "http":
            return

        started = False

        async def send_guarded(message: "Message") -> None:
            nonlocal started
            if message["type"] == "http.response.start":
                started = True
                present = {name for name, _ in message["headers"]}
                extra = [*_SECURITY_HEADERS, *([] if b"cache-control" in present else [_NO_STORE])]
                message = {**message, "headers": [*message["headers"], *extra]}
            await send(message)

        headers = _headers(scope)
        try:
            self._check(scope["method"], headers)
            bounded = _bounded(receive, headers.get(b"content-length"))
            await self._application(scope, bounded, send_guarded)
        except Problem as problem:
            if started:
                raise
            await self._error_response(without_frames(problem))(scope, receive, send_guarded)

    def _check(self, method: str, headers: dict[bytes, bytes]) -> None:
        host = headers.get(b"host", b"").decode("latin-1")
        if not self._is_allowed_host(host):
            raise Problem(
                421,
                "MISDIRECTED_REQUEST",
                tr(
                    "Host %(host)s is not allowed. Use the console's IP address, or add the name "
                    "to management.hosts",
                    host=repr(host),
                ),
            )
        if method in SAFE_METHODS:
            return
        origin = headers.get(b"origin")
        if origin is not None and self._allows_origin(origin.decode("latin-1"), method):
            return
        site = headers.get(b"sec-fetch-site", b"none").decode("latin-1")
        # A proxy may replace the Host header, so Sec-Fetch-Site and X-Forwarded-Host also count as
        # proof of the same origin. A page of another site cannot set either header.
        own_hosts = host, headers.get(b"x-forwarded-host", b"").decode("latin-1") or host
        cross_origin = (
            origin is not None
            and site != "same-origin"
            and origin.decode("latin-1").partition("://")[2] not in own_hosts
        )
        if cross_origin or site not in _TRUSTED_FETCH_SITES:
            raise Problem(403, "FOREIGN_PAGE", tr("Cross-site requests are not allowed"))

    def _is_allowed_host(self, host: str) -> bool:
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            return False
        try:
            ipaddress.ip_address(name.partition("%")[0])
        except ValueError:
            name = name.rstrip(".")
            return name in self._names or (self._allows_services and _is_service_name(name))
        return True  # an IP address is not subject to DNS rebinding


def _headers(scope: "Scope") -> dict[bytes, bytes]:
    """Return the headers by name. Repeated headers are joined, so checks see all their values."""
    headers: dict[bytes, bytes] = {}
    for name, value in scope["headers"]:
        headers[name] = headers[name] + b", " + value if name in headers else value
    return headers


def _bounded(receive: "Receive", content_length: bytes | None) -> "Receive":
    """Wrap ``receive`` so that it raises Problem if the body exceeds the size limit.

    The application gets the error when it reads the body, and so can show it on a page.
    """
    size = 0

    async def bounded() -> "Message":
        nonlocal size
        if content_length is not None and int(content_length) > CONSOLE_BODY_BYTES_MAX:
            raise _too_large()
        message = await receive()
        size += len(message.get("body", b""))
        if size > CONSOLE_BODY_BYTES_MAX:
            raise _too_large()
        return message

    return bounded


def _too_large() -> Problem:
    return Problem(
        413,
        "CONTENT_TOO_LARGE",
        tr("The request body must not exceed %(limit)s bytes", limit=CONSOLE_BODY_BYTES_MAX),
    )
