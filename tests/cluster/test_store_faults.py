"""The ZooKeeper connection with silent servers, resolver errors and a changed kazoo."""

import asyncio
import errno
import itertools
import logging
import resource
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.protocol import serialization
from kazoo.protocol.connection import ConnectionHandler

from kavka.broker.embed import EmbeddedBroker
from kavka.replication.store import zookeeper_handler
from kavka.replication.store.base import SessionEvent, StoreError
from kavka.replication.store.retrying import across_sessions
from kavka.replication.store.zookeeper import ZooKeeperStore, parse_connect
from kavka.replication.store.zookeeper_client import Exists, ZooKeeperSettings
from tests.cluster.proxy import Proxies
from tests.cluster.stores import ONLY, Scenario, in_store, store_settings
from tests.java import class_path
from tests.support.broker_process import free_port, running_broker, until, wait_for
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


@pytest.fixture
def silent_host() -> Iterator[str]:
    """Return an address that drops connection attempts, because its accept queue is full."""
    with socket.create_server(("127.0.0.1", free_port()), backlog=0) as listener:
        host, port = listener.getsockname()
        with socket.create_connection((host, port)):
            yield f"{host}:{port}"


@pytest.mark.parametrize("session_timeout", [12.0, 600.0])
def test_a_silent_host_uses_only_its_share_of_the_timeout(
    zookeeper: ZooKeeper, silent_host: str, session_timeout: float
) -> None:
    servers = ",".join([silent_host, *[zookeeper.address] * 5])
    settings = ZooKeeperSettings(servers, "", session_timeout, connection_timeout=12.0)

    async def connect() -> None:
        await (await ZooKeeperStore.open(settings)).close()

    async def scenario() -> None:
        await asyncio.gather(*(connect() for _ in range(40)))  # each starts at a random server

    asyncio.run(scenario())


def test_a_lone_server_gets_a_new_connection_if_it_ignores_the_first(zookeeper: ZooKeeper) -> None:
    """A ZooKeeper does that for some milliseconds of its start."""
    ignored: list[asyncio.StreamWriter] = []

    class StartingServer(Proxies):
        async def _serve(self, number: int, reader: Any, writer: Any) -> None:
            if ignored:
                await super()._serve(number, reader, writer)
            else:
                ignored.append(writer)

    async def scenario(store: ZooKeeperStore) -> None:
        assert await store.exists("/") and ignored

    with closing(StartingServer({ONLY: zookeeper.port})) as server:
        in_store(ZooKeeperSettings(f"127.0.0.1:{server.ports[ONLY]}", "", 9.0, 9.0), scenario)


def test_new_requests_do_not_keep_a_silent_connection_open(zookeeper: ZooKeeper) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)

        def is_suspended() -> bool:
            store.exists("/").cancel()
            return SessionEvent.SUSPENDED in events

        zookeeper.pause()
        try:
            await until(is_suspended)
        finally:
            zookeeper.resume()

    in_store(store_settings(zookeeper, session_timeout=2.0, max_in_flight=100_000), scenario)


def test_the_session_expires_while_the_event_loop_is_blocked(zookeeper: ZooKeeper) -> None:
    settings = store_settings(zookeeper, session_timeout=2.0)
    observer = KazooClient(settings.servers)

    async def scenario(store: ZooKeeperStore) -> None:
        await across_sessions(lambda: store.create("/alive", ephemeral=True))
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        # This wait blocks the loop.
        wait_for("the expiry", lambda: observer.exists(f"{settings.chroot}/alive") is None)
        await until(lambda: events[-2:] == [SessionEvent.EXPIRED, SessionEvent.CONNECTED])

    observer.start(60)
    try:
        in_store(settings, scenario)
    finally:
        observer.stop()
        observer.close()


def test_the_server_that_failed_is_tried_last(zookeeper: ZooKeeper) -> None:
    proxies = Proxies(dict.fromkeys(range(3), zookeeper.port))
    servers = ",".join(f"127.0.0.1:{port}" for port in proxies.ports.values())

    async def scenario(store: ZooKeeperStore) -> None:
        used: list[int] = []
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        for cuts in range(1, 13):
            await store.exists("/")
            await until(lambda: sum(map(bool, proxies._writers.values())) == 1)
            used += [number for number, writers in proxies._writers.items() if writers]
            proxies.cut(used[-1])
            await until(lambda cuts=cuts: events.count(SessionEvent.CONNECTED) == cuts)
        assert sorted(used[:3]) == [0, 1, 2]
        assert used == used[:3] * 4

    try:
        in_store(store_settings(zookeeper, servers=servers), scenario)
    finally:
        proxies.close()


