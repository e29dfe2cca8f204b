"""Broker startup and shutdown (Kafka's ``KafkaServer``), and the ``kavka serve`` process.

A failed startup reports in one sentence what to change. The "is ready" line is printed once the
logs are recovered and the listeners are bound.
"""

import asyncio
import contextlib
import gc
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kavka.audit.files import BROKER_AUDIT_FILE, add_audit_file
from kavka.broker.assembly import Assembly
from kavka.broker.console_host.host import ManagementHost
from kavka.broker.logging.watchdog import LoopWatchdog
from kavka.broker.network.listeners import ListenError
from kavka.broker.network.socket_server import UnsupportedProtocol
from kavka.broker.statistics.counters import collections
from kavka.broker.world import World
from kavka.config.dynamic import with_undo_advice
from kavka.config.option import ConfigError
from kavka.config.volumes import main_directory
from kavka.replication.membership.registration import RegistrationError
from kavka.replication.store.base import StoreError
from kavka.runtime import log_format, platform
from kavka.runtime.clock import SystemClock
from kavka.runtime.clock_jumps import GuardedClock
from kavka.runtime.log_output import flush_log, print_line
from kavka.runtime.loggers import get_logger
from kavka.runtime.stop_signals import StopSignals
from kavka.runtime.supervision import (
    FatalError,
    handling_fatal_errors,
    start_essential,
    start_logged,
)
from kavka.storage.directories.meta import FATAL_SIGNAL, LogDirectoryError

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.config.broker import BrokerConfig
    from kavka.config.listeners import Endpoint
    from kavka.runtime.clock import Clock
    from kavka.storage.fs import FileSystem

log = get_logger("kavka.server")

_GC_THRESHOLDS: Final = (2_000, 5, 250)
"""Garbage collector thresholds, chosen to keep collections short.

A collection pauses all clients, for about 0.1 ms per 2,000 objects.
"""

_SWITCH_SECONDS: Final = 0.0005
"""The longest time that another thread may hold the GIL while the event loop waits for it.

Python's default is 5 ms.
"""

_LOAD_SECONDS: Final = 0.25
"""The longest time that the "is ready" line waits for the coordinators to load.

Loading usually takes a few milliseconds, and waiting for it spares scripts a
COORDINATOR_LOAD_IN_PROGRESS error. The listeners are already open during the wait.
"""

_FATAL_SHUTDOWN_SECONDS: Final = 60.0
"""The longest time that a shutdown after a fatal error may take."""

_EXPECTED: Final = (
    ConfigError,
    FatalError,
    ListenError,
    LogDirectoryError,
    RegistrationError,
    StoreError,
    UnsupportedProtocol,
)


class StartupError(Exception):
    """The broker cannot start; the message is one sentence that says what to change."""


