"""The schema registry of a test fixture, which keeps its schemas in memory or in its folder.

The registry runs in its own thread and does not depend on the brokers. It therefore works on every
operating system, and stays available during a simulated broker outage. It needs no credentials.
"""

import asyncio
import logging
import socket
import threading
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kavka.broker.controlled_time import ControlledClock
from kavka.config.limits import LISTEN_BACKLOG
from kavka.config.listeners import ALL_INTERFACES, SCHEMA_REGISTRY_SETTING
from kavka.runtime import platform
from kavka.runtime.addresses import format_address, split_address
from kavka.runtime.http_client import USER_AGENT
from kavka.runtime.native_tasks import use_native_tasks

if TYPE_CHECKING:
    from starlette.requests import Request

    from kavka.management.registry.store import MemoryStore

_LOOPBACK: Final = "127.0.0.1"
_SCHEMA_FILE: Final = ".kavka_test_schemas"


class _Running(NamedTuple):
    url: str
    thread: threading.Thread
    loop: asyncio.AbstractEventLoop
    store: "MemoryStore"
    stop: Callable[[], None]
    respond: Callable[[str, str, bytes], Coroutine[Any, Any, tuple[int, bytes]]]


class FixtureRegistry:
    """A schema registry that starts on first use. Its methods can be called from any thread."""

    def __init__(
        self,
        settings: Mapping[str, str],
        cluster_id: str,
        also_at: str = "",
        folder: str | None = None,
    ) -> None:
        """Create the registry, and start it right away if ``settings`` specifies its address.

        ``also_at`` is an additional host name by which clients reach the fixture. If it is given
        and the registry has no fixed port, the registry listens on all network interfaces.
        ``folder`` is the directory in which the schemas outlast the fixture.
        """
        address = settings.get(SCHEMA_REGISTRY_SETTING)
        host, port = split_address(address or f"{_LOOPBACK}:0")
        self._port = int(port)
        self._host = "" if also_at and not self._port else host
        names = ("localhost", self._host, also_at, *settings.get("management.hosts", "").split(","))
        self._names = {each.strip().lower() for each in names} - {""}
        self._file = None if folder is None else Path(folder, _SCHEMA_FILE)
        self._settings = settings
        self._cluster_id = cluster_id
        self._lock = threading.Lock()
        self._running: _Running | None = None
        self._before_outage: _Running | None = None
        self.fails_request: Callable[[str], bool] = lambda _: False
        """Asked about the path of each request of an application, which chaos can fail."""
        if address:
            self.url()

    def url(self) -> str:
        """Return the registry's URL, starting the registry first if it has never run.

        Raises StartupError if the registry cannot listen on its address.
        """
        with self._lock:
            return (self._running or self._before_outage or self._start()).url

    def call(self, method: str, target: str, body: str) -> tuple[int, str]:
        """Handle a request of the fixture itself, and return the response's status and body.

        It uses no connection, so it also works during an outage.
        """
        with self._lock:
            running = self._running or self._start(listens=self._before_outage is None)
            request = running.respond(method, target, body.encode())
            status, content = asyncio.run_coroutine_threadsafe(request, running.loop).result()
        return status, content.decode()

    def begin_outage(self) -> None:
        """Close all connections and refuse new ones."""
        with self._lock:
            if self._before_outage is None:
                self._before_outage = self._running or self._start()
                self._stop()

    def end_outage(self) -> None:
        """Serve the same schemas at the same address again. Does nothing without an outage."""
        with self._lock:
            if self._before_outage is not None:
                self._stop()
                self._start()
                self._before_outage = None

    def clear(self) -> None:
        """Delete all schemas and registry settings. Schema ids start at 1 again."""

        async def clear(store: "MemoryStore") -> None:
            store.clear()

        with self._lock:
            if (running := self._running) is not None:
                asyncio.run_coroutine_threadsafe(clear(running.store), running.loop).result()
            elif self._file is not None:
                self._file.unlink(missing_ok=True)

    def close(self) -> None:
        with self._lock:
            self._before_outage = None
            self._stop()

    def _start(self, *, listens: bool = True) -> _Running:
        started: Future[_Running] = Future()
        threading.Thread(
            target=self._run, args=(started, listens), name="kavka-registry", daemon=True
        ).start()
        self._running = started.result()
        return self._running

    def _stop(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            running.loop.call_soon_threadsafe(running.stop)
            running.thread.join()

    def _run(self, started: "Future[_Running]", listens: bool) -> None:
        try:
            with (
                self._listen() if listens else nullcontext() as listener,
                asyncio.Runner(loop_factory=ControlledClock().new_event_loop) as runner,
            ):
                use_native_tasks(runner.get_loop())
                runner.run(self._serve(listener, started))
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)

    def _open_store(self) -> "MemoryStore":
        from kavka.management.registry.store import MemoryStore
        from kavka.testing.brokers.schema_file import SchemaFile

        level = self._settings.get("schema.registry.compatibility.level")
        return MemoryStore(level) if self._file is None else SchemaFile(self._file, level)

    def _listen(self) -> socket.socket:
        from kavka.broker.server import StartupError

        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        try:
            platform.require_unshared_port(family, self._host, self._port)
            listener = socket.create_server(
                (self._host, self._port), family=family, backlog=LISTEN_BACKLOG
            )
        except OSError as error:
            raise StartupError(f"The schema registry cannot listen: {error.strerror}") from None
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._port = listener.getsockname()[1]  # to return to after an outage
        return listener

    async def _serve(self, listener: socket.socket | None, started: "Future[_Running]") -> None:
        import uvicorn.config

        from kavka.management.problems import Problem
        from kavka.management.registry.api import respond
        from kavka.management.registry.application import application
        from kavka.management.registry.calls import Caller
        from kavka.management.registry.cors import Cors
        from kavka.management.registry.limits import MAX_CONNECTIONS
        from kavka.management.registry.service import Registry
        from kavka.management.server import Server

        async def admit(request: "Request") -> Caller:
            is_ours = request.headers.get("user-agent") == USER_AGENT  # as from the kavka command
            if not is_ours and self.fails_request(request.scope["path"]):
                raise Problem(503, "UNAVAILABLE", "Service Unavailable (chaos: registry-outage)")
            return Caller()

        # The import may have called a test's mock of logging.getLogger.
        uvicorn.config.logger = logging.getLogger("uvicorn.error")
        store = self._before_outage.store if self._before_outage else self._open_store()
        stopping = asyncio.Event()
        registry = Registry(store, self._cluster_id)
        served = application(registry, admit, self._names, Cors.of(self._settings.get))
        server = Server(served, None, None, MAX_CONNECTIONS)
        server.start([] if listener is None else [listener])
        host = _LOOPBACK if self._host in ("", "0.0.0.0") else self._host
        address = format_address("::1" if host in ALL_INTERFACES else host, self._port)
        thread, loop = threading.current_thread(), asyncio.get_running_loop()
        call = partial(respond, registry, Caller())
        started.set_result(_Running(f"http://{address}", thread, loop, store, stopping.set, call))
        await stopping.wait()
        server.abort()
        registry.parser.close()
