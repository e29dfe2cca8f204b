"""Two Kavka brokers and one Apache Kafka 2.3.0 broker form a cluster with either controller."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions
from kazoo.client import KazooClient

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.protocol.messages import k43_elect_leaders as k43
from kavka.protocol.messages.k00_produce import ProduceResponse
from tests import encryption
from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.cluster.verifiable_writer import Writer, log_bytes, verify_records
from tests.java import class_path
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.kafka_process import running_kafka
from tests.support.logs import batch
from tests.support.wire import WireClient, produce_request
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.java, needs_zookeeper]

TOPIC = "t"
GROUP = "g"
KAFKA_ID = 3  # the Kafka broker's id
OURS = {1, 2}


class Mixed:
    """The Kavka cluster plus the Kafka broker, which can be killed and restarted."""

    def __init__(self, ours: Cluster, directory: Path) -> None:
        self.ours = ours
        self.directory = directory
        self.port = free_port()
        self._running = contextlib.ExitStack()

    @property
    def bootstrap(self) -> str:
        return f"{self.ours.bootstrap},127.0.0.1:{self.port}"

    def start(self) -> None:
        """Start the Kafka broker and wait until all brokers see it."""
        settings = {
            "broker.id": str(KAFKA_ID),
            "listeners": f"PLAINTEXT://127.0.0.1:{self.port}",
            "zookeeper.connect": self.ours.connect,
            "zookeeper.session.timeout.ms": "4000",  # allows for JVM pauses
            "zookeeper.connection.timeout.ms": "30000",
            "offsets.topic.replication.factor": "3",
            "transaction.state.log.replication.factor": "3",
            "replica.fetch.wait.max.ms": "100",
            "auto.leader.rebalance.enable": "false",
        }
        self._running.enter_context(running_kafka("2.3", self.directory, settings))
        self.ours.wait_for_brokers({*OURS, KAFKA_ID}, 60)

    def kill(self) -> None:
        self._running.close()

    def controller(self) -> int:
        return self.ours.metadata().controller_id

    def elect(self) -> None:
        """Repeat preferred leader elections until the controller has elected all of them."""
        controller = self.controller()
        port = self.port if controller == KAFKA_ID else self.ours[controller].port
        indexes = sorted(self.ours.metadata().topics[TOPIC].partitions)
        request = k43.ElectLeadersRequest(
            topic_partitions=[k43.TopicPartitions(topic=TOPIC, partitions=indexes)],
            timeout_ms=10_000,
        )

        def are_preferred() -> bool:
            with WireClient(port) as client:
                client.call(request, k43.ElectLeadersResponse, 0)
            partitions = self.ours.metadata().topics[TOPIC].partitions.values()
            return all(each.leader == each.replicas[0] for each in partitions)

        wait_for("preferred leaders", are_preferred)

    def make_kafka_controller(self) -> None:
        """Force controller elections until the Kafka broker wins."""
        address, _, path = self.ours.connect.partition("/")
        zookeeper = KazooClient(address)
        zookeeper.start()
        try:
            while self.controller() != KAFKA_ID:
                before = zookeeper.get(f"/{path}/controller_epoch")[0]
                zookeeper.delete(f"/{path}/controller")
                wait_for(
                    "a new controller epoch",
                    lambda before=before: zookeeper.get(f"/{path}/controller_epoch")[0] != before,
                )
                elected = int(zookeeper.get(f"/{path}/controller")[0].split(b'"brokerid":')[1][:1])
                wait_for("the controller", lambda elected=elected: self.controller() == elected)
        finally:
            zookeeper.stop()
            zookeeper.close()

    def commit(self, offset: int) -> None:
        """Commit ``offset`` for each partition, waiting for the coordinator if necessary."""

        def is_committed() -> bool:
            try:
                self.consumer(GROUP).commit(offsets=_partitions_at(offset), asynchronous=False)
            except KafkaException as error:
                assert error.args[0].code() == KafkaError.NOT_COORDINATOR
                return False
            return True

        wait_for("the commit", is_committed)

    def committed(self) -> list[int]:
        """Return the committed offsets, or [] while the coordinator is unavailable."""
        try:
            return [
                each.offset
                for each in self.consumer(GROUP).committed(_partitions_at(0), timeout=10)
            ]
        except KafkaException:
            return []

    def consumer(self, group: str) -> Consumer:
        return Consumer(
            {
                "bootstrap.servers": self.bootstrap,
                "group.id": group,
                "isolation.level": "read_committed",
                "enable.auto.commit": False,
            }
        )


def _partitions_at(offset: int) -> list[TopicPartition]:
    return [TopicPartition(TOPIC, index, offset) for index in range(3)]


@pytest.fixture
def mixed(zookeeper: ZooKeeper, tmp_path: Path) -> Iterator[Mixed]:
    class_path("2.3")  # skips the test early if Kafka 2.3 is unavailable
    # As in a Kafka upgrade, limit the inter-broker protocol to the oldest broker's version.
    settings = {
        "inter.broker.protocol.version": "2.3",
        "log.encryption.key.location": encryption.ONE,
    }
    ours = Cluster(zookeeper, tmp_path, 2, settings)
    cluster = Mixed(ours, tmp_path / "kafka")
    try:
        ours.start()
        cluster.start()
        yield cluster
    finally:
        print(ours.logs())
        cluster.kill()
        ours.stop()


def ids_by_coordinator(mixed: Mixed) -> dict[int, str]:
    """Return a transactional id for each broker, which coordinates it."""
    by_coordinator: dict[int, str] = {}
    number = 0
    with WireClient(mixed.ours[1].port) as client:
        while len(by_coordinator) < 3:
            number += 1
            name = f"transaction-{number}"
            request = k10.FindCoordinatorRequest(key=name, key_type=1)
            response = client.call(request, k10.FindCoordinatorResponse, 1)
            if response.node_id >= 0:
                by_coordinator.setdefault(response.node_id, name)
    return by_coordinator


def transact(mixed: Mixed, topic: str) -> int:
    """Run transactions through each broker's coordinator to leaders on every broker.

    Return the number of committed records.
    """
    committed = 0
    for name in ids_by_coordinator(mixed).values():
        producer = Producer({"bootstrap.servers": mixed.bootstrap, "transactional.id": name})
        producer.init_transactions(30)
        for kept in (True, False):
            producer.begin_transaction()
            for index in range(3):
                producer.produce(topic, b"kept" if kept else b"given up", partition=index)
            if kept:
                producer.commit_transaction(30)
                committed += 3
            else:
                producer.abort_transaction(30)
    return committed


def delete_records(ours: Cluster, index: int, offset: int) -> int:
    """Delete a partition's records before ``offset``, and return the low watermark.

    Kafka has a race: if followers report the deletion just as it starts to wait for them, the
    request times out. A retry then succeeds.
    """
    directory = TopicPartition("transactions", index, offset)
    admin = ours.admin()
    tries = 3 if index == 2 else 1  # the Kafka broker leads partition 2
    while True:
        tries -= 1
        deleted = admin.delete_records([directory], operation_timeout=10)[directory]
        try:
            low_watermark: int = deleted.result(30).low_watermark
        except KafkaException as error:
            if error.args[0].code() != KafkaError.REQUEST_TIMED_OUT or not tries:
                raise
        else:
            return low_watermark


@pytest.mark.long
def test_a_mixed_cluster_with_kafka_works_under_either_controller(mixed: Mixed) -> None:
    ours = mixed.ours
    assignment = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
    ours.create(TOPIC, replica_assignment=assignment, min_insync_replicas="2")
    ours.create("transactions", replica_assignment=assignment)
    writer = Writer(ours, TOPIC).start()
    mixed.commit(7)

    # With a Kavka controller: both kinds of leader serve exactly the committed records.
    assert mixed.controller() in OURS
    with pytest.raises(KafkaException, match=r"log\.encryption\.key\.location at broker 3"):
        ours.create("secret", encryption_enable="true")  # the Kafka broker cannot encrypt
    committed = transact(mixed, "transactions")
    reader = mixed.consumer("reader")
    reader.assign([TopicPartition("transactions", index, 0) for index in range(3)])
    seen: list[bytes | None] = []

    def all_of_it() -> bool:
        seen.extend(each.value() for each in reader.consume(100, 0.2) if each.error() is None)
        return len(seen) >= committed

    wait_for("what is committed", all_of_it)
    assert seen == [b"kept"] * committed
    reader.close()
    assert [delete_records(ours, index, 1) for index in range(3)] == [1, 1, 1]

    # With the Kafka controller: failover, preferred leader election and a new partition.
    mixed.make_kafka_controller()
    ours[1].kill()
    writer.progress()
    ours[1].start()
    ours.wait_for_isr(TOPIC, 3)
    mixed.elect()
    writer.progress()
    admin = ours.admin()  # a new client, which knows the current controller
    admin.create_partitions([NewPartitions(TOPIC, 4)], operation_timeout=20)[TOPIC].result(30)

    # Kill the Kafka broker. The new Kavka controller knows the topics and the group's offsets.
    mixed.kill()
    writer.progress()
    wait_for("a controller of ours", lambda: mixed.controller() in OURS)
    assert wait_for("offsets", mixed.committed) == [7, 7, 7]
    mixed.start()
    ours.wait_for_isr(TOPIC, 3)
    mixed.elect()
    writer.progress()
    assert wait_for("offsets", mixed.committed) == [7, 7, 7]
    writer.stop()
    verify_records(writer)
    for index in range(3):
        name = f"{TOPIC}-{index}"
        directories = [*(ours[broker].data_dir for broker in OURS), mixed.directory / "data"]

        def equal(name: str = name, directories: list[Path] = directories) -> bool:
            copies = {log_bytes(directory / name) for directory in directories}
            return len(copies) == 1 and bool(copies.pop())

        wait_for(f"three equal copies of {name}", equal)


@pytest.mark.long
def test_a_partition_that_kafkas_coordinator_cannot_add_gets_no_transaction(mixed: Mixed) -> None:
    """With transaction version 2, nobody would end it. Older producers have added it themselves."""
    mixed.ours.create(TOPIC, replica_assignment=[[1]])
    _, records = batch("a", producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
    request = produce_request(TOPIC, bytes(records))
    request.transactional_id = ids_by_coordinator(mixed)[KAFKA_ID]
    with WireClient(mixed.ours[1].port, timeout=60) as client:
        for version, expected in ((12, ErrorCode.NOT_ENOUGH_REPLICAS), (11, ErrorCode.NONE)):
            (topic,) = client.call(request, ProduceResponse, version).responses
            assert topic.partition_responses[0].error_code == expected


@pytest.mark.long
def test_the_console_says_that_it_cannot_ask_kafka(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    class_path("2.3")
    settings = {"inter.broker.protocol.version": "2.3", "management.listener": "127.0.0.1:0"}
    with running_cluster(zookeeper, tmp_path, 2, settings) as ours:
        cluster = Mixed(ours, tmp_path / "kafka")
        try:
            cluster.start()
            page = Browser(ours[1].console).get("/consumers").text
        finally:
            cluster.kill()
    assert "if it runs Apache Kafka" in page and "security.protocol" not in page


@pytest.mark.long
@pytest.mark.parametrize("version", ["0.9.0", "0.10.2"])
def test_followers_copy_and_serve_kafkas_old_message_formats(mixed: Mixed, version: str) -> None:
    ours = mixed.ours
    ours.create(TOPIC, replica_assignment=[[KAFKA_ID, 1, 2]], message_format_version=version)
    sent = []
    for codec in ("none", "gzip", "snappy", "lz4", "none"):
        producer = Producer({"bootstrap.servers": mixed.bootstrap, "compression.type": codec})
        for count in (1, 20_000):
            for _ in range(count):
                sent.append(b"%d" % len(sent))
                producer.produce(TOPIC, sent[-1], partition=0)
            assert producer.flush(60) == 0
    assert ours.isr(TOPIC) == {*OURS, KAFKA_ID}
    assert log_bytes(ours[1].data_dir / f"{TOPIC}-0")[16] < 2
    mixed.kill()
    ours[1].kill()
    ours[1].start()
    ours.wait_for_brokers(OURS, 60)
    received = []
    with contextlib.closing(mixed.consumer(GROUP)) as consumer:
        consumer.assign([TopicPartition(TOPIC, 0, 0)])

        def has_all() -> bool:
            received.extend(each.value() for each in consumer.consume(50_000, 0.5))
            return len(received) >= len(sent)

        wait_for("all records", has_all, 60)
    assert received == sent
    assert "damage" not in ours[1].log()


@pytest.mark.long
def test_kafka_ignores_the_leader_epochs_of_a_compacted_log(mixed: Mixed) -> None:
    ours = mixed.ours
    ours.create(TOPIC, 1, replica_assignment=[[1, 2, KAFKA_ID]], cleanup_policy="compact")
    producer = Producer({"bootstrap.servers": ours.bootstrap})
    mixed.kill()
    for member in (ours[1], ours[2]):  # each stop begins a leader epoch
        ours.wait_for_isr(TOPIC, 2, 60)
        member.stop()
        producer.produce(TOPIC, b"value", b"%d" % member.broker_id)
        assert producer.flush(60) == 0
        member.start()
    mixed.start()
    ours.wait_for_isr(TOPIC, 3, 60)
    ours[1].stop()
    segment = f"{TOPIC}-0/{0:020}.log"
    copied = (mixed.directory / "data" / segment).read_bytes()
    assert copied.count(b"value") >= 2
    assert copied == (ours[1].data_dir / segment).read_bytes()


@pytest.mark.long
def test_followers_find_the_log_start_of_a_kafka_leader(mixed: Mixed) -> None:
    ours = mixed.ours
    ours.create("transactions", replica_assignment=[[KAFKA_ID, 1, 2]] * 3)
    producer = Producer({"bootstrap.servers": mixed.bootstrap})

    def isr() -> set[int]:
        return set(ours.metadata().topics["transactions"].partitions[2].isrs)

    for is_behind in (True, False):  # the second time, its log is merely empty
        ours[2].stop()
        wait_for("a smaller ISR", lambda: 2 not in isr())
        if is_behind:
            producer.produce("transactions", b"deleted", partition=2)
            assert producer.flush(30) == 0
            assert delete_records(ours, 2, 1) == 1
        ours[2].start()
        wait_for("a full ISR", lambda: 2 in isr())


@pytest.mark.long
def test_a_kafka_leader_admits_a_follower_with_a_new_disk(mixed: Mixed) -> None:
    ours = mixed.ours
    ours.create(TOPIC, replica_assignment=[[KAFKA_ID, 1, 2]] * 3, min_insync_replicas="2")
    writer = Writer(ours, TOPIC).start()
    ours[2].kill()
    ours.wait_for_isr(TOPIC, 2)
    shutil.rmtree(ours[2].data_dir)
    ours[2].start()
    ours.wait_for_isr(TOPIC, 3)
    writer.stop()
    verify_records(writer)
    assert ours.metadata().topics[TOPIC].partitions[0].leader == KAFKA_ID