class Server:
    """One broker. It runs on the event loop that calls :meth:`start`, and cannot be restarted."""

    def __init__(
        self,
        config: "BrokerConfig",
        clock: "Clock | None" = None,
        fs: "FileSystem | None" = None,
        *,
        world: World | None = None,
    ) -> None:
        """Create a broker without starting it.

        ``clock`` and ``fs`` override the clock and the file system of ``world``.
        """
        world = world or World()
        world = world._replace(clock=clock or world.clock, disk=fs or world.disk)
        if type(world.clock) is SystemClock:  # any other clock moves as its owner intends
            world = world._replace(clock=GuardedClock())
        self._assembly = Assembly(config, world)
        self._supervising = contextlib.ExitStack()
        self._crashed = asyncio.Event()
        self.fatal_error: FatalError | None = None
        """The failure of an essential task or thread, if that is why :attr:`failed` is set."""

    @property
    def broker(self) -> "Broker":
        """The broker's components. They exist once :meth:`start` has returned."""
        assert self._assembly.broker is not None, "the broker has not been started"
        return self._assembly.broker

    @property
    def bound(self) -> "list[Endpoint]":
        """The endpoints that the listeners are bound to."""
        return self.broker.listeners.bound

    @property
    def advertised(self) -> "list[Endpoint]":
        """The endpoints that are advertised to clients."""
        return self.broker.listeners.advertised

    @property
    def failed(self) -> asyncio.Event:
        """The event that is set on a fatal error, such as the loss of all log directories."""
        return self._assembly.failed

    async def start(self, *, load_seconds: float | None = None) -> None:
        """Start the broker and accept clients.

        Returns when the coordinators have loaded, or after waiting ``load_seconds`` for them.
        Raises StartupError for problems that the user can fix. After any failure, the components
        that had started are stopped.
        """
        _require_supported(self._assembly.world.disk)
        self._supervising.enter_context(handling_fatal_errors(self._on_fatal_error))
        try:
            await _run_until(self._crashed, self._assembly.build(load_seconds))
            if self.fatal_error is not None:
                raise self.fatal_error
        except _EXPECTED as error:
            await self._tear_down()
            raise StartupError(with_undo_advice(self._assembly.config, str(error))) from error
        except OSError as error:
            await self._tear_down()
            what = error.filename or "a file"
            raise StartupError(
                f"Cannot use {what}: {error.strerror or error}; check log.dirs and its permissions"
            ) from error
        except BaseException:
            await self._tear_down()
            raise

    async def run_until(self, stop: asyncio.Event) -> None:
        """Wait until ``stop`` is set, or until there is a :attr:`fatal_error`."""
        await _run_until(stop, self._crashed.wait())

    async def stop(self) -> None:
        """Finish pending requests, flush and close the logs, and mark the shutdown as clean."""
        await self._tear_down()
        log.info("Broker stopped broker=%d", self.broker.node_id)

    async def _tear_down(self) -> None:
        self._supervising.close()  # from here on, a failure is only logged
        await self._assembly.tear_down()

    def _on_fatal_error(self, error: FatalError) -> None:
        if self.fatal_error is None:
            log.critical("Shutting down: %s", error)
            self.fatal_error = error
            self._crashed.set()
            self.failed.set()


def _require_supported(disk: "FileSystem") -> None:
    """Raise StartupError if this operating system cannot store a broker's data on ``disk``."""
    if platform.HAS_POSIX_FILES:
        return
    from kavka.storage.memory_fs import MemoryFileSystem

    if not isinstance(disk, MemoryFileSystem):
        raise StartupError(
            "A broker with data on disk needs Linux or macOS; on this system, run "
            "kavka serve --ephemeral without log.dirs, or use the in-memory test fixture"
        )


# -- the process ------------------------------------------------------------------------------


WhileServing = Callable[[Server], Coroutine[Any, Any, None]]
"""A task that starts when the broker is ready, and is cancelled before it stops."""


class Supervised(NamedTuple):
    """The link from one of several brokers of a machine to their supervisor."""

    name: str = ""  # marks the broker's log lines
    console: Sequence[socket.socket] = ()  # see hold_console
    watch: Callable[[asyncio.Event], None] | None = None
    """A function that arranges for the event to be set when the broker must stop."""


def run(
    config: "BrokerConfig",
    while_serving: WhileServing | None = None,
    link: Supervised | None = None,
) -> int:
    """Run a broker until a stop signal, and return the exit status."""
    gc.disable()  # until the long-lived objects have been created
    sys.setswitchinterval(_SWITCH_SECONDS)
    link = link or Supervised()
    log_format.set_up(config.get_str("log.level"), broker=link.name)
    platform.raise_open_file_limit()
    try:
        _require_supported(World().disk)
        add_audit_file(main_directory(config.log_dirs), BROKER_AUDIT_FILE)
        with asyncio.Runner(loop_factory=platform.new_event_loop) as runner:
            return runner.run(_serve_supervised(config, while_serving, link))
    except StartupError as error:
        flush_log()
        print_line(f"kavka: {error}", sys.stderr)
    except Exception:
        log.critical("Broker failed", exc_info=True)
    return 1


async def _serve_supervised(
    config: "BrokerConfig", while_serving: WhileServing | None, link: Supervised
) -> int:
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    signals = StopSignals(stop.set)
    if link.watch is not None:
        link.watch(stop)
    try:
        with handling_fatal_errors(_limit_shutdown):
            status = await _serve(config, while_serving, stop, link.console)
    finally:  # the process may still wait for threads, such as those of a failed log recovery
        platform.remove_signal_handler(loop, signal.SIGTERM)
    if not status:
        signals.end_if_hung_up()
    if status is None:  # log recovery cannot be cancelled, so the next start repeats it
        flush_log()
        os._exit(0)
    return status


