"""Diagnostic pages for consumer lag, broker load and connection failures."""

from starlette.responses import Response

from kavka.management.api import diagnosis as api
from kavka.management.http.routes import Call, get
from kavka.management.web.forms import converted
from kavka.management.web.page import form_error, page
from kavka.runtime.texts import tr


@get("/consumers/{group}/diagnosis")
async def diagnose_group(call: Call, group: str) -> Response:
    """Show the diagnosis of a group's lag."""
    report = await api.of_group(call, group)
    back = f"/consumers/{call.path['group']}"
    return page(
        call, "diagnosis", title=tr("Lag diagnosis"), of=group, answers=report.answers, back=back
    )


@get("/brokers/{broker}/diagnosis")
async def diagnose_broker(call: Call, broker: int) -> Response:
    """Show the diagnosis of a broker's load."""
    report = await api.of_broker(call, broker)
    title, back = tr("Load diagnosis"), f"/brokers/{broker}"
    return page(
        call,
        "diagnosis",
        title=title,
        of=tr("Broker %(id)s", id=broker),
        answers=report.answers,
        back=back,
    )


@get("/access/diagnosis")
async def diagnose_access(call: Call) -> Response:
    """Show the diagnosis of a client's connection failure."""
    inputs = {name: call.query.get(name, "").strip() for name in ("source", "port", "user")}
    answers, error = None, ""
    if inputs["source"] and inputs["port"]:
        try:
            query = converted(inputs, api.AccessQuery)
            answers = (await api.of_access(call, query)).answers
        except Exception as failure:
            error = form_error(failure)
    return page(call, "access_diagnosis", given=inputs, answers=answers, error=error)
