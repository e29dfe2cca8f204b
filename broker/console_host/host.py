"""The ports of the console and the schema registry, and the supervisor of their process.

The broker binds a port, so the port stays the same across restarts of the management process. The
first connection starts the process, which inherits the listening socket and accepts connections
itself. If the process dies it is restarted, and new connections wait in the listen backlog. The
process exits when its control socket closes, so it never outlives its broker.

If the broker is slow to start, the process can run before it, to respond to health probes.

Every broker loads this module, so the module imports nothing that the broker does not already need.
The code for a running process is in :mod:`kavka.broker.console_host.child`.
"""

import asyncio
import contextlib
import socket
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.network.listeners import ListenError, bind_addresses
from kavka.config.limits import LISTEN_BACKLOG
from kavka.config.listeners import MANAGEMENT, SCHEMA_REGISTRY_SETTING, Endpoint
from kavka.config.option import ConfigError
from kavka.config.options import base_name
from kavka.protocol.errors import KafkaError
from kavka.runtime import platform
from kavka.runtime.addresses import split_address
from kavka.runtime.backoff import backoff
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_essential, start_restarting

if TYPE_CHECKING:
    from kavka.broker.console_host.child import ManagementProcess
    from kavka.broker.context import Broker
    from kavka.config.broker import BrokerConfig

log = get_logger("kavka.management")

SETTING: Final = "management.listener"
_SERVICES: Final = {SETTING: "console", SCHEMA_REGISTRY_SETTING: "schema registry"}
_PORT_MAX: Final = 65_535
_TRY_AGAIN_SECONDS: Final = 2.0  # between attempts to bind a port that is in use
_PORT_RELEASE_SECONDS: Final = 1.0  # for a killed broker's management process to release the port
_STABLE_SECONDS: Final = 5.0  # a process that dies sooner is restarted with exponential backoff
_GRACE_SECONDS: Final = 1.0
_SLOW_START_SECONDS: Final = 3.0
"""The time after which a starting broker responds to health probes.

Scripts take an open port or ``/livez`` as a sign of readiness, which holds for a faster start.
"""
_CLIENTS_FIRST_SECONDS: Final = 0.2  # lets the clients that waited for startup go first
_JOB_CHECK_SECONDS: Final = 60.0
_PAUSE_SECONDS_MAX: Final = 30.0
_REJECT_DELAY_SECONDS: Final = 2.0  # from this restart delay on, waiting connections get a 503
_UNAVAILABLE_TEXT: Final = "The console failed to start. See the broker's log for the cause.\n"
_UNAVAILABLE_RESPONSE: Final = (
    "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nConnection: close\r\n"
    f"Content-Length: {len(_UNAVAILABLE_TEXT)}\r\n\r\n{_UNAVAILABLE_TEXT}"
).encode()

_RESTART_SETTINGS: Final = (
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
    "sasl.mechanism.inter.broker.protocol",
    "source.allow",
    "source.deny",
    "source.rule.sets",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
    "allowed.principals",
)
"""The dynamic configs that the management process uses. Changing one restarts the process."""


def address_of(config: "BrokerConfig", setting: str = SETTING) -> Endpoint | None:
    """Return a service's address, or None if the service is disabled. Raises ConfigError."""
    text = config.get_str(setting)
    if not text:
        return None
    host, port = split_address(text)
    if int(port) > _PORT_MAX:
        raise ConfigError(setting, f"Port {port} in {setting}={text} is above {_PORT_MAX}")
    return Endpoint(MANAGEMENT, "PLAINTEXT", host, int(port))


async def hold_console(config: "BrokerConfig") -> list[socket.socket]:
    """Bind the console's address for a broker in another process. Raises ListenError.

    Connections then wait while that broker is restarted. If the default address is in use, it is
    left to the broker.
    """
    address, taken = address_of(config), {each.port for each in config.listeners} - {0}
    if address is not None and address.port not in taken:
        try:
            return await _bound_when_free(address, SETTING)
        except ListenError:
            if is_explicit(config):
                raise
    return []


