"""ElectLeaders (43): trigger leader elections. Served by the controller (KIP-183).

A partition that needs no election gets ELECTION_NOT_NEEDED, or NONE in v0, which predates that
code. Such partitions are omitted from the response to a request for all partitions.

Versions:

* v0: Elects only preferred leaders. Kafka 2.3 calls this API ElectPreferredLeaders.
* v1: Adds unclean elections and a top-level error code (KIP-460).
* v2: Uses the flexible encoding (KIP-482).
"""

from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit_each
from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k43_elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from kavka.protocol.topics import TopicPartition
from kavka.replication.controller.operations import ElectionType

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_TYPES_SINCE: Final = 1


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: ElectLeadersRequest
) -> ElectLeadersResponse:
    require_cluster(broker, request, Operation.ALTER)
    if body.election_type not in tuple(ElectionType):
        return error_response(ErrorCode.INVALID_REQUEST, body)
    partitions = _requested_partitions(body)
    outcomes = await broker.controller.elect_leaders(
        ElectionType(body.election_type), partitions, timeout_ms=body.timeout_ms
    )
    topics: dict[str, ReplicaElectionResult] = {}
    for tp, error in sorted(outcomes.items()):
        code = ErrorCode.NONE if error is None else error.code
        message = None if error is None else error.message
        if code is ErrorCode.ELECTION_NOT_NEEDED:
            if partitions is None:
                continue
            if request.version < _TYPES_SINCE:
                code, message = ErrorCode.NONE, None
        _add(topics, tp, code, message)
    audit_entries = (
        (f"Topic:{topic.topic}-{partition.partition_id}", partition.error_code)
        for topic in topics.values()
        for partition in topic.partition_result
    )
    audit_each(request, "ElectLeaders", audit_entries)
    return ElectLeadersResponse(replica_election_results=list(topics.values()))


def _requested_partitions(body: ElectLeadersRequest) -> list[TopicPartition] | None:
    if body.topic_partitions is None:
        return None
    return [
        TopicPartition(topic.topic, index)
        for topic in body.topic_partitions
        for index in topic.partitions
    ]


def _add(
    topics: dict[str, ReplicaElectionResult],
    tp: TopicPartition,
    code: ErrorCode,
    message: str | None,
) -> None:
    topic = topics.get(tp.topic)
    if topic is None:
        topic = topics[tp.topic] = ReplicaElectionResult(topic=tp.topic, partition_result=[])
    topic.partition_result.append(
        PartitionResult(partition_id=tp.partition, error_code=code, error_message=message)
    )


def error_response(code: ErrorCode, body: ElectLeadersRequest) -> ElectLeadersResponse:
    """Build an error response.

    The code is also set for each partition, because v0 has no top-level error code.
    """
    topics: dict[str, ReplicaElectionResult] = {}
    for tp in _requested_partitions(body) or ():
        _add(topics, tp, code, None)
    return ElectLeadersResponse(error_code=code, replica_election_results=list(topics.values()))
