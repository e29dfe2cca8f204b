"""TxnOffsetCommit (28): commit a group's offsets as part of a transaction.

The request goes to the group coordinator. Up to v4, the producer must first send AddOffsetsToTxn to
the transaction coordinator.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Adds the leader epoch of each offset (KIP-320).
* v3: Uses the flexible encoding. Adds the consumer's member id, generation and group instance id
  (KIP-447).
* v4: Can return TRANSACTION_ABORTABLE (KIP-890).
* v5: The group coordinator itself adds the group's ``__consumer_offsets`` partition to the
  transaction.
* v6: Identifies topics by id instead of by name. Can return GROUP_ID_NOT_FOUND and
  STALE_MEMBER_EPOCH instead of ILLEGAL_GENERATION (KIP-1319).
"""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.coordination.state_log import commit_error
from kavka.broker.groups.commit_topics import without_deleted
from kavka.broker.groups.offset_manager import CommitParams, PartitionErrors
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.broker.requests.deferred import run_in_background
from kavka.broker.requests.request import Pending
from kavka.broker.security.authorization import Operation, Resource, denied_among, require
from kavka.broker.transactions.model import ProducerIdentity
from kavka.broker.transactions.verification import producer_error
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k28_txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_FIRST_WITH_LOAD_IN_PROGRESS = 2
_FIRST_WITH_ABORTABLE = 4
_FIRST_WITH_ADDING = 5
_FIRST_WITH_TOPIC_IDS = 6


def handle(
    broker: "Broker", request: "Request", body: TxnOffsetCommitRequest
) -> TxnOffsetCommitResponse | Pending:
    require(broker, request, Operation.WRITE, Resource.TRANSACTIONAL_ID, body.transactional_id)
    require(broker, request, Operation.READ, Resource.GROUP, body.group_id)
    by_id = request.version >= _FIRST_WITH_TOPIC_IDS
    if by_id:
        for topic in body.topics:
            topic.name = broker.metadata.topic_name(topic.topic_id) or ""
    names = (topic.name for topic in body.topics if topic.name or not by_id)
    denied = denied_among(broker, request, Operation.READ, Resource.TOPIC, names)
    now_ms = broker.clock.wall_ms()
    results: PartitionErrors = {}
    offsets: list[tuple[TopicPartition, CommittedOffset]] = []
    for topic in body.topics:
        for requested in topic.partitions:
            partition = TopicPartition(topic.name, requested.partition_index)
            if by_id and not topic.name:
                results[partition] = ErrorCode.UNKNOWN_TOPIC_ID
                continue
            if topic.name in denied:
                results[partition] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
                continue
            if not broker.metadata.has_partition(*partition):
                results[partition] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                continue
            value = CommittedOffset(
                requested.committed_offset,
                requested.committed_leader_epoch,
                requested.committed_metadata or "",
                now_ms,
                topic_id=topic.topic_id,
            )
            offsets.append((partition, value))
    if not offsets:
        return _response(body, results)
    pending = Pending()
    known_topics = broker.metadata.topics  # a snapshot, because changes replace it

    def committed(outcome: PartitionErrors) -> None:
        codes = {partition: _code(code, request.version) for partition, code in outcome.items()}
        pending.complete(_response(body, {**results, **codes}))

    def commit(code: ErrorCode) -> None:
        if code is not ErrorCode.NONE:
            committed(dict.fromkeys((partition for partition, _ in offsets), code))
            return
        valid = without_deleted(broker.metadata.topics, known_topics, offsets, results)
        if not valid:
            committed({})
            return
        broker.groups.offsets.commit(
            CommitParams(
                body.group_id,
                body.member_id,
                body.group_instance_id,
                body.generation_id,
                valid,
                TransactionalProducer(body.producer_id, body.producer_epoch),
                knows_epochs=by_id,
            ),
            committed,
        )

    _verify_transaction(broker, request.version, body, commit)
    return pending


def _verify_transaction(
    broker: "Broker",
    version: int,
    body: TxnOffsetCommitRequest,
    callback: Callable[[ErrorCode], None],
) -> None:
    """Verify that the group's offsets partition is in the transaction, then call ``callback``.

    From v5 on, the partition is added to the transaction instead (KIP-890). The callback runs
    immediately if no request to the transaction coordinator is needed.

    That coordinator never sees the topics of the offsets. If one syncs, it is told to flush the
    transaction, because synced offsets of a transaction that it has lost would stay pending.
    """
    if broker.groups.registry.status(body.group_id) is not ErrorCode.NONE:
        callback(ErrorCode.NONE)  # the commit reports the coordinator's error itself
        return
    target = TopicPartition(
        GROUP_METADATA_TOPIC, broker.groups.registry.partition_of(body.group_id)
    )
    partition = broker.replicas.find(*target)
    identity = ProducerIdentity(body.producer_id, body.producer_epoch)
    sync = broker.any_synced(_partitions(body))
    if partition is None or (not sync and partition.log.producers.is_in_transaction(*identity)):
        callback(ErrorCode.NONE)
        return
    add = version >= _FIRST_WITH_ADDING

    def verified(code: ErrorCode) -> None:
        knows_abortable = version >= _FIRST_WITH_ABORTABLE
        callback(
            commit_error(producer_error(code, knows_abortable=knows_abortable, transaction_v2=add))
        )

    if not add and not sync:
        code = broker.transaction_verifier.verify_now(body.transactional_id, identity, partition)
        if code is not None:
            verified(code)
            return

    async def query_coordinator() -> None:
        codes = await broker.transaction_verifier.verify(
            body.transactional_id, identity, (partition,), add=add, sync=sync
        )
        verified(codes[target])

    run_in_background(broker, query_coordinator())


def _partitions(body: TxnOffsetCommitRequest) -> Iterator[TopicPartition]:
    for topic in body.topics:
        for requested in topic.partitions:
            yield TopicPartition(topic.name, requested.partition_index)


def _code(code: ErrorCode, version: int) -> ErrorCode:
    # Producers before 2.0 may treat COORDINATOR_LOAD_IN_PROGRESS as fatal (KAFKA-7296).
    if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and version < _FIRST_WITH_LOAD_IN_PROGRESS:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    return code


def _response(body: TxnOffsetCommitRequest, results: PartitionErrors) -> TxnOffsetCommitResponse:
    return TxnOffsetCommitResponse(
        topics=[
            TxnOffsetCommitResponseTopic(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=[
                    TxnOffsetCommitResponsePartition(
                        partition_index=requested.partition_index,
                        error_code=results[TopicPartition(topic.name, requested.partition_index)],
                    )
                    for requested in topic.partitions
                ],
            )
            for topic in body.topics
        ]
    )


def error_response(code: ErrorCode, body: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse:
    return _response(body, dict.fromkeys(_partitions(body), code))
