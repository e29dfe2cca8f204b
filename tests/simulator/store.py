"""A simulated ZooKeeper with session expiry and lost responses.

As with the real client, requests wait while the connection is down. Requests that were in flight
when it broke are resent and may be applied twice. The server applies requests in arrival order.

The requests that a process has sent take effect even after its death, until its session expires.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import (
    ANY_VERSION,
    Create,
    Delete,
    MultiFailed,
    NoNode,
    Operation,
    SessionEvent,
    SessionExpired,
    SetData,
    Stat,
    StoreClosed,
    StoreError,
    Watch,
    Watches,
    WatchEvent,
)
from kavka.replication.store.sizes import JUTE_MAXBUFFER, SizeLimit, measure, operation_bytes
from kavka.replication.store.tree import Tree
from kavka.replication.znodes import StateNode
from tests.simulator.world import START_MS, Loop, World

SESSION_TIMEOUT = 1.5
CHECK_INTERVAL = 0.1


class Backup(NamedTuple):
    """ZooKeeper's data at one moment."""

    nodes: list[tuple[Any, ...]]
    sessions: "dict[int, SimStore]"


EMPTY = Backup([("/", "", b"", *[0] * 8)], {})
"""The data of a ZooKeeper that was wiped."""


class ZooKeeper:
    """The ZooKeeper ensemble, which never loses its quorum."""

    def __init__(self, world: World, loop: Loop) -> None:
        self.world = world
        self.loop = loop
        self.tree = Tree(":memory:")
        self.sessions: dict[int, SimStore] = {}
        self.limit = SizeLimit(JUTE_MAXBUFFER)
        self.cut: set[int] = set()  # brokers that cannot reach it
        # called before the response is sent
        self.on_write: Callable[[int], None] = lambda broker_id: None
        # called after a transaction, with its session, its operations and the znodes it deleted
        self.on_transaction: Callable[[SimStore, Sequence[Operation], dict[str, Stat]], None] = (
            lambda store, operations, deleted: None
        )
        self._states: dict[TopicPartition, StateNode] = {}
        self._led_since: dict[TopicPartition, float] = {}
        self._last_session = 0
        loop.call_later(CHECK_INTERVAL, self._check)

    def begin(self, store: "SimStore") -> int:
        self._last_session += 1
        self.sessions[self._last_session] = store
        store.last_heartbeat = self.world.now
        return self._last_session

    def _check(self) -> None:
        for session_id, store in list(self.sessions.items()):
            if store.is_connected():
                store.last_heartbeat = self.world.now
                continue
            store.last_unresponsive = self.world.now
            if self.world.now - store.last_heartbeat > (store.timeout or SESSION_TIMEOUT):
                self.expire(session_id)
        self.loop.call_later(CHECK_INTERVAL, self._check)

    def expire(self, session_id: int) -> None:
        store = self.sessions.pop(session_id, None)
        if store is None:
            return
        self.world.changed(f"session of {store.broker_id} has expired")
        store.valid = False
        self._remove_ephemerals(session_id)
        self.fire_watches()

    def _remove_ephemerals(self, session_id: int) -> None:
        paths = self.tree._run("SELECT path FROM node WHERE ephemeral_owner = ?", (session_id,))
        for (path,) in sorted(paths.fetchall()):
            self.tree.delete(Delete(path))

    def multi(self, store: "SimStore", operations: Sequence[Operation]) -> list[Any]:
        """Apply a transaction of the session ``store``."""
        paths = [each.path for each in operations if isinstance(each, Delete)]
        deleted = {path: stat for path in paths if (stat := self.tree.exists(path)) is not None}
        results = self.tree.multi(operations, self.now_ms())
        self.on_transaction(store, operations, deleted)
        return results

    def fire_watches(self) -> bool:
        """Deliver pending watch events to all sessions, and return whether there were any."""
        events = self.tree.take_events()
        for event in events:
            if event.path.endswith("/state"):
                self._note_state(event.path)
            for store in list(self.sessions.values()):
                store.event(event)
        return bool(events)

    def _note_state(self, path: str) -> None:
        *_, topic, _, index, _ = path.split("/")
        tp = TopicPartition(topic, int(index))
        before = self._states.pop(tp, None)
        with contextlib.suppress(NoNode):
            state = self._states[tp] = znodes.decode_state(path, self.tree.get(path)[0])
            if before is None or before.leader != state.leader:
                self._led_since[tp] = self.world.now
            if before is not None and state.leader_epoch < before.leader_epoch:
                self.world.violation(f"the leader epoch of {tp} went back: {before}, then {state}")
        self.world.changed(f"{tp}: {self.state(tp)}")

    def state(self, tp: TopicPartition) -> StateNode | None:
        """Return a partition's leader and ISR, or None if it has no state znode."""
        return self._states.get(tp)

    def has_led(self, tp: TopicPartition, broker_id: int, since: float) -> bool:
        state = self.state(tp)
        return state is not None and state.leader == broker_id and self._led_since[tp] <= since

    def replicas(self, tp: TopicPartition) -> list[int]:
        path = znodes.topic_path(tp.topic)
        return list(znodes.decode_topic(path, self.tree.get(path)[0]).partitions[tp.partition])

    def reassign(self, targets: dict[TopicPartition, list[int]]) -> bool:
        """Request a reassignment. Return False if another one is in progress."""
        return self._request_via_znode(
            znodes.REASSIGN_PARTITIONS, znodes.encode_reassignment(targets)
        )

    @property
    def is_reassigning(self) -> bool:
        return self.tree.exists(znodes.REASSIGN_PARTITIONS) is not None

    def elect(self, tps: list[TopicPartition]) -> bool:
        """Request a preferred leader election."""
        return self._request_via_znode(znodes.PREFERRED_ELECTION, znodes.encode_partitions(tps))

    def _request_via_znode(self, path: str, data: bytes) -> bool:
        if self.tree.exists(path) is not None:
            return False
        self.tree.create(Create(path, data), self.now_ms())
        self.fire_watches()
        return True

    def back_up(self) -> Backup:
        """Return a copy of all znodes and sessions."""
        return Backup(self.tree._run("SELECT * FROM node").fetchall(), dict(self.sessions))

    def restore(self, backup: Backup) -> None:
        """Restart with the data of ``backup``, whose sessions get a new timeout.

        A real server first refuses clients that have seen later transactions, until it has caught
        up with their zxid. This one accepts them at once, which is the more dangerous case.
        """
        self.world.changed("ZooKeeper restarts with other data")
        for store in self.sessions.values():
            store.valid = False
            store.disconnect()
        self.sessions = {}
        self.tree._run("DELETE FROM node")
        for row in backup.nodes:
            self.tree._run(f"INSERT INTO node VALUES ({','.join('?' * len(row))})", row)
        for session_id, store in backup.sessions.items():
            if store.session_id == session_id:
                self.sessions[session_id] = store
                store.valid = True
                store.last_heartbeat = self.world.now
            else:  # its client has moved on to another session
                self._remove_ephemerals(session_id)
        self.tree.take_events()
        self._states.clear()  # they would show incomplete replicas as in sync

    def states(self) -> dict[str, bytes]:
        """Return the data of all partition state znodes, by path."""
        paths = self.tree._run("SELECT path FROM node WHERE path LIKE '%/state'").fetchall()
        return {path: self.tree.get(path)[0] for (path,) in paths}

    def note_states(self) -> None:
        """Make ``state`` return the partition states of a restored backup."""
        for path in self.states():
            self._note_state(path)

    def now_ms(self) -> int:
        return START_MS + int(self.world.now * 1000)


