"""Instance pages: the list of instances on this host, their details, and forms to manage them."""

import json
import re

import msgspec
from starlette.responses import Response

from kavka.config.flavours import FLAVOURS
from kavka.management.api.instances import (
    NO_INSTANCE,
    InstanceAction,
    InstanceInfo,
    InstanceQuery,
    ScalingRequest,
    act,
    create,
    denial_reason,
    edit,
    extend,
    failed,
    forget,
    forget_all,
    list_,
    one,
    own_instance,
)
from kavka.management.api.models import LIMIT_MAX, Results
from kavka.management.http.routes import Call, get, post
from kavka.management.instances.instance import rule_of
from kavka.management.instances.operations import InstanceSpec, InstanceUpdate
from kavka.management.instances.states import State
from kavka.management.problems import Problem
from kavka.management.web.edits import editable, input_text, merge, outdated
from kavka.management.web.forms import converted
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.runtime.texts import tr

_LIST = "/instances"
_CREATE_FIELDS = (
    "name", "flavour", "brokers", "storage", "unit", "storage_spec",
    "host", "profile", "retention_policy",
)  # fmt: skip
_INTERRUPTIONS = {
    "restart": (tr("Restart"), tr("Clients cannot connect until all brokers have restarted.")),
    "freeze": (
        tr("Freeze"),
        tr(
            "The instance's brokers and consoles will stop. To start them again, run: kavka "
            "instance unfreeze NAME"
        ),
    ),
}


@get("/instances")
async def instances(call: Call) -> Response:
    """Show the instance list and creation form, or explain that this broker has no instance."""
    try:
        return await _render_list(call)
    except Problem as problem:
        if problem.code != NO_INSTANCE:
            raise
        return page(call, "instances_none", reason=problem.message)


async def _render_list(call: Call, error: str = "", results: Results | None = None) -> Response:
    text, state = call.query.get("filter", "").strip(), call.query.get("state", "")
    unfiltered = await list_(call, InstanceQuery(limit=LIMIT_MAX))
    by_tag = "=" in text
    query = InstanceQuery(
        limit=LIMIT_MAX,
        filter="" if by_tag else text,
        tag=text if by_tag else "",
        state=State(state) if state in list(State) else None,
    )
    matches = await list_(call, query)
    taken = {each.id for each in unfiltered.items} | {each.name for each in unfiltered.items}
    number = next(n for n in range(1, len(taken) + 2) if f"kafka-{n}" not in taken)
    return page(
        call,
        "instances",
        found=matches.items,
        filter=text,
        state=state,
        states=[each for each in State if each is not State.CREATEFAILED],
        failed=(await failed(call)).instances,
        flavours=FLAVOURS.values(),
        fields=await call.form() if call.request.method == "POST" else {},
        free_name=f"kafka-{number}",
        error=error,
        results=results,
        denial_reason=await denial_reason(call),
    )


@post("/instances")
async def submit_list(call: Call) -> Response:
    """Create an instance, or apply an action to the selected instances."""
    fields = await call.fields()
    action = fields.get("do", [""])[0]
    names = fields.get("instance", [])
    try:
        match action:
            case "create":
                created = await create(call, _parse_creation({n: v[-1] for n, v in fields.items()}))
                return redirect(f"{_LIST}/{created.id}", "task")
            case "forget":
                await (forget(call, names[0]) if names else forget_all(call))
                return redirect(_LIST, "deleted")
        if not names:
            return await _render_list(call, tr("Select at least one instance."))
        if confirmation := await _confirm_interruption(call, action, names):
            return confirmation
        if action in ("delete", "deleted") and (
            confirmation := await _confirm_deletion(call, names)
        ):
            return confirmation
        request = {"action": action.replace("deleted", "delete"), "instances": names}
        body = msgspec.convert({**request, "confirm": names}, InstanceAction)
        results = await act(call, body)
        is_started = all(each.done for each in results.results)
        if is_started and action != "deleted" and (progress := await _own_progress(call, names)):
            return progress
        return await _render_list(call, results=results)
    except Exception as failure:
        return await _render_list(call, _form_error(failure))


def _form_error(failure: Exception) -> str:
    message = form_error(failure)
    rule = rule_of(failure) if isinstance(failure, msgspec.ValidationError) else None
    return rule or message


async def _confirm_interruption(call: Call, action: str, names: list[str]) -> Response | None:
    """Return a confirmation page if the action interrupts clients and is not confirmed yet.

    Otherwise return None.
    """
    if action not in _INTERRUPTIONS:
        return None
    title, effect = _INTERRUPTIONS[action]
    return await confirmation_page(call, title, names, effect)


async def _confirm_deletion(call: Call, names: list[str]) -> Response | None:
    """Return a confirmation page, unless the user has typed the names into one.

    Raises Problem if a name now belongs to another instance than that page showed.
    """
    fields = await call.form()
    listed = (await list_(call, InstanceQuery(limit=LIMIT_MAX))).items
    created = {name: str(each.created_ms) for each in listed for name in (each.id, each.name)}
    if replaced := outdated(fields, created):
        message = tr(
            "Instance %(name)s was created again after the page was loaded, so nothing was deleted",
            name=replaced[0],
        )
        raise Problem(409, "STATE_NOT_ALLOWED", message)
    shown = json.dumps({name: created.get(name, "") for name in names})
    if fields["do"] == "delete":
        return page(call, "instances_delete", names=names, shown=shown, error="")
    typed = re.split(r"[\s,]+", fields.get("confirm", "").strip())
    if sorted(typed) == sorted(names):
        return None
    error = tr("The names do not match. Nothing was deleted.")
    return page(call, "instances_delete", status=400, names=names, shown=shown, error=error)


