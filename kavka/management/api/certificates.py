"""``/certificates``: the brokers' TLS certificates, their replacement, and client trust stores."""

import asyncio
import io
import os
import zipfile
from datetime import UTC, datetime
from typing import Literal

import msgspec
from starlette.responses import Response

from kavka.client.admin import certificate_rotation
from kavka.client.admin.certificate_rotation import (
    CertificateResponses,
    ListenerCertificate,
)
from kavka.client.admin.certificates import Certificate
from kavka.client.admin.listeners import describe_listeners, merge_listeners
from kavka.config.profiles import profile_of
from kavka.management.api.listeners import (
    require_all_brokers,
    start_settings_task,
    wait_for_settings_tasks,
)
from kavka.management.api.tasks import TaskInfo
from kavka.management.http import auditing
from kavka.management.http.permissions import require_role
from kavka.management.http.routes import Call, get, put
from kavka.management.instances import client_settings
from kavka.management.instances.views import own_folder
from kavka.management.problems import Problem
from kavka.management.tasks.broker_settings import Changes
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import tr

log = get_logger("kavka.management")

_CONFLICT = 409


class Certificates(msgspec.Struct):
    """The TLS certificates that the brokers' listeners are using.

    ``cert_replaced`` is true if any listener uses a certificate other than the one in its broker's
    configuration file.
    """

    listeners: list[ListenerCertificate]
    cert_replaced: bool


@get("/certificates")
async def certificates(call: Call) -> Certificates:
    """List the certificates of each TLS listener on every broker."""
    listeners = certificate_rotation.listener_certificates(await _describe(call))
    return Certificates(listeners, any(each.replaced for each in listeners))


async def _describe(call: Call) -> CertificateResponses:
    await require_role(call, "viewer")
    ids = sorted(set(await call.cluster.with_retries(call.cluster.brokers)) - call.unresponsive)
    return await certificate_rotation.fetch_certificates(call.app.brokers, ids)


class CertificateUpload(msgspec.Struct):
    """Key store and trust store, in JKS, PKCS12 or PEM format.

    Store passwords must meet the rules for user passwords. ``key_password`` is required only if it
    differs from the key store password. Without ``trust_store``, the brokers keep their current
    trust store.
    """

    key_store: bytes
    key_store_password: str = ""
    key_password: str = ""
    trust_store: bytes = b""
    trust_store_password: str = ""

    def __repr__(self) -> str:
        return "<Stores>"


class CertificateReplacement(msgspec.Struct):
    """Validated certificates, and the background task that installs them on all brokers.

    ``task`` is null after a dry run.
    """

    certificates: list[Certificate]
    warnings: list[str]
    task: TaskInfo | None


@put("/certificates")
async def replace(
    call: Call, files: CertificateUpload, *, dry_run: bool = False
) -> CertificateReplacement:
    """Replace the key and certificate of all TLS listeners.

    Upload the files as with ``curl -F``.
    """
    await require_role(call, "admin")
    plan = await stage_upload(call, files, dry_run=dry_run)
    if not dry_run:
        plan.warnings += await update_client_files(call, plan.authorities)
    task = None if dry_run else await start_installation(call, plan.steps)
    return CertificateReplacement(plan.certificates, plan.warnings, task)


async def stage_upload(
    call: Call, stores: CertificateUpload, *, dry_run: bool = False
) -> certificate_rotation.RotationPlan:
    """Validate uploaded key and trust stores, and copy them to all brokers without using them yet.

    Returns the plan for installing the stores. After a dry run, the brokers keep no copy, so the
    plan cannot be applied. Raises Problem and KafkaError.
    """
    from kavka.security.tls.staging import Upload

    upload = Upload(**msgspec.structs.asdict(stores))
    await wait_for_settings_tasks(call)
    by_broker = await certificate_rotation.fetch_certificates(
        call.app.brokers, await require_all_brokers(call)
    )
    descriptions, _ = await describe_listeners(call.app.brokers, list(by_broker))
    secured = [each for each in merge_listeners(descriptions) if each.protocol.endswith("SSL")]
    hosts = [each.host for listener in secured for each in listener.addresses]
    try:
        plan = await certificate_rotation.prepare(
            call.app.brokers, by_broker, upload, hosts, dry_run=dry_run
        )
    except KafkaError as error:
        _audit_upload(error.code)
        if error.code == ErrorCode.SECURITY_DISABLED:
            raise Problem(_CONFLICT, error.code.name, str(error)) from None
        raise
    _audit_upload(ErrorCode.NONE)
    return plan


def _audit_upload(result: ErrorCode) -> None:
    """Write an audit log entry for a key upload, whether or not the key is installed later."""
    auditing.log("StageCertificates", "Cluster:kafka-cluster", result)


async def update_client_files(call: Call, authorities: list[bytes]) -> list[str]:
    """Make an instance's own client files trust new CAs too. Return a warning for each failure.

    Call this before the installation, so that the files work wherever it is interrupted.
    """
    await require_role(call, "admin")
    folder = own_folder()
    if folder is None:
        return []
    failures = await asyncio.to_thread(client_settings.trust, folder.path, authorities)
    for path, reason in failures.items():
        log.warning("Failed to add the new CA to a trust store: %s path=%s", reason, path)
    return [
        tr("Cannot add the new CA to %(path)s: %(reason)s", path=path, reason=reason)
        for path, reason in failures.items()
    ]


async def start_installation(call: Call, steps: list[Changes]) -> TaskInfo:
    """Start a background task that makes the brokers use previously uploaded certificates.

    ``steps`` holds the changes to broker settings, in the order in which to apply them.
    """
    await require_role(call, "admin")
    restart = profile_of(call.app.config).restarts_for_certificates
    return await start_settings_task(call, tr("Replace certificates"), steps, restart=restart)


class TrustStoreQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Query that selects which certificates the downloaded client trust stores will trust.

    ``current`` selects the certificates that the brokers use now. ``built-in`` selects the
    certificates that were configured originally.
    """

    which: Literal["current", "built-in"] = "current"


@get("/certificates/client.zip")
async def download(call: Call, query: TrustStoreQuery) -> Response:
    """Download a ZIP archive with client trust stores in PEM, JKS and PKCS12 format.

    The password of the JKS and PKCS12 stores is dms@kafka.
    """
    from kavka.security.tls.generate import DAYS, PUBLIC_TRUST_PASSWORD, CertificateGenerator

    encoded = certificate_rotation.client_trust_anchors(
        await _describe(call), built_in=query.which == "built-in"
    )
    if not encoded:
        raise Problem(404, "RESOURCE_NOT_FOUND", tr("No listener has a certificate"))
    generator = CertificateGenerator(datetime.now(UTC), DAYS, os.urandom)
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for file in generator.trust_files(encoded, PUBLIC_TRUST_PASSWORD):
            archive.writestr(file.name, file.data)
    headers = {"content-disposition": 'attachment; filename="client-certificates.zip"'}
    return Response(out.getvalue(), media_type="application/zip", headers=headers)
