"""``/roles``: named sets of ACLs, and their assignment to users."""

from collections.abc import Mapping

import msgspec

from kavka.client.admin import dry_runs, roles
from kavka.management.http.routes import Call, delete, get, put


class RoleAssignment(msgspec.Struct, forbid_unknown_fields=True):
    """Role of a user."""

    role: str


@get("/roles")
async def list_roles(call: Call) -> Mapping[str, Mapping[str, tuple[str, ...]]]:
    """List the permissions of each role by resource type."""
    return roles.ROLES


@put("/roles/{user}")
async def grant(call: Call, user: str, body: RoleAssignment, *, dry_run: bool = False) -> None:
    """Assign a role to a user, replacing the previous one."""
    if dry_run:
        roles.acls_of(body.role, user)  # raises for an unknown role
        await dry_runs.alter_acls(call.cluster)
    else:
        await roles.grant(call.cluster, user, body.role)


@delete("/roles/{user}")
async def withdraw(call: Call, user: str, *, dry_run: bool = False) -> None:
    """Remove a user's role."""
    if dry_run:
        await dry_runs.alter_acls(call.cluster)
    else:
        await roles.revoke(call.cluster, user)
