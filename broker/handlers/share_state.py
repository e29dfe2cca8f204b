"""The common handler of the share coordinator's APIs (83 to 87), which only brokers call."""

from functools import partial
from typing import TYPE_CHECKING, Any

from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security import authorization
from kavka.broker.share.state import wire
from kavka.broker.share.state.coordinator import Operation, Outcome
from kavka.broker.share.state.model import SharePartitionKey
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import Message

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def serve(
    operation: Operation, broker: "Broker", request: "Request", body: Any
) -> SlicedWork[Message | Pending]:
    """Run ``operation`` on each partition of the request, and respond when all have finished."""
    authorization.require_cluster(broker, request, authorization.Operation.CLUSTER_ACTION)
    broker.sender_fence.check(request, "share state")
    if not body.group_id or not body.topics or not all(topic.partitions for topic in body.topics):
        return wire.build_response(operation, ())  # as in Kafka
    calls = {}
    for key, arguments in wire.parse_request(operation, body):
        calls[key] = arguments
        yield
    coordinator = broker.share_state_on_demand.get()
    pending = Pending()
    outcomes: dict[SharePartitionKey, Outcome] = {}

    def collect(key: SharePartitionKey, outcome: Outcome) -> None:
        outcomes[key] = outcome
        if len(outcomes) == len(calls):
            pending.complete(wire.build_response(operation, ((k, outcomes[k]) for k in calls)))

    for key, arguments in calls.items():
        operation.run(coordinator, key, arguments, partial(collect, key))
        yield
    return pending


def fail_all(operation: Operation, code: ErrorCode, body: Any) -> Message:
    """Return the response that reports ``code`` for every partition of a request."""
    error = KafkaError(code)
    calls = wire.parse_request(operation, body)
    return wire.build_response(operation, ((key, error) for key, _ in calls))
