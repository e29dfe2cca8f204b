"""A real ZooKeeper's limits: ``jute.maxbuffer``, and permissions above the chroot."""

import asyncio
import json
import logging
import shutil
from contextlib import closing, contextmanager

import pytest
from kazoo.client import KazooClient
from kazoo.security import OPEN_ACL_UNSAFE, make_acl

from kavka.broker.cluster.standalone_migration import migrate_metadata
from kavka.broker.cluster.zookeeper import settings as zookeeper_settings
from kavka.config.broker import BrokerConfig
from kavka.replication import znodes
from kavka.replication.store.base import Create, SessionEvent, StoreError
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import ManualClock
from tests.cluster.kafka_cluster import running_cluster
from tests.cluster.stores import in_store, store_settings
from tests.support.broker_process import wait_for
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

MAXBUFFER = 0xFFFFF
LONG_SESSION = {"session_timeout": 20.0}


@contextmanager
def kazoo(connect):
    with closing(KazooClient(connect)) as client:
        client.start()
        try:
            yield client
        finally:
            client.stop()


@contextmanager
def zookeeper_with(maxbuffer, directory, monkeypatch):
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", f"-Djute.maxbuffer={maxbuffer}")
    with running_zookeeper(directory) as server:
        yield server


def errors(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]


async def rejection(request):
    with pytest.raises(StoreError, match=r"jute\.maxbuffer") as raised:
        await asyncio.wait_for(request, 15)
    return str(raised.value)


def test_a_request_above_the_limit_is_not_sent_and_is_logged_once(zookeeper, caplog):
    async def scenario(store):
        events = []
        store.on_session_event(events.append)
        await store.create("/fits", bytes(MAXBUFFER - 200))
        for _ in range(2):
            assert "/big takes" in await rejection(store.create("/big", bytes(MAXBUFFER)))
            await rejection(store.set("/big", bytes(MAXBUFFER)))
            await rejection(
                store.multi([Create("/a", bytes(500_000)), Create("/big", bytes(600_000))])
            )
        assert len(errors(caplog)) == 1
        await rejection(store.get("/" + "ä" * 600_000))
        reads = [store.get(f"/{number}" + "x" * 30_000) for number in range(100)]
        await asyncio.gather(*reads, return_exceptions=True)
        assert await store.children("/") == ["fits"]
        assert events == []

    in_store(
        store_settings(zookeeper, digest="broker:secret", set_acl=True, **LONG_SESSION), scenario
    )


def test_a_child_list_above_the_limit_is_read(zookeeper):
    async def scenario(store):
        names = {f"{number:03}" + "x" * 10_000 for number in range(120)}
        await asyncio.gather(*(store.create(f"/{name}") for name in names))
        assert set(await store.children("/")) == names

    in_store(store_settings(zookeeper, **LONG_SESSION), scenario)


def test_a_lower_limit_of_the_server_is_recognised(tmp_path, monkeypatch, caplog):
    async def scenario(store):
        events = []
        store.on_session_event(events.append)
        session = store.session_id
        await store.create("/node")
        before = store.set("/node", bytes(100_000))
        too_large = store.create("/big", bytes(300_000))
        after = store.set("/node", bytes(150_000))
        assert "closes the connection" in await rejection(too_large)
        await asyncio.gather(before, after)
        assert (await store.get("/node"))[1].data_length == 150_000
        await rejection(store.create("/big", bytes(300_000)))  # fails at once this time
        assert events.count(SessionEvent.SUSPENDED) == 4
        assert store.session_id == session
        assert len(errors(caplog)) == 1

    with zookeeper_with(200_000, tmp_path, monkeypatch) as server:
        in_store(store_settings(server, **LONG_SESSION), scenario)


def test_a_large_node_is_migrated_once_both_limits_are_raised(tmp_path, monkeypatch):
    path, clock, data = tmp_path / "metadata.db", ManualClock(), bytes(2_000_000)

    async def rejected(store):
        local = await LocalStore.open(str(path), clock)
        for node in ("/cluster", znodes.CLUSTER_ID, "/brokers", znodes.BROKER_SEQUENCE):
            await local.create(node)
        await local.create("/big", data)
        await local.close()
        assert "/big takes" in await rejection(migrate_metadata(path, store, clock))
        assert path.exists() and await store.exists(znodes.CLUSTER_ID) is None

    async def moved(store):
        await migrate_metadata(path, store, clock)
        assert (await store.get("/big"))[0] == data and not path.exists()

    with zookeeper_with(4_000_000, tmp_path / "zookeeper", monkeypatch) as server:
        config = {"zookeeper.connect": server.chroot()}
        in_store(zookeeper_settings(BrokerConfig(config)), rejected)
        config["zookeeper.max.request.bytes"] = "4000000"
        in_store(zookeeper_settings(BrokerConfig(config)), moved)


@pytest.mark.parametrize("permission", ["read", "admin"])
def test_an_existing_chroot_needs_no_permission_on_its_parent(zookeeper, permission):
    settings = store_settings(zookeeper, **LONG_SESSION)
    parent = settings.chroot
    with kazoo(zookeeper.address) as client:
        client.create(f"{parent}/kafka", acl=OPEN_ACL_UNSAFE, makepath=True)
        client.set_acls(parent, [make_acl("world", "anyone", **{permission: True})])

    async def scenario(store):
        assert await store.create("/a") == "/a"

    for below in ("kafka", "kafka/not/yet"):
        in_store(settings._replace(chroot=f"{parent}/{below}"), scenario)
    with pytest.raises(StoreError, match=f"does not allow .*{parent}/other"):
        in_store(settings._replace(chroot=f"{parent}/other"), scenario)


@pytest.mark.long
def test_thousands_of_partitions_with_a_long_name_survive_lost_logs_and_deletion(
    zookeeper, tmp_path
):
    topic, count = "t" * 240, 4200
    settings = {"zookeeper.session.timeout.ms": "18000"}
    with running_cluster(zookeeper, tmp_path, 1, settings) as cluster, kazoo(cluster.connect) as zk:
        broker = cluster[1]
        zk.create(
            znodes.topic_path(topic),
            znodes.encode_topic(znodes.TopicNode(b"1" * 16, dict.fromkeys(range(count), (1,)))),
        )

        def logs():
            return list(broker.data_dir.glob("ttt*[0-9]"))

        wait_for("all logs", lambda: len(logs()) == count, 180)
        broker.stop()
        for directory in logs():  # as after a power loss, every partition may lack records
            shutil.rmtree(directory)
        broker.start()
        wait_for("all logs again", lambda: len(logs()) == count, 180)
        state = json.loads(zk.get(znodes.state_path(topic, count - 1))[0])
        assert state["leader"] == 1 and state["leader_epoch"] > 0
        wait_for("notifications to go", lambda: not zk.get_children(znodes.ISR_CHANGES))
        zk.create(znodes.delete_topic_path(topic))
        wait_for("the deletion", lambda: not zk.exists(znodes.topic_path(topic)), 180)
        assert "Lost the connection to ZooKeeper" not in broker.log()
