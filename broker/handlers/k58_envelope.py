"""Envelope (58): a request forwarded on behalf of another principal (KIP-590).

The management process uses it to send requests for its users, so that ACLs, quotas and the audit
log see the user's principal and address. Kafka uses envelopes only to forward mutating requests to
the controller. A console user's request may be of any API that clients use.

Brokers use it to forward their clients' admin requests to the controller (``forwarding.py``).
Such an envelope names its client's listener, so it may hold only what brokers forward.

Only the cluster's own processes may forward requests: the management process that this broker
started, and other brokers and their management processes if they connect through the inter-broker
listener and their principal has ClusterAction.
"""

import socket
from typing import TYPE_CHECKING, Final

from kavka.broker.console_host.trust import is_from_cluster, metadata_listener
from kavka.broker.requests.admin_fence import StaleConnection
from kavka.broker.requests.apis import console_versions
from kavka.broker.requests.forwarded import AdminClientConnection, ForwardedConnection
from kavka.broker.requests.request import Disconnect, Raw
from kavka.broker.security.authorization import checks_acls
from kavka.broker.security.authorizer_factory import INTERNAL_PRINCIPAL
from kavka.protocol import codec, headers
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.keys import CONSOLE_CLIENT_ID
from kavka.protocol.messages.k58_envelope import EnvelopeRequest, EnvelopeResponse, PrincipalData

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Pending, Request

_ENVELOPE: Final = 58
_SERVED_BY_CONTROLLER: Final = frozenset((19, 20, 37, 43, 45, 46, 51))
_PRIVATE_VERSIONS: Final = {30_007: (0, 0)}  # DescribeHealth, from which reassignments are planned
_VERSION_BYTES: Final = 2
_USER: Final = "User"
_FAMILIES: Final = {4: socket.AF_INET, 16: socket.AF_INET6}


def handle(
    broker: "Broker", request: "Request", body: EnvelopeRequest
) -> "EnvelopeResponse | Raw | Pending":
    """Handle the inner request as if the original client had sent it directly."""
    if not is_from_cluster(broker, request):
        return EnvelopeResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    try:
        connection = _stand_in(broker, request, body)
    except KafkaError as error:
        return EnvelopeResponse(error_code=error.code)
    frame = memoryview(bytearray(body.request_data))  # records are validated in place
    try:
        header, _ = headers.parse_request_header(frame)
        is_misplaced = body.admin_client is not None and header.api_key not in _SERVED_BY_CONTROLLER
        if header.api_key == _ENVELOPE or is_misplaced:
            return EnvelopeResponse(error_code=ErrorCode.INVALID_REQUEST)
        is_console = header.client_id == CONSOLE_CLIENT_ID
        versions = console_versions(broker.config) if is_console else broker.offered_versions
        offered = versions.get(header.api_key) or _PRIVATE_VERSIONS.get(header.api_key)
        if offered is None or not offered[0] <= header.api_version <= offered[1]:
            return EnvelopeResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        return connection.serve(frame, broker.loop)
    except StaleConnection:
        raise
    except MalformedFrame, Disconnect:
        return EnvelopeResponse(error_code=ErrorCode.INVALID_REQUEST)


def _stand_in(broker: "Broker", request: "Request", body: EnvelopeRequest) -> ForwardedConnection:
    """Return the stand-in for the original client's connection. Raises KafkaError."""
    listener = metadata_listener(broker.config, broker.advertised_endpoints)
    if (client := body.admin_client) is not None:
        # The schema registry creates its topic as the internal principal.
        if not client.principal.startswith(f"{_USER}:") and client.principal != INTERNAL_PRINCIPAL:
            raise KafkaError(ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE)
        would_skip_acls = client.needs_acls and not checks_acls(broker)
        if not broker.controller.active or would_skip_acls:
            raise KafkaError(ErrorCode.NOT_CONTROLLER)
        return AdminClientConnection(broker.dispatcher, client, listener, request.connection)
    sender = _principal(body.request_principal)
    if sender is None:
        raise KafkaError(ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE)
    family = _FAMILIES.get(len(body.client_host_address))
    if family is None:
        raise KafkaError(ErrorCode.INVALID_REQUEST)
    host = socket.inet_ntop(family, body.client_host_address)
    principal = f"{sender.type}:{sender.name}"
    return ForwardedConnection(
        broker.dispatcher, principal, sender.token_authenticated, host, listener, request.connection
    )


def _principal(data: bytes | None) -> PrincipalData | None:
    """Decode the original client's principal. Return None if it is malformed or not a user."""
    if data is None or data[:_VERSION_BYTES] != bytes(_VERSION_BYTES):
        return None
    try:
        principal = codec.decode(PrincipalData, memoryview(data), 0, _VERSION_BYTES)
    except MalformedFrame:
        return None
    return principal if principal.type == _USER and principal.name else None
