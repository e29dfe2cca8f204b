"""Migrations from Apache Kafka into three brokers under load and failures, and cluster backups."""

import signal
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.client.copy import copier
from tests import java
from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.copying.helpers import (
    CODECS,
    await_end,
    bounds,
    commit,
    committed,
    consumer,
    copy,
    copying,
    create,
    drain,
    must,
    producer,
    read,
    refusal,
    send,
)
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.cli import HasAddress, kavka
from tests.support.kafka_node import KafkaNode
from tests.support.kafka_process import running_kafka
from tests.support.tls_broker import generate, values
from tests.support.zookeeper import ZooKeeper, needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

WORDS, COUNTS = "streams-plaintext-input", "streams-wordcount-output"


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeper]:
    with running_zookeeper(tmp_path_factory.mktemp("zookeeper")) as server:
        yield server


@pytest.fixture
def cluster(zookeeper: ZooKeeper, tmp_path: Path) -> Iterator[Cluster]:
    settings = {
        "authorizer.class.name": secured.AUTHORIZER,
        "super.users": "User:ANONYMOUS",
        "zookeeper.session.timeout.ms": "6000",
    }
    with running_cluster(zookeeper, tmp_path, settings=settings) as running:
        yield running


class Kafka(ExitStack):
    """An Apache Kafka broker with a plaintext listener for the test, and SASL_SSL for the copy."""

    def __init__(self, release: str, zookeeper: ZooKeeper, directory: Path) -> None:
        super().__init__()
        self._release, self._directory = release, directory
        self.bootstrap, secure, controller = (f"127.0.0.1:{free_port()}" for _ in range(3))
        self.secure = SimpleNamespace(bootstrap=secure)
        generate(directory)
        self.client_file = secured.client_file("ann", directory / "copy.properties")
        self.client_file.write_text(
            self.client_file.read_text().replace("SASL_PLAINTEXT", "SASL_SSL")
            + f"\nssl.truststore.type=PEM\nssl.truststore.location={directory}/ca.crt\n"
        )
        listeners = f"PLAINTEXT://{self.bootstrap},SASL_SSL://{secure}"
        self._settings = values(directory / "server.tls.properties") | {
            "listeners": listeners,
            "advertised.listeners": listeners,
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": secured.jaas(["ann"]),
            "super.users": "User:ANONYMOUS",
            "log.cleaner.backoff.ms": "200",
            "log.cleaner.dedupe.buffer.size": "2000000",
            "offsets.topic.num.partitions": "3",
            "transaction.state.log.num.partitions": "3",
        }
        if release == "4.3":
            self._settings |= {
                "listeners": f"{listeners},CONTROLLER://{controller}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,"
                "CONTROLLER:PLAINTEXT",
                "controller.quorum.voters": f"1@{controller}",
                "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            }
            self._node = KafkaNode(directory, self._settings)
            self._node.port = int(self.bootstrap.rpartition(":")[2])
        else:
            self._settings |= {
                "zookeeper.connect": zookeeper.chroot(),
                "authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer",
            }

    def restart(self) -> None:
        self.close()
        if self._release == "4.3":
            self.callback(self._node.stop)
            self._node.start()
        else:
            kafka = self.enter_context(
                running_kafka(self._release, self._directory, self._settings)
            )
            self.callback(kafka.stop)
            kafka.wait_for("Kafka", lambda: kavka(self, "topics --list").returncode == 0)


@contextmanager
def load(broker: HasAddress, topic: str) -> Iterator[None]:
    """Keep producing to a topic during the block."""
    stopped, client = threading.Event(), producer(broker, enable_idempotence=True)

    def produce() -> None:
        while not stopped.wait(0.05):
            send(client, topic, range(100))

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(produce)
        try:
            yield
        finally:
            stopped.set()
        running.result()


def java_group_reads(broker: HasAddress, topic: str, count: int) -> list[bytes]:
    arguments = f"--topic {topic} --group java --from-beginning --max-messages {count} "
    arguments += f"--isolation-level read_committed --bootstrap-server {broker.bootstrap}"
    tool = "org.apache.kafka.tools.consumer.ConsoleConsumer"
    return java.run_tool("4.3", tool, *arguments.split(), alone=True).stdout.encode().split()


def count_words(broker: HasAddress, directory: Path, guarantee: str, total: int) -> None:
    """Run WordCount without local state for 20 more words, and check all counts."""
    send(producer(broker), WORDS, range(20), value="jackdaw")
    file = directory / "streams.properties"
    file.write_text(
        f"bootstrap.servers={broker.bootstrap}\nstate.dir={directory}/state-{total}\n"
        f"processing.guarantee={guarantee}\ncommit.interval.ms=100\nreplication.factor=1\n"
    )
    demo = "org.apache.kafka.streams.examples.wordcount.WordCountDemo"
    with subprocess.Popen(java.command("streams-4.3", demo, str(file))) as process:
        try:
            await_end(broker, COUNTS, total)
            wait_for("the counts", lambda: len(read(broker, COUNTS)) >= total)
        finally:
            process.terminate()
    assert [int.from_bytes(each[3]) for each in read(broker, COUNTS)] == [*range(1, total + 1)]


@pytest.mark.java
@pytest.mark.parametrize(
    ("release", "guarantee"), [("4.3", "exactly_once_v2"), ("2.3", "at_least_once")]
)
def test_applications_continue_after_a_migration(
    release: str, guarantee: str, cluster: Cluster, zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    with Kafka(release, zookeeper, tmp_path / "kafka") as old:
        old.restart()
        for name in ("orders", WORDS, COUNTS):
            create(old, name)
        create(old, "busy", "message.timestamp.type=LogAppendTime", partitions=3)
        create(old, "table", "cleanup.policy=compact", "segment.ms=100")
        allow = "acls --add --allow-principal User:ann --operation"
        must(old, f"{allow} Read --operation DescribeConfigs --topic *")
        must(old, f"{allow} Describe --group *")
        must(old, f"{allow} Describe --operation DescribeConfigs --cluster")
        for number, codec in enumerate(CODECS):
            if number in (1, 3):
                old.restart()
            writer = producer(old, compression_type=codec, enable_idempotence=True)
            for name in ("orders", "table", "busy"):
                send(writer, name, range(number * 100, number * 100 + 100))
        must(old, "records delete --topic orders --before-offset 130 --execute")
        wait_for("compaction", lambda: len(read(old, "table")) < 500)
        count_words(old, tmp_path, guarantee, 20)
        seen_by_java = java_group_reads(old, "orders", 60)
        writer = producer(old, transactional_id="w", transaction_timeout_ms=900_000)
        writer.init_transactions(60)
        for end in (writer.commit_transaction, writer.abort_transaction, lambda: None):
            writer.begin_transaction()
            send(writer, "orders", range(10))
            end()
        with consumer(old, "librdkafka") as client:
            client.subscribe(["orders"])
            seen = drain(client)
            client.commit(asynchronous=False)

        arguments = old.secure, cluster, "--from-config", str(old.client_file)
        with ExitStack() as stack:
            with load(old, "busy"):
                with copying(*arguments, "--follow"):
                    await_end(cluster, "busy", 1000)
                process = stack.enter_context(copying(*arguments, "--follow"))
                await_end(cluster, "busy", bounds(old, "busy")[1] + 500)
                assert bounds(cluster, "orders") == (130, 522)
                leader = cluster.leader("busy")
                leader.kill()
                writer.commit_transaction()
                leader.start()
                await_end(cluster, "busy", bounds(old, "busy")[1] + 500)
            process.send_signal(signal.SIGTERM)
            assert process.wait(300) == 0
        copy(*arguments, "--verify")
        for place in (("orders", 0), ("busy", 0), ("busy", 1), ("busy", 2)):
            assert read(cluster, *place) == read(old, *place)
            assert bounds(cluster, *place) == bounds(old, *place)
        assert {r[2]: r for r in read(cluster, "table")} == {r[2]: r for r in read(old, "table")}
        assert must(cluster, "acls --list") == must(old, "acls --list")
        assert "must be Kavka" in refusal(cluster, old)

    for _ in range(8):  # these get producer ids that the source has used too
        send(producer(cluster, enable_idempotence=True), "orders", range(100))
    writer = producer(cluster, transactional_id="w")
    writer.init_transactions(60)
    writer.begin_transaction()
    send(writer, "orders", range(10))
    writer.commit_transaction()
    await_end(cluster, "orders", 533 + 811)
    orders = read(cluster, "orders")
    assert len(orders) == 390 + 810
    with consumer(cluster, "librdkafka") as client:
        client.subscribe(["orders"])
        assert seen + drain(client) == orders
    seen_by_java += java_group_reads(cluster, "orders", len(orders) - 60)
    assert seen_by_java == [each[3] for each in orders]
    count_words(cluster, tmp_path, guarantee, 40)


@pytest.mark.java
@pytest.mark.parametrize("release", ["4.3", "2.3"])
def test_a_backup_of_kafka_needs_to_see_all_that_it_should_hold(
    release: str, zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    with Kafka(release, zookeeper, tmp_path / "kafka") as old:
        old.restart()
        wait_for("a controller", lambda: kavka(old, "topics --create --topic t").returncode == 0)
        create(old, "orders")
        send(producer(old), "orders", range(20))
        commit(old, "billing", "orders", 5)
        arguments = old.secure, tmp_path / "backup", "--from-config", str(old.client_file)
        allow = "acls --add --allow-principal User:ann --operation DescribeConfigs --operation"
        must(old, f"{allow} Read --topic orders")
        wait_for("the ACL", lambda: "User:ann" in must(old, "acls --list"))
        message = refusal(*arguments)
        assert all(each in message for each in ("see all topics", "see all groups", "--no-acls"))
        copy(*arguments, "--topic", "orders")
        must(old, f"{allow} Read --topic *")
        must(old, "acls --add --allow-principal User:ann --operation Describe --group *")
        must(old, f"{allow} Describe --cluster")
        wait_for("the ACLs", lambda: "kafka-cluster" in must(old, "acls --list"))
        assert copy(*arguments)["groups"] == ["billing"]
        assert "permission-check" not in must(old, "topics --list")

        must(old, "configs --alter --broker-defaults --add-config log.retention.ms=7200000")
        wait_for("the setting", lambda: copy(*arguments)["stored"] == {"broker settings": 1})


@pytest.mark.java
def test_old_message_formats_are_copied_from_kafka_1_1(
    cluster: Cluster, zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    with Kafka("1.1", zookeeper, tmp_path / "kafka") as old:
        old.restart()
        formats = ("0.9.0", "0.10.2", "1.1")
        wait_for("a controller", lambda: kavka(old, "topics --create --topic t").returncode == 0)
        for name in formats:
            create(old, name, f"message.format.version={name}")
        for codec in reversed(CODECS[:4]):
            for name in formats:
                send(producer(old, compression_type=codec), name, range(20), headers=None)
                must(old, f"records delete --topic {name} --before-offset 5 --execute")
            copy(old, cluster)
        commit(old, "billing", "1.1", 60)
        copy(old, cluster)
        copy(old, cluster, "--verify")
        assert committed(cluster, "billing", "1.1") == (60, "note")
        for name in formats[1:]:
            assert read(cluster, name) == read(old, name)
        ours, theirs = ([(r[0], *r[2:]) for r in read(each, "0.9.0")] for each in (cluster, old))
        assert ours == theirs  # format 0 has no timestamps


def test_kills_in_the_middle_of_a_partition_lose_and_repeat_nothing(
    old: BrokerProcess, cluster: Cluster
) -> None:
    create(old, "bulk")
    send(producer(old, batch_size=5000), "bulk", range(100_000))
    with copying(old, cluster, "--max-rate", "0.5"):
        await_end(cluster, "bulk", 5000)
    with copying(old, cluster, "--max-rate", "1") as process:
        await_end(cluster, "bulk", bounds(cluster, "bulk")[1] + 5000)
        cluster.leader("bulk").kill()
        assert process.wait(300) == 0
    assert read(cluster, "bulk") == read(old, "bulk")


def test_each_broker_gets_its_settings_back(
    cluster: Cluster, zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    backup, nodes = tmp_path / "backup", (1, 2, 3)
    for node in nodes:
        must(cluster, f"configs --alter --broker {node} --add-config max.connections={node}000")
    copy(cluster, backup)
    (tmp_path / "new").mkdir()
    with running_cluster(zookeeper, tmp_path / "new") as new:
        assert copy(backup, new)["stored"] == {"broker settings": 3}
        for node in nodes:
            assert f"max.connections={node}000" in must(new, f"configs --describe --broker {node}")
        assert copy(new, backup)["snapshot"] == 2


def test_records_are_backed_up_while_zookeeper_is_down(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    backup = tmp_path / "backup"
    with (
        running_zookeeper(tmp_path_factory.mktemp("own")) as zookeeper,
        running_cluster(zookeeper, tmp_path) as cluster,
    ):
        create(cluster, "orders")
        copy(cluster, backup)
        send(producer(cluster), "orders", range(10))
        zookeeper.stop()
        for directory in (backup, tmp_path / "first"):
            report = copy(cluster, directory, "--topic", "orders")
            assert report["topics"]["orders"]["records"] == 10


def test_a_deleted_topic_is_restored_with_its_group(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = tmp_path / "backup"
    cluster.create("orders", 1, **{"min.insync.replicas": "3"})
    cluster.create("busy")
    with load(cluster, "busy"):
        for offset in (60, 160):
            send(producer(cluster), "orders", range(100))
            commit(cluster, "billing", "orders", offset)
            assert copy(cluster, backup)["topics"]["orders"]["records"] == 100
        orders = read(cluster, "orders")
        must(cluster, "topics --delete --topic orders")
        wait_for("the deletion", lambda: committed(cluster, "billing", "orders")[0] < 0)
        copy(cluster, backup)  # a scheduled backup must not forget the topic
        copy(backup, cluster, "--topic", "orders")
    assert read(cluster, "orders") == orders
    assert committed(cluster, "billing", "orders") == (160, "note")

    cluster.create("second", 1, **{"min.insync.replicas": "3"})
    cluster.running[-1].stop()
    wait_for("a smaller ISR", lambda: len(cluster.isr("second")) == 2)
    monkeypatch.setattr(copier, "ATTEMPTS", 3)
    assert "min.isr" in refusal(backup, cluster, "--topic", "orders", "--as", "second")
