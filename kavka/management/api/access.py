"""``/users``, ``/acls``, ``/principals`` and ``/quotas``: credentials, ACLs and client quotas."""

from typing import Annotated, Literal

import msgspec

from kavka.client.admin import dry_runs
from kavka.client.admin.acl_presets import PRESETS, wildcard_hint
from kavka.client.admin.acls import Acl, AclFilter, create_acls, delete_acls, list_acls
from kavka.client.admin.quotas import Entity, Quota, alter_quotas, describe_quotas
from kavka.client.admin.users import (
    Credential,
    check_password,
    delete_user,
    describe_users,
    mechanisms_of,
    set_password,
)
from kavka.management.api.models import ListQuery, Page, page_of, raise_first_error
from kavka.management.http.routes import Call, delete, get, post, put
from kavka.management.problems import Problem
from kavka.runtime.texts import tr

BatchSize = msgspec.Meta(min_length=1, max_length=1_000)
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=1_000)]


class User(msgspec.Struct):
    """User and the SASL mechanisms that the user has credentials for."""

    name: str
    credentials: list[Credential]


@get("/users")
async def users(call: Call, query: ListQuery) -> Page[User]:
    """List the users that have a password."""
    by_user = await describe_users(call.cluster)
    rows = [User(name, credentials) for name, credentials in sorted(by_user.items())]
    return page_of(rows, query, lambda row: row.name)


class NewPassword(msgspec.Struct, forbid_unknown_fields=True):
    """New password."""

    password: str


@put("/users/{user}")
async def save_user(call: Call, user: str, body: NewPassword, *, dry_run: bool = False) -> None:
    """Create a user or change the user's password."""
    if dry_run:
        check_password(user, body.password)
        await dry_runs.require_cluster_alter(call.cluster)
        return
    await set_password(call.cluster, user, body.password)
    await call.app.logins.end_all(user)


@delete("/users/{user}")
async def remove_user(call: Call, user: str, *, dry_run: bool = False) -> None:
    """Delete a user's password."""
    if dry_run:
        await mechanisms_of(call.cluster, user)
        await dry_runs.require_cluster_alter(call.cluster)
        return
    await delete_user(call.cluster, user)
    await call.app.logins.end_all(user)


class AclList(msgspec.Struct, forbid_unknown_fields=True):
    """List of ACLs."""

    acls: Annotated[list[Acl], BatchSize]


class AclFilters(msgspec.Struct, forbid_unknown_fields=True):
    """ACL filters. An ACL is selected if any filter matches it."""

    filters: Annotated[list[AclFilter], BatchSize]


@get("/acls")
async def acls(call: Call, query: ListQuery) -> Page[Acl]:
    """List ACLs. ``filter`` matches principals and resources."""
    rows = await list_acls(call.cluster)
    return page_of(rows, query, lambda rule: f"{rule.principal} {rule.resource} {rule.name}")


@post("/acls")
async def add_acls(call: Call, body: AclList) -> None:
    """Create ACLs."""
    raise_first_error(await create_acls(call.cluster, body.acls))


class DeletedAcls(msgspec.Struct):
    """ACLs that were deleted."""

    acls: list[Acl]


@post("/acls:delete")
async def remove_acls(call: Call, body: AclFilters, *, dry_run: bool = False) -> DeletedAcls:
    """Delete the ACLs that match the filters."""
    run = dry_runs.delete_acls if dry_run else delete_acls
    return DeletedAcls(sorted(await run(call.cluster, body.filters)))


class PrincipalAcls(msgspec.Struct):
    """ACLs that apply to a principal: its own, and in ``inherited`` those of ``User:*``.

    ``hints`` explains each ``*`` in them that is not a wildcard.
    """

    principal: str
    acls: list[Acl]
    inherited: list[Acl]
    hints: list[str]


@get("/principals/{principal}/acls")
async def principal_acls(call: Call, principal: str) -> PrincipalAcls:
    """List the ACLs that apply to a principal, such as ``User:alice`` or just ``alice``."""
    principal = qualified(principal)
    own = await list_acls(call.cluster, AclFilter(principal=principal))
    inherited = []
    if principal != "User:*":
        inherited = await list_acls(call.cluster, AclFilter(principal="User:*"))
    return PrincipalAcls(principal, own, inherited, _hints([*own, *inherited]))


def qualified(principal: str) -> str:
    """Return a principal with its type, which is ``User`` unless it has one."""
    return f"User:{principal}" if principal and ":" not in principal else principal


def _hints(rules: list[Acl]) -> list[str]:
    return list(dict.fromkeys(filter(None, map(wildcard_hint, rules))))


class Preset(msgspec.Struct, forbid_unknown_fields=True):
    """Client to authorize. A consumer needs ``group``; a producer may have ``transactional_id``.

    The name ``*`` matches everything. ``prefixed`` lists the fields whose names are prefixes.
    """

    preset: Literal["producer", "consumer"]
    topic: Name
    group: Name | None = None
    transactional_id: Name | None = None
    prefixed: list[Literal["topic", "group", "transactional_id"]] = []
    host: Name = "*"

    def acls(self, principal: str) -> list[Acl]:
        """Return the ACLs that the client needs. Raises Problem."""
        needs = PRESETS[self.preset]
        names = {
            "topic": self.topic,
            "group": self.group,
            "transactional_id": self.transactional_id,
        }
        rules = []
        for field, name in names.items():
            kind = field.upper()
            if name is None:
                if field in self.prefixed or (kind == "GROUP" and kind in needs):
                    message = tr("Missing parameter %(name)s", name=field)
                    raise Problem(400, "INVALID_BODY", message, field)
                continue
            if kind not in needs:
                message = tr("%(name)s does not apply to this preset", name=field)
                raise Problem(400, "INVALID_BODY", message, field)
            pattern = "PREFIXED" if field in self.prefixed else "LITERAL"
            rules += [
                Acl(kind, name, principal, operation, host=self.host, pattern=pattern)
                for operation in needs[kind]
            ]
        return rules


class PresetResult(msgspec.Struct):
    """ACLs of a preset, including any that already existed.

    ``hints`` explains each ``*`` in them that is not a wildcard.
    """

    acls: list[Acl]
    hints: list[str]


@post("/principals/{principal}/acls:preset")
async def add_preset(
    call: Call, principal: str, body: Preset, *, dry_run: bool = False
) -> PresetResult:
    """Create the ACLs that a producer or a consumer needs, like kafka-acls.sh."""
    rules = body.acls(qualified(principal))
    if dry_run:
        await dry_runs.alter_acls(call.cluster)
    else:
        raise_first_error(await create_acls(call.cluster, rules))
    return PresetResult(rules, _hints(rules))


@get("/quotas")
async def quotas(call: Call, query: ListQuery) -> Page[Quota]:
    """List all quotas."""
    rows = await describe_quotas(call.cluster)
    return page_of(rows, query, lambda quota: " ".join(quota.entity.parts().values()))


class QuotaUpdate(msgspec.Struct, forbid_unknown_fields=True):
    """Quota values by their Kafka names, such as ``producer_byte_rate``. Null removes a quota."""

    entity: Entity
    values: Annotated[dict[str, float | None], msgspec.Meta(min_length=1)]


@put("/quotas")
async def save_quota(call: Call, body: QuotaUpdate, *, dry_run: bool = False) -> None:
    """Set the quotas of a user, a client ID, a user and client ID pair, or an IP address."""
    raise_first_error(await alter_quotas(call.cluster, {body.entity: body.values}, dry_run=dry_run))
