"""The record formats of ``__consumer_offsets`` and ``__transaction_state``.

Each key and value is an int16 version followed by the fields of that version. A null value is a
tombstone. In ``__consumer_offsets`` the key version also identifies the record type: 0 and 1 for an
offset commit, 2 for group metadata.

Kavka reads all versions that Kafka has written up to 4.3. It writes the versions of Kafka 2.3
wherever they can hold the data, so that Kafka's tools and brokers can take over a data directory.
"""

from typing import Final

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.schema import (
    ZERO_UUID,
    Message,
    Struct,
    array,
    binary,
    int8,
    int16,
    int32,
    int64,
    string,
    uuid,
)

OFFSET_KEY_VERSION: Final = 1
GROUP_KEY_VERSION: Final = 2
OFFSET_VALUE_VERSION: Final = 3
OFFSET_VALUE_VERSION_WITH_EXPIRY: Final = 1  # the only version with an expire timestamp
OFFSET_VALUE_VERSION_WITH_TOPIC_ID: Final = 4
GROUP_VALUE_VERSION: Final = 3
TRANSACTION_KEY_VERSION: Final = 0
TRANSACTION_VALUE_VERSION: Final = 0
TRANSACTION_VALUE_VERSION_OF_KIP_890: Final = 1

NO_EXPIRY: Final = -1


class OffsetCommitKey(Message, versions=(0, 1)):
    group: str = string()
    topic: str = string()
    partition: int = int32()


class OffsetCommitValue(Message, versions=(0, 4), flexible=4):
    """A committed offset.

    ``expire_timestamp`` is -1 unless an OffsetCommit v2 to v4 request specified a retention time.
    """

    offset: int = int64()
    leader_epoch: int = int32(since=3, default=-1)
    metadata: str = string()
    commit_timestamp: int = int64()
    expire_timestamp: int = int64(since=1, until=1, default=NO_EXPIRY)
    topic_id: bytes = uuid(since=4, tag=0)


class GroupMetadataKey(Message, versions=(2, 2)):
    group: str = string()


class MemberMetadata(Struct):
    member_id: str = string()
    group_instance_id: str | None = string(since=3, nullable=True, default=None)
    client_id: str = string()
    client_host: str = string()
    rebalance_timeout: int = int32(since=1, default=-1)
    session_timeout: int = int32()
    subscription: bytes = binary()
    assignment: bytes = binary()


class GroupMetadataValue(Message, versions=(0, 4), flexible=4):
    """The stored state of a classic group.

    ``current_state_timestamp`` is the time at which the group became Empty, or -1 if that time is
    unknown.
    """

    protocol_type: str = string()
    generation: int = int32()
    protocol: str | None = string(nullable=True, default=None)
    leader: str | None = string(nullable=True, default=None)
    current_state_timestamp: int = int64(since=2, default=-1)
    members: list[MemberMetadata] = array(MemberMetadata)


class TransactionLogKey(Message, versions=(0, 0)):
    transactional_id: str = string()


class TransactionPartitions(Struct):
    topic: str = string()
    partition_ids: list[int] = array(int32)


class TransactionLogValue(Message, versions=(0, 1), flexible=1):
    """The state of a transactional id.

    The tagged fields are for transaction protocol v2 (KIP-890).
    """

    producer_id: int = int64()
    previous_producer_id: int = int64(since=1, tag=0, default=-1)
    next_producer_id: int = int64(since=1, tag=1, default=-1)
    producer_epoch: int = int16()
    transaction_timeout_ms: int = int32()
    transaction_status: int = int8()
    transaction_partitions: list[TransactionPartitions] | None = array(
        TransactionPartitions, nullable=True, default=None
    )
    transaction_last_update_timestamp_ms: int = int64()
    transaction_start_timestamp_ms: int = int64()
    client_transaction_version: int = int16(since=1, tag=2)


type GroupTopicKey = OffsetCommitKey | GroupMetadataKey


