"""``ZooKeeperStore`` against a real ZooKeeper, including lost connections and sessions."""

import asyncio
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
from hypothesis import HealthCheck, settings
from kazoo.client import KazooClient

from kavka.broker.cluster.zookeeper import settings as zookeeper_settings
from kavka.config.broker import BrokerConfig
from kavka.replication.store.base import (
    BadVersion,
    Create,
    EventType,
    MultiFailed,
    NodeExists,
    NoNode,
    SessionEvent,
    SessionExpired,
    SetData,
    Stat,
    StoreError,
    StoreUnavailable,
    WatchEvent,
)
from kavka.replication.store.zookeeper import ZooKeeperStore, parse_connect
from kavka.replication.store.zookeeper_client import (
    Get,
    GetMany,
    KazooAdapter,
    OnResult,
    Request,
)
from tests.cluster.proxy import Proxies
from tests.cluster.stores import ONLY, in_store, store_settings
from tests.support.broker_process import free_port, until
from tests.support.store_model import StoreMachine
from tests.support.tls_broker import generate, values
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

_names = itertools.count()


class ZooKeeperMachine(StoreMachine):
    """Runs the embedded store's model-based test against ZooKeeper."""

    server: ClassVar[ZooKeeper]

    def begin(self) -> Any:
        self.settings = store_settings(self.server)
        return self.run(ZooKeeperStore.open(self.settings))

    def go_on(self, crash: bool) -> Any:
        self.run(self.store.close())
        return self.run(ZooKeeperStore.open(self.settings))

    def end(self) -> None:
        self.run(self.store.close())


ZooKeeperMachine.TestCase.settings = settings(
    max_examples=15,
    stateful_step_count=20,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)


def test_the_store_agrees_with_the_model(zookeeper: ZooKeeper) -> None:
    ZooKeeperMachine.server = zookeeper
    case = ZooKeeperMachine.TestCase()
    case.runTest()


@pytest.fixture
def proxy(zookeeper: ZooKeeper) -> Iterator[Proxies]:
    proxies = Proxies({ONLY: zookeeper.port})
    yield proxies
    proxies.close()


def test_a_watch_event_precedes_later_responses(zookeeper: ZooKeeper) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        for number in range(50):
            order: list[str] = []
            path = await store.create("/a", b"old", sequence=True)
            await store.get(path, lambda _, order=order: order.append("event"))
            write, read = store.set(path, b"%d" % number), store.get(path)
            read.add_done_callback(lambda _, order=order: order.append("read"))
            write.add_done_callback(lambda _, order=order: order.append("write"))
            await read
            await asyncio.sleep(0)
            assert order == ["event", "write", "read"]

    in_store(store_settings(zookeeper), scenario)


