"""Kavka's console consumer beside Kafka's and librdkafka, through a series of changes."""

import itertools
import struct
import subprocess
import sys
from types import SimpleNamespace

import pytest
from confluent_kafka import Consumer

from kavka.cli.script_mode import as_script
from kavka.testing import Kavka, KavkaCluster
from tests.java import command, run_tool
from tests.support.broker_process import wait_for
from tests.support.cli import on_fixture as kavka
from tests.support.record_samples import finished_transaction

pytestmark = [pytest.mark.java, pytest.mark.long]

MAIN = "org.apache.kafka.tools.consumer.ConsoleConsumer"
SCRIPT = (sys.executable, "-m", "kavka.cli.image")
OURS = (*SCRIPT, "kafka-console-consumer")
PROPERTY = "--command-property"


class Tool:
    """A running tool whose output goes to a file."""

    def __init__(self, path, line):
        self._path = path
        with path.open("w") as out:
            self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=out, text=True)

    def read(self):
        assert self.process.poll() is None
        return sorted(each for each in self._path.read_text().split() if each.startswith("record-"))


@pytest.fixture
def start(tmp_path):
    tools = []

    def start(*line):
        tools.append(Tool(tmp_path / str(len(tools)), line))
        return tools[-1]

    yield start
    for tool in tools:
        tool.process.kill()
        tool.process.communicate()


def test_both_consumers_read_the_same_records(start):
    with KavkaCluster(3) as k:
        k.configure_group("console-share-consumer", {"share.auto.offset.reset": "earliest"})
        named = ("--bootstrap-server", k.bootstrap_servers, "--topic", "t")
        named += (PROPERTY, "metadata.max.age.ms=1000")
        waiting = (*named, PROPERTY, "allow.auto.create.topics=false")
        reading = (*waiting, "--from-beginning")
        exact = [
            start(*OURS, *reading),
            start(*OURS, *reading, "--group", "classic"),
            start(*OURS, *reading, "--group", "new", PROPERTY, "group.protocol=consumer"),
        ]
        # These two may read records again. Java's does not commit, because it would retry the
        # commit for a deleted topic for five minutes.
        repeating = [
            start(
                *command(
                    "4.3", MAIN, *reading, "--group", "java", PROPERTY, "enable.auto.commit=false"
                )
            ),
            start(*SCRIPT, "kafka-console-share-consumer", *waiting),
        ]
        producer = start(*SCRIPT, "kafka-console-producer", *named, "--property", "parse.key=true")
        sent = []

        def send():
            for number in range(len(sent), len(sent) + 30):
                sent.append(f"record-{number:04}-{'x' * 100}")
                producer.process.stdin.write(f"{number}\t{sent[-1]}\n")
            producer.process.stdin.flush()

        def check(change):
            send()
            for tool in (*exact, *repeating):
                what = f"the records after {change}: {tool.process.args[-4:]}"
                wait_for(what, lambda tool=tool: set(tool.read()) == set(sent))
            assert [tool.read() for tool in exact] == [sent] * len(exact)

        def admin(line):
            done = kavka(k, line)
            assert done.returncode == 0, done.stderr

        groups = {"classic", "new", "java"}
        wait_for("the groups", lambda: groups <= set(kavka(k, "groups --list").stdout.split()))
        k.create_topic("t", 2, replication_factor=3)
        check("the topic's creation")
        k.kill(leader := k.leader("t"))
        check("a killed leader")
        k.start(leader)
        admin("topics --alter --topic t --partitions 5")
        check("more partitions")
        with k.outage():
            send()
            with pytest.raises(subprocess.TimeoutExpired):
                exact[0].process.wait(8)
        check("an outage")
        assert {each.partition for each in k.records("t")} == set(range(5))
        admin("configs --alter --topic t --add-config max.message.bytes=300")
        producer.process.stdin.write(f"large\t{'x' * 400}\n")
        check("a lower size limit")
        for broker in list(k.brokers):
            k.stop(broker)
            k.start(broker)
            wait_for("the ISR", lambda: all(len(k.isr("t", index)) == 3 for index in range(5)))
            check("a restart")
        admin("topics --delete --topic t")
        members = "groups --describe --members --group java"
        wait_for("an empty assignment", lambda: kavka(k, members).stdout.split()[-1:] == ["0"])
        k.create_topic("t", 1, replication_factor=3)
        check("a recreated topic")


