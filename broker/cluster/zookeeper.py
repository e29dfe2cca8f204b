"""The ZooKeeper metadata store, configured from the broker's ``zookeeper.*`` settings."""

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from kavka.broker.cluster.stall_marker import StallMarker
from kavka.config.option import ConfigError
from kavka.config.variables import READY_FILE
from kavka.replication.store.base import MetadataStore
from kavka.replication.store.ensemble import EnsembleCheck
from kavka.replication.store.monitor import StoreMonitor
from kavka.replication.store.zookeeper import ZooKeeperStore, parse_connect
from kavka.replication.store.zookeeper_client import ZooKeeperSettings

if TYPE_CHECKING:
    from ssl import SSLContext

    from kavka.config.broker import BrokerConfig
    from kavka.security.tls.live_context import ZooKeeperContext


def settings(config: "BrokerConfig") -> ZooKeeperSettings:
    """Return the connection settings for the ensemble in ``zookeeper.connect``."""
    servers, chroot = parse_connect(config.get_str("zookeeper.connect"))
    return ZooKeeperSettings(
        servers,
        chroot,
        session_timeout=config.get_int("zookeeper.session.timeout.ms") / 1000,
        connection_timeout=config.zookeeper_connection_timeout_ms / 1000,
        max_in_flight=config.get_int("zookeeper.max.in.flight.requests"),
        digest=config.get_optional_str("zookeeper.digest"),
        set_acl=config.get_bool("zookeeper.set.acl"),
        tls=_Tls(config).context if config.get_bool("zookeeper.ssl.client.enable") else None,
        max_request_bytes=config.get_int("zookeeper.max.request.bytes"),
    )


class _Tls:
    """The source of the TLS context for each new ZooKeeper connection."""

    def __init__(self, config: "BrokerConfig") -> None:
        self._config = config
        self._live: ZooKeeperContext | None = None

    def context(self) -> "SSLContext":
        """Return a context with the current stores. *Blocks*. Raises ConfigError at first use."""
        from kavka.security.tls.live_context import ZooKeeperContext

        live = self._live = self._live or ZooKeeperContext(self._config)
        if live.changed(options := live.options(self._config)):
            with suppress(ConfigError):  # TlsReloader reports it
                live.use(live.load_renewal(options))
        return live.context


async def open_store(config: "BrokerConfig") -> ZooKeeperStore:
    """Open a ZooKeeper session. Raises StoreUnavailable."""
    connection = settings(config)
    store = await ZooKeeperStore.open(connection)
    if ready_file := os.environ.get(READY_FILE):
        marker = StallMarker(ready_file, connection.connection_timeout)
        store.on_session_event(marker.on_session_event)
    return store


def store_monitor(config: "BrokerConfig", store: MetadataStore) -> StoreMonitor:
    """Return the monitor of the session ``store``, and of the servers in ``zookeeper.connect``."""
    return StoreMonitor(store, ensemble=EnsembleCheck(settings(config)))
