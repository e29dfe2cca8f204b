"""The broker's handle on its management process.

The process reads the broker's config from standard input, so no password appears in its command
line or environment. To open a connection to the broker, it creates a socket pair and passes one end
over the control socket. These connections therefore need no address that others could connect to,
and no password that could be stolen.

A process that is launched while the broker is starting gets a second line of input once the broker
has started, with the ids and the dynamic settings.
"""

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from kavka.broker.console_host.trust import STARTUP_TOKEN, metadata_listener
from kavka.broker.network.connection import Connection
from kavka.broker.security.authorizer_factory import INTERNAL_PRINCIPAL
from kavka.config.limits import FRAME_BYTES_MAX_BEFORE_AUTHENTICATION
from kavka.config.listeners import MANAGEMENT, Endpoint
from kavka.runtime import children
from kavka.runtime.logged_errors import PUBLISHED_SECONDS
from kavka.runtime.loggers import get_logger
from kavka.runtime.standing_problems import Kind
from kavka.runtime.supervision import start_restarting

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.manager import ConnectionManager
    from kavka.config.broker import BrokerConfig

log = get_logger("kavka.management")

REQUESTS: Final = "requests"
LOGIN: Final = "login"
_MESSAGE_BYTES: Final = (
    256  # control messages are padded to this size, because the socket is a stream
)
_PROBLEM: Final = b"problem "
_RECEIVED: Final = b"."
_EXIT_SECONDS: Final = 3.0  # time for the process to exit before it is killed
_DRAIN_SECONDS: Final = 20.0  # the same, if it first finishes its requests
_FAILURE_SECONDS: Final = 45.0  # longer than any restart delay, and too short for an alarm
_DRAIN: Final = b"."
_ENDPOINT: Final = Endpoint(MANAGEMENT, "PLAINTEXT", "", 0)

_secret: Final = os.urandom(32)  # shared by all management processes of this broker
# Log recovery can occupy all of the event loop's own threads.
_threads: Final = ThreadPoolExecutor(thread_name_prefix="kavka-console")


class ManagementConnection(Connection):
    """A connection that the management process passed over the control socket."""

    __slots__ = ("_listener",)

    def __init__(
        self, manager: "ConnectionManager", sock: socket.socket, host: str, listener: str
    ) -> None:
        super().__init__(manager, sock, (host, 0), _ENDPOINT)
        self._listener = listener

    @property
    def listener(self) -> str:
        return self._listener


