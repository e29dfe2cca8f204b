"""The ZooKeeper client interface, and its implementation with kazoo.

kazoo runs in a single connection thread. Results, watch events and session changes all reach the
event loop by one path, in the order in which the server sent them. A watch event is therefore never
overtaken by data written after it.

The thread sends nothing, not even pings, while the event loop is blocked. The session of a broker
that hangs therefore expires like that of a frozen process.

kazoo is imported on the first connection, so a standalone broker never loads it.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from kavka.replication.store.base import (
    BadVersion,
    Check,
    Create,
    Delete,
    EventType,
    MultiFailed,
    MultiResult,
    NoChildrenForEphemerals,
    NodeExists,
    NoNode,
    NotEmpty,
    Operation,
    SessionExpired,
    SetData,
    Stat,
    StoreError,
    StoreUnavailable,
    WatchEvent,
)
from kavka.replication.store.sizes import JUTE_MAXBUFFER
from kavka.runtime.loggers import get_logger
from kavka.runtime.loop_progress import LoopProgress

if TYPE_CHECKING:
    import ssl

logger = get_logger("kavka.store")
_kazoo_logger = get_logger("kavka.store.kazoo")
_kazoo_logger.setLevel(logging.ERROR)  # the store logs connection changes itself

_EPHEMERAL: Final = 1  # ZooKeeper's create flags
_SEQUENCE: Final = 2
_STOP_SECONDS: Final = 5.0  # how long to wait for the session to close
_ABANDON_SECONDS: Final = 0.5  # the same, while there is no connection
_BLOCKED_SECONDS: Final = 0.5  # without progress of the event loop, after which nothing is sent


class ZooKeeperSettings(NamedTuple):
    """The ZooKeeper connection settings. Times are in seconds.

    ``servers`` is a comma-separated list of ``host:port``. ``chroot`` is a path prefix, or "".
    ``digest`` is ``user:password``. ``tls`` returns the SSL context. ``max_request_bytes`` is the
    servers' ``jute.maxbuffer``.
    """

    servers: str
    chroot: str = ""
    session_timeout: float = 6.0
    connection_timeout: float = 6.0
    max_in_flight: int = 10
    digest: str | None = None
    set_acl: bool = False
    tls: "Callable[[], ssl.SSLContext] | None" = None
    max_request_bytes: int = JUTE_MAXBUFFER

    @property
    def hosts(self) -> list[str]:
        """The host names or IP addresses in ``servers``."""
        from kazoo.hosts import collect_hosts

        servers, _ = collect_hosts(self.servers)  # type: ignore[no-untyped-call]
        return [host for host, _ in servers]


class Get(NamedTuple):
    """Read a node."""

    path: str
    watch: bool = False


class GetMany(NamedTuple):
    """Read several nodes. The result lists each node's data and ``Stat``, or its StoreError.

    Servers before ZooKeeper 3.6 reject this request.
    """

    paths: Sequence[str]


class Exists(NamedTuple):
    """Check whether a node exists."""

    path: str
    watch: bool = False


class Children(NamedTuple):
    """List a node's children."""

    path: str
    watch: bool = False


class Multi(NamedTuple):
    """Apply several writes atomically."""

    operations: Sequence[Operation]


type Request = Get | GetMany | Exists | Children | Multi | Create | SetData | Delete


class ChildrenResult(NamedTuple):
    """The result of ``Children``: the names, and the zxid that last changed them."""

    names: list[str]
    changed_by: int


class ConnectionState(Enum):
    """The state of the connection to ZooKeeper."""

    CONNECTED = "connected"
    SUSPENDED = "suspended"
    EXPIRED = "expired"
    REFUSED = "refused"  # authentication failed; this is permanent


OnResult = Callable[[Any], None]
"""A callback that receives a result, or the exception (StoreError or MultiFailed) instead."""


class ConnectionListener(Protocol):
    """The receiver of a client's state changes and watch events. Called on the event loop."""

    def on_state_change(self, state: ConnectionState, session_id: int) -> None: ...

    def on_watch_event(self, event: WatchEvent) -> None: ...

    def on_failure(self, why: str, error: BaseException | None) -> None: ...


class ZooKeeperClient(Protocol):
    """A ZooKeeper connection that reconnects automatically. Paths include the chroot."""

    def start(self, listener: ConnectionListener) -> None:
        """Start connecting."""

    def submit(self, request: Request, done: OnResult) -> None:
        """Send a request. ``done`` receives its outcome, unless the connection is lost first."""

    def check_server(self, timeout: float) -> None:
        """Move to another server unless the current one responds within ``timeout`` seconds."""

    def forget_zxid(self) -> None:
        """Forget the last transaction seen. A server refuses a client that has seen a later one."""

    async def close(self) -> None:
        """End the session."""


