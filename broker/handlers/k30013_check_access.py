"""CheckAccess (private API): evaluate the ACLs for a user of the management process.

The schema registry uses this API to authorize access to subjects, because no regular Kafka request
refers to a subject. Denials are audited by the registry, not by this handler. The console uses the
API to filter metrics, and to notice that a user's credentials have changed.
"""

from hashlib import sha256
from typing import TYPE_CHECKING

from kavka.broker.console_host.trust import has_users, is_from_cluster, scram_digests
from kavka.broker.security.authorization import Operation, Resource
from kavka.broker.security.authorizer_factory import INTERNAL_PRINCIPAL
from kavka.config.listeners import MANAGEMENT
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30013_check_access import (
    NAMES_MAX,
    CheckAccessRequest,
    CheckAccessResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(broker: "Broker", request: "Request", body: CheckAccessRequest) -> CheckAccessResponse:
    if not is_from_cluster(broker, request):
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    if body.credentials_of:
        if request.connection.principal != INTERNAL_PRINCIPAL:  # the digests stay on this host
            raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        return _digests(broker, body.credentials_of)
    if not body.principal:
        return CheckAccessResponse(has_no_users=not has_users(broker))
    try:
        operation, resource = Operation(body.operation), Resource(body.resource_type)
    except ValueError:
        raise KafkaError(ErrorCode.INVALID_REQUEST) from None
    if len(body.names) > NAMES_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST)
    authorizer = broker.authorizer
    if authorizer is None:
        return CheckAccessResponse(allowed=body.names, allows_all=True)
    if not authorizer.admits(MANAGEMENT, body.principal):
        return CheckAccessResponse()
    return CheckAccessResponse(
        allowed=[
            name
            for name in body.names
            if authorizer.allowed(body.principal, body.host, operation, resource, name)
        ],
        allows_all=authorizer.allowed_all(body.principal, body.host, operation, resource),
    )


def _digests(broker: "Broker", user: str) -> CheckAccessResponse:
    """Return digests of the credentials against which the user's console login is checked."""
    password = broker.authentication.console_jaas_users().get(user)
    if password is not None:
        return CheckAccessResponse(jaas_digest=sha256(password.encode()).hexdigest())
    return CheckAccessResponse(scram_digests=scram_digests(broker, user))


def error_response(code: ErrorCode, body: CheckAccessRequest) -> CheckAccessResponse:
    return CheckAccessResponse(error_code=code)
