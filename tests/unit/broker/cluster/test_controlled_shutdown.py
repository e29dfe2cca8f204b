"""Controlled shutdown during a ZooKeeper outage, in virtual time."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from kavka.broker.cluster.controlled_shutdown import ControlledShutdown
from kavka.broker.controlled_time import ControlledLoop
from kavka.config.broker import BrokerConfig
from kavka.replication.store.base import SessionEvent, StoreError

GRACE_SECONDS = 30


def moves_leadership(outage, settings=None, *, rejections=0, hangs=False):
    """Shut down while ZooKeeper is away for the seconds in ``outage``. A request takes 2 s."""
    now, moved = 0, False

    async def request(*_):
        nonlocal rejections, moved
        await asyncio.sleep(2)
        while hangs and now in outage:
            await asyncio.sleep(1)
        rejections -= 1
        if rejections >= 0 or now in outage:
            raise StoreError("rejected")
        moved = True
        return []

    async def run():
        nonlocal now
        store, controller = Mock(), AsyncMock(controlled_shutdown=request)
        metadata = Mock(brokers={1: None, 2: None}, wait_until=lambda _, s: asyncio.sleep(s))
        config, fence = BrokerConfig(settings or {}), Mock(broker_epoch=1)
        shutdown = ControlledShutdown(config, 1, store, metadata, Mock(), controller, Mock(), fence)
        (notify,) = store.on_session_event.call_args.args
        task = asyncio.create_task(shutdown.run())
        while not task.done():
            assert settings or now < GRACE_SECONDS
            notify(SessionEvent.SUSPENDED if now in outage else SessionEvent.CONNECTED)
            for _ in range(10):
                await asyncio.sleep(0)
            now += 1
        await task

    clock = SimpleNamespace(monotonic=lambda: now)
    with asyncio.Runner(loop_factory=lambda: ControlledLoop(clock)) as runner:
        runner.run(run())
    return moved


@pytest.mark.parametrize("hangs", [False, True])
def test_a_zookeeper_election_is_awaited_in_every_attempt(hangs):
    for start in range(12):
        assert moves_leadership(range(start, start + 8), rejections=1, hangs=hangs), start


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("start", [0, 1])
def test_a_long_outage_ends_the_attempts(start, hangs):
    assert not moves_leadership(range(start, start + 12), hangs=hangs)


@pytest.mark.parametrize(("name", "value"), [("max.retries", "11"), ("retry.backoff.ms", "15000")])
def test_configured_retries_also_apply_to_an_outage(name, value):
    settings = {f"controlled.shutdown.{name}": value}
    assert moves_leadership(range(58), settings)
    assert not moves_leadership(range(62), settings)
