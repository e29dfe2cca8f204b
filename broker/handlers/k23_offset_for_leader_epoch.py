"""OffsetForLeaderEpoch (23): look up the end offset of a leader epoch (KIP-101, KIP-279, KIP-320).

Followers and consumers use it to detect log truncation.

Versions:

* v0: Returns the end offset.
* v1: Also returns the leader epoch that ends at that offset.
* v2: Adds the current leader epoch to the request, and ``throttle_time_ms`` to the response.
* v3: Adds the replica id of the sender.
* v4: Uses the flexible encoding (KIP-482).
"""

from typing import TYPE_CHECKING

from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    denied_among,
    would_allow,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k23_offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
)
from kavka.replication.partitions.partition import DEBUGGING_REPLICA_ID

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: OffsetForLeaderEpochRequest
) -> SlicedWork[OffsetForLeaderEpochResponse]:
    if request.version >= 3 and body.replica_id >= 0:
        broker.waiting_fetches.complete_previous(request.connection)
    any_replica = request.version >= 3 and body.replica_id == DEBUGGING_REPLICA_ID
    denied: frozenset[str] = frozenset()
    if not would_allow(broker, request, Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME):
        topics = (topic.topic for topic in body.topics)
        denied = denied_among(broker, request, Operation.DESCRIBE, Resource.TOPIC, topics)
    response = OffsetForLeaderEpochResponse()
    for topic in body.topics:
        result = OffsetForLeaderTopicResult(topic=topic.topic)
        for requested in topic.partitions:
            epoch_result = EpochEndOffset(partition=requested.partition)
            try:
                if topic.topic in denied:
                    raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
                partition = broker.replicas.partition(topic.topic, requested.partition)
                if any_replica:
                    partition.require_epoch(requested.current_leader_epoch)
                else:
                    partition.require_leader(requested.current_leader_epoch)
                epoch, end_offset = partition.log.end_offset_for_epoch(requested.leader_epoch)
                epoch_result.leader_epoch, epoch_result.end_offset = epoch, end_offset
            except KafkaError as error:
                epoch_result.error_code = error.code
            result.partitions.append(epoch_result)
            yield
        response.topics.append(result)
    return response
