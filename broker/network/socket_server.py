"""A broker's listeners and connections, configured from its settings (Kafka's ``SocketServer``)."""

import asyncio
import heapq
import socket
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.network.admission import (
    Admission,
    AdmissionLimits,
    RateWindow,
    is_loopback_exempt,
    limits_of,
)
from kavka.broker.network.buffers import BufferPool
from kavka.broker.network.connection import Connection, Service
from kavka.broker.network.context import ConnectionLimits
from kavka.broker.network.host_limits import HostLimits
from kavka.broker.network.listeners import (
    AuthenticatorFactory,
    Listener,
    ListenError,
    OpenSocket,
    TlsSettings,
)
from kavka.broker.network.manager import ConnectionManager
from kavka.config.dynamic import with_undo_advice
from kavka.config.limits import (
    FRAME_MEMORY_BYTES_MAX,
    FRAME_MEMORY_IDLE_BYTES_MAX,
    PENDING_REQUESTS_PER_CONNECTION_MAX,
    QUEUED_BYTES_PER_CONNECTION_MAX,
    RECEIVE_BUFFER_BYTES,
)
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.option import ConfigError
from kavka.runtime.host_name import full_host_name
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.config.listeners import Endpoint
    from kavka.runtime.clock import Clock

log = get_logger("kavka.network")

_ADMISSION_SETTINGS: Final = (
    "max.connections",
    "max.connections.per.ip",
    "max.connections.per.ip.overrides",
    "max.connection.creation.rate",
    "instance.flavour",
    "source.allow",
    "source.deny",
    "source.rule.sets",
)
_WILDCARDS: Final = ("", "0.0.0.0", "::")

type TlsFactory = Callable[[Endpoint], TlsSettings]
type Wrapper = Callable[[Service], Service]


def _unwrapped(service: Service) -> Service:
    return service


class UnsupportedProtocol(Exception):
    """A listener is configured with a security protocol that this broker does not support."""


LISTEN_ERRORS: Final = (ListenError, UnsupportedProtocol, ConfigError)
"""The errors that opening a listener can raise. Their messages say which setting to change."""


class Rebinding:
    """A prepared listener change: sockets bound for settings that are not in effect yet.

    If the settings take effect, :class:`SocketServer` adopts the listeners and commits the change.
    Otherwise :meth:`abandon` restores the previous state.
    """

    def __init__(
        self, endpoints: "list[Endpoint]", closing: list[Listener], validate_only: bool
    ) -> None:
        self.endpoints = endpoints
        self.pending = True  # neither committed nor abandoned
        self._trial = validate_only
        self.opened: dict[str, Listener] = {}
        self.closing = closing  # listeners that are removed or get a new address
        self._suspended: list[Listener] = []

    def open(self, listener: Listener) -> None:
        """Bind a new listener. Raises ListenError.

        The port may still be held by an old listener that this reconfiguration removes or moves. In
        that case the old listener is closed first. If the change is abandoned later,
        :meth:`abandon` reopens the old listener.
        """
        try:
            listener.bind()
        except ListenError as error:
            conflicting = [
                each
                for each in self.closing
                if each.is_bound and each.address[1] == listener.endpoint.port
            ]
            if not error.taken or not conflicting:
                raise
            if self._trial:
                return  # a dry run must not interrupt clients
            for each in conflicting:
                each.accept_pending()
                each.close()
                self._suspended.append(each)
            listener.bind()
        self.opened[listener.name] = listener

    def abandon(self) -> None:
        """Undo the prepared listener change, unless it has been committed.

        The new listeners are closed, and the old listeners that gave up their ports are reopened.
        """
        self.pending = False
        for listener in self.opened.values():
            listener.close()
        self.opened.clear()
        suspended, self._suspended = self._suspended, []
        for listener in suspended:
            try:
                listener.bind()
                listener.listen()
            except ListenError as error:
                log.error("Could not open a listener: %s", error)

    def commit(self) -> None:
        """Mark the change as applied, so that :meth:`abandon` leaves the new listeners open."""
        self.pending = False
        self.opened = {}
        self._suspended = []


