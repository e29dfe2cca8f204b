"""Pages for searching and verifying the audit log."""

from starlette.responses import Response

from kavka.management.api.audit import AuditEntries, AuditSearch, audit, verify
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get
from kavka.management.problems import Problem
from kavka.management.web.messages import parse_end, parse_time
from kavka.management.web.page import form_error, page
from kavka.runtime.texts import tr

_RESULTS = ("done", "failed", "denied")
_FIELDS = ("from", "to", "user", "result", "contains")


@get("/audit")
async def show(call: Call) -> Response:
    """Show the audit entries that match the search form."""
    await require_role(call, "admin")
    query = {
        name: call.query.get(name, "").strip()
        for name in ("from", "to", "user", "result", "contains")
    }
    result, error, download_query = AuditEntries([], None, {}), "", {}
    try:
        if query["result"] not in ("", *_RESULTS):
            raise Problem(
                400,
                "INVALID_REQUEST",
                tr("Invalid result filter %(value)s", value=repr(query["result"])),
                "result",
            )
        search = AuditSearch(
            since=parse_time(query["from"], "from") or 0,
            until=parse_end(query["to"], "to"),
            user=query["user"],
            result=query["result"],  # type: ignore[arg-type]
            contains=query["contains"],
        )
        result = await audit(call, search)
        download_query = {"user": search.user, "result": search.result, "contains": search.contains}
        download_query |= {"from": str(search.since)} | (
            {"to": str(search.until)} if search.until else {}
        )
    except Exception as failure:
        error = form_error(failure)
    return page(
        call,
        "audit",
        found=result,
        query=query,
        results=_RESULTS,
        error=error,
        download=download_query,
    )


@get("/audit:verify")
async def show_verification(call: Call) -> Response:
    """Show the result of verifying the audit log's hash chain."""
    return page(call, "audit_verified", found=await verify(call))
