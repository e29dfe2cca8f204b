"""Support for reverse proxies that serve the console under a path prefix or terminate TLS.

Handlers and templates always use paths from the console's root, such as ``/topics``. This
middleware removes the prefix from requests, and adds it to redirects, cookies and the URLs in HTML.
Scripts find the prefix in the ``data-prefix`` attribute of the ``html`` element.
"""

import re
from typing import TYPE_CHECKING, Final

from starlette.datastructures import Headers, MutableHeaders

from kavka.management.problems import Problem
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

PREFIX: Final = "kavka.prefix"
"""Key of the ASGI scope that holds the request's path prefix, such as ``/kafka``, or ``""``."""

_VALID_PREFIX: Final = re.compile(r"(/[\w~-][\w.~-]*)*", re.ASCII)
# Templates escape quotation marks in users' text, so only real attributes can match.
_URL_ATTRIBUTE: Final = re.compile(
    rb'\s(?:href|src|action|formaction|data-follow|data-(?:[a-z-]+-)?url)="(?=/(?!/))'
)
_FORWARDED_HTTPS: Final = re.compile(r'\bproto="?https\b', re.IGNORECASE)


class ProxyMiddleware:
    """ASGI middleware that adapts requests and responses to the URL that the browser sees."""

    def __init__(self, application: "ASGIApp", prefix: str) -> None:
        """Create the middleware.

        ``prefix`` is the path prefix for requests that have no ``X-Forwarded-Prefix`` header.
        """
        self._application = application
        self._prefix = prefix.rstrip("/")

    async def __call__(self, scope: "Scope", receive: "Receive", send: "Send") -> None:
        headers = Headers(scope=scope)
        prefix = cookie_path = _forwarded_prefix(headers)
        if self._prefix:
            path, configured = scope["raw_path"], self._prefix.encode()
            prefix = prefix or self._prefix
            if path == configured or path.startswith(configured + b"/"):
                scope["raw_path"] = path.removeprefix(configured) or b"/"
                cookie_path = prefix
        scope[PREFIX] = prefix
        is_https = _is_https(headers)
        if prefix or is_https:
            send = _ResponseRewriter(send, prefix, cookie_path, is_https).send
        await self._application(scope, receive, send)


def _forwarded_prefix(headers: Headers) -> str:
    """Return the prefix that proxies have removed from the path. Raises Problem."""
    parts = ",".join(headers.getlist("x-forwarded-prefix")).split(",")  # one part for each proxy
    prefix = "".join(part.strip().rstrip("/") for part in parts)
    if not _VALID_PREFIX.fullmatch(prefix):
        raise Problem(
            400, "INVALID_REQUEST", tr("X-Forwarded-Prefix must be a path such as /kafka")
        )
    return prefix


def _is_https(headers: Headers) -> bool:
    """Return whether the browser uses HTTPS.

    The Origin header is checked too, because a proxy may not report the original protocol.
    """
    return (
        headers.get("x-forwarded-proto", "").lower().startswith("https")
        or headers.get("origin", "").startswith("https://")
        or _FORWARDED_HTTPS.search(headers.get("forwarded", "")) is not None
    )


class _ResponseRewriter:
    """Wrapper of ASGI ``send`` that adapts one response to the URL that the browser sees.

    It buffers an HTML body in order to rewrite its URLs. Other bodies pass through unbuffered.
    """

    def __init__(self, send: "Send", prefix: str, cookie_path: str, is_https: bool) -> None:
        self._send = send
        self._prefix = prefix
        self._cookie_path = cookie_path or "/"
        self._is_https = is_https
        self._held_start: Message | None = None
        self._html = bytearray()

    async def send(self, message: "Message") -> None:
        if message["type"] == "http.response.start":
            message["headers"] = [(name, self._header(name, v)) for name, v in message["headers"]]
            content_type = Headers(raw=message["headers"]).get("content-type", "")
            if self._prefix and content_type.startswith("text/html"):
                self._held_start = message
                return
        elif self._held_start is not None:
            self._html += message.get("body", b"")
            if message.get("more_body"):
                return
            message["body"] = body = self._with_prefix(bytes(self._html))
            MutableHeaders(scope=self._held_start)["content-length"] = str(len(body))
            await self._send(self._held_start)
        await self._send(message)

    def _header(self, name: bytes, value: bytes) -> bytes:
        if name == b"location" and value.startswith(b"/"):
            return self._prefix.encode() + value
        if name == b"set-cookie":
            value = value.replace(b"; Path=/;", f"; Path={self._cookie_path};".encode())
            if self._is_https and b"; Secure" not in value:
                value += b"; Secure"
        return value

    def _with_prefix(self, html: bytes) -> bytes:
        prefix = self._prefix.encode()
        html = _URL_ATTRIBUTE.sub(rb"\g<0>" + prefix, html)
        return html.replace(b"<html", b'<html data-prefix="%s"' % prefix, 1)
