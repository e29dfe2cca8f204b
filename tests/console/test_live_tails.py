"""Live tails leave the console's broker connections to its other requests."""

import asyncio
from types import SimpleNamespace

import pytest

from kavka.config.broker import BrokerConfig
from kavka.management import forwarding
from kavka.management.forwarding import TAILS_MAX, BrokerPool, ConsoleUser, ForwardingConnection
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.protocol.messages.k03_metadata import MetadataRequest
from kavka.protocol.messages.k58_envelope import EnvelopeResponse
from tests.support.broker_process import until

FETCH = 1
EMPTY_RESPONSE = EnvelopeResponse(response_data=bytes(4))


class Connection:
    """A connection whose fetches wait until the test sets ``records``."""

    def __init__(self, records):
        self.records = records
        self.closed = False

    async def send(self, envelope, *_):
        if int.from_bytes(envelope.request_data[:2]) == FETCH:
            await self.records.wait()
        return EMPTY_RESPONSE

    def close(self):
        self.closed = True


class Console:
    def __init__(self):
        self.records = asyncio.Event()
        self.opened, self.responses = [], []
        pool = BrokerPool(SimpleNamespace(broker_id=1, connect=self._connect), BrokerConfig({}))
        self._forwarder = ForwardingConnection(pool, ConsoleUser("bob", "127.0.0.1"), 1)

    async def _connect(self):
        self.opened.append(Connection(self.records))
        return self.opened[-1]

    def send(self, request):
        self._forwarder.exchange(request, 4, self.responses.append, pytest.fail)

    async def poll_all_tails(self):
        self.records.clear()
        self.responses.clear()
        for _ in range(TAILS_MAX):
            self.send(FetchRequest(max_wait_ms=250))
        await asyncio.sleep(0)

    async def deliver_records(self):
        self.records.set()
        await until(lambda: len(self.responses) == TAILS_MAX)


def test_a_request_does_not_queue_behind_waiting_tails():
    async def run():
        console = Console()
        await console.poll_all_tails()
        console.send(MetadataRequest(topics=[]))
        await until(lambda: console.responses)
        assert len(console.opened) == TAILS_MAX + 1

    asyncio.run(run())


def test_tails_that_wake_together_reuse_their_connections(monkeypatch):
    monkeypatch.setattr(forwarding, "_SURPLUS_SECONDS", 600)

    async def run():
        console = Console()
        for _ in range(3):
            await console.poll_all_tails()
            await console.deliver_records()
        assert len(console.opened) == TAILS_MAX

    asyncio.run(run())


def test_the_connections_of_ended_tails_are_closed(monkeypatch):
    monkeypatch.setattr(forwarding, "_SURPLUS_SECONDS", 0.01)

    async def run():
        console = Console()
        await console.poll_all_tails()
        await console.deliver_records()
        await until(lambda: sum(not each.closed for each in console.opened) == forwarding._IDLE_MAX)

    asyncio.run(run())
