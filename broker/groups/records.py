"""Encoding and decoding of the ``__consumer_offsets`` records for offsets and classic groups."""

from typing import NamedTuple

from kavka.broker.groups.model import GroupImage, MemberImage
from kavka.broker.groups.offsets.committed import NO_LEADER_EPOCH, CommittedOffset
from kavka.protocol.errors import KafkaError
from kavka.protocol.records import internal_topics as stored
from kavka.protocol.records.record import Header, parse_headers
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition

_NO_TIMESTAMP = -1
_TOPIC_ID_HEADER = "topic_id"
_LOSS_EPOCH_HEADER = "loss_epoch"


class OffsetKey(NamedTuple):
    """The key of a committed offset record."""

    group: str
    partition: TopicPartition


class GroupKey(NamedTuple):
    """The key of a classic group's metadata record."""

    group: str


def read_key(data: bytes) -> OffsetKey | GroupKey | None:
    """Decode a record key; return None unless it is an offset key or a classic group key.

    Raises KafkaError CORRUPT_MESSAGE, like the other decoders in this module.
    """
    key = stored.decode_group_topic_key(data)
    if isinstance(key, stored.OffsetCommitKey):
        return OffsetKey(key.group, TopicPartition(key.topic, key.partition))
    return None if key is None else GroupKey(key.group)


# -- offsets ----------------------------------------------------------------------------------


def offset_key(group_id: str, partition: TopicPartition) -> bytes:
    return stored.encode_offset_key(group_id, partition.topic, partition.partition)


def offset_value(value: CommittedOffset) -> bytes:
    return stored.encode_offset_value(
        stored.OffsetCommitValue(
            offset=value.offset,
            leader_epoch=value.leader_epoch,
            metadata=value.metadata,
            commit_timestamp=value.commit_timestamp,
            expire_timestamp=value.expire_timestamp,
            topic_id=value.topic_id,
        )
    )


def read_offset(data: bytes) -> CommittedOffset:
    value = stored.decode_offset_value(data)
    return CommittedOffset(
        value.offset,
        value.leader_epoch,
        value.metadata,
        value.commit_timestamp,
        value.expire_timestamp,
        value.topic_id,
    )


def offset_headers(topic_id: bytes, value: CommittedOffset) -> tuple[Header, ...]:
    """Return the headers of an offset record, which hold its topic id and its ``loss_epoch``.

    Only version 4 of the value has a topic id, and Kafka 2.3 and some lag monitors cannot read it.
    """
    headers = () if topic_id == ZERO_UUID else ((_TOPIC_ID_HEADER, topic_id),)
    if value.loss_epoch == NO_LEADER_EPOCH:
        return headers
    return (*headers, (_LOSS_EPOCH_HEADER, value.loss_epoch.to_bytes(4)))


def read_headers(headers: bytes) -> tuple[bytes, int]:
    """Return the topic id and the loss epoch in an offset record's headers, or else zero and -1."""
    try:
        found = dict(parse_headers(headers))
    except KafkaError, IndexError:
        return ZERO_UUID, NO_LEADER_EPOCH  # the offset itself is still valid
    topic_id = found.get(_TOPIC_ID_HEADER) or ZERO_UUID
    loss_epoch = found.get(_LOSS_EPOCH_HEADER)
    return topic_id, int.from_bytes(loss_epoch) if loss_epoch else NO_LEADER_EPOCH


# -- groups -----------------------------------------------------------------------------------


def group_key(group_id: str) -> bytes:
    return stored.encode_group_key(group_id)


def group_value(image: GroupImage) -> bytes:
    timestamp = image.state_timestamp_ms
    return stored.encode_group_value(
        stored.GroupMetadataValue(
            protocol_type=image.protocol_type or "",
            generation=image.generation,
            protocol=image.protocol,
            leader=image.leader,
            current_state_timestamp=_NO_TIMESTAMP if timestamp is None else timestamp,
            members=[
                stored.MemberMetadata(
                    member_id=member.member_id,
                    group_instance_id=member.instance_id,
                    client_id=member.client_id,
                    client_host=member.client_host,
                    rebalance_timeout=member.rebalance_timeout_ms,
                    session_timeout=member.session_timeout_ms,
                    subscription=member.subscription,
                    assignment=member.assignment,
                )
                for member in image.members
            ],
        )
    )


def read_group(data: bytes) -> GroupImage:
    value = stored.decode_group_value(data)
    timestamp = value.current_state_timestamp
    return GroupImage(
        value.protocol_type or None,
        value.generation,
        value.protocol,
        value.leader,
        None if timestamp == _NO_TIMESTAMP else timestamp,
        tuple(
            MemberImage(
                member.member_id,
                member.group_instance_id,
                member.client_id,
                member.client_host,
                # Records from before Kafka 0.10.1 have no separate rebalance timeout.
                member.session_timeout
                if member.rebalance_timeout < 0
                else member.rebalance_timeout,
                member.session_timeout,
                member.subscription,
                member.assignment,
            )
            for member in value.members
        ),
    )
