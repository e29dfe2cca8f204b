"""ReadAudit (private API): read a chunk of this broker's audit log."""

from typing import TYPE_CHECKING, Final

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.config.volumes import main_directory
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30006_read_audit import ReadAuditRequest, ReadAuditResponse

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Pending, Request

_CHUNK_BYTES: Final = 256 * 1024


def handle(broker: "Broker", request: "Request", body: ReadAuditRequest) -> "Pending":
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    return respond_in_task(broker, _read(broker, body))


def error_response(code: ErrorCode, body: ReadAuditRequest) -> ReadAuditResponse:
    return ReadAuditResponse(error_code=code)


async def _read(broker: "Broker", body: ReadAuditRequest) -> ReadAuditResponse:
    from kavka.audit.files import FILES, read_before

    if not 0 <= body.file < len(FILES):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Unknown audit log file")
    directory = main_directory(broker.config.log_dirs)
    data, start = await broker.loop.run_in_executor(
        None, read_before, directory, FILES[body.file], body.end, _CHUNK_BYTES
    )
    return ReadAuditResponse(start=start, data=data)
