"""The tasks page: background tasks and export downloads."""

from datetime import UTC, datetime

import msgspec
from starlette.responses import Response

from kavka.client.admin.topics import list_topics
from kavka.management.api.models import LIMIT_MAX
from kavka.management.api.tasks import (
    SettingRequest,
    TaskQuery,
    cancel,
    change_setting,
    export,
    remove,
    restart_console,
    tasks,
)
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.management.tasks.export import Export
from kavka.management.tasks.setting import NAMES
from kavka.management.web.formats import ranges
from kavka.management.web.messages import parse_end, parse_time
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.runtime.texts import join, tr


@get("/tasks")
async def show(call: Call) -> Response:
    """List the tasks in a time range, with forms to start new ones."""
    return await _render(call)


async def _render(call: Call, error: str = "") -> Response:
    rows = []
    try:
        query = TaskQuery(
            limit=LIMIT_MAX,
            begin_time=_api_time(call.query.get("from", ""), "from"),
            end_time=_api_time(call.query.get("to", ""), "to"),
            instances=True,
        )
        rows = (await tasks(call, query)).items
    except Exception as failure:
        error = error or form_error(failure)
    return page(
        call,
        "tasks",
        tasks=[(each, _summary(each.parameters)) for each in rows],
        topics=[each.name for each in await list_topics(call.cluster)],
        alive=await call.app.brokers.alive(),
        settings=NAMES,
        fields=await call.form() if call.request.method == "POST" else call.query,
        since=call.query.get("from", ""),
        until=call.query.get("to", ""),
        error=error,
    )


def _api_time(text: str, name: str) -> str:
    """Convert a form's time to the API's ``YYYYMMDDHHmmss`` format."""
    ms = parse_time(text, name)
    try:
        return "" if ms is None else f"{datetime.fromtimestamp(ms / 1000, UTC):%Y%m%d%H%M%S}"
    except OverflowError, ValueError, OSError:
        message = tr("Invalid time %(value)s: out of range", value=repr(text))
        raise Problem(400, "INVALID_REQUEST", message, name) from None


def _summary(parameters: dict[str, object]) -> str:
    if "purpose" in parameters:
        return join(
            str(parameters[name]) for name in ("purpose", "warning") if parameters.get(name)
        )
    if "operation" in parameters:
        return f"{parameters['instance']}: {parameters['operation']}"
    if isinstance(moved := parameters.get("topics"), dict):
        return "; ".join(f"{topic}: {ranges(sorted(map(int, moved[topic])))}" for topic in moved)
    shown = {name: value for name, value in parameters.items() if value not in (None, False)}
    return ", ".join(
        f"{name}: {value if isinstance(value, str) else msgspec.json.encode(value).decode()}"
        for name, value in shown.items()
    )


@post("/tasks")
async def submit(call: Call) -> Response:
    """Handle the page's forms. The field ``do`` selects the action."""
    fields = await call.form()
    try:
        match fields.get("do"):
            case "export":
                request = {
                    "topic": fields.get("topic", "").strip(),
                    "format": fields.get("format", "jsonl"),
                    "from": parse_time(fields.get("from", ""), "from"),
                    "to": parse_end(fields.get("to", ""), "to"),
                }
                await export(call, msgspec.convert(request, Export))
            case "setting":
                name, value = fields.get("name", ""), fields.get("value", "").strip()
                await change_setting(call, SettingRequest(name, value, "allow_loss" in fields))
            case "restart-console":
                await restart_console(call)
            case "cancel":
                await cancel(call, fields.get("task", ""))
            case "delete":
                effect = tr("The task and its export file, if any, will be deleted.")
                if confirmation := await confirmation_page(
                    call, tr("Delete"), [fields.get("about", "")], effect
                ):
                    return confirmation
                await remove(call, fields.get("task", ""))
                return redirect("/tasks", "deleted")
    except Exception as failure:
        return await _render(call, form_error(failure))
    return redirect("/tasks", "task")
