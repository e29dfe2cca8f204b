"""DescribeTransactions (65): describe the state of transactional ids (KIP-664). v0 only."""

from typing import TYPE_CHECKING

from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, is_allowed, would_allow
from kavka.broker.transactions.records import by_topic
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k65_describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
    TransactionState,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: DescribeTransactionsRequest
) -> SlicedWork[DescribeTransactionsResponse]:
    describe = Operation.DESCRIBE
    response = DescribeTransactionsResponse()
    for transactional_id in body.transactional_ids:
        yield
        result = TransactionState(transactional_id=transactional_id)
        response.transaction_states.append(result)
        if not is_allowed(broker, request, describe, Resource.TRANSACTIONAL_ID, transactional_id):
            result.error_code = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            continue
        result.error_code, transaction = broker.transactions.describe(transactional_id)
        if transaction is not None:
            image = transaction.current
            result.transaction_state = image.state.label
            result.transaction_timeout_ms = image.timeout_ms
            result.transaction_start_time_ms = image.start_ms
            result.producer_id = image.producer_id
            result.producer_epoch = image.producer_epoch
            result.topics = [
                TopicData(topic=topic, partitions=indexes)
                for topic, indexes in by_topic(transaction.partitions).items()
                if would_allow(broker, request, describe, Resource.TOPIC, topic)
            ]
    return response
