"""Change notifications that are deleted before a broker has read them."""

import asyncio
import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest

from kavka.broker.security.acl import nodes
from kavka.broker.security.acl.store import AclStore
from kavka.replication import znodes
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.membership.registration import prepare_store
from kavka.replication.store import notifications
from kavka.replication.store.base import Create, Delete, MetadataStore, SetData, StoreUnavailable
from kavka.replication.store.in_memory import SharedTree
from kavka.runtime.clock import ManualClock
from tests.support.acl_store_scenarios import ALICE_READS, ORDERS
from tests.support.work import calls_on_loop


@asynccontextmanager
async def new_store() -> AsyncIterator[MetadataStore]:
    tree = SharedTree()
    store = await tree.open(ManualClock())
    try:
        await prepare_store(store)
        yield store
    finally:
        await store.close()
        tree.close()


def purged(parent: str, number: int) -> tuple[Create, Delete]:
    return Create(f"{parent}/n", b"", sequence=True), Delete(f"{parent}/n{number:010d}")


@pytest.mark.parametrize("invalid", [None, "/kafka-acl/Unknown", "/kafka-acl/Topic/broken"])
def test_a_revocation_applies_without_its_notification(invalid: str | None) -> None:
    async def scenario() -> None:
        async with new_store() as store:
            acls = AclStore(store, ManualClock(), random.Random(1))
            await acls.start()
            await acls.add(ORDERS, [ALICE_READS])
            await acls.settled()
            if invalid:
                await store.create(invalid, b"{")
            revoke = Delete(nodes.pattern_path(ORDERS))
            await store.multi([revoke, *purged(nodes.LITERAL_CHANGES, 1)])
            await store.exists("/")
            await acls.settled()
            assert not acls.table.entries(ORDERS)

    asyncio.run(scenario())


def test_only_changed_overrides_are_applied_after_a_gap() -> None:
    async def scenario() -> None:
        async with new_store() as store:
            overrides = OverrideStore(store, ManualClock())
            for user in ("ann", "bob", "eve"):
                await overrides.alter("users", user, {"a": "1"})
            await overrides.start()
            changes: dict[str, Mapping[str, str]] = {}
            overrides.subscribe("users", changes.__setitem__)
            change = SetData("/config/users/ann", znodes.encode_config({"a": "2"}))
            delete = Delete("/config/users/eve")
            await store.multi([change, delete, *purged(znodes.CONFIG_CHANGES, 3)])
            await overrides.resume()
            await overrides.stop()
            assert changes == {"ann": {"a": "2"}, "eve": {}}

    asyncio.run(scenario())


def test_a_fast_clock_purges_only_the_excess(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "KEPT_MAX", 3, raising=False)

    async def scenario() -> None:
        async with new_store() as store:
            overrides = OverrideStore(store, ManualClock(wall_ms=2_000_000_000_000))
            await overrides.start()
            for number in range(5):
                await overrides.alter("users", "ann", {"a": str(number)})
                await overrides.resume()
            await overrides.stop()
            left = await store.children(znodes.CONFIG_CHANGES)
            assert sorted(name[-1] for name in left) == ["2", "3", "4"]

    asyncio.run(scenario())


def test_a_failed_reload_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "RETRY_SECONDS", 0)
    calls = []

    async def handle(path: str, data: bytes) -> None:
        calls.append("handle")

    async def reload() -> None:
        calls.append("reload")
        if len(calls) == 1:
            raise StoreUnavailable("down")

    async def scenario() -> None:
        async with new_store() as store:
            await store.create("/c")
            listener = notifications.ChangeNotificationListener(
                store, ManualClock(), "/c", "n", handle, reload
            )
            await listener.start()
            for gap in (purged("/c", 0), ()):
                await store.multi([*gap, listener.notification(b"")])
                await store.exists("/")
                await listener.settled()
            assert calls == ["reload", "reload", "handle"]

    asyncio.run(scenario())


def test_a_change_does_not_parse_the_earlier_notifications() -> None:
    async def scenario() -> None:
        async with new_store() as store:
            overrides = OverrideStore(store, ManualClock())
            earlier = Create(f"{znodes.CONFIG_CHANGES}/config_change_", b"", sequence=True)
            await store.multi([earlier] * 1_000)
            await overrides.start()
            assert (await calls_on_loop(overrides.resume())).total < 1_000
            await overrides.stop()

    asyncio.run(scenario())


def test_many_users_and_acls_are_read_in_batches() -> None:
    async def scenario() -> None:
        async with new_store() as store:
            acls = AclStore(store, ManualClock(), random.Random(1))
            await acls.start()
            for parent in ("/config/users", "/kafka-acl/Topic"):
                await store.multi([Create(f"{parent}/{n}", b"") for n in range(1_500)])
            for work in (OverrideStore(store, ManualClock()).read_all("users"), acls._reload()):
                calls = await calls_on_loop(work)
                assert calls.longest < calls.total / 6
            await acls.stop()

    asyncio.run(scenario())


def test_a_change_during_the_first_load_is_not_overwritten(monkeypatch) -> None:
    async def scenario() -> None:
        async with new_store() as store:
            other = OverrideStore(store, ManualClock())
            await other.alter("users", "alice", {"SCRAM-SHA-256": "revoked"})
            starting = OverrideStore(store, ManualClock())

            async def read_then_revoke(kind):
                found = await other.read_all(kind)
                if kind == "users":
                    await other.alter("users", "alice", {})
                    for _ in range(100):  # the further batches of a long load
                        await other.read("users", "bob")
                return found

            monkeypatch.setattr(starting, "read_all", read_then_revoke)
            await starting.start()
            await starting.resume()
            assert starting.cached("users") == {}
            await starting.stop()

    asyncio.run(scenario())


@pytest.mark.parametrize("has_gap", [False, True])
def test_many_notifications_are_listed_only_after_a_gap(monkeypatch, has_gap: bool) -> None:
    monkeypatch.setattr(notifications, "CHECK_SECONDS", 0.01 if has_gap else 600, raising=False)

    async def scenario() -> None:
        async with new_store() as store:
            writer = OverrideStore(store, ManualClock())
            for _ in range(150):
                await writer.alter("users", "ann", {})
            reader = OverrideStore(store, ManualClock())
            await reader.start()
            changed: asyncio.Queue[str] = asyncio.Queue()
            reader.subscribe("users", lambda name, _: changed.put_nowait(name))
            listed, children = [], store.children
            store.children = lambda path, *watch: listed.append(path) or children(path, *watch)
            for user in ("bob", "eve", "joe"):
                await writer.alter("users", user, {"a": "1"})
                assert await asyncio.wait_for(changed.get(), 10) == user
                if has_gap:  # this child takes the number whose name is watched
                    await store.create(f"{znodes.CONFIG_CHANGES}/made-by-{user}")
            await reader.stop()
            assert (znodes.CONFIG_CHANGES in listed) == has_gap

    asyncio.run(scenario())
