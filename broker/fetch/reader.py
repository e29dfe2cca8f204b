"""Reading the partitions of a Fetch within its byte limits (``ReplicaManager.readFromLog``).

A partition returns at most its ``partition_max_bytes``, and all together at most ``max_bytes``.
The first batch of the first non-empty partition is returned whole, however large, so that a
client always makes progress. A later partition whose first batch does not fit returns nothing.
Before Fetch v3, every partition returns the beginning of an oversized message instead.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.fetch.followers import is_held_back, lacks_deletion
from kavka.broker.fetch.options import FetchOptions
from kavka.broker.fetch.partition_read import PartitionRead
from kavka.broker.fetch.sessions import FetchPartition
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Guarded,
    Operation,
    Resource,
    connection_may,
    is_allowed,
    would_allow,
)
from kavka.config.limits import (
    CONVERTED_FETCH_BYTES_MAX,
    DOWN_CONVERTED_BYTES_MAX,
    FETCH_BYTES_MAX,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.partition import DEBUGGING_REPLICA_ID, READ_COMMITTED, Partition
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.queries import aborted_transactions

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.authorizer import Authorizer
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replica_manager import ReplicaManager
    from kavka.storage.clock import Clock
    from kavka.storage.log.txn_index import AbortedTxn

NO_ABORTED: Sequence["AbortedTxn"] = ()

# What a consumer needs of a topic, and a follower of the cluster.
_TO_CONSUME: Final = (Operation.READ, Resource.TOPIC)
_TO_FOLLOW: Final = (Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME)


class Readable(Guarded, Protocol):
    """What reading partitions takes of a broker."""

    clock: "Clock"
    metadata: "MetadataCache"
    replicas: "ReplicaManager"


def read_partitions(
    broker: Readable, entries: Sequence[FetchPartition], options: FetchOptions
) -> list[PartitionRead]:
    """Read the partitions in order, within the limits of ``options``.

    Unchanged partitions of a follower's session are skipped and listed in ``options.resting``.
    """
    total = 0
    options.encrypted = 0
    reads: list[PartitionRead] = []
    resting = options.resting
    now = None
    if resting is not None:
        resting.clear()
        if options.asker is not None and not would_allow(broker, options.asker, *_TO_FOLLOW):
            resting = None  # each partition says that it is refused
        elif options.arriving:
            now = broker.clock.monotonic()
    for entry in entries:
        if resting is not None:
            known = entry.partition
            if known is not None and _is_at_rest(known, entry, options.replica_id, now):
                resting.append(known)
                continue
        # Clients before v3 do not rotate their partitions, so each gets a batch while memory
        # allows. It is cut to the partition's limit after conversion.
        min_one = not total or (options.version < 3 and total < FETCH_BYTES_MAX)
        read = _read(broker, entry, options, options.max_bytes - total, min_one=min_one)
        total += read.size
        reads.append(read)
    return reads


def _is_at_rest(
    partition: Partition, entry: FetchPartition, replica_id: int, now: float | None
) -> bool:
    """Whether a follower's fetch need not look at a partition: nothing at all has changed."""
    log = partition.log
    return (
        log.high_watermark == entry.sent_high_watermark
        and log.log_start_offset == entry.sent_log_start_offset
        and partition.leader_epoch == entry.current_leader_epoch
        and entry.last_fetched_epoch < 0
        and partition.is_at_rest(replica_id, entry.fetch_offset, entry.log_start_offset, now)
    )


