"""The record formats of ``__share_group_state``.

A key starts with the int16 record type, and a value with its int16 version. A snapshot holds the
whole state of a share partition, and an update is applied on top of the latest snapshot. A snapshot
key with a null value is a tombstone.
"""

from typing import Final

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.schema import Message, Struct, array, int8, int16, int32, int64, string, uuid

SNAPSHOT: Final = b"\x00\x00"
UPDATE: Final = b"\x00\x01"
_VALUE_VERSION: Final = b"\x00\x00"


class ShareStateKey(Message, versions=(0, 1)):
    """The key of a snapshot record or an update record in ``__share_group_state``.

    The version number at the start of the key says which of the two record types it is.
    """

    group_id: str = string()
    topic_id: bytes = uuid()
    partition: int = int32()


class StoredBatch(Struct):
    first_offset: int = int64()
    last_offset: int = int64()
    delivery_state: int = int8()
    delivery_count: int = int16()


class ShareSnapshotValue(Message, versions=(0, 0), flexible=0):
    snapshot_epoch: int = int32()
    state_epoch: int = int32()
    leader_epoch: int = int32()
    start_offset: int = int64()
    delivery_complete_count: int = int32(tag=0, default=-1)
    create_timestamp: int = int64()
    write_timestamp: int = int64()
    state_batches: list[StoredBatch] = array(StoredBatch)


class ShareUpdateValue(Message, versions=(0, 0), flexible=0):
    """A change to a share partition's state, applied on top of the latest snapshot.

    If the leader epoch or the start offset is -1, that field keeps its previous value.
    """

    snapshot_epoch: int = int32()
    leader_epoch: int = int32()
    start_offset: int = int64()
    delivery_complete_count: int = int32(tag=0, default=-1)
    state_batches: list[StoredBatch] = array(StoredBatch)


def encode_key_fields(group_id: str, topic_id: bytes, partition: int) -> bytes:
    """Encode the fields of a ``__share_group_state`` key.

    The caller must prepend the record type, ``SNAPSHOT`` or ``UPDATE``, to get a complete key.
    """
    return codec.encode(ShareStateKey(group_id=group_id, topic_id=topic_id, partition=partition), 0)


def decode_key(data: bytes) -> ShareStateKey:
    """Decode a key of either record type. Raises KafkaError CORRUPT_MESSAGE if it is malformed."""
    return _decode(ShareStateKey, data)


def encode_value(value: ShareSnapshotValue | ShareUpdateValue) -> bytes:
    return _VALUE_VERSION + codec.encode(value, 0)


def decode_value[M: Message](cls: type[M], data: bytes) -> M:
    """Decode a snapshot or an update. Raises KafkaError CORRUPT_MESSAGE if it is malformed."""
    if data[:2] != _VALUE_VERSION:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{cls.__name__} has an unknown version")
    return _decode(cls, data)


def _decode[M: Message](cls: type[M], data: bytes) -> M:
    try:
        return codec.decode(cls, data, 0, 2)
    except MalformedFrame as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