def test_a_check_leaves_a_silent_server_long_before_the_timeout(zookeeper: ZooKeeper) -> None:
    proxies = Proxies(dict.fromkeys(range(2), zookeeper.port))
    servers = ",".join(f"127.0.0.1:{port}" for port in proxies.ports.values())

    async def scenario(store: ZooKeeperStore) -> None:
        session = store.session_id
        for writer in set().union(*proxies._writers.values()):
            proxies._loop.call_soon_threadsafe(writer.transport.pause_reading)
        paused = asyncio.run_coroutine_threadsafe(asyncio.sleep(0), proxies._loop)
        await asyncio.wrap_future(paused)
        reading = store.exists("/")
        store.check_server(0.2)
        await until(reading.done)
        assert store.session_id == session

    try:
        in_store(store_settings(zookeeper, servers=servers, session_timeout=600.0), scenario)
    finally:
        proxies.close()


def test_a_silent_server_is_left_within_the_session_that_it_has_granted(tmp_path: Path) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        for writer in set().union(*proxies._writers.values()):
            proxies._loop.call_soon_threadsafe(writer.transport.pause_reading)
        while len(events) < 2:
            store.exists("/").cancel()  # each request postpones kazoo's own timeout
            await asyncio.sleep(0.5)
        assert events == [SessionEvent.SUSPENDED, SessionEvent.CONNECTED]

    with ExitStack() as stack:
        server = ZooKeeper(tmp_path, "maxSessionTimeout=9000\n")
        stack.callback(server.stop)
        proxies = Proxies(dict.fromkeys(range(2), server.start().port))
        stack.callback(proxies.close)
        servers = ",".join(f"127.0.0.1:{port}" for port in proxies.ports.values())
        in_store(store_settings(server, servers=servers, max_in_flight=100), scenario)


def in_store_that_may_block(settings: ZooKeeperSettings, scenario: Scenario) -> None:
    """Run a scenario in a thread, because a blocked event loop could not fail the test."""
    finished = threading.Event()

    def run() -> None:
        in_store(settings, scenario)
        finished.set()

    threading.Thread(target=run, daemon=True).start()
    wait_for("the end of the scenario", finished.is_set, 15)


def test_repeated_disconnects_do_not_block_the_event_loop(zookeeper: ZooKeeper) -> None:
    proxy = Proxies({ONLY: zookeeper.port})
    events: list[SessionEvent] = []

    def has_lost_enough() -> bool:
        return events.count(SessionEvent.SUSPENDED) >= 20

    def cut_while_watches_are_restored(data: bytes) -> None:
        if b"/watched" in data and not has_lost_enough():
            proxy.cut(ONLY)

    async def scenario(store: ZooKeeperStore) -> None:
        paths = [f"/watched{number}" for number in range(1000)]
        await asyncio.gather(*(store.exists(path, lambda event: None) for path in paths))
        store.on_session_event(events.append)
        proxy.on_data = cut_while_watches_are_restored
        proxy.cut(ONLY)
        await until(has_lost_enough)
        await store.exists("/")

    with closing(proxy):
        settings = store_settings(zookeeper, proxy.ports[ONLY], max_in_flight=1000)
        in_store_that_may_block(settings, scenario)


