"""The rules that accept or reject the partitions of a Produce request, in Kafka's order.

Once these rules have accepted a request, the fast path may handle repeats of it. The fast path
rechecks only the ACLs (:func:`may_still_write`), since ACLs can change between requests. The rules
that follow from topic settings are in ``AppendRules``.
"""

from typing import TYPE_CHECKING, Final

from kavka.broker.produce import transactions
from kavka.broker.produce.cold_tails import PERIOD_MS, cold_tail
from kavka.broker.produce.validation import validate_inline
from kavka.broker.produce.write import NO_RECORDS, ProduceServices, Write
from kavka.broker.requests.request import Disconnect
from kavka.broker.security.authorization import (
    Operation,
    Resource,
    denied_among,
    is_allowed,
    would_allow_connection,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import ATTRIBUTES, TRANSACTIONAL_MASK
from kavka.protocol.records.budget import Slice
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import INTERNAL_TOPICS
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.request import Request
    from kavka.broker.security.acl.authorizer import Authorizer
    from kavka.config.topic import TopicConfig
    from kavka.protocol.messages.k00_produce import ProduceRequest

NO_ACKS: Final = 0
_FIRST_WITH_ONE_BATCH: Final = 3
_FIRST_WITH_TOPIC_IDS: Final = 13
_NO_TOPICS: Final[frozenset[str]] = frozenset()
_LEGAL_ACKS: Final = (-1, NO_ACKS, 1)
_ADMIN_CLIENT: Final = "__admin_client"  # the one client id that may write to internal topics

_WRITE_TOPIC: Final = (Operation.WRITE, Resource.TOPIC)
_WRITE_TRANSACTIONAL_ID: Final = (Operation.WRITE, Resource.TRANSACTIONAL_ID)


def decide(
    broker: ProduceServices, request: "Request", body: "ProduceRequest", now_ms: int
) -> tuple[list[Write], bool]:
    """Check a Produce request. Return a ``Write`` for each partition, and whether all are decided.

    A ``Write`` holds one partition's records, and is decided once it is accepted or rejected. If
    some are undecided, the caller must load cold logs, and finish validation and transaction
    verification, before it appends any records.

    If ``body`` identifies topics by id, their names are filled in. The name of a topic with an
    unknown id stays empty. In a cluster, a topic without an id raises Disconnect.
    """
    parsing = broker.conversions.new_slice()
    writes, unvalidated, is_cached, is_plain = _check_partitions(
        broker, request, body, now_ms, parsing
    )
    if is_plain and body.transactional_id is None:
        return writes, is_cached
    version = request.version
    if unvalidated:
        unvalidated = validate_inline(broker, unvalidated, now_ms, version, parsing)
    is_ready = is_cached and not unvalidated
    return writes, _check_transactions(broker, body, version, writes, is_ready)


def _check_transactions(
    broker: ProduceServices,
    body: "ProduceRequest",
    version: int,
    writes: list[Write],
    is_ready: bool,
) -> bool:
    """Check the request's transactional batches, and return whether all writes are decided.

    ``is_ready`` says that no write waits for its validation or for a disk read.
    """
    transactional_id = body.transactional_id
    lacks_transactional_id = transactional_id is None and _has_transactional_records(body)
    if lacks_transactional_id:
        for write in writes:
            write.error = KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            write.log_start_offset = -1
        return True

    # In older versions, a transactional batch can hide behind a partition's first one.
    may_be_transactional = transactional_id is not None or version < _FIRST_WITH_ONE_BATCH
    if is_ready and may_be_transactional:
        verifier = broker.transaction_verifier
        return transactions.verify_now(verifier, transactional_id, writes, version)
    return is_ready


def _check_partitions(
    broker: ProduceServices, request: "Request", body: "ProduceRequest", now_ms: int, parsing: Slice
) -> tuple[list[Write], list[Write], bool, bool]:
    """Find each write's partition, and accept the batches that can be stored as they were sent.

    The result is a plain tuple, because a named one is measurably slower. It holds:

    * ``writes``: one for each partition.
    * ``unvalidated``: the writes that need more, or for which ``parsing`` had nothing left.
    * ``is_cached``: no append has to read the end of its log from the disk.
    * ``is_plain``: all batches are accepted, and none is transactional.
    """
    version = request.version
    period = now_ms // PERIOD_MS
    writes: list[Write] = []
    unvalidated: list[Write] = []
    is_cached = is_plain = True
    by_id = version >= _FIRST_WITH_TOPIC_IDS
    if by_id:
        for topic in body.topic_data:
            if topic.topic_id == ZERO_UUID and not broker.config.embedded:
                # Java sends this if its metadata is from a broker without ids. It cannot match an
                # error to its batch, but retries after a disconnection.
                raise Disconnect("a topic has no id")
            topic.name = broker.metadata.topic_name(topic.topic_id) or ""
    denied, transaction_error = _NO_TOPICS, None
    if broker.authorizer is not None:
        denied, transaction_error = _authorize(broker, request, body)
    for topic in body.topic_data:
        name = topic.name
        topic_error = transaction_error or _topic_error(request, body.acks, name, denied)
        local = broker.replicas.partitions_of(name) if topic_error is None else {}
        topic_id = topic.topic_id if by_id else None
        config: TopicConfig | None = None  # usually shared by the partitions of a topic
        for data in topic.partition_data:
            records = data.records
            if records.__class__ is not memoryview:
                records = NO_RECORDS  # null on the wire
            write = Write(name, data.index, records)
            writes.append(write)
            partition = local.get(data.index)
            if (
                partition is not None
                and partition.is_leader
                and (log := partition.log).health.offline is None
                and (topic_id is None or partition.topic_id == topic_id)
            ):
                write.partition = partition
            else:
                write.error = _partition_error(broker, write, topic_id, topic_error)
                if not name:
                    write.topic_id = topic.topic_id
                is_plain = False
                continue
            if log.tail_cached_in != period and cold_tail(log, period):
                is_cached = False
            if log.config is not config:
                config, rules = log.config, partition.append_rules
            write.header = header = rules.try_fast_path(records, now_ms, version, parsing)
            if header is None:
                unvalidated.append(write)
                is_plain = False
            elif header[ATTRIBUTES] & TRANSACTIONAL_MASK:
                is_plain = False
    return writes, unvalidated, is_cached, is_plain


def _partition_error(
    broker: ProduceServices, write: Write, topic_id: bytes | None, topic_error: KafkaError | None
) -> KafkaError:
    """Return the reason why ``write`` cannot go to its partition on this broker."""
    if topic_error is not None:
        if (  # Kafka reports an unknown partition before it looks at acks
            topic_error.code is ErrorCode.INVALID_REQUIRED_ACKS
            and broker.metadata.partition(write.topic, write.index) is None
        ):
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return topic_error
    try:
        partition = write.partition = broker.replicas.partition(write.topic, write.index)
    except KafkaError as error:
        return without_frames(error)
    if topic_id is not None and partition.topic_id != topic_id:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)  # the topic is being recreated
    return KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)