def _limit_shutdown(error: FatalError) -> None:
    """End the process with status 1 if the shutdown hangs, as it may wait for what has failed."""
    import faulthandler

    with contextlib.suppress(RuntimeError):  # the system has no thread to spare
        faulthandler.dump_traceback_later(_FATAL_SHUTDOWN_SECONDS, exit=True)
        # faulthandler prints the stacks first, and never exits if standard error is blocked.
        timer = threading.Timer(_FATAL_SHUTDOWN_SECONDS + 1, os._exit, (1,))
        timer.daemon = True
        timer.start()


async def _serve(
    config: "BrokerConfig",
    while_serving: WhileServing | None,
    stop: asyncio.Event,
    held: Sequence[socket.socket],
) -> int | None:
    """Serve until ``stop`` is set. Return the exit status, or None if it interrupted the start."""
    # An embedded broker needs neither of these.
    from kavka.broker.process_watch import watch_process
    from kavka.broker.produce.walk_compiler import compile_when_busy

    server = Server(config, world=World(producer_ids_from_clock=True))
    try:
        console = ManagementHost(config, held)
        await console.bind()
    except (ConfigError, ListenError) as error:
        raise StartupError(str(error)) from None
    try:
        if not await _run_until(stop, server.start(load_seconds=_LOAD_SECONDS)):
            await console.stop()
            return None
    except Exception:
        await console.stop()
        raise
    _record_fatal_signals(server.broker, World().disk)
    console.start(server.broker)
    # The objects that exist now are long-lived, so the collector can skip them.
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)
    gc.enable()
    collections.watch()
    LoopWatchdog(config, asyncio.get_running_loop())
    addresses = ", ".join(map(str, server.bound))
    facts = f"broker={server.broker.node_id} cluster={server.broker.cluster_id}"
    if server.advertised != server.bound:
        facts += f" advertised={','.join(map(str, server.advertised))}"
    if console.url is not None:
        facts += f" console={console.url}"
    if console.registry_url is not None:
        facts += f" schema_registry={console.registry_url}"
    if console.url is not None and config.get_str("management.local.access") == "none":
        from kavka.broker.console_host.trust import STARTUP_TOKEN, is_open_without_users

        if is_open_without_users(server.broker):
            facts += f" login={console.url}/login?token={STARTUP_TOKEN}"
    print_line(f"kavka is ready at {addresses} {facts}", sys.stdout)
    tasks = [start_essential(watch_process(server)), start_logged(compile_when_busy())]
    if while_serving is not None:
        tasks.append(start_essential(while_serving(server)))
    await _run_until(stop, server.failed.wait())
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)  # they record the stop, which the broker must be there to finish
    await console.stop()
    await server.stop()
    return 1 if server.failed.is_set() else 0


def _record_fatal_signals(broker: "Broker", disk: "FileSystem") -> None:
    """Let the next start tell a death by SIGBUS, which means lost writes, from a harmless kill."""
    import faulthandler

    for directory in broker.logs.directories.online():  # all are emptied, and the last is used
        with contextlib.suppress(OSError):
            file = disk.open(os.path.join(directory.path, FATAL_SIGNAL), write=True, create=True)
            disk.truncate(file, 0)
            faulthandler.enable(file)


async def _run_until(stop: asyncio.Event, work: Coroutine[Any, Any, object]) -> bool:
    """Run ``work`` and return True, or cancel it and return False if ``stop`` is set first."""
    loop = asyncio.get_running_loop()
    working, stopping = loop.create_task(work), loop.create_task(stop.wait())
    try:
        await asyncio.wait((working, stopping), return_when=asyncio.FIRST_COMPLETED)
    finally:
        stopping.cancel()
        if interrupted := working.cancel():
            with contextlib.suppress(asyncio.CancelledError):
                await working
    if not interrupted:
        working.result()
    return not interrupted
