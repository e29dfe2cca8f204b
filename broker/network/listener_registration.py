"""Broker registration: keeps the metadata store in step with this broker's listeners.

Clients find a broker through cluster metadata, which the controller builds from the brokers'
registrations. When a listener is opened, closed or moved, the registration is rewritten, and the
controller sends the new addresses to every broker.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.network.listeners import ListenError
from kavka.broker.network.socket_server import UnsupportedProtocol
from kavka.config.option import ConfigError
from kavka.replication.membership import registration
from kavka.replication.membership.registration import RegistrationError
from kavka.replication.store.base import StoreError
from kavka.replication.znodes import Registration
from kavka.runtime import resolver
from kavka.runtime.host_name import full_host_name
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged, start_restarting

if TYPE_CHECKING:
    from kavka.broker.network.admission import Admission
    from kavka.broker.network.socket_server import Rebinding, SocketServer
    from kavka.config.broker import BrokerConfig
    from kavka.config.listeners import Endpoint
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.store.base import MetadataStore
    from kavka.runtime.clock import Clock

log = get_logger("kavka.network")


_RETRY_SECONDS: Final = 1.0


class TlsFiles(Protocol):
    """The source of keys and certificates for TLS listeners."""

    async def prepare(
        self, config: "BrokerConfig", opened: Collection[str], named: Collection[str]
    ) -> None:
        """Load the files that ``config`` needs. Raises ConfigError."""

    def reload(self, named: Collection[str]) -> None:
        """Start reloading the stores among the ``named`` settings."""


class ListenerRegistration:
    """Validates listener changes and publishes this broker's addresses. Owned by the event loop."""

    def __init__(
        self,
        network: "SocketServer",
        config: "BrokerConfig",
        tls: TlsFiles,
        store: "MetadataStore",
        node_id: int,
        clock: "Clock",
        loop: asyncio.AbstractEventLoop,
        has_key: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the registration. ``has_key`` returns whether this broker can encrypt at rest."""
        self._has_key = has_key
        self._network = network
        self._config = config
        self._tls = tls
        self._store = store
        self._node_id = node_id
        self._clock = clock
        self._loop = loop
        self._registered = False
        self._publishing: asyncio.Task[None] | None = None
        self.bound: list[Endpoint] = []
        self.advertised: list[Endpoint] = []
        self.endpoints: dict[str, tuple[str, int]] = {}  # advertised, by listener name
        self._refresh()
        network.on_addresses = self.changed

    @property
    def admission(self) -> "Admission":
        """The connection limits and counts."""
        return self._network.admission

    @property
    def machine(self) -> str | None:
        """This broker's machine, as the other brokers see it."""
        named = self._config.get_optional_str("broker.machine")
        own = Registration(tuple(self.advertised), machine=named)
        return own.find_machine(self._config.inter_broker_listener)

    def registration(self) -> Registration:
        """Return this broker's registration: its addresses, rack, machine and key status.

        The first call also marks the broker as registered. From then on, this object writes every
        change of the registration to the metadata store.
        """
        self._registered = True
        rack = self._config.get_optional_str("broker.rack")
        adopts_isr = not self._config.has_fixed_protocol
        machine = self._config.get_optional_str("broker.machine")
        return Registration(
            tuple(self.advertised), rack, self._has_key(), adopts_isr, machine, dead_letters=True
        )

    def track_brokers(self, metadata: "MetadataCache") -> None:
        """Let the connection limits look up the addresses of the live brokers."""
        admission = self._network.admission
        peers = PeerAddresses(metadata, self._node_id, self._loop)
        admission.is_broker = peers.__contains__

    async def prepare(
        self, changed: "BrokerConfig", *, validate_only: bool, named: Collection[str] = ()
    ) -> "Rebinding | None":
        """Bind the listener addresses of a new config (``changed``) before it is stored.

        Return None if the addresses are the same as the current ones. Otherwise return the prepared
        change. The caller must always call ``abandon`` on it in the end, which releases the new
        addresses unless the config has taken effect. ``named`` lists the settings being set.

        Raises ConfigError if the settings are invalid or another broker advertises one of the
        addresses, and StoreError if the metadata store fails. The listeners are then unchanged.
        """
        config = self._config
        opened = {endpoint.name for endpoint in self.bound}
        await self._tls.prepare(changed, opened, named)
        if (
            changed.listeners == config.listeners
            and changed.advertised_listeners == config.advertised_listeners
        ):
            return None
        if not all(each.host for each in changed.advertised_listeners):
            await self._loop.run_in_executor(None, full_host_name)  # later calls do not block
        try:
            rebinding = self._network.rebind(changed, validate_only=validate_only)
        except (ListenError, UnsupportedProtocol) as error:
            raise ConfigError("listeners", str(error)) from None
        advertised = self._network.advertised_after(rebinding, changed)
        try:
            await registration.check_addresses(
                self._store, self._node_id, Registration(tuple(advertised))
            )
        except RegistrationError as error:
            rebinding.abandon()
            raise ConfigError("advertised.listeners", str(error)) from None
        except BaseException:
            rebinding.abandon()
            raise
        return rebinding

    def reload_stores(self, named: Collection[str]) -> None:
        """Reload the key and trust stores among the settings that a request has ``named``."""
        self._tls.reload(named)

    async def settled(self) -> None:
        """Wait until the metadata store has the current registration."""
        if self._publishing is not None:
            await asyncio.wait((self._publishing,))

    def close(self) -> None:
        """Stop updating the registration."""
        if self._publishing is not None:
            self._publishing.cancel()

    def _refresh(self) -> None:
        self.bound, self.advertised = self._network.bound(), self._network.advertised()
        self.endpoints.clear()
        self.endpoints.update({each.name: (each.host, each.port) for each in self.advertised})

    def changed(self) -> None:
        """Update the registration in the background."""
        self._refresh()
        if self._registered and (self._publishing is None or self._publishing.done()):
            self._publishing = start_restarting(self._publish, self._loop)

    def certificates_changed(self) -> None:
        """Update the registration if a new certificate calls for another host name."""
        advertised = self._network.advertised()  # empty during shutdown
        if advertised and advertised != self.advertised:
            self.changed()

    async def _publish(self) -> None:
        """Write the broker's registration to the metadata store until the store is up to date."""
        written: Registration | None = None
        while written != (current := self.registration()):
            try:
                await registration.update(
                    self._store, self._node_id, current, self._clock.wall_ms()
                )
            except StoreError as error:
                log.warning("Failed to update the broker registration and will retry: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                written = current


class PeerAddresses:
    """The IP addresses of the other brokers. Host names are resolved in the background."""

    def __init__(
        self, metadata: "MetadataCache", node_id: int, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._metadata = metadata
        self._node_id = node_id
        self._loop = loop
        self._version = -1
        self._hosts: set[str] = set()
        self._resolved: dict[str, frozenset[str]] = {}
        self._lookups: dict[str, asyncio.Task[None]] = {}

    def __contains__(self, ip: str) -> bool:
        if self._version != self._metadata.brokers_version:
            self._version = self._metadata.brokers_version
            self._hosts = {
                endpoint.host
                for broker in self._metadata.brokers.values()
                if broker.id != self._node_id
                for endpoint in broker.endpoints
            }
            self._resolved.clear()
        if ip in self._hosts:
            return True
        for host in self._hosts:
            if host not in self._resolved and host not in self._lookups:
                self._lookups[host] = start_logged(self._resolve(host), self._loop)
        return any(ip in self._resolved.get(host, ()) for host in self._hosts)

    async def _resolve(self, host: str) -> None:
        """Look up and cache the IP addresses of another broker's ``host``.

        Until the lookup finishes, the address rules may reject connections from that broker. This
        is harmless, because the broker reconnects.
        """
        try:
            found = await resolver.resolve(host, current=True)
            self._resolved[host] = frozenset(found.addresses)
        except OSError as error:
            log.warning("Could not resolve a broker's address host=%s error=%s", host, error)
            self._resolved[host] = frozenset()
        finally:
            del self._lookups[host]