def _read(
    broker: Readable, entry: FetchPartition, options: FetchOptions, budget: int, *, min_one: bool
) -> PartitionRead:
    read = PartitionRead(entry, None)
    try:
        if options.asker is not None:
            _require_access(broker, options.asker, options.replica_id, entry)
        partition = read.partition = entry.partition = _resolve(broker, entry)
        near = options.near
        if near is not None and near.may_follow and not partition.is_leader:
            partition.require_follower(entry.current_leader_epoch)
        elif options.replica_id == DEBUGGING_REPLICA_ID:
            partition.require_epoch(entry.current_leader_epoch)
        else:
            partition.require_leader(entry.current_leader_epoch)
            if options.replica_id >= 0:
                partition.require_replica(options.replica_id, entry.current_leader_epoch)
        log = partition.log
        offset = entry.fetch_offset
        if offset < log.log_start_offset:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        if entry.last_fetched_epoch >= 0:
            read.diverging_epoch = _divergence(partition, entry.last_fetched_epoch, offset)
        bound = partition.fetch_bound(options.replica_id, options.isolation_level)
        if read.diverging_epoch is None:
            if offset > log.log_end_offset:
                raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
            if options.arriving:
                broker.replicas.follower_fetched(
                    partition, options.replica_id, offset, entry.log_start_offset
                )
            if near is not None:
                near.look(read, partition, offset, in_session=options.resting is not None)
            if (
                offset < bound
                and (budget > 0 or min_one)
                and read.preferred_replica < 0
                and not (
                    options.replica_id >= 0
                    and is_held_back(broker.replicas.leader_throttle, partition, options)
                )
            ):
                limit = entry.max_bytes if entry.max_bytes < budget else budget
                _read_records(read, log, entry, options, limit, bound, min_one)
        read.high_watermark = log.high_watermark
        read.last_stable_offset = log.last_stable_offset
        read.log_start_offset = log.log_start_offset
        if options.replica_id >= 0 and lacks_deletion(entry, log, options.replica_id):
            read.urgent = True
        if options.isolation_level == READ_COMMITTED and read.aborted is None:
            read.aborted = NO_ABORTED
    except KafkaError as error:
        failed = PartitionRead(entry, read.partition)
        failed.error = _downgrade(error.code, options.version)
        return failed
    return read


def _require_access(
    broker: Readable, asker: "Request", replica_id: int, entry: FetchPartition
) -> None:
    """Consumers need the topic, followers the cluster; either is told TOPIC_AUTHORIZATION_FAILED.

    Asked again whenever the fetch reads again: a right that is taken away ends a waiting fetch.
    """
    if replica_id >= 0:
        what = _TO_FOLLOW
    else:
        topic = entry.topic or broker.metadata.topic_name(entry.topic_id)
        if topic is None:
            return  # there is no such id, and whoever asks may know
        what = *_TO_CONSUME, topic
    if not is_allowed(broker, asker, *what):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def may_still_read(authorizer: "Authorizer", connection: "Connection", topic: str) -> bool:
    """Whether a consumer that was allowed to read a topic may do so now."""
    return connection_may(authorizer, connection, *_TO_CONSUME, topic)


def _resolve(broker: Readable, entry: FetchPartition) -> Partition:
    """The partition an entry means, by name or by topic id (KIP-516).

    Raises UNKNOWN_TOPIC_ID, INCONSISTENT_TOPIC_ID and what ``ReplicaManager.partition`` raises.
    """
    topic = entry.topic
    if topic:
        return broker.replicas.partition(topic, entry.index)
    name = broker.metadata.topic_name(entry.topic_id)
    if name is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
    partition = broker.replicas.partition(name, entry.index)
    if partition.topic_id != entry.topic_id:
        raise KafkaError(ErrorCode.INCONSISTENT_TOPIC_ID)
    return partition


def _read_records(
    read: PartitionRead,
    log: Log,
    entry: FetchPartition,
    options: FetchOptions,
    limit: int,
    bound: int,
    min_one: bool,
) -> None:
    if options.magic < 2:
        if not log.config.message_downconversion_enable:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
        limit = min(limit, DOWN_CONVERTED_BYTES_MAX)
    if options.encrypted:
        limit = min(limit, CONVERTED_FETCH_BYTES_MAX - options.encrypted)
    records = log.read(entry.fetch_offset, limit if limit > 0 else 0, bound, min_one)
    if records.size < options.min_bytes:
        if records.in_older_segment:
            read.available = options.min_bytes
        else:
            read.available = min(records.available, max(entry.max_bytes, 0))
    if records.size:
        read.records = records
        read.size = records.size
        if records.__class__ is not FetchSlice:
            options.encrypted += records.size
        if options.isolation_level == READ_COMMITTED:
            read.aborted = aborted_transactions(log, entry.fetch_offset, records)


def _divergence(partition: Partition, epoch: int, offset: int) -> tuple[int, int] | None:
    """Where the reader's log leaves ours, judged by the epoch of its last record (KIP-595)."""
    leader_epoch, end_offset = partition.log.end_offset_for_epoch(epoch)
    if leader_epoch < 0 or end_offset < 0:
        raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
    if leader_epoch < epoch or end_offset < offset:
        return leader_epoch, end_offset
    return None


def _downgrade(code: ErrorCode, version: int) -> ErrorCode:
    """The code as the request version's era knew it."""
    if code == ErrorCode.KAFKA_STORAGE_ERROR and version <= 5:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    return code
