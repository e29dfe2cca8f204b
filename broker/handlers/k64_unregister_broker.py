"""UnregisterBroker (64): stop assigning replicas to a decommissioned broker (KIP-631). v0 only.

Any broker serves this request, because clients do not route it to the controller.
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k64_unregister_broker import (
    UnregisterBrokerRequest,
    UnregisterBrokerResponse,
)
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

log = get_logger("kavka.cluster")


async def handle(
    broker: "Broker", request: "Request", body: UnregisterBrokerRequest
) -> UnregisterBrokerResponse:
    require_cluster(broker, request, Operation.ALTER)
    response = UnregisterBrokerResponse()
    try:
        await broker.controller.unregister_broker(body.broker_id)
    except KafkaError as error:
        response.error_code, response.error_message = error.code, error.message
    else:
        states = (
            each for topic in broker.metadata.topics.values() for each in topic.partitions.values()
        )
        if held := sum(body.broker_id in each.replicas for each in states):
            log.warning(
                "Unregistered a broker that still holds replicas broker=%d replicas=%d",
                body.broker_id,
                held,
            )
    audit(request, "UnregisterBroker", f"Broker:{body.broker_id}", response.error_code)
    return response


def error_response(code: ErrorCode, body: UnregisterBrokerRequest) -> UnregisterBrokerResponse:
    return UnregisterBrokerResponse(error_code=code, error_message=None)
