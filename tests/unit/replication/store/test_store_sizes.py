"""Splitting large writes, and detecting applied writes."""

import asyncio
from random import Random

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.replication.store.base import Create, Delete, SetData, is_applied
from kavka.replication.store.local import LocalStore
from kavka.replication.store.sizes import measure, split
from kavka.runtime.clock import ManualClock

LOWEST_LIMIT = 131072
CHROOT = "/" + "c" * 255


def test_parts_keep_the_order_and_fit_the_lowest_limit():
    with pytest.raises(ConfigError):
        BrokerConfig({"zookeeper.max.request.bytes": str(LOWEST_LIMIT - 1)})
    random = Random(1)
    for count in (0, 1, 3, 200, 201, 1000):
        for largest in (0, 300, 100_000):
            writes = [Create(f"/{n}", bytes(random.randint(0, largest))) for n in range(count)]
            operations = [*writes, *map(Delete, ("/topic", "/config", "/marker"))]
            parts = split(operations)
            assert [each for part in parts for each in part] == operations
            assert len(parts[-1]) >= 3
            for part in parts:
                rooted = [each._replace(path=CHROOT + each.path) for each in part]
                assert 0 < measure(rooted)[1] < LOWEST_LIMIT
    assert split([]) == []


def test_a_write_counts_as_applied_only_with_its_data_and_version(tmp_path):
    async def scenario():
        store = await LocalStore.open(str(tmp_path / "metadata.db"), ManualClock())
        await store.create("/a")
        await store.set("/a", b"1")
        done = [SetData("/a", b"1", 0), SetData("/a", b"1"), Create("/a", b"1"), Delete("/b")]
        others = [SetData("/a", b"2", 0), SetData("/a", b"1", 1), Create("/a"), Delete("/a")]
        assert await is_applied(store, done)
        for other in (*others, Create("/b"), SetData("/b", b"")):
            assert not await is_applied(store, [*done, other])
        await store.close()

    asyncio.run(scenario())