def is_explicit(config: "BrokerConfig") -> bool:
    """Return whether the user has chosen the console's address, so that a start needs it."""
    return config.is_set(SETTING) and SETTING not in config.image_defaults


class ManagementHost:
    """The owner of the management process and its ports. Runs on the event loop.

    Call :meth:`bind`, then :meth:`start`, and finally :meth:`stop`.
    """

    def __init__(self, config: "BrokerConfig", held: Sequence[socket.socket] = ()) -> None:
        self._config = config
        self._address = address_of(config)
        self._sockets = list(held)
        self._registry_address = address_of(config, SCHEMA_REGISTRY_SETTING)
        self._registry_sockets: list[socket.socket] = []
        self._watched = False  # whether the broker is waiting for the first connection
        self._job_check: asyncio.Task[None] | None = None
        self._child: ManagementProcess | None = None
        self._starting: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._bind_timer: asyncio.TimerHandle | None = None
        self._failures = 0
        self._restart_timer: asyncio.TimerHandle | None = None
        self._restarting = False  # the process is exiting for a planned restart
        self._stopped = False
        self._broker: Broker | None = None  # None until it has started
        self._loop = asyncio.get_running_loop()

    @property
    def url(self) -> str | None:
        """The console's URL, or None if no port is bound."""
        return self._url_of(self._sockets)

    @property
    def registry_url(self) -> str | None:
        """The schema registry's URL, or None if it is disabled."""
        return self._url_of(self._registry_sockets)

    @property
    def _all_sockets(self) -> list[socket.socket]:
        return [*self._sockets, *self._registry_sockets]

    def _url_of(self, sockets: list[socket.socket]) -> str | None:
        if not sockets:
            return None
        secured = any(each.protocol.endswith("SSL") for each in self._config.listeners)
        host, port = sockets[0].getsockname()[:2]
        if host in ("0.0.0.0", "::"):
            host = "localhost"
        return f"http{'s' * secured}://{f'[{host}]' if ':' in host else host}:{port}"

    async def bind(self) -> None:
        """Bind the addresses that are configured explicitly. Raises ListenError.

        Connections that arrive before :meth:`start` wait in the backlog, unless the start is slow.
        """
        if self._address is not None and not self._sockets and is_explicit(self._config):
            self._sockets = await _bound_when_free(self._address, SETTING)
        if self._registry_address is not None:
            self._registry_sockets = await _bound_when_free(
                self._registry_address, SCHEMA_REGISTRY_SETTING
            )
        if self._address is not None:
            self._bind_timer = self._loop.call_later(_SLOW_START_SECONDS, self._serve_probes)

    def start(self, broker: "Broker") -> None:
        """Make the console and the schema registry available. Call once the broker serves requests.

        If no address is configured for the console, its default address is bound late, so that
        the broker's own listeners get their ports first. If the port is in use, the console is
        unavailable until the port becomes free.
        """
        if self._address is None and self._registry_address is None:
            return
        self._broker = broker
        if self._bind_timer is not None:
            self._bind_timer.cancel()
        self._config.on_change(_RESTART_SETTINGS, self._settings_changed)
        broker.tls.on_overridden = partial(self._settings_changed, frozenset(_RESTART_SETTINGS))
        if self._address is not None and not self._sockets:
            try:
                self._sockets = _bound(self._address)
            except ListenError as error:
                log.warning("Console is unavailable until its port is free: %s", error)
                self._bind_later()
        if self._child is not None:
            self._attach(self._child)
        elif self._all_sockets and self._starting is None and self._timer is None:
            self._activate()

    async def stop(self) -> None:
        """Stop the process and close the ports."""
        self._stopped = True
        for timer in (self._timer, self._bind_timer, self._restart_timer):
            if timer is not None:
                timer.cancel()
        self._unwatch()
        if self._starting is not None:
            await self._starting
        if self._child is not None:
            await self._child.end()
        for each in self._all_sockets:
            each.close()
        self._sockets.clear()
        self._registry_sockets.clear()

    # -- the port -------------------------------------------------------------------------------

    def _serve_probes(self) -> None:
        """Let a connection start the process, although the broker is still starting."""
        assert self._address is not None
        # Until the broker listens, the kernel would let the console take a listener's port.
        if not self._sockets and all(e.port != self._address.port for e in self._config.listeners):
            with contextlib.suppress(ListenError):  # start() tries again, and reports it
                self._sockets = _bound(self._address)
        self._watch(self._sockets)

    def _watch(self, sockets: list[socket.socket]) -> None:
        self._watched = True
        for each in sockets:
            self._loop.add_reader(each.fileno(), self._start_child)

    def _activate(self) -> None:
        if self._config.get_str("profile") != "default":
            self._start_child()
            return
        self._watch(self._all_sockets)
        if self._sockets:
            self._job_check = start_restarting(self._check_for_jobs, self._loop)

    async def _check_for_jobs(self) -> None:
        """Start the management process for alarms, background tasks or an existing metric history.

        Without such work, the process starts only with the first connection to the console. This
        check is repeated periodically, because another broker's console may create alarms or tasks.
        """
        await asyncio.sleep(_CLIENTS_FIRST_SECONDS)
        from kavka.broker.console_host.data import (
            has_background_jobs,
            has_metric_history,
            has_unbound_logins,
            keep_copy,
        )

        assert self._broker is not None
        if not self._config.embedded:
            keep_copy(self._broker)
        if await self._loop.run_in_executor(None, has_metric_history, self._config.log_dirs):
            self._start_child()
            return
        store, is_first = self._broker.store, True
        while self._watched:
            try:
                if await has_background_jobs(store) or (
                    is_first and await has_unbound_logins(store)
                ):
                    self._start_child()
                    return
                is_first = False
            except KafkaError as error:
                log.debug("Failed to check for the console's background jobs: %s", error)
            await asyncio.sleep(_JOB_CHECK_SECONDS)

    def _unwatch(self) -> None:
        if self._watched:
            self._watched = False
            if self._job_check is not None and self._job_check is not asyncio.current_task():
                self._job_check.cancel()
            for each in self._all_sockets:
                self._loop.remove_reader(each.fileno())

    def _bind_later(self) -> None:
        self._bind_timer = self._loop.call_later(_TRY_AGAIN_SECONDS, self._try_again)

    def _try_again(self) -> None:
        assert self._address is not None
        if self._starting is not None:  # the starting process would not inherit the port
            self._bind_later()
            return
        try:
            self._sockets = _bound(self._address)
        except ListenError:
            self._bind_later()
            return
        if self._child is not None:  # the running process lacks the console's port
            self._restart()
        elif self._timer is None:
            self._activate()
        log.info("Console became available address=%s", self.url)

    # -- the process ----------------------------------------------------------------------------

    def _start_child(self) -> None:
        self._unwatch()
        self._timer = None
        if self._starting is None and not self._stopped:
            self._starting = start_essential(self._run_child(), self._loop)

    async def _run_child(self) -> None:
        from kavka.broker.console_host.child import ManagementProcess

        try:
            began = self._loop.time()
            listening = {"listening": self._sockets, "registry_listening": self._registry_sockets}
            self._child = await ManagementProcess.start(
                self._config, self._broker, listening, partial(self._child_ended, began)
            )
            self._attach(self._child)
        except Exception as error:
            log.warning(
                "Failed to start the management process: %s", error, exc_info=not self._failures
            )
            self._reject_backlog()
            self._start_later()
        finally:
            self._starting = None

    def _attach(self, child: "ManagementProcess") -> None:
        if self._broker is not None:
            child.attach(self._broker)
            # Without the console's port, the process runs only the schema registry.
            self._broker.is_console_running = bool(self._sockets)

    def _child_ended(self, began: float, status: str) -> None:
        self._child = None
        if self._broker is not None:
            self._broker.is_console_running = False
        if self._stopped:
            return
        self._restarting |= status == "exit status 0"  # a user has restarted the console
        if self._restarting or self._loop.time() - began >= _STABLE_SECONDS:
            self._failures = 0
        elif self._restart_delay() >= _REJECT_DELAY_SECONDS:
            self._reject_backlog()
        if not self._restarting:
            log.warning("Management process exited, restarting it: %s", status)
        self._restarting = False
        self._start_later()

    def _reject_backlog(self) -> None:
        """Send a 503 response to all connections in the backlog."""
        for each in self._all_sockets:
            with contextlib.suppress(OSError):  # raised when the backlog is empty
                while True:
                    client, _ = each.accept()
                    with client, contextlib.suppress(OSError):
                        client.setblocking(False)
                        client.send(_UNAVAILABLE_RESPONSE)
                        client.shutdown(socket.SHUT_WR)
                        # unread input would cause a reset that hides the response
                        client.recv(1 << 16)

    def _start_later(self) -> None:
        if self._stopped:
            return
        self._timer = self._loop.call_later(self._restart_delay(), self._start_child)
        self._failures += 1

    def _restart_delay(self) -> float:
        return backoff(self._failures, 0.5, _PAUSE_SECONDS_MAX)

    def _settings_changed(self, names: frozenset[str]) -> None:
        if all(map(_is_of_other_listener, names)):
            return
        # Delayed, so that a console request that made the change still gets its response.
        if self._restart_timer is None:
            self._restart_timer = self._loop.call_later(_GRACE_SECONDS, self._restart)

    def _restart(self) -> None:
        self._restart_timer = None
        if self._child is not None and not self._stopped:
            log.info("Restarting the management process after a config change")
            self._restarting = True
            self._child.drain()