# Only the creator may read these paths. As in Kafka, all others are world-readable.
_SENSITIVE: Final = (
    "/config/users",
    "/config/brokers",
    "/delegation_token/tokens",
    "/kavka/management",  # includes the secrets of alarm channels
)
_OPEN_TO_ALL: Final = "/consumers"  # written by old consumers

_KAZOO_REQUESTS: Final = {
    "GetData": ("path", "watcher"),
    "Exists": ("path", "watcher"),
    "GetChildren2": ("path", "watcher"),
    "Create": ("path", "data", "acl", "flags"),
    "SetData": ("path", "data", "version"),
    "Delete": ("path", "version"),
    "CheckVersion": ("path", "version"),
    "Transaction": ("operations",),
}
"""The classes of ``kazoo.protocol.serialization`` that the adapter builds, with their fields."""


class KazooAdapter:
    """The ``ZooKeeperClient`` implemented with kazoo."""

    def __init__(self, settings: ZooKeeperSettings, loop: asyncio.AbstractEventLoop) -> None:
        self._settings = settings
        self._loop = loop
        self._listener: ConnectionListener | None = None
        self._client: Any = None
        self._is_closed = False

    def start(self, listener: ConnectionListener) -> None:
        _check_kazoo()
        from kazoo.client import KazooClient
        from kazoo.hosts import collect_hosts
        from kazoo.retry import KazooRetry

        from kavka.replication.store.zookeeper_handler import ConnectionHandler

        settings = self._settings
        try:
            servers, _ = collect_hosts(settings.servers)  # type: ignore[no-untyped-call]
            for host, _ in servers:
                host.encode("idna")  # as the resolver does
        except ValueError as error:
            raise StoreError(
                f"zookeeper.connect must list host:port pairs, not {settings.servers!r}: {error}"
            ) from None
        handler = ConnectionHandler(
            servers,
            session_timeout=settings.session_timeout,
            connection_timeout=settings.connection_timeout,
            tls=settings.tls,
            on_thread_end=partial(
                self._deliver, listener.on_failure, "The ZooKeeper connection thread ended"
            ),
            before_send=LoopProgress(self._loop, _BLOCKED_SECONDS).wait,
        )
        retry = KazooRetry(max_tries=-1, delay=0.1, max_delay=1.0)  # type: ignore[no-untyped-call]
        # Like ZooKeeper's own client, reconnect to the same session after any error. By default,
        # kazoo logs an unexpected one and then ends its thread.
        retry.retry_exceptions = (Exception,)  # type: ignore[assignment]
        self._listener = listener
        self._client = KazooClient(  # type: ignore[no-untyped-call]
            hosts=handler.placeholder_hosts,
            timeout=settings.session_timeout,
            handler=handler,
            auth_data=[("digest", settings.digest)] if settings.digest is not None else None,
            connection_retry=retry,
            logger=_kazoo_logger,
        )
        _report_session_timeouts(self._client, handler.on_session_granted)
        self._client.add_listener(self._on_state)
        self._client.start_async()

    def forget_zxid(self) -> None:
        self._client.last_zxid = 0

    async def close(self) -> None:
        client = self._client
        if client is None or self._is_closed:
            return
        self._is_closed = True
        client.remove_listener(self._on_state)
        from kavka.replication.store.zookeeper_handler import stop_in_background

        try:
            async with asyncio.timeout(_STOP_SECONDS if client.connected else _ABANDON_SECONDS):
                await asyncio.wrap_future(stop_in_background(client))
        except TimeoutError:
            # kazoo's thread is stuck on an unresponsive connection. The session will expire.
            logger.warning("Timed out closing the ZooKeeper connection")

    def submit(self, request: Request, done: OnResult) -> None:
        client = self._client
        result = client.handler.async_result()

        def finished(result: Any) -> None:  # in kazoo's thread
            if result.exception is None:
                self._deliver(done, _converted(request, result.value))
            else:
                self._deliver(done, _error(request, result.exception))

        # Attach the callback before sending, which kazoo's public methods do not allow. Otherwise a
        # watch event could be delivered before the result that registers its watch.
        result.rawlink(finished)
        client._call(self._to_kazoo(request), result)

    def check_server(self, timeout: float) -> None:
        self._client.handler.hurry(timeout)
        self.submit(Exists("/", watch=False), lambda outcome: None)

    def _to_kazoo(self, request: Request | Check) -> Any:
        from kazoo.protocol import serialization as kazoo

        watch = None
        if isinstance(request, Get | Exists | Children) and request.watch:
            watch = self._on_watch
        match request:
            case Get():
                return kazoo.GetData(request.path, watch)
            case GetMany():
                return _MultiRead(request.paths)
            case Exists():
                return kazoo.Exists(request.path, watch)
            case Children():
                return kazoo.GetChildren2(request.path, watch)
            case Create():
                path, data, ephemeral, sequence = request
                # Send null rather than empty data, as Kafka does, because Kafka tries to parse
                # empty data.
                flags = _EPHEMERAL * ephemeral | _SEQUENCE * sequence
                return kazoo.Create(path, data or None, self._acl(path), flags)
            case SetData():
                return kazoo.SetData(*request)
            case Delete():
                return kazoo.Delete(*request)
            case Check():
                return kazoo.CheckVersion(*request)
            case Multi():
                return kazoo.Transaction([*map(self._to_kazoo, request.operations)])

    def _acl(self, whole: str) -> Any:
        from kazoo import security

        path = whole.removeprefix(self._settings.chroot)
        if not self._settings.set_acl or path.startswith(_OPEN_TO_ALL):
            return security.OPEN_ACL_UNSAFE
        if path.startswith(_SENSITIVE):
            return security.CREATOR_ALL_ACL
        return [*security.CREATOR_ALL_ACL, *security.READ_ACL_UNSAFE]

    # -- in kazoo's thread --------------------------------------------------------------------

    def _on_state(self, state: str) -> None:
        from kazoo.protocol.states import KazooState, KeeperState

        assert self._listener is not None
        if state == KazooState.CONNECTED:
            new_state, session_id = ConnectionState.CONNECTED, self._client.client_id[0]
        elif state == KazooState.SUSPENDED:
            new_state, session_id = ConnectionState.SUSPENDED, 0
        elif self._client.client_state == KeeperState.AUTH_FAILED:
            new_state, session_id = ConnectionState.REFUSED, 0
        elif self._client.client_state == KeeperState.EXPIRED_SESSION:
            new_state, session_id = ConnectionState.EXPIRED, 0
        else:
            return  # the thread is ending, which the handler reports with its cause
        self._deliver(self._listener.on_state_change, new_state, session_id)

    def _on_watch(self, event: Any) -> None:
        assert self._listener is not None
        numbers = {"CREATED": 1, "DELETED": 2, "CHANGED": 3, "CHILD": 4}
        number = numbers.get(event.type)
        if number is not None:  # other types mean a lost connection, which _on_state reports
            self._deliver(self._listener.on_watch_event, WatchEvent(EventType(number), event.path))

    def _deliver(self, call: Callable[..., None], *arguments: Any) -> None:
        # If the loop was closed without closing the store, no caller is waiting.
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._run, call, arguments)

    # -- on the event loop --------------------------------------------------------------------

    def _run(self, call: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        assert self._listener is not None
        try:
            call(*arguments)
        except Exception as error:  # a response or a session event may have been lost
            self._listener.on_failure("Handling a ZooKeeper event failed", error)


def _report_session_timeouts(client: Any, report: Callable[[float], None]) -> None:
    """Have kazoo's thread report the seconds that each server grants, which kazoo does not keep."""
    connection = client._connection
    connect = connection._connect

    def connect_and_report(*arguments: Any) -> tuple[float, float]:
        read_timeout_ms, connect_timeout_ms = connect(*arguments)
        report(round(read_timeout_ms * 3 / 2) / 1000)  # kazoo reads for two thirds of a session
        return read_timeout_ms, connect_timeout_ms

    connection._connect = connect_and_report


def _check_kazoo() -> None:
    """Raise StoreError if kazoo is too old, or the undocumented parts that we use have changed.

    kazoo's public methods can neither batch reads nor attach a callback before they send.
    """
    from inspect import signature

    from kazoo.client import KazooClient
    from kazoo.protocol import connection, serialization
    from kazoo.retry import KazooRetry
    from kazoo.version import __version__

    # 2.10 times its pings by the wall clock, and can stop without closing the session. It is
    # allowed as a dependency only for those who run Kavka without ZooKeeper.
    if __version__.startswith("2.10."):
        raise StoreError(
            f"ZooKeeper needs kazoo 2.11 or newer, not {__version__}: "
            "run pip install 'kazoo==2.11.*'"
        )
    changed = [
        name
        for name, fields in _KAZOO_REQUESTS.items()
        if getattr(getattr(serialization, name, None), "_fields", None) != fields
    ]
    call = getattr(KazooClient, "_call", None)
    if call is None or len(signature(call).parameters) != 3:  # self, request, result
        changed.append("KazooClient._call")
    if not hasattr(connection.ConnectionHandler, "_connect"):
        changed.append("ConnectionHandler._connect")
    if not hasattr(KazooRetry().copy(), "retry_exceptions"):  # type: ignore[no-untyped-call]
        changed.append("KazooRetry.retry_exceptions")
    if changed:
        raise StoreError(
            f"Kavka cannot use kazoo {__version__}, which has changed {', '.join(changed)}: "
            "run pip install 'kazoo==2.11.*'"
        )


class _MultiRead:
    """ZooKeeper's multiRead (opcode 22) as a kazoo request. Each node can fail separately."""

    type = 22
    _GET_DATA: Final = 4
    _HEADER: Final = Struct(">iBi")  # type, done flag, error
    _INT: Final = Struct(">i")
    _STAT: Final = Struct(">qqqqiiiqiiq")

    def __init__(self, paths: Sequence[str]) -> None:
        self.paths = paths

    def serialize(self) -> bytes:
        parts: list[bytes] = []
        for path in self.paths:
            name = path.encode()
            parts += self._HEADER.pack(self._GET_DATA, 0, -1), self._INT.pack(len(name)), name
            parts.append(b"\0")  # no watch
        return b"".join(parts) + self._HEADER.pack(-1, 1, -1)

    def deserialize(self, buffer: bytes, at: int) -> "list[tuple[bytes, Any] | Exception]":
        from kazoo.exceptions import EXCEPTIONS
        from kazoo.protocol.states import ZnodeStat

        results: list[tuple[bytes, Any] | Exception] = []
        while True:
            kind, end, _ = self._HEADER.unpack_from(buffer, at)
            if end:
                return results
            at += self._HEADER.size
            (number,) = self._INT.unpack_from(buffer, at)
            at += self._INT.size
            if kind != self._GET_DATA:
                results.append(EXCEPTIONS[number]())
                continue
            size = max(number, 0)  # -1 means null data
            stat = ZnodeStat._make(self._STAT.unpack_from(buffer, at + size))
            results.append((bytes(buffer[at : at + size]), stat))
            at += size + self._STAT.size


# -- results ------------------------------------------------------------------------------------


def _stat(stat: Any) -> Stat:
    return Stat(
        stat.czxid,
        stat.mzxid,
        stat.ctime,
        stat.mtime,
        stat.version,
        stat.cversion,
        stat.ephemeralOwner,
        stat.dataLength,
        stat.numChildren,
    )


def _converted(request: Request, value: Any) -> Any:
    match request:
        case Get():
            return value[0] or b"", _stat(value[1])
        case GetMany():
            return [
                _error(Get(path), each)
                if isinstance(each, Exception)
                else (each[0], _stat(each[1]))
                for path, each in zip(request.paths, value, strict=True)
            ]
        case Exists():
            return None if value is None else _stat(value)
        case Children():
            return ChildrenResult(value[0], value[1].pzxid)
        case SetData():
            return _stat(value)
        case Delete():
            return None
        case Multi():
            return _multi_result(request, value)
        case Create():
            return value


def _multi_result(request: Multi, values: Sequence[Any]) -> list[MultiResult] | MultiFailed:
    from kazoo.exceptions import RolledBackError, RuntimeInconsistency

    results: list[MultiResult] = []
    for index, value in enumerate(values):
        if isinstance(value, RolledBackError | RuntimeInconsistency):
            continue  # rolled back or skipped because another operation failed
        if isinstance(value, Exception):
            return MultiFailed(index, _error(request.operations[index], value))
        is_stat = isinstance(request.operations[index], SetData)
        results.append(_stat(value) if is_stat else value if isinstance(value, str) else None)
    return results


def _error(request: Request | Operation, error: Exception) -> StoreError:
    from kazoo import exceptions as kazoo

    kinds: Sequence[tuple[type[Exception] | tuple[type[Exception], ...], type[StoreError]]] = (
        (kazoo.NoNodeError, NoNode),
        (kazoo.NodeExistsError, NodeExists),
        (kazoo.BadVersionError, BadVersion),
        (kazoo.NotEmptyError, NotEmpty),
        (kazoo.NoChildrenForEphemeralsError, NoChildrenForEphemerals),
        (kazoo.SessionExpiredError, SessionExpired),
        ((kazoo.ConnectionLoss, kazoo.ConnectionClosedError), StoreUnavailable),
    )
    what = "several nodes" if isinstance(request, Multi | GetMany) else request.path
    for kazoo_error, ours in kinds:
        if isinstance(error, kazoo_error):
            return ours(what)
    if isinstance(error, kazoo.InvalidACLError):
        return StoreError(
            "The broker is not authenticated to ZooKeeper: zookeeper.set.acl needs zookeeper.digest"
        )
    if isinstance(error, kazoo.NoAuthError):
        return StoreError(f"ZooKeeper does not allow this broker to access {what}")
    return StoreError(f"ZooKeeper rejected {type(request).__name__} {what}: {error!r}")
