"""ResumeDeadLetters (private API): load share partitions, so that their dead letters are written.

A share coordinator sends this request, which requires ClusterAction on the cluster. Partitions that
this broker does not lead are skipped, because the coordinator repeats the request.
"""

from typing import TYPE_CHECKING

from kavka.broker.security.authorization import Operation, require_cluster
from kavka.broker.share.state.model import SharePartitionKey
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30016_resume_dead_letters import (
    ResumeDeadLettersRequest,
    ResumeDeadLettersResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.requests.time_slicing import SlicedWork


def handle(
    broker: "Broker", request: "Request", body: ResumeDeadLettersRequest
) -> "SlicedWork[ResumeDeadLettersResponse]":
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    for each in body.partitions:
        key = SharePartitionKey(each.group_id, each.topic_id, each.partition)
        broker.share_partitions.resume(key)
        yield
    return ResumeDeadLettersResponse()


def error_response(code: ErrorCode, body: ResumeDeadLettersRequest) -> ResumeDeadLettersResponse:
    return ResumeDeadLettersResponse(error_code=code)
