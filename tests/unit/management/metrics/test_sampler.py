"""Caching in the metrics sampler: pages accept a stale sample, and the API waits for a fresh
one.
"""

import asyncio

import pytest

from kavka.client.admin.statistics import Reading
from kavka.management.metrics import sampler as subject


def test_recent_returns_a_stale_sample_while_sample_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1_000.0
    release = asyncio.Event()

    async def read(brokers: object, cluster: object, known: object) -> Reading:
        await release.wait()
        return Reading(now, None, {}, {}, {})

    monkeypatch.setattr(subject, "read", read)
    monkeypatch.setattr(subject.time, "time", lambda: now)

    async def run() -> None:
        nonlocal now
        made = subject.Sampler(None, None)
        first = asyncio.create_task(made.recent())
        await asyncio.sleep(0)
        assert not first.done()  # there is no sample yet
        release.set()
        assert (await first).reading.at == 1_000
        release.clear()
        now += 30
        assert (await made.recent()).reading.at == 1_000
        fresh = asyncio.create_task(made.sample())
        await asyncio.sleep(0)
        assert not fresh.done()  # API clients get a fresh sample
        release.set()
        assert (await fresh).reading.at == 1_030
        assert (await made.recent()).reading.at == 1_030
        now += 1_000
        assert (await made.recent()).reading.at == 2_030

    asyncio.run(run())


def test_a_poll_does_not_return_data_that_was_read_before_it_began(monkeypatch) -> None:
    now, has_read, release = 1_000.0, asyncio.Event(), asyncio.Event()

    async def read(brokers: object, cluster: object, known: object) -> Reading:
        reading = Reading(now, None, {}, {}, {})
        has_read.set()
        await release.wait()
        return reading

    monkeypatch.setattr(subject, "read", read)

    async def run() -> None:
        nonlocal now
        made = subject.Sampler(None, None)
        earlier = asyncio.create_task(made.poll())
        await has_read.wait()
        now += 1
        later = asyncio.create_task(made.poll())
        await asyncio.sleep(0)
        release.set()
        assert [(await each).reading.at for each in (earlier, later)] == [1_000, 1_001]

    asyncio.run(run())
