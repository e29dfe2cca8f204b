"""Which records may be appended: all rules of Produce, in the order in which they are asked.

Every request is decided here. One that is like the request before it on its connection takes the
:mod:`.lane`, which was opened by such a decision; what may have changed since is asked here again.
What a topic's settings ask of records stands in ``AppendRules``.
"""

from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.produce import single, transactions
from kavka.broker.produce.ordinary import Asked
from kavka.broker.produce.validation import validate_inline
from kavka.broker.produce.write import Write
from kavka.broker.security.authorization import (
    Guarded,
    Operation,
    Resource,
    connection_may,
    denied_among,
    is_allowed,
)
from kavka.config.limits import RECORDS_PARSED_PER_TURN_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import TRANSACTIONAL_MASK
from kavka.protocol.topics import INTERNAL_TOPICS

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.authorizer import Authorizer
    from kavka.broker.transactions.inclusion import Inclusion
    from kavka.config.topic import TopicConfig
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replica_manager import ReplicaManager

NO_ACKS: Final = 0
_LEGAL_ACKS: Final = (-1, NO_ACKS, 1)
_ADMIN_CLIENT: Final = "__admin_client"  # Kafka's own exception for writing to internal topics

# What a client needs to write to a topic, and to do so in a transaction.
_TO_WRITE: Final = (Operation.WRITE, Resource.TOPIC)
_TO_USE_TRANSACTION: Final = (Operation.WRITE, Resource.TRANSACTIONAL_ID)


class Writable(Guarded, Protocol):
    """What deciding takes of a broker."""

    inclusion: "Inclusion"
    metadata: "MetadataCache"
    replicas: "ReplicaManager"


def decide(
    broker: Writable, request: "Request", asked: Asked, now_ms: int
) -> tuple[list[Write], bool]:
    """Return one write per partition, accepted or rejected, and whether all are settled.

    If not, validation has to be finished or a coordinator queried before any are appended.
    """
    version, connection = request.version, request.connection
    writes: list[Write] = []
    attributes, ordinary, work, unfinished = 0, 0, 0, False
    find = broker.replicas.partition
    denied = denied_among(broker, request, *_TO_WRITE, (topic for topic, _ in asked.topics))
    transaction_refused = _refuse_transaction(broker, request, asked)
    for topic, partitions in asked.topics:
        refused = transaction_refused or _refuse_topic(request, asked.acks, topic, denied)
        config: TopicConfig | None = None  # of the rules: the partitions of a topic share it
        for index, records in partitions:
            write = Write(topic, index, records)
            writes.append(write)
            if refused is not None:
                write.error = _unless_unknown(broker, write, refused)
                continue
            try:
                partition = write.partition = find(topic, index)
                partition.require_leader()
                if partition.log.config is not config:
                    config, rules = partition.log.config, partition.append_rules
            except KafkaError as error:
                write.error = error
                continue
            header = rules.ordinary(records, now_ms, version, connection.trusted_records)
            if header is not None:
                write.batches = ((header, records),)
                attributes |= header.attributes
                ordinary += 1
                continue
            if work < RECORDS_PARSED_PER_TURN_MAX:
                work += validate_inline(connection, write, now_ms, version)
            if write.batches is not None:
                for header, _ in write.batches:
                    attributes |= header.attributes
            elif write.error is None:
                unfinished = True
    if (
        (attributes & TRANSACTIONAL_MASK or ordinary < len(writes))  # spares most requests the scan
        and asked.transactional_id is None
        and _has_transactional_records(asked)
    ):
        for write in writes:
            write.error = KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            write.log_start_offset = -1
        return writes, True
    if unfinished:
        return writes, False
    if asked.transactional_id is not None or attributes & TRANSACTIONAL_MASK:
        return writes, transactions.settle_now(broker.inclusion, asked, writes, version)
    return writes, True


def _unless_unknown(broker: Writable, write: Write, error: KafkaError) -> KafkaError:
    """Return ``error``, except that Kafka reports an unknown partition before invalid acks."""
    if (
        error.code is ErrorCode.INVALID_REQUIRED_ACKS
        and broker.metadata.partition(write.topic, write.index) is None
    ):
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return error


def _has_transactional_records(asked: Asked) -> bool:
    return any(
        single.is_transactional(records)
        for _, partitions in asked.topics
        for _, records in partitions
    )


def _refuse_transaction(broker: Guarded, request: "Request", asked: Asked) -> KafkaError | None:
    """Why nothing is written: the client may not use the transaction it sends records for."""
    if broker.authorizer is None or not _has_transactional_records(asked):
        return None
    name = asked.transactional_id
    if name is not None and is_allowed(broker, request, *_TO_USE_TRANSACTION, name):
        return None
    return KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)


def _refuse_topic(
    request: "Request", acks: int, topic: str, denied: frozenset[str]
) -> KafkaError | None:
    """Why nothing is written to a topic, whatever it is."""
    if topic in denied:
        return KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    if acks not in _LEGAL_ACKS:
        return KafkaError(ErrorCode.INVALID_REQUIRED_ACKS)
    if topic in INTERNAL_TOPICS and request.client_id != _ADMIN_CLIENT:
        return KafkaError(
            ErrorCode.INVALID_TOPIC_EXCEPTION, f"Cannot append to internal topic {topic}"
        )
    return None


def may_still_write(
    authorizer: "Authorizer", connection: "Connection", topic: str, transactional_id: str
) -> bool:
    """Whether a client that was allowed to write may do so now; without a transaction the id is
    empty."""
    return connection_may(authorizer, connection, *_TO_WRITE, topic) and (
        not transactional_id
        or connection_may(authorizer, connection, *_TO_USE_TRANSACTION, transactional_id)
    )
