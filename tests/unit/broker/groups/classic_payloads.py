"""The subscriptions and assignments of classic consumers, as bytes."""

from kavka.protocol import codec
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    TopicPartitions,
)
from kavka.protocol.records import consumer_protocol as embedded_protocol


def subscription(*owned: int, topic: str = "t") -> bytes:
    partitions = [TopicPartitions(topic="t", partitions=list(owned))]
    text = ConsumerProtocolSubscription(topics=[topic], owned_partitions=partitions)
    return b"\0\3" + codec.encode(text, 3)


def assignment(*partitions: int, user_data: bytes | None = None) -> bytes:
    topics = [TopicPartitions(topic="t", partitions=list(partitions))]
    return embedded_protocol.write_assignment(
        ConsumerProtocolAssignment(assigned_partitions=topics, user_data=user_data), 3
    )


def partitions(data: bytes) -> list[int]:
    (topic,) = embedded_protocol.read_assignment(data).assigned_partitions or [TopicPartitions()]
    return topic.partitions
