"""Three brokers with default settings repair damaged files under load from Java and librdkafka."""

import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

from kavka.broker.coordination.ownership import partition_for
from kavka.protocol.topics import GROUP_METADATA_TOPIC
from tests import encryption, java
from tests.cluster.kafka_cluster import SETTINGS, Cluster
from tests.drills.load import LIBRARIES, TOPICS, Clients
from tests.support.broker_process import wait_for
from tests.support.cli import kavka, run
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.java, needs_zookeeper]

VALUES = [f"{number:01000}" for number in range(3000)]
CASES = {  # the brokers with damage, of which 1 leads, and the topic's settings
    "leader": ((1,), {}),
    "follower": ((2,), {}),
    "all": ((1, 2, 3), {}),
    "compacted": ((1,), {"cleanup_policy": "compact"}),
    "encrypted": ((1,), {"encryption_enable": "true"}),
}
GROUP = "resting"


@pytest.fixture
def cluster(zookeeper, tmp_path):
    cluster = Cluster(zookeeper, tmp_path, settings={"log.encryption.key.location": encryption.ONE})
    for member in cluster.members.values():
        for name in SETTINGS:
            del member.settings[name]
    try:
        yield cluster.start()
    finally:
        cluster.stop()
        print(cluster.logs(), file=sys.stderr)


def flip(member, partition: str, position: int) -> None:
    with Path(member.data_dir, partition, f"{0:020}.log").open("r+b") as file:
        byte = file.read(position + 1)[position]
        file.seek(position)
        file.write(bytes([byte ^ 1]))


def fill(cluster, topic, **config):
    cluster.create(topic, replica_assignment=[[1, 2, 3]], **config)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for value in VALUES:
        producer.produce(topic, value, value[-4:])
    assert producer.flush(120) == 0


def consumer(cluster):
    settings = {"group.id": GROUP, "enable.auto.commit": False, "check.crcs": True}
    return closing(Consumer({"bootstrap.servers": cluster.bootstrap, **settings}))


def read_with_librdkafka(cluster, topic):
    with consumer(cluster) as reader:
        reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        for _ in VALUES:
            message = reader.poll(120)
            assert message is not None and message.error() is None
            yield message.value().decode()


def read_with_java(cluster, topic):
    options = (
        f"--bootstrap-server {cluster.bootstrap} --topic {topic} --partition 0 --offset earliest "
        f"--max-messages {len(VALUES)} --timeout-ms 120000"
    )
    main = "org.apache.kafka.tools.consumer.ConsoleConsumer"
    command = java.command(java.RELEASES[0], main, *options.split())
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        yield from (line.strip() for line in process.stdout if line.startswith("0"))


def assert_read_once(read, cluster, topic):
    values, times = zip(*((each, time.monotonic()) for each in read(cluster, topic)), strict=True)
    assert list(values) == VALUES
    pause = max(map(float.__sub__, times[1:], times, strict=False))
    print(f"{read.__name__} paused for {pause:.2f} s in {topic}")


def configure(cluster, setting):
    options = f"--alter --entity-type brokers --entity-default --add-config {setting}"
    assert kavka(cluster, "configs", *options.split()).returncode == 0


def wait_for_repairs(member, partition, count=1):
    line = f"Repaired a damaged replica partition={partition}\n"
    wait_for(f"{member.broker_id}: {line}", lambda: member.log().count(line) >= count, 60)


def damage_topics(cluster):
    for count, read in enumerate((read_with_librdkafka, read_with_java), 1):
        for topic, (damaged, _) in CASES.items():
            for number in damaged:
                flip(cluster[number], f"{topic}-0", (1_500_000, 500, 2_900_000)[number - 1])
            assert_read_once(read, cluster, topic)
        configure(cluster, "log.scrub.interval.ms=5000")  # no client reads from a follower
        for topic, (damaged, _) in CASES.items():
            for number in damaged:
                wait_for_repairs(cluster[number], f"{topic}-0", count)
        configure(cluster, "log.scrub.interval.ms=-1")


def damage_offsets(cluster):
    partition = f"{GROUP_METADATA_TOPIC}-{partition_for(GROUP, 50)}"
    coordinator = cluster.coordinator(GROUP)
    for member in cluster.running:
        if member is not coordinator:
            flip(member, partition, 70)
    coordinator.stop()
    coordinator.start()  # it has the only intact copy

    def committed():
        with consumer(cluster) as reader, suppress(KafkaException):
            return reader.committed([TopicPartition("leader", 0)], 30)

    assert wait_for("the coordinator", committed)[0].offset == 20
    configure(cluster, "log.scrub.interval.ms=5000")
    for member in cluster.running:
        wait_for_repairs(member, partition, int(member is not coordinator))


def kill_during_repair(cluster):
    """Damage that log recovery finds is repaired by a rebuild, which a low rate prolongs."""
    configure(cluster, "replica.repair.bytes.per.second=200000")
    member = cluster[1]
    member.kill()
    for topic in CASES:
        flip(member, f"{topic}-0", 1_500_000)
        (member.data_dir / f"{topic}-0" / f"{0:020}.index").unlink(missing_ok=True)
    member.start()
    wait_for("a rebuild", lambda: any(member.data_dir.glob("*-future/*.log")))
    member.kill()
    member.start()
    configure(cluster, "replica.repair.bytes.per.second=52428800")
    wait_for("the repairs", lambda: not any(member.data_dir.glob("*-0/damaged-offsets")))
    for topic in CASES:
        cluster.wait_for_isr(topic, 3)
        kavka(cluster, "elect", "--election-type=preferred", f"--topic={topic}", "--partition=0")
        wait_for("its leadership", lambda topic=topic: cluster.leader(topic) is member)
        assert_read_once(read_with_librdkafka, cluster, topic)


def test_clients_read_every_record_once_and_all_disks_end_intact(cluster, tmp_path):
    for topic in TOPICS:
        cluster.create(topic)
    for topic, (_, config) in CASES.items():
        fill(cluster, topic, **config)
    cluster.coordinator(GROUP)
    with consumer(cluster) as reader:
        for offset in range(1, 21):
            reader.commit(offsets=[TopicPartition("leader", 0, offset)], asynchronous=False)
    with ExitStack() as stack:
        loads = [Clients(tmp_path / library, library) for library in LIBRARIES]
        for load in loads:
            load.start(cluster.bootstrap, load.library, load.library)
            stack.callback(load.kill)
        wait_for("the load", lambda: all(each.served_since(0) for each in loads), 60)
        for topic in TOPICS:
            flip(cluster.leader(topic), f"{topic}-0", 34)
        damage_topics(cluster)
        assert "Gave up the leadership" not in cluster.logs()
        damage_offsets(cluster)
        kill_during_repair(cluster)
        for load in loads:
            load.finish()
            assert load.verify(cluster.bootstrap)
    for member in cluster.running:
        assert member.stop() == 0
        checked = run("check", "--encryption-keys", encryption.ONE, str(member.data_dir))
        assert checked.returncode == 0, checked.stdout + checked.stderr