class SocketServer:
    """All listeners and connections of one broker.

    Call :meth:`bind` before loading data, :meth:`listen` once the broker is ready, and
    :meth:`close` at the end. Listeners follow dynamic settings without disturbing the connections
    of other listeners.
    """

    def __init__(
        self,
        config: "BrokerConfig",
        clock: "Clock",
        loop: asyncio.AbstractEventLoop,
        *,
        open_socket: "OpenSocket" = socket.socket,
        authenticators: "AuthenticatorFactory | None" = None,
        tls: "TlsFactory | None" = None,
    ) -> None:
        """Create the server. SASL listeners need ``authenticators``; TLS listeners need ``tls``."""
        self._config = config
        self._open_socket = open_socket
        self._authenticators = authenticators
        self._wrap: Wrapper = _unwrapped
        self._tls = tls
        self.on_addresses: Callable[[], None] = lambda: None
        """Called after the bound or advertised addresses have changed."""
        window = RateWindow(
            config.get_int("quota.window.num"), config.get_int("quota.window.size.seconds")
        )
        self._host_limits = HostLimits(lambda: self.admission.set_limits(self._limits()))
        self._host_limits.update(config.max_connections_overrides, may_block=True)
        self.admission: Admission = Admission(self._limits(), clock, window)
        self.admission.on_excess = self._close_least_recently_used
        budget = config.get_int("queued.max.request.bytes")
        idle_ms = config.get_int("connections.max.idle.ms")
        bounds = ConnectionLimits(
            max_frame=config.get_int("socket.request.max.bytes"),
            in_flight=PENDING_REQUESTS_PER_CONNECTION_MAX,
            output=QUEUED_BYTES_PER_CONNECTION_MAX,
            idle=idle_ms / 1000 if idle_ms >= 0 else float("inf"),
        )
        self.manager = ConnectionManager(
            loop,
            clock,
            bounds,
            BufferPool(
                budget if budget > 0 else FRAME_MEMORY_BYTES_MAX, FRAME_MEMORY_IDLE_BYTES_MAX
            ),
            RECEIVE_BUFFER_BYTES,
        )
        self.manager.tls_ports = self._tls_ports
        self._listeners: dict[str, Listener] = {}
        self._listening = False
        self._stopped = False
        self._rebinding: Rebinding | None = None
        config.on_change(_ADMISSION_SETTINGS, self._on_admission_settings)
        config.on_replaced(self._on_dynamic_settings)
        config.on_change(LISTENER_SETTINGS, self._on_address_settings)

    def open_listeners(self) -> list[Listener]:
        """Return the listeners whose address is bound."""
        return [each for each in self._listeners.values() if each.is_bound]

    def exhausted_listeners(self) -> list[str]:
        """Describe each listener to which no new client can connect."""
        return [
            f"listener {name}: {reason}"
            for name, listener in self._listeners.items()
            if (reason := listener.exhaustion)
        ]

    def failed_listeners(self) -> list[str]:
        """Describe each configured listener that is not open."""
        is_changing = self._rebinding is not None and self._rebinding.pending
        if is_changing or self._stopped:
            return []
        bound = {name for name, listener in self._listeners.items() if listener.is_bound}
        return [f"{each} is not open" for each in self._config.listeners if each.name not in bound]

    # -- lifecycle ------------------------------------------------------------------------

    def bind(self) -> None:
        """Bind all listeners.

        Raises ListenError, UnsupportedProtocol, and ConfigError for invalid TLS settings.
        """
        try:
            for endpoint in self._config.listeners:
                listener = self._listeners[endpoint.name] = self._listener(endpoint)
                listener.bind()
        except Exception:
            self.close()
            raise

    def listen(self, dispatcher: Service, wrap: Wrapper = _unwrapped) -> None:
        """Start accepting connections for ``dispatcher``. Raises ListenError.

        ``wrap`` may put another service in front of the dispatcher and of each authenticator.
        """
        self._wrap = wrap
        self.manager.serve_with(wrap(dispatcher), dispatcher)
        self.manager.start()
        self._listening = True
        for listener in self._listeners.values():
            listener.listen()

    def stop_listening(self) -> None:
        """Close the listeners, but keep the connections."""
        self._stopped = True
        for listener in self._listeners.values():
            listener.close()
        self._listeners = {}

    def close(self) -> None:
        """Close listeners and connections."""
        self.stop_listening()
        self._host_limits.cancel_lookups()
        self.manager.close()

    def _listener(self, endpoint: "Endpoint") -> Listener:
        authenticated = endpoint.protocol.startswith("SASL_")
        encrypted = endpoint.protocol.endswith("SSL")
        if (authenticated and self._authenticators is None) or (encrypted and self._tls is None):
            raise UnsupportedProtocol(
                f"Listener {endpoint} uses {endpoint.protocol}, which is not supported here: "
                "change listeners or listener.security.protocol.map"
            )
        return Listener(
            endpoint,
            self.manager,
            self.admission,
            open_socket=self._open_socket,
            authenticator=self._authenticator if authenticated else None,
            tls=self._tls(endpoint) if encrypted and self._tls is not None else None,
            send_buffer=self._buffer_size(endpoint.name, "socket.send.buffer.bytes"),
            receive_buffer=self._buffer_size(endpoint.name, "socket.receive.buffer.bytes"),
        )

    def _authenticator(self, connection: Connection) -> Service:
        assert self._authenticators is not None
        return self._wrap(self._authenticators(connection))

    def _buffer_size(self, listener: str, name: str) -> int | None:
        """Return the size of a socket buffer if it is set explicitly, and otherwise None.

        None leaves the size to the kernel's auto-tuning. With Kafka's default size, a connection
        could move only that many bytes per iteration of the event loop.
        """
        if not (self._config.is_set(name) or self._config.is_set_for_listener(listener, name)):
            return None
        size = self._config.listener_value(listener, name)
        return size if isinstance(size, int) and size > 0 else None

    def _tls_ports(self) -> list[int]:
        return [endpoint.port for endpoint in self.bound() if endpoint.protocol.endswith("SSL")]

    # -- addresses ------------------------------------------------------------------------

    def bound(self) -> "list[Endpoint]":
        """Return the listeners with the hosts and ports that are actually bound."""
        return [_bound(listener) for listener in self.open_listeners()]

    def advertised(self) -> "list[Endpoint]":
        """Return the advertised listeners, with empty hosts and port 0 filled in."""
        return _advertised(self._config, self._listeners)

    def advertised_after(self, rebinding: Rebinding, changed: "BrokerConfig") -> "list[Endpoint]":
        """Return the listeners that will be advertised once the config ``changed`` is in effect."""
        return _advertised(changed, {**self._listeners, **rebinding.opened})

    # -- dynamic reconfiguration ----------------------------------------------------------

    def rebind(
        self, changed: "BrokerConfig", *, validate_only: bool = False, partial: bool = False
    ) -> Rebinding:
        """Bind the listener addresses that the new config (``changed``) adds.

        The caller then applies the config, except in a dry run. In the end the caller must always
        call ``abandon`` on the result, which releases the new addresses unless the config was
        applied.

        With ``partial``, a listener that cannot be opened is skipped, unless it is the inter-broker
        listener or no other listener would remain. Raises ListenError, UnsupportedProtocol or
        ConfigError, in which case nothing has changed.
        """
        endpoints = changed.listeners
        addresses = {endpoint.name: endpoint for endpoint in endpoints}
        closing = [
            listener
            for name, listener in self._listeners.items()
            if name not in addresses or not _same_address(listener.endpoint, addresses[name])
        ]
        staying = self._listeners.keys() - {listener.name for listener in closing}
        rebinding = Rebinding(endpoints, closing, validate_only)
        failure: Exception | None = None
        for endpoint in endpoints:
            if endpoint.name in staying:
                continue
            try:
                rebinding.open(self._listener(endpoint))
            except LISTEN_ERRORS as error:
                required = not changed.embedded and endpoint.name == changed.inter_broker_listener
                if not partial or required:
                    rebinding.abandon()
                    raise
                # An operator can fix the setting through another listener.
                reason = with_undo_advice(changed, str(error))
                log.error("Skipped a listener that could not be opened: %s", reason)
                failure = error
        if failure is not None and not staying and not rebinding.opened:
            rebinding.abandon()
            raise failure
        self._rebinding = rebinding
        return rebinding

    def _on_address_settings(self, names: frozenset[str]) -> None:
        """Apply new listener settings, reusing the sockets that :meth:`rebind` bound for them."""
        if self._stopped:
            return
        prepared, self._rebinding = self._rebinding, None
        if prepared is None or not prepared.pending or prepared.endpoints != self._config.listeners:
            if prepared is not None:
                prepared.abandon()
            try:
                prepared = self.rebind(self._config, partial=not self._listening)
            except LISTEN_ERRORS as error:
                if not self._listening:
                    raise  # fail the start-up
                log.error("Listener change failed, keeping the previous listeners: %s", error)
                self.on_addresses()
                return
            self._rebinding = None
        self._apply(prepared)
        self.on_addresses()

    def _apply(self, rebinding: Rebinding) -> None:
        names = {endpoint.name for endpoint in rebinding.endpoints}
        for listener in rebinding.closing:
            listener.accept_pending()
            listener.close()
            del self._listeners[listener.name]
        for listener in rebinding.opened.values():
            self._listeners[listener.name] = listener
            if self._listening:
                try:
                    listener.listen()
                except ListenError as error:
                    log.error("Could not open a listener: %s", error)
                    continue
            log.info("Started listening address=%s", _bound(listener))
        rebinding.commit()
        self._on_admission_settings(frozenset())
        removed = [listener for listener in rebinding.closing if listener.name not in names]
        for listener in removed:
            connections = [c for c in self.manager.connections if c.endpoint.name == listener.name]
            for connection in connections:
                connection.close()
            log.info(
                "Stopped listening address=%s connections=%d",
                listener.endpoint,
                len(connections),
            )

    def _on_admission_settings(self, names: frozenset[str]) -> None:
        by_host = self._config.max_connections_overrides
        self._host_limits.update(by_host, may_block=not self._listening)
        self.admission.set_limits(self._limits())

    def _limits(self) -> AdmissionLimits:
        limits = limits_of(self._config, _names(self._config))
        return limits._replace(overrides=self._host_limits.by_address)

    def _on_dynamic_settings(self) -> None:
        # Setting max.connections.per.ip to its default changes no value, but ends the exemption.
        exempt = is_loopback_exempt(self._config)
        self.admission.set_limits(self.admission.limits._replace(loopback_exempt=exempt))

    def _close_least_recently_used(self, excess: int) -> None:
        """Close ``excess`` client connections, to get back to ``max.connections``."""
        protected = self.admission.protected
        clients = [c for c in self.manager.connections if c.endpoint.name != protected]
        for connection in heapq.nsmallest(excess, clients, key=lambda c: c.active):
            connection.close()
        log.warning(
            "Closed the least recently used connections to stay within max.connections count=%d",
            min(excess, len(clients)),
        )


def _names(config: "BrokerConfig") -> list[str]:
    return [endpoint.name for endpoint in config.listeners]


def _same_address(one: "Endpoint", other: "Endpoint") -> bool:
    return (one.host, one.port) == (other.host, other.port)


def _bound(listener: Listener) -> "Endpoint":
    host, port = listener.address
    return listener.endpoint._replace(host=host, port=port)


def _host_name(listener: Listener) -> str:
    """Return the name that a listener on all interfaces advertises.

    Releases up to 0.4.0 advertised the short name, so a certificate may lack the full one.
    """
    full, short = full_host_name(), socket.gethostname()
    return full if listener.tls is None or full == short else listener.tls.choose_host(full, short)


def _advertised(config: "BrokerConfig", listeners: Mapping[str, Listener]) -> "list[Endpoint]":
    advertised = []
    for endpoint in config.advertised_listeners:
        listener = listeners.get(endpoint.name)
        if listener is None or not listener.is_bound:
            continue  # a listener that failed to open is not advertised
        bound = _bound(listener)
        host, port = endpoint.host, endpoint.port or bound.port
        if not host:
            host = bound.host
            if host in _WILDCARDS:
                host = _host_name(listener)
        advertised.append(endpoint._replace(host=host, port=port))
    return advertised
