"""ListTransactions (66): list the transactional ids that this broker coordinates (KIP-664).

Versions:

* v1: Can filter by minimum transaction duration (KIP-994).
* v2: Can filter by an RE2 expression, which must match the whole transactional id (KIP-1152).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from kavka.broker.requests.time_slicing import SlicedWork, lazy_array
from kavka.broker.security.authorization import Operation, Resource, would_allow
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k66_list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionState,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.transactions.model import TransactionImage


def handle(
    broker: "Broker", request: "Request", body: ListTransactionsRequest
) -> SlicedWork[ListTransactionsResponse]:
    pattern = body.transactional_id_pattern
    matches = _compile(pattern) if pattern else None
    listing = broker.transactions.list_transactions(
        body.state_filters, body.producer_id_filters, body.duration_filter
    )
    names = []
    images = []
    for transaction in listing.candidates:
        yield
        name = transaction.transactional_id
        if not listing.matches(transaction):
            continue
        if not would_allow(broker, request, Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, name):
            continue
        if matches is None or matches(name):
            names.append(name)
            images.append(transaction.current)  # a later state might not satisfy the filters
    return ListTransactionsResponse(
        error_code=listing.error,
        unknown_state_filters=listing.unknown_states,
        transaction_states=lazy_array(
            len(names), lambda: map(_listed, names, images, strict=False)
        ),
    )


def _listed(name: str, image: "TransactionImage") -> TransactionState:
    return TransactionState(
        transactional_id=name, producer_id=image.producer_id, transaction_state=image.state.label
    )


def _compile(pattern: str) -> Callable[[str], bool]:
    from kavka.runtime.regexes import TooSlow, name_filter  # slow to import

    try:
        is_match = name_filter(pattern)
    except ValueError as error:
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION) from error

    def matches(name: str) -> bool:
        try:
            return is_match(name)
        except TooSlow as error:
            raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION) from error

    return matches


def error_response(code: ErrorCode, body: ListTransactionsRequest) -> ListTransactionsResponse:
    return ListTransactionsResponse(error_code=code)
