"""A broker's registration is updated when its listeners change."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kavka.broker.network import listener_registration
from kavka.broker.network.listener_registration import ListenerRegistration, PeerAddresses
from kavka.config.listeners import Endpoint
from kavka.config.option import ConfigError
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataBroker,
    UpdateMetadataEndpoint,
    UpdateMetadataRequest,
)
from kavka.replication import znodes
from kavka.replication.metadata import MetadataCache
from kavka.replication.store.base import StoreUnavailable
from tests.unit.replication.harness import NODE, Harness, run

HERE = Endpoint("PLAINTEXT", "PLAINTEXT", "127.0.0.1", 9092)
THERE = HERE._replace(port=9999)
PUBLIC = Endpoint("PUBLIC", "PLAINTEXT", "127.0.0.1", 9094)


class FakeNetwork:
    """A network whose addresses a test sets directly."""

    def __init__(self) -> None:
        self.on_addresses: Any = None
        self.admission = SimpleNamespace(is_broker=None)
        self.endpoints = [HERE]
        self.abandoned = 0

    def bound(self) -> list[Endpoint]:
        return self.endpoints

    def advertised(self) -> list[Endpoint]:
        return self.endpoints

    def rebind(self, changed: Any, *, validate_only: bool) -> "FakeNetwork":
        return self

    def advertised_after(self, rebinding: object, changed: Any) -> list[Endpoint]:
        found: list[Endpoint] = changed.listeners
        return found

    def abandon(self) -> None:
        self.abandoned += 1

    def listen_at(self, *endpoints: Endpoint) -> None:
        self.endpoints = list(endpoints)
        self.on_addresses()


class FakeTls:
    async def prepare(self, changed: object, opened: object, named: object) -> None:
        pass

    def reload(self, named: object) -> None:
        pass


class Broker:
    """A broker in a harness, with its ``ListenerRegistration``."""

    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.network = FakeNetwork()
        self.control = ListenerRegistration(
            self.network,
            harness.config,
            FakeTls(),
            harness.store,
            NODE,
            harness.clock,
            asyncio.get_running_loop(),
        )

    def advertised(self, listener: str) -> tuple[str, int] | None:
        endpoint = self.harness.metadata.brokers[NODE].endpoint(listener)
        return None if endpoint is None else (endpoint.host, endpoint.port)


def test_new_addresses_reach_the_cluster_metadata(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        broker = Broker(harness)
        broker.control.registration()
        epoch = (await harness.store.get(znodes.broker_path(NODE)))[1].czxid
        broker.network.listen_at(THERE, PUBLIC)
        assert broker.control.endpoints == {
            "PLAINTEXT": ("127.0.0.1", 9999),
            "PUBLIC": ("127.0.0.1", 9094),
        }
        await broker.control.settled()
        assert (await harness.store.get(znodes.broker_path(NODE)))[1].czxid == epoch
        assert await harness.metadata.wait_until(
            lambda: broker.advertised("PUBLIC") is not None, 10
        )
        assert broker.advertised("PLAINTEXT") == ("127.0.0.1", 9999)
        broker.network.listen_at(THERE)
        assert await harness.metadata.wait_until(lambda: broker.advertised("PUBLIC") is None, 10)

    run(harness, scenario)


def test_nothing_is_written_before_the_first_registration(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        broker = Broker(harness)
        before = await harness.store.get(znodes.broker_path(NODE))
        broker.network.listen_at(PUBLIC)
        await broker.control.settled()
        assert await harness.store.get(znodes.broker_path(NODE)) == before
        assert broker.control.registration().endpoints == (PUBLIC,)

    run(harness, scenario)


def test_a_failed_write_is_retried_with_the_latest_addresses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener_registration, "_RETRY_SECONDS", 0)
    harness = Harness(tmp_path)

    async def scenario() -> None:
        broker = Broker(harness)
        broker.control.registration()
        failures = 2
        real = harness.store.set

        async def failing(path: str, data: bytes, version: int = -1) -> Any:
            nonlocal failures
            if failures:
                failures -= 1
                broker.network.listen_at(THERE)  # the address changes during the write
                raise StoreUnavailable("not now")
            return await real(path, data, version)

        monkeypatch.setattr(harness.store, "set", failing)
        broker.network.listen_at(PUBLIC)
        await broker.control.settled()
        path = znodes.broker_path(NODE)
        data, _ = await harness.store.get(path)
        assert znodes.decode_registration(path, data).endpoints == (THERE,)

    run(harness, scenario)


def test_without_a_registration_nothing_is_written(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        broker = Broker(harness)
        broker.control.registration()
        await harness.store.delete(znodes.broker_path(NODE))
        broker.network.listen_at(PUBLIC)
        await broker.control.settled()
        assert await harness.store.exists(znodes.broker_path(NODE)) is None

    run(harness, scenario)


def test_the_address_of_another_broker_is_rejected(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        other = harness.metadata.brokers[2].endpoints[0]
        broker = Broker(harness)
        same = harness.config.with_dynamic({}, {})
        assert await broker.control.prepare(same, validate_only=False) is None
        free = harness.config.with_dynamic({}, {"listeners": "PLAINTEXT://127.0.0.1:9999"})
        assert await broker.control.prepare(free, validate_only=False) is not None
        taken = f"PLAINTEXT://{other.host}:{other.port}"
        changed = harness.config.with_dynamic({}, {"listeners": taken})
        with pytest.raises(ConfigError, match="broker 2 is advertised at"):
            await broker.control.prepare(changed, validate_only=False)
        assert broker.network.abandoned == 1

    run(harness, scenario, 2)


def test_peer_addresses_follow_the_live_brokers() -> None:
    async def scenario() -> None:
        metadata = MetadataCache("cluster")
        hosts = {1: "10.0.0.1", 2: "10.0.0.2", 3: "localhost"}

        def update() -> None:
            metadata.update(
                UpdateMetadataRequest(
                    live_brokers=[
                        UpdateMetadataBroker(
                            id=broker,
                            endpoints=[UpdateMetadataEndpoint(listener="A", host=host, port=1)],
                        )
                        for broker, host in hosts.items()
                    ]
                )
            )

        update()
        peers = PeerAddresses(metadata, 1, asyncio.get_running_loop())
        assert "10.0.0.2" in peers
        assert "10.0.0.1" not in peers  # this broker's own
        assert "127.0.0.1" not in peers  # the name is being looked up
        await asyncio.wait(list(peers._lookups.values()))
        assert "127.0.0.1" in peers
        del hosts[2], hosts[3]
        update()
        assert "10.0.0.2" not in peers
        assert "127.0.0.1" not in peers

    asyncio.run(scenario())