def _encode(message: Message, version: int) -> bytes:
    return version.to_bytes(2, "big") + codec.encode(message, version)


def _version(data: bytes) -> int:
    if len(data) < 2:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, "a stored key or value has no version")
    return int.from_bytes(data[:2], "big", signed=True)


def _decode[M: Message](cls: type[M], data: bytes) -> M:
    version = _version(data)
    if not cls.MIN_VERSION <= version <= cls.MAX_VERSION:
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, f"{cls.__name__} was stored in unknown version {version}"
        )
    try:
        return codec.decode(cls, data, version, 2)
    except MalformedFrame as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error


def encode_offset_key(group: str, topic: str, partition: int) -> bytes:
    key = OffsetCommitKey(group=group, topic=topic, partition=partition)
    return _encode(key, OFFSET_KEY_VERSION)


def encode_group_key(group: str) -> bytes:
    return _encode(GroupMetadataKey(group=group), GROUP_KEY_VERSION)


def decode_group_topic_key(data: bytes) -> GroupTopicKey | None:
    """Decode a ``__consumer_offsets`` key, or return None for a newer record type.

    Raises KafkaError CORRUPT_MESSAGE if the key is malformed.
    """
    version = _version(data)
    if 0 <= version <= OFFSET_KEY_VERSION:
        return _decode(OffsetCommitKey, data)
    if version == GROUP_KEY_VERSION:
        return _decode(GroupMetadataKey, data)
    if version < 0:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"a stored key has invalid version {version}")
    return None


def encode_offset_value(value: OffsetCommitValue) -> bytes:
    """Encode a committed offset as the value of a ``__consumer_offsets`` record.

    The format is version 4 if the offset has a topic id. Otherwise it is version 1 if the offset
    has an expiry time, and version 3 if not.
    """
    if value.topic_id != ZERO_UUID:
        return _encode(value, OFFSET_VALUE_VERSION_WITH_TOPIC_ID)
    if value.expire_timestamp == NO_EXPIRY:
        return _encode(value, OFFSET_VALUE_VERSION)
    return _encode(value, OFFSET_VALUE_VERSION_WITH_EXPIRY)


def decode_offset_value(data: bytes) -> OffsetCommitValue:
    """Decode a committed offset. Raises KafkaError CORRUPT_MESSAGE if it is malformed."""
    return _decode(OffsetCommitValue, data)


def encode_group_value(value: GroupMetadataValue) -> bytes:
    return _encode(value, GROUP_VALUE_VERSION)


def decode_group_value(data: bytes) -> GroupMetadataValue:
    """Decode group metadata. Raises KafkaError CORRUPT_MESSAGE if it is malformed."""
    return _decode(GroupMetadataValue, data)


def encode_transaction_key(transactional_id: str) -> bytes:
    return _encode(TransactionLogKey(transactional_id=transactional_id), TRANSACTION_KEY_VERSION)


def decode_transaction_key(data: bytes) -> TransactionLogKey | None:
    """Decode a ``__transaction_state`` key, or return None for a newer key version.

    Raises KafkaError CORRUPT_MESSAGE if the key is malformed.
    """
    if _version(data) > TRANSACTION_KEY_VERSION:
        return None
    return _decode(TransactionLogKey, data)


def encode_transaction_value(value: TransactionLogValue) -> bytes:
    """Encode transaction state in version 0, which Kafka 2.3 can read.

    Version 1 is used only if the client has used transaction protocol v2 (KIP-890).
    """
    if value.client_transaction_version:
        return _encode(value, TRANSACTION_VALUE_VERSION_OF_KIP_890)
    return _encode(value, TRANSACTION_VALUE_VERSION)


def decode_transaction_value(data: bytes) -> TransactionLogValue:
    """Decode transaction state. Raises KafkaError CORRUPT_MESSAGE if it is malformed."""
    return _decode(TransactionLogValue, data)
