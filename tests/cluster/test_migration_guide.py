"""The in-place methods of ``docs/migration.md`` and their ways back, with real Kafka brokers."""

import contextlib
import itertools
import re
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from kavka.protocol.messages.k00_produce import ProduceRequest, ProduceResponse, TopicProduceData
from kavka.protocol.messages.k01_fetch import FetchRequest, FetchResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests import java
from tests.cluster.kafka_cluster import Cluster, Member
from tests.cluster.metadata import read_metadata
from tests.cluster.migration_guide import Machine, block, machine_with_kafka, reader_with
from tests.support.broker_process import free_port, wait_for
from tests.support.share_dialogue import ShareAdmin
from tests.support.takeover_content import values
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

# All groups share one partition, and so do all transactional ids.
SHARED_PARTITIONS = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
TRIAL_FILES = {
    "sample": "broker.id=0\nzookeeper.connect={cluster}\nadvertised.listeners=PLAINTEXT://k1:9092",
    "named listeners": """
        zookeeper.connect={cluster}
        listeners=internal://{cluster},\\
          EXTERNAL://[::]:9093
        advertised.listeners=internal://k1:9092,EXTERNAL://kafka.example.org:9093
        listener.security.protocol.map=internal:PLAINTEXT,EXTERNAL:SASL_PLAINTEXT
        inter.broker.listener.name=internal
        """,
    "inter-broker protocol": """
        zookeeper.connect={cluster}
        listeners=SASL_PLAINTEXT://{cluster}
        security.inter.broker.protocol=SASL_PLAINTEXT
        """,
    "KRaft quorum": """
        process.roles=broker,controller
        node.id=1
        controller.quorum.voters=1@{cluster},2@127.0.0.2:9093,3@127.0.0.3:9093
        listeners=PLAINTEXT://:9092,CONTROLLER://{cluster}
        controller.listener.names=CONTROLLER
        """,
    "KRaft broker": """
        process.roles=broker
        node.id=4
        controller.quorum.bootstrap.servers={cluster}
        controller.listener.names=CONTROLLER
        """,
}
_LOGIN_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"


def with_kafka(test):
    for mark in (pytest.mark.long, pytest.mark.cluster, pytest.mark.java, needs_zookeeper):
        test = mark(test)
    return test


