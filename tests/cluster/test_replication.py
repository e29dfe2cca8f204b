"""Records are replicated to all replicas and survive the loss of any one broker."""

import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k21_delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kavka.replication.partitions.partition import DEBUGGING_REPLICA_ID
from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster, Member, running_cluster
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def producer_of(cluster: Cluster, **settings: object) -> Producer:
    return Producer(
        {
            "bootstrap.servers": cluster.bootstrap,
            "acks": "all",
            "enable.idempotence": True,
            "linger.ms": 2,
            "message.timeout.ms": 60_000,
            **{name.replace("_", "."): value for name, value in settings.items()},
        }
    )


def read(cluster: Cluster, topic: str, count: int, partition: int = 0) -> list[bytes]:
    consumer = Consumer(
        {
            "bootstrap.servers": cluster.bootstrap,
            "group.id": "readers",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    consumer.assign([TopicPartition(topic, partition, 0)])
    seen: list[bytes] = []

    def more() -> bool:
        seen.extend(m.value() or b"" for m in consumer.consume(1000, 0.2) if m.error() is None)
        return len(seen) >= count

    wait_for(f"{count} records of {topic}", more)
    consumer.close()
    return seen


def log_bytes(member: Member, topic: str, partition: int = 0) -> bytes:
    """Return the content of a replica's segments, without their preallocated space."""
    directory: Path = member.data_dir / f"{topic}-{partition}"
    return b"".join(path.read_bytes().rstrip(b"\0") for path in sorted(directory.glob("*.log")))


def test_killing_the_leader_loses_no_acknowledged_record(cluster: Cluster) -> None:
    cluster.create("survivor", partitions=1, replicas=3, min_insync_replicas="2")
    acknowledged: list[int] = []

    def on_delivery(number: int) -> object:
        def callback(error: KafkaError | None, _: object) -> None:
            assert error is None, error
            acknowledged.append(number)

        return callback

    producer = producer_of(cluster)
    victim = cluster.leader("survivor")
    for number in range(6000):
        if number == 2000:
            victim.kill()
        producer.produce(
            "survivor", f"{number}".encode(), partition=0, on_delivery=on_delivery(number)
        )
        producer.poll(0)
        if number % 100 == 0:
            time.sleep(0.01)
    assert producer.flush(60) == 0
    assert len(acknowledged) == 6000
    assert read(cluster, "survivor", 6000) == [f"{number}".encode() for number in range(6000)]
    victim.start()
    cluster.wait_for_isr("survivor", 3)
    wait_for(
        "three equal copies",
        lambda: len({log_bytes(member, "survivor") for member in cluster.running}) == 1,
    )
    assert len(log_bytes(victim, "survivor")) > 6000


def delete_before(client: WireClient, topic: str, offset: int, timeout_ms: int) -> tuple[int, int]:
    """Send DeleteRecords for partition 0, and return the error code and the low watermark."""
    partition = DeleteRecordsPartition(partition_index=0, offset=offset)
    request = DeleteRecordsRequest(
        topics=[DeleteRecordsTopic(name=topic, partitions=[partition])], timeout_ms=timeout_ms
    )
    response = client.call(request, DeleteRecordsResponse, 1).topics[0].partitions[0]
    return response.error_code, response.low_watermark


def first_offset(member: Member, topic: str) -> int:
    """Return the log start offset of partition 0 on a broker, whether leader or follower."""
    partition = ListOffsetsPartition(partition_index=0, timestamp=-2)
    request = ListOffsetsRequest(
        replica_id=DEBUGGING_REPLICA_ID,
        topics=[ListOffsetsTopic(name=topic, partitions=[partition])],
    )
    with WireClient(member.port) as client:
        return client.call(request, ListOffsetsResponse, 2).topics[0].partitions[0].offset


def test_delete_records_completes_once_all_live_replicas_have_deleted(cluster: Cluster) -> None:
    cluster.create("short", partitions=1, replicas=3)
    producer = producer_of(cluster)
    for number in range(20):
        producer.produce("short", f"{number}".encode(), partition=0)
    assert producer.flush(30) == 0
    leader = cluster.leader("short")
    with WireClient(leader.port, timeout=60) as client:
        assert delete_before(client, "short", 12, 20_000) == (0, 12)
        assert [first_offset(member, "short") for member in cluster.running] == [12, 12, 12]
        # The leader waits for an unresponsive follower until that follower is evicted.
        sleeper = next(
            member
            for member in cluster.running
            if member is not leader and member is not cluster.controller()
        )
        sleeper.pause()
        assert delete_before(client, "short", 15, 100) == (ErrorCode.REQUEST_TIMED_OUT, 12)
        assert delete_before(client, "short", -1, 50_000) == (0, 20)
        assert sleeper.broker_id not in cluster.metadata(leader).brokers
        sleeper.resume()
        wait_for("the resumed follower to delete", lambda: first_offset(sleeper, "short") == 20)


@pytest.mark.long
def test_delete_records_for_many_partitions_completes_at_once(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    """The handler yields between partitions, so followers report before the request is parked."""
    count = 150
    with running_cluster(zookeeper, tmp_path, settings=LASTING_SESSIONS) as cluster:
        cluster.create("wide", partitions=count, replicas=3)
        producer = producer_of(cluster)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        for end in (1, 2):
            for partition in range(count):
                producer.produce("wide", b"x", partition=partition)
            assert producer.flush(60) == 0
            wanted = [TopicPartition("wide", partition, end) for partition in range(count)]
            results = admin.delete_records(wanted, operation_timeout=20, request_timeout=30)
            assert {each.result().low_watermark for each in results.values()} == {end}

        def segments() -> set[str]:
            return {each.name for m in cluster.running for each in m.data_dir.glob("wide-*/*.log")}

        wait_for("every replica to free its segments", lambda: segments() == {f"{end:020}.log"})
