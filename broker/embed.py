"""An embedded broker that runs in a background thread, for tests and small tools."""

import asyncio
import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final

from kavka.broker import observer
from kavka.config import load
from kavka.config.option import ConfigError
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.world import World
    from kavka.config.broker import BrokerConfig

log = get_logger("kavka.config")

START_SECONDS: Final = 60.0
_WORKERS_MAX: Final = 8
_DEFAULTS: Final = {"listeners": "PLAINTEXT://127.0.0.1:0"}


class EmbeddedBroker:
    """A broker in a background thread, listening on a free port of 127.0.0.1.

    It behaves like ``kavka serve``, but leaves the process's logging, signal handlers and garbage
    collector alone. With :data:`kavka.testing.SETTINGS`, it rejects what Kafka rejects. For fault
    injection and other test helpers, use :class:`kavka.testing.Kavka`.

    Args:
        settings: Broker settings, named as in ``server.properties``.
        data_dir: Directory for the broker's data, which a later broker can open again. By default
            a temporary directory is used and deleted when the broker stops.
        world: The broker's clock, disk and network; see :class:`kavka.broker.world.World`.

    Example::

        with EmbeddedBroker() as broker:
            producer = KafkaProducer(bootstrap_servers=broker.bootstrap)
    """

    def __init__(
        self,
        settings: Mapping[str, str] | None = None,
        *,
        data_dir: str | None = None,
        world: "World | None" = None,
    ) -> None:
        self._settings = {**_DEFAULTS, **(settings or {})}
        self._data_dir = data_dir
        self._world = world
        self._temporary: str | None = None
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self._ready = threading.Event()
        self._failure: BaseException | None = None
        self._addresses: dict[str, str] = {}
        self._parts: Broker | None = None

    @property
    def bootstrap(self) -> str:
        """The ``host:port`` of the first listener, for a client's ``bootstrap.servers``."""
        assert self._addresses, "the broker has not been started"
        return next(iter(self._addresses.values()))

    @property
    def addresses(self) -> Mapping[str, str]:
        """The advertised ``host:port`` of each listener, by listener name."""
        return self._addresses

    @property
    def parts(self) -> "Broker":
        """The running broker's components. Use them only on its event loop, ``parts.loop``."""
        assert self._parts is not None, "the broker is not running"
        return self._parts

    def start(self) -> "EmbeddedBroker":
        """Start the broker, wait until clients can connect, and return ``self``.

        Raises:
            ConfigError: If a setting is invalid.
            StartupError: If the broker cannot start, for example because its port is in use.
        """
        assert self._thread is None, "the broker is already running"
        directory = self._data_dir
        if directory is None:
            import tempfile  # slow to import, and in-memory brokers do not need it

            directory = self._temporary = tempfile.mkdtemp(prefix="kavka-")
        try:
            loaded = load.from_mapping({"log.dirs": directory, **self._settings}, os.environ)
            if loaded.config.get_str("brokers.per.machine") != "1":
                raise ConfigError("brokers.per.machine", "brokers.per.machine needs kavka serve")
            for warning in loaded.warnings:
                log.warning("%s", warning)
            self._ready.clear()
            self._failure = None
            self._thread = threading.Thread(
                target=self._run, args=(loaded.config,), name="kavka-broker", daemon=True
            )
            self._thread.start()
            if not self._ready.wait(START_SECONDS):
                raise TimeoutError(f"the broker was not ready after {START_SECONDS:.0f} s")
            if self._failure is not None:
                raise self._failure
            observer.current.ready(self)
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        """Shut the broker down cleanly. Does nothing if it is not running.

        Raises:
            FatalError: If the broker has stopped by itself, because an essential task failed.
        """
        observer.current.ending(self)
        thread, self._thread = self._thread, None
        if thread is not None:
            loop, stop = self._loop, self._stop
            if loop is not None and stop is not None and thread.is_alive():
                with suppress(RuntimeError):  # a failed start has closed the loop
                    loop.call_soon_threadsafe(stop.set)
            thread.join()
        was_ready, self._addresses = bool(self._addresses), {}
        self._parts = self._loop = self._stop = None
        if self._temporary is not None:
            import shutil

            shutil.rmtree(self._temporary, ignore_errors=True)
            self._temporary = None
        if was_ready and self._failure is not None:
            raise self._failure

    def __enter__(self) -> "EmbeddedBroker":
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    def _run(self, config: "BrokerConfig") -> None:
        # Imported here so that importing this module stays cheap.
        from kavka.broker.world import World
        from kavka.runtime.executor import DaemonExecutor
        from kavka.runtime.native_tasks import use_native_tasks

        world = observer.current.world_for(self, self._world or World())
        try:
            with asyncio.Runner(loop_factory=world.new_event_loop) as runner:
                use_native_tasks(runner.get_loop())
                runner.get_loop().set_default_executor(DaemonExecutor("kavka-worker", _WORKERS_MAX))
                runner.run(self._serve(config, world))
        except BaseException as error:
            self._failure = error
        finally:
            self._ready.set()

    async def _serve(self, config: "BrokerConfig", world: "World") -> None:
        from kavka.broker.server import Server

        self._loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        if self._thread is None:  # stop() came before there was a loop to tell
            return
        server = Server(config, world=world)
        await server.start()
        self._parts = server.broker
        try:
            self._addresses = {
                endpoint.name: f"{endpoint.host}:{endpoint.port}" for endpoint in server.advertised
            }
            self._ready.set()
            await server.run_until(self._stop)
        finally:
            await server.stop()
        if server.fatal_error is not None:
            raise server.fatal_error