@pytest.mark.parametrize("kind", TRIAL_FILES)
def test_the_trial_broker_starts_and_leaves_the_cluster_alone(kind: str, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", free_port())) as cluster:
        text = TRIAL_FILES[kind].format(cluster=f"127.0.0.1:{cluster.getsockname()[1]}")
        reader = reader_with(f"log.dirs=kafka-logs\n{text}\n", tmp_path)
        try:
            shown = reader.follow(block("> trial.properties"))
        finally:
            reader.leave()
        cluster.setblocking(False)
        with pytest.raises(BlockingIOError):
            cluster.accept()
    assert "WARNING" not in shown
    assert set(re.findall(r"://(\S+?):\d", shown)) == {"127.0.0.1"}
    assert ("SASL_PLAINTEXT" in text) == bool(re.search("(SASL_PLAINTEXT|EXTERNAL)://", shown))
    assert not (tmp_path / "kafka-logs").exists()


class Applications:
    """Clients that run throughout a migration: a classic group, and two transactional producers."""

    def __init__(self, machines: Sequence[Machine]) -> None:
        self._config = {"bootstrap.servers": ",".join(each.bootstrap for each in machines)}
        self._config["log_level"] = 0
        admin = AdminClient(self._config)
        topics = [NewTopic(name, 1, len(machines)) for name in ("orders", "payments", "java")]
        for created in admin.create_topics(topics).values():
            created.result(120)
        self._producer = Producer({**self._config, "enable.idempotence": True})
        self._produced = self._consumed = self._payments = self._java_commits = 0
        self._payer = Producer(
            {**self._config, "transactional.id": "payer", "transaction.timeout.ms": 900_000}
        )
        self._payer.init_transactions(120)
        self._start_java()
        self._produce()
        self._commit(0)
        self._begin_payment()

    def _start_java(self) -> None:
        line = java.own_command("Transactions", self._config["bootstrap.servers"], "java")
        self._java = subprocess.Popen(
            line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
        )

    def close(self) -> None:
        self._java.kill()
        self._java.communicate()

    def restart_java(self) -> None:
        self.close()
        self._start_java()

    def work(self) -> None:
        """Continue from the previous call, and leave a backlog and an open transaction again."""
        self._consume_backlog()
        self._payer.commit_transaction(120)
        # The second transaction uses the features that the producer has seen during the first.
        for _ in range(2):
            self._java.stdin.write("record\n")
            assert self._java.stdout.readline() == "committed\n"
            self._java_commits += 1
        for topic, count in (("payments", self._payments), ("java", self._java_commits)):
            assert len(self._read(topic, count)) == count
        self._produce()
        self._begin_payment()

    def _begin_payment(self) -> None:
        self._payer.begin_transaction()
        self._payer.produce("payments", "paid")
        assert self._payer.flush(120) == 0
        self._payments += 1

    def _produce(self) -> None:
        for _ in range(60):
            self._producer.produce("orders", str(self._produced))
            self._produced += 1
        assert self._producer.flush(120) == 0

    def _consume_backlog(self) -> None:
        assert self.committed("billing") == self._consumed
        values = self._read("orders", self._produced)
        assert values == [b"%d" % number for number in range(self._produced)]
        self._commit(self._produced)

    def _commit(self, offset: int) -> None:
        with self._consumer("billing") as consumer:

            def is_committed() -> bool:
                with contextlib.suppress(KafkaException):  # the coordinator may be moving
                    position = TopicPartition("orders", 0, offset)
                    return bool(consumer.commit(offsets=[position], asynchronous=False))
                return False

            wait_for("the commit", is_committed)
        self._consumed = offset

    def committed(self, group: str) -> int:
        with self._consumer(group) as consumer:

            def positions() -> list[TopicPartition]:
                with contextlib.suppress(KafkaException):
                    return consumer.committed([TopicPartition("orders", 0)], 30)
                return []

            return wait_for("the coordinator", positions)[0].offset

    def _read(self, topic: str, count: int) -> list[bytes]:
        """Return a topic's committed values, once there are at least ``count``."""
        values = []
        with self._consumer("reader") as consumer:
            consumer.assign([TopicPartition(topic, 0, 0)])

            def has_all() -> bool:
                values.extend(e.value() for e in consumer.consume(1000, 0.2) if not e.error())
                return len(values) >= count

            wait_for(f"{count} committed records of {topic}", has_all)
        return values

    def _consumer(self, group: str) -> contextlib.closing[Consumer]:
        config = {"group.id": group, "enable.auto.commit": False}
        return contextlib.closing(Consumer({**self._config, **config}))

    def try_new_group_protocol(self) -> bool:
        """Return whether a consumer with the new protocol is served. If so, it commits offset 1."""
        done = java.run_tool(
            "4.3",
            "org.apache.kafka.tools.consumer.ConsoleConsumer",
            *("--bootstrap-server", self._config["bootstrap.servers"], "--topic", "orders"),
            *("--group", "modern", "--command-property", "group.protocol=consumer"),
            *("--from-beginning", "--max-messages", "1"),
            check=False,
        )
        is_refused = "a total of 0 messages" in done.stderr  # only an error ends it so early
        assert is_refused or done.stdout == "0\n", done
        return not is_refused

    def observe_defaults(self, new_topic: str) -> tuple[list[str], int]:
        """Return the errors for a record from the future, and the new topic's partition count."""
        errors = []
        producer = Producer(self._config)
        tomorrow = int(time.time() + 86_400) * 1000
        producer.produce(
            new_topic, "x", timestamp=tomorrow, on_delivery=lambda error, _: errors.append(error)
        )
        assert producer.flush(120) == 0
        partitions = producer.list_topics(new_topic, 60).topics[new_topic].partitions
        return [each.name() for each in filter(None, errors)], len(partitions)


@contextlib.contextmanager
def single_broker(
    zookeeper: ZooKeeper, directory: Path, release: str, settings: dict[str, str]
) -> Iterator[tuple[Machine, Applications]]:
    own = {"broker.id": "0", "zookeeper.connect": zookeeper.chroot(), **SHARED_PARTITIONS}
    with (
        machine_with_kafka(directory, release, own | settings) as machine,
        contextlib.closing(Applications([machine])) as applications,
    ):
        applications.work()
        yield machine, applications


@with_kafka
def test_kafka_2_3_is_replaced_and_returns(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    with single_broker(zookeeper, tmp_path, "2.3", {}) as (machine, applications):
        on_kafka = applications.observe_defaults("first")
        machine.take_over()
        is_served = applications.try_new_group_protocol()
        assert applications.observe_defaults("second") == on_kafka
        applications.work()
        applications.restart_java()  # a new producer uses the newest protocol that is offered
        applications.work()
        machine.go_back()
        applications.work()
        assert not is_served


@with_kafka
def test_kafka_3_9_is_replaced_and_returns(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    share_state = {
        "share.coordinator.state.topic.num.partitions": "1",
        "share.coordinator.state.topic.replication.factor": "1",
        "share.coordinator.state.topic.min.isr": "1",
    }
    with single_broker(zookeeper, tmp_path, "3.9", share_state) as (machine, applications):
        on_kafka = applications.observe_defaults("first")
        machine.take_over()
        assert applications.try_new_group_protocol()
        with WireClient(machine.port, timeout=60) as client:
            share_group = ShareAdmin(client, "jobs")
            share_group.await_coordinator()
            share_group.join("worker", "orders")
        assert applications.observe_defaults("second") == on_kafka
        applications.work()
        applications.restart_java()  # a new producer uses the newest protocol that is offered
        applications.work()
        machine.go_back()
        applications.restart_java()  # as the guide says
        applications.work()
        assert applications.committed("modern") == 1


def await_replication(machines: Sequence[Machine], changed: Machine) -> None:
    """Wait for full ISRs, and assert that the guide's command then prints nothing."""

    def is_replicated() -> bool:
        topics = read_metadata(changed.port).topics.values()
        partitions = [each for topic in topics for each in topic.partitions.values()]
        return bool(partitions) and all(len(each.isrs) == len(machines) for each in partitions)

    wait_for("full ISRs", is_replicated)
    command = block("--under-replicated-partitions").text.rstrip()
    assert changed.reader.type(f"{command} --bootstrap-server {changed.bootstrap}") == ""


@with_kafka
def test_a_kafka_2_3_cluster_is_taken_over_and_returns(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    settings = {
        **SHARED_PARTITIONS,
        "zookeeper.connect": zookeeper.chroot(),
        "offsets.topic.replication.factor": "2",
        "transaction.state.log.replication.factor": "2",
    }
    with contextlib.ExitStack() as stack:
        machines = [
            stack.enter_context(
                machine_with_kafka(tmp_path / number, "2.3", {"broker.id": number, **settings})
            )
            for number in ("1", "2")
        ]
        applications = stack.enter_context(contextlib.closing(Applications(machines)))
        applications.work()
        # Each step moves the coordinators to the other machine. So Kafka loads what Kavka has
        # written both in a mixed cluster and at the end.
        for step, machine in itertools.product((Machine.take_over, Machine.go_back), machines):
            step(machine)
            await_replication(machines, machine)
            assert not applications.try_new_group_protocol()
            applications.work()
        for machine in machines:
            machine.take_over()
            await_replication(machines, machine)
        # The point of no return.
        for setting in ("compatibility", "inter.broker.protocol.version"):
            for machine in machines:
                machine.restart_without(setting)
                await_replication(machines, machine)
                applications.work()
        assert applications.try_new_group_protocol()


@with_kafka
@pytest.mark.parametrize("controller", [1, 2])
@pytest.mark.parametrize("leader", [1, 2])
def test_transactions_end_while_only_one_broker_has_a_fixed_protocol(
    zookeeper: ZooKeeper, tmp_path: Path, leader: int, controller: int
) -> None:
    """The producer takes transaction version 2 from broker 1, and uses it with broker 2 too."""
    factors = {
        "offsets.topic.replication.factor": "1",
        "transaction.state.log.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
    }
    cluster = Cluster(zookeeper, tmp_path, 1, factors)
    cluster.add(2, {"inter.broker.protocol.version": "2.3"})
    try:
        cluster[controller].start()
        cluster[3 - controller].start()
        cluster.wait_for_brokers({1, 2})
        names = map("id-{}".format, itertools.count())
        name = next(each for each in names if cluster.coordinator(each, True).broker_id != leader)
        cluster.create(name, replica_assignment=[[leader]])
        line = java.own_command("Transactions", cluster[1].bootstrap, name)
        done = subprocess.run(line, input="a\nb\nc\n", capture_output=True, text=True, timeout=300)
        assert done.stdout.split() == ["committed"] * 3, done.stderr
        wait_for("the commits", lambda: len(values(cluster, name, "read_committed")) == 3, 10)
    finally:
        cluster.stop()


def newest_produce_and_fetch(member: Member) -> tuple[int, int]:
    with WireClient(member.port) as client:
        offered = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
    newest = {each.api_key: each.max_version for each in offered.api_keys}
    return newest[ProduceRequest.API_KEY], newest[FetchRequest.API_KEY]


@needs_zookeeper
@pytest.mark.cluster
def test_a_broker_offers_no_versions_with_topic_ids_until_a_controller_has_sent_them(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    """Java learns the ids from the controller, and would send them to the other broker for ever."""
    setting = "inter.broker.protocol.version"
    cluster = Cluster(zookeeper, tmp_path, 2, {setting: "2.3"})
    controller, other = cluster[1], cluster[2]

    def restart_without_setting(member: Member) -> None:
        member.stop()
        del member.settings[setting]
        member.start()
        cluster.wait_for_topic("t", 1)

    try:
        controller.start()
        other.start()
        cluster.wait_for_brokers({1, 2})
        cluster.create("t", replica_assignment=[[2]])
        assert newest_produce_and_fetch(other) == (12, 12)
        restart_without_setting(other)
        assert newest_produce_and_fetch(other) == (12, 12)
        restart_without_setting(controller)
        wait_for("the topic ids", lambda: min(newest_produce_and_fetch(other)) > 12)

        # A producer can still have metadata without ids.
        unknown_id = ProduceRequest(acks=-1, topic_data=[TopicProduceData(topic_id=b"x" * 16)])
        without_id = ProduceRequest(acks=-1, topic_data=[TopicProduceData()])
        with WireClient(other.port) as client:
            client.call(unknown_id, ProduceResponse, 13)
            with pytest.raises(ConnectionError):
                client.call(without_id, ProduceResponse, 13)
    finally:
        cluster.stop()


@needs_zookeeper
@pytest.mark.cluster
def test_a_client_that_was_offered_topic_ids_too_early_is_disconnected(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    """A broker without any topic in its metadata, as during its start, offers all versions."""
    cluster = Cluster(zookeeper, tmp_path, 2, {"inter.broker.protocol.version": "2.3"})
    try:
        cluster[1].start()
        cluster[2].start()
        cluster.wait_for_brokers({1, 2})
        with WireClient(cluster[2].port) as early:
            assert not early.call(FetchRequest(), FetchResponse, 13).error_code
            cluster.create("t", replica_assignment=[[2]])
            assert not early.call(FetchRequest(), FetchResponse, 12).error_code
            with pytest.raises(ConnectionError):
                early.call(FetchRequest(), FetchResponse, 13)
        with WireClient(cluster[1].port) as client:  # the controller has the ids
            assert not client.call(FetchRequest(), FetchResponse, 13).error_code
    finally:
        cluster.stop()


@with_kafka
def test_znodes_of_a_sasl_identity_are_handed_over_and_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    jaas = tmp_path / "jaas.conf"
    jaas.write_text(
        f'Server {{ {_LOGIN_MODULE} user_kafka="secret"; }};\n'
        f'Client {{ {_LOGIN_MODULE} username="kafka" password="secret"; }};\n'
    )
    login = f"-Djava.security.auth.login.config={jaas}"
    provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
    zookeeper = ZooKeeper(tmp_path / "zookeeper", provider)
    settings = {"zookeeper.connect": zookeeper.address, "zookeeper.set.acl": "true"}
    hand_over = block("setAcl").text.replace("127.0.0.1:2181", zookeeper.address)
    hand_over = hand_over.replace("kafka/config/jaas.conf", str(jaas))
    hand_over = f"unset JDK_JAVA_OPTIONS; PATH=$PATH:/usr/share/zookeeper/bin; {hand_over}"
    monkeypatch.setenv("JDK_JAVA_OPTIONS", login)  # for ZooKeeper's and Kafka's JVMs
    with contextlib.ExitStack() as stack:
        stack.callback(zookeeper.stop)
        zookeeper.start()
        machine, applications = stack.enter_context(
            single_broker(zookeeper, tmp_path / "broker", "3.9", settings)
        )
        machine.write_kavka_file()
        machine.add(block("zookeeper.digest=").text)
        machine.kafka.stop()
        with pytest.raises(AssertionError, match="ZooKeeper does not allow"):
            machine.start_kavka()
        machine.reader.type(hand_over)
        machine.start_kavka()
        on_kavka = applications.observe_defaults("first")
        machine.stop_kavka()
        machine.reader.type(hand_over)
        machine.start_kafka()
        applications.work()
        assert applications.observe_defaults("second") == on_kavka
