"""Encoding and decoding of ``__transaction_state`` records."""

from collections import defaultdict
from collections.abc import Collection

from kavka.broker.transactions.model import NO_PARTITIONS, TransactionImage, TransactionState
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import internal_topics as stored
from kavka.protocol.records.record import Header, parse_headers
from kavka.protocol.topics import TopicPartition

_NEVER_STORED = (TransactionState.DEAD, TransactionState.PREPARE_EPOCH_FENCE)
_SYNCED_HEADER: Header = ("synced", b"")


def transaction_key(transactional_id: str) -> bytes:
    return stored.encode_transaction_key(transactional_id)


def read_key(data: bytes) -> str | None:
    """Return the transactional id in a record key, or None for an unknown key version.

    Raises KafkaError CORRUPT_MESSAGE.
    """
    key = stored.decode_transaction_key(data)
    return None if key is None else key.transactional_id


def transaction_value(image: TransactionImage) -> bytes:
    partitions: list[stored.TransactionPartitions] | None = None
    if image.state is not TransactionState.EMPTY:
        partitions = [
            stored.TransactionPartitions(topic=topic, partition_ids=indexes)
            for topic, indexes in by_topic(image.partitions).items()
        ]
    return stored.encode_transaction_value(
        stored.TransactionLogValue(
            producer_id=image.producer_id,
            producer_epoch=image.producer_epoch,
            transaction_timeout_ms=image.timeout_ms,
            transaction_status=image.state,
            transaction_partitions=partitions,
            transaction_last_update_timestamp_ms=image.updated_ms,
            transaction_start_timestamp_ms=image.start_ms,
            previous_producer_id=image.previous_id,
            next_producer_id=image.next_id,
            client_transaction_version=image.client_version,
        )
    )


def read_value(data: bytes) -> TransactionImage:
    """Decode a record value. Raises KafkaError CORRUPT_MESSAGE if it is invalid."""
    value = stored.decode_transaction_value(data)
    try:
        state = TransactionState(value.transaction_status)
    except ValueError:
        state = TransactionState.DEAD
    if state in _NEVER_STORED:
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE,
            f"invalid stored transaction state {value.transaction_status}",
        )
    partitions = frozenset(
        TopicPartition(topic.topic, index)
        for topic in value.transaction_partitions or ()
        for index in topic.partition_ids
    )
    return TransactionImage(
        value.producer_id,
        value.producer_epoch,
        value.transaction_timeout_ms,
        state,
        partitions or NO_PARTITIONS,
        value.transaction_last_update_timestamp_ms,
        value.transaction_start_timestamp_ms,
        value.previous_producer_id,
        value.next_producer_id,
        value.client_transaction_version,
    )


def transaction_headers(image: TransactionImage) -> tuple[Header, ...]:
    """Return the headers of an image's record, which hold what Kafka's value has no field for."""
    return (_SYNCED_HEADER,) if image.is_synced else ()


def read_image(value: bytes, headers: bytes) -> TransactionImage:
    """Decode a record's value and headers. Raises KafkaError if they are invalid."""
    image = read_value(value)
    return image._replace(is_synced=True) if _SYNCED_HEADER in parse_headers(headers) else image


def by_topic(partitions: Collection[TopicPartition]) -> dict[str, list[int]]:
    """Group partition numbers by topic name, both in ascending order."""
    topics: defaultdict[str, list[int]] = defaultdict(list)
    for topic, index in partitions:
        topics[topic].append(index)
    return {topic: sorted(topics[topic]) for topic in sorted(topics)}  # tuples sort more slowly
