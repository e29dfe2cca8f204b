"""Listener pages: advertised addresses, access rules and client configuration."""

from collections.abc import Iterable, Mapping

import msgspec
from starlette.responses import Response

from kavka.client.admin.addresses import PUBLIC_BANDWIDTH, PublicAccess
from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.listeners import Listener, Verdict
from kavka.client.diagnostics.probe import Probe
from kavka.client.errors import unwrap
from kavka.config import allowed_users
from kavka.config.profiles import CROSS_VPC, PUBLIC, PUBLIC_PLAIN
from kavka.config.source_rules import ALLOW, DENY, SETS
from kavka.management.api import listeners as api
from kavka.management.api.brokers import ALL_BROKERS, ConfigChanges, alter_settings
from kavka.management.http.permissions import has_role, require_role
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.web.edits import conflict, editable, input_text, merge
from kavka.management.web.forms import converted, integer
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr

_PATH = "/access/listeners"
_RULES = {"allow": ALLOW, "deny": DENY}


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
    current = await _list_inputs(call, result)
    forms = {action: editable(each) for action, each in current.items()}
    if inputs and inputs.get("do") in forms:
        forms[inputs["do"]] = dict(inputs)
    return page(
        call,
        "listeners",
        found=result,
        public=[each for each in result.listeners if each.name in PUBLIC],
        brokers=_brokers(result),
        cross_addresses=_advertised(each for each in result.listeners if each.name == CROSS_VPC),
        sets=current["sets"]["sets"],
        forms=forms,
        verdicts=verdicts,
        error=error,
    )


async def _list_inputs(call: Call, found: api.Listeners) -> dict[str, dict[str, str]]:
    """Return the fields of the list's forms, by the form's action."""
    settings = await _settings(call, SETS, PUBLIC_BANDWIDTH)
    public = [each for each in found.listeners if each.name in PUBLIC]
    cross = [each for each in found.listeners if each.name == CROSS_VPC]
    blank = {f"address-{broker}": "" for broker in _brokers(found)}
    return {
        "sets": {"sets": settings.get(SETS, "")},
        "cross": blank | _address_inputs(cross),
        "open": {
            **blank,
            **_address_inputs(public),
            "mbits": settings.get(PUBLIC_BANDWIDTH, "0"),
            "plain": input_text(any(each.name == PUBLIC_PLAIN for each in public)),
        },
    }


def _brokers(found: api.Listeners) -> list[int]:
    return sorted({each.broker for one in found.listeners for each in one.addresses})


def _advertised(listeners: Iterable[Listener]) -> dict[int, str]:
    return {each.broker: each.advertised for one in listeners for each in one.addresses}


def _address_inputs(listeners: Iterable[Listener]) -> dict[str, str]:
    return {f"address-{broker}": address for broker, address in _advertised(listeners).items()}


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
            case "sets" | "cross" | "open" as action:
                return await _edit_list(call, action, fields)
            case "close":
                effect = tr(
                    "Public connections will be closed. Other connections are not affected."
                )
                if confirmation := await confirmation_page(
                    call, tr("Disable public access"), [], effect
                ):
                    return confirmation
                await api.public_access(call, PublicAccess(enabled=False))
                return redirect("/tasks", "task")
        raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"))
    except Exception as failure:
        return await _render_list(call, form_error(failure), inputs=fields)


async def _edit_list(call: Call, action: str, submitted: dict[str, str]) -> Response:
    if action != "sets":
        await api.wait_for_settings_tasks(call)
    found = await api.listeners(call)
    fields, changed = merge(submitted, (await _list_inputs(call, found))[action])
    if not changed:
        return redirect(_PATH, "unchanged")
    if action == "sets":
        await api.save_sets(call, api.AddressSets(fields["sets"]))
        return redirect(_PATH, "changed")
    if action == "cross":
        await api.advertise(call, CROSS_VPC, api.AdvertisedAddresses(_by_broker(fields)))
        return redirect("/tasks", "task")
    is_open = any(each.name in PUBLIC for each in found.listeners)
    if "was_open" in fields and not is_open:
        raise conflict()
    inputs = {
        "enabled": True,
        "addresses": _by_broker(fields),
        "plain": bool(fields["plain"]),
        "mbits": (fields["mbits"].strip() or "0") if "mbits" in changed else None,
    }
    request = converted(inputs, PublicAccess)
    if is_open and changed == {"mbits"}:  # opening the listeners again would reset their ports
        bandwidth = ConfigChanges({PUBLIC_BANDWIDTH: str(request.mbits)})
        await alter_settings(call, ConfigResource.BROKER, ALL_BROKERS, bandwidth)
        return redirect(_PATH, "changed")
    await api.public_access(call, request)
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
    described = await _described(call, name)
    options = ("user", "mechanism", "directory", "trust_store")
    client = {key: value for key in options if (value := call.query.get(key, "").strip())}
    if "user" in call.query and "check_names" not in call.query:
        client["check_names"] = "false"
    try:
        query = converted(client, api.ClientQuery)
        files = await api.clients(call, name, query)
    except msgspec.ValidationError as failure:
        error, query = form_error(failure), api.ClientQuery()
        files = await api.clients(call, name, query)
    inputs = await _inputs(call, described)
    return page(
        call,
        "listener",
        listener=described,
        files=files,
        client=query,
        mechanisms=("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"),
        admin=await has_role(call, "admin"),
        users=inputs["users"]["users"].splitlines(),
        forms={action: editable(each) for action, each in inputs.items()},
        probes=probes,
        error=error,
    )


async def _described(call: Call, name: str) -> Listener:
    await require_role(call, "viewer")
    return await api.find_listener(call, name)


async def _inputs(call: Call, listener: Listener) -> dict[str, dict[str, str]]:
    """Return the fields of a listener's forms, by the form's action."""
    setting = allowed_users.setting_of(listener.name)
    principals = (await _settings(call, setting)).get(setting, "").split(";")
    return {
        "addresses": _address_inputs([listener]),
        "sources": {"allow": "\n".join(listener.allow), "deny": "\n".join(listener.deny)},
        "users": {"users": "\n".join(each.removeprefix("User:") for each in principals if each)},
    }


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
            case "addresses" | "sources" | "users" as action:
                return await _edit(call, listener, action, fields)
        raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"))
    except Exception as failure:
        return await _render(call, listener, form_error(failure))


async def _edit(call: Call, listener: str, action: str, submitted: dict[str, str]) -> Response:
    path = f"{_PATH}/{call.path['listener']}"
    if action != "sources":
        await api.wait_for_settings_tasks(call)
    current = await _inputs(call, await _described(call, listener))
    fields, changed = merge(submitted, current[action])
    if not changed:
        return redirect(path, "unchanged")
    if action == "sources":
        lists = {_RULES[name]: fields[name].split() or None for name in changed}
        await api.change_sources(call, listener, lists)
        return redirect(path, "changed")
    if action == "addresses":
        await api.advertise(call, listener, api.AdvertisedAddresses(_by_broker(fields)))
    else:
        names = list(filter(None, map(str.strip, fields["users"].splitlines())))
        await api.save_users(call, listener, msgspec.convert({"users": names}, api.AllowedUsers))
    return redirect("/tasks", "task")
