"""A sequence's topics and the known state of their partitions' logs."""

import itertools
import os
from dataclasses import dataclass, field

from kavka.protocol.messages import k02_list_offsets as k02
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k32_describe_configs as k32
from kavka.protocol.messages import k33_alter_configs as k33
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from tests.differential.pair import leaves, succeeded

UNKNOWN_TOPIC_ID = b"unknown-topic-id"
TOPIC = 2  # the type of a config resource
SET, DELETE, APPEND, SUBTRACT = range(4)  # operations on a config
BARRIER_TOPIC = f"barrier-{os.getpid()}"
_BARRIERS = itertools.count(1)


@dataclass(eq=False)
class Partition:
    topic: str
    topic_id: bytes
    index: int
    config: dict = field(default_factory=dict)
    start: int = 0
    end: int = 0
    batch_sizes: dict = field(default_factory=dict)
    """The size of each batch that was produced, by base offset."""
    lacks_timestamps: bool = False
    """Whether the log holds a batch without a timestamp."""
    has_refused: bool = False
    """Whether a batch for this partition was refused."""
    stamped_by_broker: bool = False
    """Whether the log holds timestamps from the broker's clock."""


def create_topics(pair, *layouts):
    """Create a topic for each (partition count, config), and return all their partitions."""
    topics = {f"{pair.prefix}t{number}": layout for number, layout in enumerate(layouts)}
    pair.topics.update(topics)
    responses = []
    for side in pair.sides:
        side.normaliser.broker_compresses = any(
            config.get("compression.type", "uncompressed") != "uncompressed"
            for _, config in layouts
        )
        names = {"segment.bytes": _segment_bytes_name(pair, side)}
        creatable = [
            k19.CreatableTopic(
                name=topic,
                num_partitions=count,
                replication_factor=1,
                configs=[
                    k19.CreatableTopicConfig(name=names.get(name, name), value=str(value))
                    for name, value in config.items()
                ],
            )
            for topic, (count, config) in topics.items()
        ]
        request = k19.CreateTopicsRequest(topics=creatable)
        side.send(request, 7, "main")
    for side in pair.sides:
        responses.append(side.receive(request, 7, "main"))
        assert succeeded(responses[-1]), (side.name, request, responses[-1])
    pair.steps.append((7, request, "created"))
    partitions = [
        Partition(topic, responses[0]["topics"][topic]["topic_id"], index, config)
        for topic, (count, config) in topics.items()
        for index in range(count)
    ]
    await_leaders(pair, partitions)
    return partitions


def _segment_bytes_name(pair, side):
    # Kafka 4 allows segments below 1 MiB only under a name that it keeps for tests.
    return "internal.segment.bytes" if side is pair.kafka else "segment.bytes"


def set_segment_bytes(pair, topic, size):
    """Change a topic's segment size in both brokers. None restores the default."""
    operation, value = (DELETE, None) if size is None else (SET, str(size))
    for side in pair.sides:
        config = k44.AlterableConfig(
            name=_segment_bytes_name(pair, side), config_operation=operation, value=value
        )
        altered = k44.AlterConfigsResource(
            resource_type=TOPIC, resource_name=topic, configs=[config]
        )
        response = side.call(k44.IncrementalAlterConfigsRequest(resources=[altered]), 1)
        assert succeeded(response), (side.name, altered, response)
    await_metadata(pair)


def read_end_offset(pair, partition):
    """Ask for the log end offset: ``partition.end`` can miss markers and writes with acks=0."""
    entry = k02.ListOffsetsPartition(partition_index=partition.index, timestamp=-1)
    topic = k02.ListOffsetsTopic(name=partition.topic, partitions=[entry])
    response = pair.read(k02.ListOffsetsRequest(replica_id=-1, topics=[topic]), 1)
    return next(leaves(response, "offset"))


def await_leaders(pair, partitions):
    topics = [
        k02.ListOffsetsTopic(
            name=topic,
            partitions=[
                k02.ListOffsetsPartition(partition_index=each.index, timestamp=-1) for each in group
            ],
        )
        for topic, group in by_topic(partitions)
    ]
    pair.until(k02.ListOffsetsRequest(replica_id=-1, topics=topics), 1, succeeded)


def await_metadata(pair):
    """Wait until all parts of both brokers have applied the metadata changes made so far.

    A Kafka broker applies controller changes asynchronously but in order. So once a later change to
    the barrier topic is visible, all earlier changes are in effect.
    """
    config = k33.AlterableConfig(name="retention.bytes", value=str(next(_BARRIERS)))
    topic = {"resource_type": TOPIC, "resource_name": BARRIER_TOPIC}
    altered = k33.AlterConfigsResource(configs=[config], **topic)
    pair.until(k33.AlterConfigsRequest(resources=[altered]), 2, succeeded)
    described = k32.DescribeConfigsResource(configuration_keys=[config.name], **topic)
    request = k32.DescribeConfigsRequest(resources=[described])
    pair.until(request, 4, lambda response: config.value in leaves(response, "value"))


def draw_partitions(pair, partitions, unknown_rate=0.06):
    """Draw some of the partitions, and now and then one that does not exist."""
    drawn = pair.some(partitions)
    if pair.chance(unknown_rate):
        known = drawn[0]
        unknown = pair.pick(
            Partition(known.topic, known.topic_id, pair.pick(-1, 99)),
            Partition(f"{pair.prefix}none", UNKNOWN_TOPIC_ID, 0),
        )
        drawn.insert(pair.random.randint(0, len(drawn)), unknown)
    return drawn


def by_topic(partitions):
    """Return (topic, its partitions) for each topic, in order of appearance."""
    groups = {}
    for partition in partitions:
        groups.setdefault(partition.topic, []).append(partition)
    return groups.items()
