"""Large responses to slow clients, with the default timeouts and a clock that skips ahead."""

import asyncio
import socket
import ssl
import time
from types import SimpleNamespace

import pytest
from starlette.responses import Response

from kavka.config.limits import CONSOLE_STALL_SECONDS_MAX
from kavka.management.server import Server
from tests.support.pem_files import Ca

STEP_BYTES = 1 << 17  # read in each second
STEPS = 100


class SkippingLoop(asyncio.SelectorEventLoop):
    skipped = 0

    def time(self) -> float:
        return time.monotonic() + self.skipped

    async def skip_a_second(self) -> None:
        self.skipped += 1
        for _ in range(5):  # lets the timers and both ends of the connection run
            await asyncio.sleep(0)


@pytest.fixture(params=["http", "https"])
def download(request, tmp_path):
    """Return a function that requests a large response, and lets a test read its body."""
    server_tls = client_tls = None
    if request.param == "https":
        (tmp_path / "server.pem").write_text(Ca().issue().text)
        server_tls = SimpleNamespace(context=ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        server_tls.context.load_cert_chain(tmp_path / "server.pem")
        client_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client_tls.check_hostname = False
        client_tls.verify_mode = ssl.CERT_NONE

    async def run(read, connection):
        with socket.create_server(("127.0.0.1", 0)) as listening:
            server = Server(Response(bytes(STEP_BYTES * STEPS)), server_tls, None)
            server.start([listening])
            reader, writer = await asyncio.open_connection(*listening.getsockname(), ssl=client_tls)
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
            writer.write(
                b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: %s\r\n\r\n" % connection
            )
            try:
                await reader.readuntil(b"\r\n\r\n")
                await read(reader, server, asyncio.get_running_loop())
            finally:
                writer.transport.abort()
                server.abort()

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        yield lambda read, connection=b"keep-alive": runner.run(run(read, connection))


@pytest.mark.parametrize("connection", [b"keep-alive", b"close"])
def test_a_slow_client_gets_the_whole_response(download, connection):
    async def read(reader, server, loop):
        for _ in range(STEPS):
            assert await reader.readexactly(STEP_BYTES) == bytes(STEP_BYTES)
            await loop.skip_a_second()

    download(read, connection)


def test_a_client_that_stops_reading_is_disconnected(download):
    async def read(reader, server, loop):
        await reader.readexactly(10 * STEP_BYTES)
        for _ in range(3 * int(CONSOLE_STALL_SECONDS_MAX)):
            await loop.skip_a_second()
        assert server.connections == 0

    download(read)
