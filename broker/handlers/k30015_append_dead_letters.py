"""AppendDeadLetters (private API): append another broker's dead letters to a partition led here.

Requires ClusterAction on the cluster. The topic's opt-in takes the place of a Write permission.
"""

from typing import TYPE_CHECKING

from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.requests.request import Pending
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.broker.share.dead_letter_topic import append_dead_letters
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30015_append_dead_letters import (
    AppendDeadLettersRequest,
    AppendDeadLettersResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(broker: "Broker", request: "Request", body: AppendDeadLettersRequest) -> Pending:
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    body.records = bytes(body.records or b"")  # the receive buffer is reused
    # Not exclusive, so that the appends of one connection wait for replication together.
    return respond_in_task(broker, _append(broker, body), Pending())


async def _append(broker: "Broker", body: AppendDeadLettersRequest) -> AppendDeadLettersResponse:
    try:
        await append_dead_letters(broker, body)
    except KafkaError as error:
        return AppendDeadLettersResponse(error_code=error.code, error_message=error.message)
    return AppendDeadLettersResponse()


def error_response(code: ErrorCode, body: AppendDeadLettersRequest) -> AppendDeadLettersResponse:
    return AppendDeadLettersResponse(error_code=code)
