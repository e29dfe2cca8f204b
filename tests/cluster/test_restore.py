"""Operators' mistakes on real processes: old ZooKeeper data, no ZooKeeper data, an old disk."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions
from kazoo.client import KazooClient

from kavka.replication.znodes import PRODUCER_ID_BLOCK, decode_producer_id_block
from tests.cluster.kafka_cluster import SHORT_SESSIONS, Cluster, Member, running_cluster
from tests.support.broker_process import wait_for
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

QUICK_RETENTION = {"log.initial.task.delay.ms": "0", "log.retention.check.interval.ms": "200"}


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Cluster]:
    """Run a cluster on a ZooKeeper of its own, whose data the test may replace."""
    with (
        running_zookeeper(tmp_path / "zookeeper") as server,
        running_cluster(
            server, tmp_path, settings={**QUICK_RETENTION, **SHORT_SESSIONS}
        ) as cluster,
    ):
        yield cluster


@contextmanager
def znodes(cluster: Cluster) -> Iterator[KazooClient]:
    client = KazooClient(cluster.connect)
    client.start()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def kavka(*arguments: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-m", "kavka", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def with_settings(member: Member, *arguments: str) -> "subprocess.CompletedProcess[str]":
    path = member.data_dir.with_suffix(".properties")
    path.write_text("".join(f"{name}={value}\n" for name, value in member.settings.items()))
    return kavka(*arguments, "--config", str(path))


def refusal(member: Member) -> str:
    """Start a broker that must not start, and return its error message."""
    done = with_settings(member, "serve")
    assert done.returncode == 1, done.stderr
    return done.stderr.splitlines()[-1]


def recover(member: Member) -> str:
    done = with_settings(member, "cluster", "recover", "--brokers", "1,2,3")
    assert done.returncode == 0, done.stderr
    print(done.stdout)
    return done.stdout


def new_producer(cluster: Cluster) -> Producer:
    return Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})


def write(producer: Producer, topic: str, numbers: range, partition: int = 0) -> None:
    errors: list[KafkaError | None] = []
    for number in numbers:
        producer.produce(
            topic, b"%d" % number, partition=partition, on_delivery=lambda e, _: errors.append(e)
        )
    producer.flush(60)
    assert errors == [None] * len(numbers)


def new_consumer(cluster: Cluster) -> Consumer:
    settings = {"group.id": "readers", "enable.partition.eof": True, "enable.auto.commit": False}
    return Consumer({"bootstrap.servers": cluster.bootstrap, **settings})


def read(cluster: Cluster, topic: str, partition: int = 0) -> list[int]:
    consumer, values = new_consumer(cluster), []
    consumer.assign([TopicPartition(topic, partition, 0)])
    while (message := consumer.poll(60)).error() is None:
        values.append(int(message.value()))
    assert message.error().code() == KafkaError._PARTITION_EOF
    consumer.close()
    return values


def segments(cluster: Cluster) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in cluster.directory.glob("broker-*/*/*.log")}


def last_producer_id(cluster: Cluster) -> int:
    with znodes(cluster) as client:
        return decode_producer_id_block(client.get(PRODUCER_ID_BLOCK)[0])


def delete(cluster: Cluster, topic: str) -> None:
    admin = cluster.admin()
    admin.delete_topics([topic], operation_timeout=20)[topic].result(30)
    with znodes(cluster) as client:
        wait_for("the deletion", lambda: not client.exists(f"/brokers/topics/{topic}"))


def test_a_restored_zookeeper_is_refused_and_then_recovered(own: Cluster) -> None:
    own.create("orders", replica_assignment=[[3, 1, 2]])
    own.create("short", 1, retention_ms="1", segment_ms="1")
    own.create("again", 1)
    own.create("gone", 1)
    producer = new_producer(own)
    write(producer, "orders", range(10))
    write(producer, "again", range(1))  # an empty log has no topic id, and may pass for the new one
    backup = own.zookeeper.back_up()

    own[3].kill()
    own.wait_for_brokers({1, 2})
    write(producer, "orders", range(10, 100))
    alter = "configs --alter --topic short --add-config retention.ms=86400000 --bootstrap-server"
    assert kavka(*alter.split(), own[1].bootstrap).returncode == 0
    delete(own, "gone")
    delete(own, "again")
    own.create("again", replica_assignment=[[1, 2]])
    own.create("later", replica_assignment=[[1, 2]])
    admin = own.admin()
    admin.create_partitions([NewPartitions("later", 2, [[2, 1]])])["later"].result(30)
    later = new_producer(own)
    for topic, partition in (("short", 0), ("again", 0), ("later", 0), ("later", 1)):
        write(later, topic, range(20), partition)
    for number in (1, 2):
        own[number].stop()
    used = last_producer_id(own)
    stored = {path: data for path, data in segments(own).items() if "broker-3" not in str(path)}

    own.zookeeper.restart_with(backup)
    # Broker 3 has evidence of its own only if it saw a change between the backup and its end.
    for number, witnesses in ((1, [1]), (2, [2]), (3, [2, 3])):
        message = refusal(own[number])
        assert any(f"ZooKeeper is older than the logs of broker {n}" in message for n in witnesses)
        assert "kavka cluster recover" in message
    assert stored.items() <= segments(own).items()

    assert "remaining brokers: 2, 3" in recover(own[1])
    assert "kavka cluster recover" in refusal(own[1])
    recover(own[3])
    output = recover(own[2])
    assert "The backup had retention.ms=1." in output
    assert "users, ACLs" in output
    assert last_producer_id(own) > used
    own.start()
    for topic, size in (("orders", 3), ("short", 3), ("again", 2), ("later", 2)):
        own.wait_for_isr(topic, size)
    write(producer, "orders", range(100, 110))
    assert read(own, "orders") == list(range(110))
    for start in (20, 40, 60):
        write(new_producer(own), "later", range(start, start + 20))
    assert read(own, "later") == list(range(80))
    for topic, partition in (("short", 0), ("again", 0), ("later", 1)):
        assert read(own, topic, partition) == list(range(20))
    assert len(list(own[3].data_dir.glob("again-0.*-stray"))) == 1


@pytest.mark.parametrize("wiped", [True, False], ids=["wiped", "restored"])
def test_running_brokers_name_the_cause_and_keep_serving(own: Cluster, wiped: bool) -> None:
    backup = None if wiped else own.zookeeper.back_up()
    cause = "ZooKeeper holds no cluster" if wiped else "ZooKeeper is older than the logs"
    own.create("orders", 2)
    producer = new_producer(own)
    write(producer, "orders", range(10))
    consumer = new_consumer(own)
    consumer.commit(offsets=[TopicPartition("orders", 0, 7)], asynchronous=False)
    consumer.close()
    cluster_id = own.metadata().cluster_id

    own.zookeeper.restart_with(backup)
    for member in own.running:
        wait_for("the cause in the log", lambda member=member: cause in member.log())
    assert cause in kavka("doctor", "--bootstrap-server", own[2].bootstrap).stdout
    write(producer, "orders", range(10, 20))
    busy = with_settings(own[1], "cluster", "recover", "--brokers", "1,2,3")
    assert "is using the log directory" in busy.stderr
    for member in own.running:
        member.stop()
    assert cause in refusal(own[1])
    with znodes(own) as client:
        assert bool(client.exists("/cluster/id")) is not wiped

    for member in own.members.values():
        recover(member)
    password = own.directory / "password"
    password.write_text("Correct-horse-1\n")
    user = with_settings(own[1], "users", "set", "admin", "--password-file", str(password))
    assert user.returncode == 0, user.stderr
    own.start().wait_for_isr("orders", 3)
    assert own.metadata().cluster_id == cluster_id
    assert len(own.metadata().topics["orders"].partitions) == 2
    write(producer, "orders", range(20, 30))
    assert read(own, "orders") == list(range(30))
    consumer = new_consumer(own)
    assert consumer.committed([TopicPartition("orders", 0)], 60)[0].offset == 7
    consumer.close()


def test_running_brokers_use_zookeeper_again_when_its_current_data_returns(own: Cluster) -> None:
    old = own.zookeeper.back_up("old")
    own.create("orders", 1)
    write(new_producer(own), "orders", range(10))
    own.zookeeper.stop()
    current = own.zookeeper.back_up("current")
    # With later zxids than the brokers have seen, the old data accepts their sessions.
    for member in own.running:
        member.pause()
    own.zookeeper.restart_with(old)
    with znodes(own) as client:
        for write_done in [client.set_async("/consumers", b"") for _ in range(1000)]:
            write_done.get()
        wait_for("the old sessions' expiry", lambda: not client.get_children("/brokers/ids"))
    for member in own.running:
        member.resume()
    for member in own.running:
        wait_for("the cause", lambda member=member: "ZooKeeper is older" in member.log())
    with znodes(own) as client:
        assert client.get_children("/brokers/topics") == []
        wait_for("no broker registers", lambda: not client.get_children("/brokers/ids"))
    assert read(own, "orders") == list(range(10))

    own.zookeeper.restart_with(current)
    for member in own.running:
        wait_for("the return", lambda member=member: "its current data again" in member.log())
    own.wait_for_brokers({1, 2, 3})
    own.wait_for_isr("orders", 3)
    assert read(own, "orders") == list(range(10))


def test_a_broker_that_ran_against_the_old_zookeeper_rejoins(own: Cluster) -> None:
    own.create("orders", replica_assignment=[[1, 2, 3]])
    write(new_producer(own), "orders", range(10))
    for number in (3, 2, 1):
        own[number].stop()
    moved = own.zookeeper.back_up()
    own[3].start().stop()
    own.zookeeper.restart_with(moved)
    own[1].start()
    own[2].start()
    assert "kavka cluster rejoin" in refusal(own[3])
    own[2].stop()
    own[2].start()
    write(new_producer(own), "orders", range(10, 20))
    done = with_settings(own[3], "cluster", "rejoin")
    assert done.returncode == 0, done.stderr
    own[3].start()
    own.wait_for_isr("orders", 3)
    own[1].stop()
    own[2].stop()
    assert read(own, "orders") == list(range(20))


def test_recover_does_not_stop_a_running_cluster(cluster: Cluster) -> None:
    cluster[3].stop()
    done = with_settings(cluster[3], "cluster", "recover", "--brokers", "1,2,3")
    assert (done.returncode, "stop all brokers first" in done.stderr) == (1, True)
    cluster[3].start()
    cluster.wait_for_brokers({1, 2, 3})


def test_a_disk_from_a_snapshot_serves_topics_that_were_created_again(cluster: Cluster) -> None:
    producer, restored = new_producer(cluster), cluster[1]
    for topic in ("kept", "again", "gone"):
        cluster.create(topic, replica_assignment=[[1, 2, 3]])
        write(producer, topic, range(100, 110))
    restored.stop()
    image = shutil.copytree(restored.data_dir, cluster.directory / "snapshot")
    restored.start()
    delete(cluster, "again")
    delete(cluster, "gone")
    cluster.create("again", replica_assignment=[[1, 2, 3]])
    write(new_producer(cluster), "again", range(5))
    restored.stop()
    shutil.rmtree(restored.data_dir)
    shutil.move(image, restored.data_dir)

    restored.start()
    cluster.wait_for_isr("again", 3)
    cluster.create("gone", replica_assignment=[[1, 2, 3]])
    write(new_producer(cluster), "gone", range(5))
    for topic in ("again", "gone"):
        assert read(cluster, topic) == list(range(5))
        (stray,) = restored.data_dir.glob(f"{topic}-0.*-stray")
        assert "109" in kavka("dump-log", "--print-data-log", *map(str, stray.glob("*.log"))).stdout
    restored.stop()
    assert kavka("check", str(restored.data_dir)).returncode == 0
    restored.start()
    cluster.wait_for_isr("kept", 3)
