"""The wait of the installation guide's systemd unit, when ZooKeeper fails during the start."""

import asyncio
import os
import re
from pathlib import Path

import pytest

from kavka.broker.cluster.stall_marker import StallMarker
from kavka.broker.world import open_store
from kavka.config.broker import BrokerConfig
from kavka.replication.store.base import SessionEvent
from kavka.runtime.clock import SystemClock
from tests.support.broker_process import TIMEOUT_FACTOR, free_port
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

GUIDE = Path(__file__).parents[2] / "docs" / "install.md"


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_the_wait_ends_without_zookeeper(tmp_path, monkeypatch):
    script = re.search(r"ExecStartPost=.*?'(.*?)'", GUIDE.read_text(), re.DOTALL)[1]
    monkeypatch.setenv("KAVKA_READY_FILE", str(tmp_path / "ready"))
    monkeypatch.setenv("MAINPID", str(os.getpid()))
    monkeypatch.setenv("PORTS", str(free_port()))

    async def start(zookeeper):
        timeout = str(int(3000 * TIMEOUT_FACTOR))
        config = BrokerConfig(
            {"zookeeper.connect": zookeeper.chroot(), "zookeeper.connection.timeout.ms": timeout}
        )
        store = await open_store(config, str(tmp_path), SystemClock())
        wait = await asyncio.create_subprocess_exec("sh", "-c", script)
        try:
            assert not (tmp_path / "ready.stalled").exists()
            zookeeper.stop()
            assert await asyncio.wait_for(wait.wait(), 20 * TIMEOUT_FACTOR) == 1
        finally:
            if wait.returncode is None:
                wait.kill()
                await wait.wait()
            await store.close()

    with running_zookeeper(tmp_path / "zookeeper") as zookeeper:
        asyncio.run(start(zookeeper))


@pytest.mark.parametrize("event", [SessionEvent.CONNECTED, SessionEvent.EXPIRED])
def test_a_reconnect_keeps_the_service_waiting(tmp_path, event):
    async def lose_connection():
        marker = StallMarker(str(tmp_path / "ready"), 0)
        marker.on_session_event(SessionEvent.SUSPENDED)
        marker.on_session_event(event)
        await asyncio.sleep(0.01)  # a later timer than the marker's

    asyncio.run(lose_connection())
    assert (tmp_path / "ready.stalled").exists() == (event is SessionEvent.EXPIRED)
