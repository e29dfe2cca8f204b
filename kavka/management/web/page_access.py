"""The permissions that pages need, so that no link leads to a page that would only refuse.

Nothing here protects a page. Its handler, or a broker, checks the permission.
"""

import asyncio
import re
from contextlib import suppress
from typing import Final

from kavka.client.admin.roles import cluster_operations
from kavka.management.forwarding import PAGE_PING_SECONDS
from kavka.management.http.permissions import Role, includes_role
from kavka.management.http.routes import Call
from kavka.protocol.errors import KafkaError
from kavka.wire_client import BrokerUnavailable

_ROLES: Final[dict[str, Role]] = {
    "/audit": "admin",
    "/instances": "admin",
    "/alarms/channels": "admin",
    "/access/diagnosis": "admin",
    "/alarms": "viewer",
    "/capacity": "viewer",
    "/health": "viewer",
    "/elections": "viewer",
    "/access/listeners": "viewer",
    "/access/certificates": "viewer",
    r"/brokers/\d+/diagnosis": "viewer",
}
"""The role that the pages at and below a path need."""
_OPERATIONS: Final = {
    "/reassignments": "DESCRIBE",
    "/access/users": "DESCRIBE",
    "/access/acls": "DESCRIBE",
    "/access/quotas": "DESCRIBE_CONFIGS",
    "/access/listeners": "DESCRIBE_CONFIGS",
    "/capacity": "DESCRIBE_CONFIGS",
    "/topics:retention": "DESCRIBE_CONFIGS",
    r"/brokers/\d+/connections": "DESCRIBE",
    r"/brokers/\d+/settings": "DESCRIBE_CONFIGS",
}
"""The operation on the cluster that the pages at and below a path need."""


async def read_permissions(call: Call) -> None:
    """Prepare :func:`may_open`. If no broker responds in time, the permissions stay unknown."""
    if call.optional_user is None or call.app.open:
        return
    with suppress(BrokerUnavailable, KafkaError, TimeoutError):
        async with asyncio.timeout(PAGE_PING_SECONDS):
            call.cluster_operations = await cluster_operations(call.cluster)


def may_open(call: Call, url: str) -> bool:
    """Return whether the user's permissions on the cluster suffice for a page, or are unknown."""
    operations = call.cluster_operations
    if operations is None:
        return True
    if call.app.has_external_registry and _is_below(url, "/schemas"):
        return includes_role(operations, "viewer")
    roles = [role for path, role in _ROLES.items() if _is_below(url, path)]
    needed = {operation for path, operation in _OPERATIONS.items() if _is_below(url, path)}
    return needed.issubset(operations) and all(includes_role(operations, each) for each in roles)


def _is_below(url: str, path: str) -> bool:
    return re.match(rf"{path}\b", url) is not None
