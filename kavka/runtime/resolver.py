"""Host name resolution that keeps working while DNS is slow or down.

``getaddrinfo`` cannot be cancelled, so retries would fill the event loop's few resolver threads.
Here each name has one lookup at a time, in a thread of its own, and all callers share the result.
While DNS is fast, every connection gets a new answer. Otherwise it gets the last known addresses,
and the lookup updates them in the background. All threads and event loops share this state.
"""

import asyncio
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final, NamedTuple, cast

TIMEOUT_SECONDS: Final = 30.0
_SLOW_SECONDS: Final = 0.25  # after which the last known addresses are used
_REUSE_SECONDS: Final = 5.0  # for which the answer of a slow lookup counts as current
_ABANDON_SECONDS: Final = 60.0  # after which a lookup no longer keeps another from starting
_NAMES_MAX: Final = 1_000


class Answer(NamedTuple):
    """The IP addresses of a host."""

    addresses: Sequence[str]
    is_current: bool = True  # False for the last known addresses
    seconds: float = 0.0  # that the lookup took


class _Lookup:
    """One call of ``getaddrinfo``, and the addresses that were known before it."""

    def __init__(self, host: str, known: Sequence[str]) -> None:
        self.known = known
        self.done: Future[None] = Future()
        self.done.set_running_or_notify_cancel()  # no caller may cancel it for the others
        self._started = time.monotonic()
        self.shared_until = self._started + _ABANDON_SECONDS
        self._result: Answer | tuple[int | None, str] = socket.EAI_AGAIN, "DNS lookup timed out"
        try:
            threading.Thread(target=self._run, args=(host,), name="kavka-dns", daemon=True).start()
        except RuntimeError as error:  # the system has no thread to spare
            self._finish((socket.EAI_AGAIN, str(error)))

    def _run(self, host: str) -> None:
        try:
            found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except OSError as error:
            if error.errno == socket.EAI_NONAME:  # another host may get the address
                self.known = ()
            self._finish((error.errno, error.strerror or str(error)))
        except Exception as error:  # such as UnicodeError for a malformed name
            self._finish((socket.EAI_NONAME, str(error)))
        else:
            self.known = tuple(dict.fromkeys(_ip_of(each[4]) for each in found))
            self._finish(Answer(self.known, seconds=time.monotonic() - self._started))

    def _finish(self, result: Answer | tuple[int | None, str]) -> None:
        self._result = result
        is_slow = isinstance(result, Answer) and result.seconds > _SLOW_SECONDS
        self.shared_until = time.monotonic() + _REUSE_SECONDS if is_slow else 0.0
        self.done.set_result(None)

    def patience(self, timeout: float) -> float:
        """Return for how long a caller that accepts the last known addresses should wait."""
        return max(self._started + _SLOW_SECONDS - time.monotonic(), 0) if self.known else timeout

    def answer(self, *, current: bool) -> Answer:
        """Return the best answer so far. Raises ``socket.gaierror`` if there is none."""
        result, known = self._result, self.known
        if isinstance(result, Answer):
            return result
        if known and not current:
            return Answer(known, is_current=False)
        raise socket.gaierror(*result)


_lock: Final = threading.Lock()
_lookups: Final[dict[str, _Lookup]] = {}  # the latest of each name, least recently used first


def _lookup(host: str) -> _Lookup:
    with _lock:
        lookup = _lookups.pop(host, None)
        if lookup is None or time.monotonic() >= lookup.shared_until:
            lookup = _Lookup(host, () if lookup is None else lookup.known)
        _lookups[host] = lookup
        if len(_lookups) > _NAMES_MAX:
            del _lookups[next(iter(_lookups))]
        return lookup


def _ip_of(address: tuple[Any, ...]) -> str:
    ip, _, *ipv6 = address
    return f"{ip}%{ipv6[1]}" if ipv6 and ipv6[1] else str(ip)  # link-local, with its interface


def _is_ip(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except OSError, ValueError:
        return False
    return True


def prefetch(host: str) -> None:
    """Start the first lookup of a host that may be needed in a hurry later."""
    if not _is_ip(host) and host not in _lookups:
        _lookup(host)


async def resolve(host: str, *, current: bool = False) -> Answer:
    """Return a host's addresses. Raises ``socket.gaierror``, after TIMEOUT_SECONDS at the latest.

    With ``current``, wait for DNS even if earlier addresses are known.
    """
    if _is_ip(host):
        return Answer((host,))
    lookup = _lookup(host)
    timeout = TIMEOUT_SECONDS if current else lookup.patience(TIMEOUT_SECONDS)
    if timeout and not lookup.done.done():
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await asyncio.wrap_future(lookup.done)
    return lookup.answer(current=current)


def resolve_blocking(host: str, timeout: float) -> Answer:
    """Work like :func:`resolve`, outside an event loop. *Blocks.*"""
    if _is_ip(host):
        return Answer((host,))
    lookup = _lookup(host)
    wait([lookup.done], lookup.patience(timeout))
    return lookup.answer(current=False)


async def wait_for_any(hosts: Iterable[str]) -> None:
    """Wait until one of ``hosts`` has an address, or all lookups have failed."""

    async def resolves(host: str) -> bool:
        with suppress(OSError):
            return bool((await resolve(host)).addresses)
        return False

    pending = {asyncio.create_task(resolves(each)) for each in hosts}
    try:
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if any(each.result() for each in done):
                return
    finally:
        for each in pending:
            each.cancel()


async def has_moved(host: str, ip: str) -> bool:
    """Wait until DNS resolves ``host`` again, and return whether ``ip`` is now outdated."""
    while True:
        with suppress(OSError):
            return ip not in (await resolve(host, current=True)).addresses
        await asyncio.sleep(_REUSE_SECONDS)


async def connect_to_any[T](
    answer: Answer, connect: Callable[[str], Awaitable[T]]
) -> tuple[str, T]:
    """Return the first address that can be reached, and the result of ``connect`` for it.

    Raises OSError. A refusal is preferred, as it says more than a missing route for IPv6.
    """
    errors: list[OSError] = []
    for ip in answer.addresses:
        try:
            return ip, await connect(ip)
        except OSError as error:
            if len(answer.addresses) == 1 or _is_from_handshake(error):
                raise
            errors.append(error)
    raise max(errors, key=lambda each: isinstance(each, ConnectionRefusedError))


def _is_from_handshake(error: OSError) -> bool:
    from ssl import SSLError

    return isinstance(error, SSLError | ConnectionResetError | ConnectionAbortedError)


def abort_cancelled(transport: asyncio.Transport | None) -> None:
    """Abort the transport, if any, that a cancelled ``create_connection`` gave its protocol.

    uvloop may have closed only the socket. Its TLS layer would write to that, and log an error.
    """
    # asyncio's TLS transport can raise if it is aborted after it was closed.
    if transport is not None and not transport.is_closing():
        transport.abort()


class _StreamProtocol(asyncio.StreamReaderProtocol):
    """A stream protocol that exposes its transport."""

    transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        super().connection_made(transport)


async def open_connection(
    host: str, port: int, **options: Any
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Work like ``asyncio.open_connection``, with this module's lookups."""
    if options.get("ssl") is not None:
        options.setdefault("server_hostname", host)
    loop = asyncio.get_running_loop()

    async def connect(ip: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader = asyncio.StreamReader()
        protocol = _StreamProtocol(reader)
        try:
            transport, _ = await loop.create_connection(lambda: protocol, ip, port, **options)
        except asyncio.CancelledError:
            abort_cancelled(protocol.transport)
            raise
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)

    _, streams = await connect_to_any(await resolve(host), connect)
    return streams
