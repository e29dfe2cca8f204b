"""The ends of all partitions at one moment, which separate a test's records from earlier ones."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from kavka.protocol.errors import KafkaError
from kavka.testing.brokers import operations
from kavka.testing.records import Record

if TYPE_CHECKING:
    from kavka.broker.context import Broker

type LogEnds = Mapping[tuple[bytes, int], int]
"""End offsets by topic id and partition. A topic that is created again has a new id."""


async def read(brokers: Sequence[Broker]) -> LogEnds:
    """Return the end offset of every partition's leader."""
    ends: dict[tuple[bytes, int], int] = {}
    for name, topic in list(brokers[0].metadata.topics.items()):
        for index in topic.partitions:
            with suppress(KafkaError):  # the application is deleting the topic
                leader = await operations.find_leader(brokers, name, index)
                end = await operations.call_on(leader, partial(_end, leader, name, index))
                ends[topic.topic_id, index] = end
    return ends


def _end(leader: Broker, topic: str, partition: int) -> int:
    return leader.replicas.partition(topic, partition).log.log_end_offset


async def records_after(brokers: Sequence[Broker], topic: str, ends: LogEnds) -> list[Record]:
    """Return a topic's records, without those that lie before ``ends``. Raises KafkaError."""
    topic_id = brokers[0].metadata.topic_id(topic) or b""
    found = await operations.records(brokers, topic)
    return [each for each in found if each.offset >= ends.get((topic_id, each.partition), 0)]
