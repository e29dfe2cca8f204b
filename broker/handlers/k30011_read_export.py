"""ReadExport (private API): read a chunk of a local export file for another broker's console."""

from typing import TYPE_CHECKING

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.config.volumes import main_directory
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30011_read_export import ReadExportRequest, ReadExportResponse

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Pending, Request


def handle(broker: "Broker", request: "Request", body: ReadExportRequest) -> "Pending":
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    return respond_in_task(broker, _read(broker, body))


def error_response(code: ErrorCode, body: ReadExportRequest) -> ReadExportResponse:
    return ReadExportResponse(error_code=code)


async def _read(broker: "Broker", body: ReadExportRequest) -> ReadExportResponse:
    from kavka.broker.console_host.data import read_export_chunk

    data, size = await broker.loop.run_in_executor(
        None, read_export_chunk, main_directory(broker.config.log_dirs), body.file, body.start
    )
    return ReadExportResponse(size=size, data=data)
