"""Batched ZooKeeper reads, and the fallback for servers that do not support them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from kavka.replication.store.base import NoNode, SessionEvent, SessionExpired, Stat, StoreError
from kavka.replication.store.zookeeper import ZooKeeperStore
from kavka.replication.store.zookeeper_client import (
    ConnectionListener,
    ConnectionState,
    Exists,
    Get,
    GetMany,
    OnResult,
    Request,
    ZooKeeperClient,
    ZooKeeperSettings,
)

SESSION = 7


class Server(ZooKeeperClient):
    """A fake server that responds on demand. An ``old`` one rejects batched reads."""

    def __init__(self, *, old: bool = False) -> None:
        self.old = old
        self.pending: list[tuple[Request, OnResult]] = []
        self.seen: list[Any] = []  # a path or a list of paths per response, in order
        self._listener: ConnectionListener | None = None

    def start(self, listener: ConnectionListener) -> None:
        self._listener = listener
        self.change(ConnectionState.CONNECTED)

    def change(self, state: ConnectionState) -> None:
        assert self._listener is not None
        self._listener.on_state_change(state, SESSION)

    def submit(self, request: Request, done: OnResult) -> None:
        self.pending.append((request, done))

    def respond(self) -> None:
        """Respond to all pending requests, including those that the responses trigger."""
        while self.pending:
            request, done = self.pending.pop(0)
            match request:
                case Get(path) | Exists(path):
                    self.seen.append(path)
                    done(node(path))
                case GetMany(paths) if self.old:
                    done(StoreError("unknown operation"))
                case GetMany(paths):
                    self.seen.append(list(paths))
                    done([NoNode(each) if each.endswith("none") else node(each) for each in paths])

    async def close(self) -> None:
        self._listener = None


def node(path: str) -> tuple[bytes, Stat]:
    return path.encode(), Stat(1, 1, 0, 0, 0, 0, 0, 0, 0)


def run(server: Server, scenario: Callable[[ZooKeeperStore], Coroutine[Any, Any, None]]) -> None:
    async def whole() -> None:
        store = await ZooKeeperStore.open(ZooKeeperSettings("nowhere", max_in_flight=2), server)
        await scenario(store)
        await store.close()

    asyncio.run(whole())


async def read(server: Server, *futures: "asyncio.Future[Any]") -> list[Any]:
    await asyncio.sleep(0)  # reads are sent in the next loop iteration
    server.respond()
    return await asyncio.gather(*futures, return_exceptions=True)


def test_consecutive_reads_are_batched_and_keep_their_order() -> None:
    server = Server()

    async def scenario(store: ZooKeeperStore) -> None:
        cancelled = store.get("/cancelled")
        cancelled.cancel()
        reads = [store.get("/a"), store.get("/none"), store.exists("/b"), store.get("/c")]
        watched = store.get("/d", lambda event: None)
        first, none, _, third, fourth = await read(server, *reads, watched)
        assert server.seen == [["/a", "/none"], "/b", "/c", "/d"]
        assert (first[0], third[0], fourth[0]) == (b"/a", b"/c", b"/d")
        assert isinstance(none, NoNode)

    run(server, scenario)


def test_reads_fall_back_to_one_at_a_time_on_an_old_server() -> None:
    server = Server(old=True)

    async def scenario(store: ZooKeeperStore) -> None:
        for paths in (["/a", "/b", "/c"], ["/d", "/e"]):
            found = await read(server, *map(store.get, paths))
            assert [data for data, _ in found] == [path.encode() for path in paths]
        assert server.seen == ["/a", "/b", "/c", "/d", "/e"]

    run(server, scenario)


def test_reads_are_resent_in_order_after_a_disconnect() -> None:
    server = Server()

    async def scenario(store: ZooKeeperStore) -> None:
        reads = [store.get("/a"), store.get("/b"), store.exists("/c"), store.get("/d")]
        await asyncio.sleep(0)
        lost, server.pending = server.pending, []
        assert [type(request) for request, _ in lost] == [GetMany, Exists]
        server.change(ConnectionState.SUSPENDED)
        server.change(ConnectionState.CONNECTED)
        lost[0][1]([node("/wrong"), node("/wrong")])  # a stale response
        found = await read(server, *reads)
        assert [data for data, _ in (found[0], found[1], found[3])] == [b"/a", b"/b", b"/d"]
        assert server.seen == [["/a", "/b"], "/c", "/d"]

    run(server, scenario)


async def lose_batch(server: Server) -> None:
    await asyncio.sleep(0)
    ((request, _),) = server.pending
    assert isinstance(request, GetMany)
    server.pending = []
    server.change(ConnectionState.SUSPENDED)
    server.change(ConnectionState.CONNECTED)


def test_batching_outlasts_any_number_of_outages() -> None:
    server = Server()

    async def scenario(store: ZooKeeperStore) -> None:
        for _ in range(10):
            reads = [store.get("/a"), store.get("/b")]
            for _ in range(3):
                await lose_batch(server)
            await read(server, *reads)
        assert server.seen == [["/a", "/b"]] * 10

    run(server, scenario)


def test_batching_ends_if_a_batch_keeps_breaking_the_connection() -> None:
    server = Server()

    async def scenario(store: ZooKeeperStore) -> None:
        reads = [store.get("/a"), store.get("/b")]
        for _ in range(4):
            await lose_batch(server)
        await read(server, *reads)
        await read(server, store.get("/c"), store.get("/d"))
        assert server.seen == ["/a", "/b", "/c", "/d"]

    run(server, scenario)


def test_a_watch_is_restored_once_after_several_reconnects() -> None:
    server = Server()

    async def scenario(store: ZooKeeperStore) -> None:
        await read(server, store.get("/a", lambda event: None))
        for _ in range(5):
            server.change(ConnectionState.SUSPENDED)
            server.pending = []
            server.change(ConnectionState.CONNECTED)
        assert len(server.pending) == 1

    run(server, scenario)


def test_at_most_100_requests_are_in_flight() -> None:
    server = Server()

    async def scenario() -> None:
        store = await ZooKeeperStore.open(ZooKeeperSettings("nowhere", max_in_flight=1000), server)
        reads = [store.exists("/a") for _ in range(1000)]
        assert len(server.pending) == 100
        await read(server, *reads)
        await store.close()

    asyncio.run(scenario())


def test_session_expiry_fails_every_read_in_a_batch() -> None:
    server = Server()
    events: list[SessionEvent] = []

    async def scenario(store: ZooKeeperStore) -> None:
        store.on_session_event(events.append)
        reads = [store.get("/a"), store.get("/b")]
        await asyncio.sleep(0)
        ((_, done),) = server.pending
        server.pending = []
        done(SessionExpired("over"))
        server.change(ConnectionState.EXPIRED)
        for outcome in await read(server, *reads):
            assert isinstance(outcome, SessionExpired)
        assert events == [SessionEvent.EXPIRED]
        server.change(ConnectionState.CONNECTED)
        await read(server, store.get("/c"), store.get("/d"))
        assert server.seen == [["/c", "/d"]]  # session expiry does not disable batching

    run(server, scenario)
