"""The ``__consumer_offsets`` records of groups that use the consumer group protocol (KIP-848).

The key version (3 to 8, or 16) identifies the record type; all values have version 0. The format is
that of Kafka 4.0, except that the deprecated key version 4 is not written. Kafka 4.1 no longer
writes it either.
"""

from typing import Final

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    binary,
    int8,
    int32,
    int64,
    nested,
    string,
    uuid,
)

GROUP: Final = 3
PARTITIONS: Final = 4
MEMBER: Final = 5
TARGET_EPOCH: Final = 6
TARGET: Final = 7
CURRENT: Final = 8
REGEX: Final = 16


class ConsumerGroupMetadataKey(Message, versions=(3, 3)):
    group_id: str = string()


class ConsumerGroupMetadataValue(Message, versions=(0, 0), flexible=0):
    """The group epoch and a hash of the subscribed topics' metadata (0 before Kafka 4.1)."""

    epoch: int = int32()
    metadata_hash: int = int64(since=0, tag=0, default=0)


class ConsumerGroupMemberMetadataKey(Message, versions=(5, 5)):
    group_id: str = string()
    member_id: str = string()


class ClassicProtocol(Struct):
    name: str = string()
    metadata: bytes = binary()


class ClassicMemberMetadata(Struct):
    session_timeout_ms: int = int32()
    supported_protocols: list[ClassicProtocol] = array(ClassicProtocol)


class ConsumerGroupMemberMetadataValue(Message, versions=(0, 0), flexible=0):
    instance_id: str | None = string(nullable=True, default=None)
    rack_id: str | None = string(nullable=True, default=None)
    client_id: str = string()
    client_host: str = string()
    subscribed_topic_names: list[str] = array(string)
    subscribed_topic_regex: str | None = string(nullable=True, default=None)
    rebalance_timeout_ms: int = int32(default=-1)
    server_assignor: str | None = string(nullable=True, default=None)
    classic_member_metadata: ClassicMemberMetadata | None = nested(
        ClassicMemberMetadata, tag=0, nullable=True
    )


class ConsumerGroupTargetAssignmentMetadataKey(Message, versions=(6, 6)):
    group_id: str = string()


class ConsumerGroupTargetAssignmentMetadataValue(Message, versions=(0, 0), flexible=0):
    assignment_epoch: int = int32()
    assignment_timestamp: int = int64(since=0, tag=0, default=0)


class TopicPartitions(Struct):
    topic_id: bytes = uuid()
    partitions: list[int] = array(int32)


class ConsumerGroupTargetAssignmentMemberKey(Message, versions=(7, 7)):
    group_id: str = string()
    member_id: str = string()


class ConsumerGroupTargetAssignmentMemberValue(Message, versions=(0, 0), flexible=0):
    topic_partitions: list[TopicPartitions] = array(TopicPartitions)


class ConsumerGroupCurrentMemberAssignmentKey(Message, versions=(8, 8)):
    group_id: str = string()
    member_id: str = string()


class AssignedTopicPartitions(Struct):
    """A topic's assigned partitions, with the epoch in which each was assigned (KIP-1251).

    Older records have no assignment epochs.
    """

    topic_id: bytes = uuid()
    partitions: list[int] = array(int32)
    assignment_epochs: list[int] = array(int32, tag=0)


class ConsumerGroupCurrentMemberAssignmentValue(Message, versions=(0, 0), flexible=0):
    member_epoch: int = int32()
    previous_member_epoch: int = int32()
    state: int = int8()
    assigned_partitions: list[AssignedTopicPartitions] = array(AssignedTopicPartitions)
    partitions_pending_revocation: list[AssignedTopicPartitions] = array(AssignedTopicPartitions)


class ConsumerGroupRegularExpressionKey(Message, versions=(16, 16)):
    group_id: str = string()
    regular_expression: str = string()


class ConsumerGroupRegularExpressionValue(Message, versions=(0, 0), flexible=0):
    """The topics that match a group's regular expression subscription.

    ``version`` is the version of the cluster metadata in which the topics were looked up, and
    ``timestamp`` is the time of that lookup. Kavka writes 0 in both fields, which makes a Kafka
    broker that loads the record look the topics up again.
    """

    topics: list[str] = array(string)
    version: int = int64()
    timestamp: int = int64()


type Key = (
    ConsumerGroupMetadataKey
    | ConsumerGroupMemberMetadataKey
    | ConsumerGroupTargetAssignmentMetadataKey
    | ConsumerGroupTargetAssignmentMemberKey
    | ConsumerGroupCurrentMemberAssignmentKey
    | ConsumerGroupRegularExpressionKey
)
type Value = (
    ConsumerGroupMetadataValue
    | ConsumerGroupMemberMetadataValue
    | ConsumerGroupTargetAssignmentMetadataValue
    | ConsumerGroupTargetAssignmentMemberValue
    | ConsumerGroupCurrentMemberAssignmentValue
    | ConsumerGroupRegularExpressionValue
)

_KINDS: Final[dict[int, tuple[type[Key], type[Value]]]] = {
    GROUP: (ConsumerGroupMetadataKey, ConsumerGroupMetadataValue),
    MEMBER: (ConsumerGroupMemberMetadataKey, ConsumerGroupMemberMetadataValue),
    TARGET_EPOCH: (
        ConsumerGroupTargetAssignmentMetadataKey,
        ConsumerGroupTargetAssignmentMetadataValue,
    ),
    TARGET: (ConsumerGroupTargetAssignmentMemberKey, ConsumerGroupTargetAssignmentMemberValue),
    CURRENT: (ConsumerGroupCurrentMemberAssignmentKey, ConsumerGroupCurrentMemberAssignmentValue),
    REGEX: (ConsumerGroupRegularExpressionKey, ConsumerGroupRegularExpressionValue),
}


def types_of(key_version: int) -> tuple[type[Key], type[Value]] | None:
    """Return the key class and value class for a key version, or None if it is unknown."""
    return _KINDS.get(key_version)


def encode_key(key: Key) -> bytes:
    version = key.MIN_VERSION
    return version.to_bytes(2, "big") + codec.encode(key, version)


def encode_value(value: Value) -> bytes:
    return b"\0\0" + codec.encode(value, 0)


def decode_key(data: bytes) -> Key | None:
    """Decode a consumer group key, or return None for a key of another record type.

    Raises KafkaError CORRUPT_MESSAGE if the key is malformed.
    """
    kind = _KINDS.get(int.from_bytes(data[:2], "big"))
    if len(data) < 2 or kind is None:
        return None
    return _decode(kind[0], data, kind[0].MIN_VERSION)


def decode_value(key: Key, data: bytes) -> Value:
    """Decode the value for ``key``. Raises KafkaError CORRUPT_MESSAGE if it is malformed."""
    if data[:2] != b"\0\0":
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, "a consumer group record has an unknown value version"
        )
    return _decode(_KINDS[key.MIN_VERSION][1], data, 0)


def _decode[M: Message](cls: type[M], data: bytes, version: int) -> M:
    try:
        return codec.decode(cls, data, version, 2)
    except MalformedFrame as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