class ManagementProcess:
    """One run of the management process. Created by :meth:`start`; owned by the event loop."""

    def __init__(
        self,
        broker: "Broker | None",
        process: "subprocess.Popen[bytes]",
        control: socket.socket,
        on_end: Callable[[str], None],
    ) -> None:
        self._broker = broker
        self._loop = asyncio.get_running_loop()
        self._process = process
        self._control = control
        self._on_end = on_end
        self._ending: asyncio.Task[None] | None = None
        self._loop.add_reader(control.fileno(), self._on_control)

    @classmethod
    async def start(
        cls,
        config: "BrokerConfig",
        broker: "Broker | None",
        listening: Mapping[str, Sequence[socket.socket]],
        on_end: Callable[[str], None],
    ) -> "ManagementProcess":
        """Start the process; ``on_end`` later receives its exit status. Raises OSError.

        ``listening`` holds the listening sockets that the process inherits. Each key is the name of
        the startup parameter that passes those sockets to the process. ``broker`` is None while it
        is starting; call :meth:`attach` later.
        """
        ours, theirs = socket.socketpair()
        try:
            inherited = {name: [s.fileno() for s in each] for name, each in listening.items()}
            params = _startup_params(config, broker, **inherited, control=theirs.fileno())
            descriptors = [*chain(*inherited.values()), theirs.fileno()]
            process = await asyncio.wrap_future(_threads.submit(_launch, params, descriptors))
        except BaseException:
            ours.close()
            raise
        finally:
            theirs.close()
        ours.setblocking(False)
        return cls(broker, process, ours, on_end)

    def attach(self, broker: "Broker") -> None:
        """Tell the process that the broker has started, unless it knows."""
        if self._broker is None and self._ending is None:
            self._broker = broker
            _threads.submit(_write, self._process, _startup_params(broker.config, broker))

    def drain(self) -> None:
        """Ask the process to exit after it has responded to the requests in progress."""
        if self._ending is None:
            with contextlib.suppress(OSError):  # the process has just died
                self._control.send(_DRAIN)
            self._ending = start_restarting(partial(self._wait, _DRAIN_SECONDS), self._loop)

    def request_exit(self) -> None:
        """Close the control socket, which makes the process exit."""
        if self._control.fileno() >= 0:
            self._loop.remove_reader(self._control.fileno())
            self._control.close()
        if self._ending is None:
            self._ending = start_restarting(partial(self._wait, _EXIT_SECONDS), self._loop)

    async def end(self) -> None:
        """Call :meth:`request_exit` and wait for the process to exit."""
        self.request_exit()
        assert self._ending is not None
        await self._ending

    async def _wait(self, timeout: float) -> None:
        status = await self._loop.run_in_executor(_threads, _reap, self._process, timeout)
        self.request_exit()
        if self._broker is not None and self._process.returncode:
            self._broker.problems.set(Kind.CONSOLE_FAILED, [status], seconds=_FAILURE_SECONDS)
        self._on_end(status)

    # -- control messages -----------------------------------------------------------------------

    def _on_control(self) -> None:
        try:
            message, descriptors, _, _ = socket.recv_fds(self._control, _MESSAGE_BYTES, 1)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            message, descriptors = b"", []
        if not message:
            self.request_exit()
            return
        if message.startswith(_PROBLEM) and self._broker is not None:
            detail = message.removeprefix(_PROBLEM).rstrip(b"\0").decode(errors="ignore")
            self._broker.problems.set(Kind.CONSOLE_ERROR, [detail], seconds=PUBLISHED_SECONDS)
        for descriptor in descriptors:
            sock = socket.socket(fileno=descriptor)
            sock.setblocking(False)
            try:
                sock.send(_RECEIVED)
                self._connect(sock, *message.decode().rstrip("\0").split(" "))
            except ConnectionError:  # the management process has stopped waiting
                sock.close()
            except Exception:
                log.exception("Failed to accept a connection from the management process")
                sock.close()

    def _connect(self, sock: socket.socket, purpose: str, host: str) -> None:
        broker = self._broker
        assert broker is not None, "the process connects only to a started broker"
        listener = metadata_listener(broker.config, broker.advertised_endpoints)
        connection = ManagementConnection(broker.network.manager, sock, host, listener)
        if purpose == LOGIN:
            connection.max_frame = FRAME_BYTES_MAX_BEFORE_AUTHENTICATION
            connection.service = broker.authentication.console_authenticator(connection)
        else:
            connection.principal = INTERNAL_PRINCIPAL


def _startup_params(config: "BrokerConfig", broker: "Broker | None", **sockets: object) -> bytes:
    """Encode the startup parameters, which :mod:`kavka.management.startup` reads."""
    return json.dumps(
        {
            "static": config.static,
            "dynamic_default": config.dynamic_default,
            "dynamic_broker": config.dynamic_broker | config.closing,
            "broker_id": -1 if broker is None else broker.node_id,
            "cluster_id": "" if broker is None else broker.cluster_id,
            "secret": _secret.hex(),
            "startup_token": STARTUP_TOKEN,
            **sockets,
        }
    ).encode()


def _launch(params: bytes, descriptors: Sequence[int]) -> "subprocess.Popen[bytes]":
    process = subprocess.Popen(
        children.python_command("kavka.management"),
        stdin=subprocess.PIPE,
        stdout=sys.stderr.fileno(),  # keep the broker's stdout free of other output
        env=children.helper_environment(),
        pass_fds=descriptors,
    )
    _write(process, params)
    return process


def _write(process: "subprocess.Popen[bytes]", params: bytes) -> None:
    assert process.stdin is not None
    with contextlib.suppress(BrokenPipeError):  # the control socket will report the process's end
        process.stdin.write(params + b"\n")
        process.stdin.flush()


def _reap(process: "subprocess.Popen[bytes]", timeout: float) -> str:
    """Wait for the process, killing it after ``timeout``, and describe its exit status."""
    try:
        status = process.wait(timeout)
    except subprocess.TimeoutExpired:
        process.kill()
        status = process.wait()
    assert process.stdin is not None
    with contextlib.suppress(BrokenPipeError):
        process.stdin.close()
    return f"killed by signal {-status}" if status < 0 else f"exit status {status}"
