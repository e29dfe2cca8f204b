"""The certificates page: view the brokers' certificates, and review and install new ones."""

import json

import msgspec
from starlette.responses import Response

from kavka.client.admin.certificate_rotation import RotationPlan
from kavka.management.api import certificates as api
from kavka.management.http.permissions import has_role
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import parse_upload
from kavka.management.problems import Problem
from kavka.management.tasks.broker_settings import Changes
from kavka.management.web.edits import conflict, outdated
from kavka.management.web.page import form_error, page, redirect
from kavka.runtime.texts import tr
from kavka.security.tls import der

_PATH = "/access/certificates"
_STEPS = "steps"


@get(_PATH)
async def certificates(call: Call) -> Response:
    """Show the certificates of the TLS listeners."""
    return await _render(call)


async def _render(call: Call, error: str = "", plan: RotationPlan | None = None) -> Response:
    found = await api.certificates(call)
    return page(
        call,
        "certificates",
        found=found,
        shown=json.dumps(_fingerprints(found)),
        admin=await has_role(call, "admin"),
        plan=plan,
        steps="" if plan is None else msgspec.json.encode(plan.steps).decode(),
        authorities="" if plan is None else msgspec.json.encode(plan.authorities).decode(),
        error=error,
    )


def _fingerprints(found: api.Certificates) -> dict[str, str]:
    """Return the fingerprints of the certificates that each listener uses and trusts."""
    return {
        f"{each.listener}-{each.broker}": " ".join(
            sorted(one.sha256 for one in (*each.certificates, *each.authorities))
        )
        for each in found.listeners
    }


@post(_PATH)
async def check(call: Call) -> Response:
    """Validate an upload and show its certificates for review, without installing them."""
    try:
        if not await has_role(call, "admin"):
            raise Problem(403, "CLUSTER_AUTHORIZATION_FAILED", tr("This requires the admin role"))
        stores = parse_upload(await call.files(is_page=True), api.CertificateUpload)
        plan = await api.stage_upload(call, stores)
    except Exception as failure:
        return await _render(call, form_error(failure))
    return await _render(call, plan=plan)


@post(_PATH + ":replace")
async def replace(call: Call) -> Response:
    """Start installing the certificates that the user has uploaded and reviewed.

    The files are already on the brokers, so the submitted form contains only their paths and CAs.
    """
    fields = await call.form()
    try:
        steps = msgspec.json.decode(fields.get(_STEPS, ""), type=list[Changes], strict=False)
        authorities = msgspec.json.decode(fields.get("authorities", "[]"), type=list[bytes])
        has_valid_steps = bool(steps) and all(map(_only_certificates, steps))
        if not has_valid_steps or not all(map(_is_certificate, authorities)):
            raise Problem(400, "INVALID_REQUEST", tr("Unknown form action"))
        if outdated(fields, _fingerprints(await api.certificates(call))):
            raise conflict()
        await api.update_client_files(call, authorities)
        await api.start_installation(call, steps)
    except Exception as failure:
        return await _render(call, form_error(failure))
    return redirect("/tasks", "task")


def _is_certificate(data: bytes) -> bool:
    try:
        return der.first_certificate(data) == data
    except der.DerError:
        return False


def _only_certificates(step: Changes) -> bool:
    return all(
        name.endswith((".ssl.keystore.location", ".ssl.truststore.location"))
        for values in step.values()
        for name in values
    )