def _is_of_other_listener(name: str) -> bool:
    """Return whether a config is an IP allow/deny rule of a listener other than the console's."""
    own = f"listener.name.{MANAGEMENT.lower()}."
    return base_name(name) in ("source.allow", "source.deny") and not name.startswith(own)


async def _bound_when_free(address: Endpoint, setting: str) -> list[socket.socket]:
    """Bind an address as :func:`_bound` does, but retry briefly if the port is in use."""
    loop = asyncio.get_running_loop()
    give_up = loop.time() + _PORT_RELEASE_SECONDS
    while True:
        try:
            return _bound(address, setting)
        except ListenError as error:
            if not error.taken or loop.time() >= give_up:
                raise
        await asyncio.sleep(_PORT_RELEASE_SECONDS / 10)


def _bound(address: Endpoint, setting: str = SETTING) -> list[socket.socket]:
    """Return listening sockets for ``address``. Raises ListenError."""
    sockets: list[socket.socket] = []
    port = address.port
    try:
        for family, host in bind_addresses(address.host, port):
            sock = socket.socket(family, socket.SOCK_STREAM)
            sockets.append(sock)
            sock.setblocking(False)
            platform.allow_rebind(sock)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            dual_stack = family == socket.AF_INET6 and not address.host
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
            platform.require_unshared_port(family, host, port, dual_stack=dual_stack)
            sock.bind((host, port))
            sock.listen(LISTEN_BACKLOG)  # until then, another starting broker could take the port
            port = sock.getsockname()[1]
    except OSError as error:
        for sock in sockets:
            with contextlib.suppress(OSError):
                sock.close()
        raise _listen_error(address, setting, error) from error
    return sockets


def _listen_error(address: Endpoint, setting: str, error: OSError) -> ListenError:
    import errno

    taken = error.errno == errno.EADDRINUSE
    what = (
        "is taken by another process" if taken else f"cannot be bound ({error.strerror or error})"
    )
    host = f"[{address.host}]" if ":" in address.host else address.host
    service = _SERVICES[setting]
    failure = ListenError(
        f"The address {host}:{address.port} of the {service} {what}: choose another one in "
        f"{setting}, or set it to an empty value to disable the {service}"
    )
    failure.taken = taken
    return failure
