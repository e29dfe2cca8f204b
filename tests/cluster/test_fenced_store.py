"""``FencedStore`` on a real ZooKeeper, where each single write becomes a transaction."""

import asyncio
from contextlib import closing

import pytest

from kavka.replication.membership import registration
from kavka.replication.membership.fenced_store import FencedStore
from kavka.replication.membership.registration import Replaced
from kavka.replication.store.base import (
    BadVersion,
    Create,
    MultiFailed,
    NodeExists,
    NoNode,
    NotEmpty,
    SetData,
)
from tests.cluster.proxy import Proxies
from tests.cluster.stores import ONLY, in_store, store_settings
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


async def start(store):
    await registration.prepare_store(store)
    fenced = FencedStore(store, 1)
    fenced.set_start(await registration.claim_id(store, 1))
    return fenced


def test_results_and_errors_do_not_show_the_check(zookeeper):
    async def scenario(store):
        fenced = await start(store)
        assert await fenced.create("/a") == "/a"
        child = await fenced.create("/a/b", ephemeral=True, sequence=True)
        assert child == "/a/b0000000000"
        assert (await fenced.exists(child)).ephemeral_owner == store.session_id
        assert (await fenced.set("/a", b"x", 0)).version == 1
        assert await fenced.multi([Create("/c")]) == ["/c"]
        assert await fenced.delete("/c") is None

        failures = await asyncio.gather(
            fenced.create("/a"),
            fenced.set("/a", b"", 0),
            fenced.set("/c", b""),
            fenced.delete("/a"),
            fenced.multi([Create("/c"), SetData("/a", b"", 0)]),
            return_exceptions=True,
        )
        assert list(map(type, failures)) == [NodeExists, BadVersion, NoNode, NotEmpty, MultiFailed]
        assert failures[-1].index == 1

    in_store(store_settings(zookeeper, digest="broker:secret", set_acl=True), scenario)


def test_an_earlier_process_can_only_read(zookeeper):
    async def scenario(store):
        earlier, latest = await start(store), await start(store)
        await latest.create("/a", b"latest")
        for write in (
            earlier.create("/b"),
            earlier.set("/a", b""),
            earlier.delete("/a"),
            earlier.multi([Create("/b")]),
        ):
            with pytest.raises(Replaced):
                await write
        assert (await earlier.get("/a"))[0] == b"latest"
        assert await earlier.exists("/b") is None

    in_store(store_settings(zookeeper), scenario)


def test_a_cancelled_write_that_is_still_queued_is_never_sent(zookeeper):
    async def scenario(store):
        fenced = await start(store)
        proxy.stall()
        in_flight, queued = fenced.create("/a"), fenced.create("/b")
        queued.cancel()
        await asyncio.sleep(0)
        proxy.resume()
        await in_flight
        assert await fenced.exists("/b") is None

    with closing(Proxies({ONLY: zookeeper.port})) as proxy:
        in_store(store_settings(zookeeper, proxy.ports[ONLY], max_in_flight=1), scenario)
