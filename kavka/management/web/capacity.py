"""The capacity page: disk usage, its forecast, the capacity policy and the size calculator."""

import time

import msgspec
from starlette.responses import Response

from kavka.client.admin.capacity import POLICY, THRESHOLD
from kavka.client.admin.sizing import Size, StorageRequirement
from kavka.config.option import ConfigError
from kavka.management.api.capacity import Capacity, capacity, sizing
from kavka.management.api.tasks import SettingRequest, change_setting
from kavka.management.http.routes import Call, get, post
from kavka.management.http.visibility import visibility
from kavka.management.problems import Problem
from kavka.management.web.edits import editable, input_text, merge
from kavka.management.web.forms import converted
from kavka.management.web.page import form_error, page, redirect
from kavka.runtime.texts import tr

_POLICIES = {
    "produce_reject": tr("reject produce requests"),
    "time_base": tr("delete the oldest messages"),
}
_CALCULATOR_FIELDS = ("gb", "mb_per_second", "days", "replicas", "brokers")


@get("/capacity")
async def show(call: Call) -> Response:
    """Show the disk usage and the disk size calculator.

    If the query string has inputs for the calculator, its result is shown too.
    """
    size, error = None, ""
    inputs = {
        name: value for name in _CALCULATOR_FIELDS if (value := call.query.get(name, "").strip())
    }
    if inputs:
        try:
            size = await sizing(call, converted(inputs, StorageRequirement))
        except (Problem, msgspec.ValidationError) as failure:
            error = form_error(failure)
    return await _render(call, error, inputs, size)


async def _render(
    call: Call, error: str = "", inputs: dict[str, str] | None = None, size: Size | None = None
) -> Response:
    result = await capacity(call)
    values = editable(_inputs(result))
    return page(
        call,
        "capacity",
        allowed=await visibility(call),
        found=result,
        now_ms=time.time() * 1000,
        policy=values["policy"],
        threshold=values["threshold"],
        shown=values["shown"],
        policies=_POLICIES,
        given=inputs or {},
        size=size,
        error=error,
    )


def _inputs(found: Capacity) -> dict[str, str]:
    known = next((each for each in found.brokers if each.policy is not None), None)
    return {
        "policy": input_text(known and known.policy),
        "threshold": input_text(known and known.threshold_percent),
    }


@post("/capacity")
async def submit(call: Call) -> Response:
    """Handle the form for the capacity policy and its threshold.

    Each setting that the user changed is applied by its own background task.
    """
    submitted = await call.form()
    try:
        fields, changed = merge(submitted, _inputs(await capacity(call)))
        for field, setting in (("policy", POLICY), ("threshold", THRESHOLD)):
            if field in changed:
                request = SettingRequest(setting, fields[field].strip(), "allow_loss" in fields)
                await change_setting(call, request)
    except ConfigError as failure:
        return await _render(call, failure.message)
    except Exception as failure:
        return await _render(call, form_error(failure))
    return redirect("/tasks", "task") if changed else redirect("/capacity", "unchanged")
