"""HTTP requests to a schema registry, configured with the properties of Confluent's clients.

Credentials go only to the configured addresses: redirects are not followed, and a proxy is used
only as a tunnel to an ``https`` registry that cannot be reached directly.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from ssl import SSLCertVerificationError, SSLContext
from typing import Final, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from kavka.client.connection import describe_os_error
from kavka.client.registry.errors import Unavailable
from kavka.client.settings import parse_settings, tls_context
from kavka.config.option import ConfigError
from kavka.runtime.http_client import (
    HttpClient,
    InvalidResponse,
    Origin,
    Proxy,
    ProxyError,
    ResponseTooLarge,
    basic_auth,
    proxy_for,
)
from kavka.runtime.texts import join, tr

Transport = Callable[[str, str, bytes], Awaitable[tuple[int, bytes]]]
"""An async function that sends an HTTP request to a schema registry.

It takes the method, the percent-encoded path with its query string, and the request body. It
returns the status code and the response body.
"""

URL: Final = "schema.registry.url"
USER_INFO: Final = "basic.auth.user.info"
TOKEN: Final = "bearer.auth.token"
PREFIX: Final = "schema.registry."
RESPONSE_BYTES_MAX: Final = 16 << 20

_CONNECT_SECONDS: Final = 5.0
_WAIT_SECONDS: Final = 120.0  # callers cancel a request sooner
_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"


class _Access:
    """The TLS settings and credentials for a server."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        self.user_info = setting(properties, USER_INFO)
        self.token = setting(properties, TOKEN)
        if not re.fullmatch(r"[!-~]*", self.token):
            raise ConfigError(TOKEN, tr("%(name)s must contain only the token", name=TOKEN))
        self._tls_properties = tls_properties(properties)
        self._tls: SSLContext | None = None

    async def tls(self) -> SSLContext:
        if self._tls is None:
            try:
                settings = parse_settings(self._tls_properties)
                self._tls = await asyncio.to_thread(tls_context, settings)
            except ConfigError as error:
                raise _NotSent(error.message) from None
        return self._tls


class _Server(NamedTuple):
    origin: Origin
    path: str
    user_info: str
    access: _Access
    proxy: Proxy | None = None

    @property
    def url(self) -> str:
        """The URL without credentials."""
        return f"{self.origin.scheme}://{self.origin.address}{self.path}"


class _NotSent(Exception):
    """The request was not sent. The argument is the reason."""


class _Untrusted(_NotSent):
    """The server's certificate could not be verified."""


def setting(properties: Mapping[str, str], name: str) -> str:
    """Return a property that may be written with or without the prefix ``schema.registry.``."""
    return (properties.get(PREFIX + name) or properties.get(name, "")).strip()


def tls_properties(properties: Mapping[str, str]) -> dict[str, str]:
    """Return the ``schema.registry.ssl.*`` properties as ``ssl.*``."""
    return {
        name.removeprefix(PREFIX): value
        for name, value in properties.items()
        if name.startswith(f"{PREFIX}ssl.")
    }


