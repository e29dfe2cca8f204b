"""The management process's link to its parent broker: startup parameters and connections.

The broker writes the startup parameters to this process's standard input (see
``kavka.broker.console_host.child``). To connect to the broker, this process creates a socket pair
and passes one end over the control socket. Only this process has the control socket, so the broker
does not authenticate these connections.
"""

import asyncio
import json
import socket
from collections.abc import Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import IO, Any, Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.config.conflicts import Layers
from kavka.protocol.keys import CONSOLE_CLIENT_ID
from kavka.runtime import platform
from kavka.runtime.standing_problems import Kind
from kavka.wire_client import BrokerAddress, BrokerClient

SHUTDOWN: Final[Future[None]] = Future()
"""A future that completes when this process should finish its requests and exit.

A new management process then takes its place.
"""


def request_shutdown() -> None:
    """Complete the :data:`SHUTDOWN` future. It is safe to call this repeatedly, from any thread."""
    with suppress(InvalidStateError):
        SHUTDOWN.set_result(None)


class StartupParams(NamedTuple):
    """Parameters that the broker passes on standard input. The repr omits all secrets."""

    config: BrokerConfig
    broker_id: int
    cluster_id: str
    """Empty if the broker is still starting. :func:`wait_for_broker` then supplies both ids."""
    listening: list[socket.socket]
    secret: bytes
    """Random key that the broker shares only with the management processes that it starts."""
    control: socket.socket
    """Socket for passing new connections to the broker. It reaches EOF when the broker exits."""
    registry_listening: Sequence[socket.socket] = ()
    """The schema registry's listening sockets. The field ``listening`` has the console's."""
    startup_token: str = ""
    """The secret of the login link that the broker prints if nobody could log in otherwise."""

    def __repr__(self) -> str:
        return f"<StartupParams broker={self.broker_id} cluster={self.cluster_id}>"


def read(source: IO[bytes]) -> StartupParams:
    """Parse the startup parameters that the broker wrote to ``source``."""
    data: dict[str, Any] = json.loads(source.readline())
    return StartupParams(
        _config(data),
        data["broker_id"],
        data["cluster_id"],
        [socket.socket(fileno=each) for each in data["listening"]],
        bytes.fromhex(data["secret"]),
        socket.socket(fileno=data["control"]),
        [socket.socket(fileno=each) for each in data["registry_listening"]],
        data["startup_token"],
    )


def wait_for_broker(params: StartupParams, source: IO[bytes]) -> StartupParams | None:
    """Return the parameters once the broker has started, or None if it gave up. *Blocks*."""
    if not (line := source.readline()):
        return None
    data: dict[str, Any] = json.loads(line)
    return params._replace(
        config=_config(data), broker_id=data["broker_id"], cluster_id=data["cluster_id"]
    )


def _config(data: dict[str, Any]) -> BrokerConfig:
    config = BrokerConfig(data["static"])
    config.set_dynamic(Layers(data["dynamic_default"], data["dynamic_broker"]))
    return config


REQUESTS: Final = "requests"
LOGIN: Final = "login"
_PROBLEM: Final = "problem"
CLIENT_ID: Final = CONSOLE_CLIENT_ID
REQUEST_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.1
_LOOPBACK: Final = "127.0.0.1"
_CONTROL_MESSAGE_BYTES: Final = 256  # must match kavka.broker.console_host.child


class LocalBroker:
    """Connection factory for the broker that started this process."""

    def __init__(self, broker_id: int, control: socket.socket) -> None:
        self.broker_id = broker_id
        self._control = control

    async def connect(self, purpose: str = REQUESTS, host: str = _LOOPBACK) -> BrokerClient:
        """Open a connection to the parent broker. Raises OSError if the broker has exited.

        By default, the connection has full permissions. If ``purpose`` is ``login``, the connection
        can be used only to check a console user's password, and ``host`` is that user's IP address.
        """
        loop = asyncio.get_running_loop()
        ours, theirs = socket.socketpair()
        message = _control_message(purpose, host)
        try:
            # Wait for the broker's acknowledgement: macOS may discard a socket closed in transit.
            with theirs:
                ours.setblocking(False)
                async with asyncio.timeout(REQUEST_SECONDS):
                    await self._wait_for_room()
                    socket.send_fds(self._control, [message], [theirs.fileno()])
                    await loop.sock_recv(ours, 1)
        except BaseException:
            ours.close()
            raise
        address = BrokerAddress(self.broker_id, host, 0)
        client = BrokerClient(address, CLIENT_ID, REQUEST_SECONDS, loop)
        await loop.create_unix_connection(lambda: client, sock=ours)
        return client

    async def report(self, problems: dict[Kind, list[str]]) -> None:
        """Make this process's standing problems part of the broker's health. Raises OSError."""
        text = "; ".join(detail for details in problems.values() for detail in details)
        await self._wait_for_room()
        self._control.sendall(_control_message(_PROBLEM, text))

    async def _wait_for_room(self) -> None:
        """Wait until a write to the control socket cannot block. It fills if the broker hangs."""
        while not platform.wait_for_sockets([], [self._control], 0)[1]:
            await asyncio.sleep(_POLL_SECONDS)


def _control_message(purpose: str, text: str) -> bytes:
    message = f"{purpose} {text}".encode(errors="replace")
    return message[:_CONTROL_MESSAGE_BYTES].ljust(_CONTROL_MESSAGE_BYTES, b"\0")
