"""``/audit``: search, download and verification of the audit log."""

import csv
import io
from typing import Annotated, Literal

import msgspec
from starlette.responses import Response

from kavka.client.admin.audit import (
    AuditQuery,
    Entry,
    LogVerdict,
    read_audit,
    verify_audit,
)
from kavka.client.admin.brokers import describe_cluster
from kavka.client.csv_cells import as_cell
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get
from kavka.management.http.time_parameters import END_IN_MS, TIME_IN_MS

_DOWNLOAD_MAX = 100_000


class AuditSearch(
    msgspec.Struct,
    forbid_unknown_fields=True,
    kw_only=True,
    rename={"since": "from", "until": "to"},
):
    """Audit log filter.

    A time may also be in ISO 8601, ``now``, or an age such as ``1h30m``.

    ``from`` and ``to`` are Unix timestamps in ms. ``user`` and ``contains`` match substrings.
    """

    since: Annotated[int, TIME_IN_MS] = 0
    until: Annotated[int, END_IN_MS] | None = None
    user: str = ""
    result: Literal["", "done", "failed", "denied"] = ""
    contains: str = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 100


class AuditEntries(msgspec.Struct):
    """A page of audit entries, newest first.

    If ``older`` is set, there may be more entries: repeat the search with that timestamp as the
    ``to`` parameter. ``missing`` lists the brokers that did not respond.
    """

    entries: list[Entry]
    older: int | None
    missing: dict[int, str]


@get("/audit")
async def audit(call: Call, query: AuditSearch) -> AuditEntries:
    """Search the audit log, which records administrative actions and denied requests."""
    return await _search(call, query, query.limit)


async def _search(call: Call, query: AuditSearch, limit: int) -> AuditEntries:
    await require_role(call, "admin")
    audit_query = AuditQuery(
        since=query.since,
        until=query.until,
        user=query.user,
        result=query.result,
        contains=query.contains,
        limit=limit,
    )
    brokers = [each.id for each in (await describe_cluster(call.cluster)).brokers]
    entries, missing = await read_audit(call.app.brokers, brokers, audit_query)
    older = entries[-1].time_ms - 1 if len(entries) >= limit else None
    return AuditEntries(entries, older, missing)


@get("/audit.csv")
async def download(call: Call, query: AuditSearch) -> Response:
    """Download up to 100,000 audit log entries as CSV."""
    result = await _search(call, query, _DOWNLOAD_MAX)
    out = io.StringIO(newline="")
    rows = csv.writer(out)
    rows.writerow(("time_ms", "broker", "user", "host", "action", "resource", "result", "text"))
    for each in result.entries:
        texts = (each.user, each.host, each.action, each.resource, each.result, each.text)
        rows.writerow((each.time_ms, each.broker, *map(as_cell, texts)))
    headers = {"content-disposition": 'attachment; filename="audit.csv"'}
    return Response(out.getvalue(), media_type="text/csv", headers=headers)


class AuditVerification(msgspec.Struct):
    """Verification result of each audit log. ``missing`` lists the brokers that did not respond."""

    logs: list[LogVerdict]
    missing: dict[int, str]


@get("/audit:verify")
async def verify(call: Call) -> AuditVerification:
    """Verify the audit log's hash chain to detect changed, removed or inserted lines."""
    await require_role(call, "admin")
    brokers = [each.id for each in (await describe_cluster(call.cluster)).brokers]
    return AuditVerification(*await verify_audit(call.app.brokers, brokers))
