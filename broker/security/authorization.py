"""The authorizer checks that request handlers make (Kafka's ``AuthHelper``).

Without an authorizer everything is allowed, and a check costs one comparison. A denied client gets
the resource type's authorization error, whether or not the resource exists, and the denial is
written to the audit log.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.requests.forwarded import AdminClientConnection
from kavka.broker.security.acl.model import CLUSTER_NAME, Operation, Resource
from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.authorizer import Authorizer

__all__ = [
    "AUTHORIZED_OPERATIONS_OMITTED",
    "CLUSTER_NAME",
    "AuthorizerProvider",
    "Operation",
    "Resource",
    "authorized_operations",
    "checks_acls",
    "cluster_operations",
    "denied_among",
    "is_admitted",
    "is_allowed",
    "may_write_any_topic",
    "require",
    "require_cluster",
    "would_allow",
]

AUTHORIZED_OPERATIONS_OMITTED: Final = -(2**31)
"""The value of an authorized operations field that the client did not request (KIP-430)."""

DENIED_BY_RESOURCE: Final = {
    Resource.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    Resource.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    Resource.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    Resource.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    Resource.DELEGATION_TOKEN: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    Resource.USER: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
}
"""The authorization error code for each resource type."""

DENIED_MESSAGES: Final = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "Topic authorization failed.",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "Group authorization failed.",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: "Cluster authorization failed.",
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: "Transactional Id authorization failed.",
}
"""Kafka's messages for these error codes, for responses that have a message field."""

_O = Operation
_SUPPORTED: Final = {
    Resource.TOPIC: (
        *(_O.READ, _O.WRITE, _O.CREATE, _O.DELETE, _O.ALTER, _O.DESCRIBE),
        *(_O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS),
    ),
    Resource.GROUP: (_O.READ, _O.DELETE, _O.DESCRIBE, _O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS),
    Resource.CLUSTER: (
        *(_O.CREATE, _O.ALTER, _O.DESCRIBE, _O.CLUSTER_ACTION),
        *(_O.DESCRIBE_CONFIGS, _O.ALTER_CONFIGS, _O.IDEMPOTENT_WRITE),
    ),
}
_NONE_DENIED: Final[frozenset[str]] = frozenset()


def _bits(operations: Iterable[Operation]) -> int:
    return sum(1 << operation for operation in operations)


_EVERYTHING: Final = {resource: _bits(supported) for resource, supported in _SUPPORTED.items()}


class AuthorizerProvider(Protocol):
    """The part of the broker that holds the authorizer."""

    authorizer: "Authorizer | None"  # None allows everything


def checks_acls(broker: "AuthorizerProvider") -> bool:
    """Return whether the broker enforces ACLs, and not only its listeners' allowed users."""
    return broker.authorizer is not None and broker.authorizer.acls is not None


def would_allow(
    broker: "AuthorizerProvider",
    request: "Request",
    operation: Operation,
    resource: Resource,
    name: str,
) -> bool:
    """Return whether the operation is allowed, without writing a denial to the audit log.

    Use this function to leave out of a response the resources that the client may not see.
    """
    authorizer = broker.authorizer
    if authorizer is None:
        return True
    return would_allow_connection(authorizer, request.connection, operation, resource, name)


def would_allow_connection(
    authorizer: "Authorizer",
    connection: "Connection",
    operation: Operation,
    resource: Resource,
    name: str,
) -> bool:
    """Work like :func:`would_allow`, but for a connection instead of a request."""
    return is_admitted(authorizer, connection) and authorizer.allowed(
        connection.principal, connection.client_host, operation, resource, name
    )


def is_admitted(authorizer: "Authorizer", connection: "Connection | AdminClientConnection") -> bool:
    """Return whether the client's principal may use the listener that it connected to."""
    if not authorizer.by_listener or isinstance(connection, AdminClientConnection):
        return True
    return authorizer.admits(connection.endpoint.name, connection.principal)


def is_allowed(
    broker: "AuthorizerProvider",
    request: "Request",
    operation: Operation,
    resource: Resource,
    name: str,
) -> bool:
    """Return whether the operation is allowed, and write a denial to the audit log."""
    if broker.authorizer is None or would_allow(broker, request, operation, resource, name):
        return True
    from kavka.audit.log import audit_denied

    broker.authorizer.denials += 1
    shown = CLUSTER_NAME if resource is Resource.CLUSTER else name
    action = keys.api_name(request.key)
    audit_denied(request, action, operation.kafka_name, f"{resource.kafka_name}:{shown}")
    return False


def require(
    broker: "AuthorizerProvider",
    request: "Request",
    operation: Operation,
    resource: Resource,
    name: str,
) -> None:
    """Raise the resource type's authorization error unless the operation is allowed."""
    if not is_allowed(broker, request, operation, resource, name):
        raise KafkaError(DENIED_BY_RESOURCE[resource])


def require_cluster(broker: "AuthorizerProvider", request: "Request", operation: Operation) -> None:
    """Raise CLUSTER_AUTHORIZATION_FAILED unless the operation is allowed on the cluster."""
    require(broker, request, operation, Resource.CLUSTER, CLUSTER_NAME)


def denied_among(
    broker: "AuthorizerProvider",
    request: "Request",
    operation: Operation,
    resource: Resource,
    names: Iterable[str],
) -> frozenset[str]:
    """Return the ``names`` on which the operation is denied, and audit each denial."""
    if broker.authorizer is None:
        return _NONE_DENIED
    return frozenset(
        name
        for name in dict.fromkeys(names)
        if not is_allowed(broker, request, operation, resource, name)
    )


def may_write_any_topic(broker: "AuthorizerProvider", request: "Request") -> bool:
    """Return whether the client may write to at least one topic.

    Such a client may also use an idempotent producer (KIP-679).
    """
    authorizer = broker.authorizer
    if authorizer is None:
        return True
    connection = request.connection
    if not is_admitted(authorizer, connection):
        return False
    return authorizer.allowed_some(
        connection.principal, connection.client_host, Operation.WRITE, Resource.TOPIC
    )


def authorized_operations(
    broker: "AuthorizerProvider", request: "Request", resource: Resource, name: str
) -> int:
    """Return the client's authorized operations on a resource. Bit n stands for operation n."""
    if broker.authorizer is None:
        return _EVERYTHING[resource]
    return _bits(
        operation
        for operation in _SUPPORTED[resource]
        if would_allow(broker, request, operation, resource, name)
    )


def cluster_operations(broker: "AuthorizerProvider", request: "Request") -> int:
    """Return the client's authorized operations on the cluster, as a bit field.

    Returns 0 if the client does not have the Describe permission on the cluster.
    """
    if not would_allow(broker, request, Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME):
        return 0
    return authorized_operations(broker, request, Resource.CLUSTER, CLUSTER_NAME)
