"""Adding, changing and removing a user on the Users page.

ACLs and ``super.users`` refer to a name, so they outlast a user, and apply to the next user of that
name. These forms say so before they act.
"""

import asyncio
from collections.abc import Collection, Mapping
from typing import Final

from starlette.responses import Response

from kavka.client.admin import roles
from kavka.client.admin.acls import Acl, AclFilter, delete_acls, list_acls
from kavka.client.admin.users import describe_users
from kavka.config.allowed_users import parse_principals
from kavka.management.api import access
from kavka.management.http.permissions import has_role
from kavka.management.http.routes import Call
from kavka.management.problems import Problem
from kavka.management.web.acl_effects import describe, opening_warning
from kavka.management.web.edits import merge
from kavka.management.web.page import confirmation_page, page, redirect
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import tr
from kavka.security.broker_principal import broker_principal

NO_ROLE: Final = "none"
_PATH: Final = "/access/users"


def role_of(name: str, acls: set[Acl]) -> str | None:
    """Return the highest role that ``acls`` give a user."""
    highest_first = reversed(list(roles.ROLES))
    return next((each for each in highest_first if acls >= set(roles.acls_of(each, name))), None)


async def super_users(call: Call) -> list[str]:
    """Return the principals in ``super.users``, or an empty list if the user is not an admin."""
    if not await has_role(call, "admin"):
        return []
    return sorted(parse_principals(call.app.config.get_optional_str("super.users")))


async def add(call: Call, name: str, fields: Mapping[str, str]) -> Response:
    """Create a user, after a confirmation if the name already has permissions."""
    if await describe_users(call.cluster, [name]):
        message = tr("User %(name)s already exists. Use Change password instead", name=name)
        raise Problem(409, ErrorCode.DUPLICATE_RESOURCE.name, message, "user")
    password, role = access.NewPassword(fields.get("password", "")), fields.get("role")
    await access.save_user(call, name, password, dry_run=True)
    inherited = _own(name, await _acls(call))
    if role:
        inherited -= _of_any_role(name)  # the new role replaces them
    if effect := await _inheritance_warning(call, name, inherited):
        lines = [describe(each) for each in sorted(inherited)]
        if confirmation := await confirmation_page(call, tr("Add user"), lines, effect):
            return confirmation
    await access.save_user(call, name, password)
    if role:
        await roles.grant(call.cluster, name, role)
    return redirect(_PATH, "changed")


async def _inheritance_warning(call: Call, name: str, inherited: set[Acl]) -> str:
    if f"User:{name}" in await super_users(call):
        return tr("%(name)s is in super.users, so the new user may do everything.", name=name)
    if role := role_of(name, inherited):
        return tr(
            "The name %(name)s already has the role %(role)s. The new user gets these ACLs.",
            name=name,
            role=role,
        )
    if inherited:
        return tr("The name %(name)s already has ACLs. The new user gets them.", name=name)
    return ""


async def change_password(call: Call, name: str, fields: Mapping[str, str]) -> Response:
    """Change the password of a user that still exists."""
    await _require_user(call, name)
    await access.save_user(call, name, access.NewPassword(fields.get("password", "")))
    return redirect(_PATH, "changed")


async def change_role(call: Call, name: str, fields: Mapping[str, str]) -> Response:
    """Change a user's role, after a confirmation if that opens resources to everyone."""
    await _require_user(call, name)
    acls = set(await list_acls(call.cluster))
    fields, changed = merge(fields, {"role": role_of(name, acls) or NO_ROLE})
    if not changed:
        return redirect(_PATH, "unchanged")
    role = fields["role"]
    granted = set() if role == NO_ROLE else set(roles.acls_of(role, name))
    warning = opening_warning(call, acls, (acls - _of_any_role(name)) | granted)
    if warning and (asked := await confirmation_page(call, tr("Change role"), [name], warning)):
        return asked
    if role == NO_ROLE:
        await roles.revoke(call.cluster, name)
    else:
        await roles.grant(call.cluster, name, role)
    return redirect(_PATH, "changed")


async def remove(call: Call, name: str, fields: Mapping[str, str]) -> Response:
    """Remove a user's password and role, after a confirmation that lists what stays."""
    await _require_user(call, name)
    acls = await _acls(call)
    role = role_of(name, acls)
    revoked = _of_held_roles(name, acls)
    opening = opening_warning(call, acls, acls - revoked)
    is_last = await _is_last_super_user(call, name)
    is_confirmed = "sure" in fields and (not is_last or "last_super_user" in fields)
    if not is_confirmed:
        return page(
            call,
            "user_remove",
            name=name,
            role=role,
            kept=[describe(each) for each in sorted(_own(name, acls) - revoked)],
            opening=opening,
            is_super_user=f"User:{name}" in await super_users(call),
            is_last_super_user=is_last,
        )
    # The password goes first, because admins who remove themselves need their role for that.
    await access.remove_user(call, name)
    if opening and "open" not in fields:
        return redirect(_PATH, "role-kept")
    if revoked:
        await delete_acls(call.cluster, map(AclFilter.of, sorted(revoked)))
    return redirect(_PATH, "deleted")


async def _require_user(call: Call, name: str) -> None:
    if not await describe_users(call.cluster, [name]):
        message = tr("User %(name)s no longer exists, so nothing was changed", name=name)
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, message)


async def _is_last_super_user(call: Call, name: str) -> bool:
    """Return whether no other super user has a stored password, apart from the brokers' own."""
    supers = set(await super_users(call))
    if f"User:{name}" not in supers:
        return False
    supers -= {f"User:{name}", await asyncio.to_thread(broker_principal, call.app.config)}
    return supers.isdisjoint(f"User:{each}" for each in await describe_users(call.cluster))


async def _acls(call: Call) -> set[Acl]:
    """Return all ACLs. A broker without an authorizer has none."""
    try:
        return set(await list_acls(call.cluster))
    except KafkaError as error:
        if error.code is not ErrorCode.SECURITY_DISABLED:
            raise
        return set()


def _own(name: str, acls: Collection[Acl]) -> set[Acl]:
    return {each for each in acls if each.principal == f"User:{name}"}


def _of_any_role(name: str) -> set[Acl]:
    return {acl for role in roles.ROLES for acl in roles.acls_of(role, name)}


def _of_held_roles(name: str, acls: set[Acl]) -> set[Acl]:
    """Return the ACLs of each role that ``acls`` give the user completely."""
    by_role = (set(roles.acls_of(role, name)) for role in roles.ROLES)
    return {acl for each in by_role if each <= acls for acl in each}