def test_the_client_accepts_any_number_of_requests_while_disconnected(zookeeper: ZooKeeper) -> None:
    proxy = Proxies({ONLY: zookeeper.port})

    async def scenario(store: ZooKeeperStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        proxy.block(ONLY)
        await until(lambda: events)
        for _ in range(1000):  # as many wake-ups as a few disconnects can leave behind
            store._client.submit(Exists("/"), lambda outcome: None)
        proxy.unblock(ONLY)
        assert await store.exists("/") is not None

    with closing(proxy):
        in_store_that_may_block(store_settings(zookeeper, proxy.ports[ONLY]), scenario)


@pytest.mark.java
def test_reads_work_with_a_server_that_has_no_batches(tmp_path: Path) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        session = store.session_id
        paths = [f"/node{number}" for number in range(500)]
        await asyncio.gather(*(store.create(path, path.encode()) for path in paths))
        nodes = await asyncio.gather(*map(store.get, paths))
        assert [data.decode() for data, _ in nodes] == paths
        events: list[SessionEvent] = []
        await store.exists("/")
        store.on_session_event(events.append)
        await asyncio.gather(*map(store.get, paths))
        assert (events, store.session_id) == ([], session)

    server = ZooKeeper(tmp_path, jars=class_path("2.3"))  # ZooKeeper 3.4
    try:
        in_store(store_settings(server.start()), scenario)
    finally:
        server.stop()


@pytest.mark.parametrize("error", [OSError(errno.EMFILE, "Too many open files"), MemoryError()])
def test_the_session_survives_any_error_while_reconnecting(
    zookeeper: ZooKeeper, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    proxy = Proxies({ONLY: zookeeper.port})
    connect, attempts = socket.create_connection, itertools.count()

    def failing(address: tuple[str, int], *arguments: Any, **keywords: Any) -> Any:
        if address[1] == proxy.ports[ONLY] and next(attempts) < 2:
            raise error
        return connect(address, *arguments, **keywords)

    async def scenario(store: ZooKeeperStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        await store.create("/mine", ephemeral=True)
        monkeypatch.setattr(zookeeper_handler, "socket", socket)  # past the protection from patches
        monkeypatch.setattr(socket, "create_connection", failing)
        proxy.cut(ONLY)
        await until(lambda: len(events) == 2)
        assert events == [SessionEvent.SUSPENDED, SessionEvent.CONNECTED]
        assert await store.exists("/mine") is not None
        assert next(attempts) > 2

    servers = f"localhost:{proxy.ports[ONLY]}"
    try:
        in_store(store_settings(zookeeper, servers=servers), scenario)
    finally:
        proxy.close()


def test_a_connection_outlasts_a_shortage_of_file_descriptors(zookeeper: ZooKeeper) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        await store.exists("/")
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        with ExitStack() as stack:
            stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
            assert await asyncio.wait_for(store.exists("/"), 20) is not None
        assert not events

    in_store(store_settings(zookeeper), scenario)


@pytest.mark.parametrize("servers", ["a:port", "a:1,,b:2", "a..b:2181"])
def test_a_malformed_server_list_is_named(servers: str) -> None:
    with pytest.raises(StoreError, match=r"zookeeper\.connect must list host:port pairs"):
        asyncio.run(ZooKeeperStore.open(ZooKeeperSettings(servers)))


@pytest.mark.parametrize(
    ("owner", "name"),
    [(KazooClient, "_call"), (serialization, "SetData"), (ConnectionHandler, "_connect")],
)
def test_a_kazoo_with_other_internals_is_refused(
    zookeeper: ZooKeeper, monkeypatch: pytest.MonkeyPatch, owner: object, name: str
) -> None:
    monkeypatch.delattr(owner, name)
    with pytest.raises(StoreError, match=rf"cannot use kazoo .*{name}: run pip install"):
        asyncio.run(ZooKeeperStore.open(store_settings(zookeeper)))


def test_an_old_kazoo_is_refused(zookeeper: ZooKeeper, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kazoo.version.__version__", "2.10.0")
    with pytest.raises(StoreError, match=r"needs kazoo 2\.11 or newer"):
        asyncio.run(ZooKeeperStore.open(store_settings(zookeeper)))


# -- a whole broker ---------------------------------------------------------------------------


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="limits another process")
def test_a_broker_registers_again_after_a_shortage_of_file_descriptors(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    proxy = Proxies({ONLY: zookeeper.port})
    _, chroot = parse_connect(zookeeper.chroot())
    settings = {"broker.id": "1", "zookeeper.session.timeout.ms": "3000"}
    settings["zookeeper.connect"] = f"localhost:{proxy.ports[ONLY]}{chroot}"
    settings["zookeeper.connection.timeout.ms"] = "30000"
    observer = KazooClient(zookeeper.address + chroot)
    with ExitStack() as stack:
        stack.callback(proxy.close)
        broker = stack.enter_context(running_broker(tmp_path / "broker", settings))
        observer.start()
        stack.callback(observer.close)
        stack.callback(observer.stop)
        limits = resource.prlimit(broker.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(broker.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        proxy.cut(ONLY)
        wait_for("the session to expire", lambda: not observer.exists("/brokers/ids/1"))
        resource.prlimit(broker.pid, resource.RLIMIT_NOFILE, limits)
        wait_for("a new registration", lambda: observer.exists("/brokers/ids/1"))
        wait_for("a controller", lambda: observer.exists("/controller"))


@pytest.mark.parametrize("where", ["thread", "listener"])
def test_a_broker_that_has_lost_zookeeper_for_good_stops_with_the_cause(
    zookeeper: ZooKeeper,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    where: str,
) -> None:
    def fail(*_: object) -> None:
        raise SystemExit("a bug") if where == "thread" else RuntimeError("a bug")

    proxy = Proxies({ONLY: zookeeper.port})
    _, chroot = parse_connect(zookeeper.chroot())
    connect = f"127.0.0.1:{proxy.ports[ONLY]}{chroot}"
    others = set(threading.enumerate())
    broker = EmbeddedBroker({"zookeeper.connect": connect}).start()
    (connection,) = (t for t in set(threading.enumerate()) - others if t.name == "kavka-zookeeper")
    try:
        if where == "thread":
            monkeypatch.setattr(zookeeper_handler._Server, "connect", fail)
        else:
            broker.parts.store.on_session_event(fail)
        with caplog.at_level(logging.INFO, "kavka.server"):
            proxy.cut(ONLY)
            wait_for("the shutdown", lambda: "Broker stopped" in caplog.text, 60)
        # A surviving connection would keep the stopped broker's session and registration alive.
        wait_for("the connection thread's end", lambda: not connection.is_alive(), 10)
    finally:
        proxy.close()
        with pytest.raises(Exception, match=r"ZooKeeper .*a bug"):
            broker.stop()