def test_a_watch_event_never_overtakes_the_response_that_set_the_watch(
    zookeeper: ZooKeeper, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop's thread may be descheduled right after it sends a request.

    When it resumes, both the response and the watch event have arrived.
    """
    seen = threading.Event()
    on_watch, call = KazooAdapter._on_watch, KazooClient._call

    def noted(link: KazooAdapter, event: Any) -> None:
        on_watch(link, event)
        seen.set()

    monkeypatch.setattr(KazooAdapter, "_on_watch", noted)
    other = KazooClient(hosts=zookeeper.address)
    other.start()

    async def scenario(store: ZooKeeperStore) -> None:
        await store.create("/parent")
        changes: list[Callable[[str], object]] = [
            lambda parent: other.create(f"{parent}/child"),
            lambda parent: other.set(parent, b"1"),
            lambda parent: other.set(parent, b"2"),
        ]
        for read, change in zip((store.children, store.get, store.exists), changes, strict=True):

            def rest(client: KazooClient, request: Any, result: Any, change: Any = change) -> None:
                call(client, request, result)
                if client is not other:
                    deadline = time.monotonic() + 30
                    while not result.ready():
                        assert time.monotonic() < deadline
                        time.sleep(0.001)
                    change(f"{store._chroot}/parent")
                    assert seen.wait(30)

            events: list[WatchEvent] = []
            seen.clear()
            with monkeypatch.context() as patch:
                patch.setattr(KazooClient, "_call", rest)
                await read("/parent", events.append)
            await until(lambda events=events: bool(events))

    in_store(store_settings(zookeeper), scenario)
    other.stop()


def test_concurrent_reads_are_batched(
    zookeeper: ZooKeeper, proxy: Proxies, monkeypatch: pytest.MonkeyPatch
) -> None:
    batch_sizes: list[int] = []
    submit = KazooAdapter.submit

    def counted(link: KazooAdapter, request: Request, done: OnResult) -> None:
        if isinstance(request, Get | GetMany):
            batch_sizes.append(len(request.paths) if isinstance(request, GetMany) else 1)
        submit(link, request, done)

    monkeypatch.setattr(KazooAdapter, "submit", counted)

    async def scenario(store: ZooKeeperStore) -> None:
        stats: dict[int, Stat] = {}
        for number in range(0, 250, 2):
            await store.create(f"/ä{number}", b"" if number % 4 else b"%d" % number)
            stats[number] = await store.set(f"/ä{number}", b"%d" % number if number % 8 else b"")
        reads = [store.get(f"/ä{number}") for number in range(250)]
        written = store.set("/ä0", b"later")
        last = store.get("/ä0")
        for number, outcome in enumerate(await asyncio.gather(*reads, return_exceptions=True)):
            if number % 2:
                assert isinstance(outcome, NoNode)
                assert str(outcome) == f"{store._chroot}/ä{number}"
            else:
                assert outcome == (b"%d" % number if number % 8 else b"", stats[number])
        assert await last == (b"later", await written)
        assert batch_sizes == [100, 100, 50, 1]
        # After a disconnect before the response, the reads are retried and still batched.
        zookeeper.pause()
        reads = [store.get("/ä8") for _ in range(300)]
        await asyncio.sleep(0)
        proxy.cut(ONLY)
        zookeeper.resume()
        assert await asyncio.gather(*reads) == [(b"", stats[8])] * 300
        assert batch_sizes[4:] == [100] * 6

    in_store(store_settings(zookeeper, proxy.ports[ONLY]), scenario)


def test_requests_in_flight_are_retried_after_a_disconnect(
    zookeeper: ZooKeeper, proxy: Proxies
) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        session = store.session_id
        await store.create("/parent")
        for number in range(5):
            writes = [store.create(f"/parent/{number}-{each:03}") for each in range(200)]
            await writes[number * 20]
            proxy.cut(ONLY)
            results = await asyncio.gather(*writes, return_exceptions=True)
            # NodeExists means that a response was lost and the retry found the node.
            assert all(isinstance(r, str | NodeExists) for r in results), results
            assert sum(isinstance(r, NodeExists) for r in results) <= 10
        assert len(await store.children("/parent")) == 1000
        assert store.session_id == session
        assert events.count(SessionEvent.SUSPENDED) == events.count(SessionEvent.CONNECTED) == 5

    in_store(store_settings(zookeeper, proxy.ports[ONLY]), scenario)


def test_watches_survive_a_lost_connection(zookeeper: ZooKeeper, proxy: Proxies) -> None:
    settings = store_settings(zookeeper, proxy.ports[ONLY])
    direct = settings._replace(servers=zookeeper.address)

    async def scenario(store: ZooKeeperStore) -> None:
        other = await ZooKeeperStore.open(direct)
        for path in ("/changed", "/deleted", "/same", "/parent"):
            await store.create(path)
        seen: list[WatchEvent] = []
        for path in ("/changed", "/deleted", "/same"):
            await store.get(path, seen.append)
        await store.exists("/made", seen.append)
        await store.exists("/never", seen.append)
        await store.children("/parent", seen.append)
        await store.children("/same", seen.append)
        proxy.block(ONLY)
        await other.set("/changed", b"1")
        await other.delete("/deleted")
        await other.create("/made")
        await other.create("/parent/child")
        later = store.get("/changed")
        later.add_done_callback(lambda _: seen.append(WatchEvent(EventType.CHANGED, "/read")))
        proxy.unblock(ONLY)
        assert (await later)[0] == b"1"
        await asyncio.sleep(0)
        missed = {
            WatchEvent(EventType.CHANGED, "/changed"),
            WatchEvent(EventType.DELETED, "/deleted"),
            WatchEvent(EventType.CREATED, "/made"),
            WatchEvent(EventType.CHILD, "/parent"),
        }
        assert set(seen[:4]) == missed  # the events precede any later data
        # Watches that did not fire are still set.
        await other.set("/same", b"1")
        await other.create("/never")
        await until(lambda: len(seen) == 7)
        assert set(seen[5:]) == {
            WatchEvent(EventType.CHANGED, "/same"),
            WatchEvent(EventType.CREATED, "/never"),
        }
        await other.close()

    in_store(settings, scenario)


def test_an_expired_session_loses_its_ephemeral_nodes_and_is_replaced(
    zookeeper: ZooKeeper, proxy: Proxies
) -> None:
    settings = store_settings(zookeeper, proxy.ports[ONLY])
    direct = settings._replace(servers=zookeeper.address)

    async def scenario(store: ZooKeeperStore) -> None:
        other = await ZooKeeperStore.open(direct)
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        old = store.session_id
        await store.create("/mine", ephemeral=True)
        own_events: list[WatchEvent] = []
        await store.get("/mine", own_events.append)
        gone = asyncio.Event()
        await other.get("/mine", lambda _: gone.set())
        proxy.block(ONLY)
        waiting = store.get("/mine")
        given_up = store.create("/given-up")
        given_up.cancel()
        await gone.wait()
        proxy.unblock(ONLY)
        with pytest.raises(SessionExpired):
            await waiting
        await until(lambda: events[-1:] == [SessionEvent.CONNECTED])
        assert events == [SessionEvent.SUSPENDED, SessionEvent.EXPIRED, SessionEvent.CONNECTED]
        assert store.session_id != old
        assert await store.exists("/mine") is None
        assert await store.exists("/given-up") is None
        assert not own_events  # watches belong to the session
        stat = await store.create("/mine", ephemeral=True) and await store.exists("/mine")
        assert stat is not None and stat.ephemeral_owner == store.session_id
        await other.close()

    in_store(settings._replace(session_timeout=1.0), scenario)


def test_zookeeper_errors_map_to_store_exceptions(zookeeper: ZooKeeper) -> None:
    async def scenario(store: ZooKeeperStore) -> None:
        await store.create("/a")
        errors: list[tuple[Any, type[StoreError]]] = [
            (store.get("/none"), NoNode),
            (store.create("/a"), NodeExists),
            (store.set("/a", b"", 7), BadVersion),
            (store.create("/none/child"), NoNode),
        ]
        for future, error in errors:
            with pytest.raises(error, match=r"^/"):
                await future
        with pytest.raises(MultiFailed) as caught:
            await store.multi([SetData("/a", b"1"), Create("/a"), Create("/b")])
        assert (caught.value.index, type(caught.value.error)) == (1, NodeExists)
        assert (await store.get("/a"))[0] == b""

    in_store(store_settings(zookeeper), scenario)


def test_only_brokers_may_write_if_zookeeper_acls_are_set(zookeeper: ZooKeeper) -> None:
    settings = store_settings(zookeeper, digest="broker:secret", set_acl=True)
    stranger = settings._replace(digest=None, set_acl=False)

    async def scenario(store: ZooKeeperStore) -> None:
        for path in ("/config", "/config/users", "/config/topics", "/consumers"):
            await store.create(path)
        await store.create("/config/users/alice", b"password")
        for path in ("/kavka", "/kavka/brokers", "/kavka/management"):
            await store.create(path)
        await store.multi([Create("/kavka/management/channels")])
        await store.create("/kavka/management/channels/mail", b"secret")
        assert (await store.get("/kavka/management/channels/mail"))[0] == b"secret"
        other = await ZooKeeperStore.open(stranger)
        assert await other.children("/config/topics") == []
        assert await other.children("/kavka/brokers") == []
        one, both = await asyncio.gather(
            other.get("/config/topics"), other.get("/config/users/alice"), return_exceptions=True
        )
        assert not isinstance(one, BaseException)
        assert "does not allow" in str(both)  # only this read of the batch fails
        rejected = [
            other.set("/config/topics", b""),
            other.create("/config/topics/t"),
            other.get("/config/users/alice"),
            other.children("/config/users"),
            other.children("/kavka/management"),
            other.children("/kavka/management/channels"),
            other.get("/kavka/management/channels/mail"),
        ]
        for each in rejected:
            with pytest.raises(StoreError, match="does not allow"):
                await each
        await other.create("/consumers/old")
        await other.close()

    in_store(settings, scenario)
    with pytest.raises(StoreError, match=r"zookeeper\.digest"):
        in_store(store_settings(zookeeper, set_acl=True), scenario)


def test_a_broker_connects_to_zookeeper_with_tls(tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    generate(certs)
    store = values(certs / "server.tls.properties")
    secure_port = free_port()
    server = ZooKeeper(
        tmp_path / "zookeeper",
        f"secureClientPort={secure_port}\n"
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n"
        f"ssl.keyStore.location={store['ssl.keystore.location']}\n"
        f"ssl.keyStore.password={store['ssl.keystore.password']}\n"
        f"ssl.trustStore.location={store['ssl.truststore.location']}\n"
        f"ssl.trustStore.password={store['ssl.truststore.password']}\n",
    ).start()
    tls = {
        "zookeeper.connect": f"localhost:{secure_port}/secure",
        "zookeeper.ssl.client.enable": "true",
        "zookeeper.ssl.truststore.location": store["ssl.truststore.location"],
        "zookeeper.ssl.truststore.password": store["ssl.truststore.password"],
    }
    mutual = {
        "zookeeper.connection.timeout.ms": "30000",  # a JVM's first handshake takes seconds
        "zookeeper.ssl.keystore.location": store["ssl.keystore.location"],
        "zookeeper.ssl.keystore.password": store["ssl.keystore.password"],
    }

    async def scenario(store: ZooKeeperStore) -> None:
        path = await store.create("/a", b"1" * 100_000)
        assert (await store.get(path))[0] == b"1" * 100_000

    try:
        in_store(zookeeper_settings(BrokerConfig({**tls, **mutual})), scenario)
        with pytest.raises(StoreUnavailable):  # the server requires a client certificate
            impatient = {**tls, "zookeeper.connection.timeout.ms": "1000"}
            in_store(zookeeper_settings(BrokerConfig(impatient)), scenario)
    finally:
        server.stop()


@pytest.mark.parametrize(
    ("text", "parsed"),
    [
        ("a:1", ("a:1", "")),
        ("a:1,b:2", ("a:1,b:2", "")),
        ("a:1,b:2/kafka", ("a:1,b:2", "/kafka")),
        ("a:1/x/y/", ("a:1", "/x/y")),
        ("a:1/", ("a:1", "")),
    ],
)
def test_a_connect_string_has_servers_and_a_path(text: str, parsed: tuple[str, str]) -> None:
    assert parse_connect(text) == parsed