async def _confirm_new_addresses(call: Call, name: str, request: ScalingRequest) -> Response | None:
    """Return a page with the addresses that a scaling opens, unless the user has seen them."""
    addresses = (await extend(call, name, request, dry_run=True)).new_addresses
    if not addresses:
        return None
    effect = tr(
        "The new brokers get these addresses. Let their ports through the firewall, or clients on "
        "other machines will fail."
    )
    return await confirmation_page(call, tr("Scale"), addresses, effect)


def _parse_creation(fields: dict[str, str]) -> InstanceSpec:
    texts = {name: text for name in _CREATE_FIELDS if (text := fields.get(name, "").strip())}
    request: dict[str, object] = {**texts, "enable_auto_topic": "enable_auto_topic" in fields}
    request["zones"] = _split(fields, "zones")
    if user := fields.get("user", "").strip():
        request["login"] = {"user": user, "password": fields.get("password", "")}
    return converted(request, InstanceSpec)


@get("/instances/{instance}")
async def show(call: Call, instance: str) -> Response:
    """Show one instance."""
    return await _render(call, instance)


async def _render(call: Call, name: str, error: str = "") -> Response:
    instance = await one(call, name)
    current = FLAVOURS.get(instance.flavour)
    return page(
        call,
        "instance",
        instance=instance,
        settings=editable(_inputs(instance)),
        denial_reason=await denial_reason(call, instance),
        larger_flavours=[
            e for e in FLAVOURS.values() if current is not None and e.bandwidth > current.bandwidth
        ],
        error=error,
    )


@post("/instances/{instance}")
async def change(call: Call, instance: str) -> Response:
    """Handle the forms on an instance's page."""
    fields = await call.form()
    try:
        match fields.get("do"):
            case "edit":
                changed = await edit(call, instance, await _edits(call, instance, fields))
                if changed.busy_with is not None:
                    return redirect("/tasks", "task")
                return redirect(f"{_LIST}/{changed.id}", "changed")
            case "flavour" | "storage" | "brokers" | "failed" as option:
                inputs = {
                    option: fields.get(option, "").strip(),
                    "public_addresses": _split(fields, "public"),
                    "cross_vpc_addresses": _split(fields, "cross"),
                }
                request = converted(inputs, ScalingRequest)
                if confirmation := await _confirm_new_addresses(call, instance, request):
                    return confirmation
                await extend(call, instance, request)
            case "restart" | "roll" | "freeze" | "unfreeze" | "cancel" as action:
                later = "in_window" in fields
                if not later and (
                    confirmation := await _confirm_interruption(call, action, [instance])
                ):
                    return confirmation
                result = (
                    await act(call, InstanceAction(action, [instance], in_window=later))
                ).results[0]
                if result.error is not None:
                    return await _render(call, instance, result.error.message)
                if later or action == "cancel":
                    return redirect(f"{_LIST}/{instance}", "changed")
            case _:
                raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"))
    except Exception as failure:
        return await _render(call, instance, _form_error(failure))
    return await _own_progress(call, [instance]) or redirect(f"{_LIST}/{instance}", "task")


@get("/instances/{instance}/progress")
async def show_progress(call: Call, instance: str) -> Response:
    """Show the progress of an instance's operation, or the result of its last one."""
    return page(call, "instance_progress", instance=await one(call, instance))


async def _own_progress(call: Call, names: list[str]) -> Response | None:
    """Return the progress page if ``names`` includes this console's instance.

    The operation can stop this console before the browser would have followed a redirect.
    """
    own = await own_instance()
    if own is None or not {own.id, own.name}.intersection(names):
        return None
    return page(call, "instance_progress", instance=own)


def _split(fields: dict[str, str], name: str) -> list[str]:
    return fields.get(name, "").replace(",", " ").split()


def _inputs(instance: InstanceInfo) -> dict[str, str]:
    """Return the fields of the edit form. The brokers' settings are empty if they are unknown."""
    auto = instance.enable_auto_topic
    return {
        "name": instance.name,
        "description": instance.description,
        "tags": "\n".join(f"{key}={value}" for key, value in instance.tags.items()),
        "maintain_begin": instance.maintain_begin,
        "maintain_end": instance.maintain_end,
        "retention_policy": input_text(instance.retention_policy),
        "enable_auto_topic": "" if auto is None else str(auto).lower(),
    }


async def _edits(call: Call, instance: str, submitted: dict[str, str]) -> InstanceUpdate:
    """Return an update with only those fields of the edit form that the user changed."""
    fields, changed = merge(submitted, _inputs(await one(call, instance)))
    pairs = (line.partition("=") for line in fields["tags"].splitlines() if line.strip())
    values: dict[str, object] = {
        **{name: fields[name].strip() for name in ("name", "maintain_begin", "maintain_end")},
        "description": fields["description"].replace("\r\n", "\n"),
        "tags": {key.strip(): value.strip() for key, _, value in pairs},
        "retention_policy": fields["retention_policy"] or None,
        "enable_auto_topic": fields["enable_auto_topic"] or None,
    }
    update = {name: values[name] for name in changed}
    return converted({**update, "allow_loss": "allow_loss" in fields}, InstanceUpdate)
