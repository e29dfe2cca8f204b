"""Group and transaction coordinators fail over with the leadership of their partitions."""

import time
from collections import Counter

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.cluster.clients import consumer, produce
from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import wait_for
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def read(reader: Consumer, expected: int, timeout: float = 30.0) -> list[int]:
    seen: list[int] = []

    def more() -> bool:
        seen.extend(int(m.value()) for m in reader.consume(100, 0.1) if m.error() is None)
        return len(seen) >= expected

    wait_for(f"{expected} records", more, timeout)
    return seen


def test_a_group_survives_the_death_of_its_coordinator(cluster: Cluster) -> None:
    cluster.create("t")
    produce(cluster, "t", range(300))
    reader = consumer(cluster, "group")
    reader.subscribe(["t"])
    assert sorted(read(reader, 300)) == list(range(300))
    reader.commit(asynchronous=False)
    offsets = cluster.metadata().topics["__consumer_offsets"]
    assert all(len(p.replicas) == 3 for p in offsets.partitions.values())
    coordinator = cluster.coordinator("group")
    coordinator.kill()
    produce(cluster, "t", range(300, 600))
    assert sorted(read(reader, 300)) == list(range(300, 600))  # no duplicates and no gaps
    committed = wait_for("a commit at the new coordinator", lambda: commit(reader))
    assert sum(each.offset for each in committed) == 600
    # The commit does not show that both remaining brokers have the new metadata.
    cluster.wait_for_brokers({member.broker_id for member in cluster.running})
    assert cluster.coordinator("group") is not coordinator
    reader.close()


def test_the_consumer_of_a_quiet_topic_follows_its_coordinator(cluster: Cluster) -> None:
    """Its lookup takes the only other connection, where a fetch waits for longer than a session."""
    coordinator = cluster.coordinator("group")
    leader = next(member for member in cluster.running if member is not coordinator)
    cluster.create("t", replica_assignment=[[leader.broker_id]])
    produce(cluster, "t", range(1), partitions=1)
    settings = {
        "bootstrap.servers": f"127.0.0.1:{leader.port}",
        "fetch.wait.max.ms": 50_000,
        "session.timeout.ms": 20_000,
    }
    reader = consumer(cluster, "group", **settings)
    reader.subscribe(["t"])
    assert read(reader, 1) == [0]
    assert coordinator.stop() == 0
    (committed,) = reader.commit(asynchronous=False)
    assert (committed.offset, committed.error) == (1, None)
    reader.close()


def commit(reader: Consumer) -> list[TopicPartition] | None:
    from confluent_kafka import KafkaException

    try:
        committed: list[TopicPartition] = reader.commit(asynchronous=False)
    except KafkaException:
        return None  # the coordinator is not known yet
    return committed


def test_a_transaction_spans_brokers_and_survives_the_death_of_its_coordinator(
    cluster: Cluster,
) -> None:
    cluster.create("t")
    producer = Producer(
        {
            "bootstrap.servers": cluster.bootstrap,
            "transactional.id": "writer",
            "transaction.timeout.ms": 20_000,
        }
    )
    producer.init_transactions(30)
    for number in range(3):  # committed, aborted, committed
        producer.begin_transaction()
        for value in range(number * 30, number * 30 + 30):
            producer.produce("t", str(value).encode(), partition=value % 3)
        if number == 1:
            producer.flush(30)
            producer.abort_transaction(30)
        else:
            producer.commit_transaction(30)
    producer.begin_transaction()
    for value in range(90, 120):
        producer.produce("t", str(value).encode(), partition=value % 3)
    producer.flush(30)
    cluster.coordinator("writer", transactional=True).kill()
    producer.commit_transaction(30)
    reader = consumer(cluster, "readers", **{"isolation.level": "read_committed"})
    reader.assign([TopicPartition("t", index, 0) for index in range(3)])
    expected = [*range(30), *range(60, 120)]
    assert Counter(read(reader, len(expected))) == Counter(expected)
    # No further records arrive, and no partition has an open transaction.
    deadline = time.monotonic() + 1.0
    while time.monotonic() < deadline:
        assert not [m for m in reader.consume(10, 0.1) if m.error() is None]
    positions = reader.position([TopicPartition("t", index) for index in range(3)])
    for index, position in enumerate(positions):
        _, high = reader.get_watermark_offsets(TopicPartition("t", index), timeout=10)
        assert position.offset == high, f"partition {index}"
    reader.close()
