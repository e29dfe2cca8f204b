"""AddOffsetsToTxn (25): add a group's ``__consumer_offsets`` partition to a transaction.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Can return PRODUCER_FENCED.
* v3: Uses the flexible encoding (KIP-482).
* v4: Can return TRANSACTION_ABORTABLE (KIP-890).
"""

from typing import TYPE_CHECKING

from kavka.broker.coordination import internal_topics
from kavka.broker.requests.deferred import respond_in_task
from kavka.broker.requests.request import Pending
from kavka.broker.security.authorization import Operation, Resource, require
from kavka.broker.transactions.errors import fenced_code
from kavka.broker.transactions.model import ProducerIdentity
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k25_add_offsets_to_txn import (
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
)
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_FIRST_WITH_FENCED = 2


def handle(broker: "Broker", request: "Request", body: AddOffsetsToTxnRequest) -> Pending:
    require(broker, request, Operation.WRITE, Resource.TRANSACTIONAL_ID, body.transactional_id)
    require(broker, request, Operation.READ, Resource.GROUP, body.group_id)
    if GROUP_METADATA_TOPIC in broker.metadata.topics:
        return _add(broker, request, body)
    return respond_in_task(broker, _create_and_add(broker, request, body))


async def _create_and_add(
    broker: "Broker", request: "Request", body: AddOffsetsToTxnRequest
) -> AddOffsetsToTxnResponse | Pending:
    """Create ``__consumer_offsets``, then add the group's offsets partition to the transaction.

    The topic must be created first, because the group's partition depends on the topic's partition
    count. The count is not certain until the topic exists, since another broker might create the
    topic with a different count.
    """
    count = await internal_topics.partition_count(
        GROUP_METADATA_TOPIC, broker.config, broker.metadata, broker.controller
    )
    if count is None:
        return error_response(ErrorCode.COORDINATOR_NOT_AVAILABLE, body)
    return _add(broker, request, body)


def _add(broker: "Broker", request: "Request", body: AddOffsetsToTxnRequest) -> Pending:
    pending = Pending()

    def stored(code: ErrorCode) -> None:
        code = fenced_code(code, request.version, _FIRST_WITH_FENCED)
        pending.complete(AddOffsetsToTxnResponse(error_code=code))

    partition = TopicPartition(
        GROUP_METADATA_TOPIC, broker.groups.registry.partition_of(body.group_id)
    )
    broker.transactions.add_for_client(
        body.transactional_id,
        ProducerIdentity(body.producer_id, body.producer_epoch),
        (partition,),
        stored,
        has_disconnected=lambda: request.connection.closed,
    )
    return pending


def error_response(code: ErrorCode, body: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse:
    return AddOffsetsToTxnResponse(error_code=code)
