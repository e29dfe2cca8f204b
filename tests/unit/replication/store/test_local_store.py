"""The SQLite store and its watches, checked against a model of ZooKeeper's semantics."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from kavka.replication.store.base import (
    BadVersion,
    Check,
    Create,
    EventType,
    MultiFailed,
    SessionEvent,
    SessionExpired,
    SetData,
    StoreUnavailable,
    WatchEvent,
)
from kavka.replication.store.local import LocalStore
from tests.support.scale import scaled
from tests.support.store_model import (
    CLOCK,
    StoreMachine,
    as_coroutine,
)

StoreMachine.TestCase.settings = settings(
    max_examples=scaled(30),
    stateful_step_count=20,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
TestStoreAgainstModel = StoreMachine.TestCase


def in_store(tmp_path: Path, scenario: Callable[[LocalStore], Coroutine[Any, Any, None]]) -> None:
    async def run() -> None:
        store = await LocalStore.open(str(tmp_path / "metadata.db"), CLOCK)
        try:
            await scenario(store)
        finally:
            await store.close()

    asyncio.run(run())


def test_a_watch_fires_once(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        seen: list[WatchEvent] = []
        await store.create("/a")
        await store.get("/a", seen.append)
        await store.set("/a", b"1")
        await store.set("/a", b"2")
        assert seen == [WatchEvent(EventType.CHANGED, "/a")]

    in_store(tmp_path, scenario)


def test_the_same_watch_set_twice_fires_once(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        seen: list[WatchEvent] = []

        def watch(event: WatchEvent) -> None:
            seen.append(event)

        await store.create("/a")
        await store.get("/a", watch)
        await store.exists("/a", watch)
        await store.children("/a", watch)
        await store.delete("/a")
        assert seen == [WatchEvent(EventType.DELETED, "/a")]

    in_store(tmp_path, scenario)


def test_a_watch_event_is_delivered_before_later_data(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        order: list[str] = []
        await store.create("/a", b"old")
        await store.get("/a", lambda _: order.append("event"))
        write = store.set("/a", b"new")
        read = store.get("/a")
        read.add_done_callback(lambda _: order.append("read"))
        write.add_done_callback(lambda _: order.append("write"))
        await read
        await asyncio.sleep(0)
        assert order == ["event", "write", "read"]

    in_store(tmp_path, scenario)


def test_a_failing_watch_does_not_break_the_store(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(store: LocalStore) -> None:
        def watch(event: WatchEvent) -> None:
            raise RuntimeError("broken watch")

        await store.create("/a")
        await store.get("/a", watch)
        await store.set("/a", b"1")
        assert (await store.get("/a"))[0] == b"1"

    in_store(tmp_path, scenario)
    assert "A watch failed" in caplog.text


def test_a_failed_multi_writes_nothing_and_fires_no_watch(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        seen: list[WatchEvent] = []
        await store.create("/a", b"1")
        await store.get("/a", seen.append)
        await store.exists("/b", seen.append)
        with pytest.raises(MultiFailed) as caught:
            await store.multi([SetData("/a", b"2"), Create("/b"), Check("/a", 7)])
        assert caught.value.index == 2
        assert isinstance(caught.value.error, BadVersion)
        assert (await store.get("/a"))[0] == b"1"
        assert await store.exists("/b") is None
        assert seen == []

    in_store(tmp_path, scenario)


def test_zxids_grow_over_restarts(tmp_path: Path) -> None:
    zxids: list[int] = []

    async def scenario(store: LocalStore) -> None:
        path = await store.create("/n", ephemeral=True)
        stat = await store.exists(path)
        assert stat is not None
        zxids.append(stat.czxid)

    in_store(tmp_path, scenario)
    in_store(tmp_path, scenario)
    assert zxids[0] < zxids[1]


def test_opening_a_store_that_is_in_use_fails(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        with pytest.raises(StoreUnavailable, match="in use by another broker"):
            await LocalStore.open(str(tmp_path / "metadata.db"), CLOCK)

    in_store(tmp_path, scenario)


def test_a_corrupt_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "metadata.db").write_bytes(b"no database at all" * 100)
    with pytest.raises(StoreUnavailable, match=r"metadata\.db"):
        in_store(tmp_path, lambda store: as_coroutine(store.children("/")))


def test_operations_on_a_closed_store_fail(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        await store.close()
        with pytest.raises(SessionExpired):
            await store.get("/")

    in_store(tmp_path, scenario)


def test_a_failed_write_fails_its_batch_but_not_the_store(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        seen: list[WatchEvent] = []
        await store.create("/a")
        await store.get("/a", seen.append)

        def disk_full(tree: Any) -> None:
            raise StoreUnavailable("disk full")

        # Queued together while the thread is busy, so that they are one transaction.
        held = store._submit(lambda tree: release.wait())
        written = store.set("/a", b"1")
        failed: asyncio.Future[None] = store._submit(disk_full)
        release.set()
        results = await asyncio.gather(held, written, failed, return_exceptions=True)
        assert [type(result) for result in results][1:] == [StoreUnavailable] * 2
        assert seen == [WatchEvent(EventType.CHANGED, "/a")]  # the watcher must reread
        assert (await store.get("/a"))[0] == b""
        await store.set("/a", b"2")

    release = threading.Event()
    in_store(tmp_path, scenario)


def test_invalid_paths_are_rejected(tmp_path: Path) -> None:
    async def scenario(store: LocalStore) -> None:
        for path in ("a", "/a/", "//a", "/a//b", ""):
            with pytest.raises(ValueError, match="path of a node"):
                await store.create(path)

    in_store(tmp_path, scenario)


def test_a_bug_in_the_thread_expires_the_session_and_fails_pending_calls(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(store: LocalStore) -> None:
        events: list[SessionEvent] = []
        store.on_session_event(events.append)
        await store.create("/kept")
        broken = store._submit(lambda tree: 1 // 0)
        behind = store.create("/lost")
        for future in (broken, behind):
            with pytest.raises(SessionExpired):
                await future
        assert events == [SessionEvent.EXPIRED]
        with pytest.raises(SessionExpired):
            await store.get("/kept")

    async def afterwards(store: LocalStore) -> None:
        assert await store.children("/") == ["kept"]

    in_store(tmp_path, scenario)
    assert "The metadata store has failed" in caplog.text
    in_store(tmp_path, afterwards)
