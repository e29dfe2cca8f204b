"""Envelope: wrap a client's request and principal, to forward them to the controller (KIP-590).

All versions use the flexible encoding, with compact lengths and tagged fields.
"""

from typing import Final

from kavka.protocol.schema import (
    Message,
    Struct,
    binary,
    boolean,
    int16,
    int32,
    int64,
    nested,
    string,
)

NO_BROKER_EPOCH: Final = -1


class AdminClientData(Struct):
    """The client whose admin request a broker forwards to the controller. Specific to Kavka.

    It replaces ``request_principal``, so a controller that does not know it rejects the envelope.
    """

    broker_id: int = int32()  # of the forwarding broker
    principal: str = string()
    by_token: bool = boolean()
    host: str = string()
    listener: str = string()
    security_protocol: str = string()
    needs_acls: bool = boolean()  # the forwarding broker checks ACLs
    broker_epoch: int = int64(default=NO_BROKER_EPOCH, tag=0)  # of the forwarding broker


class EnvelopeRequest(Message, key=58, versions=(0, 0), flexible=0):
    request_data: bytes = binary()
    request_principal: bytes | None = binary(nullable=True)
    client_host_address: bytes = binary()
    admin_client: AdminClientData | None = nested(AdminClientData, tag=10_000)


class EnvelopeResponse(Message, key=58, versions=(0, 0), flexible=0):
    response_data: bytes | None = binary(nullable=True, default=None)
    error_code: int = int16()
    client_throttle_ms: int = int32(tag=10_000)  # how long the admin_client must be muted


class PrincipalData(Message, versions=(0, 0), flexible=0):
    """The ``request_principal``, as serialized by Kafka's ``DefaultKafkaPrincipalBuilder``.

    An int16 version precedes these fields.
    """

    type: str = string()
    name: str = string()
    token_authenticated: bool = boolean()
