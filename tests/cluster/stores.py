"""Helpers that run a scenario in a ``ZooKeeperStore`` with its own chroot."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from kavka.replication.store.zookeeper import ZooKeeperStore, parse_connect
from kavka.replication.store.zookeeper_client import ZooKeeperSettings
from tests.support.zookeeper import ZooKeeper

ONLY = 1  # the id of the only proxy
Scenario = Callable[[ZooKeeperStore], Coroutine[Any, Any, None]]


def store_settings(
    zookeeper: ZooKeeper, port: int | None = None, **changes: Any
) -> ZooKeeperSettings:
    servers, chroot = parse_connect(zookeeper.chroot())
    if port is not None:
        servers = f"127.0.0.1:{port}"
    settings = ZooKeeperSettings(servers, chroot, session_timeout=30.0, connection_timeout=30.0)
    return settings._replace(**changes)


def in_store(settings: ZooKeeperSettings, scenario: Scenario) -> None:
    async def run() -> None:
        store = await ZooKeeperStore.open(settings)
        try:
            await asyncio.wait_for(scenario(store), 60)
        finally:
            await store.close()

    asyncio.run(run())
