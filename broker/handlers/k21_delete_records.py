"""DeleteRecords (21): advance the log start offset. The segments below it are deleted soon.

The leader advances its log start offset immediately, and the followers do so on their next fetch.
The response waits for the replicas that are alive or may be elected, so that the deleted records
cannot reappear after a leader change. It also waits for the leader's checkpoint, so that they
cannot reappear after a crash. If the disk has no room for the checkpoint, the request succeeds
anyway, because it frees space.

An offset of -1 in the request stands for the high watermark.

Versions:

* v0: The original version (KIP-107).
* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
"""

from collections.abc import Hashable
from typing import TYPE_CHECKING

from kavka.audit.log import audit_in_steps
from kavka.broker.requests.deferred import park
from kavka.broker.requests.request import Pending
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, denied_among
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.replication.metadata import MetadataCache
from kavka.replication.partitions.partition import Partition
from kavka.replication.partitions.purgatory import DelayedOperation

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

INVALID_LOW_WATERMARK = -1
_CHECKPOINT_TIMEOUT_MS = 30_000  # a shorter request timeout limits only the wait for followers


def handle(
    broker: "Broker", request: "Request", body: DeleteRecordsRequest
) -> SlicedWork[DeleteRecordsResponse | Pending]:
    denied = denied_among(
        broker, request, Operation.DELETE, Resource.TOPIC, (topic.name for topic in body.topics)
    )
    response = DeleteRecordsResponse()
    deletions: list[PartitionDeletion] = []
    timeout_ms = max(body.timeout_ms, _CHECKPOINT_TIMEOUT_MS)
    # As in Kafka, the last offset wins if a partition is listed twice.
    offsets: dict[str, dict[int, int]] = {}
    for topic in body.topics:
        for requested in topic.partitions:
            offsets.setdefault(topic.name, {})[requested.partition_index] = requested.offset
    for name, partitions in offsets.items():
        result = DeleteRecordsTopicResult(name=name)
        for index, offset in partitions.items():
            partition_result = DeleteRecordsPartitionResult(
                partition_index=index, low_watermark=INVALID_LOW_WATERMARK
            )
            try:
                if name in denied:
                    raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
                if name in INTERNAL_TOPICS and broker.metadata.has_partition(name, index):
                    raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
                partition = broker.replicas.partition(name, index)
                partition.require_leader()
                target = partition.delete_records_before(offset)
                broker.purgatory.notify(partition)
                deletion = PartitionDeletion(partition, target, partition_result)
                if not deletion.is_done(broker.metadata):
                    timeout_ms = body.timeout_ms
                if not partition_result.error_code:
                    deletion.await_checkpoint(broker)
                    deletions.append(deletion)
            except KafkaError as error:
                partition_result.error_code = error.code
            result.partitions.append(partition_result)
            yield
        response.topics.append(result)
    yield from audit_in_steps(
        request,
        "DeleteRecords",
        (
            (f"Topic:{topic.name}-{partition_result.partition_index}", partition_result.error_code)
            for topic in response.topics
            for partition_result in topic.partitions
        ),
    )
    deletions = [each for each in deletions if not each.is_done(broker.metadata)]
    if not deletions:
        return response
    pending = Pending()
    operation = DelayedDeleteRecords(deletions, response, broker.metadata, pending)
    keys = [*(deletion.partition for deletion in deletions), broker.metadata]
    park(broker.purgatory, operation, keys, timeout_ms, pending)
    return pending


class PartitionDeletion:
    """The deletion of records from one partition, while it waits for the disk and the followers.

    The leader has already advanced its log start offset.
    """

    __slots__ = ("_awaits_checkpoint", "_result", "_target", "partition")

    def __init__(
        self, partition: Partition, target: int, partition_result: DeleteRecordsPartitionResult
    ) -> None:
        self.partition = partition
        self._target = target
        self._result = partition_result
        self._awaits_checkpoint = False

    def await_checkpoint(self, broker: "Broker") -> None:
        """Keep the deletion incomplete until the new log start offset has been checkpointed."""

        def done() -> None:
            self._awaits_checkpoint = False
            broker.purgatory.notify(self.partition)

        self._awaits_checkpoint = True
        broker.logs.checkpoint_start(self.partition.log, done)

    def is_done(self, metadata: MetadataCache) -> bool:
        """Return whether the deletion is complete or has failed, and update the partition's result.

        The deletion is complete once the partition's low watermark has reached the target.
        """
        partition_result = self._result
        try:
            self.partition.require_leader()
            self.partition.require_online()
        except KafkaError as error:
            partition_result.error_code = error.code
            partition_result.low_watermark = INVALID_LOW_WATERMARK
            return True
        partition_result.low_watermark = self.partition.low_watermark(metadata.brokers)
        return partition_result.low_watermark >= self._target and not self._awaits_checkpoint

    def time_out(self) -> None:
        """Report REQUEST_TIMED_OUT. The followers still apply the deletion later."""
        self._result.error_code = ErrorCode.REQUEST_TIMED_OUT


class DelayedDeleteRecords(DelayedOperation):
    """A DeleteRecords request waiting in the purgatory for the followers."""

    __slots__ = ("_deletions", "_metadata", "_pending", "_response")

    def __init__(
        self,
        deletions: list[PartitionDeletion],
        response: DeleteRecordsResponse,
        metadata: MetadataCache,
        pending: Pending,
    ) -> None:
        super().__init__()
        self._deletions: dict[Hashable, PartitionDeletion] = {
            each.partition: each for each in deletions
        }
        self._response = response
        self._metadata = metadata
        self._pending = pending

    def try_complete(self, key: Hashable) -> bool:
        if key is self._metadata:  # a follower may have left
            self._deletions = {
                partition: each
                for partition, each in self._deletions.items()
                if not each.is_done(self._metadata)
            }
        elif key in self._deletions and self._deletions[key].is_done(self._metadata):
            del self._deletions[key]
        if self._deletions:
            return False
        self._pending.complete(self._response)
        return True

    def expire(self) -> None:
        for deletion in self._deletions.values():
            deletion.time_out()
        self._pending.complete(self._response)
