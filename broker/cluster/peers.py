"""Inter-broker connections: addresses, security and protocol versions."""

from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.cluster.controller_client import ControllerClient
from kavka.replication.controller.network_channel import (
    NetworkChannel,
    NullChannel,
    Versions,
    fixed_versions,
)
from kavka.runtime.loggers import get_logger
from kavka.wire_client import PLAINTEXT, BrokerAddress, BrokerClient, ClientSecurity

if TYPE_CHECKING:
    from collections.abc import Callable

    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.channels import BrokerChannel
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.znodes import Registration

log = get_logger("kavka.cluster")

CONNECT_SECONDS: Final = 10.0


class Peers:
    """The factory of connections to the other brokers of the cluster."""

    def __init__(
        self, config: "BrokerConfig", node_id: int, security: ClientSecurity = PLAINTEXT
    ) -> None:
        self.security = security
        self.controller = ControllerClient(node_id, self)
        self.listener = config.inter_broker_listener
        control_plane = config.get_optional_str("control.plane.listener.name")
        self.control_listener = control_plane.upper() if control_plane else self.listener
        self._client_id = str(node_id)  # Kafka's brokers use the same client id
        self._timeout = config.get_int("controller.socket.timeout.ms") / 1000
        release = config.fixed_release
        self._fixed = None if release is None else fixed_versions(release)
        self._closers: list[Callable[[], None]] = []

    @property
    def fixed_versions(self) -> Versions | None:
        """The API versions that ``inter.broker.protocol.version`` fixes, or None if it is unset."""
        return self._fixed

    def open_channel(self, broker_id: int, registered: "Registration") -> "BrokerChannel":
        """Open the controller's channel to another broker."""
        address = self.control_address(broker_id, registered)
        if address is None:
            log.error(
                "Cannot send controller requests to a broker that does not advertise the listener "
                "for these requests broker=%d listener=%s",
                broker_id,
                self.control_listener,
            )
            return NullChannel()
        return NetworkChannel(broker_id, partial(self.connect, address), self.fixed_versions)

    def control_address(self, broker_id: int, registered: "Registration") -> BrokerAddress | None:
        """Return a broker's address for controller requests, or None if it has no such listener."""
        for name in (self.control_listener, self.listener):
            for endpoint in registered.endpoints:
                if endpoint.name == name:
                    return BrokerAddress(broker_id, endpoint.host, endpoint.port)
        return None

    def address(self, metadata: "MetadataCache", broker_id: int) -> BrokerAddress | None:
        """Return the inter-broker address of a live broker, or None if it is unknown."""
        info = metadata.brokers.get(broker_id)
        endpoint = None if info is None else info.endpoint(self.listener)
        if endpoint is None:
            return None
        return BrokerAddress(broker_id, endpoint.host, endpoint.port)

    def on_close(self, callback: "Callable[[], None]") -> None:
        """Register a callback that closes a component's connections when the broker stops."""
        self._closers.append(callback)

    def close(self) -> None:
        """Run the callbacks that were registered with ``on_close``."""
        for callback in self._closers:
            callback()

    async def connect(self, address: BrokerAddress) -> BrokerClient:
        """Connect to a broker. Raises BrokerUnavailable."""
        return await BrokerClient.connect(
            address,
            self._client_id,
            request_timeout=self._timeout,
            connect_timeout=min(CONNECT_SECONDS, self._timeout),
            security=self.security,
        )
