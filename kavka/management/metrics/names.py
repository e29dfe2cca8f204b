"""Definitions of the sampled metrics: name, dimension, unit and description.

The names are public, because dashboards, alarm rules and scripts use them. ``/metrics`` exposes
the managed service's 35, :data:`METRICS`, with the prefix ``dms_``.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from kavka.runtime.texts import tr

INSTANCE: Final = "kafka_instance_id"
BROKER: Final = "kafka_broker"
TOPIC: Final = "kafka_topics"
PARTITION: Final = "kafka_partitions"
GROUP: Final = "kafka_groups"
GROUP_TOPIC: Final = "kafka_groups_topics"
GROUP_PARTITION: Final = "kafka_groups-partitions"

DIMENSIONS: Final[Mapping[str, tuple[str, ...]]] = {
    INSTANCE: (),
    BROKER: ("broker",),
    TOPIC: ("topic",),
    PARTITION: ("topic", "partition"),
    GROUP: ("group",),
    GROUP_TOPIC: ("group", "topic"),
    GROUP_PARTITION: ("group", "topic", "partition"),
}
"""The labels that identify a series, for each dimension.

A dimension is the kind of resource that a metric describes, such as a broker or a partition.
"""

COUNT: Final = "Count"
PER_SECOND: Final = "Count/s"
BYTE: Final = "Byte"
BYTES_PER_SECOND: Final = "Byte/s"
MILLISECONDS: Final = "ms"
PERCENT: Final = "%"


class Metric(NamedTuple):
    """Definition of a metric."""

    name: str
    dimension: str
    unit: str
    meaning: str


METRICS: Final[Mapping[str, Metric]] = {
    row[0]: Metric(*row)
    for row in (
        (
            "current_partitions",
            INSTANCE,
            COUNT,
            tr("Partitions, excluding internal topics and not counting replicas"),
        ),
        ("current_topics", INSTANCE, COUNT, tr("Topics, excluding internal topics")),
        (
            "group_msgs",
            INSTANCE,
            COUNT,
            tr("Total consumer lag (a topic consumed by two groups counts twice)"),
        ),
        ("broker_data_size", BROKER, BYTE, tr("Size of the broker's log segments")),
        ("broker_messages_in_rate", BROKER, PER_SECOND, tr("Messages produced")),
        ("broker_bytes_out_rate", BROKER, BYTES_PER_SECOND, tr("Bytes sent to consumers")),
        ("broker_bytes_in_rate", BROKER, BYTES_PER_SECOND, tr("Bytes received from producers")),
        (
            "broker_public_bytes_in_rate",
            BROKER,
            BYTES_PER_SECOND,
            tr("Bytes received on the public listeners"),
        ),
        (
            "broker_public_bytes_out_rate",
            BROKER,
            BYTES_PER_SECOND,
            tr("Bytes sent on the public listeners"),
        ),
        (
            "broker_fetch_mean",
            BROKER,
            MILLISECONDS,
            tr("Mean Fetch latency, including the wait for records"),
        ),
        (
            "broker_produce_mean",
            BROKER,
            MILLISECONDS,
            tr("Mean Produce latency, including the wait for replicas"),
        ),
        ("broker_cpu_core_load", BROKER, COUNT, tr("One-minute load average per core")),
        (
            "broker_disk_usage",
            BROKER,
            PERCENT,
            tr("Usage of the fullest volume, or of capacity.budget.bytes if higher"),
        ),
        ("broker_memory_usage", BROKER, PERCENT, tr("Memory usage of the host or container")),
        (
            "broker_heap_usage",
            BROKER,
            PERCENT,
            tr("Broker process memory as a share of host or container memory"),
        ),
        (
            "broker_alive",
            BROKER,
            COUNT,
            tr("1 if the broker is registered and responds, otherwise 0"),
        ),
        (
            "broker_connections",
            BROKER,
            COUNT,
            tr("Open connections, including those from other brokers"),
        ),
        ("broker_cpu_usage", BROKER, PERCENT, tr("CPU usage across all cores of the host")),
        ("broker_disk_read_await", BROKER, MILLISECONDS, tr("Mean disk read latency")),
        ("broker_disk_write_await", BROKER, MILLISECONDS, tr("Mean disk write latency")),
        (
            "broker_total_bytes_in_rate",
            BROKER,
            BYTES_PER_SECOND,
            tr("Total bytes received, including from other brokers"),
        ),
        (
            "broker_total_bytes_out_rate",
            BROKER,
            BYTES_PER_SECOND,
            tr("Total bytes sent, including to other brokers"),
        ),
        ("topic_bytes_in_rate", TOPIC, BYTES_PER_SECOND, tr("Bytes received from producers")),
        ("topic_bytes_out_rate", TOPIC, BYTES_PER_SECOND, tr("Bytes sent to consumers")),
        (
            "topic_data_size",
            TOPIC,
            BYTE,
            tr("Size of the leader replicas (one copy of each record)"),
        ),
        ("topic_messages", TOPIC, COUNT, tr("Messages retained")),
        ("topic_messages_in_rate", TOPIC, PER_SECOND, tr("Messages produced")),
        ("partition_messages", PARTITION, COUNT, tr("Messages retained")),
        ("produced_messages", PARTITION, COUNT, tr("Total messages produced (log end offset)")),
        ("messages_consumed", GROUP_PARTITION, COUNT, tr("Committed offset of the group")),
        ("messages_remained", GROUP_PARTITION, COUNT, tr("Consumer lag of the group")),
        ("topic_messages_remained", GROUP_TOPIC, COUNT, tr("Consumer lag of the group")),
        ("topic_messages_consumed", GROUP_TOPIC, COUNT, tr("Sum of the group's committed offsets")),
        ("consumer_messages_remained", GROUP, COUNT, tr("Consumer lag of the group")),
        ("consumer_messages_consumed", GROUP, COUNT, tr("Sum of the group's committed offsets")),
    )
}
assert len(METRICS) == 35

OWN_METRICS: Final[Mapping[str, Metric]] = {
    "broker_event_loop_usage": Metric(
        "broker_event_loop_usage",
        BROKER,
        PERCENT,
        tr("CPU usage of the broker's event loop, which can use at most one core"),
    ),
}
"""The metrics that the managed service lacks. They too have charts, a history and alarm rules."""

SAMPLED_METRICS: Final[Mapping[str, Metric]] = {**METRICS, **OWN_METRICS}

BROKER_TRAFFIC: Final = frozenset(
    (
        "broker_data_size",
        "broker_messages_in_rate",
        "broker_bytes_in_rate",
        "broker_bytes_out_rate",
        "broker_public_bytes_in_rate",
        "broker_public_bytes_out_rate",
        "broker_total_bytes_in_rate",
        "broker_total_bytes_out_rate",
    )
)
"""The metrics of a broker that add up the records of all its topics."""

TITLES: Final = {
    "group_msgs": tr("Consumer lag"),
    "current_topics": tr("Topics"),
    "current_partitions": tr("Partitions"),
    "broker_messages_in_rate": tr("Messages in"),
    "broker_bytes_in_rate": tr("Bytes in"),
    "broker_bytes_out_rate": tr("Bytes out"),
    "broker_produce_mean": tr("Produce latency"),
    "broker_fetch_mean": tr("Fetch latency"),
    "broker_connections": tr("Connections"),
    "broker_event_loop_usage": tr("Broker CPU"),
    "broker_heap_usage": tr("Broker memory"),
    "broker_cpu_usage": tr("CPU usage"),
    "broker_cpu_core_load": tr("CPU load per core"),
    "broker_memory_usage": tr("Memory usage"),
    "broker_data_size": tr("Data size"),
    "broker_disk_usage": tr("Disk usage"),
    "broker_disk_read_await": tr("Disk read latency"),
    "broker_disk_write_await": tr("Disk write latency"),
    "broker_alive": tr("Broker alive"),
    "broker_total_bytes_in_rate": tr("Network in"),
    "broker_total_bytes_out_rate": tr("Network out"),
    "broker_public_bytes_in_rate": tr("Public network in"),
    "broker_public_bytes_out_rate": tr("Public network out"),
    "topic_messages_in_rate": tr("Messages in"),
    "topic_bytes_in_rate": tr("Bytes in"),
    "topic_bytes_out_rate": tr("Bytes out"),
    "topic_messages": tr("Messages"),
    "topic_data_size": tr("Data size"),
    "consumer_messages_remained": tr("Consumer lag"),
    "consumer_messages_consumed": tr("Committed offsets"),
    "topic_messages_remained": tr("Consumer lag"),
    "topic_messages_consumed": tr("Committed offsets"),
}
"""Short titles by metric name, in the order of the monitoring page."""
