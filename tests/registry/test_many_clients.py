"""Many keep-alive clients that start at once."""

import asyncio
import re

import pytest

from kavka.management.registry import limits
from kavka.runtime import platform
from kavka.runtime.platform import raise_open_file_limit
from kavka.testing import Kavka
from tests.support import secured
from tests.support.broker_process import free_port
from tests.support.registry_client import RegistryClient, basic
from tests.support.tls_broker import tls_broker

LOGIN = basic("alice", secured.secret("alice"))
REQUESTS = 5
REQUEST = (
    "GET /subjects/orders-value/versions/latest HTTP/1.1\r\n"
    f"Host: localhost\r\nAuthorization: {LOGIN['Authorization']}\r\n\r\n"
).encode()


async def run_clients(port, count, tls=None):
    """Run clients that never retry and stay connected. Return the number of their connections."""
    writers = []
    # The server paces handshakes, so on a busy machine the last ones exceed asyncio's 60 seconds.
    secure = {"ssl": tls, "ssl_handshake_timeout": 600} if tls else {}

    async def client():
        is_open = False
        for _ in range(REQUESTS):
            if not is_open:
                reader, writer = await asyncio.open_connection("127.0.0.1", port, **secure)
                writers.append(writer)
            writer.write(REQUEST)
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            assert head.startswith(b"http/1.1 200"), head + await reader.read(1_000)
            await reader.readexactly(int(re.search(rb"content-length: (\d+)", head)[1]))
            is_open = b"connection: close" not in head
            if not is_open:
                writer.transport.abort()

    try:
        await asyncio.gather(*(client() for _ in range(count)))
    finally:
        for each in writers:
            each.transport.abort()
    return len(writers)


@pytest.mark.parametrize("count", [150, pytest.param(1_000, marks=pytest.mark.long)])
def test_each_client_keeps_its_connection(tmp_path, count):
    raise_open_file_limit()
    port = free_port()
    settings = {
        **secured.settings([]),
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},SASL_SSL://127.0.0.1:{free_port()}",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": secured.jaas(["alice"]),
        "super.users": "User:alice",
        "schema.registry.listener": f"127.0.0.1:{port}",
    }
    with tls_broker(tmp_path, settings) as broker:
        registry = RegistryClient(f"https://127.0.0.1:{port}", LOGIN, tls=broker.context())
        registry.register("orders-value", '"long"')
        assert asyncio.run(run_clients(port, count, broker.context())) == count


def test_clients_beyond_the_limit_take_turns(monkeypatch):
    monkeypatch.setattr(limits, "MAX_CONNECTIONS", 8)
    with Kavka() as k:
        RegistryClient(k.schema_registry_url).register("orders-value", '"long"')
        port = int(k.schema_registry_url.rpartition(":")[2])
        assert asyncio.run(run_clients(port, 60)) > 60


def test_clients_take_turns_before_select_fails_on_windows(monkeypatch):
    raise_open_file_limit()
    with Kavka() as k:
        with monkeypatch.context() as patch:
            patch.setattr(platform, "WINDOWS", True)
            url = k.schema_registry_url  # starts the registry
        RegistryClient(url).register("orders-value", '"long"')
        assert asyncio.run(run_clients(int(url.rpartition(":")[2]), 300)) > 300
