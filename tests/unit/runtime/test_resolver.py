"""Connections to brokers while DNS is slow, down or changing."""

import asyncio
import socket
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from kavka.broker.cluster.heartbeat import is_refusal
from kavka.broker.cluster.inter_broker_client import InterBrokerClient
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.wire_client import BrokerAddress, BrokerClient, BrokerUnavailable
from tests.support.broker_process import free_port
from tests.support.name_server import NameServer


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    return NameServer(monkeypatch)


@pytest.fixture
def address(dns: NameServer) -> Iterator[BrokerAddress]:
    with socket.create_server(("127.0.0.1", free_port())) as server:
        yield BrokerAddress(1, dns.host, server.getsockname()[1])


@pytest.fixture
def known(address: BrokerAddress, monkeypatch: pytest.MonkeyPatch) -> BrokerAddress:
    """An address that has been resolved before."""
    monkeypatch.setattr("kavka.runtime.resolver._REUSE_SECONDS", 0)
    asyncio.run(visit(address))
    return address


async def visit(address: BrokerAddress) -> None:
    (await BrokerClient.connect(address, "test", request_timeout=30)).close()


def test_retries_share_one_lookup_and_delay_no_other_name(dns, address) -> None:
    async def run() -> None:
        dns.responds.clear()
        for _ in range(40):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(visit(address), 0.001)
        last = asyncio.create_task(visit(address))
        try:
            await visit(address._replace(host="localhost"))
        finally:
            dns.responds.set()
        await last

    asyncio.run(run())
    assert dns.lookups == 1


def test_the_last_address_is_used_until_dns_returns_another(dns, known) -> None:
    async def run() -> None:
        dns.responds.clear()
        try:
            client = await BrokerClient.connect(known, "test", request_timeout=30)
        finally:
            dns.answer = ["127.0.0.2"]
            dns.responds.set()
        closed = asyncio.Event()
        client.when_closed(closed.set)
        await asyncio.wait_for(closed.wait(), 60)
        with socket.create_server(("127.0.0.2", known.port)) as moved:
            await visit(known)
            moved.settimeout(60)
            moved.accept()[0].close()

    asyncio.run(run())


def test_an_address_outlasts_an_outage_but_not_its_name(dns, known, monkeypatch) -> None:
    monkeypatch.setattr("kavka.runtime.resolver._SLOW_SECONDS", 60)
    dns.answer = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
    asyncio.run(visit(known))
    dns.answer = socket.gaierror(socket.EAI_NONAME, "Name not known")
    with pytest.raises(BrokerUnavailable, match="Name not known"):
        asyncio.run(visit(known))


def test_every_address_of_a_name_is_tried(dns, address) -> None:
    dns.answer = ["::1", "127.0.0.1"]
    asyncio.run(visit(address))
    with pytest.raises(BrokerUnavailable) as raised:
        asyncio.run(visit(address._replace(port=free_port())))
    assert is_refusal(raised.value)


def test_waiting_requests_share_a_failed_attempt_to_connect() -> None:
    attempts = []

    async def connect(address: object) -> None:
        attempts.append(address)
        await asyncio.sleep(0)
        raise BrokerUnavailable("timed out")

    async def run() -> None:
        client = InterBrokerClient(SimpleNamespace(address=lambda *_: 1, connect=connect), None)
        for expected in (1, 2):
            calls = [client.send(1, ApiVersionsRequest(), ApiVersionsResponse, 0) for _ in range(5)]
            assert await asyncio.gather(*calls) == [None] * 5
            assert len(attempts) == expected

    asyncio.run(run())
