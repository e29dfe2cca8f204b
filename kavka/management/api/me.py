"""``/me``: the current user's identity and permissions."""

import msgspec

from kavka.client.admin.roles import cluster_operations, infer_role
from kavka.management.http.routes import Call, get


class CurrentUser(msgspec.Struct):
    """Current user."""

    name: str
    address: str
    needs_login: bool
    role: str | None
    cluster_operations: list[str]


@get("/me")
async def me(call: Call) -> CurrentUser:
    """Describe the current user, including the role derived from the user's ACLs."""
    user = call.user
    operations = await cluster_operations(call.cluster)
    return CurrentUser(
        name=user.name,
        address=user.address,
        needs_login=bool(call.session),
        role=infer_role(operations),
        cluster_operations=operations,
    )