class _Request:
    def __init__(
        self,
        run: Callable[[Tree], Any],
        future: "asyncio.Future[Any]",
        path: str,
        watch: Watch | None,
        of_children: bool,
    ) -> None:
        self.run = run
        self.future = future
        self.path = path
        self.watch = watch
        self.of_children = of_children


class SimStore:
    """A ``MetadataStore`` backed by one broker's simulated session."""

    def __init__(self, zookeeper: ZooKeeper, broker_id: int, loop: Loop) -> None:
        self._zookeeper = zookeeper
        self._world = zookeeper.world
        self.broker_id = broker_id
        self.loop = loop
        self.timeout: float | None = None  # replaces SESSION_TIMEOUT
        self.last_heartbeat = 0.0
        self.last_unresponsive = 0.0  # when it was last seen paused or disconnected
        self.valid = True
        self._connection = 0  # incremented on every disconnect
        self._up = True
        self._closed = False
        self._pending: list[_Request] = []  # requests without a response, oldest first
        self._watches = Watches()
        self._callbacks: list[Callable[[SessionEvent], None]] = []
        self._request_arrival = 0.0
        self._response_arrival = 0.0
        self._missed: list[WatchEvent] = []
        self._verify: Callable[[], bool] = lambda: True
        self._session_id = zookeeper.begin(self)
        loop.call_later(CHECK_INTERVAL, self._check_connection)

    @property
    def session_id(self) -> int:
        return self._session_id

    def is_connected(self) -> bool:
        return (
            not self._closed
            and self._up
            and not self.loop.dead
            and not self.loop.paused
            and self.broker_id not in self._zookeeper.cut
        )

    # -- requests -------------------------------------------------------------------------

    def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequence: bool = False
    ) -> "asyncio.Future[str]":
        operation = Create(path, data, ephemeral, sequence)
        return self._write(lambda tree: tree.create(operation, self._zookeeper.now_ms()), operation)

    def get(self, path: str, watch: Watch | None = None) -> "asyncio.Future[tuple[bytes, Stat]]":
        return self._submit(lambda tree: tree.get(path), path, watch)

    def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> "asyncio.Future[Stat]":
        operation = SetData(path, data, version)
        return self._write(lambda tree: tree.set(operation, self._zookeeper.now_ms()), operation)

    def delete(self, path: str, version: int = ANY_VERSION) -> "asyncio.Future[None]":
        operation = Delete(path, version)
        return self._write(lambda tree: tree.delete(operation), operation)

    def exists(self, path: str, watch: Watch | None = None) -> "asyncio.Future[Stat | None]":
        return self._submit(lambda tree: tree.exists(path), path, watch)

    def children(self, path: str, watch: Watch | None = None) -> "asyncio.Future[list[str]]":
        return self._submit(lambda tree: sorted(tree.children(path)), path, watch, True)

    def multi(self, operations: Sequence[Operation]) -> "asyncio.Future[list[Any]]":
        operation_list = list(operations)
        return self._write(lambda _: self._zookeeper.multi(self, operation_list), *operation_list)

    def on_session_event(self, callback: Callable[[SessionEvent], None]) -> None:
        self._callbacks.append(callback)

    def verify_on_connect(self, path: str, accept: Callable[[bytes | None], bool]) -> None:
        tree = self._zookeeper.tree
        self._verify = lambda: accept(tree.get(path)[0] if tree.exists(path) else None)

    def accept_earlier_server(self) -> None:
        """Do nothing, because the simulated server refuses no client."""

    async def close(self) -> None:
        self._closed = True
        self._zookeeper.expire(self._session_id)

    def _write(self, run: Callable[[Tree], Any], *operations: Operation) -> "asyncio.Future[Any]":
        path, size = measure(operations)
        return self._submit(run, path, size=size)

    def _submit(
        self,
        run: Callable[[Tree], Any],
        path: str,
        watch: Watch | None = None,
        of_children: bool = False,
        size: int = 0,
    ) -> "asyncio.Future[Any]":
        future: asyncio.Future[Any] = self.loop.create_future()
        if self._closed:
            future.set_exception(StoreClosed("closed"))
            return future
        if error := self._zookeeper.limit.check(path, size or operation_bytes(path)):
            future.set_exception(error)
            return future
        request = _Request(run, future, path, watch, of_children)
        self._pending.append(request)
        if self._up:
            self._send(request)
        return future

    def _delay(self) -> float:
        return self._world.random.uniform(0.0005, 0.004) + self._world.drag()

    def _send(self, request: _Request) -> None:
        self._request_arrival = max(self._request_arrival, self._world.now + self._delay())
        self._zookeeper.loop.call_at(self._request_arrival, self._apply, request, self._connection)

    def _apply(self, request: _Request, connection: int) -> None:
        """Apply a request on the server."""
        if connection != self._connection or not self.valid:
            return
        if self.broker_id in self._zookeeper.cut:
            self.loop.call_soon(self.drop)
            return
        tree = self._zookeeper.tree
        tree.session_id = self._session_id
        result: Any = None
        error: Exception | None = None
        try:
            result = request.run(tree)
        except (StoreError, MultiFailed) as failure:
            error = failure
        if request.watch is not None and (error is None):
            self._watches.add(request.path, request.watch, of_children=request.of_children)
        if self._zookeeper.fire_watches():
            self._zookeeper.on_write(self.broker_id)
        self._send_back(self._complete, request, result, error, connection)

    def _send_back(self, callback: Callable[..., None], *args: Any) -> None:
        self._response_arrival = max(self._response_arrival, self._world.now + self._delay())
        self.loop.call_at(self._response_arrival, callback, *args)

    def _complete(
        self, request: _Request, result: Any, error: Exception | None, connection: int
    ) -> None:
        if connection != self._connection or request not in self._pending:
            return
        self._pending.remove(request)
        if request.future.done():
            return
        if error is not None:
            request.future.set_exception(error)
        else:
            request.future.set_result(result)

    def event(self, event: WatchEvent) -> None:
        """Send a watch event from the server, or queue it while disconnected."""
        if self._up and self.broker_id not in self._zookeeper.cut:
            self._send_back(self._fire, event, self._connection)
        else:
            self._missed.append(event)
            if self._up:
                self.loop.call_soon(self.drop)

    def _fire(self, event: WatchEvent, connection: int) -> None:
        for watch in self._watches.take(event):
            watch(event)

    # -- the connection -------------------------------------------------------------------

    def _check_connection(self) -> None:
        """Periodically detect that the connection was lost or can be restored."""
        if self._closed:
            return
        cut = self.broker_id in self._zookeeper.cut
        if self._up and (cut or not self.valid):
            self.drop()
        elif not self._up and not cut and self._verify():
            self._reconnect()
        self.loop.call_later(CHECK_INTERVAL, self._check_connection)

    def disconnect(self) -> None:
        """Break the connection from the server's side."""
        self._connection += 1
        self.loop.call_soon(self.drop)

    def drop(self) -> None:
        """Break the connection, losing the responses in flight."""
        if self._up and not self._closed:
            self._up = False
            self.last_unresponsive = self._world.now
            self._connection += 1
            self._notify(SessionEvent.SUSPENDED)

    def _reconnect(self) -> None:
        self._up = True
        if self.valid:
            missed, self._missed = self._missed, []
            for event in missed:
                self._fire(event, self._connection)
            self._notify(SessionEvent.CONNECTED)
            for request in list(self._pending):
                self._send(request)
            return
        pending, self._pending = self._pending, []
        self._watches.clear()
        self._missed.clear()
        self._notify(SessionEvent.EXPIRED)
        for request in pending:
            if not request.future.done():
                request.future.set_exception(SessionExpired("the session has expired"))
        self.valid = True
        self._session_id = self._zookeeper.begin(self)
        self._notify(SessionEvent.CONNECTED)

    def _notify(self, event: SessionEvent) -> None:
        for callback in self._callbacks:
            callback(event)
