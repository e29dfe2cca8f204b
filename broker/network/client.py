"""The identity of the client behind a connection, as handlers, ACLs and quotas see it."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from kavka.audit.log import ANONYMOUS
from kavka.broker.network import lanes
from kavka.broker.network.saturation import ClientName
from kavka.broker.network.scheduler import Account
from kavka.config.limits import CLIENT_ID_CHARACTERS_LOGGED
from kavka.runtime.addresses import format_address

if TYPE_CHECKING:
    from kavka.config.listeners import Endpoint


class ClientIdentity(Account):
    """A client's address, listener, principal and client id."""

    __slots__ = (
        "address",
        "by_token",
        "client_id",
        "client_id_bytes",
        "client_software",
        "encrypted",
        "endpoint",
        "is_credential_current",
        "peer_certificate",
        "principal",
    )

    def __init__(self, address: tuple[str, int], endpoint: "Endpoint", *, encrypted: bool) -> None:
        super().__init__(lanes.OTHER)
        self.address = address  # the client's host and port
        self.endpoint = endpoint
        self.encrypted = encrypted
        self.peer_certificate: bytes | None = None  # DER, verified
        self.principal = ANONYMOUS
        self.by_token = False  # authenticated with a delegation token
        self.is_credential_current: Callable[[], bool] | None = None  # of the latest SASL login
        self.client_id = ""
        self.client_id_bytes = b""  # cached, so that the id is decoded only when it changes
        self.client_software = ""  # name and version, from ApiVersions v3

    @property
    def peer(self) -> str:
        """The client's ``host:port``."""
        return format_address(*self.address)

    @property
    def listener(self) -> str:
        """The name of the listener whose addresses are advertised to this client."""
        return self.endpoint.name

    @property
    def client_host(self) -> str:
        """The client's address as Kafka prints it: ``/1.2.3.4``."""
        return f"/{self.address[0]}"

    @property
    def client_name(self) -> ClientName:
        return self.principal, self.client_id[:CLIENT_ID_CHARACTERS_LOGGED], self.address[0]

    def log_fields(self) -> str:
        """Return ``key=value`` pairs that identify the client in a log line."""
        fields = f"peer={self.peer} listener={self.endpoint.name}"
        if self.client_id:
            fields += f" client_id={self.client_id[:CLIENT_ID_CHARACTERS_LOGGED]!r}"
        return fields