class HttpTransport:
    """A sender of HTTP requests to a schema registry, which may have several servers.

    It implements :data:`Transport`, and opens a new connection for each request.
    """

    def __init__(
        self, properties: Mapping[str, str], if_untrusted: Mapping[str, str] | None = None
    ) -> None:
        """Read ``schema.registry.url``, the credentials and ``schema.registry.ssl.*``.

        ``if_untrusted`` has the credentials and TLS settings for a server whose certificate fails
        verification with those in ``properties``. Raises ConfigError.
        """
        access = _Access(properties)
        self._fallback = None if if_untrusted is None else _Access(if_untrusted)
        urls = properties[URL].strip(", ").split(",")
        self._servers = [_server(each.strip(), access) for each in urls]
        self._servers += _through_proxy(self._servers)
        self._first = 0  # index of the server to try first

    @property
    def url(self) -> str:
        """The URL that the next request tries first, without credentials."""
        return self._servers[self._first].url

    async def __call__(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        """Send a request to the first server that responds. Raises Unavailable."""
        reasons = []
        count, first = len(self._servers), self._first
        for index in ((first + step) % count for step in range(count)):
            server = self._servers[index]
            # If the caller's timeout cancels this attempt, the next request tries the next server.
            self._first = (index + 1) % count
            try:
                response = await self._send(index, method, target, body)
            except (_NotSent, OSError) as error:
                reasons.append(tr("%(url)s (%(reason)s)", url=server.url, reason=_reason(error)))
                # Do not retry a DELETE that may have succeeded: deleting "latest" again would
                # delete another version.
                if method == "DELETE" and not isinstance(error, _NotSent):
                    break
            else:
                self._first = index
                return response
        raise Unavailable(tr("Cannot reach the schema registry at %(url)s", url=join(reasons)))

    async def _send(self, index: int, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        server = self._servers[index]
        try:
            return await self._exchange(server, method, target, body)
        except _Untrusted:
            if self._fallback is None or server.access is self._fallback:
                raise
        server = server._replace(access=self._fallback)
        response = await self._exchange(server, method, target, body)
        self._servers[index] = server
        return response

    async def _exchange(
        self, server: _Server, method: str, target: str, body: bytes
    ) -> tuple[int, bytes]:
        client = HttpClient(
            server.origin,
            timeout=_WAIT_SECONDS,
            connect_timeout=_CONNECT_SECONDS,
            tls=await server.access.tls() if server.origin.scheme == "https" else None,
            proxy=server.proxy,
        )

        def exchange() -> tuple[int, bytes]:
            try:
                client.connect()
            except SSLCertVerificationError as error:
                raise _Untrusted(_reason(error)) from None
            except OSError as error:
                raise _NotSent(_reason(error)) from None
            headers = self._headers(server, body)
            response = client.send(method, server.path + target, body or None, headers)
            return response.status, client.read(response, RESPONSE_BYTES_MAX)

        return await client.run(exchange)

    def _headers(self, server: _Server, body: bytes) -> dict[str, str]:
        headers = {"Accept": f"{_MEDIA_TYPE}, application/json", "Connection": "close"}
        if body:
            headers["Content-Type"] = _MEDIA_TYPE
        if server.access.token:
            headers["Authorization"] = f"Bearer {server.access.token}"
        elif user_info := server.user_info or server.access.user_info:
            headers["Authorization"] = basic_auth(user_info)
        return headers


def _through_proxy(servers: list[_Server]) -> list[_Server]:
    """Return the ``https`` servers for which the environment names a proxy, with that proxy."""
    proxied = []
    for server in servers:
        with suppress(ProxyError):  # such as a SOCKS proxy that is meant for other programs
            if server.origin.scheme == "https" and (proxy := proxy_for(server.origin)):
                proxied.append(server._replace(proxy=proxy))
    return proxied


def _server(url: str, access: _Access) -> _Server:
    try:
        parts = urlsplit(url)
        if not parts.query:
            path = quote(parts.path.rstrip("/"), safe="/%:")
            user_info = unquote(parts.netloc.rpartition("@")[0])
            return _Server(Origin.of(url), path, user_info, access)
    except ValueError:
        pass
    shown = repr(re.sub(r".*@", "...@", url))  # without credentials
    raise ConfigError(
        URL, tr("Invalid schema registry URL %(url)s. Example: http://localhost:8081", url=shown)
    )


def _reason(error: OSError | _NotSent) -> str:
    if isinstance(error, _NotSent):
        return str(error)
    if isinstance(error, InvalidResponse):
        return tr("the response is not valid HTTP")
    if isinstance(error, ResponseTooLarge):
        return tr("the response is too large")
    return tr("timed out") if isinstance(error, TimeoutError) else describe_os_error(error)
