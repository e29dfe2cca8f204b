"""RestoreStoredData (private API): add items that the cluster lacks, and replace none.

Requires Alter and AlterConfigs on the cluster, and for secrets a logged-in super user. The items
are added in order. After an error, some of them may have been added.
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit
from kavka.broker.security.authorization import Operation, Resource, require, require_cluster
from kavka.broker.stored_data import kinds
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30018_read_stored_data import GROUPS
from kavka.protocol.messages.k30019_restore_stored_data import (
    ITEMS_MAX,
    Outcome,
    RestoreStoredDataRequest,
    RestoreStoredDataResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: RestoreStoredDataRequest
) -> RestoreStoredDataResponse:
    require_cluster(broker, request, Operation.ALTER)
    require_cluster(broker, request, Operation.ALTER_CONFIGS)
    if len(body.items) > ITEMS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST)
    if any(map(kinds.is_secret, body.items)):
        kinds.require_secret_access(broker, request)
    for item in body.items:
        if item.kind == GROUPS:
            require(broker, request, Operation.ALTER_CONFIGS, Resource.GROUP, item.name)
    response = RestoreStoredDataResponse()
    for item in body.items:
        result = await kinds.add(broker, request, item)
        if result.outcome == Outcome.STORED:
            audit(request, "RestoreStoredData", f"Stored:{kinds.label(item)}")
        response.results.append(result)
    return response


def error_response(code: ErrorCode, body: RestoreStoredDataRequest) -> RestoreStoredDataResponse:
    return RestoreStoredDataResponse(error_code=code)
