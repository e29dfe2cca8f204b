"""The doctor with slow DNS, and the console with a hung disk or broker."""

import asyncio
import socket

import pytest

from kavka.client.admin.statistics import Reading
from kavka.client.diagnostics.connectivity import diagnose
from kavka.client.settings import parse_settings
from kavka.management import startup
from kavka.management.metrics import sampler
from tests.support.broker_process import BrokerProcess
from tests.support.name_server import NameServer


def test_the_doctor_names_slow_dns(broker: BrokerProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch)
    dns.delay = 2.0
    settings = parse_settings({"bootstrap.servers": f"{dns.host}:{broker.port}"})

    async def run() -> list:
        return [each async for each in diagnose(settings)]

    name, *others = asyncio.run(run())
    assert "the DNS lookup took" in name.detail and "resolv.conf" in name.advice
    assert [each.good for each in others if each.step in ("connection", "cluster")] == [True] * 2


def test_a_hung_history_does_not_stop_the_alarms(monkeypatch: pytest.MonkeyPatch) -> None:
    writes, evaluations = [], asyncio.Queue()

    async def read(*_: object) -> Reading:
        return Reading(1_000.0, None, {}, {}, {})

    async def record(minute: int, *_: object) -> None:
        writes.append(minute)
        await asyncio.Event().wait()

    async def evaluate(minute: int, *_: object) -> None:
        evaluations.put_nowait(minute)

    async def run() -> None:
        made = sampler.Sampler(None, None)
        made.on_minute(record)
        made.on_minute(evaluate)
        made.start()
        for _ in range(3):
            await asyncio.wait_for(evaluations.get(), 30)

    monkeypatch.setattr(sampler, "read", read)
    monkeypatch.setattr(sampler, "PERIOD_SECONDS", 0.01)
    asyncio.run(run())
    assert len(writes) == 1


def test_connecting_to_a_hung_broker_never_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup, "REQUEST_SECONDS", 0)
    control, unread = socket.socketpair()
    control.setblocking(False)  # a write that would block raises instead

    async def run() -> None:
        for _ in range(1_000):
            with pytest.raises(TimeoutError):
                await startup.LocalBroker(1, control).connect()

    with control, unread:
        asyncio.run(run())
