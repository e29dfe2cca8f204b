"""Share groups beside Apache Kafka: the same clients and tools must give the same results.

Each scenario runs against both brokers and returns a transcript. The transcripts must be equal.

One difference is expected. Kafka stores a new start offset only with the next acknowledgement, so
it reports an older one than Kavka does. After records are consumed, only the lag is compared.
"""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from difflib import unified_diff

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from kavka.storage.inspect.decoders import decode_offsets_record
from kavka.storage.inspect.dump import DumpOptions
from kavka.storage.inspect.dump_log import LogDumpOptions
from tests import java
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.config_client import GROUP_CONFIGS_OF_4_4
from tests.support.dump_tools import assert_kafka_says_the_same, dump
from tests.support.kafka_node import RELEASE, KafkaNode
from tests.support.share_dialogue import ShareAdmin, dialogue
from tests.support.wire import WireClient

pytestmark = [pytest.mark.java, pytest.mark.long]

SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "group.share.min.record.lock.duration.ms": "1000",
    "group.share.min.heartbeat.interval.ms": "500",
    "group.share.heartbeat.interval.ms": "500",
    "group.share.assignment.interval.ms": "0",
}
TOOLS = {
    "share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "groups": "org.apache.kafka.tools.GroupsCommand",
    "configs": "kafka.admin.ConfigCommand",
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """Kavka and Kafka, in this order."""
    directory = tmp_path_factory.mktemp("share")
    kafka = KafkaNode(directory / "kafka", SETTINGS)
    kavka = BrokerProcess(directory / "kavka", {**SETTINGS, "broker.id": "1"}).start()
    try:
        yield kavka, kafka.start()
    finally:
        kafka.stop()
        kavka.stop()
    assert " ERROR " not in kavka.log()


def same_on_both(servers, scenario, parallel=False):
    """Assert that a scenario has the same transcript on both brokers, and return it."""
    with ThreadPoolExecutor(2 if parallel else 1) as pool:
        ours, theirs = pool.map(scenario, servers)
    texts = ([*map(str, transcript)] for transcript in (theirs, ours))
    if difference := "\n".join(unified_diff(*texts, "Kafka", "Kavka", lineterm="")):
        pytest.fail(difference, pytrace=False)
    return ours


def tool(server, line):
    """Run a tool; return its command line, exit status and output without what must differ."""
    name, *arguments = line.split()
    done = java.run_tool(
        RELEASE, TOOLS[name], "--bootstrap-server", server.bootstrap, *arguments, check=False
    )
    text = (done.stdout + done.stderr).replace(server.bootstrap, "SERVER")
    text = re.sub(r"(?<!\S)[\w+/-]{22}(?!\S)(?=\s+/127)", "MEMBER", text)
    # Log lines and stack traces contain times and depend on thread scheduling.
    kept = [each for each in java.lines(text) if not re.match(r"\[|\s+(at |\.\.\. )", each)]
    return [f"$ {line} -> {done.returncode}", *(" ".join(each.split()) for each in kept)]


def lag(server, group):
    """Return the tool's table of a group's offsets without the start offsets."""
    table = tool(server, f"share-groups --describe --group {group}")
    return [re.sub(r" \S+ (\S+)$", r" \1", row) for row in table[1:]]


def fill(server, topic, count, partitions=1):
    """Create a topic with one batch of ``count`` records in each partition."""
    with WireClient(server.port) as client:
        client.create_topics(topic, partitions=partitions)
    producer = Producer({"bootstrap.servers": server.bootstrap, "linger.ms": 1_000})
    producer.list_topics(topic, timeout=30)
    for partition in range(partitions):
        for index in range(count):
            producer.produce(topic, f"job-{index}", partition=partition)
    assert producer.flush(30) == 0


def start_at_earliest(server, group):
    return tool(
        server,
        f"configs --entity-type groups --entity-name {group} --alter "
        "--add-config share.auto.offset.reset=earliest",
    )


def share_consumer(server, name, mode="explicit"):
    consumer = ShareConsumer(
        {
            "bootstrap.servers": server.bootstrap,
            "group.id": name,
            "share.acknowledgement.mode": mode,
        }
    )
    consumer.subscribe([name])
    return consumer


@pytest.mark.parametrize(
    "scenario",
    [
        "implicit",
        "latest",
        "deliveryLimit",
        "poisonBatch",
        "lockExpiry",
        "renew",
        "recordLimit",
        "batchOptimized",
        "readCommitted",
        "deletedRecords",
    ],
)
def test_java_share_consumer(servers, scenario):
    def run(server):
        command = java.own_command("ShareScenarios", server.bootstrap, scenario)
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr
        *steps, lag = java.lines(done.stdout)
        if scenario == "poisonBatch":
            # On Kafka, a fetch can overtake a release, and get the later records first.
            steps.sort()
        return [*steps, lag]

    assert same_on_both(servers, run, parallel=True)[-1] == "lag 0"


@pytest.mark.parametrize("mode", ["implicit", "explicit"])
def test_confluent_share_consumer(servers, mode):
    name = f"confluent-{mode}"
    outcomes = [AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE, AcknowledgeType.REJECT]

    def run(server):
        fill(server, name, 3)
        seen = start_at_earliest(server, name)
        with share_consumer(server, name, mode) as consumer:
            for _ in range(5 if mode == "explicit" else 1):
                messages = wait_for("records", lambda: list(consumer.poll(0.2)), timeout=30)
                seen.append([(m.offset(), m.delivery_count(), m.value()) for m in messages])
                for message in messages if mode == "explicit" else ():
                    consumer.acknowledge(message, outcomes[message.offset()])
                seen.append(list(consumer.commit_sync().values()))
            seen.append(list(consumer.poll(1.5)))
        return seen + lag(server, name)

    assert same_on_both(servers, run)[-1] == f"{name} {name} 0 0"


def test_console_share_consumer(servers):
    def run(server):
        fill(server, "console", 3)
        seen = start_at_earliest(server, "console")
        for flag in ("--release", "--reject"):
            seen += tool(
                server,
                f"console-share-consumer --topic console --group console --max-messages 3 {flag} "
                "--formatter-property print.offset=true --formatter-property print.delivery=true",
            )
            seen += lag(server, "console")
        return seen

    assert "Offset:2 Delivery:2 job-2" in same_on_both(servers, run)


def test_share_groups_and_groups_tools(servers):
    def run(server):
        def tools(*lines):
            for line in lines:
                header, *output = tool(server, line)
                if "--list" in line:  # other tests have groups too
                    output = [each for each in output if re.match("GROUP|admin", each)]
                seen.extend([header, *output])

        seen = []
        group = "share-groups --group admin"
        fill(server, "admin", 4, partitions=2)
        fill(server, "admin-unused", 1)
        tools(f"{group} --describe", f"{group} --delete", f"{group} --delete-offsets --topic admin")
        tools(f"{group} --reset-offsets --topic admin --to-earliest --execute")
        tools(f"{group} --describe --verbose", f"{group} --describe --state --verbose")
        with share_consumer(server, "admin", "implicit") as consumer:
            received = []
            wait_for("records", lambda: received.extend(consumer.poll(0.2)) or len(received) == 8)
            consumer.commit_sync()
            seen.extend(lag(server, "admin"))
            tools(
                *(f"{group} --describe {view} --verbose" for view in ("--state", "--members")),
                "share-groups --list", "share-groups --list --state stable",
                "groups --list", "groups --list --share", "groups --list --consumer",
                f"{group} --delete", f"{group} --delete-offsets --topic admin",
                f"{group} --reset-offsets --topic admin --to-earliest --execute",
                "consumer-groups --group admin --describe",
            )  # fmt: skip
        wait_for(
            "an empty group", lambda: "Empty" in str(tool(server, f"{group} --describe --state"))
        )
        tools(
            f"{group} --reset-offsets --topic admin:1 --to-earliest --dry-run",
            f"{group} --reset-offsets --all-topics --to-datetime 2001-01-01T00:00:00.000 --execute",
            f"{group} --reset-offsets --topic admin:0 --to-latest --execute",
            f"{group} --describe", f"{group} --describe --members",
            *(f"{group} --delete-offsets --topic {t}" for t in ("admin-unused", "none", "admin")),
            f"{group} --describe", f"{group} --delete", "share-groups --list",
        )  # fmt: skip
        return seen

    transcript = same_on_both(servers, run)
    assert {"admin admin 0 4 0", "admin admin 1 0 4", "admin Share share"} <= set(transcript)


def test_configs_tool(servers):
    def run(server):
        group = "configs --entity-type groups --entity-name configured"
        lines = [
            f"{group} --describe",
            f"{group} --alter --add-config share.isolation.level=read_committed,"
            "share.auto.offset.reset=by_duration:PT1H,share.delivery.count.limit=3",
            f"{group} --describe",
            f"{group} --alter --add-config share.record.lock.duration.ms=10",
            f"{group} --alter --add-config share.auto.offset.reset=never",
            f"{group} --alter --add-config unknown=1",
            f"{group} --alter --delete-config share.isolation.level",
            f"{group} --describe --all",
        ]
        # Kavka has no group.streams.* broker settings, and assigns consumer groups without delay.
        return [
            re.sub(r"^(streams\.\S+) .*", r"\1", each)
            for line in lines
            for each in tool(server, line)
            if not each.startswith(("consumer.assignment.interval.ms=", *GROUP_CONFIGS_OF_4_4))
        ]

    assert any("share.delivery.count.limit=3" in each for each in same_on_both(servers, run))


def test_single_requests(servers):
    def run(server):
        with WireClient(server.port) as client:
            found = dialogue(client)
        for label, at in (("leave", 2), ("alter", 1)):  # 4.3 lacks two fixes of these epochs
            found[label][at] = found[label][at][:2] + found[label][at][4:]
        return [(label, each) for label, results in found.items() for each in results]

    assert same_on_both(servers, run)


@pytest.mark.parametrize("origin", [0, 1], ids=["kavka", "kafka"])
def test_both_dump_tools_read_the_group_records(servers, origin, tmp_path):
    server = servers[origin]
    with WireClient(server.port) as client:
        client.create_topics("dumped")
        admin = ShareAdmin(client, "dumped")
        admin.await_coordinator()
        admin.join("a", "dumped")
        admin.heartbeat("a", -1)
        assert admin.delete() == 0
    # Kafka's tool cannot read the zero padding of an active segment.
    segment = server.data_dir / "__consumer_offsets-0" / f"{0:020}.log"
    data = segment.read_bytes()
    end = 0
    while size := int.from_bytes(data[end + 8 : end + 12]):
        end += 12 + size
    copy = tmp_path / segment.name
    copy.write_bytes(data[:end])
    options = DumpOptions(LogDumpOptions(deep=True, data=True, decoder=decode_offsets_record))
    assert_kafka_says_the_same([copy], "--offsets-decoder", options)
    types = set(re.findall(r'"type":"(\d+)"', "".join(dump(copy, options=options)[0])))
    assert types >= {"10", "11", "12", "13", "14", "15"}
