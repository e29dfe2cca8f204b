"""The ACL pages: the list of all ACLs, and one page for each principal."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec
from starlette.responses import Response

from kavka.client.admin.acl_presets import wildcard_hint
from kavka.client.admin.acls import CLUSTER, OPERATIONS, SUPPORTED, Acl, AclFilter, list_acls
from kavka.management.api import access
from kavka.management.api.models import ListQuery
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.problems import Problem
from kavka.management.web.access import attempt, encode, unknown_action
from kavka.management.web.acl_effects import describe, is_open_by_default, opening_warning
from kavka.management.web.forms import chosen_name
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.management.web.user_accounts import super_users
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import tr

_LIST: Final = "/access/acls"
_PRESET_NAMES: Final = ("topic", "group", "transactional_id")


@get("/access/acls")
async def acls(call: Call, query: ListQuery) -> Response:
    """List the ACLs."""
    return await _render_list(call, query)


async def _render_list(call: Call, query: ListQuery, error: str = "") -> Response:
    ordered = msgspec.structs.replace(query, sort=query.sort or "principal")
    found, refusal = await attempt(access.acls(call, ordered))
    return _page(call, "acls", refusal, found=found, query=query, principal="", error=error)


@post("/access/acls")
async def submit_list(call: Call) -> Response:
    """Handle the forms of the ACL list."""
    try:
        return await _change(call, _LIST)
    except Exception as failure:
        return await _render_list(call, ListQuery(), form_error(failure))


@get("/access/acls/{principal}")
async def show_principal(call: Call, principal: str) -> Response:
    """Show everything that a principal is allowed or denied."""
    return await _render_principal(call, principal)


async def _render_principal(call: Call, principal: str, error: str = "") -> Response:
    principal = access.qualified(principal)
    found, refusal = await attempt(access.principal_acls(call, principal))
    return _page(
        call,
        "principal",
        refusal,
        principal=principal,
        own=_by_resource(found.acls if found else ()),
        inherited=_by_resource(found.inherited if found else ()),
        is_super_user=principal in await super_users(call),
        error=error,
    )


@post("/access/acls/{principal}")
async def submit_principal(call: Call, principal: str) -> Response:
    """Handle the forms of a principal's page."""
    try:
        return await _change(call, _url_of(principal), access.qualified(principal))
    except Exception as failure:
        return await _render_principal(call, principal, form_error(failure))


def _url_of(principal: str) -> str:
    return f"{_LIST}/{segment(access.qualified(principal))}"


def _page(call: Call, template: str, refusal: KafkaError | None, **values: Any) -> Response:
    return page(
        call,
        template,
        refusal=refusal,
        disabled=refusal is not None and refusal.code is ErrorCode.SECURITY_DISABLED,
        resources=list(SUPPORTED),
        operations=[each for each in OPERATIONS if each not in ("UNKNOWN", "ANY")],
        encode=encode,
        hint_of=wildcard_hint,
        **values,
    )


def _by_resource(rules: Iterable[Acl]) -> list[list[Acl]]:
    """Group the ACLs that differ only in their operation. Denials come first, as they prevail."""
    rows: dict[Acl, list[Acl]] = {}
    for each in rules:
        rows.setdefault(msgspec.structs.replace(each, operation=""), []).append(each)
    return sorted(rows.values(), key=lambda row: row[0].permission != "DENY")


async def _change(call: Call, back: str, own_principal: str = "") -> Response:
    """Add or remove ACLs, or return the preview or confirmation that comes first.

    ``own_principal`` is the principal whose page has the form.
    """
    fields = await call.form()
    fields["principal"] = chosen_name(fields.get("principal", ""), [own_principal])
    match fields.get("do"):
        case "add-rule":
            acl = _acl(fields)
            if (hint := wildcard_hint(acl)) and (
                confirmation := await confirmation_page(call, tr("Add ACL"), [describe(acl)], hint)
            ):
                return confirmation
            await access.add_acls(call, access.AclList([acl]))
        case "delete-rule":
            found = msgspec.json.decode(fields.get("rule", ""), type=Acl | list[Acl])
            rules = found if isinstance(found, list) else [found]
            effect: str = tr(
                "The ACL will be removed immediately. This also affects clients that are "
                "already connected."
            )
            if is_open_by_default(call):
                present = set(await list_acls(call.cluster))
                effect = opening_warning(call, present, present.difference(rules)) or effect
            names = [describe(each) for each in rules]
            if confirmation := await confirmation_page(call, tr("Remove"), names, effect):
                return confirmation
            await access.remove_acls(call, access.AclFilters([AclFilter.of(e) for e in rules]))
        case "producer" | "consumer":
            return await _add_preset(call, fields, back)
        case _:
            raise unknown_action()
    return redirect(back, "changed")


async def _add_preset(call: Call, fields: Mapping[str, str], back: str) -> Response:
    principal = access.qualified(fields["principal"])
    if not principal:
        raise Problem(400, "INVALID_REQUEST", tr("Enter a username"), "principal")
    names = {key: text for key in (*_PRESET_NAMES, "host") if (text := fields.get(key, "").strip())}
    prefixed = [key for key in _PRESET_NAMES if f"{key}_prefix" in fields]
    preset = msgspec.convert({"preset": fields["do"], "prefixed": prefixed, **names}, access.Preset)
    result = await access.add_preset(call, principal, preset, dry_run="sure" not in fields)
    if "sure" in fields:
        return redirect(_url_of(principal), "changed")
    rows = _by_resource(result.acls)
    return _page(call, "acl_preset", None, principal=principal, rows=rows, given=fields, back=back)


def _acl(fields: Mapping[str, str]) -> Acl:
    resource = fields.get("resource", "")
    return Acl(
        resource,
        fields.get("name", "").strip() or (CLUSTER if resource == "CLUSTER" else "*"),
        access.qualified(fields["principal"]),
        fields.get("operation", ""),
        fields.get("permission", ""),
        fields.get("host", "").strip() or "*",
        "PREFIXED" if "prefix" in fields else "LITERAL",
    )
