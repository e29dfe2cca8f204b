"""The HTTP client for all of Kavka's outgoing requests.

It is built on ``http.client``, so it adds no package to a user's environment, and libraries that
mock ``requests``, ``httpx`` or ``urlopen`` do not affect it. It follows no redirects, and uses a
proxy only if the caller passes one. Every failure is an OSError. No error message contains a URL's
path or a proxy's password, because both can be secrets.

Import this module on first use: ``http.client`` is slow to import.
"""

import asyncio
import http.client
import ipaddress
import socket
import ssl
import threading
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from kavka import __version__
from kavka.runtime.tls_defaults import default_context

USER_AGENT: Final = f"kavka/{__version__}"
_PORTS: Final = {"http": 80, "https": 443}
_CHUNK_BYTES: Final = 1 << 20


class InvalidResponse(OSError):
    """The server did not respond with a complete HTTP response."""


class ResponseTooLarge(OSError):
    """The response body is larger than the caller allows."""


class ProxyError(OSError):
    """The proxy setting is invalid, or the proxy is unreachable or refuses to open a tunnel."""


class Origin(NamedTuple):
    """The scheme, host and port of a URL."""

    scheme: str
    host: str
    port: int

    @classmethod
    def of(cls, url: str) -> "Origin":
        """Return the origin of an ``http`` or ``https`` URL. Raises ValueError."""
        parts = urlsplit(url)
        host = (parts.hostname or "").encode("idna").decode()
        if parts.scheme not in _PORTS or not host or " " in host or not host.isprintable():
            raise ValueError("the URL must start with http:// or https:// and a host")
        return cls(parts.scheme, host, parts.port or _PORTS[parts.scheme])

    @property
    def address(self) -> str:
        """``host:port``, with brackets around an IPv6 address."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Proxy(NamedTuple):
    """A forward proxy, and the headers that authenticate to it."""

    origin: Origin
    headers: Mapping[str, str]


def proxy_for(origin: Origin) -> Proxy | None:
    """Return the proxy that ``http_proxy``, ``https_proxy`` and ``no_proxy`` select, if any.

    Loopback addresses are never proxied. Raises ProxyError.
    """
    if _is_loopback(origin.host):
        return None
    from urllib.request import getproxies, proxy_bypass

    proxies = getproxies()
    url = proxies.get(origin.scheme, "").strip()
    if not url or proxy_bypass(origin.address) or proxy_bypass(origin.host):
        return None
    if _is_listed(origin.host, proxies.get("no", "")):
        return None
    scheme, _, rest = url.rpartition("://")
    # Split by hand, because urlsplit would end a password at an unescaped "/" or "#".
    user_info, _, address = rest.rpartition("@")
    try:
        proxy = Origin.of(f"{scheme or 'http'}://{address}")
    except ValueError:
        raise ProxyError(
            f"{origin.scheme}_proxy must have the form http://[USER:PASSWORD@]HOST:PORT"
        ) from None
    if user_info and proxy.scheme == origin.scheme == "https":
        # http.client opens a tunnel without TLS, whatever the proxy's scheme.
        raise ProxyError("https_proxy cannot use TLS, so its password is sent only with http://")
    headers = {"Proxy-Authorization": basic_auth(unquote(user_info))} if user_info else {}
    return Proxy(proxy, headers)


def _is_listed(host: str, no_proxy: str) -> bool:
    """Return whether ``no_proxy`` covers a host by curl's rules, which go beyond urllib's.

    An entry is a domain, an address or a network in CIDR form. Names are not resolved.
    """
    for entry in no_proxy.lower().replace(",", " ").split():
        try:
            network = ipaddress.ip_network(entry.replace("[", "").replace("]", ""), strict=False)
            if ipaddress.ip_address(host) in network:
                return True
        except ValueError:
            if f".{host.rstrip('.')}".endswith(f".{entry.strip('.')}"):
                return True
    return False


def _is_loopback(host: str) -> bool:
    """Return whether a proxy would take a host for itself.

    That includes ``0.0.0.0`` and ``*.localhost``, which ``addresses.is_loopback`` must not admit.
    """
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rstrip(".").rpartition(".")[2] == "localhost"
    return address.is_loopback or address.is_unspecified


def basic_auth(user_info: str) -> str:
    """Return the header value for HTTP Basic authentication as ``user:password``."""
    return f"Basic {b64encode(user_info.encode(errors='surrogateescape')).decode()}"


def target_of(url: str) -> str:
    """Return the path and query string of a URL."""
    parts = urlsplit(url)
    return (parts.path or "/") + (f"?{parts.query}" if parts.query else "")


class _FinalResponse(http.client.HTTPResponse):
    """A response that skips all interim responses. Its base class skips only ``100 Continue``."""

    def begin(self) -> None:
        super().begin()
        while self.status < http.client.OK and self.status != http.client.SWITCHING_PROTOCOLS:
            self.headers = None  # type: ignore[assignment]  # makes begin() read another response
            super().begin()


class HttpClient:
    """A connection to one origin, which is opened on demand and kept between requests.

    Its methods *block* and raise OSError. Use it from one thread at a time.
    """

    def __init__(
        self,
        origin: Origin,
        *,
        timeout: float,
        connect_timeout: float | None = None,
        tls: ssl.SSLContext | None = None,
        proxy: Proxy | None = None,
    ) -> None:
        """Create the client without connecting.

        ``timeout`` limits each wait for the server, in seconds. ``connect_timeout`` replaces it
        until the TCP connection is open. Without ``tls``, the client trusts the system's CAs, or
        those that ``SSL_CERT_FILE`` and ``SSL_CERT_DIR`` name.
        """
        self._origin = origin
        self._timeout = timeout
        self._connect_timeout = connect_timeout or timeout
        self._tls = tls
        self._proxy = proxy
        self._connection: http.client.HTTPConnection | None = None
        self._response: http.client.HTTPResponse | None = None
        self._socket: socket.socket | None = None
        self._is_aborted = False

    def connect(self) -> http.client.HTTPConnection:
        """Open the connection, unless it is open."""
        if self._connection is not None and self._connection.sock is not None:
            return self._connection
        origin, proxy = self._origin, self._proxy
        peer = origin if proxy is None else proxy.origin
        is_secure = "https" in (origin.scheme, peer.scheme)
        with self._failures():
            connection = http.client.HTTPConnection(peer.host, peer.port, self._connect_timeout)
            self._connection = connection
            # The default is the same function, but a test fixture may see another socket module.
            connection._create_connection = socket.create_connection  # type: ignore[attr-defined]
            connection.response_class = _FinalResponse
            connection.auto_open = not is_secure  # it would reconnect without TLS
            if proxy is not None and origin.scheme == "https":
                headers = {"Host": origin.address, "User-Agent": USER_AGENT, **proxy.headers}
                connection.set_tunnel(origin.host, origin.port, headers)
            try:
                connection.connect()
            except (OSError, http.client.HTTPException) as error:
                if proxy is None:
                    raise
                reason = getattr(error, "strerror", None) or str(error)[:100].strip()
                raise ProxyError(f"proxy {peer.address}: {reason}") from None
            if connection.sock is None and not is_secure:
                return connection  # VCR.py has replaced the class, and connects only if it must
            connection.sock.settimeout(self._timeout)
            if is_secure:
                connection.sock = (self._tls or default_context()).wrap_socket(
                    connection.sock,
                    server_hostname=origin.host if origin.scheme == "https" else peer.host,
                    do_handshake_on_connect=False,  # so that the handshake can be aborted
                )
            self._socket = connection.sock
            self._raise_if_aborted()
            if isinstance(self._socket, ssl.SSLSocket):
                self._socket.do_handshake()
        return connection

    def send(
        self,
        method: str,
        target: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> http.client.HTTPResponse:
        """Send a request, and return the response with its body unread.

        ``target`` is the percent-encoded path with its query string. Before the next request, read
        the body with :meth:`read` or :meth:`chunks`, or call :meth:`close`.
        """
        origin = self._origin
        host = origin.address.removesuffix(f":{_PORTS[origin.scheme]}")
        defaults = {"Host": host, "User-Agent": USER_AGENT}
        if self._proxy is not None and origin.scheme == "http":
            target = f"http://{host}{target}"
            defaults |= self._proxy.headers
        connection = self.connect()
        with self._failures():
            try:
                connection.request(method, target, body, with_defaults(headers or {}, defaults))
            except http.client.InvalidURL, ValueError:  # their messages quote the value
                raise OSError("the URL or a header contains an invalid character") from None
            self._response = connection.getresponse()
        return self._response

    def read(self, response: http.client.HTTPResponse, bytes_max: int | None) -> bytes:
        """Return the body of a response. Raises ResponseTooLarge if it exceeds ``bytes_max``."""
        body = bytearray()
        for chunk in self.chunks(response):
            body += chunk
            if bytes_max is not None and len(body) > bytes_max:
                self.close()
                raise ResponseTooLarge(f"the response is larger than {bytes_max} bytes")
        return bytes(body)

    def chunks(self, response: http.client.HTTPResponse) -> Iterator[bytes]:
        """Yield the body of a response in pieces. Raises InvalidResponse if it is truncated."""
        with self._failures():
            missing = response.length or 0
            while chunk := response.read(_CHUNK_BYTES):
                missing -= len(chunk)
                yield chunk
            self._raise_if_aborted()
            if missing > 0:  # read(size) does not raise on a truncated response
                raise InvalidResponse("the response is incomplete")

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        for each in (self._response, self._connection):
            if each is not None:
                each.close()
        self._response = self._connection = self._socket = None

    @contextmanager
    def deadline(self, seconds: float) -> Iterator[None]:
        """Limit the total time of a block, and close the connection after it.

        A server that keeps sending a few bytes never exceeds the timeout of a single wait.
        """
        timer = threading.Timer(seconds, self._abort)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            self.close()

    async def run[T](self, exchange: Callable[[], T]) -> T:
        """Call ``exchange``, which uses this client, in a thread, and then close the connection.

        Cancelling the call interrupts the exchange, and the client cannot be used again.
        """

        def exchange_and_close() -> T:
            try:
                return exchange()
            finally:
                self.close()

        try:
            return await in_own_thread(exchange_and_close)
        except asyncio.CancelledError:
            self._abort()
            raise

    def _abort(self) -> None:
        """Make the current and all later calls raise TimeoutError. Any thread may call this."""
        self._is_aborted = True
        if (sock := self._socket) is not None:
            with suppress(OSError):
                # SSLSocket.shutdown would drop the TLS state while another thread is using it.
                socket.socket.shutdown(sock, socket.SHUT_RDWR)

    def _raise_if_aborted(self) -> None:
        if self._is_aborted:
            raise TimeoutError("timed out")

    @contextmanager
    def _failures(self) -> Iterator[None]:
        """Close the connection after any failure, and convert protocol errors to OSError."""
        try:
            yield
        except BaseException as error:  # an interrupt also leaves the connection in mid-request
            self.close()
            if isinstance(error, OSError | http.client.HTTPException):
                self._raise_if_aborted()
            if isinstance(error, http.client.HTTPException):
                raise InvalidResponse("the response is not valid HTTP") from None
            raise


def with_defaults(headers: Mapping[str, str], defaults: Mapping[str, str]) -> dict[str, str]:
    """Return ``headers`` plus the ``defaults`` that they lack. Names are case-insensitive."""
    given = {name.lower() for name in headers}
    return {name: defaults[name] for name in defaults if name.lower() not in given} | dict(headers)


async def in_own_thread[T](call: Callable[[], T]) -> T:
    """Run a call that waits for another server in a new daemon thread.

    In a shared pool, a few slow servers would delay all other work, and the process's exit.
    """
    future: Future[T] = Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(call())
            except BaseException as error:  # raised again in the caller
                future.set_exception(error)

    threading.Thread(target=run, name="kavka-outgoing", daemon=True).start()
    return await asyncio.wrap_future(future)
