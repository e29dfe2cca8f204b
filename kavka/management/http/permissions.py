"""Authorization in the console, by roles and by the broker's ACLs.

Roles protect the console's own resources: alarm rules, channels, tasks and the audit log. Requests
that are forwarded to brokers are authorized by the brokers, and metrics by ``visibility.py``.
"""

from collections.abc import Iterable
from itertools import batched
from typing import TYPE_CHECKING, Final, Literal

from kavka.client.admin.acls import OPERATIONS, RESOURCES
from kavka.client.admin.roles import cluster_operations, infer_role
from kavka.client.errors import raise_on_error
from kavka.client.registry.errors import NoRegistry
from kavka.management.http import auditing
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30013_check_access import (
    NAMES_MAX,
    CheckAccessRequest,
    CheckAccessResponse,
)
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.registry.client import RegistryClient
    from kavka.management.forwarding import ConsoleUser
    from kavka.management.http.routes import Call
    from kavka.management.http.state import AppState


Role = Literal["viewer", "operator", "admin"]

_ROLES: Final = (None, "viewer", "operator", "admin")
"""Roles in ascending order. Each includes the permissions of the previous ones."""


async def has_role(call: "Call", role: Role) -> bool:
    """Return whether the current user has at least this role."""
    return includes_role(await cluster_operations(call.cluster), role)


def includes_role(operations: list[str], role: Role) -> bool:
    """Return whether a user with these operations on the cluster has at least this role."""
    return _ROLES.index(infer_role(operations)) >= _ROLES.index(role)


async def require_role(call: "Call", role: Role) -> None:
    """Check that the current user has at least this role.

    If not, write the denial to the audit log and raise Problem.
    """
    if not await has_role(call, role):
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        auditing.log_denied(code)
        raise Problem(403, code.name, tr("This requires the %(role)s role", role=role))


async def allowed_names(
    app: "AppState", user: "ConsoleUser", operation: str, resource: str, names: Iterable[str]
) -> set[str]:
    """Return the names on which the broker's ACLs allow an operation. No denial is audited."""
    allowed: set[str] = set()
    for some in batched(names, NAMES_MAX, strict=False):
        allowed.update((await _check(app, user, operation, resource, list(some))).allowed)
    return allowed


async def allows_all(app: "AppState", user: "ConsoleUser", operation: str, resource: str) -> bool:
    """Return whether the broker's ACLs certainly allow an operation, whatever the name."""
    return (await _check(app, user, operation, resource, [])).allows_all


async def _check(
    app: "AppState", user: "ConsoleUser", operation: str, resource: str, names: list[str]
) -> CheckAccessResponse:
    request = CheckAccessRequest(
        principal=user.principal,
        host=user.address,
        resource_type=RESOURCES.index(resource),
        operation=OPERATIONS.index(operation),
        names=names,
    )
    response = await app.brokers.send(request, CheckAccessResponse)
    raise_on_error(response.error_code)
    return response


async def registry_for(call: "Call", role: Role | None) -> "RegistryClient":
    """Return a client of the console's schema registry. Raises Problem.

    The built-in registry checks the user's ACLs itself. An external registry cannot, because it
    receives the console's credentials rather than the user's. In that case, this function requires
    the user to have the console role ``role``, unless that is None.
    """
    schemas = call.app.schemas_for(call.user)
    if schemas is None:
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, str(NoRegistry()))
    if role is not None and call.app.has_external_registry:
        await require_role(call, role)
    return schemas.client
