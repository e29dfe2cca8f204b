"""Config overrides, producer ids and broker registration in the metadata store."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication import znodes
from kavka.replication.controller.override_store import ConcurrentChange, OverrideStore
from kavka.replication.controller.producer_ids import ProducerIds
from kavka.replication.membership.registration import (
    RegistrationError,
    cluster_id,
    generated_broker_id,
    prepare_store,
    register,
)
from kavka.replication.store.base import NodeExists, NoNode
from kavka.replication.store.local import LocalStore
from kavka.replication.store.notifications import KEPT_MS
from tests.unit.replication.harness import Harness, registration, run

Changes = list[tuple[str, dict[str, str]]]


def listen(configs: OverrideStore, kind: znodes.EntityType) -> Changes:
    changes: Changes = []

    def subscriber(name: str, overrides: Mapping[str, str]) -> None:
        changes.append((name, dict(overrides)))

    configs.subscribe(kind, subscriber)
    return changes


async def until_read(harness: Harness) -> None:
    """Wait until pending change notifications have been processed."""
    await harness.store.exists("/")
    if harness.override_store._processing is not None:
        await harness.override_store._processing


def test_alter_writes_the_overrides_and_notifies_subscribers(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        changes = listen(harness.override_store, "topics")
        await harness.override_store.alter("topics", "t", {"retention.ms": "5"})
        assert changes == [("t", {"retention.ms": "5"})]
        assert harness.override_store.topic_overrides("t") == {"retention.ms": "5"}
        assert await harness.override_store.read("topics", "t") == {"retention.ms": "5"}
        (change,) = await harness.store.children(znodes.CONFIG_CHANGES)
        data, _ = await harness.store.get(f"{znodes.CONFIG_CHANGES}/{change}")
        assert data == b'{"version":2,"entity_path":"topics/t"}'
        await until_read(harness)
        assert len(changes) == 1  # its own notification is ignored
        await harness.override_store.alter("topics", "t", {})
        assert changes[1:] == [("t", {})]

    run(harness, scenario)


def test_changes_by_other_brokers_reach_subscribers(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        topics = listen(harness.override_store, "topics")
        brokers = listen(harness.override_store, "brokers")
        await harness.store.create("/config/changes/made-by-hand")
        await until_read(harness)  # it takes a sequence number, which causes a reload
        for path, entity in (("topics", "t"), ("brokers", "<default>"), ("brokers", "1")):
            await harness.store.create(
                f"/config/{path}/{entity}", znodes.encode_config({"k": entity})
            )
        for body in (
            b'{"version":1,"entity_type":"topics","entity_name":"t"}',
            b'{"version":2,"entity_path":"brokers/<default>"}',
            b"garbage",
            b'{"version":2,"entity_path":"planets/mars"}',
            b'{"version":2,"entity_path":"brokers/1"}',
        ):
            await harness.store.create("/config/changes/config_change_", body, sequence=True)
        await until_read(harness)
        await until_read(harness)
        assert topics == [("t", {"k": "t"})]
        assert brokers == [("<default>", {"k": "<default>"}), ("1", {"k": "1"})]

    run(harness, scenario)


def test_start_passes_existing_overrides_to_subscribers(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def first() -> None:
        await harness.override_store.alter("topics", "t", {"a": "1"})
        await harness.override_store.alter("brokers", "1", {"b": "2"})
        await harness.store.create("/config/changes/made-by-hand")

    async def second() -> None:
        assert harness.override_store.topic_overrides("t") == {"a": "1"}
        other = OverrideStore(harness.store, harness.clock)
        changes = listen(other, "brokers")
        await other.start()
        assert changes == [("1", {"b": "2"})]
        await other.stop()

    run(harness, first)
    run(harness, second)


def test_user_and_client_overrides_are_stored_under_the_user(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        changes = listen(harness.override_store, "users")
        await harness.override_store.alter("users", "ann/clients/app", {"a": "1"})
        await harness.override_store.alter("users", "ann/clients/<default>", {"a": "2"})
        await harness.override_store.alter("users", "<default>/clients/app", {"a": "3"})
        await harness.override_store.alter("users", "<default>", {"a": "4"})
        assert changes[0] == ("ann/clients/app", {"a": "1"})
        data, _ = await harness.store.get("/config/users/ann")
        assert data == b""  # created as a parent, as Kafka does
        notifications = await harness.store.children(znodes.CONFIG_CHANGES)
        data, _ = await harness.store.get(f"{znodes.CONFIG_CHANGES}/{min(notifications)}")
        assert data == b'{"version":2,"entity_path":"users/ann/clients/app"}'
        expected = {
            "ann": {},
            "ann/clients/app": {"a": "1"},
            "ann/clients/<default>": {"a": "2"},
            "<default>/clients/app": {"a": "3"},
            "<default>": {"a": "4"},
        }
        assert await harness.override_store.read_all("users") == expected
        other = OverrideStore(harness.store, harness.clock)
        loaded = listen(other, "users")
        await other.start()
        assert dict(loaded) == expected
        await other.stop()

    run(harness, scenario)


def test_concurrent_updates_lose_no_changes(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        changes = listen(harness.override_store, "users")

        def setter(key: str) -> Callable[[dict[str, str]], None]:
            return lambda overrides: overrides.update({key: "1"})

        await asyncio.gather(
            *(harness.override_store.update("users", "ann", setter(key)) for key in "abc"),
            *(harness.override_store.update("users", "ann/clients/x", setter(key)) for key in "de"),
        )
        assert await harness.override_store.read("users", "ann") == dict.fromkeys("abc", "1")
        assert await harness.override_store.read("users", "ann/clients/x") == dict.fromkeys(
            "de", "1"
        )
        assert ("ann", dict.fromkeys("abc", "1")) in changes

        def reject(overrides: dict[str, str]) -> None:
            raise KafkaError(ErrorCode.INVALID_REQUEST)

        with pytest.raises(KafkaError):
            await harness.override_store.update("users", "ann", reject)
        assert await harness.override_store.read("users", "ann") == dict.fromkeys("abc", "1")

    run(harness, scenario)


def test_old_notifications_are_deleted(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.override_store.alter("topics", "t", {"a": "1"})
        await until_read(harness)
        harness.clock.advance(KEPT_MS / 1000 + 1)
        await harness.override_store.alter("topics", "t", {"a": "2"})
        await until_read(harness)
        assert len(await harness.store.children(znodes.CONFIG_CHANGES)) == 1

    run(harness, scenario)


def test_load_topics_reads_the_overrides_of_new_topics(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.create("/config/topics/t", znodes.encode_config({"a": "1"}))
        await harness.store.create("/config/topics/broken", b"{")
        assert harness.override_store.topic_overrides("t") == {}
        await harness.override_store.load_topics(dict.fromkeys(["t", "u", "broken"], b"i" * 16))
        assert harness.override_store.topic_overrides("t") == {"a": "1"}
        assert harness.override_store.topic_overrides("broken") == {}

    run(harness, scenario)


def test_producer_ids_are_never_reused(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        other = ProducerIds(harness.store, 2)
        first = await asyncio.gather(*(harness.producer_ids.next() for _ in range(5)))
        second = await asyncio.gather(*(other.next() for _ in range(5)))
        assert sorted(first) == [0, 1, 2, 3, 4]
        assert sorted(second) == [1000, 1001, 1002, 1003, 1004]
        rest = [await harness.producer_ids.next() for _ in range(996)]
        assert rest[-2:] == [999, 2000]
        data, _ = await harness.store.get(znodes.PRODUCER_ID_BLOCK)
        assert data == (b'{"version":1,"broker":1,"block_start":"2000","block_end":"2999"}')

    run(harness, scenario)


def test_producer_ids_start_above_those_in_imported_logs(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        brought = ProducerIds(harness.store, 2, lambda: 4711)
        assert await brought.next() == 4712
        # A log with the largest possible id must not exhaust the id space.
        spoiled = ProducerIds(harness.store, 2, lambda: 2**63 - 1)
        assert await spoiled.next() == 5712

    run(harness, scenario)


def test_producer_id_allocation_fails_without_the_store(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.close()
        with pytest.raises(KafkaError) as caught:
            await harness.producer_ids.next()
        assert caught.value.code is ErrorCode.COORDINATOR_NOT_AVAILABLE

    run(harness, scenario)


def test_startup_creates_paths_a_cluster_id_and_a_registration(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        store: LocalStore = harness.store
        for path in znodes.PERSISTENT_PATHS:
            assert await store.exists(path) is not None
        await prepare_store(store)  # idempotent
        one = await cluster_id(store, Random(5))
        assert one == await cluster_id(store, Random(6))
        assert len(one) == 22
        stat = await store.exists("/brokers/ids/1")
        assert stat is not None
        assert stat.czxid == harness.epoch
        assert stat.ephemeral_owner == store.session_id
        # The session's own earlier registration is replaced, with a new broker epoch.
        assert await register(store, 1, registration(1), 0) > harness.epoch
        assert await generated_broker_id(store, 1000) == 1001
        assert await generated_broker_id(store, 1000) == 1002

    run(harness, scenario)


def test_a_duplicate_broker_id_or_address_is_rejected(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        store: LocalStore = harness.store
        with pytest.raises(RegistrationError, match="broker 1 is advertised at host1:9092"):
            await register(store, 2, registration(1), 0)
        await store.create("/brokers/ids/3")  # not owned by this session
        with pytest.raises(RegistrationError, match=r"broker\.id=3 is in use"):
            await register(store, 3, registration(3), 0)
        with pytest.raises(NodeExists):
            await store.create("/brokers/ids/3")

    run(harness, scenario)


def test_only_another_change_of_the_entity_is_a_conflict(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        overrides = harness.override_store
        for value in "12":  # without the entity's znode, then with it
            _, version = await overrides.read_versioned("topics", "t")
            await overrides.alter("topics", "t", {"retention.ms": value}, version)
            with pytest.raises(ConcurrentChange):
                await overrides.alter("topics", "t", {}, version)
        await until_read(harness)
        for child in await harness.store.children(znodes.CONFIG_CHANGES):
            await harness.store.delete(f"{znodes.CONFIG_CHANGES}/{child}")
        await overrides.stop()
        await harness.store.delete(znodes.CONFIG_CHANGES)
        stored, version = await overrides.read_versioned("topics", "t")
        assert stored == {"retention.ms": "2"}
        with pytest.raises(NoNode):  # a caller would retry a conflict forever
            await overrides.alter("topics", "t", {}, version)

    run(harness, scenario)