def _has_transactional_records(body: "ProduceRequest") -> bool:
    for topic in body.topic_data:
        for data in topic.partition_data:
            if transactions.is_transactional(data.records or NO_RECORDS):
                return True
    return False


def _authorize(
    broker: ProduceServices, request: "Request", body: "ProduceRequest"
) -> tuple[frozenset[str], KafkaError | None]:
    """Return the topics the client may not write to, and any error for its transactional id."""
    by_name = request.version < _FIRST_WITH_TOPIC_IDS
    topics = (topic.name for topic in body.topic_data if by_name or topic.name)
    denied = denied_among(broker, request, *_WRITE_TOPIC, topics)
    name = body.transactional_id
    if _has_transactional_records(body) and (
        name is None or not is_allowed(broker, request, *_WRITE_TRANSACTIONAL_ID, name)
    ):
        return denied, KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    return denied, None


def _topic_error(
    request: "Request", acks: int, topic: str, denied: frozenset[str]
) -> KafkaError | None:
    """Return the error that rejects all partitions of a topic, whatever their records."""
    if not topic and request.version >= _FIRST_WITH_TOPIC_IDS:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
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
    authorizer: "Authorizer", connection: "Connection", topic: str, transactional_id: str | None
) -> bool:
    """Return whether the ACLs still allow a write that was allowed before."""
    return would_allow_connection(authorizer, connection, *_WRITE_TOPIC, topic) and (
        transactional_id is None
        or would_allow_connection(
            authorizer, connection, *_WRITE_TRANSACTIONAL_ID, transactional_id
        )
    )
