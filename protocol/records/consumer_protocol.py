"""Subscriptions and assignments embedded in the classic group protocol (``ConsumerProtocol``).

The broker treats both as opaque bytes, except to keep the offsets of subscribed topics, and when a
group migrates to or from the consumer group protocol. Both start with an int16 version. An unknown
version is parsed as the latest known one.
"""

from struct import Struct
from struct import error as StructError
from typing import Final

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from kavka.protocol.schema import Message

CONSUMER_PROTOCOL: Final = "consumer"

_VERSION_AND_COUNT: Final = Struct(">hi")
_LENGTH: Final = Struct(">h")


def version_of(data: bytes) -> int:
    """Return the version of an encoded subscription or assignment.

    If the version is newer than Kavka knows, return the latest known version. Callers also use the
    version of a member's subscription to encode the assignment for that member.
    """
    return min(int.from_bytes(data[:2], "big"), ConsumerProtocolSubscription.MAX_VERSION)


def read_subscription(data: bytes) -> ConsumerProtocolSubscription:
    """Parse a subscription. Raises KafkaError INCONSISTENT_GROUP_PROTOCOL if it is malformed."""
    return _read(ConsumerProtocolSubscription, data)


def read_assignment(data: bytes) -> ConsumerProtocolAssignment:
    """Parse an assignment. Empty data means that no partitions are assigned.

    Raises KafkaError INCONSISTENT_GROUP_PROTOCOL if it is malformed.
    """
    return _read(ConsumerProtocolAssignment, data) if data else ConsumerProtocolAssignment()


def write_assignment(assignment: ConsumerProtocolAssignment, version: int) -> bytes:
    return version.to_bytes(2, "big") + codec.encode(assignment, version)


def _read[M: Message](cls: type[M], data: bytes) -> M:
    try:
        return codec.decode(cls, data, version_of(data), 2)
    except MalformedFrame as error:
        raise KafkaError(
            ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"Malformed embedded consumer protocol: {error}."
        ) from error


def subscribed_topics(metadata: bytes) -> frozenset[str] | None:
    """Return the topics of a consumer's subscription, or None if ``metadata`` is malformed.

    Every version starts with an INT16 version and an array of topic names, so this also works for
    future versions.
    """
    try:
        _, count = _VERSION_AND_COUNT.unpack_from(metadata, 0)
        position = _VERSION_AND_COUNT.size
        if count < 0 or count * _LENGTH.size > len(metadata) - position:
            return None
        topics = set()
        for _ in range(count):
            (length,) = _LENGTH.unpack_from(metadata, position)
            position += _LENGTH.size
            if length < 0 or position + length > len(metadata):
                return None
            topics.add(metadata[position : position + length].decode())
            position += length
    except StructError, UnicodeDecodeError:
        return None
    return frozenset(topics)
