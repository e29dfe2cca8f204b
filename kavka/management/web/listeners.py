"""Listener pages: advertised addresses, access rules and client configuration."""

from collections.abc import Mapping

import msgspec
from starlette.responses import Response

from kavka.client.admin.addresses import PUBLIC_BANDWIDTH, PublicAccess
from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.listeners import Listener, Verdict
from kavka.client.diagnostics.probe import Probe
from kavka.client.errors import unwrap
from kavka.config import allowed_users
from kavka.config.profiles import CROSS_VPC, PUBLIC
from kavka.config.source_rules import SETS
from kavka.management.api import listeners as api
from kavka.management.http.permissions import has_role
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.web.forms import converted, integer
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import tr

_PATH = "/access/listeners"


@get(_PATH)
async def listeners(call: Call) -> Response:
    """List the listeners. If the query has a client IP, show whether each listener allows it."""
    source, port = (call.query.get(name, "").strip() for name in ("source", "port"))
    verdicts, error = None, ""
    if source:
        try:
            request = {"source": source} | ({"port": port} if port else {})
            query = converted(request, api.SourceQuery)
            verdicts = (await api.test_source(call, query)).verdicts
        except (Problem, KafkaError, msgspec.ValidationError) as failure:
            error = form_error(failure)
    return await _render_list(call, error, verdicts)


async def _render_list(
    call: Call,
    error: str = "",
    verdicts: list[Verdict] | None = None,
    inputs: Mapping[str, str] | None = None,
) -> Response:
    result = await api.listeners(call)
    public = [each for each in result.listeners if each.name in PUBLIC]
    settings = await _settings(call, SETS, PUBLIC_BANDWIDTH)
    return page(
        call,
        "listeners",
        found=result,
        public=public,
        brokers=sorted({each.broker for one in result.listeners for each in one.addresses}),
        cross_addresses={
            each.broker: each.advertised
            for one in result.listeners
            if one.name == CROSS_VPC
            for each in one.addresses
        },
        public_addresses={each.broker: each.advertised for one in public for each in one.addresses},
        sets=settings.get(SETS, ""),
        mbits=settings.get(PUBLIC_BANDWIDTH, "0"),
        verdicts=verdicts,
        given=inputs or {},
        error=error,
    )


async def _settings(call: Call, *names: str) -> dict[str, str]:
    """Return the local broker's values of the named settings."""
    local_id = str(call.app.broker_id)
    settings = unwrap(
        await describe_configs(call.cluster, ConfigResource.BROKER, [local_id], only=list(names)),
        local_id,
    )
    return {each.name: each.value or "" for each in settings}


@post(_PATH)
async def change(call: Call) -> Response:
    """Change public access, cross-network access or the named address sets."""
    fields = await call.form()
    try:
        match fields.get("do"):
            case "sets":
                await api.save_sets(call, api.AddressSets(fields.get("sets", "")))
                return redirect(_PATH, "changed")
            case "cross":
                await api.advertise(call, CROSS_VPC, api.AdvertisedAddresses(_by_broker(fields)))
                return redirect("/tasks", "task")
            case "open":
                inputs = {
                    "enabled": True,
                    "addresses": _by_broker(fields),
                    "plain": "plain" in fields,
                    "mbits": fields.get("mbits", "").strip() or "0",
                }
                request = converted(inputs, PublicAccess)
            case "close":
                effect = tr(
                    "Public connections will be closed. Other connections are not affected."
                )
                if confirmation := await confirmation_page(
                    call, tr("Disable public access"), [], effect
                ):
                    return confirmation
                request = PublicAccess(enabled=False)
            case _:
                raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"))
        await api.public_access(call, request)
    except Exception as failure:
        return await _render_list(call, form_error(failure), inputs=fields)
    return redirect("/tasks", "task")


def _by_broker(fields: Mapping[str, str]) -> dict[int, str]:
    """Return the form's ``address-N`` fields by broker ID."""
    return {
        integer(name.removeprefix("address-"), name): value.strip()
        for name, value in fields.items()
        if name.startswith("address-")
    }


@get(_PATH + "/{listener}")
async def listener(call: Call, listener: str) -> Response:
    """Show one listener with ready-to-use client configuration."""
    return await _render(call, listener)


async def _render(
    call: Call, name: str, error: str = "", probes: list[Probe] | None = None
) -> Response:
    described: Listener | None = next(
        (each for each in (await api.listeners(call)).listeners if each.name == name), None
    )
    if described is None:
        raise KafkaError(
            ErrorCode.RESOURCE_NOT_FOUND, tr("Listener %(name)s does not exist", name=name)
        )
    options = ("user", "mechanism", "directory", "trust_store")
    client = {key: value for key in options if (value := call.query.get(key))}
    if "user" in call.query and "check_names" not in call.query:
        client["check_names"] = "false"
    try:
        query = converted(client, api.ClientQuery)
        files = await api.clients(call, name, query)
    except msgspec.ValidationError as failure:
        error, query = form_error(failure), api.ClientQuery()
        files = await api.clients(call, name, query)
    setting = allowed_users.setting_of(name)
    users = (await _settings(call, setting)).get(setting, "")
    return page(
        call,
        "listener",
        listener=described,
        files=files,
        client=query,
        mechanisms=("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"),
        admin=await has_role(call, "admin"),
        users=[each.removeprefix("User:") for each in users.split(";") if each],
        probes=probes,
        error=error,
    )


@post(_PATH + "/{listener}")
async def submit(call: Call, listener: str) -> Response:
    """Test a listener's addresses, or change its addresses, IP rules or allowed users."""
    fields = await call.form()
    try:
        match fields.get("do"):
            case "probe":
                return await _render(
                    call, listener, probes=(await api.probe(call, listener)).probes
                )
            case "addresses":
                await api.advertise(call, listener, api.AdvertisedAddresses(_by_broker(fields)))
                return redirect("/tasks", "task")
            case "sources":
                allow, deny = (fields.get(name, "").split() for name in ("allow", "deny"))
                await api.save_sources(
                    call, listener, api.SourceRuleUpdate(allow or None, deny or None)
                )
                return redirect(f"{_PATH}/{call.path['listener']}", "changed")
            case "users":
                names = filter(None, map(str.strip, fields.get("users", "").splitlines()))
                await api.save_users(
                    call, listener, msgspec.convert({"users": [*names]}, api.AllowedUsers)
                )
                return redirect("/tasks", "task")
        raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"))
    except Exception as failure:
        return await _render(call, listener, form_error(failure))
