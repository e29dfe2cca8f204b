"""The ``__consumer_offsets`` records of share groups (KIP-932).

The key version (10 to 15) identifies the record type; all values have version 0.
"""

from typing import Final

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.records.consumer_groups import TopicPartitions
from kavka.protocol.schema import Message, Struct, array, int8, int32, int64, string, uuid


class ShareGroupMemberMetadataKey(Message, versions=(10, 10)):
    group_id: str = string()
    member_id: str = string()


class ShareGroupMemberMetadataValue(Message, versions=(0, 0), flexible=0):
    rack_id: str | None = string(nullable=True, default=None)
    client_id: str = string()
    client_host: str = string()
    subscribed_topic_names: list[str] = array(string)


class ShareGroupMetadataKey(Message, versions=(11, 11)):
    group_id: str = string()


class ShareGroupMetadataValue(Message, versions=(0, 0), flexible=0):
    """The group epoch and a hash of the subscribed topics' metadata."""

    epoch: int = int32()
    metadata_hash: int = int64()


class ShareGroupTargetAssignmentMetadataKey(Message, versions=(12, 12)):
    group_id: str = string()


class ShareGroupTargetAssignmentMetadataValue(Message, versions=(0, 0), flexible=0):
    assignment_epoch: int = int32()
    assignment_timestamp: int = int64(since=0, tag=0, default=0)


class ShareGroupTargetAssignmentMemberKey(Message, versions=(13, 13)):
    group_id: str = string()
    member_id: str = string()


class ShareGroupTargetAssignmentMemberValue(Message, versions=(0, 0), flexible=0):
    topic_partitions: list[TopicPartitions] = array(TopicPartitions)


class ShareGroupCurrentMemberAssignmentKey(Message, versions=(14, 14)):
    group_id: str = string()
    member_id: str = string()


class ShareGroupCurrentMemberAssignmentValue(Message, versions=(0, 0), flexible=0):
    member_epoch: int = int32()
    previous_member_epoch: int = int32()
    state: int = int8()  # always 0 (stable), because share group members revoke nothing
    assigned_partitions: list[TopicPartitions] = array(TopicPartitions)


class ShareGroupStatePartitionMetadataKey(Message, versions=(15, 15)):
    group_id: str = string()


class TopicPartitionsInfo(Struct):
    topic_id: bytes = uuid()
    topic_name: str = string()
    partitions: list[int] = array(int32)


class TopicInfo(Struct):
    topic_id: bytes = uuid()
    topic_name: str = string()


class ShareGroupStatePartitionMetadataValue(Message, versions=(0, 0), flexible=0):
    """The partitions for which the share coordinator stores this share group's state.

    The record also lists the partitions whose state is still being initialized or deleted.
    """

    initializing_topics: list[TopicPartitionsInfo] = array(TopicPartitionsInfo)
    initialized_topics: list[TopicPartitionsInfo] = array(TopicPartitionsInfo)
    deleting_topics: list[TopicInfo] = array(TopicInfo)


type Key = (
    ShareGroupMemberMetadataKey
    | ShareGroupMetadataKey
    | ShareGroupTargetAssignmentMetadataKey
    | ShareGroupTargetAssignmentMemberKey
    | ShareGroupCurrentMemberAssignmentKey
    | ShareGroupStatePartitionMetadataKey
)
type Value = (
    ShareGroupMemberMetadataValue
    | ShareGroupMetadataValue
    | ShareGroupTargetAssignmentMetadataValue
    | ShareGroupTargetAssignmentMemberValue
    | ShareGroupCurrentMemberAssignmentValue
    | ShareGroupStatePartitionMetadataValue
)

_TYPES: Final[dict[int, tuple[type[Key], type[Value]]]] = {
    10: (ShareGroupMemberMetadataKey, ShareGroupMemberMetadataValue),
    11: (ShareGroupMetadataKey, ShareGroupMetadataValue),
    12: (ShareGroupTargetAssignmentMetadataKey, ShareGroupTargetAssignmentMetadataValue),
    13: (ShareGroupTargetAssignmentMemberKey, ShareGroupTargetAssignmentMemberValue),
    14: (ShareGroupCurrentMemberAssignmentKey, ShareGroupCurrentMemberAssignmentValue),
    15: (ShareGroupStatePartitionMetadataKey, ShareGroupStatePartitionMetadataValue),
}


def types_of(key_version: int) -> tuple[type[Key], type[Value]] | None:
    """Return the key class and value class for a key version, or None if it is unknown."""
    return _TYPES.get(key_version)


def encode(key: Key, value: Value | None) -> tuple[bytes, bytes | None]:
    """Encode a record's key and value. A value of None is a tombstone."""
    version = key.MIN_VERSION
    return (
        version.to_bytes(2, "big") + codec.encode(key, version),
        None if value is None else b"\0\0" + codec.encode(value, 0),
    )


def decode(key: bytes, value: bytes | None) -> tuple[Key, Value | None] | None:
    """Decode a record, or return None if it is not a share group record.

    Raises KafkaError CORRUPT_MESSAGE if the record is malformed.
    """
    version = int.from_bytes(key[:2], "big")
    types = _TYPES.get(version)
    if types is None:
        return None
    if value is not None and value[:2] != b"\0\0":
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, "a share group record has an unknown value version"
        )
    try:
        return (
            codec.decode(types[0], key, version, 2),
            None if value is None else codec.decode(types[1], value, 0, 2),
        )
    except MalformedFrame as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
