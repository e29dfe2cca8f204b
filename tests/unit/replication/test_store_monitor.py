"""Reads that fall back to cached data while ZooKeeper is not responding."""

import asyncio

import pytest

from kavka.replication import znodes
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.membership.registration import prepare_store
from kavka.replication.store.base import SessionEvent, StoreError, StoreUnavailable
from kavka.replication.store.in_memory import SharedTree
from kavka.replication.store.mirror import StoreMirror
from kavka.replication.store.monitor import StoreMonitor
from kavka.runtime.clock import SystemClock
from tests.support.broker_process import until


def test_only_the_first_read_waits_for_a_frozen_server() -> None:
    async def run() -> None:
        store = await SharedTree().open(SystemClock())
        monitor, thawed, sent = StoreMonitor(store, read_seconds=0.01), asyncio.Event(), []

        async def fresh() -> str:
            sent.append("read")
            await thawed.wait()
            return "fresh"

        assert [await monitor.read(fresh, lambda: "cached") for _ in range(3)] == ["cached"] * 3
        assert sent == ["read"] and monitor.is_connected and not monitor.is_responding
        thawed.set()
        await until(lambda: monitor.is_responding)
        assert await monitor.read(fresh, lambda: "cached") == "fresh"
        await store.close()

    asyncio.run(run())


def test_overrides_of_every_type_are_described_from_the_cache() -> None:
    async def run() -> None:
        store = await SharedTree().open(SystemClock())
        await prepare_store(store)
        await OverrideStore(store, SystemClock()).alter("users", "alice", {"a": "1"})
        monitor = StoreMonitor(store)
        overrides = OverrideStore(store, SystemClock(), monitor)
        await overrides.start()
        await overrides.load_topics({"plain": b"i" * 16})
        await overrides.alter("clients", "app", {"b": "2"})
        await overrides.alter("clients", "removed", {"b": "2"})
        await overrides.alter("clients", "removed", {})
        await overrides.stop()
        await store.close()
        monitor._on_session(SessionEvent.SUSPENDED)
        assert await overrides.describe("users", "alice") == {"a": "1"}
        assert await overrides.describe("topics", "plain") == {}
        assert await overrides.describe_all("clients") == {"app": {"b": "2"}}

    asyncio.run(run())


def test_a_topic_that_is_not_cached_is_never_described_as_having_no_overrides() -> None:
    async def run() -> None:
        store = await SharedTree().open(SystemClock())
        await prepare_store(store)
        monitor = StoreMonitor(store, read_seconds=0)
        overrides = OverrideStore(store, SystemClock(), monitor)
        await overrides.start()
        # The creation of a topic sends no change notification.
        body = znodes.dump_body({"version": 1, "config": {"retention.ms": "-1"}})
        await store.create("/config/topics/elsewhere", body)
        thawed = asyncio.Event()
        await monitor.read(thawed.wait, lambda: False)
        assert monitor.is_connected and not monitor.is_responding
        assert await overrides.describe("topics", "elsewhere") == {"retention.ms": "-1"}
        monitor._on_session(SessionEvent.SUSPENDED)
        with pytest.raises(StoreUnavailable):
            await overrides.describe("topics", "elsewhere")
        thawed.set()
        await overrides.stop()
        await store.close()

    asyncio.run(run())


def test_a_mirror_catches_up_after_a_failed_read(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        store = await SharedTree().open(SystemClock())
        for path in ("/data", "/data/logins", "/data/logins/a"):
            await store.create(path, b"1")
        mirror = StoreMirror(store, "/data")
        await until(lambda: mirror.folders)
        failed = asyncio.Event()

        def fail(*_):
            failed.set()
            raise StoreError("not allowed")

        with monkeypatch.context() as patch:
            patch.setattr(type(store), "get", fail)
            await store.set("/data/logins/a", b"2")
            await failed.wait()
        await store.create("/data/logins/b", b"1")
        await until(lambda: "b" in mirror.folders["logins"])
        assert mirror.folders["logins"]["a"][0] == b"2"
        await store.close()

    asyncio.run(run())


def test_a_mirror_follows_the_changes_of_another_session() -> None:
    async def run() -> None:
        tree = SharedTree()
        own, other = await tree.open(SystemClock()), await tree.open(SystemClock())
        mirror = StoreMirror(own, "/data")

        def copy() -> dict[str, bytes]:
            return {name: node[0] for name, node in mirror.folders.get("logins", {}).items()}

        await until(lambda: mirror.folders == {})
        for path in ("/data", "/data/logins", "/data/logins/a", "/data/logins/b"):
            await other.create(path, b"1")
        await until(lambda: copy() == {"a": b"1", "b": b"1"})
        await other.set("/data/logins/a", b"2")
        await other.delete("/data/logins/b")
        await until(lambda: copy() == {"a": b"2"})
        tree.expire(own)
        await other.set("/data/logins/a", b"3")
        await until(lambda: copy() == {"a": b"3"})
        await own.close()
        await other.close()

    asyncio.run(run())


@pytest.mark.parametrize("steps", range(8))
def test_a_mirror_loads_again_if_its_session_expires_during_a_load(steps: int) -> None:
    async def run() -> None:
        tree = SharedTree()
        store = await tree.open(SystemClock())
        for path in ("/data", "/data/logins"):
            await store.create(path)
        mirror = StoreMirror(store, "/data")
        for _ in range(steps):
            await asyncio.sleep(0)
        tree.expire(store)
        for _ in range(100):  # the in-memory store needs only iterations of the event loop
            await asyncio.sleep(0)
        assert mirror.folders == {"logins": {}}
        await store.close()

    asyncio.run(run())
