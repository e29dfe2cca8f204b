"""Clusters with slow DNS, or with a console whose broker hangs."""

import asyncio
from pathlib import Path

import pytest

from kavka.replication.store.zookeeper import ZooKeeperStore
from kavka.replication.store.zookeeper_client import ZooKeeperSettings
from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.name_server import NameServer
from tests.support.receivers import running_hook
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]


def test_a_lookup_may_take_longer_than_zookeepers_timeout(zookeeper: ZooKeeper, monkeypatch):
    dns = NameServer(monkeypatch)
    dns.delay = 7.0

    async def run() -> None:
        store = await ZooKeeperStore.open(ZooKeeperSettings(f"{dns.host}:{zookeeper.port}", ""))
        try:
            assert "zookeeper" in await store.children("/")
        finally:
            await store.close()

    asyncio.run(run())


def test_the_only_console_reports_that_its_broker_hangs(zookeeper: ZooKeeper, tmp_path: Path):
    cluster = Cluster(zookeeper, tmp_path, 2)
    own = cluster.add(3, {"management.listener": f"127.0.0.1:{free_port()}"})
    with running_hook() as hook:

        def sent() -> list[tuple[str, str]]:
            down = [each for each in hook.accepted if each["rule"] == "broker-down"]
            return [(each["event"], each["series"]["broker"]) for each in down]

        try:
            cluster.start()
            browser = Browser(own.console)
            channel = {"name": "hook", "target": {"kind": "webhook", "url": hook.url}}
            assert browser.send("PUT", "/api/v1/channels/hook", channel).status == 204
            browser.request("POST", "/api/v1/alarms:evaluate")
            own.pause()
            wait_for("the alarm", sent, 45)
            own.resume()
            wait_for("its end", lambda: len(sent()) > 1, 90)
            assert sent() == [("raised", "3"), ("cleared", "3")]
        finally:
            cluster.stop()
