"""The metadata store of a cluster: a ZooKeeper session with the semantics of ``base.py``.

All requests go through one queue, where they wait while the connection is down. After a reconnect,
the requests that were in flight are resent in the same order, as Kafka does. An operation whose
response was lost may therefore be applied twice: ``NodeExists``, ``BadVersion`` or ``NoNode`` may
be caused by its own first attempt, and a sequential node may be created twice. Callers read the
node before they assume another writer.

A server closes the connection on a request above its ``jute.maxbuffer``, so requests above the
configured limit are never sent. The server's limit may be lower. A large request that was in flight
when the connection broke is therefore resent alone, and fails with ``TooLarge`` if it keeps
breaking the connection.

Consecutive reads are batched into one request, because a new controller reads the state of every
partition. Servers before ZooKeeper 3.6 reject such a request and close the connection, and their
response can be lost. A lost batch is therefore resent alone too. If it is rejected or keeps
breaking the connection, nodes are read one at a time from then on.

The server's watches are lost with the connection. After reconnecting to the same session, every
watched node is reread before anything else is sent, and its watches fire if it has changed.

When the session expires, all pending requests fail, all watches are dropped, and a new session
starts automatically. Listeners see ``EXPIRED`` and later ``CONNECTED``.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from kavka.replication.store.base import (
    ANY_VERSION,
    Create,
    Delete,
    EventType,
    MultiFailed,
    MultiResult,
    NodeExists,
    NoNode,
    Operation,
    SessionEvent,
    SessionExpired,
    SetData,
    Stat,
    StoreClosed,
    StoreError,
    StoreUnavailable,
    Watch,
    Watches,
    WatchEvent,
    check_path,
)
from kavka.replication.store.retrying import across_sessions
from kavka.replication.store.sizes import SizeLimit, measure, operation_bytes
from kavka.replication.store.zookeeper_client import (
    Children,
    ChildrenResult,
    ConnectionState,
    Exists,
    Get,
    GetMany,
    KazooAdapter,
    Multi,
    Request,
    ZooKeeperClient,
    ZooKeeperSettings,
)
from kavka.runtime import resolver
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import report_fatal

logger = get_logger("kavka.store")

_NO_NODE: Final = -1  # in place of a zxid, for a node that does not exist
_IN_FLIGHT_MAX: Final = 100  # requests in flight cannot be cancelled, and may be applied twice
_READ_BATCH_SIZE: Final = 100  # nodes per request
_BATCHED_PATH_MAX: Final = 512  # a longer path is read in a request of its own
_LARGE_BYTES: Final = 4096  # a larger request is suspected of breaking the connection
_VERIFY_SECONDS: Final = 1.0  # between reads of a server whose data was not accepted
_LOSSES_MAX: Final = 4  # connection losses after which a large request or a batch is given up


class _PendingRequest:
    """A queued or in-flight request, and the future for its result."""

    __slots__ = ("finish", "future", "losses", "path", "request", "size")

    def __init__(
        self, request: Request, future: "asyncio.Future[Any]", finish: Callable[[Any], None]
    ) -> None:
        self.request = request
        self.future = future
        self.finish = finish  # gets the result or the exception
        self.path, self.size = _measure(request)
        self.losses = 0  # connection losses while in flight; only of large requests and batches


class ZooKeeperStore:
    """A ``MetadataStore`` in ZooKeeper. Create it with :meth:`open`."""

    def __init__(self, settings: ZooKeeperSettings, client: ZooKeeperClient) -> None:
        self._settings = settings
        self._chroot = settings.chroot
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._session_id = 0
        self._connected = False
        self._closed: str | None = None  # the reason, once closed
        self._queue: deque[_PendingRequest] = deque()
        self._in_flight: deque[list[_PendingRequest]] = deque()
        self._max_in_flight = min(settings.max_in_flight, _IN_FLIGHT_MAX)
        self._sending: asyncio.Handle | None = None
        self._read_batch_size = _READ_BATCH_SIZE
        self._connection = 0  # incremented on disconnect, so that stale results are ignored
        self._limit = SizeLimit(settings.max_request_bytes)
        self._watches = Watches()
        # The last zxid that each data watch and child watch has seen, by path.
        self._data_seen: dict[str, int] = {}
        self._children_seen: dict[str, int] = {}
        self._rereads: list[_PendingRequest] = []  # of the watched nodes, after the last reconnect
        self._on_session_event: list[Callable[[SessionEvent], None]] = []
        self._verification: tuple[str, Callable[[bytes | None], bool]] | None = None
        self._state_changes = 0  # lets a verification see that its connection has ended
        self._first_connection: asyncio.Future[None] = self._loop.create_future()

    @classmethod
    async def open(
        cls, settings: ZooKeeperSettings, client: ZooKeeperClient | None = None
    ) -> "ZooKeeperStore":
        """Start a session, and create the chroot if it does not exist.

        Raises StoreUnavailable if ZooKeeper does not respond within the connection timeout.
        """
        store = cls(settings, client or KazooAdapter(settings, asyncio.get_running_loop()))
        try:
            store._client.start(store)
            if client is None:  # slow DNS must not use up the connection timeout
                await resolver.wait_for_any(settings.hosts)
            try:
                async with asyncio.timeout(settings.connection_timeout):
                    await store._first_connection
            except TimeoutError:
                raise StoreUnavailable(
                    f"ZooKeeper did not respond at {settings.servers}: check zookeeper.connect "
                    "and that ZooKeeper is running"
                ) from None
            await across_sessions(store._make_chroot)
        except BaseException:
            await store.close()
            raise
        return store

    async def _make_chroot(self) -> None:
        """Create the missing nodes of the chroot path.

        This must not try to create a node that exists. ZooKeeper checks permissions before
        existence, so the attempt would fail with a permission error if the node's parent is
        read-only (KAFKA-12866). Even reading the upper nodes may be denied, so the search for
        missing nodes starts at the chroot and goes upwards.
        """
        path = self._settings.chroot
        self._chroot = ""
        missing: list[str] = []
        while path and await self.exists(path) is None:
            missing.append(path)
            path = path.rpartition("/")[0]
        for path in reversed(missing):
            with contextlib.suppress(NodeExists):
                await self.create(path)
        self._chroot = self._settings.chroot

    @property
    def session_id(self) -> int:
        return self._session_id

    # -- operations ---------------------------------------------------------------------------

    def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequence: bool = False
    ) -> asyncio.Future[str]:
        check_path(path, sequence=sequence)
        future: asyncio.Future[str] = self._loop.create_future()
        return self._enqueue(
            Create(self._with_chroot(path), data, ephemeral, sequence), future, self._path
        )

    def get(self, path: str, watch: Watch | None = None) -> asyncio.Future[tuple[bytes, Stat]]:
        future: asyncio.Future[tuple[bytes, Stat]] = self._loop.create_future()

        def got(result: tuple[bytes, Stat]) -> tuple[bytes, Stat]:
            self._watch_data(path, watch, result[1])
            return result

        return self._enqueue(Get(self._with_chroot(path), watch is not None), future, got)

    def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> asyncio.Future[Stat]:
        future: asyncio.Future[Stat] = self._loop.create_future()
        return self._enqueue(SetData(self._with_chroot(path), data, version), future)

    def delete(self, path: str, version: int = ANY_VERSION) -> asyncio.Future[None]:
        future: asyncio.Future[None] = self._loop.create_future()
        return self._enqueue(Delete(self._with_chroot(path), version), future)

    def exists(self, path: str, watch: Watch | None = None) -> asyncio.Future[Stat | None]:
        future: asyncio.Future[Stat | None] = self._loop.create_future()

        def found(stat: Stat | None) -> Stat | None:
            self._watch_data(path, watch, stat)
            return stat

        return self._enqueue(Exists(self._with_chroot(path), watch is not None), future, found)

    def children(self, path: str, watch: Watch | None = None) -> asyncio.Future[list[str]]:
        future: asyncio.Future[list[str]] = self._loop.create_future()

        def listed(listing: ChildrenResult) -> list[str]:
            if watch is not None:
                self._watches.add(path, watch, of_children=True)
                self._children_seen[path] = listing.changed_by
            return listing.names

        return self._enqueue(Children(self._with_chroot(path), watch is not None), future, listed)

    def multi(self, operations: Sequence[Operation]) -> asyncio.Future[list[MultiResult]]:
        whole: list[Operation] = []
        for operation in operations:
            if isinstance(operation, Create):
                check_path(operation.path, sequence=operation.sequence)
            whole.append(operation._replace(path=self._with_chroot(operation.path)))
        future: asyncio.Future[list[MultiResult]] = self._loop.create_future()

        def paths(results: list[MultiResult]) -> list[MultiResult]:
            return [self._path(each) if isinstance(each, str) else each for each in results]

        return self._enqueue(Multi(whole), future, paths)

    def on_session_event(self, callback: Callable[[SessionEvent], None]) -> None:
        self._on_session_event.append(callback)

    def verify_on_connect(self, path: str, accept: Callable[[bytes | None], bool]) -> None:
        """See ``VerifyingStore``."""
        self._verification = self._with_chroot(path), accept

    def check_server(self, timeout: float) -> None:
        """Move the session to another server unless this one responds within ``timeout`` seconds.

        Otherwise a silent server is noticed only after two thirds of the session timeout.
        """
        if self._connected and self._closed is None:
            self._client.check_server(timeout)

    def accept_earlier_server(self) -> None:
        """See ``VerifyingStore``."""
        self._client.forget_zxid()

    async def close(self) -> None:
        if self._closed is None:
            self._end("the metadata store is closed")
        await self._client.close()  # also after a failure, which can leave the session open

    def _with_chroot(self, path: str) -> str:
        return (self._chroot if path == "/" else self._chroot + path) or "/"

    def _path(self, whole: str) -> str:
        return whole.removeprefix(self._chroot) or "/"

    # -- the queue ----------------------------------------------------------------------------

    def _enqueue(
        self,
        request: Request,
        future: "asyncio.Future[Any]",
        convert: Callable[[Any], Any] | None = None,
    ) -> "asyncio.Future[Any]":
        if self._closed is not None:
            future.set_exception(StoreClosed(self._closed))
            return future

        def finish(outcome: Any) -> None:
            if isinstance(outcome, StoreError | MultiFailed):
                if not future.done():
                    future.set_exception(outcome)
                return
            result = outcome if convert is None else convert(outcome)
            if not future.done():
                future.set_result(result)

        pending = _PendingRequest(request, future, finish)
        if (error := self._limit.check(pending.path, pending.size)) is not None:
            future.set_exception(error)
            return future
        self._queue.append(pending)
        if not _can_be_batched(request):
            self._send()
        elif self._sending is None:
            self._sending = self._loop.call_soon(self._send)  # lets further reads join the batch
        return future

    def _send(self) -> None:
        if self._sending is not None:
            self._sending.cancel()
            self._sending = None
        while self._connected and len(self._in_flight) < self._max_in_flight:
            if self._in_flight and self._must_wait():
                return
            group = self._next()
            if not group:
                return
            request = group[0].request
            if len(group) > 1:
                reads = [each.request for each in group]
                request = GetMany([each.path for each in reads if isinstance(each, Get)])
            self._in_flight.append(group)
            self._client.submit(request, partial(self._done, group, self._connection))

    def _must_wait(self) -> bool:
        """Return whether the next request must wait for the requests in flight to finish.

        A large request or a batch that was in flight when the connection broke is resent alone, to
        find out whether it breaks the connection. Such a request waits for all earlier requests,
        and all later requests wait for it.
        """
        return bool(self._in_flight[0][0].losses or (self._queue and self._queue[0].losses))

    def _next(self) -> list[_PendingRequest]:
        """Dequeue the next request, or the next batch of reads."""
        group: list[_PendingRequest] = []
        while self._queue and len(group) < self._read_batch_size:
            joins = _can_be_batched(self._queue[0].request)
            if group and not joins:
                break
            pending = self._queue.popleft()
            if pending.future.cancelled():
                continue  # cancelled before it was sent
            group.append(pending)
            if not joins:
                break
        return group

    def _done(self, group: list[_PendingRequest], connection: int, outcome: Any) -> None:
        if connection != self._connection or isinstance(outcome, StoreUnavailable):
            return  # it will be resent after the reconnect
        # ZooKeeper responds in order, but kazoo fails some requests without sending them.
        self._in_flight.remove(group)
        if len(group) == 1 or isinstance(outcome, SessionExpired):
            for pending in group:
                pending.finish(outcome)
        elif isinstance(outcome, StoreError):  # the server does not support batched reads
            self._end_batching()
            self._queue.extendleft(reversed(group))
        else:
            for pending, each in zip(group, outcome, strict=True):
                pending.finish(each)
        self._send()

    def _end_batching(self) -> None:
        if self._read_batch_size > 1:
            logger.info("Stopped batching reads, which needs ZooKeeper 3.6 or newer")
        self._read_batch_size = 1

    # -- watches ------------------------------------------------------------------------------

    def _watch_data(self, path: str, watch: Watch | None, stat: Stat | None) -> None:
        if watch is not None:
            self._watches.add(path, watch, of_children=False)
            self._data_seen[path] = _NO_NODE if stat is None else stat.mzxid

    def on_watch_event(self, event: WatchEvent) -> None:
        """Handle a watch event from the server."""
        self._fire_watches(WatchEvent(event.type, self._path(event.path)))

    def _fire_watches(self, event: WatchEvent) -> None:
        if event.type is not EventType.CHILD:
            self._data_seen.pop(event.path, None)
        if event.type in (EventType.CHILD, EventType.DELETED):
            self._children_seen.pop(event.path, None)
        for watch in self._watches.take(event):
            try:
                watch(event)
            except Exception:
                # One failing watch must not block the others.
                logger.exception("A watch failed path=%s event=%s", event.path, event.type.name)

    def _restore_watches(self) -> None:
        """Queue a reread of every watched node, ahead of all other requests.

        After a reconnect, the rereads set the watches on the server again and reveal missed
        changes.
        """
        for unfinished in self._rereads:  # of an earlier reconnect; they would pile up
            unfinished.future.cancel()
        looks = self._rereads = []

        def look(request: Request, finish: Callable[[Any], None]) -> None:
            looks.append(_PendingRequest(request, self._loop.create_future(), finish))

        for path in self._watches.paths(of_children=False):
            look(Exists(self._with_chroot(path), True), partial(self._data_again, path))
        for path in self._watches.paths(of_children=True):
            look(Children(self._with_chroot(path), True), partial(self._children_again, path))
        self._queue.extendleft(reversed(looks))

    def _data_again(self, path: str, outcome: Any) -> None:
        seen = self._data_seen.get(path)
        if seen is None or isinstance(outcome, SessionExpired):
            return  # the watch has already fired, or was dropped with the session
        if isinstance(outcome, StoreError):
            event = EventType.CHANGED  # the watcher's own read will report the error
        elif outcome is None:
            if seen == _NO_NODE:
                return
            event = EventType.DELETED
        elif seen == _NO_NODE:
            event = EventType.CREATED
        elif outcome.mzxid != seen:
            event = EventType.CHANGED
        else:
            return
        self._fire_watches(WatchEvent(event, path))

    def _children_again(self, path: str, outcome: Any) -> None:
        seen = self._children_seen.get(path)
        if seen is None or isinstance(outcome, SessionExpired):
            return
        if isinstance(outcome, NoNode):
            self._fire_watches(WatchEvent(EventType.DELETED, path))
        elif isinstance(outcome, StoreError) or outcome.changed_by != seen:
            self._fire_watches(WatchEvent(EventType.CHILD, path))

    # -- the session --------------------------------------------------------------------------

    def on_state_change(self, state: ConnectionState, session_id: int) -> None:
        """Handle a change of the connection state."""
        if self._closed is not None:
            return
        self._state_changes += 1
        match state:
            case ConnectionState.CONNECTED:
                self._verify(session_id, self._state_changes)
            case ConnectionState.SUSPENDED:
                if self._connected:
                    logger.warning("Lost the connection to ZooKeeper")
                    self._disconnected()
                    self._notify_session(SessionEvent.SUSPENDED)
            case ConnectionState.EXPIRED:
                logger.warning("ZooKeeper session expired")
                self._disconnected()
                self._fail_all(SessionExpired, "the session with ZooKeeper has expired")
                self._notify_session(SessionEvent.EXPIRED)
            case ConnectionState.REFUSED:
                self.on_failure(
                    "ZooKeeper rejected this broker's credentials: check zookeeper.digest", None
                )

    def on_failure(self, why: str, error: BaseException | None) -> None:
        """Close the store and shut the broker down, because the connection is lost for good."""
        if self._closed is not None:
            return
        report_fatal(why, error)
        self._end(why)
        if not self._first_connection.done():
            self._first_connection.set_exception(StoreUnavailable(why))
        self._notify_session(SessionEvent.EXPIRED)

    def _verify(self, session_id: int, state_change: int) -> None:
        """Use a new connection once the server's data is accepted, and until then keep reading."""
        if self._verification is None:
            self._on_connected(session_id)
            return
        path, accept = self._verification

        def is_current() -> bool:
            return state_change == self._state_changes and self._closed is None

        def read(outcome: Any) -> None:
            if not is_current():
                return
            if isinstance(outcome, StoreError):
                is_accepted = isinstance(outcome, NoNode) and accept(None)
            else:
                is_accepted = accept(outcome[0])
            if is_accepted:
                self._on_connected(session_id)
            else:
                self._loop.call_later(_VERIFY_SECONDS, self._verify, session_id, state_change)

        if is_current():
            self._client.submit(Get(path), read)

    def _on_connected(self, session_id: int) -> None:
        again = session_id == self._session_id
        self._session_id = session_id
        self._connected = True
        if again:
            logger.info("Reconnected to ZooKeeper session=%#x", session_id)
            self._restore_watches()
        else:
            logger.info("ZooKeeper session established session=%#x", session_id)
        if not self._first_connection.done():
            self._first_connection.set_result(None)
        self._send()
        self._notify_session(SessionEvent.CONNECTED)

    def _disconnected(self) -> None:
        """Handle a lost connection by queueing the in-flight requests to be sent again.

        A large request that has been in flight during several connection losses fails with
        ``TooLarge`` instead. Such a batch of reads ends the batching.
        """
        self._connected = False
        self._connection += 1
        if not any(group[0].size > _LARGE_BYTES for group in self._in_flight):
            self._limit.reset()  # the server may have been restarted with another limit
        for group in reversed(self._in_flight):
            first = group[0]
            if len(group) > 1:
                first.losses += 1
                if first.losses == _LOSSES_MAX:
                    self._end_batching()
            elif first.size > _LARGE_BYTES:
                first.losses += 1
                if first.losses == _LOSSES_MAX:
                    first.finish(self._limit.dropped(first.path, first.size))
                    continue
            self._queue.extendleft(reversed(group))
        self._in_flight.clear()

    def _fail_all(self, kind: type[SessionExpired], why: str) -> None:
        """Drop the session's watches, and fail all queued requests."""
        self._watches.clear()
        self._data_seen.clear()
        self._children_seen.clear()
        queued = list(self._queue)
        self._queue.clear()
        for pending in queued:
            pending.finish(kind(why))

    def _end(self, why: str) -> None:
        self._closed = why
        self._disconnected()
        self._fail_all(StoreClosed, why)

    def _notify_session(self, event: SessionEvent) -> None:
        for callback in list(self._on_session_event):
            callback(event)


def _can_be_batched(request: Request) -> bool:
    """Return whether a request is a read that can be batched with others."""
    return isinstance(request, Get) and not request.watch and len(request.path) <= _BATCHED_PATH_MAX


def _measure(request: Request) -> tuple[str, int]:
    """Return the path that names a request in error messages, and the request's size in bytes."""
    match request:
        case Multi():
            return measure(request.operations)
        case Create() | SetData() | Delete():
            return measure([request])
        case GetMany():
            return request.paths[0], sum(map(operation_bytes, request.paths))
        case _:
            return request.path, operation_bytes(request.path)


def parse_connect(text: str) -> tuple[str, str]:
    """Split ``zookeeper.connect`` into the servers and the chroot ("" for none)."""
    servers, slash, path = text.strip().partition("/")
    chroot = "/".join(filter(None, path.split("/")))
    return servers.strip().rstrip(","), f"/{chroot}" if slash and chroot else ""
