"""The HTTP server's limits on slow clients, connections and body size, and its shutdown."""

import asyncio
import logging
import socket
import ssl
import struct
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import Mock

import h11
import pytest
from starlette.requests import Request

from kavka.config.option import ConfigError
from kavka.management import server as server_module
from kavka.management.http import guards, libraries
from kavka.management.http.guards import SecurityMiddleware
from kavka.management.http.routes import address_of
from kavka.management.server import Server

REQUEST = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"
BIG = 32 << 20

Connect = Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]


async def application(scope: Any, receive: Any, send: Any) -> None:
    """ASGI application that reads the body and responds with the number of bytes in the path."""
    while (await receive()).get("more_body"):
        pass
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"x" * int(scope["path"][1:] or 1)})


def serving(test: Callable[[Connect, Server], Awaitable[None]]) -> None:
    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            server = Server(SecurityMiddleware(application, ["localhost"]), None, None)
            server.start([listening])
            host, port = listening.getsockname()
            async with asyncio.timeout(30):
                await test(lambda: asyncio.open_connection(host, port), server)

    asyncio.run(run())


@pytest.fixture
def short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the server short timeouts and a low connection limit."""
    monkeypatch.setattr(server_module, "_SWEEP_SECONDS", 0.05)
    monkeypatch.setattr(server_module, "CONSOLE_HEAD_SECONDS_MAX", 0.3)
    monkeypatch.setattr(server_module, "CONSOLE_BODY_SECONDS_MAX", 0.3)
    monkeypatch.setattr(server_module, "CONSOLE_STALL_SECONDS_MAX", 0.3)
    monkeypatch.setattr(server_module, "CONSOLE_CONNECTIONS_MAX", 4)


@pytest.mark.usefixtures("short_limits")
@pytest.mark.parametrize(
    "sent",
    [
        b"",
        REQUEST[:20],
        b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nab",
        REQUEST.replace(b"/ ", b"/%d " % BIG),  # the client never reads the response
    ],
)
def test_slow_clients_are_disconnected(sent: bytes) -> None:
    async def test(connect: Connect, server: Server) -> None:
        _, writer = await connect()
        writer.write(sent)
        for expected in (1, 0):
            while server.connections != expected:
                await asyncio.sleep(0.01)
        writer.close()

    serving(test)


async def request(connection: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> bytes:
    reader, writer = connection
    writer.write(REQUEST)
    return await reader.readuntil(b"\r\n")


@pytest.mark.usefixtures("short_limits")
def test_idle_connections_are_closed_to_admit_new_ones() -> None:
    async def test(connect: Connect, server: Server) -> None:
        idle = [await connect() for _ in range(4)]
        for each in idle:
            assert b"200" in await request(each)
        assert b"200" in await request(await connect())
        silent = [await connect() for _ in range(12)]
        assert b"200" in await request(await connect())
        for _, writer in (*idle, *silent):
            writer.close()

    serving(test)


@pytest.mark.parametrize(
    "body",
    [
        b"Content-Length: 11\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\n6\r\n123456\r\n5\r\n78901\r\n0\r\n\r\n",
    ],
)
def test_an_oversized_body_is_rejected(monkeypatch: pytest.MonkeyPatch, body: bytes) -> None:
    monkeypatch.setattr(guards, "CONSOLE_BODY_BYTES_MAX", 10)

    async def test(connect: Connect, server: Server) -> None:
        reader, writer = await connect()
        writer.write(b"POST / HTTP/1.1\r\nHost: localhost\r\n" + body)
        assert b" 413 " in await reader.readuntil(b"\r\n")
        writer.close()

    serving(test)


def test_an_offer_of_http_2_is_ignored_quietly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging.getLogger("uvicorn.error"), "warning", warning := Mock())

    async def test(connect: Connect, server: Server) -> None:
        reader, writer = await connect()
        writer.write(REQUEST[:-2] + b"Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
        assert b" 200 " in await reader.readline()
        writer.close()

    serving(test)
    warning.assert_not_called()


def test_plain_http_to_an_https_port_gets_an_explanation() -> None:
    async def test(connect: Connect, server: Server) -> None:
        server.secure(Mock(context=ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)), None)
        reader, writer = await connect()
        writer.write(REQUEST)
        assert b"use https://" in await reader.read()
        writer.close()

    serving(test)


def test_shutdown_closes_a_polling_clients_connection_after_its_response(monkeypatch) -> None:
    monkeypatch.setattr(server_module, "_NEXT_REQUEST_SECONDS", 60)

    async def test(connect: Connect, server: Server) -> None:
        reader, writer = connection = await connect()
        await request(connection)
        shutting_down = asyncio.create_task(server.shutdown())
        await asyncio.sleep(0)
        assert not shutting_down.done()
        writer.write(REQUEST)
        assert b"connection: close" in (await reader.read()).lower()
        await shutting_down
        writer.close()

    serving(test)


@pytest.mark.parametrize(
    ("part", "attribute"), [("H11Protocol", "cycle"), ("RequestResponseCycle", "more_body")]
)
def test_a_change_in_uvicorn_is_named(
    part: str, attribute: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(getattr(libraries, part), attribute, WriteOnly(), raising=False)
    with pytest.raises(ConfigError, match=f"cannot use uvicorn .*{part} has no {attribute}"):
        serving(Mock())


class WriteOnly:
    """An attribute that a library has renamed."""

    def __set__(self, instance: object, value: object) -> None:
        pass

    def __get__(self, instance: object, owner: type) -> None:
        raise AttributeError


@pytest.mark.parametrize(
    ("host", "version", "warns"),
    [("0.0.0.0", "0.9.0", True), ("0.0.0.0", "0.16.0", False), ("127.0.0.1", "0.9.0", False)],
)
def test_a_console_on_the_network_warns_of_a_vulnerable_library(
    host: str, version: str, warns: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(h11, "__version__", version)
    monkeypatch.setattr(libraries, "log", log := Mock())
    with socket.socket() as bound:
        bound.bind((host, 0))
        libraries.warn_of_vulnerabilities([bound])
    lines = [each.args[0] % each.args[1:] for each in log.warning.call_args_list]
    assert any("pip install 'h11>=0.16.0'" in line for line in lines) == warns


def test_a_connection_that_is_reset_at_once_logs_no_error(caplog: pytest.LogCaptureFixture) -> None:
    addresses = []

    async def record_address(scope: Any, receive: Any, send: Any) -> None:
        addresses.append(address_of(Request(scope)))
        await application(scope, receive, send)

    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            with socket.create_connection(listening.getsockname()) as probe:
                probe.sendall(REQUEST)
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            server = Server(record_address, None, None)
            server.start([listening])
            reader, writer = await asyncio.open_connection(*listening.getsockname())
            writer.write(REQUEST)
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            writer.close()
            server.abort()  # before its socket is closed

    asyncio.run(run())
    assert addresses == ["127.0.0.1"]
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]