@pytest.mark.parametrize(
    "strategy",
    [
        "RoundRobinAssignor",
        "StickyAssignor",
        "CooperativeStickyAssignor",
        "consumer",
    ],
)
def test_a_group_is_shared_with_java_under_either_leader(start, strategy):
    chosen = f"partition.assignment.strategy=org.apache.kafka.clients.consumer.{strategy}"
    chosen = "group.protocol=consumer" if strategy == "consumer" else chosen
    with Kavka() as k:
        k.create_topic("t", 6)
        named = ("--bootstrap-server", k.bootstrap_servers, "--topic", "t", "--group", "g")
        named += ("--from-beginning",)
        numbers, running, finished, sent = itertools.count(), [], [], []

        def shares():
            rows = kavka(k, "groups --describe --members --group g").stdout.splitlines()
            return [row.split()[-1] for row in rows if row.startswith("g ")]

        def read():
            return sorted([*finished, *(line for tool in running for line in tool.read())])

        def settle():
            wait_for(
                "an even assignment", lambda: shares() == [str(6 // len(running))] * len(running)
            )
            values = [f"record-{next(numbers):04}" for _ in range(30)]
            sent.extend(values)
            k.seed({"t": [(each, each) for each in values]})
            wait_for("the records", lambda: set(read()) == set(sent))
            assert read() == sent

        for line in (OURS, command("4.3", MAIN, PROPERTY, chosen), OURS):
            running.append(start(*line, *named))
            settle()
        finished += running[0].read()
        running.pop(0).process.terminate()
        settle()


@pytest.mark.parametrize("strategy", ["roundrobin", "cooperative-sticky"])
def test_a_group_that_librdkafka_leads_can_be_joined(start, strategy):
    with Kavka() as k:
        k.create_topic("t", 4)
        config = {"group.id": "g", "partition.assignment.strategy": strategy}
        other = Consumer(k.client_config() | config)
        other.subscribe(["t"])
        wait_for("all partitions", lambda: not other.poll(0.1) and len(other.assignment()) == 4)
        named = ("--bootstrap-server", k.bootstrap_servers, "--topic", "t", "--group", "g")
        ours = start(*OURS, *named, "--from-beginning")
        wait_for("a rebalance", lambda: not other.poll(0.1) and len(other.assignment()) == 2)
        kept = {each.partition for each in other.assignment()}
        k.seed({"t": [(str(n), f"record-{n}") for n in range(30)]})
        rest = sorted(each.value.decode() for each in k.records("t") if each.partition not in kept)
        wait_for("the other half", lambda: not other.poll(0.1) and ours.read() == rest)
        other.close()


def test_formatters_and_deserializers_print_the_same():
    one = {f"{each}.num.partitions": 1 for each in ("offsets.topic", "transaction.state.log")}
    with Kavka(settings=one | {"share.coordinator.state.topic.num.partitions": 1}) as k:
        numbers = (1e10, 1.5e-4, 0.1, -0.0, float("nan"), float("-inf"), 100.0)
        k.seed({"t": [(struct.pack(">f", each), struct.pack(">d", each)) for each in numbers]})
        k.seed({"text": [(b"\\\x7f~ \0", b"ab"), (None, b"short"), (b"k", b"cd")], "paid": []})
        finished_transaction(
            SimpleNamespace(bootstrap=k.bootstrap_servers), "paid", b"x", commit=True
        )
        k.configure_group("s", {"share.auto.offset.reset": "earliest"})
        kavka(k, "consume --topic t --group g --from-beginning --max-messages 2")
        kavka(k, "consume --topic t --group s --share --max-messages 2")
        java, keys = "org.apache.kafka.common.serialization.", "--formatter-property print.key=true"
        formatter = "--formatter org.apache.kafka.tools.consumer."
        for line in (
            f"t {keys} --key-deserializer {java}FloatDeserializer "
            f"--value-deserializer {java}DoubleDeserializer",
            f"text {keys} --key-deserializer {java}BytesDeserializer --max-messages -1",
            f"text --key-deserializer {java}StringDeserializer",
            f"text --value-deserializer {java}ShortDeserializer --skip-message-on-error "
            "--max-messages 2",
            f"text {keys} --formatter-property key.separator --formatter-property print.epoch=true",
            "text --formatter-property print.value=false",
            f"text {formatter}NoOpMessageFormatter",
            f"text {formatter}LoggingMessageFormatter",
            f"__consumer_offsets {formatter}OffsetsMessageFormatter",
            f"__consumer_offsets {formatter}GroupMetadataMessageFormatter",
            f"__consumer_offsets {formatter}ShareGroupMessageFormatter",
            f"__transaction_state {formatter}TransactionLogMessageFormatter",
            f"__share_group_state {formatter}group.share.ShareGroupStateMessageFormatter",
        ):
            options = f"--partition 0 --from-beginning --topic {line} --timeout-ms".split()
            with as_script():
                ours = kavka(k, "consume", *options, "200")
            for timeout in ("4000", "60000"):  # Java's timeout includes connecting
                theirs = run_tool(
                    "4.3", MAIN, "--bootstrap-server", k.bootstrap_servers, *options, timeout
                )
                if len(theirs.stdout) >= len(ours.stdout):
                    break
            assert (ours.returncode, ours.stdout) == (0, theirs.stdout), line
            assert ours.stdout or not line.startswith("__")
