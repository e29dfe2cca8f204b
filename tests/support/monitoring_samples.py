"""Sample metric readings, and a sample alarm notification."""

from kavka.client.admin.statistics import BrokerReading, Reading
from kavka.client.admin.topics import Partition, Topic
from kavka.management.alarms.channels import Notification
from kavka.protocol.messages.k30000_describe_statistics import (
    ApiStatistics,
    BrokerStatistics,
    ListenerStatistics,
    PartitionStatistics,
)
from kavka.protocol.messages.k30005_describe_machine import DescribeMachineResponse, Disk
from kavka.protocol.topics import TopicPartition

MIB = 1 << 20
MARKUP = "<!channel> <https://example.com|x> & [a](https://example.com) {{DATE(x)}}"
RAISED = Notification(
    event="raised", text=f"Lag (group {MARKUP})", cluster="c1", rule="lag", name="Lag",
    level="major", figure="lag", series={"group": MARKUP}, value=7, threshold=5,
    description="ü" * 50_000, advice="", raised_ms=1_700_000_000_000, cleared_ms=None,
)  # fmt: skip


def broker(seconds: float = 0.0, *, counted: int = 0, topic_id: bytes = b"1", **changes: int):
    """Return a reading of broker 1, which leads partition 0 of ``a.b`` and follows partition 1.

    All counters are proportional to ``counted``.
    """
    partition = PartitionStatistics(
        partition_index=0, leader_id=1, log_start_offset=10, high_watermark=110, size=5_000,
        bytes_in=100 * counted, messages_in=counted, bytes_out=300 * counted,
    )  # fmt: skip
    copy = PartitionStatistics(partition_index=1, leader_id=2, high_watermark=7, size=2_000)
    machine = DescribeMachineResponse(
        load=3.0, cores=2.0, cpu_us=500 * counted, cpu_total_us=2_000 * counted,
        memory_used=512 * MIB, memory_total=1_024 * MIB, resident=64 * MIB,
        disks=[Disk(path="/d", total=100, free=25, reads=0, read_us=0,
                    writes=counted, write_us=2_000 * counted)],
    )  # fmt: skip
    listeners = [
        ListenerStatistics(name=name, port=port, bytes_in=bytes_in * counted, bytes_out=0)
        for name, port, bytes_in in (("PLAINTEXT", 9094, 40), ("PUBLIC_PLAIN", 19094, 2))
    ]
    apis = [ApiStatistics(key=0, count=counted, time_us=1_500 * counted)]
    return BrokerReading(
        int(seconds * 1_000_000),
        BrokerStatistics(
            started_ms=changes.get("started_ms", 5), connections=3, listeners=listeners, apis=apis
        ),
        {("a.b", 0): partition, ("a.b", 1): copy},
        {"a.b": topic_id},
        machine,
    )


def reading(*brokers: BrokerReading | None) -> Reading:
    topics = {
        name: Topic(name, None, False, [Partition(0, 1, [1, 2], [1, 2], [], 0)] * count)
        for name, count in (("a.b", 2), ("__consumer_offsets", 1))
    }
    groups = {
        "g": {TopicPartition("a.b", 0): 100, TopicPartition("gone", 0): 5},
        "ahead": {TopicPartition("a.b", 0): 111},
    }
    return Reading(0.0, 1, dict(enumerate(brokers, 1)), topics, groups)
