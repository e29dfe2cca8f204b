"""StageCertificates (private API): validate and store an uploaded key and its certificates."""

from typing import TYPE_CHECKING

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.config.option import ConfigError
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30010_stage_certificates import (
    StageCertificatesRequest,
    StageCertificatesResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Pending, Request


def handle(broker: "Broker", request: "Request", body: StageCertificatesRequest) -> "Pending":
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    return respond_in_task(broker, _stage(broker, body))


def error_response(code: ErrorCode, body: StageCertificatesRequest) -> StageCertificatesResponse:
    return StageCertificatesResponse(error_code=code)


async def _stage(broker: "Broker", body: StageCertificatesRequest) -> StageCertificatesResponse:
    used = set(broker.config.dynamic_broker.values())
    for_brokers = any(each.of_brokers for each in broker.tls.in_use())
    try:
        result = await broker.loop.run_in_executor(None, _staged, broker, body, used, for_brokers)
    except ConfigError as error:
        return StageCertificatesResponse(
            error_code=ErrorCode.INVALID_REQUEST, error_message=error.message
        )
    return result


def _staged(
    broker: "Broker", body: StageCertificatesRequest, used: set[str], for_brokers: bool
) -> StageCertificatesResponse:
    from kavka.security.tls.renewal import brokers_use_mutual_tls
    from kavka.security.tls.seal import DecryptionError
    from kavka.security.tls.staging import decode

    mutual = brokers_use_mutual_tls(broker.config)
    served = [each.loaded.chains for each in broker.tls.in_use()]
    staging = broker.tls.staging()
    try:
        upload = decode(staging.seal.open(bytes(body.sealed)))
    except DecryptionError:
        raise ConfigError("", "The broker restarted during the upload. Try again") from None
    try:
        result = staging.stage(
            upload,
            used,
            validate_only=body.validate_only,
            for_brokers=for_brokers,
            mutual=mutual,
            served=served,
        )
    except OSError as error:
        raise ConfigError("", f"Cannot store the uploaded files: {error.strerror}") from None
    return StageCertificatesResponse(
        key_store=result.key_store, trust_store=result.trust_store, chains=result.chains
    )
