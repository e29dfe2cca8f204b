"""InitProducerId (22): assign a producer id and epoch (KIP-98).

Any broker serves a request without a transactional id, and always returns a new id with epoch 0.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
* v3: The producer can send its current producer id and epoch (KIP-360).
* v4: Can return PRODUCER_FENCED.
* v5: Can return TRANSACTION_ABORTABLE (KIP-890).
"""

from typing import TYPE_CHECKING

from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    is_allowed,
    may_write_any_topic,
)
from kavka.broker.transactions.errors import fenced_code
from kavka.broker.transactions.model import (
    NO_EPOCH,
    NO_IDENTITY,
    NO_PRODUCER_ID,
    ProducerIdentity,
    ProducerResult,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k22_init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_FIRST_WITH_FENCED = 4
_DROPS_TRANSACTIONS = "kafka-python 3.0."


async def handle(
    broker: "Broker", request: "Request", body: InitProducerIdRequest
) -> InitProducerIdResponse:
    denied = _authorization_error(broker, request, body.transactional_id)
    if denied is not None:
        return InitProducerIdResponse(error_code=denied, producer_id=-1, producer_epoch=-1)
    if _would_drop_transaction(request, body):
        # Also in version 3, where INVALID_PRODUCER_EPOCH would make it ask again without its id.
        fenced = ErrorCode.PRODUCER_FENCED
        return InitProducerIdResponse(error_code=fenced, producer_id=-1, producer_epoch=-1)
    result = await _init_producer_id(broker, body)
    return InitProducerIdResponse(
        error_code=fenced_code(result.error, request.version, _FIRST_WITH_FENCED),
        producer_id=result.identity.producer_id,
        producer_epoch=result.identity.epoch,
    )


def _would_drop_transaction(request: "Request", body: InitProducerIdRequest) -> bool:
    """Return whether a new epoch would let the client report an aborted transaction as committed.

    kafka-python 3.0 asks for one after a batch's sequence or epoch is refused. If it gets one, its
    pending commit succeeds without a request.
    """
    is_bump = body.transactional_id is not None and body.producer_id != NO_PRODUCER_ID
    return is_bump and request.connection.client_software.startswith(_DROPS_TRANSACTIONS)


def _authorization_error(
    broker: "Broker", request: "Request", transactional_id: str | None
) -> ErrorCode | None:
    if transactional_id is not None:
        if is_allowed(
            broker, request, Operation.WRITE, Resource.TRANSACTIONAL_ID, transactional_id
        ):
            return None
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    if may_write_any_topic(broker, request) or is_allowed(
        broker, request, Operation.IDEMPOTENT_WRITE, Resource.CLUSTER, CLUSTER_NAME
    ):
        return None
    return ErrorCode.CLUSTER_AUTHORIZATION_FAILED


async def _init_producer_id(broker: "Broker", body: InitProducerIdRequest) -> ProducerResult:
    current: ProducerIdentity | None = ProducerIdentity(body.producer_id, body.producer_epoch)
    if current == NO_IDENTITY:
        current = None
    elif body.producer_id == NO_PRODUCER_ID or body.producer_epoch == NO_EPOCH:
        return ProducerResult(ErrorCode.INVALID_REQUEST)
    if body.transactional_id is not None:
        return await broker.transactions.init_producer_id(
            body.transactional_id, body.transaction_timeout_ms, current
        )
    try:
        return ProducerResult(ErrorCode.NONE, ProducerIdentity(await broker.producer_ids.next(), 0))
    except KafkaError as error:
        return ProducerResult(error.code)
