"""Diagnostic endpoints for consumer lag, broker load and connection failures."""

from typing import Annotated

import msgspec

from kavka.client.diagnostics.access import diagnose_access
from kavka.client.diagnostics.broker import diagnose_broker
from kavka.client.diagnostics.checks import CheckResult
from kavka.client.diagnostics.group import diagnose_group
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get


class DiagnosisReport(msgspec.Struct):
    """Results of the diagnostic checks, in the recommended reading order."""

    answers: list[CheckResult]


@get("/groups/{group}/diagnosis")
async def of_group(call: Call, group: str) -> DiagnosisReport:
    """Diagnose a group's lag. The group is observed for a few seconds."""
    return DiagnosisReport(await diagnose_group(call.cluster, group, call.app.brokers))


@get("/brokers/{broker}/diagnosis")
async def of_broker(call: Call, broker: int) -> DiagnosisReport:
    """Diagnose a broker's load. The broker is observed for a few seconds."""
    await require_role(call, "viewer")
    return DiagnosisReport(await diagnose_broker(call.app.brokers, broker))


class AccessQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Source address, broker port and username of the connection to diagnose."""

    source: str
    port: Annotated[int, msgspec.Meta(ge=1, le=65_535)]
    user: str = ""


@get("/listeners:diagnosis")
async def of_access(call: Call, query: AccessQuery) -> DiagnosisReport:
    """Diagnose, from the brokers' side, why a client cannot connect."""
    await require_role(call, "admin")
    source, user = query.source.strip(), query.user.strip()
    results = await diagnose_access(call.cluster, call.app.brokers, source, query.port, user)
    return DiagnosisReport(results)
