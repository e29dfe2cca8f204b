"""The permissions that pages need, so that no link leads to a page that would only refuse.

Nothing here protects a page. Its handler, or a broker, checks the permission.
"""

import asyncio
import re
from contextlib import suppress
from typing import Final

from kavka.client.admin.dry_runs import refused_on_group, refused_on_topic
from kavka.client.admin.groups import Group
from kavka.client.admin.roles import cluster_operations
from kavka.management.forwarding import PAGE_PING_SECONDS
from kavka.management.http.permissions import Role, includes_role
from kavka.management.http.routes import Call
from kavka.management.http.signature import segment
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
_TAB_OPERATIONS: Final = {
    "/messages(?!:new)": "READ",
    "/messages:new": "WRITE",
    "/settings": "DESCRIBE_CONFIGS",
}
"""The operation on a topic or group that the pages at and below each of its tabs need."""


async def read_permissions(call: Call) -> None:
    """Prepare :func:`may_open`. If no broker responds in time, the permissions stay unknown."""
    if call.optional_user is None or call.app.open:
        return
    with suppress(BrokerUnavailable, KafkaError, TimeoutError):
        async with asyncio.timeout(PAGE_PING_SECONDS):
            call.cluster_operations = await cluster_operations(call.cluster)
            if (topic := call.path.get("topic")) is not None:
                _hide_tabs(call, f"/topics/{topic}", await refused_on_topic(call.cluster, topic))


async def read_group_permissions(call: Call, group: Group) -> None:
    """Prepare :func:`may_open` for the tabs of a group."""
    if call.cluster_operations is not None:
        refused = await refused_on_group(call.cluster, group)
        _hide_tabs(call, f"/consumers/{segment(group.name)}", refused)


def _hide_tabs(call: Call, base: str, refused: set[str]) -> None:
    call.request.state.hidden_tabs = [
        re.escape(base) + tab for tab, operation in _TAB_OPERATIONS.items() if operation in refused
    ]


def may_open(call: Call, url: str) -> bool:
    """Return whether the user's permissions suffice for a page, or are unknown."""
    operations = call.cluster_operations
    if operations is None:
        return True
    if any(_is_below(url, tab) for tab in getattr(call.request.state, "hidden_tabs", ())):
        return False
    if call.app.has_external_registry and _is_below(url, "/schemas"):
        return includes_role(operations, "viewer")
    roles = [role for path, role in _ROLES.items() if _is_below(url, path)]
    needed = {operation for path, operation in _OPERATIONS.items() if _is_below(url, path)}
    return needed.issubset(operations) and all(includes_role(operations, each) for each in roles)


def _is_below(url: str, path: str) -> bool:
    return re.match(rf"{path}\b", url) is not None
